"""Nodes that mirror URLs, and clients that read through them."""

from __future__ import annotations

import http.client
import os
import random
import shutil
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.machines import Fleet, Machine
from tests.support.programs import program

SIZE_BYTES = 3_000_000
WITHIN_S = 60.0
MIRROR = ("--mirror", "url", "--mirror-upstream", "127.0.0.1")
CUT = (http.client.IncompleteRead, ConnectionError)


def content(seed: int, size_bytes: int = SIZE_BYTES) -> bytes:
    return random.Random(seed).randbytes(size_bytes)


def through(node: Machine, url: str) -> str:
    return f"http://{node.at}/url/{url}"


def opened(
    node: Machine, url: str, within_s: float = WITHIN_S, **headers: str
) -> http.client.HTTPResponse:
    request = urllib.request.Request(through(node, url), headers=headers)
    answer = urllib.request.urlopen(request, timeout=within_s)
    assert isinstance(answer, http.client.HTTPResponse)
    return answer


def read(node: Machine, url: str, within_s: float = WITHIN_S, **headers: str) -> bytes:
    with opened(node, url, within_s, **headers) as answer:
        return answer.read()


def read_by_all(nodes: list[Machine], url: str) -> list[bytes]:
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda node: read(node, url), nodes))


def saved_by(node: Machine) -> str:
    """All that is in its index."""
    return "".join(path.read_text("latin-1") for path in node.data.glob("index.sqlite*"))


@contextmanager
def three_mirrors(folder: Path) -> Iterator[Fleet]:
    """Nodes without a tracker."""
    with Fleet(folder, empty=True) as fleet:
        one = fleet.member("one", *MIRROR)
        fleet.member("two", *MIRROR, by=[one.at])
        fleet.member("three", *MIRROR, by=[one.at])
        fleet.all_know()
        yield fleet


@pytest.fixture
def own_nodes(tmp_path: Path) -> Iterator[list[Machine]]:
    """For a test on the virtual clock."""
    with three_mirrors(tmp_path) as fleet:
        yield list(fleet.machines.values())


def run_client(name: str, home: Path, *words: str, **env: str) -> str:
    """The output of a program of this environment, which gets none of this machine's settings."""
    path = shutil.which(name, path=Path(sys.executable).parent) or program(name)
    env |= {"HOME": str(home), "PIP_CONFIG_FILE": os.devnull, "UV_NO_CONFIG": "1"}
    done = subprocess.run(
        [path, *words], env=env, cwd=home, capture_output=True, text=True, timeout=WITHIN_S
    )
    assert done.returncode == 0, done.stderr
    return done.stdout
