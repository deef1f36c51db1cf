"""Trees as Linux has them arrive as they are: names, links, holes, times, owners."""

import email
import os
import random
import stat
import sys
from pathlib import Path

import pytest

from strew.content.digest import ArtifactId
from strew.errors import UsageError
from strew.store.disk import DiskStore
from strew.store.ingest import scanning
from strew.store.ingest.scanning import PLAIN, KeptAttributes
from tests.store.makers import fetched
from tests.support.rot import hide_write
from tests.support.trees import same_bytes

TIMES = KeptAttributes(times=True, any_name=True)
ALL = KeptAttributes(times=True, any_name=True, owners=os.geteuid() == 0)


def facts(root: Path, kept: KeptAttributes) -> dict[str, object]:
    """All that is kept of a tree, by path; hard links by the paths that share a file."""
    found: dict[str, object] = {}
    names: dict[tuple[int, int], list[str]] = {}
    for folder, folders, files in os.walk(root):
        for name in [*folders, *files, "."]:
            path = os.path.join(folder, name)
            status = os.lstat(path)
            is_link = stat.S_ISLNK(status.st_mode)
            fact: list[object] = [stat.S_IFMT(status.st_mode)]
            fact.append(os.readlink(path) if is_link else stat.S_IMODE(status.st_mode))
            if stat.S_ISREG(status.st_mode):
                fact.append(Path(path).read_bytes())
                names.setdefault((status.st_dev, status.st_ino), []).append(path[len(str(root)) :])
            if kept.times:
                fact.append(status.st_mtime_ns)
            if kept.owners:
                fact += [status.st_uid, status.st_gid]
                if not is_link:
                    shown = [name for name in os.listxattr(path) if name != "user.strew"]
                    fact.append({name: os.getxattr(path, name) for name in shown})
            found[path[len(str(root)) :]] = fact
    return found | {"shared": sorted(sorted(paths) for paths in names.values() if len(paths) > 1)}


def grow(folder: Path, rng: random.Random, depth: int = 0) -> None:
    """A tree of odd things."""
    letters = ["a", "A", "b", "-", " ", "\\", "\n", "\u202e", "\u0301", "\xe9", "\udcff", "x\\x2d"]
    folder.mkdir()
    for _ in range(rng.randrange(2, 9)):
        path = folder / "".join(rng.choices(letters, k=rng.randrange(1, 5)))
        if os.path.lexists(path) or path.name in (" ",):
            continue
        match rng.randrange(6):
            case 0 if depth < 4:
                grow(path, rng, depth + 1)
            case 1:
                path.symlink_to(rng.choice(["/usr/bin/python3", "missing", "a/", "./a/../b", "."]))
            case 2 if files := [p for p in folder.iterdir() if p.is_file() and not p.is_symlink()]:
                path.hardlink_to(rng.choice(files))
            case 3:
                with path.open("wb") as file:
                    file.truncate(rng.randrange(1 << 20))
                    file.seek(rng.randrange(1 << 20))
                    file.write(rng.randbytes(rng.randrange(5000)))
            case _:
                path.write_bytes(rng.randbytes(rng.randrange(9000)))
        if not path.is_symlink():
            path.chmod(rng.choice([0o755, 0o644, 0o600, 0o750, 0o400]) | (path.is_dir() * 0o700))
        os.utime(path, ns=(0, rng.randrange(1 << 60)), follow_symlinks=False)
    os.utime(folder, ns=(0, rng.randrange(1 << 60)))


@pytest.mark.parametrize("seed", range(12))
def test_a_random_tree_arrives_as_it_is(tmp_path: Path, seed: int) -> None:
    grow(tmp_path / "t", random.Random(seed))
    target = fetched(tmp_path, tmp_path / "t", ALL)
    assert facts(target, ALL) == facts(tmp_path / "t", ALL)


@pytest.mark.slow
@pytest.mark.parametrize("tree", [Path(email.__file__).parent, Path(sys.prefix) / "bin"])
def test_a_real_tree_arrives_as_it_is(tmp_path: Path, tree: Path) -> None:
    """A package of the standard library, and the programs of a virtual environment."""
    target = fetched(tmp_path, tree, TIMES)
    assert facts(target, TIMES) == facts(tree, TIMES)


@pytest.mark.system
def test_what_only_root_may_keep(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root")
    (tmp_path / "t").mkdir()
    tool = tmp_path / "t/tool"
    tool.write_bytes(b"tool")
    os.chown(tool, 12, 34)
    tool.chmod(0o4755)
    capability = bytes.fromhex("0100000200200000" + "00" * 12)
    (tmp_path / "t/ping").write_bytes(b"ping")
    os.setxattr(tmp_path / "t/ping", "security.capability", capability)
    target = fetched(tmp_path, tmp_path / "t", ALL)
    assert facts(target, ALL) == facts(tmp_path / "t", ALL)
    # a node that does not keep owners gives no rights away
    plain = fetched(tmp_path, tmp_path / "t", ALL, keeps_owners=False)
    status = os.stat(plain / "tool")
    assert (status.st_uid, stat.S_IMODE(status.st_mode)) == (os.geteuid(), 0o755)
    assert "security.capability" not in os.listxattr(plain / "ping")


@pytest.mark.slow
def test_holes_stay_holes(tmp_path: Path) -> None:
    image = tmp_path / "disk.img"
    with image.open("wb") as file:
        file.write(b"head")
        file.truncate(64 << 20)
        file.seek(32 << 20)
        file.write(b"middle")
    target = fetched(tmp_path, image, PLAIN)
    assert target.read_bytes() == image.read_bytes()
    assert os.stat(target).st_blocks * 512 < 1 << 20


@pytest.mark.slow
def test_of_more_pieces_than_a_manifest_may_have_the_largest_holes_stay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strew.store.ingest.holes.EXTENTS_MAX", 8)
    rng = random.Random(5)
    image = tmp_path / "disk.img"
    ends, holes = [0], []
    with image.open("wb") as file:
        for _ in range(60):
            holes.append(rng.randrange(20, 2000) << 12)
            file.seek(ends[-1] + holes[-1])
            ends.append(ends[-1] + holes[-1] + file.write(rng.randbytes(4096)))
    extents = scanning.scan(image, None).entries[0].extents
    assert extents is not None and len(extents) == 8
    left_out = image.stat().st_size - sum(length for _, length in extents)
    assert left_out == holes[0] + sum(sorted(holes[1:])[-7:])
    assert same_bytes(fetched(tmp_path, image, PLAIN), image)


def test_links_may_be_followed(tmp_path: Path) -> None:
    """A model in the cache of the Hugging Face client is a folder of links to ../../blobs."""
    (tmp_path / "blobs").mkdir()
    (tmp_path / "blobs/abc").write_bytes(b"weights")
    (tmp_path / "snapshots/rev").mkdir(parents=True)
    (tmp_path / "snapshots/rev/model").symlink_to("../../blobs/abc")
    (tmp_path / "snapshots/rev/all").symlink_to("../../blobs")
    with pytest.raises(UsageError, match="--follow-links"):
        scanning.scan(tmp_path / "snapshots/rev", None)
    target = fetched(tmp_path, tmp_path / "snapshots/rev", KeptAttributes(follows_links=True))
    assert (target / "model").read_bytes() == b"weights" and not (target / "model").is_symlink()
    assert (target / "all/abc").read_bytes() == b"weights"
    (tmp_path / "snapshots/rev/loop").symlink_to(".")
    with pytest.raises(UsageError, match="a folder that it is in"):
        scanning.scan(tmp_path / "snapshots/rev", None, KeptAttributes(follows_links=True))


def test_one_time_for_all_machines(tmp_path: Path) -> None:
    (tmp_path / "t").mkdir()
    (tmp_path / "t/page.html").write_bytes(b"page")
    target = fetched(tmp_path, tmp_path / "t", KeptAttributes(times=1_700_000_000_000_000_000))
    assert os.stat(target / "page.html").st_mtime == os.stat(target).st_mtime == 1_700_000_000


def test_the_next_version_and_a_repair(tmp_path: Path) -> None:
    grow(tmp_path / "t", random.Random(99))
    (tmp_path / "t/keep").write_bytes(b"k" * 100_000)
    origin, node = DiskStore(tmp_path / "origin"), DiskStore(tmp_path / "node")
    try:
        for content in (b"one", b"two"):
            (tmp_path / "t/new").write_bytes(content)
            manifest = origin.ingest(tmp_path / "t", kept=TIMES)
            have = node.begin(manifest, tmp_path / "into")
            node.reuse(manifest.id, have.add)
            for index in list(have.missing()):
                node.put(manifest.id, index, origin.read(manifest.id, index))
            node.finish(manifest.id)
            assert facts(tmp_path / "into", TIMES) == facts(tmp_path / "t", TIMES)
        assert not node.discrepancies(manifest.id)
        (tmp_path / "into/keep").write_bytes(b"damage")
        have = node.begin(manifest, None)
        for index in list(have.missing()):
            node.put(manifest.id, index, origin.read(manifest.id, index))
        node.finish(manifest.id)
        (tmp_path / "into/keep.before-strew").unlink()
        assert facts(tmp_path / "into", PLAIN) == facts(tmp_path / "t", PLAIN)
    finally:
        origin.close()
        node.close()


def test_one_time_for_all_files_tells_neither_whose_they_are_nor_that_they_are_right(
    tmp_path: Path,
) -> None:
    when = 1_700_000_000_000_000_000
    tree, app = tmp_path / "t", tmp_path / "into/app"
    tree.mkdir()
    app.parent.mkdir()
    for name in ("rots", "mine", "changes", "stays"):
        (tree / name).write_bytes(name.encode() * 1000)
    origin, node = DiskStore(tmp_path / "origin"), DiskStore(tmp_path / "node")

    def fetch() -> ArtifactId:
        manifest = origin.ingest(tree, kept=KeptAttributes(times=when))
        for index in list(node.begin(manifest, app).missing()):
            node.put(manifest.id, index, origin.read(manifest.id, index))
        node.finish(manifest.id)
        return manifest.id

    try:
        first = fetch()
        status = (app / "rots").stat()
        with (app / "rots").open("r+b") as file:
            file.write(b"ROTS")
        hide_write(app / "rots", status)
        assert node.verify(first), "the chunk is wrong"
        for index in list(node.begin(node.manifest(first), None).missing()):
            node.put(first, index, origin.read(first, index))
        node.finish(first)
        (app / "new").write_bytes(b"MINE" * 1000)
        os.utime(app / "new", ns=(when, when))
        (app / "new").rename(app / "mine")  # as rsync does
        (tree / "changes").write_bytes(b"CHANGES" * 1000)
        (tree / "mine").write_bytes(b"THEM" * 1000)
        fetch()
        assert sorted(os.listdir(app)) == ["changes", "mine", "mine.before-strew", "rots", "stays"]
        assert (app / "mine.before-strew").read_bytes() == b"MINE" * 1000
        assert (app / "rots").read_bytes() == b"rots" * 1000
        assert os.listdir(app.parent) == ["app"]
    finally:
        origin.close()
        node.close()
