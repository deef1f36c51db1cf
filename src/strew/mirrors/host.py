"""What the mirrors need from the process that they run in. No other module here uses it.

An artifact is kept by *holds*. Whoever finds an artifact takes a hold first, and then checks that
the store has it. A `Download` is a hold too: it goes on while anybody holds it, and what a
provisional one has got by then may stay as a remnant (strew.agent.artifacts.contents.resuming).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Set
from contextlib import asynccontextmanager
from typing import Any, Self

from strew.agent.artifacts.contents.feeding import Feed, OnData, Read
from strew.agent.artifacts.contents.streaming import PIECE_BYTES
from strew.agent.artifacts.running.holds import HoldHandle, Wish
from strew.agent.install.images import FetchImage, ImageAttempt
from strew.agent.observe.image_pulls import ImagePulls
from strew.agent.origin import OriginProcess
from strew.api.client.client import NodeClient
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.discovery.announce.patterns import name_of
from strew.discovery.announce.protocol import Peer
from strew.discovery.gossip.protocol import Member
from strew.errors import StrewError
from strew.lifecycle.holds import HoldKind, Inside
from strew.lifecycle.states import LifeState
from strew.mirrors.sources.http.silence import SilentHosts
from strew.mirrors.sources.reading.kept import Kept
from strew.protocol.addresses import is_dialable
from strew.protocol.messages import PeerId, swarm_key_of
from strew.store.cache.spool import Spool
from strew.store.values import SourceKeys
from strew.tasks import in_thread
from strew.telemetry.view import TransferSummary

__all__ = [
    "PIECE_BYTES",
    "ContentHold",
    "Download",
    "Feeding",
    "Host",
    "ImageAttempt",
    "ImagePulls",
    "OriginProcess",
]


class ContentHold:
    """Keeps an artifact from being deleted until `release`, or until the end of `with`."""

    def __init__(self, process: OriginProcess, handle: HoldHandle) -> None:
        self.artifact = handle.artifact
        self._process = process
        self._handle = handle

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.release()

    def release(self) -> None:
        """End the hold. Later calls do nothing."""
        self._handle.release()

    def read(self, offset: int, end: int) -> AsyncGenerator[bytes, None]:
        """The bytes of a range. The caller closes the generator. It raises NotFoundError if the
        artifact is missing or damaged."""
        return self._process.streams.read(self.artifact, offset, end)


class Download(ContentHold):
    """A hold on an artifact whose chunks are still arriving, from peers or from a feed."""

    def __init__(self, process: OriginProcess, wish: Wish) -> None:
        super().__init__(process, wish)
        self._wish = wish

    def read(self, offset: int, end: int) -> AsyncGenerator[bytes, None]:
        """The bytes of a range as they arrive, also across a conversion. The caller closes the
        generator. It raises the error of the download."""
        return self._process.streams.read(self._wish.transfer, offset, end)

    # --- its course ------------------------------------------------------------------------------

    @property
    def finished(self) -> asyncio.Future[Any]:
        """Done when the artifact is complete on disk, or with the error of the download."""
        return self._wish.finished

    def raise_if_failed(self) -> None:
        """Raise the error of the download, if it has failed or was stopped."""
        self._wish.raise_if_failed()

    async def joined(self) -> None:
        """Wait until this node is in the swarm. Raises the error of the download."""
        await self._wish.joined()

    @property
    def waits_since_s(self) -> float | None:
        """Since when the download has waited for the next chunk; None if it does not wait for
        chunks."""
        transfer = self._wish.transfer
        is_waiting = transfer.state is LifeState.FILLING and transfer.is_running
        return transfer.progress_s if is_waiting else None

    @property
    def is_fed(self) -> bool:
        """Whether this node reads the bytes from their source."""
        return HoldKind.READING in self._wish.transfer.demand.kinds

    # --- peers -----------------------------------------------------------------------------------

    def name_peers(self, peers: Iterable[Peer]) -> None:
        """Tell the swarm of nodes that take part in it."""
        self._process.artifacts.name_peers(self._wish.transfer, peers)

    @property
    def has_peers(self) -> bool:
        """Whether any peer was named, or is connected."""
        return bool(self._wish.transfer.peers or self.neighbours())

    def neighbours(self) -> dict[PeerId, bool]:
        """The connected peers, and whether each has all chunks."""
        part = self._process.driver.participation(swarm_key_of(self.artifact))
        linked = part.swarm.neighbours.items() if part is not None else ()
        return {peer: neighbour.have.complete for peer, neighbour in linked}

    # --- provisional artifacts -------------------------------------------------------------------

    @property
    def reader_keys(self) -> Set[bytes]:
        """The keys of the readers whose batches are accepted, besides that in the manifest."""
        return self._wish.transfer.reader_keys

    @property
    def refused_batches(self) -> int:
        """How often batches of digests were dropped, as when they were of another reader."""
        return self._wish.transfer.refused_batches

    def accept_reader(self, key: bytes) -> None:
        """Accept the batches of a reader that has taken over."""
        self._process.feeds.accept_reader(self._wish.transfer, key)

    async def convert(self, final: Manifest, peers: Iterable[Peer]) -> Download:
        """Go on in the final artifact, which takes over the data. The caller releases both."""
        download = Download(
            self._process, self._process.artifacts.convert(self._wish, final.id, final)
        )
        download.name_peers(peers)
        return download

    async def record(self, keys: SourceKeys) -> None:
        """Record what the download gets from peers, so that this node could go on reading it later.
        Raises the error of the download, NotFoundError if it has ended, or DiskError."""
        await self.joined()
        await in_thread(self._process.store.remnants.record, self.artifact, keys)

    async def confirm(self) -> None:
        """After the conversion, raise InputChangedError if programs have read bytes of this copy
        that the final artifact does not have."""
        if self._wish.transfer.begun_s is not None:
            await in_thread(self._process.store.confirm, self.artifact)

    @asynccontextmanager
    async def taken_over(self) -> AsyncIterator[Feeding]:
        """Feed this artifact in place of its reader. Raises the error of the download."""
        async with self._process.feeds.take_over(self._wish) as feed:
            yield Feeding(feed, self)


class Feeding:
    """Fills a provisional artifact with the bytes of a source: `fill`, then `finish`. `key` is the
    public key with which this node signs the batches. `kept` reads what remnants have given it."""

    def __init__(self, feed: Feed, download: Download) -> None:
        self._feed = feed
        self.download = download
        self.key, self.manifest = feed.key, feed.manifest
        self.kept = Kept(feed.read_kept, feed.measure_kept, feed.peek_kept, feed.drop_kept)
        feed.transfer.reader_keys.add(feed.key)

    async def fill(self, read: Read, on_data: OnData) -> None:
        """Store and send out all bytes. `read` gives those from an offset on, and `on_data` gets
        all of them in a thread. Raises what these raise, InputChangedError or DiskError."""
        await self._feed.fill(read, on_data)

    def give_up(self) -> None:
        """Stop being the origin. The chunks stay if another download holds them."""
        self._feed.wish.release()

    async def finish(self) -> Download:
        """Convert to the final artifact, whose manifest peers can get from now on. The caller
        releases it. Raises InputChangedError if bytes are missing, UsageError or DiskError."""
        return Download(self.download._process, await self._feed.finish())


class Host:
    """The process, as its mirrors see it."""

    def __init__(self, process: OriginProcess) -> None:
        self._process = process
        self.settings = process.settings
        self.store = process.store
        self.now = process.now
        self.resuming = process.feeds.resuming
        self.silent_hosts = SilentHosts()
        self.image_pulls = process.metrics.image_pulls

    # --- artifacts -------------------------------------------------------------------------------

    async def hold(self, artifact: ArtifactId) -> ContentHold:
        """Keep whatever the store has of an artifact from now on. It need not have any of it."""
        return ContentHold(self._process, await self._process.artifacts.secure(artifact))

    def download(self, manifest: Manifest, peers: Iterable[Peer]) -> Download:
        """Download an artifact from these peers into the cache, or join its running download. What
        `Download.record` has recorded stays after its end."""
        artifacts = self._process.artifacts
        wish = artifacts.want(manifest.id, HoldKind.CACHE, Inside.CACHE, manifest=manifest)
        artifacts.name_peers(wish.transfer, peers)
        return Download(self._process, wish)

    async def commit(self, spool: Spool) -> None:
        """Make a spool its artifact, which the caller holds. If the store has an incomplete copy of
        that artifact outside the cache, the spool gives it the missing chunks.

        Raises UsageError for a name that no file can have, and DiskError."""
        manifest, store = await in_thread(spool.commit), self.store

        def is_stored() -> bool:
            path = store.path_of(manifest.id)
            return path is not None and path.exists() and store.bitfield(manifest.id).complete

        def fill() -> Bitfield:
            have = store.bitfield(manifest.id)
            for index, length in enumerate(manifest.lengths):
                if index not in have:
                    store.put(manifest.id, index, spool.read(manifest.offset(index), length))
            return store.bitfield(manifest.id)

        if await in_thread(is_stored):
            return
        with self.download(manifest, ()) as download:
            await download.joined()
            self._process.swarms.offer(manifest.id, await in_thread(fill))
            await asyncio.shield(download.finished)

    @asynccontextmanager
    async def feed(
        self,
        root: Entry,
        entries: Iterable[Entry],
        *,
        cached: bool,
        earlier: Manifest | None,
        keys: SourceKeys | None = None,
    ) -> AsyncIterator[Feeding]:
        """Begin a provisional artifact with these files. One that is not `cached` is to be
        published, and chunks that its `earlier` version has are not sent. It takes over what
        remnants have under its `keys`. Raises UsageError if it is too large, or DiskError."""
        process = self._process
        admit = process.space.admit_cached if cached else process.space.admit_to_store
        async with process.feeds.begin(
            root, entries, cached=cached, earlier=earlier, keys=keys, admit=admit
        ) as feed:
            yield Feeding(feed, Download(process, feed.wish))

    async def admit(self, size_bytes: int) -> None:
        """Make room in the cache for this many bytes. Raises NoRoomError if the disk is too
        full."""
        await self._process.space.admit_cached(size_bytes)

    async def keep_cache_limit(self) -> None:
        """Delete what the cache has above its limit, except what is held."""
        await self._process.space.keep_limits()

    async def serve_as_origin(self, manifest: Manifest) -> None:
        """Keep a complete artifact like an upload, and be its origin: it is about to get a name."""
        await self._process.retention.pushed(manifest.id)
        self._process.artifacts.serve(manifest, origin=True)

    def serve_from_cache(self, manifest: Manifest) -> None:
        """Be the origin of a complete cached artifact, for as long as the caller holds it."""
        if manifest.id not in self._process.swarms:
            self._process.artifacts.serve(manifest, origin=True, listed=False)

    async def latest_version(self, reference: str) -> Manifest | None:
        """The version that machines have if they follow this name, if the store has it too."""
        latest = max(
            self._process.names.index().present(name_of(reference)),
            key=lambda record: (record.reference == reference, record.version),
            default=None,
        )
        if latest is not None:
            with contextlib.suppress(StrewError):
                return await in_thread(self.store.manifest, latest.artifact)
        return None

    async def run_prefetches(self, fetch: FetchImage) -> None:
        """Call `fetch` for the images that this node follows, until cancelled."""
        await self._process.prefetches.run(fetch)

    # --- the fleet -------------------------------------------------------------------------------

    @property
    def me(self) -> Peer:
        """This node, as other nodes are told of it."""
        process, node = self._process, self._process.node
        host = node.gossip.me.host if node is not None and node.gossip is not None else ""
        host = host if is_dialable(host) else "127.0.0.1"
        return Peer(process.identity.node, host, process.port.port, self.settings.zone)

    def member(self, peer: PeerId) -> Member | None:
        """What gossip knows of a node."""
        node = self._process.node
        return node.gossip.member(peer) if node is not None and node.gossip is not None else None

    def on_departure(self, departed: Callable[[PeerId], None]) -> None:
        """Have a function called with each node that tells this tracker that it leaves."""
        self._process.fleet.on_departed = departed

    @property
    def limits_downloads(self) -> bool:
        """Whether this machine or its site has a limit, which reading a source would ignore."""
        return self._process.rates.limits_downloads

    def on_source_read(self) -> None:
        """This node begins to read a content from its source."""
        self._process.rates.on_source_read()

    def is_far(self, peer: PeerId) -> bool:
        """Whether a node is connected, and in another site."""
        node = self._process.node
        return node is not None and node.sites.is_far(peer)

    def is_near(self, peer: PeerId) -> bool:
        """Whether a node is this one, or is connected and in its site."""
        node = self._process.node
        return node is not None and (peer == node.me or peer in node.sites.peers(far=False))

    def older_members(self) -> list[Member]:
        """The members that have run for longer than this node, the oldest first."""
        node = self._process.node
        if node is None or node.gossip is None:
            return []
        own = age_of(node.gossip.me)
        members = filter(node.gossip.reaches, node.gossip.members())
        return sorted((other for other in members if age_of(other) < own), key=age_of)

    def trackers(self) -> list[NodeClient]:
        """The clients of all trackers, in the same order on every node."""
        trackers = self._process.trackers
        return [trackers.client(address) for address in sorted(map(str, trackers.addresses))]

    def is_plain_node(self, address: Address) -> bool:
        """Whether one of `trackers` has turned out to be a node without a tracker."""
        return str(address) in self._process.trackers.plain_nodes

    @property
    def tracker_connections(self) -> int:
        """How often this node has connected to a tracker."""
        return self._process.trackers.streams_opened

    def client_at(self, address: Address) -> NodeClient:
        """The client of another node."""
        return self._process.clients.at(address)

    async def manifest_from(self, peer: Peer, artifact: ArtifactId, silence_s: float) -> bytes:
        """Request a manifest, over a link if the peer cannot be dialled. Raises StrewError if the
        peer does not have it, or is silent for `silence_s`."""
        link_manifests = self._process.link_manifests
        for link in link_manifests.hidden((peer.id,)):
            return await link_manifests.manifest(link, artifact)
        client = self.client_at(Address(peer.host, peer.port))
        return await client.held_manifest(artifact, silence_s)

    async def transfers(self) -> list[TransferSummary]:
        """The transfers of published artifacts that this process knows of."""
        return list(await self._process.progress.listed())

    # --- traffic ---------------------------------------------------------------------------------

    def count_source_bytes(self, count: int) -> None:
        """Count bytes that came from a source outside the fleet."""
        self._process.metrics.source_bytes.inc(count)


def age_of(member: Member) -> tuple[int, str]:
    """Sorts members by the time of their start."""
    return member.incarnation, member.id
