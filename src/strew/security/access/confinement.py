"""What the node of a ticket accepts from others: only what reading one artifact needs.

The holder of a ticket has its authority, and so can make any certificate. So each way into
the node asks here, and whatever is not listed is refused, also a route that is added later. Such
a node has no part in the hash table: gossip tells it who has the artifact.
"""

from dataclasses import dataclass
from typing import Final

from strew.content.digest import ArtifactId
from strew.errors import DeniedError
from strew.protocol.messages import Wire, swarm_key_of
from strew.protocol.publication import Publication, is_withdrawn

OPERATIONS: Final = frozenset(("healthz", "readyz", "node", "gossip", "manifest", "swarm", "files"))
"""The allowed operations, by `op` of strew.security.access.routes. `node` tells only the node's id.
The last two are for those who fetch some of the files. Only the sharer has the route `swarm`."""


@dataclass(slots=True)
class Confinement:
    """Confines a node to an artifact and its name, `reference`.

    While `artifact` is None it allows everything: the sharer publishes before there is a ticket,
    when no other machine has its key.
    """

    reference: str
    artifact: ArtifactId | None = None
    excerpt: ArtifactId | None = None
    """The files that this node has selected. It shares them with those who selected the same."""
    provisional: ArtifactId | None = None
    """The artifact as which a copy began while its source was read. Until `artifact` is another
    one, any id may be the final one: other hosts may hear of that first."""

    @property
    def _is_growing(self) -> bool:
        return self.artifact == self.provisional

    def check_request(self, op: str, artifact: str | None) -> None:
        """Raises DeniedError unless an HTTP request is allowed. `artifact` is the id in its
        path."""
        is_own = artifact in (None, self.artifact, self.provisional) or self._is_growing
        is_listed = op in OPERATIONS and is_own
        if self.artifact is not None and not is_listed:
            raise DeniedError(
                "a ticket allows only to read its files", hint="fetch them with 'strew get'"
            )

    def admits_message(self, message: Wire) -> bool:
        """Whether a message of a peer is about the artifact, or about the link (swarm 0)."""
        own = self.excerpt or self.artifact
        if own is None or self._is_growing or message.swarm in (0, swarm_key_of(own)):
            return True
        # else a host that has left the provisional swarm would still be sent its stream
        return self.provisional is not None and message.swarm == swarm_key_of(self.provisional)

    def admits_name(self, record: Publication) -> bool:
        """Whether a record gives the artifact its name. Evictions are withdrawn names too."""
        is_own = (record.reference, record.artifact) == (self.reference, self.artifact)
        return self.artifact is None or (is_own and not is_withdrawn(record))
