"""Making and entering network namespaces, and finding their processes."""

import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.errors import ConfigurationError, DeniedError
from strew_experiments.lab import namespaces
from tests.experiments.lab.root import needs_root

pytestmark = pytest.mark.system

NAME = f"strewlab{os.getpid()}-test"


@pytest.fixture
def namespace() -> Iterator[str]:
    namespaces.run_batch("ip", [f"netns add {NAME}"])
    yield NAME
    namespaces.run_batch("ip", [f"netns delete {NAME}"])


def own() -> int:
    return os.stat("/proc/thread-self/ns/net").st_ino


@pytest.mark.slow
@needs_root
def test_a_thread_goes_in_and_comes_back(namespace: str) -> None:
    before = own()
    with namespaces.within(namespace):
        assert own() == namespaces.inode(namespace) != before
        assert "eth0" not in Path("/proc/thread-self/net/dev").read_text()
    assert own() == before


@pytest.mark.slow
@needs_root
def test_a_socket_stays_where_it_was_made(namespace: str) -> None:
    namespaces.run_batch("ip", ["link set lo up"], namespace)
    with namespaces.tcp_socket(namespace) as listening:
        listening.bind(("127.0.0.1", 0))
        listening.listen()
        address = listening.getsockname()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(address)
        with namespaces.within(namespace):
            socket.create_connection(address).close()


@pytest.mark.slow
@needs_root
def test_the_processes_of_a_namespace(namespace: str) -> None:
    child = subprocess.Popen(["ip", "netns", "exec", namespace, "sleep", "60"])
    try:
        while not namespaces.processes_in([namespace])[namespace]:
            assert child.poll() is None
        assert namespaces.processes_in([namespace]) == {namespace: [child.pid]}
    finally:
        child.kill()
        child.wait()
    assert namespaces.processes_in([namespace, "strewlab-none"]) == {
        namespace: [],
        "strewlab-none": [],
    }


def test_the_error_of_a_tool_is_reported() -> None:
    with pytest.raises(ConfigurationError, match=r"'ip -batch -': Object .* is unknown"):
        namespaces.run_batch("ip", ["nonsense"])
    with pytest.raises(ConfigurationError, match="'strew-no-such-tool' is not installed"):
        namespaces.run(["strew-no-such-tool"])


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="gives up root's rights")
def test_without_rights_it_is_denied() -> None:
    bare = ["setpriv", "--reuid", "65534", "--clear-groups"]
    with pytest.raises(DeniedError, match="cannot make network namespaces"):
        namespaces.run([*bare, "ip", "link", "add", "strewlab-x", "type", "bridge"])
