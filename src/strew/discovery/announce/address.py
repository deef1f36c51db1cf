"""The address under which a tracker knows a node, and gives it to others.

A node's address is the source address of its connection, not one that it claims. Otherwise one node
could make a thousand others connect to a third party.
"""

from collections.abc import Callable

import msgspec

from strew.discovery.announce.protocol import Handout, Peer
from strew.discovery.gossip.protocol import Member
from strew.protocol.addresses import is_dialable, is_loopback, is_same_machine, parse_ip
from strew.protocol.messages import PeerId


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


def within_nat(peer: Peer, asker: str, member: Callable[[PeerId], Member | None]) -> Peer:
    """A peer that connects from the same address as the machine `asker`, with the address that it
    gives in gossip. Both are behind one NAT then, and reach each other only at such addresses."""
    found = member(peer.id) if peer.host == asker and not is_loopback(asker) else None
    if found is None or is_loopback(found.host) or not is_dialable(found.host):
        return peer
    return msgspec.structs.replace(peer, host=found.host, port=found.port)


def dialable_handout(handout: Handout, own: PeerId) -> Handout:
    """A response without this node (`own`) and without invalid addresses."""
    peers = {
        artifact: tuple(p for p in found if p.id != own and _is_peer(p))
        for artifact, found in handout.peers.items()
    }
    return msgspec.structs.replace(handout, peers=peers)


def _is_peer(peer: Peer) -> bool:
    return 0 < peer.port < 65536 and is_dialable(peer.host)
