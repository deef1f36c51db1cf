"""An empty source replaces a version that has content only if the user says so."""

import os
import sys
from pathlib import Path
from unittest import mock

import pytest

import strew
from tests.client.push.sources import fleet as fleet
from tests.client.push.sources import push
from tests.support.machines import Fleet
from tests.support.virtual_hosts import with_key
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.guard("lost data")]


@pytest.mark.parametrize(
    "source", ["void", "bare", "folders", "files", "logs --exclude=*.log", "-"]
)
def test_each_kind_of_empty_source_needs_size_0(
    fleet: Fleet, source: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, *flags = source.split()
    name = f"of-{path}x"
    assert push(fleet, "good", f"{name}:1").code == 0
    with (fleet.folder / "void").open() as stream:
        monkeypatch.setattr(sys, "stdin", stream)
        for tag in "12":
            refused = push(fleet, path, f"{name}:{tag}", *flags)
            assert refused.code == 4 and f"would replace {name}:1" in refused.final["message"]
        assert fleet.ask("show", f"{name}:1")["size_bytes"] == 4
        assert fleet.call_plain("show", f"{name}:2").code == 3
        assert push(fleet, path, f"{name}:2", *flags, "--size=0").code == 0


def test_only_what_would_be_replaced_counts(fleet: Fleet) -> None:
    first = push(fleet, "void", "flag:1")
    assert first.code == push(fleet, "good", "flag:2").code == 0
    assert push(fleet, first.final["artifact"], "flag:3").code == 4
    assert push(fleet, "void", "flag:3", "--size=0").code == push(fleet, "void", "flag:4").code == 0
    assert push(fleet, "void", "flag:2").code == 4


def test_a_link_is_content_and_size_0_is_checked(fleet: Fleet) -> None:
    assert push(fleet, "good", "tree:1").code == push(fleet, "links", "tree:2").code == 0
    assert push(fleet, "bare", "tree:3").code == 4
    assert push(fleet, "good", "tree:3", "--size=0").code == 4
    assert fleet.call_plain("show", "tree:3").code == 3


def test_python_says_so_with_size(fleet: Fleet) -> None:
    with mock.patch.dict(os.environ, fleet.env, clear=True):
        strew.push(fleet.folder / "good", "python:1")
        with pytest.raises(strew.IntegrityError, match="is empty"):
            strew.push(fleet.folder / "bare", "python:2")
        assert strew.push(fleet.folder / "bare", "python:2", size=0).size_bytes == 0


@pytest.mark.virtual
@pytest.mark.parametrize("first", ["serve", "node"])
def test_the_active_version_counts_also_for_a_scoped_token(virtual: World, first: str) -> None:
    origin = with_key(virtual, "first").start(first)
    node = with_key(virtual, "node").join("--layout=releases")
    (origin.home / "secret-file").write_text("good")
    origin.result("push", "secret-file", "secret-app:1", "--expect=1")
    (origin.home / "secret-file").write_bytes(b"")
    origin.result("push", "secret-file", "secret-app:2", "--size=0", "--stage")
    token = origin.token("publish", "--scope=secret-app:*")
    done = origin.run("push", "secret-file", "secret-app:3", f"--token={token}")
    assert done.code == 4 and "secret-app:current" in done.final["message"], done.out
    assert Path(node.home, "in/secret-app/current/secret-file").stat().st_size
