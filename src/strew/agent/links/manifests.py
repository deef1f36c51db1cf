"""Gets manifests from peers over their links, and gives them to others.

Manifests usually travel over HTTP. But nobody outside can connect to a node behind NAT, so what was
published or read there could not leave its site. And a new HTTP connection costs three round trips
more than a link that is open, which a whole distant site would wait for. Within a site its
handshake costs more than a small manifest.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping

from strew.agent.driver import Driver
from strew.api.server.packed_manifests import PACKED_FROM_BYTES, PackedManifests
from strew.content.digest import ArtifactId, artifact_id_of
from strew.content.manifest import MANIFEST_BYTES_MAX, Manifest
from strew.errors import IntegrityError, NotFoundError, StrewError, UnavailableError
from strew.logs import Logger
from strew.net.links.peer import PeerLink
from strew.packing.compression import HAS_ZSTD
from strew.packing.manifests import fits, is_packed, unpacked
from strew.protocol.hidden import PART_BYTES, ManifestPart, ManifestWanted
from strew.protocol.messages import PeerId, swarm_key_of
from strew.tasks import in_thread

PART_WITHIN_S = 20.0
"""The timeout for one part of a manifest, which takes this long at 100 kbit/s."""

SHORTCUT_BYTES_MAX, SHORTCUT_WITHIN_S = 2 * PART_BYTES, 3.0
"""If HTTP can reach the peer, the link is used only for a manifest that is this small and quick.
Trackers spread the requests for larger ones."""

NEAR_BYTES_MAX = 16 << 10
"""Like SHORTCUT_BYTES_MAX, but within a site, where one machine may have invited forty."""

FEW_LINKS, FEW_LINKS_FACTOR = 10, 4
"""A node with at most this many links takes a manifest that is this many times as large. Its
inviter probably has as few to answer."""

OTHER_INVITER_AFTER_S = (1.0, 2.0)
"""The pauses before further inviters are asked. Lower: slow links carry manifests twice."""

PACKING_PER_LINK_MAX = 8
"""The requests of one peer that may wait for packing. Further ones get the plain manifest."""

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
        """The parts of manifests that tasks wait for, by link, swarm and offset."""
        self._packed = PackedManifests(self._raw)
        self._packing = Counter[PeerLink]()

    def hidden(self, peers: Iterable[PeerId]) -> list[PeerLink]:
        """The links to those of these peers that are behind the NAT of another site."""
        node = self._driver.node
        hidden = filter(node.is_hidden, peers) if node is not None else ()
        return [self._links[peer] for peer in hidden if peer in self._links]

    async def from_inviter(
        self,
        artifact: ArtifactId,
        base: Manifest | None = None,
        *,
        only_hidden: bool,
        asked: set[PeerId],
    ) -> bytes:
        """Get the manifest from a peer that joined its swarm before this node. Returns no bytes
        if there is no such peer, or if it does not send the manifest. With `only_hidden`, only a
        peer that HTTP cannot reach is asked. Any other is asked once, and added to `asked`."""
        node = self._driver.node
        peers = node.joined_early(swarm_key_of(artifact)) if node is not None else []
        links = [self._links[peer] for peer in peers if peer in self._links]
        try:
            if hidden := self.hidden(peers):
                return await self.manifest(hidden[0], artifact, base=base)
            if node is not None and not all(link.is_far for link in links):
                near = set(node.sites.peers(far=False))  # spare the link between sites
                links = [link for link in links if link.peer in near]
            links = [link for link in links if link.peer not in asked]
            if links and not only_hidden:
                asked.add(links[0].peer)
                factor = FEW_LINKS_FACTOR if len(self._links) <= FEW_LINKS else 1
                wanted_max = 0 if links[0].is_far else factor * NEAR_BYTES_MAX
                async with asyncio.timeout(SHORTCUT_WITHIN_S):
                    return await self.manifest(
                        links[0], artifact, SHORTCUT_BYTES_MAX, base, wanted_max
                    )
        except (StrewError, TimeoutError) as error:
            _log.debug("a link did not bring the manifest", artifact=artifact, reason=str(error))
        return b""

    async def from_other_inviter(
        self, artifact: ArtifactId, base: Manifest | None, asked: set[PeerId]
    ) -> bytes:
        """Like `from_inviter`, for the case that the machine which is being asked is frozen or
        lies. It waits first, and asks only within the site. Returns no bytes if none answers."""
        for pause_s in OTHER_INVITER_AFTER_S:
            await asyncio.sleep(pause_s)
            node = self._driver.node
            peers = node.joined_early(swarm_key_of(artifact)) if node is not None else []
            if self.hidden(peers):
                break
            asked.update(peer for peer, link in self._links.items() if link.is_far)
            if raw := await self.from_inviter(artifact, base, only_hidden=False, asked=asked):
                return raw
        return b""

    async def manifest(
        self,
        link: PeerLink,
        artifact: ArtifactId,
        bytes_max: int = MANIFEST_BYTES_MAX,
        base: Manifest | None = None,
        wanted_max: int = 0,
    ) -> bytes:
        """Get the exact bytes of a manifest. Raises NotFoundError if the peer lacks it,
        UnavailableError if the peer does not answer, and IntegrityError if the bytes do not match
        the id. At most `bytes_max` travel, perhaps as a patch against `base`. For `wanted_max`, see
        `ManifestWanted.bytes_max`."""
        raw, swarm, base_id = bytearray(), swarm_key_of(artifact), base.id if base else None
        base_key = swarm_key_of(base_id) if base_id else 0
        first = ManifestWanted(swarm, 0, HAS_ZSTD, base_key, wanted_max)
        part = await self._part(link, first)
        if part.data and is_packed(part.data) and not fits(part.data, base_id):
            part = await self._part(link, first)  # that was the answer to another task
        while True:
            if not part.data or part.total > bytes_max:
                raise NotFoundError(f"{link.host} has no manifest of {artifact} to send")
            raw += part.data
            if len(raw) >= part.total or len(part.data) < PART_BYTES:  # only the last is short
                break
            part = await self._part(link, ManifestWanted(swarm, len(raw)))
        whole, found = await in_thread(_unpack_and_hash, bytes(raw), base)
        if found != artifact:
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

    def on_message(
        self, link: PeerLink, message: ManifestWanted | ManifestPart, *, is_confined: bool = False
    ) -> None:
        """Answer a request, or pass an answer on to the tasks that wait for it. The peers of a
        confined node get no patch, which would reveal some of another manifest."""
        if isinstance(message, ManifestWanted):
            self._answer(link, message, None if is_confined else self._manifests.get(message.base))
            return
        for future in self._awaited.get((link, message.swarm, message.offset), ()):
            if not future.done():
                future.set_result(message)

    def _answer(self, link: PeerLink, wanted: ManifestWanted, base: Manifest | None) -> None:
        manifest = self._manifests.get(wanted.swarm)
        if manifest is None or wanted.offset < 0 or 0 < wanted.bytes_max < len(manifest.raw):
            link.send(_part_of(b"", wanted))
        elif (
            wanted.takes_packed
            and wanted.offset == 0
            and len(manifest.raw) >= PACKED_FROM_BYTES
            and self._packing[link] < PACKING_PER_LINK_MAX
        ):
            self._packing[link] += 1
            self._driver.spawn(self._answer_packed(link, wanted, manifest, base))
        else:
            link.send(_part_of(manifest.raw, wanted))

    async def _answer_packed(
        self, link: PeerLink, wanted: ManifestWanted, manifest: Manifest, base: Manifest | None
    ) -> None:
        try:
            packed = await self._packed.get(manifest.id, base.id if base is not None else None)
        finally:
            self._packing[link] -= 1
            if not self._packing[link]:
                del self._packing[link]
        link.send(_part_of(packed if 0 < len(packed) <= PART_BYTES else manifest.raw, wanted))

    async def _raw(self, artifact: ArtifactId) -> bytes:
        if (manifest := self._manifests.get(swarm_key_of(artifact))) is None:
            raise NotFoundError(f"the swarm of {artifact} is not open")
        return manifest.raw


def _unpack_and_hash(raw: bytes, base: Manifest | None) -> tuple[bytes, ArtifactId]:
    whole = unpacked(raw, base)
    return whole, artifact_id_of(whole)


def _part_of(whole: bytes, wanted: ManifestWanted) -> ManifestPart:
    offset = wanted.offset
    return ManifestPart(wanted.swarm, offset, len(whole), whole[offset : offset + PART_BYTES])
