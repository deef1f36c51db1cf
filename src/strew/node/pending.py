"""Publications that this node is to fetch, and for which it does not know a peer yet.

In a large fleet nodes announce one after another, to spread the tracker's load. If each fetched the
manifest from the tracker or the publisher, that would cost the origin as much as a good part of the
file. But a peer that connects to send an artifact has its manifest. So a node that knows of a
publication waits for such a peer, and manifests spread along the same way as chunks. Only if none
comes before a random moment, the node asks a machine that gossip named.
"""

from __future__ import annotations

import math

from msgspec import Struct

from strew.content.digest import ArtifactId
from strew.discovery.announce.protocol import Peer
from strew.discovery.gossip.protocol import Holder
from strew.node.peers import Address
from strew.protocol.messages import Action, Event, swarm_key_of
from strew.protocol.publication import Admits, Publication

PENDING_MAX = 64
"""Publications kept. The lowest version is dropped; the next announce names it again."""

PEERS_WITHIN_S = 5.0
"""After its turn to announce, a node that knows a publication from a tracker's stream waits this
long for peers. Then it fetches without: it may announce to another tracker than the publisher.
Lower: a busy tracker is asked for manifests too. Higher: such a node begins later."""


class Published(Event, frozen=True):
    """A tracker's stream has a new publication that this node follows. Announces are to be spread
    over `spread_s` seconds, 0 in a small fleet."""

    publication: Publication
    spread_s: float = 0.0


class PublishedHere(Event, frozen=True):
    """This node published a name, and is the artifact's origin. No tracker needs to know of it."""

    publication: Publication


class Remembered(Event, frozen=True):
    """The node is to know this name, and the nodes that had the artifact: it knew them before it
    was restarted, or it follows only the pointer to that name."""

    publication: Publication
    holders: tuple[Holder, ...]


class SourceNamed(Event, frozen=True):
    """Another machine has an artifact that is being fetched: a push that began at one machine goes
    on from a second one."""

    artifact: ArtifactId
    address: Address


class PeersNamed(Event, frozen=True):
    """These machines take part in an open swarm, or are to: the followers that a tracker knows, or
    the participants of a lease. They are dialled as needed, and an origin plans with those that are
    not complete. The event adds to earlier ones, and may name this node too."""

    artifact: ArtifactId
    peers: tuple[Peer, ...]


class Obtain(Action, frozen=True):
    """Fetch the artifact of a followed name, if it is not here.

    `Opened` answers when its fetch begins. `manifest` is empty if it is not known yet. `holder` is
    the address of a peer that has it, to be asked before any tracker.
    """

    publication: Publication
    manifest: bytes
    holder: Address | None = None


class Withdrawn(Action, frozen=True):
    """A name was withdrawn, followed here or not. Its artifact may be deleted if it has no other
    name."""

    publication: Publication


class Pending(Struct):
    """One publication. From `due_s` on it is fetched from `holder`."""

    publication: Publication
    holder: Address | None
    due_s: float


class PendingPublications:
    """The publications that wait for a peer, by swarm key."""

    def __init__(self) -> None:
        self._pending: dict[int, Pending] = {}

    def add(
        self, publication: Publication, holder: Address | None = None, due_s: float = math.inf
    ) -> None:
        """Add a publication that waits for a peer. `holder` has it, as far as gossip says."""
        key = swarm_key_of(publication.artifact)
        known = self._pending.get(key)
        if known is not None:
            if due_s < known.due_s:
                known.holder, known.due_s = holder, due_s
            return
        self._pending[key] = Pending(publication, holder, due_s)
        if len(self._pending) > PENDING_MAX:
            del self._pending[
                min(self._pending, key=lambda k: self._pending[k].publication.version)
            ]

    def obtain_from(self, key: int, holder: Address) -> list[Action]:
        """Fetch a swarm's publication, if it is pending, from a peer that takes part."""
        pending = self._pending.pop(key, None)
        return [] if pending is None else [Obtain(pending.publication, b"", holder)]

    def due(self, now: float) -> list[Action]:
        """Fetch the publications that have waited long enough."""
        keys = [key for key, pending in self._pending.items() if pending.due_s <= now]
        late = [self._pending.pop(key) for key in keys]
        return [Obtain(pending.publication, b"", pending.holder) for pending in late]

    def next_due_s(self) -> float | None:
        """When `due` should be called."""
        if not self._pending:
            return None
        due_s = min(pending.due_s for pending in self._pending.values())
        return None if due_s == math.inf else due_s

    def keep_only(self, admits: Admits) -> None:
        """Drop publications that are no longer trusted, or no longer followed."""
        self._pending = {key: it for key, it in self._pending.items() if admits(it.publication)}

    def remove(self, key: int) -> None:
        """Drop a publication that is being fetched already."""
        self._pending.pop(key, None)
