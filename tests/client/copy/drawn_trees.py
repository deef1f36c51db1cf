"""Seeded changes to the tree of a source or a host, and pictures of trees."""

import hashlib
import os
import random
import shutil
import stat
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from strew.content.paths import is_strews
from tests.support.users import OTHER, OWNER

IS_ROOT = os.geteuid() == 0
USER = OWNER if IS_ROOT else os.geteuid()
GROUPS = (OWNER, 12350) if IS_ROOT else (os.getegid(), *os.getgroups())
"""The user's groups, the primary one first."""

NAMES = (*"aabbc", "c.log", ".env", "d e", "é", "-*[x\\", "new\nline", "\udcff", "n" * 255)
SIZES = (0, 1, 20, 20, 5000, 300_000)
FILE_MODES = (0o644, 0o600, 0o664, 0o755, 0o444, 0o2755, 0o4755, 0o1644)
FOLDER_MODES = (0o755, 0o700, 0o555, 0o555, 0o2775, 0o1777)
DRAWN_BEFORE_NS = 15 * 10**17
"""All drawn times are earlier, so a later one comes from the clock."""

JOB_OUTPUT = "out/ckpt"
"""Only hosts have this path, at any depth."""

ADDITIONS = ("file", "file", "file", "folder", "folder", "symlink", "hard link", "sparse file")
EDITS = ("edit", "append", "insert", "edit with the same time")
CHANGES = (*ADDITIONS, *EDITS, "rename", "remove", "kind", "mode", "mode", "time", "group")
HOST_CHANGES = (*CHANGES, "ACL", "ACL", "default ACL", "attribute", "job", "backup", "owner")


class Entry(NamedTuple):
    """`names` are all paths of the inode, and `attributes` include ACLs."""

    kind: str
    content: str
    size: int
    mode: str
    time: int | str
    group: int
    owner: int
    attributes: dict[str, str]
    names: list[str]


def is_folder(path: Path) -> bool:
    return stat.S_ISDIR(path.lstat().st_mode)


def walk(top: Path, hidden: bool = False) -> list[Path]:
    """Return all paths below a folder. strew's own are included only with `hidden`."""
    found = []
    for path in sorted(top.iterdir()):
        if hidden or not is_strews(path.name):
            found += [path, *(walk(path, hidden) if is_folder(path) else ())]
    return found


def picture(top: Path, hidden: bool = False) -> dict[str, Entry]:
    found, names = {}, {}
    for path in walk(top, hidden):
        status, name = path.lstat(), str(path.relative_to(top))
        names.setdefault(status.st_ino, []).append(name)
        if path.is_symlink():
            what = "link", os.readlink(path), 0
        elif path.is_dir():
            what = "folder", "", 0
        else:
            what = "file", hashlib.sha256(path.read_bytes()).hexdigest()[:12], status.st_size
        keys = set(os.listxattr(path, follow_symlinks=False)) - {"user.strew"}
        found[name] = Entry(
            *what,
            mode=f"{stat.S_IMODE(status.st_mode):o}",
            time=status.st_mtime_ns if status.st_mtime_ns < DRAWN_BEFORE_NS else "now",
            group=status.st_gid,
            owner=status.st_uid,
            attributes={key: _attribute(path, key) for key in sorted(keys)},
            names=names[status.st_ino],
        )
    return found


def _attribute(path: Path, key: str) -> str:
    """An ACL is shown as the permissions of the owner, the other user, group, mask and others."""
    value = os.getxattr(path, key, follow_symlinks=False)
    if "posix_acl" not in key:
        return value.hex()
    rows = struct.iter_unpack("<HHi", value[4:])
    return ",".join(f"{who}:{bits}".removeprefix("-1:") for _, bits, who in rows)


def _acl(bits: int) -> bytes:
    """Give the other user some permissions, in the format of linux/posix_acl_xattr.h."""
    rows = ((1, 7, -1), (2, bits, OTHER), (4, 5, -1), (16, 7, -1), (32, 5, -1))
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *row) for row in rows)


def change(rng: random.Random, top: Path, kinds: tuple[str, ...], count: int) -> list[str]:
    """Make up to `count` changes to the user's folder `top`, and describe them."""
    (top.parent / "outside").mkdir(exist_ok=True)
    top.mkdir(exist_ok=True)
    told = []
    for kind in rng.choices(kinds, k=count):
        _settle(rng, top.parent)
        # There may be nothing to choose from, and only root can write to what is read-only.
        with suppress(IndexError, PermissionError):
            paths = _change(rng, top, kind)
            told.append(
                f"{kind} {' to '.join(ascii(str(p.relative_to(top.parent))) for p in paths)}"
            )
    _settle(rng, top.parent)
    return told


def _settle(rng: random.Random, top: Path) -> None:
    """Give the user what root has made, and replace the times of the clock with drawn ones."""
    for path in walk(top):
        status = path.lstat()
        if status.st_uid == 0:
            os.lchown(path, USER, status.st_gid or GROUPS[0])
        if status.st_mtime_ns >= DRAWN_BEFORE_NS:
            os.utime(path, ns=(rng.randrange(DRAWN_BEFORE_NS),) * 2, follow_symlinks=False)


def remove(path: Path) -> None:
    if os.path.lexists(path):
        shutil.rmtree(path) if is_folder(path) else path.unlink()


def _change(rng: random.Random, top: Path, kind: str) -> list[Path]:
    paths = walk(top)
    folders = [top, *filter(is_folder, paths)]
    files = [path for path in paths if stat.S_ISREG(path.lstat().st_mode)]
    path = rng.choice(folders) / rng.choice(NAMES)
    if kind == "kind":
        path = rng.choice(paths)
        kind = rng.choice(("symlink", "folder" if path in files else "file"))
    match kind:
        case "file" | "sparse file" | "folder" | "symlink":
            remove(path)
            _add(rng, path, kind, top.parent / "outside")
        case "hard link" | "rename" | "backup":
            path = top.parent / "outside" / path.name if kind == "backup" else path
            pool = paths if kind == "rename" else files
            old = rng.choice([p for p in pool if not (p.is_relative_to(path) or p in path.parents)])
            remove(path)
            (os.rename if kind == "rename" else os.link)(old, path)
            return [old, path]
        case "remove":
            remove(path := rng.choice(paths))
        case "mode":
            path = rng.choice(folders + files)
            path.chmod(rng.choice(FILE_MODES if path in files else FOLDER_MODES))
        case "time":
            os.utime(path := rng.choice(paths), follow_symlinks=False)
        case "group":
            os.lchown(path := rng.choice([top, *paths]), -1, rng.choice((*GROUPS[1:] * 2, OTHER)))
        case "owner":
            os.lchown(path := rng.choice(paths), OTHER, rng.choice((-1, OTHER)))
        case "ACL":
            path = rng.choice(folders + files)
            os.setxattr(path, "system.posix_acl_access", _acl(rng.randrange(8)))
        case "default ACL":
            path = rng.choice(folders)
            os.setxattr(path, "system.posix_acl_default", _acl(rng.randrange(8)))
        case "attribute":
            os.setxattr(path := rng.choice(folders + files), "user.note", rng.randbytes(2))
        case "job":
            remove((path := path.parent / JOB_OUTPUT).parent)
            path.parent.mkdir()
            path.write_bytes(rng.randbytes(20))
        case _:
            large = [file for file in files if file.stat().st_size > 100_000]
            _edit(rng, path := rng.choice(large if kind == "insert" else files), kind)
    return [path]


def _add(rng: random.Random, path: Path, kind: str, outside: Path) -> None:
    if kind == "folder":
        path.mkdir()
    elif kind == "symlink":
        out = os.path.relpath(outside, path.parent)
        path.symlink_to(rng.choice(("a", "b", "./a//b/", ".", "/missing/file", out, out)))
    elif kind == "file":  # some files have the same content
        seed = rng.choice((0, rng.random()))
        path.write_bytes(random.Random(seed).randbytes(rng.choice(SIZES)))
    else:
        with path.open("wb") as file:
            file.truncate(400_000)
            file.seek(rng.randrange(400_000))
            file.write(rng.randbytes(20))


def _edit(rng: random.Random, path: Path, kind: str) -> None:
    data, time_ns = bytearray(path.read_bytes()), path.stat().st_mtime_ns
    at = len(data) if kind == "append" else rng.randrange(len(data) or 1)
    replaced = min(9, len(data) - at) if kind.startswith("edit") else 0
    data[at : at + replaced] = rng.randbytes(replaced or 100)
    path.write_bytes(data)
    if kind == "edit with the same time":
        os.utime(path, ns=(time_ns, time_ns))
