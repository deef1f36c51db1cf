"""Which files patterns select, in a folder on the disk, in a manifest, and at an address."""

import os
import random
from pathlib import Path

import pytest

from strew.content.digest import digest_of
from strew.content.excerpt import Excerpt
from strew.content.manifest import Manifest
from strew.content.selection import PATTERNS_MAX, Selection
from strew.errors import NotFoundError, UsageError
from strew.mirrors.sources.reading.description import Expected
from strew.mirrors.sources.reading.remote import Inline, Remote, RemoteFile
from strew.store.ingest.ingest import SourceStream, read_manifest
from strew.store.ingest.scanning import KeptAttributes, scan

FILES = ("a.bin", "config.json", "logs", "onnx/config.json", "onnx/fp16/m.onnx", "x/logs/1.txt")
ALL = " ".join((*FILES, "empty"))


def manifest_of(folder: Path, selection: Selection) -> Manifest:
    return read_manifest(scan(folder, None, KeptAttributes(selection=selection)), None)


def content_of(folder: Path, selection: Selection) -> bytes:
    source = scan(folder, None, KeptAttributes(selection=selection))
    content, stream = bytearray(source.size_bytes), SourceStream(source)
    stream.readinto(memoryview(content))
    stream.close()
    return bytes(content)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    top = tmp_path_factory.mktemp("selection") / "model"
    (top / "empty").mkdir(parents=True)
    for path in FILES:
        (top / path).parent.mkdir(parents=True, exist_ok=True)
        (top / path).write_bytes(b"1")
    return top


@pytest.mark.parametrize(
    ("include", "exclude", "expected"),
    [
        ("*.json", "", "config.json onnx/config.json"),
        ("config.json", "", "config.json onnx/config.json"),
        ("**/config.json", "", "config.json onnx/config.json"),
        ("/config.json", "", "config.json"),
        ("./*.json", "", "config.json"),
        ("*/config.json", "", "onnx/config.json"),
        ("onnx", "", "onnx/config.json onnx/fp16/m.onnx"),
        ("onnx/*", "", "onnx/config.json onnx/fp16/m.onnx"),
        ("onnx/**", "", "onnx/config.json onnx/fp16/m.onnx"),
        ("onnx/**/*.onnx", "", "onnx/fp16/m.onnx"),
        ("onnx/**.onnx", "", "onnx/fp16/m.onnx"),
        ("*fp16*", "", "onnx/fp16/m.onnx"),
        ("logs", "", "logs x/logs/1.txt"),
        ("logs/", "", "x/logs/1.txt"),
        ("*.{bin,{txt,h5}} empty", "", "a.bin empty x/logs/1.txt"),
        ("?.bin [0-9].txt", "", "a.bin x/logs/1.txt"),
        ("*.json", "onnx/", "config.json"),
        ("onnx/", "*.json", "onnx/fp16/m.onnx"),
        ("", "onnx/* logs *.bin", "config.json empty"),
        ("", "*.BIN", ALL),
        ("**", "", ALL),
    ],
)
def test_all_sources_give_the_same_files(
    folder: Path, include: str, exclude: str, expected: str
) -> None:
    selection, leaves = Selection.of(include.split(), exclude.split()), expected.split()
    paths = {str(path) for leaf in leaves for path in (Path(leaf), *Path(leaf).parents[:-1])}
    excerpt = Excerpt(manifest_of(folder, Selection()), selection)
    files = (RemoteFile(path, Expected(1), Inline(b"1")) for path in FILES)
    remote = Remote.folder("mark", "model", files, folders=["empty"]).selected(selection)
    for found in (manifest_of(folder, selection), excerpt.manifest({}), remote):
        assert {entry.path for entry in found.entries} == paths
    assert excerpt.is_whole == (remote.mark == "mark") == (expected == ALL)


@pytest.mark.parametrize("pattern", ["*.h5", "onnx/*.onnx", "fp16/m.onnx", "a.bin/", "model/a.bin"])
def test_nothing_selected_is_an_error(folder: Path, pattern: str) -> None:
    selection = Selection.of(pattern, None)
    for path in (folder, folder / "a.bin"):
        with pytest.raises(NotFoundError, match=r"no file of .* is selected by --include"):
            scan(path, None, KeptAttributes(selection=selection))
        with pytest.raises(NotFoundError):
            Excerpt(manifest_of(path, Selection()), selection)


@pytest.mark.parametrize("pattern", ["", "/", ".", "../a", "a" * 2000, "{a,b}" * 200])
def test_bad_patterns(pattern: str) -> None:
    with pytest.raises(UsageError, match="--exclude"):
        Selection.of(None, pattern)


def test_no_pattern_takes_exponential_time() -> None:
    patterns = ["**/a/" * 100 + "b", "*a" * 200 + "b", *map(str, range(PATTERNS_MAX - 2))]
    assert not Selection.of(patterns, None).matcher()("a/" * 200 + "a" * 255, False)


def test_what_is_left_out_cannot_stop_a_push(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    os.mkfifo(tmp_path / "run/pipe")
    (tmp_path / "out").symlink_to("../elsewhere")
    (tmp_path / "bad\n").touch()
    (tmp_path / "good").touch()
    manifest = manifest_of(tmp_path, Selection.of(None, ["run/", "out", "bad*"]))
    assert [entry.path for entry in manifest.entries] == ["good"]


@pytest.mark.parametrize("seed", range(6))
def test_an_excerpt_has_the_files_and_bytes_of_a_push_with_the_selection(
    tmp_path: Path, seed: int
) -> None:
    chance = random.Random(seed)
    for number in range(20):
        path = tmp_path / f"{number:02}.{chance.choice('ab')}"
        path.write_bytes(chance.randbytes(chance.choice((0, 10, 30_000, 300_000))))
        if seed % 2:  # format 2
            with path.open("ab") as file:
                file.truncate(file.tell() + chance.choice((0, 1 << 20)))
            for name in chance.sample("xyz", chance.randrange(3)):
                os.link(path, tmp_path / f"{name}{number}.{chance.choice('ab')}")
    selection = Selection.of("*.a", None)
    whole, content = manifest_of(tmp_path, Selection()), content_of(tmp_path, Selection())
    excerpt = Excerpt(whole, selection)
    chunks = [
        excerpt.trim(index, content[whole.offset(source) :][: whole.length(source)])
        for index, source in enumerate(excerpt.sources)
    ]
    manifest = excerpt.manifest({index: digest_of(chunks[index]) for index in excerpt.trimmed()})
    assert list(Manifest.parse(manifest.raw).digests()) == list(map(digest_of, chunks))
    assert list(manifest.entries) == list(manifest_of(tmp_path, selection).entries)
    assert b"".join(chunks) == content_of(tmp_path, selection)
