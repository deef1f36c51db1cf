"""`strew get` with a token for reading."""

import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from strew.client.chunks import reader
from strew.client.fleet.waiting import RESTART_S
from strew.security.fleet_key import FleetKey
from strew.security.trust.keys import member_key
from tests.support.machines import Fleet, Machine
from tests.support.processes import Done, call, environment
from tests.support.trees import make_file, same_bytes

pytestmark = pytest.mark.slow


@dataclass
class Outsider:
    """Somebody who has tokens of a fleet, in which `node` follows `model:1`."""

    fleet: Fleet
    serve: Machine
    node: Machine
    tokens: dict[str, str]

    def get(self, folder: Path, *words: str, scope: str = "model:*") -> Done:
        env = environment(folder) | {"STREW_TOKEN": self.tokens[scope], "STREW_AT": self.serve.at}
        return call("get", *words, "--json", env=env, cwd=folder)


@pytest.fixture(scope="module")
def outsider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Outsider]:
    with Fleet(tmp_path_factory.mktemp("fleet"), empty=True) as fleet:
        serve = fleet.tracker("serve")
        node = fleet.member("node", by=[serve.at], follow="model:1")
        make_file(fleet.folder / "model/weights", 3_000_000)
        make_file(fleet.folder / "model/more/config", 100)
        pushed = fleet.call("push", "model", "model:1", "--at", serve.at, "--expect", "1")
        assert pushed.code == 0, pushed.err
        fleet.publish(make_file(fleet.folder / "other", 1000, seed=1), "model:2", serve)
        fleet.publish(make_file(fleet.folder / "secret", 1000, seed=2), "secret:1", serve)
        new = ("token", "new", "--role", "read", "--at", serve.at, "--data", str(serve.data))
        tokens = {
            scope: fleet.call(*new, *(("--scope", scope) if scope else ())).final["token"]
            for scope in ("model:*", "")
        }
        yield Outsider(fleet, serve, node, tokens)


@pytest.mark.story
@pytest.mark.parametrize("names_the_node", [False, True])
def test_the_chunks_come_from_a_node(
    outsider: Outsider, tmp_path: Path, names_the_node: bool
) -> None:
    source = ("--from", outsider.node.at) if names_the_node else ()
    got = outsider.get(tmp_path, "model:1", *source)
    assert got.code == 0, got.err
    assert (got.final["fetched_bytes"], got.final["from_origin_ratio"]) == (3_000_100, 0)
    for name in ("model/weights", "model/more/config"):
        assert same_bytes(tmp_path / name, outsider.fleet.folder / name)
    assert outsider.get(tmp_path, "model:1", *source).final["fetched_bytes"] == 0


def test_what_a_source_lacks_comes_from_the_next_or_not_at_all(
    outsider: Outsider, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "NO_PEER_S", 0.0)
    lacking = ("--from", outsider.node.at)
    assert outsider.get(tmp_path, "model:2", *lacking).code == 5
    assert not (tmp_path / "other").exists()
    got = outsider.get(tmp_path, "model:2", *lacking, "--from", outsider.serve.at)
    assert got.final["from_origin_ratio"] == 1


@pytest.mark.guard("security hole")
def test_a_token_opens_only_the_names_of_its_scope(outsider: Outsider, tmp_path: Path) -> None:
    assert outsider.get(tmp_path, "model:3").code == 3
    assert outsider.get(tmp_path, "secret:1").code == 6
    assert outsider.get(tmp_path, outsider.serve.names("secret:1")).code == 6
    unscoped = outsider.get(tmp_path, "model:1", scope="")
    assert unscoped.code == 6 and "--scope" in unscoped.out + unscoped.err
    assert outsider.get(tmp_path, "model:1", "--stay").code == 9


@pytest.mark.guard("Signed versions")
def test_a_trusted_key_is_obeyed(outsider: Outsider, tmp_path: Path) -> None:
    other = member_key(FleetKey(bytes(32))).public.text
    assert outsider.get(tmp_path, "model:2", "--trust", other).code == 4
    publisher = outsider.serve.running.event("listening")["publisher"]
    assert outsider.get(tmp_path, "model:2", "--trust", publisher).code == 0


@pytest.mark.virtual
def test_only_one_of_two_trackers_knows_the_token(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        first = fleet.tracker("first")
        second = fleet.tracker("second")  # it has the same authority, but never meets the first
        node = fleet.member("node", by=[first.at], follow="app:*")
        new = ("token", "new", "--role=read", "--scope=app:*", "--at", first.at)
        token = fleet.call(*new, "--data", str(first.data)).final["token"]
        make_file(tmp_path / "app", 1000)
        assert fleet.call("push", "app", "app:1", "--at", first.at, "--expect", "1").code == 0
        (pod := tmp_path / "pod").mkdir()
        env = environment(pod, STREW_TOKEN=token, STREW_AT=f"{second.at},{first.at}")

        def get(*words: str) -> Done:
            return call("get", *words, "--from", node.at, env=env, cwd=pod)

        assert get("app:1", "-o", "one").code == 0
        refused = get("web:1")
        assert refused.code == 6 and "does not include web:1" in refused.err
        first.running.kill()
        assert get("app:1", "-o", "two").code == 5
        assert get("app:1", "-o", "two", "--at", node.at).code == 0


@pytest.mark.guard("false success")
@pytest.mark.virtual
def test_a_name_waits_for_its_tracker_and_an_id_needs_none(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        node = fleet.member("node", by=[serve.at], follow="app:*")
        fleet.env["STREW_AT"] = serve.at
        artifact = fleet.publish(make_file(tmp_path / "source/app", 1000), "app:1", serve)
        node.done(artifact, within_s=60)
        assert fleet.call("get", "app:1").code == 0
        serve.running.kill()
        began_s = time.monotonic()
        assert fleet.call("get", artifact).code == 0
        assert time.monotonic() - began_s < 5
        assert fleet.call("get", "app:1").code == 5
        assert time.monotonic() - began_s > RESTART_S
        waiting = fleet.start("get", "app:1", "-o", "later")
        time.sleep(5)
        serve.start()
        assert waiting.event("result", within_s=60)["artifact"] == artifact


@pytest.mark.virtual
def test_a_node_of_a_fleet_without_a_tracker_says_what_a_name_means(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        first = fleet.member("first")
        node = fleet.member("node", by=[first.at], follow="app:*")
        fleet.all_know()
        node.done(fleet.publish(make_file(tmp_path / "a/app", 1000), "app:1", first), within_s=60)
        first.running.kill()
        for words in (("--at", node.at), ("--from", node.at), ("--at", first.at)):
            assert fleet.call("get", "app:1", *words).code == 0, words


@pytest.mark.virtual
def test_a_source_that_lacks_the_version_costs_nothing_of_the_rate(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        node = fleet.member("node", by=[serve.at])
        fleet.publish(make_file(tmp_path / "app", 2_000_000), "app:1", serve)
        new = ("token", "new", "--role=read", "--scope=app:*", "--at", serve.at)
        token = fleet.call(*new, "--data", str(serve.data)).final["token"]
        (pod := tmp_path / "pod").mkdir()
        outsider = Outsider(fleet, serve, node, {"app:*": token})
        words = ("--rate-down", "100kB", "--from", f"{node.at},{serve.at}")
        assert 18 < outsider.get(pod, "app:1", *words, scope="app:*").final["seconds"] < 21
