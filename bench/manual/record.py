"""The saved measurements of one commit on one machine."""

import hashlib
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgspec

from bench.harness.figures import surroundings
from bench.manual.running import FiguresError, Samples

SOURCE = ("src", "bench", "pyproject.toml", "constraints.txt", "hatch_build.py")
"""What the figures depend on. The manual and the tests may change during a run."""


class Conditions(NamedTuple):
    """What all measurements of a record have in common."""

    commit: str
    machine: str
    system: str
    python: str
    boot_id: str
    """Tells machines of one model apart. A virtual machine may have another host after a boot."""


def conditions_of(checkout: Path, installed: Path) -> Conditions:
    """Return the present conditions. `installed` is the folder that strew is imported from. Raises
    FiguresError unless its modules are the checkout's committed source."""
    if changes := _git(checkout, "status", "--porcelain", "--untracked-files=all"):
        raise FiguresError(f"commit these changes first:\n{changes}")
    if installed == checkout / "src" or _modules(installed) != _modules(checkout / "src"):
        raise FiguresError(f"{installed} is not what pip installs from here: run 'make figures'")
    facts = surroundings()
    return Conditions(
        commit=_git(checkout, "log", "-1", "--format=%H"),
        machine=facts["machine"],
        system=facts["system"].partition("-")[0],
        python=facts["versions"].partition(",")[0],
        boot_id=Path("/proc/sys/kernel/random/boot_id").read_text(),
    )


def _git(checkout: Path, *words: str) -> str:
    command = ["git", "--no-optional-locks", *words, "--", *SOURCE]
    done = subprocess.run(command, cwd=checkout, capture_output=True, text=True)
    if done.returncode:
        raise FiguresError(f"cannot find the commit of {checkout}: {done.stderr.strip()}")
    return done.stdout.rstrip()


def _modules(folder: Path) -> dict[Path, bytes]:
    """Read strew's modules in a folder, except the one that each build adds for the version."""
    files = (file for file in folder.glob("strew*/**/*") if file.suffix in (".py", ".so"))
    return {f.relative_to(folder): f.read_bytes() for f in files if f.name != "_version.py"}


class Record:
    """Keeps measurements in a file that is named after their conditions, so that a run under other
    conditions never finds them. `read_conditions` is called again after each measurement."""

    def __init__(self, folder: Path, read_conditions: Callable[[], Conditions]) -> None:
        self._read_conditions = read_conditions
        self.conditions = read_conditions()
        digest = hashlib.sha256(msgspec.json.encode(self.conditions)).hexdigest()
        self.file = folder / f"{self.conditions.commit[:8]}-{digest[:16]}.json"
        saved = self.file.read_bytes() if self.file.exists() else b"{}"
        self.results = msgspec.json.decode(saved, type=dict[str, Samples])

    def add(self, name: str, samples: Samples) -> None:
        """Save a measurement. Raises FiguresError if the conditions have changed meanwhile."""
        if self._read_conditions() != self.conditions:
            raise FiguresError("the source has changed during the run: start it again")
        self.results[name] = samples
        self.file.parent.mkdir(parents=True, exist_ok=True)
        partial = self.file.with_suffix(".part")
        partial.write_bytes(msgspec.json.encode(self.results))
        partial.replace(self.file)
