"""A web server in the virtual world, and a client of its mirrors."""

import urllib.request
from collections.abc import Iterator

import pytest

from tests.mirrors.web_server import Source
from tests.support.virtual_hosts import Host
from tests.virtual.world import World

HERE = "10.0.0.250"
"""The address of the test in the virtual world."""


@pytest.fixture
def source(virtual: World) -> Iterator[Source]:
    with Source({}, host=HERE, port=8000) as source:
        yield source


def read(node: Host, path: str) -> bytes:
    with urllib.request.urlopen(f"http://{node.machine.host}:7300{path}", timeout=60) as answer:
        return bytes(answer.read())
