"""A sender in a network of its own, and the command that hides strew from its hosts."""

import os
import random
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

import strew
from tests.client.copy.networks import Machine, Networks, open_networks

WEIGHTS = random.Random(1).randbytes(1 << 20)
SOURCE = Path(strew.__file__).parent


def hiding(*paths: str | Path) -> str:
    """A command that covers these files and folders."""
    return "; ".join(
        f"mount {'-t tmpfs none' if os.path.isdir(path) else '--bind /dev/null'} {path}"
        for path in dict.fromkeys(map(os.path.realpath, paths))
        if os.path.exists(path)
    )


NO_STREW = hiding(
    Path(sysconfig.get_path("scripts"), "strew"), SOURCE, sysconfig.get_path("purelib")
)


@pytest.fixture
def networks() -> Iterator[Networks]:
    with open_networks() as opened:
        yield opened


@pytest.fixture
def sender(networks: Networks) -> Machine:
    machine = networks.machine("sender", network=2)
    (machine.folder / "weights").write_bytes(WEIGHTS)
    return machine
