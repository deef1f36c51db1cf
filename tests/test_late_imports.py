"""An import in a running process fails with a clear error, and can be tried again."""

import resource
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from strew import __version__, late_imports
from strew.errors import UnavailableError
from strew.late_imports import import_late

MODULE = "imported_late"


@pytest.fixture(autouse=True)
def _module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / f"{MODULE}.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    yield
    sys.modules.pop(MODULE, None)


async def test_an_import_succeeds_once_there_are_descriptors_again() -> None:
    await import_late("sys")  # starts the thread
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        with pytest.raises(UnavailableError, match="Too many open files"):
            await import_late(MODULE)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    await import_late(MODULE)
    assert MODULE in sys.modules


async def test_the_code_of_another_version_is_not_imported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed = tmp_path / "_version.py"
    monkeypatch.setattr(late_imports, "VERSION_FILE", installed)
    installed.write_text(f'__version__ = "{__version__}1"')
    with pytest.raises(UnavailableError, match="another version is installed"):
        await import_late(MODULE)
    assert MODULE not in sys.modules
    installed.write_text(f'__version__ = "{__version__}"')
    await import_late(MODULE)
    assert MODULE in sys.modules
