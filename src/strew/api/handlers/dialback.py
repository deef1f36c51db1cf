"""Checks for `strew doctor` on another machine whether its port is reachable from here.

Only the source address of the request is probed: a node cannot be used to scan third machines. TCP
is connected and closed; over UDP one datagram of full size is sent and must be echoed, which tests
both directions.
"""

from __future__ import annotations

import asyncio
import os
from typing import Any, Final

import msgspec

from strew import __version__, clocks
from strew.api.formats.values import ProbeReport, ProbeRequest
from strew.discovery.announce.protocol import decoded
from strew.errors import UnavailableError
from strew.net.encryption.datagram_cipher import DATAGRAM_BYTES_MAX
from strew.tasks import Tasks

DIALS_MAX: Final = 8
"""Probes at the same time; further requests are refused until one has ended."""

DIAL_WITHIN_S: Final = 3.0
"""Connect timeout. A lost SYN is sent again after one second (RFC 6298, section 2): two may be
lost. Lower: a lossy link counts as closed; higher: `strew doctor` takes longer."""

ECHO_WITHIN_S: Final = 0.5
ECHO_TRIES: Final = 3
"""How often the datagram is sent, since it may be lost. One echo is enough."""


MARK: Final = b"strew probe "
"""Prefix of the datagram; no other datagram of the fleet begins so."""


_decoder = msgspec.json.Decoder(ProbeRequest)


def decode_probe(body: bytes) -> ProbeRequest:
    """Decode a request for a probe, strictly. Raises ProtocolError."""
    return decoded(body, _decoder, "request to be probed")


def probe_datagram(nonce: str) -> bytes:
    """The datagram that must be echoed."""
    return (MARK + nonce.encode()).ljust(DATAGRAM_BYTES_MAX, b"\0")


class PortProber:
    """Tries whether the port of a machine can be reached from this process."""

    def __init__(self) -> None:
        self._dials = 0

    async def answer(self, request: ProbeRequest, host: str) -> ProbeReport:
        """Probe `host`, the source address of the request. Raises UnavailableError if there are too
        many probes."""
        tcp: bool | None = None
        udp: bool | None = None
        reason = ""
        if request.port is not None:
            if self._dials >= DIALS_MAX:
                raise UnavailableError("too many port checks; try again")
            self._dials += 1
            try:
                async with Tasks() as tasks:
                    echoed = tasks.submit(_echoed(host, request.port, request.nonce))
                    reason = await _dialled(host, request.port)
                    udp = await echoed
            finally:
                self._dials -= 1
            tcp = not reason
        return ProbeReport(
            version=__version__,
            at_s=clocks.unix_s(),
            host=host,
            tcp=tcp,
            udp=udp,
            reason=reason,
            padding=request.padding,
        )


async def _dialled(host: str, port: int) -> str:
    """Connect and close; the error, or an empty text."""
    try:
        async with asyncio.timeout(DIAL_WITHIN_S):
            _, writer = await asyncio.open_connection(host, port)
    except TimeoutError:
        return "no answer"
    except OSError as error:
        # asyncio's own text names the address and not the reason
        return os.strerror(error.errno) if error.errno else type(error).__name__
    writer.transport.abort()
    return ""


class _Echo(asyncio.DatagramProtocol):
    """Waits for the echo of one datagram."""

    def __init__(self, sent: bytes) -> None:
        self._sent = sent
        self.ended: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    def _end(self, came_back: bool) -> None:
        if not self.ended.done():
            self.ended.set_result(came_back)

    def datagram_received(self, data: bytes, addr: Any) -> None:
        if data == self._sent:
            self._end(True)

    def error_received(self, exc: Exception) -> None:
        self._end(False)  # ICMP: port unreachable


async def _echoed(host: str, port: int, nonce: str) -> bool:
    """Whether a datagram of full size is echoed."""
    data = probe_datagram(nonce)
    loop = asyncio.get_running_loop()
    try:
        transport, echo = await loop.create_datagram_endpoint(
            lambda: _Echo(data), remote_addr=(host, port)
        )
    except OSError:
        return False
    try:
        for _ in range(ECHO_TRIES):
            transport.sendto(data)
            done, _pending = await asyncio.wait({echo.ended}, timeout=ECHO_WITHIN_S)
            if done:
                return echo.ended.result()
        return False
    finally:
        transport.close()
