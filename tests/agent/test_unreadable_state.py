"""A file that cannot be read is neither a first start, nor a reason to delete or replace one."""

import errno
import os
import time
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from strew.agent.artifacts.retention.versions import VERSIONS_FILE
from strew.agent.fleet.known_tokens import READERS_FILE
from strew.agent.fleet.saved_names import NAMES_FILE
from strew.agent.install.hooks import HOOKS_FILE, STARTS_FILE
from strew.agent.install.places import VersionPlaces
from strew.errors import DiskError
from strew.security.signed_records import COPY_FILE, copied_floors, copy_floors
from strew.security.trust.anchors import KeyId
from strew.security.trust.policy import Floor
from strew.security.vault import ADMIN_FILE, Vault
from strew.store.disk import DiskStore
from strew.tracker.view import follower_file, followers
from tests.agent.gossiping_fleet import content, member, publish, until, write
from tests.agent.install.names import A, record_of, short
from tests.support.processes import call, environment


def fail(monkeypatch: pytest.MonkeyPatch, owner: Any, function: str, name: str) -> None:
    """Make a function fail for each path that ends with `name`."""
    real = getattr(owner, function)

    def failing(path: Any, *words: Any, **keywords: Any) -> Any:
        if str(path).endswith(name):
            raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
        return real(path, *words, **keywords)

    monkeypatch.setattr(owner, function, failing)


@pytest.mark.guard("invariant 15")
@pytest.mark.virtual
@pytest.mark.parametrize("name", [HOOKS_FILE, STARTS_FILE, VERSIONS_FILE, NAMES_FILE, READERS_FILE])
def test_a_node_does_not_start_without_its_state(tmp_path: Path, name: str) -> None:
    (tmp_path / "data" / name).mkdir(parents=True)
    done = call(
        *("node", "--join", "127.0.0.1:1", "--listen", "127.0.0.1:0", "--fleet-key", "a" * 64),
        *("--follow", "app:*", "--into", str(tmp_path / "into"), "--data", str(tmp_path / "data")),
        env=environment(tmp_path),
        cwd=tmp_path,
    )
    assert done.code == 7 and f"{name}': Is a directory" in done.err, done.err


def test_followers_are_not_forgotten(tmp_path: Path) -> None:
    (tmp_path / follower_file.FILE).mkdir()
    with pytest.raises(DiskError, match="Is a directory"):
        followers.Followers(tmp_path, time.time)


def test_the_admin_token_is_not_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    vault = Vault(tmp_path)
    vault.own_admin_token()
    fail(monkeypatch, Path, "read_bytes", ADMIN_FILE)
    with pytest.raises(DiskError, match=r"admin\.token': Input/output error"):
        vault.own_admin_token()
    assert len(vault.records()) == 1


def test_minimum_versions_are_not_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    floor = Floor("a:1", KeyId("0" * 16), 1, A)
    copy_floors(tmp_path, [floor])
    with monkeypatch.context() as failing, capture_logs() as lines:
        fail(failing, Path, "read_bytes", COPY_FILE)
        assert copied_floors(tmp_path) == []
        copy_floors(tmp_path, [floor._replace(reference="b:1")])
    assert [line["reason"] for line in lines] == ["Input/output error"]
    assert copied_floors(tmp_path) == [floor]


def test_the_folder_of_a_tag_counts_as_taken(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = DiskStore(tmp_path / "store")
    fail(monkeypatch, os, "scandir", "releases/1")
    [place] = VersionPlaces(tmp_path / "into", store).targets([record_of("app:1", A)], ())
    store.close()
    assert place.folder.name == f"1-{short(A)}"


@pytest.mark.slow
@pytest.mark.guard("invariant 15")
@pytest.mark.virtual
async def test_a_version_counts_as_active(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout="releases") as node,
    ):
        record = publish(origin, write(tmp_path / "one/app", b"one"), "app:1")
        await until(lambda: content(into / "app/releases/1/app"))
        await until(lambda: node.store.find(record.artifact).state == "complete")
        assert not node.follower.keeps(node.store.find(record.artifact))
        with monkeypatch.context() as failing:
            fail(failing, os, "lstat", "app/current")
            assert node.follower.keeps(node.store.find(record.artifact))
