"""Ports for processes that start later, or a second time.

While a port that the kernel has chosen is closed, the kernel may give it to another test."""

import contextlib
import fcntl
import os
import socket
import tempfile
from pathlib import Path

from tests.support.processes import virtual_world

PORTS = range(25_000, 32_768)
"""Linux and macOS choose their ports above these."""

COUNTER = Path(tempfile.gettempdir()) / f"strew-test-ports-{os.getuid()}"
"""Its size is the number of ports that the tests on this machine have taken."""


def own_port() -> int:
    """A port for TCP and UDP that no other test gets. In a virtual world it is 0, because no other
    test runs there and each run must be the same."""
    if virtual_world() is not None:
        return 0
    with COUNTER.open("ab", buffering=0) as counter:
        fcntl.flock(counter, fcntl.LOCK_EX)
        for _ in PORTS:
            counter.write(b".")
            port = PORTS[counter.tell() % len(PORTS)]
            with (
                contextlib.suppress(OSError),
                socket.socket() as tcp,
                socket.socket(type=socket.SOCK_DGRAM) as udp,
            ):
                tcp.bind(("", port))
                udp.bind(("", port))
                return port
    raise AssertionError(f"no port in {PORTS} is free")
