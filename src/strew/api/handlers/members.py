"""The list of members as this process knows it by gossip, for the dashboard.

Processes may disagree while the network between them is broken: comparing their lists shows it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from strew.api.formats.values import MemberReport, MembersReport, MemberStateText
from strew.discovery.gossip.membership import GONE
from strew.discovery.gossip.protocol import Member, MemberState
from strew.net.ports.port import Identity
from strew.node import Node
from strew.protocol.forgotten import is_forgotten
from strew.protocol.name_index import NameIndex

MEMBERS_LISTED_MAX: Final = 10_000
"""Members in one answer, about 1.5 MB, the unreachable ones first. Higher: browsers become slow."""


_STATES: Final[dict[MemberState, MemberStateText]] = {
    MemberState.ALIVE: "alive",
    MemberState.SUSPECT: "suspect",
    MemberState.DEAD: "dead",
    MemberState.LEFT: "left",
}
_TROUBLE: Final = (MemberState.SUSPECT, MemberState.DEAD, MemberState.LEFT, MemberState.ALIVE)


def members_report(
    node: Node | None, identity: Identity, address: tuple[str, int], now: float
) -> MembersReport:
    """All members, and this process at `address`; without gossip there are no members."""
    host, port = address
    facts = node.snapshot(now) if node is not None else {}
    gossip = node.gossip if node is not None else None
    members: list[Member] = []
    strangers: frozenset[str] = frozenset()
    if gossip is not None:
        members = without_forgotten([gossip.me, *gossip.all_members()], gossip.index)
        strangers = gossip.strangers
    listed = sorted(members, key=_trouble)[:MEMBERS_LISTED_MAX]
    return MembersReport(
        id=identity.node,
        host=gossip.me.host if gossip is not None else host,
        port=gossip.me.port if gossip is not None else port,
        zone=identity.zone,
        gossip=msgspec.to_builtins(facts["gossip"]) if "gossip" in facts else None,
        dht=msgspec.to_builtins(facts["dht"]) if "dht" in facts else None,
        member_count=len(members),
        members=tuple(_report(member, strangers) for member in listed),
    )


def without_forgotten(members: Iterable[Member], names: NameIndex) -> list[Member]:
    """The members, without those that are gone and were forgotten since their last start."""
    return [
        member
        for member in members
        if member.state < GONE
        or not is_forgotten(member.id, member.incarnation / 1000.0, names, member.incarnation)
    ]


def _trouble(member: Member) -> tuple[int, str, str, int]:
    return _TROUBLE.index(member.state), member.zone, member.host, member.port


def _report(member: Member, strangers: frozenset[str]) -> MemberReport:
    return MemberReport(
        id=member.id,
        host=member.host,
        port=member.port,
        zone=member.zone,
        state=_STATES[member.state],
        by="" if member.sponsor else member.by,
        met=member.id not in strangers,
        follows=member.follows,
        since_s=member.incarnation / 1000.0,
    )
