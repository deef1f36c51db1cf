"""`push` and `cp` send a source while they read it. Small sources count as large here, and their
reading ends only when the chunks that were offered have arrived."""

import random
import shutil
from pathlib import Path

import pytest

from strew.client.push import growth, notice
from strew.errors import InputChangedError
from strew.store.ingest.cutting import Cutting
from tests.cli.followed import fleet_with_node
from tests.client.copy.local_hosts import hosts as hosts
from tests.store.makers import append, portrait
from tests.support.processes import call, until

MIB = 1 << 20

pytestmark = pytest.mark.slow


class Reading:
    """Holds the end of a reading back until `awaited_bytes` have been sent."""

    def __init__(self, monkeypatch):
        self.awaited_bytes, self.sent_bytes, self.then, self.nodes = 0, 0, lambda: None, []
        send, run = growth.Growth.send, Cutting.run

        async def noted(it, node, receiver):
            self.nodes.append((it, node))
            await send(it, node, receiver)

        def held(cutting, known=()):
            found = run(cutting, known)
            if cutting._on_cuts is not None:
                until(self._has_sent, "the early chunks")
                self.nodes.clear()
                self.then()
            return found

        monkeypatch.setattr(growth.Growth, "send", noted)
        monkeypatch.setattr(Cutting, "run", held)
        for name in ("LARGE_BYTES", "SLOW_BYTES", "FILE_BYTES_MIN"):
            monkeypatch.setattr(growth, name, 1)
        monkeypatch.setattr(notice, "LARGE_BYTES", 1)

    def _has_sent(self):
        self.sent_bytes = sum(
            node.swarms.traffic(it.manifest.id).get("sent_bytes", 0)
            for it, node in self.nodes
            if it.manifest is not None
        )
        return self.sent_bytes >= self.awaited_bytes


@pytest.fixture
def reading(monkeypatch):
    return Reading(monkeypatch)


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with fleet_with_node(tmp_path_factory.mktemp("growth")) as fleet:
        yield fleet


def write_model(folder: Path, seed: int) -> Path:
    rng = random.Random(seed)
    (folder / "sub").mkdir(parents=True, exist_ok=True)
    for name in ("one", "sub/two", "three"):
        (folder / name).write_bytes(rng.randbytes(2 * MIB))
    (folder / "empty").touch()
    (folder / "link").symlink_to("one")
    return folder


def pushed(fleet, *words):
    done = fleet.call("push", *words, "--wait")
    assert done.code == 0 and done.final["nodes_done"] == 1, done
    assert "waits until" not in done.out + done.err
    return done.final


def installed(fleet, name):
    (path,) = (path for path in fleet.folder.glob(f"*/**/{name}") if "held" not in path.parts)
    return path


@pytest.mark.parametrize("flags", [(), ("--times", "keep")], ids=["format 1", "format 2"])
def test_a_folder_and_its_update_leave_while_they_are_read(fleet, reading, flags):
    name = f"model{len(flags)}"
    source, reading.awaited_bytes = write_model(fleet.folder / name, len(flags)), 6 * MIB
    assert pushed(fleet, name, f"app:{name}", *flags)["new_bytes"] == 6 * MIB
    assert portrait(installed(fleet, name)) == portrait(source)
    inode = (installed(fleet, name) / "one").stat().st_ino

    (source / "three").write_bytes(random.Random(name).randbytes(2 * MIB))
    reading.awaited_bytes = 1.7 * MIB
    assert 2 * MIB <= pushed(fleet, name, f"app:{name}-2", *flags)["new_bytes"] < 2.2 * MIB
    assert portrait(installed(fleet, name)) == portrait(source)
    assert (installed(fleet, name) / "one").stat().st_ino == inode

    shutil.copytree(source, fleet.folder / f"{name}-again", symlinks=True)
    reading.awaited_bytes = 0
    assert pushed(fleet, f"{name}-again", f"app:{name}-3", *flags)["new_bytes"] == 0


@pytest.mark.guard("false success")
def test_a_file_that_changes_after_its_chunks_have_left_gets_no_name(fleet, reading):
    (path := fleet.folder / "changing").write_bytes(random.Random(5).randbytes(3 * MIB))
    reading.awaited_bytes, reading.then = 3 * MIB, lambda: path.write_bytes(b"other")
    assert fleet.call("push", "changing", "app:changing").code == InputChangedError.exit_code
    assert fleet.call("get", "app:changing").code == 3
    assert not list(fleet.folder.glob("*/into/changing"))


def test_cp_sends_early_to_empty_hosts_beside_one_with_an_older_copy(hosts, reading):
    source = write_model(hosts.folder / "big", 7)
    shutil.copytree(source, hosts.folder / "hosts/c/big", symlinks=True)
    (hosts.folder / "hosts/c/big/one").write_text("older")
    reading.awaited_bytes = 5 * MIB
    words = ("cp", "big", "a,b,c:", "--json", "--rate", "80Mbit", *hosts.flags)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("strew.client.copy.login.choice.LOGIN_BYTES_MAX", MIB)
        done = call(*words, env=hosts.env, cwd=hosts.folder)
    assert done.code == 0, done
    for host in "abc":
        assert portrait(hosts.folder / "hosts" / host / "big") == portrait(source)
        assert [path.name for path in (hosts.folder / "hosts" / host).glob("*part*")] == []


@pytest.mark.parametrize("grows", [False, True], ids=["at rest", "a log grows"])
def test_cp_goes_on_where_the_early_chunks_have_ended(hosts, reading, monkeypatch, grows):
    source = write_model(hosts.folder / "big", 9)
    (source / "log").write_text("first line")
    monkeypatch.setattr("strew.client.copy.login.choice.LOGIN_BYTES_MAX", MIB)
    monkeypatch.setattr("strew.store.ingest.snapshots.FILE_BYTES_MAX", 0)
    reading.awaited_bytes, logs = 2 * MIB, iter([source / "log"] * grows)
    reading.then = lambda: list(map(append, logs))
    words = ("cp", "big", "a:", "--json", "--rate", "16Mbit", *hosts.flags)
    done = call(*words, env=hosts.env, cwd=hosts.folder)
    assert done.code == 0, done.out
    assert portrait(hosts.folder / "hosts/a/big") == portrait(source)
    assert done.final["sent_bytes"] < 7.5 * MIB


def test_cp_leaves_out_a_file_that_changes_after_hosts_have_begun(hosts, reading, monkeypatch):
    source = write_model(hosts.folder / "big", 8)
    monkeypatch.setattr("strew.store.ingest.snapshots.FILE_BYTES_MAX", 0)
    monkeypatch.setattr("strew.client.copy.login.choice.LOGIN_BYTES_MAX", MIB)
    reading.awaited_bytes, reading.then = 5 * MIB, lambda: (source / "three").write_text("new")
    done = call("cp", "big", "a:", "--json", *hosts.flags, env=hosts.env, cwd=hosts.folder)
    assert done.code == InputChangedError.exit_code and "'three'" in done.out
    copy = hosts.folder / "hosts/a/big"
    assert (
        not (copy / "three").exists()
        and (copy / "one").read_bytes() == (source / "one").read_bytes()
    )
