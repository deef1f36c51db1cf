"""Writes repositories as `make packages` does, and packages without files to put into them."""

import os
import subprocess
import sys
from pathlib import Path

from packages.tree import ROOT
from tests.support.programs import program

KEY = "packages@example.org"

_BUILD_FOR_THIS_SYSTEM = """
from pathlib import Path
from packages import __main__, tree
tree.PYTHONS = (Path("/usr/bin/python3").resolve().name.removeprefix("python"),)
__main__.main()
"""


def build_deb(source: Path, into: Path) -> None:
    """Build the .deb of a source tree, without the libraries for other versions of Python."""
    command = [sys.executable, "-c", _BUILD_FOR_THIS_SYSTEM, "--only=deb", f"--into={into}"]
    subprocess.run(command, cwd=source, env=os.environ | {"PYTHONPATH": "src"}, check=True)


def index(folder: Path, gnupg: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    """Write the index of the packages in a folder."""
    for name in ("apt-ftparchive", "createrepo_c", "rpmsign"):
        program(name)
    command = [sys.executable, "-m", "packages", "--only=index", f"--into={folder}", *flags]
    env = os.environ | {"GNUPGHOME": str(gnupg)}
    return subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True)


def empty_deb(scratch: Path, name: str) -> Path:
    """Build a .deb in a scratch folder, and return its path."""
    control = scratch / name / "DEBIAN/control"
    control.parent.mkdir(mode=0o755, parents=True)
    fields = "Version: 1~dev-1\nArchitecture: all\nMaintainer: tests\nDescription: empty\n"
    control.write_text(f"Package: {name}\n{fields}")
    path = scratch / f"{name}_1~dev-1_all.deb"
    command = [program("dpkg-deb"), "--build", scratch / name, path]
    subprocess.run(command, check=True, capture_output=True)
    return path


def empty_rpm(scratch: Path, name: str, *, provides: str = "nothing") -> Path:
    """Build an .rpm in a scratch folder, and return its path."""
    spec = scratch / f"{name}.spec"
    spec.write_text(
        f"Name: {name}\nVersion: 1~dev\nRelease: 1\nSummary: empty\nLicense: none\n"
        f"BuildArch: noarch\nProvides: {provides}\n%description\n%files\n"
    )
    command = [program("rpmbuild"), "-bb", f"--define=_topdir {scratch}/rpm", spec]
    subprocess.run(command, check=True, capture_output=True)
    return scratch / f"rpm/RPMS/noarch/{name}-1~dev-1.noarch.rpm"
