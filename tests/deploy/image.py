"""Builds the root folder of strew's image by the steps of its Dockerfile."""

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.deploy import debian, dockerfile

WHEELS = "/var/tmp/wheels"


def _download_wheels(context: Path, folder: Path) -> None:
    """Fetch the libraries as this machine's pip is set up: the folder has no such settings."""
    project = tomllib.loads((context / "pyproject.toml").read_text())
    needed = [*project["project"]["dependencies"], *project["build-system"]["requires"]]
    (extras,) = re.findall(r"'\.\[(.*)\]'", (context / "Dockerfile").read_text())
    for extra in extras.split(","):
        needed += project["project"]["optional-dependencies"][extra]
    constraints = context / "constraints.txt"
    fitting = ("--only-binary", ":all:", "--python-version", "3.11", "-c", constraints)
    words = [sys.executable, "-m", "pip", "download", "-q", "-d", folder, *fitting, *needed]
    subprocess.run(words, check=True, timeout=600)


def build_image(context: Path, folder: Path, cache: pytest.Cache) -> dockerfile.Image:
    """Build the image of the checkout `context`. Each stage gets a folder in `folder`."""
    system = debian.pristine(cache)

    def stage(base: str, name: str) -> Path:
        assert base == f"debian:{debian.RELEASE}-slim"
        root = debian.copy_of(system, folder / name)
        if name == "build":
            _download_wheels(context, root / WHEELS.lstrip("/"))
        return root

    offline = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": WHEELS, "DEBIAN_FRONTEND": "noninteractive"}
    return dockerfile.build(context / "Dockerfile", stage, offline)
