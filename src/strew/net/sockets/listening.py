"""Opens the sockets that a process listens on, TCP and UDP, and says why one cannot be opened.

An address may be unavailable for a while: when a machine boots, a VPN gets its address late, DNS
does not answer, or the previous process still has the port. That is an UnavailableError, after
which a service manager starts the process again. A permanent cause is a ConfigurationError.

`::` listens on all interfaces, for IPv6 and IPv4.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import socket
from typing import Any

from strew.errors import ConfigurationError, StrewError, UnavailableError
from strew.logs import Logger

ALL_V4, ALL_V6 = "0.0.0.0", "::"
V4_MAPPED = "::ffff:"

_PERMANENT = {
    errno.EACCES: "ports below 1024 need privileges: choose another with --listen",
    errno.EPERM: "this machine does not permit it: choose another address with --listen",
    errno.EAFNOSUPPORT: "this machine lacks that IP version: choose another address with --listen",
    errno.EINVAL: "choose another address with --listen",
}
"""Remedies of errors that stay until somebody changes something."""

_TEMPORARY = {
    errno.EADDRINUSE: "another process uses the port: start again once it has ended, "
    "or choose another with --listen",
    errno.EADDRNOTAVAIL: "this machine does not have that address now: start again once it does, "
    "or choose another with --listen",
}

_log = Logger(__name__)


async def stream_sockets(host: str, port: int, backlog: int) -> list[socket.socket]:
    """One listening TCP socket for each address of the host, all with the same port; port 0 takes a
    free one. UnavailableError or ConfigurationError."""
    sockets: list[socket.socket] = []
    try:
        found = await _addresses(host, socket.SOCK_STREAM)
        if host == ALL_V6:
            found.append((socket.AF_INET, (ALL_V4, 0)))
        for family, address in found:
            try:
                sockets.append(_stream_socket(family, _with_port(address, port), backlog))
            except OSError as error:
                if port == 0 or not (host == ALL_V6 and family == socket.AF_INET):
                    raise
                reason = error.strerror
                _log.warning("listening on IPv6 only", port=port, reason=reason)
            else:
                port = sockets[0].getsockname()[1]
    except (OSError, UnicodeError) as error:
        for sock in sockets:
            sock.close()
        raise _not_listening(f"{host}:{port}", host, error) from None
    return sockets


def _stream_socket(family: int, address: tuple[Any, ...], backlog: int) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:  # so that IPv4 addresses are seen as such
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind(address)
        sock.setblocking(False)
        sock.listen(backlog)
    except BaseException:
        sock.close()
        raise
    return sock


async def datagram_socket(host: str, port: int) -> socket.socket:
    """A UDP socket. That of `::` also has IPv4, by mapped addresses (RFC 4291, 2.5.5.2), unless
    another process has that port. UnavailableError or ConfigurationError."""
    try:
        [(family, address), *_] = await _addresses(host, socket.SOCK_DGRAM)
        address = _with_port(address, port)
        if host == ALL_V6:
            with contextlib.suppress(OSError):
                return _datagram_socket(family, address, only_v6=False)
        return _datagram_socket(family, address, only_v6=True)
    except (OSError, UnicodeError) as error:
        raise _not_listening(f"UDP {host}:{port}", host, error) from None


def _datagram_socket(family: int, address: tuple[Any, ...], *, only_v6: bool) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, only_v6)
        sock.setblocking(False)
        sock.bind(address)
    except BaseException:
        sock.close()
        raise
    return sock


async def _addresses(host: str, kind: int) -> list[tuple[int, tuple[Any, ...]]]:
    """Family and address, without the port. Raises OSError or UnicodeError."""
    found = await asyncio.get_running_loop().getaddrinfo(
        host or None, 0, type=kind, flags=socket.AI_PASSIVE
    )
    return list(dict.fromkeys((family, address) for family, *_, address in found))


def is_mapped(sock: socket.socket) -> bool:
    """Whether IPv4 addresses of a UDP socket are written as IPv6."""
    return sock.family == socket.AF_INET6 and not sock.getsockopt(
        socket.IPPROTO_IPV6, socket.IPV6_V6ONLY
    )


def _with_port(address: tuple[Any, ...], port: int) -> tuple[Any, ...]:
    return (address[0], port, *address[2:])


def _not_listening(where: str, host: str, error: OSError | UnicodeError) -> StrewError:
    """An UnavailableError if the cause is temporary, otherwise a ConfigurationError."""
    message = f"cannot listen on {where}: "
    if isinstance(error, UnicodeError) or (
        isinstance(error, socket.gaierror) and host.rpartition(".")[2].isdigit()
    ):
        return ConfigurationError(
            f"{message}not an address", hint="give an address of this machine with --listen"
        )
    message += error.strerror or str(error)
    if isinstance(error, socket.gaierror):
        hint = "start again once the name can be resolved, or give an IP address with --listen"
        return UnavailableError(message, hint=hint)
    if error.errno in _PERMANENT:
        return ConfigurationError(message, hint=_PERMANENT[error.errno])
    hint = _TEMPORARY.get(error.errno or 0, "start again later, or choose another with --listen")
    return UnavailableError(message, hint=hint)
