"""Imports code that most processes never need, while a process runs."""

import importlib
from pathlib import Path

from strew import __version__
from strew.errors import UnavailableError
from strew.tasks import in_thread

VERSION_FILE = Path(__file__).with_name("_version.py")
"""The module with the version of the installed package. A source tree does not have it."""


async def import_late(module: str) -> None:
    """Import a module in a thread, so that the event loop goes on. An import statement then finds
    the module at once.

    Raises UnavailableError if its files cannot be read, as when the process is out of descriptors,
    or if they belong to another version of strew by now. The next call tries again."""
    try:
        await in_thread(_import, module)
    except (ImportError, OSError) as error:
        raise UnavailableError(
            f"the process cannot load {module}: {error}",
            hint="try again; if strew was upgraded or moved on that machine, restart it there",
        ) from None


def _import(module: str) -> None:
    if VERSION_FILE.exists() and f'"{__version__}"' not in VERSION_FILE.read_text():
        raise ImportError(f"it runs strew {__version__}, but another version is installed now")
    importlib.import_module(module)
