"""Which interpreters compile strew for the packages, and whether the result runs where they do."""

import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Sequence
from pathlib import Path

SCRIPT = Path(__file__).parents[1] / "compile_modules.py"

OLDEST_GLIBC = (2, 34)
"""That of RHEL 9, the oldest system that the packages are for."""


class CompiledError(Exception):
    """The packages cannot have the compiled modules that were asked for."""


def interpreters(versions: Sequence[str], machine: str, given: Sequence[str]) -> dict[str, str]:
    """An interpreter for each of `versions` that this machine can compile for `machine`.

    Those that are `given` win over the system's, and these over others on PATH. Raises
    CompiledError if a given one cannot be used.
    """
    suffixes = {
        f".cpython-{version.replace('.', '')}-{machine}-linux-gnu.so": version
        for version in versions
    }
    names = [f"{folder}python{version}" for folder in ("/usr/bin/", "") for version in versions]
    found: dict[str, str] = {}
    for python in (*given, *filter(None, map(shutil.which, names)), sys.executable):
        answer = _suffix_or_error(python)
        if answer in suffixes:
            found.setdefault(suffixes[answer], python)
        elif python in given:
            wanted = f"Python {versions[0]} to {versions[-1]} on {machine}"
            raise CompiledError(f"{python} cannot compile for {wanted}: {answer}")
    return {version: found[version] for version in versions if version in found}


def _suffix_or_error(python: str) -> str:
    """The suffix of the extension modules that `python` builds, or why it builds none."""
    try:
        done = subprocess.run([python, SCRIPT, "--check"], capture_output=True, text=True)
    except OSError as error:
        return error.strerror or str(error)
    return (done.stderr if done.returncode else done.stdout).strip()


def check_glibc(wheel: Path) -> None:
    """Raises CompiledError if an extension module in `wheel` needs more than OLDEST_GLIBC."""
    with zipfile.ZipFile(wheel) as archive:
        for name in archive.namelist():
            if name.endswith(".so") and (newer := _newer_versions(archive.read(name))):
                oldest = ".".join(map(str, OLDEST_GLIBC))
                raise CompiledError(
                    f"{name} needs {', '.join(newer)}, but the packages promise glibc {oldest}. "
                    "Build them on an older system, such as Debian 12, or with --no-compile."
                )


def _newer_versions(library: bytes) -> list[str]:
    """The symbol versions in a library's string table that OLDEST_GLIBC does not define.

    Those without a number, such as GLIBC_ABI_DT_RELR, all came later.
    """
    needed = {version.decode() for version in re.findall(rb"\0GLIBC_([\w.]+)(?=\0)", library)}
    return [
        f"GLIBC_{version}"
        for version in sorted(needed)
        if not version[0].isdigit() or tuple(map(int, version.split("."))) > OLDEST_GLIBC
    ]
