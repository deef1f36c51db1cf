"""The addresses of this machine, and which of them other machines can use. Nothing is sent."""

from __future__ import annotations

import array
import contextlib
import fcntl
import ipaddress
import socket
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from strew.content.reference import Address
from strew.net.sockets.listening import ALL_V4, ALL_V6
from strew.protocol.addresses import is_loopback, is_routable
from strew.regexes import regex

ALL_INTERFACES = (ALL_V4, ALL_V6)

OUTSIDE = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Addresses for documentation (RFC 5737, RFC 3849), which are reached by the default route."""

ONLY_IPV4 = (
    "this machine has only IPv6 addresses, so no other machine can connect to 0.0.0.0",
    "set --listen to [::] with the same port",
)
"""Cause and remedy for `misses_ipv6`."""

_INTERNAL = regex(
    r"docker|br-[0-9a-f]{12}|podman|nerdctl|virbr|lx[cd]br|incusbr|vboxnet|vmnet"
    r"|cni|flannel|cilium|kube-|nodelocaldns|tunl0|vxlan.*calico"
)
"""How the names of interfaces begin that lead to containers and virtual machines. Many machines
have the same address there."""

_SIOCGIFCONF, _IFCONF, _IFREQ = 0x8912, struct.Struct("iP"), struct.Struct("16s4x4sLL")
"""From netdevice(7). An entry has the name of the interface and its address."""

_IPV6_ADDRESSES = Path("/proc/self/net/if_inet6")
_UNUSABLE = 0x08 | 0x20 | 0x40
"""The flags of an IPv6 address that is a duplicate, deprecated or tentative (linux/if_addr.h)."""


class Interface(NamedTuple):
    """One address of a network interface."""

    name: str
    host: str

    @property
    def is_internal(self) -> bool:
        """Whether the address is not meant for other machines."""
        return _INTERNAL.match(self.name) is not None or not is_routable(self.host)


def own_host(
    listen: Address, seeds: Sequence[tuple[str, int]], *, prefers_ipv4: bool = False
) -> str:
    """The address at which others reach this machine. If it listens on all interfaces, that of the
    interface towards the fleet: connecting a datagram socket looks up the route and sends
    nothing. Without seeds it is that of a default route, of IPv6 first unless `prefers_ipv4`."""
    if listen.host not in ALL_INTERFACES:
        return listen.host
    takes_both = listen.host == ALL_V6
    outside = [host for host, _ in seeds if not is_loopback(host)]
    defaults = (OUTSIDE[socket.AF_INET6], OUTSIDE[socket.AF_INET])
    for towards in (*outside, *(reversed(defaults) if prefers_ipv4 else defaults)):
        family = socket.AF_INET6 if ":" in towards else socket.AF_INET
        if family == socket.AF_INET6 and not takes_both:
            continue
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((towards, 9))
            return str(probe.getsockname()[0])
    return "127.0.0.1"


def first_host(
    listen: Address, seeds: Sequence[tuple[str, int]], *, prefers_ipv4: bool = False
) -> str:
    """The address at which others reach this machine, at the start of a process. Without seeds and
    without a default route it is the first of `local_hosts`."""
    host = own_host(listen, seeds, prefers_ipv4=prefers_ipv4)
    if listen.host not in ALL_INTERFACES or not is_loopback(host):
        return host
    return next(iter(local_hosts(listen)), host)


def local_hosts(listen: Address) -> list[str]:
    """The addresses of a process that listens on all interfaces, without those of loopback.
    Internal ones are last."""
    return [
        each.host for each in sorted(listened_interfaces(listen), key=lambda each: each.is_internal)
    ]


def announced_hosts(listen: Address, first: str) -> list[str]:
    """The addresses that other machines may try. `first` is the one towards the fleet."""
    hosts = [listen.host]
    if listen.host in ALL_INTERFACES:
        hosts = [
            first,
            *(each.host for each in listened_interfaces(listen) if not each.is_internal),
        ]
    return list(filter(is_routable, dict.fromkeys(hosts)))


def misses_ipv6(listen: Address) -> bool:
    """Whether a process listens for IPv4 on a machine whose network has only IPv6."""
    if listen.host != ALL_V4:
        return False
    hosts = [each.host for each in interfaces() if not each.is_internal]
    return bool(hosts) and all(":" in host for host in hosts)


def ipv6_hosts() -> list[str]:
    """The IPv6 addresses of this machine that are valid beyond one link."""
    return [each.host for each in interfaces() if ":" in each.host]


def listened_interfaces(listen: Address) -> list[Interface]:
    """The present addresses in the families of `listen`."""
    return [each for each in interfaces() if listen.host == ALL_V6 or ":" not in each.host]


def interfaces() -> list[Interface]:
    """The present addresses without those of loopback, IPv4 first."""
    return [each for each in (*_with_ipv4(), *_with_ipv6()) if not is_loopback(each.host)]


def _with_ipv4() -> list[Interface]:
    with contextlib.suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        size, _ = _IFCONF.unpack(fcntl.ioctl(probe, _SIOCGIFCONF, _IFCONF.pack(0, 0)))
        entries = array.array("B", bytes(size))
        request = _IFCONF.pack(size, entries.buffer_info()[0])
        size, _ = _IFCONF.unpack(fcntl.ioctl(probe, _SIOCGIFCONF, request))
        return [
            Interface(name.rstrip(b"\0").decode(errors="replace"), socket.inet_ntoa(packed))
            for name, packed, *_ in _IFREQ.iter_unpack(entries[:size])
        ]
    return []


def _with_ipv6() -> list[Interface]:
    with contextlib.suppress(OSError, ValueError):
        rows = map(str.split, _IPV6_ADDRESSES.read_text("ascii", "replace").splitlines())
        return [
            Interface(name, str(ipaddress.IPv6Address(int(digits, 16))))
            for digits, _, _, scope, flags, name in rows
            if scope == "00" and not int(flags, 16) & _UNUSABLE
        ]
    return []
