"""Keeps a peer whose certificate is limited to some names from reading others over its link."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import structs

from strew.content.manifest import Manifest
from strew.protocol.hidden import ManifestWanted
from strew.protocol.messages import Join, Wire
from strew.protocol.packing import Unpacks
from strew.security.access.reading import Limit


class LimitedPeer:
    """What one such peer may be sent, and may ask for. `manifests` is a live view of the manifests
    of open swarms, by key."""

    def __init__(
        self, limit: Limit, manifests: Mapping[int, Manifest], *, is_machine: bool
    ) -> None:
        self._limit = limit
        self._manifests = manifests
        self._is_machine = is_machine
        self._admitted: set[str] = set()
        """The artifacts that the peer could read at some time. The next push to their tag must not
        cut a download."""

    def may_read(self, swarm: int) -> bool:
        """Whether the swarm is open, and the peer may read its artifact."""
        manifest = self._manifests.get(swarm)
        if manifest is None:
            return False
        if manifest.id not in self._admitted and self._limit.has_artifact(manifest.id):
            self._admitted.add(manifest.id)
        return manifest.id in self._admitted

    def may_know(self, message: Wire) -> bool:
        """Whether a message is about no artifact of this node that the peer may not read."""
        return message.swarm not in self._manifests or self.may_read(message.swarm)

    def taken(self, message: Wire) -> Wire | None:
        """What counts of a message from the peer. A patch reveals some of its base. A notice that a
        command has signed itself could give any artifact a name in its scope."""
        if not self.may_know(message):
            return None
        if type(message) is Join and not (self._is_machine or self.may_read(message.swarm)):
            return structs.replace(message, notice=b"", listed=True)
        if type(message) is ManifestWanted and not self.may_read(message.base):
            return structs.replace(message, base=0)
        if type(message) is Unpacks:
            bases = (base for base in message.bases if self._limit.has_artifact(base.artifact))
            return structs.replace(message, bases=tuple(bases))
        return message
