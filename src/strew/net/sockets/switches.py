"""The switches to which this machine is attached, by the kernel's tables. Nothing is sent.

Many sites use the same private range, so a range alone does not identify a switch. The hardware
address of its router does (RFC 4436 recognises networks in the same way).
"""

from __future__ import annotations

import array
import fcntl
import socket
import struct
import sys
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, ip_network
from itertools import islice
from pathlib import Path

from strew.content.reference import Address
from strew.net.sockets.hosts import Interface, listened_interfaces
from strew.protocol.addresses import is_routable, parse_ip
from strew.protocol.paths import ATTACHMENTS_MAX, Attachment
from strew.regexes import regex

ROWS_MAX = 4096
"""Rows that are read of a table. A router may have a million routes."""

_TUNNEL = regex(r"tun|wireguard|ovpn|vxlan|geneve|gre|ip6|ipip|sit|vti|xfrm|ppp|l2tp")
"""How the names of the drivers of tunnels begin."""

_COMMON_ROUTER = regex(
    r"00:00:00|00:00:5e|00:00:0c|00:07:b4|00:09:0f:09|12:34:56|42:01|02:42|52:54:00:12:35|52:55"
    r"|ee:ee:ee|fe:ff:ff"
)
"""How hardware addresses begin that many networks have: those of unresolved and of redundant
routers, and those that clouds and hypervisors make up."""

_SIOCETHTOOL, _GET_DRIVER = 0x8946, 3
_IFREQ, _DRIVER_INFO = struct.Struct("16sP16x"), struct.Struct("I32s160x")
"""From linux/ethtool.h. The answer has the command, and the name of the driver."""


def attachments(listen: Address) -> tuple[Attachment, ...]:
    """The addresses of this machine on switches, in the families of `listen`."""
    routes = _table("route")
    routers = _routers(routes)
    found = (
        Attachment(each.host, network, routers.get(_device_of(each), ""))
        for each in listened_interfaces(listen)
        if not each.is_internal
        and (network := next(_networks_of(each, routes), ""))
        and not _TUNNEL.match(_driver_of(_device_of(each)))
    )
    return tuple(islice(found, ATTACHMENTS_MAX))


def is_in(host: str, network: str) -> bool:
    """Whether an address is in a range."""
    address = parse_ip(host)
    return address is not None and address in ip_network(network)


def hosts_on_switch(
    own: Sequence[Attachment], theirs: Iterable[Attachment], *, has_same_zone: bool
) -> tuple[str, ...]:
    """Those of a peer's addresses that are on a switch of this machine. A private range without a
    known router counts only for a peer of the same zone."""
    return tuple(
        other.host
        for other in theirs
        if is_routable(other.host)
        and all(other.host != mine.host for mine in own)
        and any(
            (mine.network, mine.router) == (other.network, other.router)
            and is_in(other.host, mine.network)
            and (mine.router or has_same_zone or ip_network(mine.network).is_global)
            for mine in own
        )
    )


def _device_of(interface: Interface) -> str:
    """The name of an interface's device. A further address of a device may have a label, such as
    eth0:1."""
    return interface.name.partition(":")[0]


def _networks_of(interface: Interface, routes: list[list[str]]) -> Iterator[str]:
    """The ranges around an address that are reached without a router. With IPv6 that is its first
    64 bits (RFC 4291, 2.5.4)."""
    if ":" in interface.host:
        yield str(ip_network((interface.host, 64), strict=False))
        return
    for device, destination, router, _, _, _, _, mask, *_ in routes:
        if device == _device_of(interface) and not int(router, 16) and int(mask, 16):
            network = f"{_host_of(destination)}/{int(mask, 16).bit_count()}"
            if is_in(interface.host, network):
                yield network


def _routers(routes: list[list[str]]) -> dict[str, str]:
    """The hardware address of the first router of each device, if that is unique."""
    first = {row[0]: row[2] for row in reversed(routes) if int(row[2], 16)}
    wanted = {(device, _host_of(digits)) for device, digits in first.items()}
    return {
        device: hardware
        for host, _, _, hardware, *_, device in _table("arp")
        if (device, host) in wanted and ":" in hardware and not _COMMON_ROUTER.match(hardware)
    }


def _host_of(digits: str) -> str:
    return str(IPv4Address(int(digits, 16).to_bytes(4, sys.byteorder)))


def _table(name: str) -> list[list[str]]:
    """The rows of a table of proc_net(5); none if it cannot be read."""
    try:
        with Path("/proc/self/net", name).open(errors="replace") as lines:
            return [line.split() for line in islice(lines, 1, ROWS_MAX)]
    except OSError:
        return []


def _driver_of(device: str) -> str:
    """The name of a device's driver; empty if the kernel does not tell it."""
    info = array.array("B", _DRIVER_INFO.pack(_GET_DRIVER, b""))
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            fcntl.ioctl(probe, _SIOCETHTOOL, _IFREQ.pack(device.encode(), info.buffer_info()[0]))
    except OSError:
        return ""
    name: bytes = _DRIVER_INFO.unpack(info)[1]
    return name.rstrip(b"\0").decode(errors="replace")
