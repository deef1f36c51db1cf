"""An artifact is open only while the index has it, whenever another thread asks for it."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from strew.content.digest import ArtifactId
from strew.errors import NotFoundError
from strew.store.chunks.copy import ReadableCopy
from strew.store.disk import DiskStore
from strew.store.index import collection
from strew.store.index.database import Index
from strew.store.index.manifests import ManifestFiles
from tests.store.makers import write_file


@pytest.fixture(params=["own", "cached", "external"])
def artifact(request: pytest.FixtureRequest, store: DiskStore, tmp_path: Path) -> ArtifactId:
    """A complete artifact that is not open."""
    path = write_file(tmp_path / "file", 1000)
    add = {
        "own": store.take,
        "external": store.ingest,
        "cached": lambda p: store.cache.add("f", p.read_bytes()),
    }
    added = add[request.param](path).id
    store._catalogue.close_copy(added)
    return added


def interleave(
    monkeypatch: pytest.MonkeyPatch, owner: object, step: str, other: Callable[[], object]
) -> None:
    """Let another thread's work happen once, just before a step."""
    original = getattr(owner, step)

    def after_other(*arguments: object, **options: object) -> object:
        monkeypatch.setattr(owner, step, original)
        with contextlib.suppress(NotFoundError):
            other()
        return original(*arguments, **options)

    monkeypatch.setattr(owner, step, after_other)


def assert_is_gone(store: DiskStore, artifact: ArtifactId) -> None:
    assert store.find(artifact) is None
    with pytest.raises(NotFoundError):
        store.bitfield(artifact)


@pytest.mark.parametrize(
    ("owner", "step"), [(ManifestFiles, "get"), (Index, "marks"), (ReadableCopy, "set_signatures")]
)
def test_an_artifact_that_is_deleted_while_it_is_opened_is_not_found(
    store: DiskStore, artifact: ArtifactId, monkeypatch: pytest.MonkeyPatch, owner: type, step: str
) -> None:
    interleave(monkeypatch, owner, step, lambda: store.drop(artifact))
    with pytest.raises(NotFoundError):
        store.bitfield(artifact)
    assert_is_gone(store, artifact)


@pytest.mark.parametrize(
    ("owner", "step"), [(collection, "remove_own"), (Index, "delete"), (collection, "remove_rest")]
)
def test_an_artifact_that_is_read_while_it_is_deleted_does_not_stay_open(
    store: DiskStore, artifact: ArtifactId, monkeypatch: pytest.MonkeyPatch, owner: type, step: str
) -> None:
    open_count = len(os.listdir("/proc/self/fd"))
    interleave(monkeypatch, owner, step, lambda: store.read(artifact, 0))
    store.drop(artifact)
    assert_is_gone(store, artifact)
    assert len(os.listdir("/proc/self/fd")) <= open_count


def test_an_artifact_whose_file_is_gone_does_not_stay_open_after_a_clean_up(
    store: DiskStore, tmp_path: Path
) -> None:
    artifact = store.take(write_file(tmp_path / "file", 1000)).id
    store.unpin(artifact)
    store.path_of(artifact).unlink()
    store.clean_up()
    assert_is_gone(store, artifact)
