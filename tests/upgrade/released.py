"""Versions of strew that machines run, to run beside today's.

An archive holds `src/strew` of a release, or of a commit that is in use, without what no fleet
needs: simulation, laboratory, demo, and what the dashboard shows.

The releases before FOURTH have a race: a node may lose the manifest of a version that it replaces,
and then cannot install that version again until it restarts. So a test restarts such a node before
a rollback, and does not wait for a node of FIRST that installs `NAME:previous`.
"""

import os
import tarfile
from pathlib import Path

HERE = Path(__file__).parent

_ATTRIBUTE = "SCHILY.xattr."
"""How the name of an extended attribute begins in the header of an archive."""

FIRST = "0.1.0"
SECOND = "49a1eb0"
THIRD = "255167a6"
FOURTH = "753d1ef8"
LAST = "567ffc8b"


def unpack(archive: str, folder: Path) -> None:
    """An archive that lies beside this file, without links to the machine that made it."""
    with tarfile.open(HERE / archive) as opened:
        opened.extraction_filter = getattr(tarfile, "data_filter", None)  # from 3.11.4 on
        opened.extractall(folder, [it for it in opened if not os.path.isabs(it.linkname)])


def restore_attributes(archive: str, folder: Path) -> None:
    """Give unpacked files their extended attributes and exact times, by which strew knows them."""
    with tarfile.open(HERE / archive) as opened:
        for member in (member for member in opened if not member.issym()):
            path = folder / member.name
            for name, value in member.pax_headers.items():
                if name.startswith(_ATTRIBUTE):
                    os.setxattr(path, name.removeprefix(_ATTRIBUTE), os.fsencode(value))
            seconds, _, fraction = member.pax_headers.get("mtime", "").partition(".")
            if seconds:
                time_ns = int(seconds + fraction.ljust(9, "0"))
                os.utime(path, ns=(time_ns, time_ns))


def released(folder: Path, version: str = FIRST) -> tuple[str, ...]:
    """Unpack it there; these words, before a command that runs strew, have it run this one."""
    unpack(f"strew-{version}.tar.xz", folder)
    assert (folder / "strew/__main__.py").exists()
    (folder / "strew/dashboard/static").mkdir(exist_ok=True)  # trackers list it when they start
    return "env", f"PYTHONPATH={folder}"
