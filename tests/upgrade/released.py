"""Versions of strew that machines run, to run beside today's.

An archive holds `src/strew` of a release, or of a commit that is in use, without what no fleet
needs: simulation, laboratory, demo, and what the dashboard shows.
"""

import tarfile
from pathlib import Path

HERE = Path(__file__).parent

FIRST = "0.1.0"
SECOND = "49a1eb0"
LAST = "255167a6"


def unpack(archive: str, folder: Path) -> None:
    """An archive that lies beside this file."""
    with tarfile.open(HERE / archive) as opened:
        opened.extraction_filter = getattr(tarfile, "data_filter", None)  # from 3.11.4 on
        opened.extractall(folder)


def released(folder: Path, version: str = FIRST) -> tuple[str, ...]:
    """Unpack it there; these words, before a command that runs strew, have it run this one."""
    unpack(f"strew-{version}.tar.xz", folder)
    assert (folder / "strew/__main__.py").exists()
    (folder / "strew/dashboard/static").mkdir(exist_ok=True)  # trackers list it when they start
    return "env", f"PYTHONPATH={folder}"
