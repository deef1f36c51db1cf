"""The processes of a fleet for Prometheus' HTTP service discovery, each at an address that the
caller can scrape (https://prometheus.io/docs/prometheus/latest/http_sd/)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from aiohttp import web

from strew.api.formats.values import TargetGroup
from strew.content.reference import Address
from strew.discovery.announce.records import NodeRecord
from strew.discovery.gossip.protocol import Member, MemberState
from strew.protocol.addresses import is_loopback, is_same_machine
from strew.protocol.messages import PeerId
from strew.telemetry.steps import ROWS, Steps


class Caller(NamedTuple):
    """`address` is HOST:PORT as the caller reached this process; `locally` is true if the caller
    runs on the same machine."""

    address: str
    locally: bool


def caller_of(request: web.Request) -> Caller:
    """How the caller of a request reached this process."""
    transport = request.transport
    own = (transport.get_extra_info("sockname") if transport is not None else None) or ("", 0)
    locally = is_same_machine(request.remote or "", own[0])
    named = request.url
    host = named.host or ""
    if not host or (not locally and (host == "localhost" or is_loopback(host))):
        return Caller(str(Address(own[0], own[1])), locally)
    return Caller(str(Address(host, named.explicit_port or own[1])), locally)


def targeting(
    members: Iterable[Member], announced: Iterable[NodeRecord], own: PeerId | None, caller: Caller
) -> Steps[list[TargetGroup]]:
    """The targets for Prometheus, in one group for each zone. `own` is the id of this process.

    `members` are known by gossip. Those that died are listed as long as gossip remembers them: an
    alert needs a target that does not answer. `announced` are nodes known by a tracker. Commands
    such as `strew get` announce too, but are no members and follow nothing.
    """
    records = {record.peer.id: record for record in announced}
    known = {PeerId(member.id): member for member in members}
    alone = own in known and is_loopback(known[own].host)
    zones: dict[str, set[str]] = {}
    for number, peer in enumerate(known.keys() | records.keys()):
        if number % ROWS == 0:
            yield
        member, record = known.get(peer), records.get(peer)
        known_as = member or (record.peer if record is not None else None)
        assert known_as is not None
        if peer == own:
            address = caller.address
        elif host := _host_of(member, record, alone=alone):
            address = str(Address(host, known_as.port))
        else:
            continue
        if peer == own or caller.locally or not is_loopback(host):
            zones.setdefault(known_as.zone, set()).add(address)
    return [
        TargetGroup(tuple(sorted(addresses)), {"zone": zone})
        for zone, addresses in sorted(zones.items())
    ]


def _host_of(member: Member | None, record: NodeRecord | None, *, alone: bool) -> str:
    """Where a process is reached; empty if it is not to be scraped. `alone`: this process listens
    on a loopback address, and so does its whole fleet."""
    if record is None:
        assert member is not None
        has_left = member.state == MemberState.LEFT
        return "" if has_left or (is_loopback(member.host) and not alone) else member.host
    seen = record.peer.host
    if member is None:
        return seen if record.follows else ""
    if is_loopback(seen):
        return member.host
    # behind a NAT what the tracker saw is right, and the member's own claim is not
    return "" if is_loopback(member.host) else seen
