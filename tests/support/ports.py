"""Ports for processes that start later, or a second time.

While a port that the kernel has chosen is closed, the kernel may give it to another test."""

import contextlib
import socket
from collections import deque

from tests.support.processes import until, virtual_world

PORTS = range(25_000, 32_768)
"""Linux and macOS choose their ports above these."""

_CLAIMS_MAX = 100
"""More ports than the tests of one module use at the same time."""

_claims: deque[socket.socket] = deque()


def _claim(port: int) -> socket.socket | None:
    """Reserve a port against the tests of all checkouts and users, until the result is closed.
    Return None if another test has reserved it."""
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind(f"\0strew-test-port-{port}")
    except OSError:
        claim.close()
        return None
    return claim


def turn_at(port: int) -> socket.socket:
    """Wait until no other test uses a fixed port. The turn ends when the result is closed."""
    claim: socket.socket = until(lambda: _claim(port), f"port {port}", within_s=900, every_s=0.2)
    return claim


def own_port() -> int:
    """A port for TCP and UDP that no other test gets. In a virtual world it is 0, because no other
    test runs there and each run must be the same."""
    if virtual_world() is not None:
        return 0
    for port in PORTS:
        if (claim := _claim(port)) is None:
            continue
        with (
            contextlib.suppress(OSError),
            socket.socket() as tcp,
            socket.socket(type=socket.SOCK_DGRAM) as udp,
        ):
            tcp.bind(("", port))
            udp.bind(("", port))
            _claims.append(claim)
            if len(_claims) > _CLAIMS_MAX:
                _claims.popleft().close()
            return port
        claim.close()
    raise AssertionError(f"no port in {PORTS} is free")
