"""Gets manifests from peers in other sites over their links, and gives them to others.

Manifests usually travel over HTTP. But nobody outside can connect to a node behind NAT, so what was
published or read there could not leave its site. And a new HTTP connection costs three round trips
more than a link that is open, which a whole distant site would wait for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping

from strew.agent.driver import Driver
from strew.content.digest import ArtifactId, artifact_id_of
from strew.content.manifest import MANIFEST_BYTES_MAX, Manifest
from strew.errors import IntegrityError, NotFoundError, StrewError, UnavailableError
from strew.logs import Logger
from strew.net.peer import PeerLink
from strew.protocol.hidden import PART_BYTES, ManifestPart, ManifestWanted
from strew.protocol.messages import PeerId, swarm_key_of
from strew.tasks import in_thread

PART_WITHIN_S = 20.0
"""A part takes this long at 100 kbit/s."""

SHORTCUT_BYTES_MAX, SHORTCUT_WITHIN_S = 2 * PART_BYTES, 3.0
"""If HTTP can reach the peer, the link is used only for a manifest that is this small and quick.
Trackers spread the requests for larger ones."""

_log = Logger(__name__)


class LinkManifests:
    """Requests and serves manifests over links. `links` and `manifests` are live views of the open
    links and of the manifests of open swarms, by key."""

    def __init__(
        self, driver: Driver, links: Mapping[PeerId, PeerLink], manifests: Mapping[int, Manifest]
    ) -> None:
        self._driver = driver
        self._links = links
        self._manifests = manifests
        self._awaited: dict[tuple[PeerLink, int, int], list[asyncio.Future[ManifestPart]]] = {}
        """By link, swarm and offset."""

    def hidden(self, peers: Iterable[PeerId]) -> list[PeerLink]:
        """The links to those of these peers that are behind the NAT of another site."""
        node = self._driver.node
        hidden = filter(node.is_hidden, peers) if node is not None else ()
        return [self._links[peer] for peer in hidden if peer in self._links]

    async def from_inviter(self, artifact: ArtifactId, *, only_hidden: bool) -> bytes:
        """Get the manifest from a far peer that joined its swarm before this node. Returns no bytes
        if there is no such peer, or if it does not send the manifest. With `only_hidden`, only a
        peer that HTTP cannot reach is asked."""
        node = self._driver.node
        peers = node.joined_early(swarm_key_of(artifact)) if node is not None else []
        links = [self._links[peer] for peer in peers if peer in self._links]
        try:
            if hidden := self.hidden(peers):
                return await self.manifest(hidden[0], artifact)
            if links and not only_hidden and all(link.is_far for link in links):
                async with asyncio.timeout(SHORTCUT_WITHIN_S):
                    return await self.manifest(links[0], artifact, SHORTCUT_BYTES_MAX)
        except (StrewError, TimeoutError) as error:
            _log.debug("a link did not bring the manifest", artifact=artifact, reason=str(error))
        return b""

    async def manifest(
        self, link: PeerLink, artifact: ArtifactId, bytes_max: int = MANIFEST_BYTES_MAX
    ) -> bytes:
        """Get the exact bytes of a manifest. Raises NotFoundError if the peer lacks it,
        UnavailableError if the peer does not answer, and IntegrityError if the bytes do not match
        the id."""
        raw = bytearray()
        while True:
            part = await self._part(link, ManifestWanted(swarm_key_of(artifact), len(raw)))
            if not part.data or part.total > bytes_max:
                raise NotFoundError(f"{link.host} has no manifest of {artifact} to send")
            raw += part.data
            if len(raw) >= part.total or len(part.data) < PART_BYTES:  # only the last is short
                break
        whole = bytes(raw)
        if await in_thread(artifact_id_of, whole) != artifact:
            raise IntegrityError(f"{link.host} sent a wrong manifest for {artifact}")
        return whole

    async def _part(self, link: PeerLink, wanted: ManifestWanted) -> ManifestPart:
        key = (link, wanted.swarm, wanted.offset)
        future: asyncio.Future[ManifestPart] = asyncio.get_running_loop().create_future()
        self._awaited.setdefault(key, []).append(future)
        link.send(wanted)
        try:
            async with asyncio.timeout(PART_WITHIN_S):
                return await future
        except TimeoutError:
            raise UnavailableError(f"{link.host} did not send a manifest in time") from None
        finally:
            self._awaited[key].remove(future)
            if not self._awaited[key]:
                del self._awaited[key]

    def on_message(self, link: PeerLink, message: ManifestWanted | ManifestPart) -> None:
        """Answer a request, or pass an answer on to the tasks that wait for it."""
        if isinstance(message, ManifestWanted):
            manifest, offset = self._manifests.get(message.swarm), message.offset
            raw = manifest.raw if manifest is not None and offset >= 0 else b""
            link.send(
                ManifestPart(message.swarm, offset, len(raw), raw[offset : offset + PART_BYTES])
            )
            return
        for future in self._awaited.get((link, message.swarm, message.offset), ()):
            if not future.done():
                future.set_result(message)
