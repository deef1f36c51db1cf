"""Chooses the machines that a reader asks for chunks: the closest ones that have the artifact.

Zones decide as far as they can. Beyond that the candidates are taken from as many sites as
possible, and those with the shortest round trip are in the reader's site.
"""

import asyncio
import math
import random
import socket
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple

from strew import clocks
from strew.api.formats.values import SwarmNode
from strew.client.machine.data_folders import is_local
from strew.content.reference import Address
from strew.net.sockets.paths import min_rtt_s
from strew.protocol.addresses import is_dialable, is_loopback
from strew.protocol.zones import parent_of, shared_levels

HOLDERS_MAX = 16
"""Machines to read from."""

AS_QUICK_RATIO, AS_QUICK_S = 1.25, 0.002
"""Round trips up to this multiple of the shortest, and this time more, count as equally short.
Lower: all readers of a site choose the same holder; higher: they choose one in a site nearby."""

CONNECTED_WITHIN_S, LATE_S = 2.0, 0.01
"""The wait for a first connection, and the time that a busy process needs to notice the others."""


class NearbyPeer(NamedTuple):
    """A machine that has the artifact, and how close it is. `shared_levels`: how many levels its
    zone has in common with the reader's. `wider_levels`: the same without their last ones, which
    may be racks. `is_near`: it is known to be in the reader's site."""

    address: Address
    is_here: bool
    is_origin: bool
    is_near: bool
    shared_levels: int
    wider_levels: int
    site: str


async def closest_holders(
    nodes: Sequence[SwarmNode], tracker_host: str, zone: str
) -> tuple[list[Address], dict[Address, float]]:
    """The machines to read from, the closest first, and the round trips that were measured."""
    chance = random.SystemRandom()  # workers of a data loader may all have the same seed
    hosts = (node.host for node in nodes if not is_loopback(node.host))
    holders = candidates_of(nodes, tracker_host, zone, own_host_towards(next(hosts, "")), chance)
    round_trips_s = await round_trips_to(holder.address for holder in holders if not holder.is_here)
    return in_order(holders, round_trips_s, chance), round_trips_s


def candidates_of(
    nodes: Iterable[SwarmNode], tracker_host: str, zone: str, own_host: str, chance: random.Random
) -> list[NearbyPeer]:
    """Up to HOLDERS_MAX machines that may be closest. Of equal ones the sites alternate, first
    those whose address begins like `own_host`."""
    found, own_sites = [], set()
    for node in nodes:
        if is_dialable(node.host):
            # a tracker knows the nodes of its own machine by a loopback address
            address = Address(tracker_host if is_loopback(node.host) else node.host, node.port)
            is_here = is_local(address)
            if node.site and (is_here or (zone and node.zone == zone)):
                own_sites.add(node.site)
            if node.state == "seeding" or (is_here and node.state == "fetching"):
                found.append((node, address, is_here))
    holders = [
        NearbyPeer(
            address,
            is_here,
            node.origin,
            is_near=node.site in own_sites or (bool(zone) and node.zone == zone),
            shared_levels=shared_levels(zone, node.zone),
            wider_levels=shared_levels(parent_of(zone), node.zone),
            site=node.site or node.zone,
        )
        for node, address, is_here in found
    ]
    chance.shuffle(holders)
    holders.sort(key=lambda holder: holder.is_origin)
    taken: Counter[str] = Counter()

    def rank(holder: NearbyPeer) -> tuple[bool, bool, int, int, int]:
        taken[holder.site] += 1
        return (
            not holder.is_here,
            not holder.is_near,
            -holder.shared_levels,
            taken[holder.site],
            -_shared_bits(own_host, holder.address.host),
        )

    return sorted(holders, key=rank)[:HOLDERS_MAX]


def in_order(
    holders: Iterable[NearbyPeer], round_trips_s: Mapping[Address, float], chance: random.Random
) -> list[Address]:
    """Sort holders: this machine first, then its site, then the closest zones. Among equals those
    with a short round trip come first, and origins last."""
    quick_s = AS_QUICK_RATIO * min(round_trips_s.values(), default=0.0) + AS_QUICK_S

    def rank(holder: NearbyPeer) -> tuple[bool, bool, int, bool, bool, int, float]:
        is_quick = round_trips_s.get(holder.address, math.inf) <= quick_s
        return (
            not holder.is_here,
            not holder.is_near,
            -holder.wider_levels,
            not is_quick,
            holder.is_origin,
            -holder.shared_levels,
            chance.random(),
        )

    return [holder.address for holder in sorted(holders, key=rank)]


async def round_trips_to(addresses: Iterable[Address]) -> dict[Address, float]:
    """The round trips to the machines that accept a connection about as soon as the first. Nothing
    is sent on the connections."""
    found: dict[Address, float] = {}
    loop, began_s = asyncio.get_running_loop(), clocks.monotonic_s()

    async def measure(address: Address, limit: asyncio.Timeout) -> None:
        with suppress(OSError):
            transport, _ = await loop.create_connection(asyncio.Protocol, *address)
            took_s = clocks.monotonic_s() - began_s
            if not found and not limit.expired():
                limit.reschedule(loop.time() + (AS_QUICK_RATIO - 1.0) * took_s + LATE_S)
            found[address] = min_rtt_s(transport.get_extra_info("socket")) or took_s
            transport.close()

    with suppress(TimeoutError):
        async with asyncio.timeout(CONNECTED_WITHIN_S) as limit, asyncio.TaskGroup() as group:
            for address in addresses:
                group.create_task(measure(address, limit))
    return found


def own_host_towards(host: str) -> str:
    """This machine's address on the route to an IP address; empty if unknown. Nothing is sent."""
    with suppress(OSError, ValueError):
        family = socket.AF_INET6 if ip_address(host).version == 6 else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))
            return str(probe.getsockname()[0])
    return ""


def _shared_bits(one: str, other: str) -> int:
    """The length of the common prefix of two addresses, in whole bytes: the bits within a subnet
    say nothing."""
    try:
        first, second = ip_address(one), ip_address(other)
    except ValueError:
        return 0
    if first.version != second.version:
        return 0
    return (first.max_prefixlen - (int(first) ^ int(second)).bit_length()) // 8 * 8
