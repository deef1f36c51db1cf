"""How the sender of each peer message and datagram must be authenticated.

Messages that are not in these tables are ignored. strew.net checks them before it passes a
message on. HTTP has its own table, strew.security.access.routes.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Final, get_args

from strew.discovery.dht import krpc
from strew.discovery.gossip import protocol
from strew.protocol import gateways, hidden, lanes, messages, packing, paths, streams
from strew.protocol.codec import TYPE_BREAK, TYPE_CHUNK, TYPE_HELLO, TYPE_READY
from strew.protocol.messages import Datagram, Wire
from strew.protocol.pacing import PACING_MESSAGES
from strew.protocol.resting import Rest


class Proof(Enum):
    """Required authentication."""

    NOTHING_YET = "nothing yet"
    """A certificate: the message is part of the handshake (strew.net.links.handshake)."""
    LINK = "link"
    """The connection has finished the handshake and belongs to a link."""
    MACHINE = "machine"
    """The same, and its certificate is that of a machine, not of a command."""
    ENCRYPTED = "encrypted"
    """The datagram is encrypted with the shared key (strew.net.encryption.datagram_cipher)."""
    ENCRYPTED_OR_OPEN = "encrypted or open"
    """The datagram is encrypted, or plain with `--dht-open`. Such messages are only hints: an
    address is trusted after it has returned what was sent to it (strew.discovery.dht)."""


FRAMES: Final[Mapping[int, Proof]] = {
    TYPE_HELLO: Proof.NOTHING_YET,
    TYPE_READY: Proof.NOTHING_YET,
    TYPE_CHUNK: Proof.LINK,
    TYPE_BREAK: Proof.LINK,
}
"""Frames other than control messages, by type."""

CONTROL: Final[Mapping[type[Wire], Proof]] = {
    messages.Join: Proof.LINK,
    messages.Leave: Proof.LINK,
    messages.Have: Proof.LINK,
    messages.Offer: Proof.LINK,
    messages.Close: Proof.LINK,
    messages.Request: Proof.LINK,
    messages.Renew: Proof.LINK,
    messages.Nack: Proof.LINK,
    messages.Cancel: Proof.LINK,
    streams.Route: Proof.LINK,
    streams.Unroute: Proof.LINK,
    streams.Subscribe: Proof.LINK,
    streams.Unsubscribe: Proof.LINK,
    streams.Report: Proof.LINK,
    streams.Backlog: Proof.LINK,
    messages.Passed: Proof.LINK,
    messages.BadChunk: Proof.LINK,
    messages.Distance: Proof.LINK,
    gateways.Gateway: Proof.LINK,
    gateways.Enrol: Proof.LINK,
    gateways.Feeders: Proof.LINK,
    gateways.Fetching: Proof.LINK,
    gateways.Inlet: Proof.LINK,
    hidden.ManifestWanted: Proof.LINK,
    hidden.NarrowPath: Proof.LINK,
    hidden.NewName: Proof.MACHINE,
    Rest: Proof.MACHINE,
    hidden.ManifestPart: Proof.LINK,
    packing.Unpacks: Proof.LINK,
    paths.Attached: Proof.LINK,
    paths.Stretched: Proof.LINK,
    paths.Filler: Proof.LINK,
    lanes.LanesWanted: Proof.LINK,
    lanes.LanesGranted: Proof.LINK,
    **dict.fromkeys(PACING_MESSAGES, Proof.LINK),
}
"""Messages on a control connection."""

DATAGRAMS: Final[Mapping[type[Datagram], Proof]] = {
    **dict.fromkeys(get_args(protocol.Message), Proof.ENCRYPTED),
    krpc.Ping: Proof.ENCRYPTED_OR_OPEN,
    krpc.FindNode: Proof.ENCRYPTED_OR_OPEN,
    krpc.GetPeers: Proof.ENCRYPTED_OR_OPEN,
    krpc.AnnouncePeer: Proof.ENCRYPTED_OR_OPEN,
    krpc.UnknownQuery: Proof.ENCRYPTED_OR_OPEN,
    krpc.Answer: Proof.ENCRYPTED_OR_OPEN,
    krpc.Failure: Proof.ENCRYPTED_OR_OPEN,
}
"""Messages in datagrams."""


def begins_link(kind: int) -> bool:
    """Whether a frame is allowed before the handshake is complete."""
    return FRAMES.get(kind) is Proof.NOTHING_YET


def on_link(message: Wire, *, is_machine: bool) -> bool:
    """Whether a control message is allowed on an established link to a machine or a command."""
    proof = CONTROL.get(type(message))
    return proof is Proof.LINK or (is_machine and proof is Proof.MACHINE)


def in_datagram(message: Datagram, *, encrypted: bool) -> bool:
    """Whether a message is allowed in an encrypted or a plain datagram."""
    proof = DATAGRAMS.get(type(message))
    return proof is Proof.ENCRYPTED_OR_OPEN or (encrypted and proof is Proof.ENCRYPTED)
