"""`strew gc`: what it drops, and what it says of the rest."""

import json
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from strew.agent.volumes.folder import files_of
from strew.cli.commands.gc import _why
from strew.cli.main import main
from strew.store.disk import DiskStore
from strew.store.inspection import StoreInspection
from tests.store.makers import fetch, write_file
from tests.support.memory_store import MemoryStore


@pytest.fixture(autouse=True)
def _own_temporary_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The command also frees what other tests' killed commands have left in the common one."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@pytest.fixture
def data(tmp_path: Path) -> Path:
    """A store with one artifact of each kind, named by its reason to stay."""
    origin, store = MemoryStore(), DiskStore(tmp_path / "data")
    for number, name in enumerate(("installed", "pinned", "kept", "free")):
        manifest = origin.ingest(write_file(tmp_path / name, 1000 * (number + 1), seed=number))
        fetch(store, origin, manifest, tmp_path / name if name == "installed" else None)
        if name == "pinned":
            store.pin(manifest.id)
        store.set_kept(manifest.id, name == "kept")
    store.begin(origin.ingest(write_file(tmp_path / "begun", 10)), None)
    store.ingest(write_file(tmp_path / "published", 10, seed=8))
    store.close()
    origin.close()
    return tmp_path / "data"


@pytest.fixture
def in_use(data: Path) -> Iterator[DiskStore]:
    store = DiskStore(data)
    yield store
    store.close()


def run(capsys: pytest.CaptureFixture[str], *words: str) -> tuple[int, dict[str, Any]]:
    code = main(["gc", *words, "--json"])
    return code, json.loads(capsys.readouterr().out.splitlines()[-1])


def test_a_version_that_a_pod_has_mounted_stays(data: Path, capsys) -> None:
    (free,) = (row.artifact for row in StoreInspection(data).rows if row.name == "free")
    (record := files_of(data, free).with_name("volume@pod")).parent.mkdir(parents=True)
    record.touch()
    _, result = run(capsys, "--data", str(data), "--limit", "0")
    assert {kept["name"]: kept["why"] for kept in result["kept"]}["free"] == "mounted by a pod"
    assert StoreInspection(data).complete(free)


def test_all_is_told_with_its_reason(data: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, result = run(capsys, "--data", str(data))
    assert (code, result["artifacts"], result["freed_bytes"]) == (0, [], 0)
    reasons = {kept["name"]: kept["why"] for kept in result["kept"]}
    assert reasons.pop("installed").startswith("installed at /")
    assert reasons.pop("published").startswith("published from /")
    assert reasons == {
        "pinned": "origin, without a name",
        "kept": "kept",
        "free": "deleted when space is needed",
        "begun": "incomplete",
    }


@pytest.mark.parametrize(
    ("suffix", "reason"),
    [(".old", "while somebody downloads it"), (".kept", "until it is copied into the store")],
)
def test_a_replaced_version_says_why_it_stays(data: Path, suffix: str, reason: str) -> None:
    [row] = [row for row in StoreInspection(data).rows if row.is_installed]
    root = f"/srv/.strew-installed-1f{suffix}"
    assert _why(replace(row, root=root), {}, is_in_use=True) == f"replaced, at {root} {reason}"


def test_a_limit_drops_what_nobody_needs(data: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, result = run(capsys, "--data", str(data), "--limit", "0")
    assert code == 0 and result["freed_bytes"] >= 4000
    assert {"pinned", "kept", "installed", "published"} == {kept["name"] for kept in result["kept"]}


def test_what_came_through_mirrors_goes_first(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    store = DiskStore(tmp_path / "data")
    old, new = (store.cache.add("file", bytes([number]) * 1_000_000).id for number in range(2))
    store.close()
    words = ("--data", str(tmp_path / "data"), "--limit")
    assert run(capsys, *words, "0", "--dry-run")[1]["freed_bytes"] == 2_000_000
    _, result = run(capsys, *words, "1500kB")
    assert (result["freed_bytes"], result["mirrored_kept_bytes"]) == (1_000_000, 1_000_000)
    store = DiskStore(tmp_path / "data")
    assert (store.find(old) is None, store.find(new) is None) == (True, False)
    store.close()


def test_beside_a_running_process_it_tells_and_drops_nothing(
    data: Path, in_use: DiskStore, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "incomplete" in {kept["why"] for kept in run(capsys, "--data", str(data))[1]["kept"]}
    in_use.begin(in_use.manifest(in_use.named("begun")[0]), None)
    code, result = run(capsys, "--data", str(data))
    assert code == 0 and len(result["kept"]) == 6
    assert "downloading" in {kept["why"] for kept in result["kept"]}
    for words in (["--limit", "0"], [result["kept"][0]["artifact"]]):
        code, refused = run(capsys, "--data", str(data), *words)
        assert code == 7 and "in use by another strew" in refused["message"]


def test_a_typing_error_is_no_empty_store(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    code, refused = run(capsys, "--data", str(tmp_path / "typo"))
    assert code == 3 and "no store in" in refused["message"]
    assert not (tmp_path / "typo").exists()


def test_names_that_cannot_be_read_are_not_called_missing(
    data: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (data / "names.json").mkdir()
    assert main(["gc", "--data", str(data)]) == 0
    out, err = capsys.readouterr()
    assert "stays: origin" in out and "without a name" not in out and "Is a directory" in err
