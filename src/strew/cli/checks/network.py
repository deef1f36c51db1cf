"""Checks of `strew doctor` that need another machine: is this one reachable from it, and does
it trust what that one signs?

Each process given by --join is asked to connect back to this machine. If no node uses the port,
doctor listens there for that time.
"""

from __future__ import annotations

import asyncio
import os
import secrets
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from strew import __version__, clocks
from strew.api.client.connection import NoAnswerError
from strew.api.formats.values import PADDING_CHARS_MAX, ProbeReport, ProbeRequest
from strew.api.handlers.dialback import probe_datagram
from strew.cli.checks.machine import CLOCK_SKEW_MAX_S, CREDENTIAL, NEW_TOKEN, Finding, answers
from strew.cli.checks.node import shares_in_its_site
from strew.cli.inputs.packaged import trusted_by
from strew.client.access import Access
from strew.client.connection import connected_to
from strew.content.reference import RECORD_NAMES, Address
from strew.discovery.announce.address import is_behind_nat
from strew.discovery.announce.patterns import name_of
from strew.errors import DeniedError, ProtocolError, StrewError
from strew.net.sockets.hosts import announced_hosts, first_host
from strew.net.sockets.listening import datagram_socket, stream_sockets
from strew.net.sockets.paths import is_own_address
from strew.settings.settings import Settings
from strew.tasks import in_detached_thread
from strew.version import rank

PROCESSES_MAX: Final = 4
"""Maximum number of processes asked."""

PATH_WITHIN_S: Final = 4.0
"""Timeout of a request and a response of ten full-size packets each. If these are lost, there is no
answer for a minute."""


def check_network(settings: Settings) -> Iterator[Finding]:
    """Run the checks with up to PROCESSES_MAX processes given by --join."""
    reports: dict[Address, ProbeReport] = {}
    for address in settings.join[:PROCESSES_MAX]:
        try:
            at = tuple(dict.fromkeys((address, *settings.join)))
            asyncio.run(Access.of(structs.replace(settings, at=at)).require_peer("for that"))
        except StrewError as error:
            detail = f"not checked whether others reach this machine: {error.message}"
            yield Finding("reached", "warning", detail, error.hint)
            return
        findings, report = asyncio.run(_findings(settings, address))
        yield from findings
        if report is not None and report.signer:
            reports[address] = report
    yield from _trust(settings, reports)


def _trust(settings: Settings, trackers: Mapping[Address, ProbeReport]) -> Iterator[Finding]:
    """Whether the node accepts what is pushed to each tracker. A node may trust no tracker on
    purpose, if publishers sign with keys of their own."""
    folder = settings.data
    if not trackers or folder is None or _is_hidden(folder):
        return  # the data folder may have more trusted keys
    try:
        anchors = trusted_by(settings)
    except StrewError as error:
        yield Finding("trust", "failed", error.message, error.hint or "restore the file")
        return
    # a key that counts only for evictions and the like signs no version
    trusted = {each.key.id for each in anchors if name_of(each.pattern) not in RECORD_NAMES}
    if not trusted:
        return  # it trusts the fleet key, or gets its keys when it joins
    trusts_one = any(report.signer in trusted for report in trackers.values())
    remedy = "run 'strew key trust KEY' here, with the key that this tracker prints at its start"
    for address, report in trackers.items():
        detail = f"this machine does not trust the signing key of {address}"
        if report.signer in trusted:
            yield Finding("trust", "ok", f"this machine trusts the signing key of {address}")
        elif trusts_one:
            detail += ", and refuses its versions once the other trackers are down"
            shared = "start all trackers with one key in --sign-with"
            yield Finding("trust", "failed", detail, f"{shared}, or {remedy}")
        elif trusted.isdisjoint(report.trusts):
            yield Finding("trust", "warning", f"{detail}, and refuses what it signs", remedy)
        else:
            yield Finding("trust", "ok", f"this machine and {address} trust the same publisher")


def _is_hidden(folder: Path) -> bool:
    """Whether a folder may have files that this user cannot see."""
    try:
        os.scandir(folder).close()
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    return False


async def _findings(
    settings: Settings, address: Address
) -> tuple[list[Finding], ProbeReport | None]:
    """The findings and the report of one process. There are none if it cannot be reached, which is
    reported elsewhere."""
    try:
        async with connected_to(settings, address, as_peer=True) as client:
            async with _listening(settings.listen) as listener:
                started_s = clocks.unix_s()
                request = ProbeRequest(port=listener.port, nonce=listener.nonce)
                report = await client.probe(request)
                ended_s = clocks.unix_s()
            return [
                _version(address, report),
                _skew(address, report, started_s, ended_s),
                *(await _hidden(settings, address, report) or _reached(address, report, listener)),
                await _path(settings, address),
            ], report
    except DeniedError as error:
        return [Finding(CREDENTIAL, "failed", error.message, error.hint or NEW_TOKEN)], None
    except ProtocolError as error:
        return [Finding("tracker", "failed", error.message, error.hint or "check --join")], None
    except (StrewError, OSError) as error:
        if not await in_detached_thread(answers, settings, address):
            return [], None
        if not isinstance(error, StrewError):
            error = StrewError(f"{address}: {error.strerror or error}")
        detail = f"{error.message}; so it is not checked whether others reach this machine"
        return [Finding("reached", "warning", detail, error.hint)], None


class _Listener(asyncio.DatagramProtocol):
    """Listens on this machine's port during the test. `is_port_taken` says that another process
    uses the port."""

    def __init__(self) -> None:
        self.port = 0
        self.is_port_taken = False
        self.nonce = secrets.token_hex(16)
        self.has_received = False
        self._transport: asyncio.DatagramTransport | None = None

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, addr: Any) -> None:
        if data == probe_datagram(self.nonce) and self._transport is not None:
            self.has_received = True
            self._transport.sendto(data, addr)


@asynccontextmanager
async def _listening(address: Address) -> AsyncIterator[_Listener]:
    """Listen for TCP and UDP where a node would, unless the port is in use."""
    listener = _Listener()
    loop = asyncio.get_running_loop()
    with ExitStack() as opened:
        try:
            sockets = await stream_sockets(*address, backlog=1)
        except StrewError:
            listener.port, listener.is_port_taken = address.port, True
        else:
            for sock in sockets:
                opened.enter_context(sock)
            listener.port = sockets[0].getsockname()[1]
            with suppress(StrewError):  # reported by the check of the port
                sock = await datagram_socket(address.host, listener.port)
                transport, _ = await loop.create_datagram_endpoint(lambda: listener, sock=sock)
                opened.callback(transport.close)
        yield listener


def _version(address: Address, report: ProbeReport) -> Finding:
    if report.version == __version__:
        return Finding("version", "ok", f"{address} runs {report.version} too")
    is_older = rank(report.version) < rank(__version__)
    detail = f"{address} runs {report.version[:40]!a}, this machine {__version__}"
    remedy = f"update {f'strew at {address}' if is_older else 'this machine'}"
    return Finding("version", "warning", detail, remedy)


def _skew(address: Address, report: ProbeReport, started_s: float, ended_s: float) -> Finding:
    """The difference between the clocks, less the duration of the request."""
    skew_s = max(started_s - report.at_s, report.at_s - ended_s, 0.0)
    if skew_s <= CLOCK_SKEW_MAX_S:
        return Finding("clock skew", "ok", f"{address} and this machine differ by {skew_s:.1f} s")
    remedy = (
        "synchronise both clocks, for example with NTP: the order of pushes and token expiry "
        "depend on them"
    )
    detail = f"{address} and this machine differ by {skew_s:.0f} s"
    return Finding("clock skew", "warning", detail, remedy)


async def _hidden(settings: Settings, address: Address, report: ProbeReport) -> list[Finding]:
    """The finding for a machine that is not reached, if outgoing connections are all it needs."""
    if report.tcp:
        return []
    own = announced_hosts(settings.listen, first_host(settings.listen, ()))
    if is_behind_nat(report.host, own) and not is_own_address(report.host):
        cause = f"{address} sees this machine behind NAT, at {report.host[:64]}"
    elif own and await shares_in_its_site(settings):
        cause = f"{address} cannot connect to this machine, which has links within its site"
    else:
        return []
    return [Finding("reached", "ok", f"{cause}; it connects to other sites by itself")]


def _reached(address: Address, report: ProbeReport, listener: _Listener) -> Iterator[Finding]:
    """Whether the machine at `address` can connect to this one by TCP and UDP."""
    where = f"{report.host[:64]} port {listener.port}"
    if report.tcp:
        yield Finding("reached", "ok", f"{address} connects to {where}")
    else:
        remedy = (
            f"open TCP port {listener.port} of this machine to the fleet, and set --listen to an "
            "address that other machines can reach; until then it only uploads over connections "
            "that it opened"
        )
        detail = f"{address} cannot connect to {where}: {report.reason[:80]!a}"
        yield Finding("reached", "failed", detail, remedy)
    if listener.is_port_taken:
        return  # the running node does not answer probes; its membership protocol tests UDP
    if report.udp:
        yield Finding("reached udp", "ok", f"UDP works between {address} and {where}")
    else:
        what = "arrive, but the replies are lost" if listener.has_received else "do not arrive"
        remedy = (
            f"open UDP port {listener.port} both ways, or other nodes consider this machine dead"
        )
        detail = f"UDP datagrams from {address} to {where} {what}"
        yield Finding("reached udp", "warning", detail, remedy)


async def _path(settings: Settings, address: Address) -> Finding:
    """Whether full-size packets pass in both directions. It has a connection of its own, because
    the TLS handshake has such packets too."""
    started_s = clocks.monotonic_s()
    connecting = connected_to(settings, address, large=True, as_peer=True)
    try:
        async with asyncio.timeout(PATH_WITHIN_S), connecting as client:
            await client.greet()
            started_s = clocks.monotonic_s()
            report = await client.probe(ProbeRequest(padding="." * PADDING_CHARS_MAX))
        echoed_bytes = len(report.padding)
    except (TimeoutError, NoAnswerError):
        echoed_bytes = 0
    except StrewError as error:
        return Finding("path", "failed", error.message, error.hint)
    took_ms = (clocks.monotonic_s() - started_s) * 1000
    if echoed_bytes == PADDING_CHARS_MAX:
        detail = f"{echoed_bytes >> 10} KiB to {address} and back in {took_ms:.1f} ms"
        return Finding("path", "ok", detail)
    remedy = (
        "probably full-size packets are lost: allow ICMP 'fragmentation needed', or lower the MTU "
        "of this machine's network card (ip link set DEV mtu 1400)"
    )
    detail = f"{address} answers short requests, but not long ones"
    return Finding("path", "failed", detail, remedy)
