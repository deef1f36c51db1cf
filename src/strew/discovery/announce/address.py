"""The address under which a tracker knows a node, and gives it to others.

A node's address is the source address of its connection, not one that it claims. Otherwise one node
could make a thousand others connect to a third party. The addresses that it announces are tried
only if that one fails, except by machines behind the same NAT.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import msgspec

from strew.discovery.announce.protocol import Handout, Peer
from strew.discovery.gossip.protocol import Member
from strew.protocol.addresses import (
    is_dialable,
    is_loopback,
    is_public,
    is_same_machine,
    parse_ip,
    share_network,
)
from strew.protocol.messages import PeerId
from strew.protocol.zones import are_apart

if TYPE_CHECKING:
    from strew.discovery.announce.records import NodeRecord


def address_of(source: str, hint: str, reached: str = "") -> str:
    """The address of a node, from the source address of its connection; empty if it is unusable.

    `hint` is the address that the node claims. It is only used if the node is on the tracker's own
    machine: its connection then comes from loopback, or from its own local address, `reached`.
    """
    address = parse_ip(source)
    if address is None:
        return ""
    if is_same_machine(source, reached) and hint and is_dialable(hint):
        return str(parse_ip(hint))
    return str(address)


def reachable_host(host: str, *, asker: str, reached: str) -> str:
    """The address at which the machine `asker` reaches the node known as `host`.

    A node on the tracker's own machine may be known by a loopback address. Other machines reach it
    at the address at which they reached the tracker (`reached`).
    """
    if reached and is_loopback(host) and not is_loopback(asker) and is_dialable(reached):
        return str(parse_ip(reached))
    return host


def is_behind_nat(seen: str, own: Sequence[str]) -> bool:
    """Whether a machine with the addresses `own` is `seen` at that of a router."""
    alike = [host for host in own if (":" in host) == (":" in seen)]
    return bool(alike) and seen not in alike and not is_loopback(seen)


def hosts_for(asker: NodeRecord, node: NodeRecord, reached: str) -> tuple[str, ...]:
    """The addresses at which `asker` may reach a node, the most likely first. Addresses behind a
    NAT are given only within that site, because they belong to other machines elsewhere."""
    peer, own = node.peer, node.addresses
    seen = reachable_host(peer.host, asker=asker.peer.host, reached=reached)
    hosts = (seen, *own)
    if is_behind_nat(peer.host, own):
        if not share_network(peer.host, peer.zone, asker.peer.host, asker.peer.zone):
            hosts = (seen, *filter(is_public, own))
        elif peer.host == asker.peer.host:
            hosts = (*own, seen)
    itself = asker.addresses if asker.peer.port == peer.port else ()
    return tuple(host for host in dict.fromkeys(hosts) if host == seen or host not in itself)


def within_nat(
    peer: Peer, asker: str, member: Callable[[PeerId], Member | None], zone: str = ""
) -> Peer:
    """A peer that connects from the same address as the machine `asker`, with the address that it
    gives in gossip. Both are behind one NAT then, and reach each other only at such addresses. This
    serves where no announced addresses are at hand. `zone` is that of the asker."""
    found = member(peer.id) if peer.host == asker and not is_loopback(asker) else None
    if found is None or is_loopback(found.host) or not is_dialable(found.host):
        return peer
    if are_apart(zone, peer.zone):
        return peer
    return msgspec.structs.replace(peer, host=found.host, port=found.port)


def dialable_handout(handout: Handout, own: PeerId) -> Handout:
    """A response without this node (`own`) and without invalid addresses."""
    peers = {
        artifact: tuple(p for p in found if p.id != own and _is_peer(p))
        for artifact, found in handout.peers.items()
    }
    nearby = tuple(near for near in handout.nearby if near.peer.id != own and _is_peer(near.peer))
    return msgspec.structs.replace(handout, peers=peers, nearby=nearby)


def _is_peer(peer: Peer) -> bool:
    return 0 < peer.port < 65536 and all(map(is_dialable, (peer.host, *peer.others)))
