"""Names of strew's files beside a target, and of files that it moves aside.

.strew-NAME-ID.part      a download to NAME; ID is from the artifact
.strew-NAME-ID.have      its list of chunks
.strew-NAME-ID.sums      its journal, if it is read from a source; only in the data folder
.strew-NAME-INODE.mark   what strew installed at NAME, if it does not fit into an attribute
.strew-NAME-INODE.old    the previous version of NAME, until it is deleted
.strew-NAME-INODE.kept   one that is to be kept, until it is copied into the store
NAME.before-strew        files that strew found at NAME and did not install, for the user

Long names are shortened between letters: some disks take only valid UTF-8 (ZFS with utf8only).
"""

import itertools
import os
import unicodedata
from collections.abc import Collection, Iterator

from strew.store.system.folders import OPEN_SAFELY, kind_in

PREFIX = ".strew-"
OLD = ".old"
KEPT = ".kept"
MARK = ".mark"

ASIDE = ".before-strew"

SHORT_BYTES_MAX = 143
"""The longest name that every file system accepts. The limit is that of eCryptfs."""

NAME_BYTES_MAX = 114
"""Length of the target's name in a hidden name; the rest of the 143 bytes is for prefix, inode and
suffix."""

_NUMBER_BYTES = 5
"""Space for a number after `ASIDE`."""

_MAYBE_CUT_BYTES = 64
"""A name that was shortened is longer than this, unless it has 50 accents on one letter."""

_ID_CHARS = 12
"""Length of the artifact's id in a hidden name, so that two versions get different names."""


def of_artifact(name: str, artifact: str, suffix: str) -> str:
    """The hidden name of a file that belongs to a download."""
    return f"{PREFIX}{cut(name, NAME_BYTES_MAX)}-{_short(artifact)}.{suffix}"


def of_inode(name: str, inode: int, suffix: str) -> str:
    """The hidden name of something that belongs to the file or folder with this inode."""
    return f"{PREFIX}{cut(name, NAME_BYTES_MAX)}-{inode:x}{suffix}"


def probe_name() -> str:
    """A name for a file of this process that exists only for a moment."""
    return f"{PREFIX}{os.getpid()}.new"


def is_probe(name: str) -> bool:
    """Whether this is a name of `probe_name`."""
    return name.startswith(PREFIX) and name.endswith(".new") and name[len(PREFIX) : -4].isdecimal()


def inode_in(hidden_name: str) -> int:
    """The inode in a hidden name; 0 if there is none."""
    digits = hidden_name.rpartition(".")[0].rpartition("-")[2]
    try:
        return int(digits, 16)
    except ValueError:
        return 0


def target_in(hidden_name: str, names: Collection[str] = ()) -> str:
    """The target's name in a hidden name. If it was shortened, the one of `names` that it belongs
    to, if there is one."""
    target = stem_of(hidden_name)
    if target in names or len(os.fsencode(target)) <= _MAYBE_CUT_BYTES:
        return target
    return next((name for name in names if is_of(hidden_name, name)), target)


def is_of(hidden_name: str, name: str) -> bool:
    """Whether a hidden name belongs to a target."""
    return stem_of(hidden_name) == cut(name, NAME_BYTES_MAX)


def is_long(name: str) -> bool:
    """Whether hidden names have only a part of a target's name."""
    return len(os.fsencode(name)) > NAME_BYTES_MAX


def kept_as_old(name: str) -> str:
    """The hidden name of an old version that is not to be kept any more."""
    return name.removesuffix(KEPT) + OLD if name.endswith(KEPT) else name


def is_old(name: str) -> bool:
    """Whether this is the hidden name of an old version."""
    return name.startswith(PREFIX) and name.endswith((OLD, KEPT)) and inode_in(name) != 0


def is_mark(name: str) -> bool:
    """Whether this is the hidden name of a mark."""
    return name.startswith(PREFIX) and name.endswith(MARK) and inode_in(name) != 0


def is_part(name: str) -> bool:
    """Whether this is the hidden name of a download."""
    return name.startswith(PREFIX) and name.endswith(".part")


def asides(name: str) -> Iterator[str]:
    """Names for moving `name` aside, without end; the first free one is used."""
    bytes_max = max(SHORT_BYTES_MAX, len(os.fsencode(name)))  # this disk takes such names
    first = cut(name, bytes_max - len(ASIDE) - _NUMBER_BYTES) + ASIDE
    yield first
    for number in itertools.count(2):
        yield f"{first}-{number}"


def target_of(old: str) -> str:
    """The path of the target beside which an old version lies."""
    folder, name = os.path.split(old)
    try:
        names = os.listdir(folder)
    except OSError:
        names = []
    return os.path.join(folder, target_in(name, names))


def free_aside(folder_fd: int, name: str) -> str:
    """The first of `asides` that is free in an open folder. Raises OSError if the folder cannot be
    read."""
    return next(aside for aside in asides(name) if not kind_in(folder_fd, aside))


def is_aside(name: str, target_name: str) -> bool:
    """Whether something may have been moved aside from a target, wherever its name was cut."""
    start = name.rpartition(ASIDE)[0]
    return bool(start) and os.fsencode(target_name).startswith(os.fsencode(start))


def _short(artifact: str) -> str:
    return artifact.removeprefix("blake3:")[:_ID_CHARS]


def stem_of(hidden_name: str) -> str:
    """The part of a hidden name that comes from the name of its target."""
    return hidden_name.removeprefix(PREFIX).rpartition("-")[0]


def cut(name: str, bytes_max: int) -> str:
    """Shorten a name to this many bytes, without cutting a letter, or its accents from it."""
    if len(os.fsencode(name)) <= bytes_max:
        return name
    end = size_bytes = 0
    while (size_bytes := size_bytes + len(os.fsencode(name[end]))) <= bytes_max:
        end += 1
    letter_end = end
    while letter_end and unicodedata.combining(name[letter_end]):
        letter_end -= 1
    return name[: letter_end or end]


def parts_for(root: str) -> list[str]:
    """The paths of the downloads to a target."""
    folder, target = os.path.split(root)
    try:
        names = sorted(filter(is_part, os.listdir(folder)))
    except OSError:
        return []
    return [os.path.join(folder, name) for name in names if is_of(name, target)]


def is_own(folder_fd: int, status: os.stat_result) -> bool:
    """Whether a file has the same owner as new files in this folder. On FAT and SMB that is the
    user who mounted it."""
    if status.st_uid == os.geteuid():
        return True
    probe = probe_name()
    flags = os.O_CREAT | os.O_EXCL | OPEN_SAFELY
    fd = os.open(probe, flags, 0o600, dir_fd=folder_fd)
    try:
        return os.fstat(fd).st_uid == status.st_uid
    finally:
        os.close(fd)
        os.unlink(probe, dir_fd=folder_fd)
