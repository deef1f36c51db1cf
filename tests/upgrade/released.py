"""The archives of this folder: the source of the last release, and data that releases have left.

The source is `src/strew` without what the dashboard shows, and the values of the Helm chart.
"""

import contextlib
import os
import tarfile
import tempfile
import zlib
from pathlib import Path

from tests.support.forks import Release

HERE = Path(__file__).parent
UNPACKED = HERE.parents[1] / "build/released"

_ATTRIBUTE = "SCHILY.xattr."
"""How the name of an extended attribute begins in the header of an archive."""

LAST = "0.3.0"
"""The last release."""
LAST_COMMIT = "8fc2d8bf"

TAGGED = ("0.2.0", "0.3.0")
"""The releases whose data `tests.upgrade.kept` has recorded."""

WITH_DATABASE = ("49a1eb0", "0.3.0")
"""The releases of which there is a PostgreSQL database."""


def unpack(archive: str, folder: Path) -> None:
    """An archive that lies beside this file, without links to the machine that made it."""
    with tarfile.open(HERE / archive) as opened:
        opened.extraction_filter = getattr(tarfile, "data_filter", None)  # from 3.11.4 on
        opened.extractall(folder, [it for it in opened if not os.path.isabs(it.linkname)])


def restore_attributes(archive: str, folder: Path) -> None:
    """Give unpacked files their extended attributes and exact times, by which strew knows them.

    A folder comes after its files, as in a merge: a file with a later ctime counts as edited."""
    with tarfile.open(HERE / archive) as opened:
        for member in reversed([member for member in opened if not member.issym()]):
            path = folder / member.name
            for name, value in member.pax_headers.items():
                if name.startswith(_ATTRIBUTE):
                    os.setxattr(path, name.removeprefix(_ATTRIBUTE), os.fsencode(value))
            seconds, _, fraction = member.pax_headers.get("mtime", "").partition(".")
            if seconds:
                time_ns = int(seconds + fraction.ljust(9, "0"))
                os.utime(path, ns=(time_ns, time_ns))


def released(folder: Path, version: str = LAST) -> Release:
    """Put it there; these words, before a command that runs strew, have it run this one."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "strew").symlink_to(source(version) / "strew")
    return Release(folder)


def source(version: str = LAST) -> Path:
    """The folder with the source of a release. All tests share it, and so its bytecode."""
    archive = f"strew-{version}.tar.xz"
    folder = UNPACKED / f"{zlib.crc32((HERE / archive).read_bytes()):08x}"
    if not folder.exists():
        UNPACKED.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=UNPACKED) as scratch:
            unpack(archive, new := Path(scratch, "new"))
            (new / "strew/dashboard/static").mkdir(exist_ok=True)  # trackers list it at their start
            with contextlib.suppress(OSError):  # another test was quicker
                new.rename(folder)
    assert (folder / "strew/__main__.py").exists()
    return folder
