"""What makes a namespace the router of a site, and the delay line that joins the routers."""

from __future__ import annotations

import asyncio
import fcntl
import os
import socket
import struct
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

from strew.errors import ConfigurationError, UsageError
from strew_experiments.lab import delay_line, namespaces
from strew_experiments.lab.config import SITE_MTU_BYTES
from strew_experiments.lab.sites import Sites

NETWORK = "10.213.0.0/16"
"""The addresses of all hosts. Site N has 10.213.N.0/24."""

UPLINK = "uplink"
"""A router's interface to the other sites."""

NAT_TOOL = "iptables-restore"

UPLINK_FRAMES = 10_000
"""Frames that may wait for the delay line while it has no core."""

_UPLINK_HARDWARE = "02:d5:00:02:00:00"
"""Without ARP an interface addresses frames to its own MAC address, so all uplinks share one."""

_NAT_RULES = f"""\
*nat
-A POSTROUTING -o {UPLINK} -j MASQUERADE
COMMIT
*filter
-A INPUT -i {UPLINK} -j DROP
-A FORWARD -i {UPLINK} -m conntrack ! --ctstate ESTABLISHED,RELATED -j DROP
COMMIT
"""

_TUN_DEVICE = "/dev/net/tun"
_TUNSETIFF = 0x400454CA
_IFF_TAP_NO_PI = 0x1002
"""Whole Ethernet frames without a prefix (Linux, Documentation/networking/tuntap.rst)."""


@asynccontextmanager
async def joined(routers: Sequence[str], sites: Sites) -> AsyncIterator[None]:
    """Give each of these namespaces an UPLINK, and run the delay line between them.

    ConfigurationError if the kernel has no TAP devices.
    """
    with ExitStack() as opened:
        taps = [_open_uplink(router, opened) for router in routers]
        process = await asyncio.create_subprocess_exec(
            # in a namespace of the lab, like every process that the next lab may have to remove
            "ip",
            "netns",
            "exec",
            routers[0],
            sys.executable,
            "-I",
            "-S",
            delay_line.__file__,
            *map(str, (sites.rtt_s / 2, sites.loss, *taps)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            pass_fds=taps,
            start_new_session=True,
        )
    try:
        assert process.stdout is not None
        if not await process.stdout.readline():
            raise ConfigurationError("the process that carries packets between sites did not start")
        yield
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


def _open_uplink(router: str, opened: ExitStack) -> int:
    """Make a TAP device, which exists while its descriptor is open."""
    try:
        with namespaces.within(router):
            tap = os.open(_TUN_DEVICE, os.O_RDWR | os.O_NONBLOCK)
        opened.callback(os.close, tap)
        fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", UPLINK.encode(), _IFF_TAP_NO_PI))
    except OSError as error:
        raise ConfigurationError(
            f"--sites needs {_TUN_DEVICE}: {error.strerror}",
            hint=f"run 'modprobe tun', or start the container with --device {_TUN_DEVICE}",
        ) from None
    return tap


def start_routing(router: str, address: str, *, masquerades: bool) -> None:
    """Forward between a site and its UPLINK. With NAT other sites see only the router's address."""
    lines = [
        f"link set {UPLINK} address {_UPLINK_HARDWARE} arp off mtu {SITE_MTU_BYTES} "
        f"txqueuelen {UPLINK_FRAMES} up",
        f"address add {address}/32 dev {UPLINK}",
        f"route add {NETWORK} dev {UPLINK}",
    ]
    namespaces.run_batch("ip", lines, router)
    with namespaces.within(router):
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    if masquerades:
        namespaces.run(["ip", "netns", "exec", router, NAT_TOOL], _NAT_RULES)


def route_line(gateway: str, sites: Sites) -> str:
    """The ip command that gives a host its route to the other sites. With `lock`, the kernel
    refuses a program that asks for another congestion control."""
    algorithm = f" congctl lock {sites.congestion_control}" if sites.congestion_control else ""
    return f"route add {NETWORK} via {gateway} mtu {SITE_MTU_BYTES}{algorithm}"


def check_congestion_control(name: str) -> None:
    """UsageError if the kernel has no such algorithm. For root, the kernel loads its module."""
    if name.isascii() and name.isidentifier():
        with socket.socket() as unconnected, suppress(OSError):
            unconnected.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, name.encode())
            return
    available = Path("/proc/sys/net/ipv4/tcp_available_congestion_control").read_text().split()
    raise UsageError(
        f"--cc {name[:40]!r}: this kernel has no such congestion control",
        hint=f"choose from {', '.join(available)}",
    )
