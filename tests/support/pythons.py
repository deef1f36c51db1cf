"""Other builds of Python that strew has to run with. `python -m tests.support.pythons` installs
them from conda-forge, with strew's libraries, into build/pythons."""

import asyncio
import os
import subprocess
import sys
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FOLDER = ROOT / "build/pythons"

PYTHONS = {
    "old headers": "python=3.11.0",
    "free-threaded": "python-freethreading=3.14",
}
"""Package of each. CPython has a constant or function of the system only if the headers had it when
it was built, and conda-forge builds for old systems: 3.11.0 for those of 2010."""

HOST_PYTHONS = {"oldest host": "python=3.9"}
"""These get no libraries, and run only what `strew cp` sends to a host without strew."""

TEST_TOOLS = {
    "free-threaded": ("hypothesis", "pytest", "pytest-asyncio", "pytest-timeout", "structlog"),
}
"""For those that run tests themselves (tests.tiers.everything)."""


def interpreter(name: str) -> Path:
    """The path of an interpreter; without it the test is skipped."""
    path = _program(name)
    if not path.exists():
        pytest.skip(f"Python ({name}) is not installed (python -m tests.support.pythons)")
    return path


def _program(name: str) -> Path:
    return FOLDER / name.replace(" ", "-") / "bin/python"


async def _install(package: str, python: Path) -> None:
    import rattler

    machine = rattler.VirtualPackage.detect()
    found = await rattler.solve(["conda-forge"], [package, "pip"], virtual_packages=machine)
    await rattler.install(found, python.parents[1], show_progress=False)


def _install_libraries(name: str) -> None:
    needed = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    needed += TEST_TOOLS.get(name, ())
    words = ["-m", "pip", "install", "-qq", "--disable-pip-version-check", "--no-compile", *needed]
    env = os.environ | {"PIP_CONSTRAINT": str(ROOT / "constraints.txt")}
    subprocess.run([_program(name), *words], env=env, check=True)


async def install() -> None:
    pythons = {_program(name): package for name, package in (PYTHONS | HOST_PYTHONS).items()}
    await asyncio.gather(*(_install(package, python) for python, package in pythons.items()))
    with ThreadPoolExecutor() as pool:
        list(pool.map(_install_libraries, PYTHONS))


if __name__ == "__main__":
    asyncio.run(install())
    sys.stdout.flush()
    os._exit(0)  # see tests/support/programs.py
