"""The files of the packages, as they are installed.

/usr/lib/strew is a virtual environment on the distribution's own Python. The extension modules of
libraries have the version of Python in their names, so those for all versions fit side by side, and
one package works on several releases.
"""

import gzip
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

from packages import manpage
from strew import __version__
from strew.errors import MANUAL

ROOT = Path(__file__).parents[1]

MACHINES = {"x86_64": "amd64", "aarch64": "arm64"}
"""Architectures as Python and rpm call them, and as Debian does."""

PYTHONS = ("3.11", "3.12", "3.13", "3.14")
AFTER_PYTHONS = "3.15"

GLIBC = (28, 24, 17, 12, 5)
"""Libraries are taken that were built for these versions 2.x of glibc, the oldest that any of the
Pythons above comes with being 2.34."""

AWS_SERVICES = ("s3", "signin", "sso", "sso-oidc", "sts")
"""Those that strew needs of the hundreds that botocore describes."""

EXTRAS = "top,otel,postgres,cloud,csi"
"""All that a running strew can ask for, since pip cannot add one later. The image has the same."""

PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check", "-qq")
PINS = dict.fromkeys(("PIP_CONSTRAINT", "PIP_BUILD_CONSTRAINT"), str(ROOT / "constraints.txt"))

LIBRARY = "usr/lib/strew"
PROGRAM = """\
#!/usr/lib/strew/bin/python -I
import sys

from strew.cli.main import main

sys.exit(main())
"""
ENVIRONMENT = "home = /usr/bin\ninclude-system-site-packages = false\n"

COMPLETIONS = {
    "bash": "usr/share/bash-completion/completions/strew",
    "fish": "usr/share/fish/vendor_completions.d/strew.fish",
    "zsh": "usr/share/zsh/site-functions/_strew",
}

Progress = Callable[[str], None]
"""Is told of each step as it begins."""


def packaged(version: str) -> str:
    """A version in the form of both kinds of packages, where ~ sorts before the release."""
    return version.replace(".dev", "~dev").replace("rc", "~rc")


VERSION = packaged(__version__)


def lay_out(scratch: Path, machine: str, progress: Progress) -> Path:
    """Make the tree in a folder below `scratch`."""
    tree = scratch / "tree"
    progress(f"building strew {VERSION} for {machine}")
    _install_wheels(build_wheel(scratch / "wheel"), scratch, tree, machine, progress)
    progress("adding units, settings, completions and the manual page")
    _write(tree / LIBRARY / "bin/strew", PROGRAM)
    _write(tree / LIBRARY / "pyvenv.cfg", ENVIRONMENT)
    _link(tree / LIBRARY / "bin/python", "../../../bin/python3")
    _link(tree / "usr/bin/strew", "../lib/strew/bin/strew")
    for unit in sorted((ROOT / "deploy/systemd").glob("*.service")):
        text = unit.read_text()
        assert "=/opt/strew/bin/strew " in text, f"{unit} does not start what the manual installs"
        _write(tree / "usr/lib/systemd/system" / unit.name, text.replace("/opt/strew/", "/usr/"))
    for settings in sorted((ROOT / "deploy/settings").glob("*.toml")):
        _write(tree / "etc/strew" / settings.name, settings.read_text())
    for shell, path in COMPLETIONS.items():
        command = [sys.executable, "-m", "strew", "completion", shell]
        done = subprocess.run(command, capture_output=True, text=True, check=True)
        _write(tree / path, done.stdout)
    made = datetime.fromtimestamp(int(os.environ["SOURCE_DATE_EPOCH"]), UTC)
    _compress(tree / "usr/share/man/man1/strew.1.gz", manpage.page(made))
    _write(tree / "usr" / MANUAL / "copyright", (ROOT / "LICENSE").read_text())
    _normalize(tree)
    for settings in (tree / "etc/strew").iterdir():
        settings.chmod(0o600)  # its owner is set after the installation, when that user exists
    return tree


def build_wheel(folder: Path) -> Path:
    """Build strew's wheel in a new folder, and return its path."""
    env = os.environ | PINS | {"PIP_COMPILE": "0"}  # no bytecode for the tools of one build
    subprocess.run([*PIP, "wheel", "--no-deps", "-w", folder, ROOT], env=env, check=True)
    (wheel,) = folder.iterdir()
    return wheel


def _install_wheels(
    wheel: Path, scratch: Path, tree: Path, machine: str, progress: Progress
) -> None:
    """Install strew with its manual and `deploy`, and its libraries with the extension modules of
    all versions of Python."""
    library = tree / LIBRARY
    platforms = [f"--platform=manylinux_2_{minor}_{machine}" for minor in GLIBC]
    platforms.append(f"--platform=manylinux2014_{machine}")
    packages = library / "lib/python3/site-packages"
    for number, version in enumerate(PYTHONS, 1):
        progress(f"fetching the libraries for Python {version} ({number} of {len(PYTHONS)})")
        target = scratch / version
        python = [f"--python-version={version}", "--implementation=cp", "--only-binary=:all:"]
        command: list[str | Path] = [*PIP, "install", "--no-compile", "--target", target]
        for wanted in (["--no-deps", str(wheel)], libraries(version)):
            arguments = [*python, *platforms, *wanted]
            subprocess.run([*command, *arguments], env=os.environ | PINS, check=True)
        for shared in (MANUAL, "share/strew"):
            shutil.copytree(target / shared, tree / "usr" / shared, dirs_exist_ok=True)
        for needless in (target / "bin", target / "share"):
            shutil.rmtree(needless, ignore_errors=True)
        for service in (target / "botocore/data").glob("*/"):
            if service.is_dir() and service.name not in AWS_SERVICES:
                shutil.rmtree(service)
        for dist_info in target.glob("*.dist-info"):
            _shorten(dist_info)
        shutil.copytree(target, packages, dirs_exist_ok=True)
        shutil.rmtree(target)
        _link(library / f"lib/python{version}", "python3")


def libraries(version: str) -> list[str]:
    """What strew and its EXTRAS need on a version of Python.

    pip would evaluate the markers for the Python that runs it, whatever --python-version says.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [project["optional-dependencies"][extra] for extra in EXTRAS.split(",")]
    needed = []
    for line in (line for lines in (project["dependencies"], *extras) for line in lines):
        requirement, _, marker = line.partition("; ")
        below = re.fullmatch(r"python_version < '3\.(\d+)'", marker)
        assert below or not marker, f"packages cannot evaluate the marker of {line}"
        if not below or int(version.removeprefix("3.")) < int(below[1]):
            needed.append(requirement)
    return needed


def _shorten(dist_info: Path) -> None:
    """Leave out what describes one build or one version of Python, and the page for a registry."""
    for name in ("RECORD", "WHEEL", "INSTALLER", "REQUESTED", "direct_url.json"):
        (dist_info / name).unlink(missing_ok=True)
    shutil.rmtree(dist_info / "sboms", ignore_errors=True)
    metadata = dist_info / "METADATA"
    head = metadata.read_text().partition("\n\n")[0]
    lines = [line for line in head.splitlines() if not line.startswith("Project-URL:")]
    metadata.write_text("\n".join(lines) + "\n")


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def _compress(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(gzip.compress(text.encode(), mtime=0))


def _link(path: Path, target: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to(target)


def _normalize(tree: Path) -> None:
    """Set modes that do not depend on how the source was copied, and one time for all files."""
    made = int(os.environ["SOURCE_DATE_EPOCH"])
    for path in (tree, *tree.rglob("*")):
        if not path.is_symlink():
            path.chmod(0o755 if path.is_dir() or path.parent.name == "bin" else 0o644)
        os.utime(path, (made, made), follow_symlinks=False)
