"""Carries out what the node (strew.node) decides about links and chunks, and tells it what happens
on them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from strew.agent.artifacts.downloads.repairs import Repairs
from strew.agent.artifacts.running.priorities import Priorities
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.driver import Driver
from strew.agent.fallbacks import Fallbacks
from strew.agent.links.arrivals import Arrivals
from strew.agent.links.batches import LinkBatches
from strew.agent.links.limited import LimitedPeer
from strew.agent.links.manifests import LinkManifests
from strew.agent.links.shortcuts import Shortcuts
from strew.agent.links.storing import StoreThread
from strew.agent.links.zone_check import ZoneCheck
from strew.agent.observe.counts import Counts
from strew.agent.observe.sampling import Sampler
from strew.agent.packs.making import RecordMaker
from strew.agent.packs.packs import Packs
from strew.agent.packs.receiving import Unpacking
from strew.agent.packs.sending import PackedSending
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import NotFoundError
from strew.logs import Logger
from strew.net.links.pacing import Pacer
from strew.net.links.peer import PeerLink
from strew.net.payload.lane import Lane
from strew.net.payload.payload_loops import Threads
from strew.net.payload.receiving import SliceBuffer
from strew.net.ports.port import Identity, Port
from strew.net.sockets.limits import RateBuckets
from strew.node.passing import SMALL_BYTES
from strew.protocol.codec import TYPE_BATCHES, ChunkHeader
from strew.protocol.hidden import ManifestPart, ManifestWanted
from strew.protocol.messages import (
    Banned,
    CancelSend,
    ChunkNotSent,
    ChunkRotten,
    ChunkSent,
    Completed,
    Disconnect,
    DistanceChanged,
    Join,
    LinkLost,
    LinkUp,
    MessageReceived,
    PeerFault,
    Recheck,
    Role,
    RoundTripFell,
    Send,
    SendChunk,
    Wire,
)
from strew.protocol.pacing import PACING_MESSAGES, Priority
from strew.protocol.packing import Form, Unpacks
from strew.protocol.paths import Attached, Stretched
from strew.protocol.resting import LinkRests
from strew.protocol.sites import NEAR_S
from strew.security.access.confinement import Confinement
from strew.security.access.reading import Limit
from strew.security.certificates.identity import Certified
from strew.security.certificates.keyring import Keyring
from strew.store.disk import DiskStore
from strew.tasks import in_thread

_log = Logger(__name__)


class Links:
    """The owner of the port's links. The priorities of artifacts are saved in `saves_in`."""

    def __init__(
        self,
        identity: Identity,
        driver: Driver,
        store: DiskStore,
        storing: StoreThread,
        swarms: Swarms,
        artifacts: Artifacts,
        repairs: Repairs,
        metrics: Counts,
        buckets: RateBuckets,
        keyring: Keyring,
        *,
        payload_threads: Threads,
        pacer: Pacer,
        packs: Packs,
        saves_in: Path | None,
        confinement: Confinement | None,
        listen: Address,
        finds_peers: bool,
        fallbacks: Fallbacks,
    ) -> None:
        self._confinement = confinement
        self._driver = driver
        self._store = store
        self._storing = storing
        self._swarms = swarms
        self._artifacts = artifacts
        self._transfers = artifacts.running
        self._metrics = metrics
        self._repairs = repairs
        self._doubted: dict[int, set[int]] = {}
        """For each swarm in which a check runs, the chunks that wait for the next one."""
        self.limit_of: Callable[[Certified], Limit | None] = lambda certified: None
        """What the holder of a certificate may read. The process sets it before it listens."""
        self._limited: dict[PeerLink, LimitedPeer] = {}
        self.port = Port(identity, self, buckets, keyring, payload_threads)
        self._pacer = pacer
        pacer.is_small = self._is_small
        self.link_manifests = LinkManifests(driver, self.port.links, swarms.manifests)
        self.priorities = Priorities(driver, self.port.links, pacer.background, saves_in)
        self.sampler = Sampler(identity.node, driver, self.port, buckets, store, artifacts.running)
        self.shortcuts = Shortcuts(driver, self.port, listen, identity, finds_peers=finds_peers)
        self._zone_check = ZoneCheck(
            driver, identity.zone, self.port.links, fallbacks, self.sampler, self.shortcuts
        )
        self.port.on_path_check = self._check_paths
        self._packs = packs
        self.record_maker = RecordMaker(packs, driver, store, self.priorities.pack_mode)
        self._sending = PackedSending(
            packs,
            driver,
            store,
            buckets.up,
            self.record_maker,
            pacer.chunk_queued,
        )
        self._batches = LinkBatches(swarms.manifests, artifacts.running)
        self._arrivals = Arrivals(
            driver,
            store,
            storing,
            swarms.manifests,
            self.sampler,
            metrics,
            Unpacking(packs, store),
            artifacts.on_write_failed,
            self._on_stored,
        )
        self.take_posted = self._arrivals.take_posted

    def handlers(self) -> dict[type, Callable[[Any], None]]:
        """The function that carries out each type of action."""
        return {
            Send: self._send,
            SendChunk: self._send_chunk,
            CancelSend: self._cancel_send,
            Disconnect: self._disconnect,
            DistanceChanged: self._set_distance,
            Completed: self._completed,
            Recheck: self._recheck,
            Banned: self._banned,
            LinkRests: self._set_resting,
        }

    def _check_paths(self) -> None:
        """Check the links for shortcuts and for stretched zones. It is called each second."""
        self.shortcuts.look()
        self._zone_check.look()

    async def close(self) -> None:
        """End all links, and the threads that moved their payload."""
        self._pacer.stop()
        self._packs.close()
        await self.port.close()
        await in_thread(self._arrivals.stop)

    def addresses_in(self, artifact: ArtifactId) -> frozenset[tuple[str, int]]:
        """The addresses of the connected peers in the swarm of an artifact."""
        links = map(self.port.links.get, self._swarms.neighbours(artifact))
        return frozenset((link.host, link.port) for link in links if link is not None)

    # --- actions ---------------------------------------------------------------------------------

    def _send(self, action: Send) -> None:
        link = self.port.links.get(action.peer)
        if link is not None:
            if type(action.message) is Join:
                self.priorities.before_join(link, action.message.swarm)
                if (manifest := self._swarms.manifests.get(action.message.swarm)) is not None:
                    self._packs.before_join(link, manifest)
                    if link.is_far and manifest.id not in self._swarms.unlisted:
                        swarm = action.message.swarm
                        self._pacer.swarm_crosses(swarm, partial(self._is_awaited, swarm))
            link.send(action.message)

    def are_confined(self) -> bool:
        """Implements strew.node.node.Node.is_confined."""
        return self._pacer.has_site_rate or self._pacer.is_background or bool(self.port.tunnels)

    def _is_small(self, swarm: int) -> bool:
        manifest = self._swarms.manifests.get(swarm)
        return manifest is not None and manifest.size_bytes <= SMALL_BYTES

    def _is_awaited(self, swarm: int) -> bool | None:
        """Implements strew.node.passing.IsAwaited."""
        part, links = self._driver.participation(swarm), self.port.links
        if part is None:
            return False
        far = [
            n for peer, n in part.swarm.neighbours.items() if peer in links and links[peer].is_far
        ]
        if not far:
            return None
        return not (part.swarm.have.complete and all(n.have.complete for n in far))

    def _send_chunk(self, action: SendChunk) -> None:
        link = self.port.links.get(action.peer)
        manifest = self._swarms.manifests.get(action.swarm)
        is_streamed, fresh = action.role == Role.STREAMED, self._arrivals.fresh
        limited = self._limited.get(link) if link is not None else None
        if link is None or manifest is None or (limited and not limited.may_read(action.swarm)):
            if not is_streamed:  # a stream would try again at once; it ends with its link
                self._driver.tell(action.not_sent())
        elif is_streamed and fresh is not None and self._sending.send_fresh(link, action, *fresh):
            return
        elif not is_streamed or self._has(action.swarm, action.index):
            self._sending.send(link, manifest, action)
        else:
            passing = self._arrivals.passing.get((action.swarm, action.index))
            if passing is None or not self._sending.pass_on(link, action, passing):
                self._driver.tell(action.not_sent())

    def _has(self, swarm: int, index: int) -> bool:
        part = self._driver.participation(swarm)
        return part is not None and index in part.swarm.have

    def _cancel_send(self, action: CancelSend) -> None:
        link = self.port.links.get(action.peer)
        if link is not None:
            self._sending.cancel(link, action.swarm, action.index)

    def _set_resting(self, action: LinkRests) -> None:
        link = self.port.links.get(action.peer)
        if link is not None:
            link.set_resting(action.is_resting)

    def _disconnect(self, action: Disconnect) -> None:
        link = self.port.links.get(action.peer)
        if link is not None:
            if action.reason != "idle":
                self.sampler.events.note(f"{link.host} dropped: {action.reason}")
            link.lose(action.reason)

    def _set_distance(self, action: DistanceChanged) -> None:
        link = self.port.links.get(action.peer)
        if link is not None:
            link.is_far = action.is_far
            self._pacer.distance_changed(link)

    def _on_stored(self, artifact: ArtifactId) -> None:
        transfer = self._transfers.get(artifact)
        if transfer is not None:
            transfer.progress_s = self._driver.now()
            transfer.wake()

    def _completed(self, action: Completed) -> None:
        self._artifacts.on_filled(self._swarms.manifests[action.swarm].id)

    def _recheck(self, action: Recheck) -> None:
        if action.swarm in self._doubted:
            self._doubted[action.swarm].add(action.index)
        else:
            self._check_chunks(action.swarm, {action.index})

    def _check_chunks(self, swarm: int, indexes: set[int]) -> None:
        """Verify doubted chunks in a thread, and start a repair if any is bad. One check runs for a
        swarm at a time, because it may read all changed files."""
        manifest = self._swarms.manifests.get(swarm)
        if manifest is None or not indexes:
            return

        def look() -> tuple[set[int], bool]:
            """The bad chunks, and whether somebody has edited the installed files."""
            bad = {index for index in indexes if not self._store.recheck(manifest.id, index)}
            return bad, bool(bad and self._store.edited(manifest.id))

        def done(found: Any, error: BaseException | None) -> None:
            doubted = self._doubted.pop(swarm)
            if isinstance(error, NotFoundError):
                return  # deleted meanwhile
            bad, is_edited = found if error is None else (indexes, False)
            self._check_chunks(swarm, doubted - bad)
            for index in bad:
                if not is_edited:
                    _log.warning("stored chunk is damaged", artifact=manifest.id, index=index)
                    self._metrics.chunk_refused()
                self._driver.tell(ChunkRotten(swarm, index))
            if bad:
                self._repairs.verify(manifest)

        self._doubted[swarm] = set()
        self._storing.submit(look, done, apart=True)  # a folder may have many files

    def _banned(self, action: Banned) -> None:
        self._metrics.ban_begins(action)
        self.sampler.events.note(f"{action.host} banned for {action.for_s:.0f} s: {action.reason}")

    # --- links (LinkOwner) -----------------------------------------------------------------------

    def link_up(self, link: PeerLink) -> None:
        if (limit := self.limit_of(link.certified)) is not None:
            limited = LimitedPeer(limit, self._swarms.manifests, is_machine=link.certified.is_node)
            self._limited[link], link.may_send = limited, limited.may_know
        self.sampler.wake()
        event = LinkUp(link.peer, link.host, link.port, link.zone, link.dialled, link.rtt_s)
        self._driver.tell(event)
        if not link.closed:
            self._pacer.link_up(link)
            self.shortcuts.link_up(link)

    def round_trip_fell(self, link: PeerLink) -> None:
        self._driver.tell(RoundTripFell(link.peer, link.rtt_s))
        self._pacer.distance_changed(link)

    def link_lost(self, link: PeerLink, reason: str, fault: PeerFault) -> None:
        self._limited.pop(link, None)
        self._batches.forget(link.lanes.all)
        self.sampler.links.on_close(link)
        self._pacer.link_lost(link)
        self._packs.link_lost(link)
        self._sending.link_lost(link)
        self.sampler.entered.update()
        if self._arrivals.give_up(link.lanes.all):
            self.sampler.events.note(f"{link.host} lost in the middle of a chunk: {reason}")
        self._driver.tell(LinkLost(link.peer, reason, fault))

    def on_message(self, link: PeerLink, message: Wire) -> None:
        if self._confinement is not None and not self._confinement.admits_message(message):
            return
        if (limited := self._limited.get(link)) is not None:
            if (taken := limited.taken(message)) is None:
                return
            message = taken
        if type(message) is ManifestWanted or type(message) is ManifestPart:
            self.link_manifests.on_message(link, message, is_confined=self._confinement is not None)
        elif type(message) is Unpacks:
            self._packs.on_message(link, message)
        elif type(message) is Attached:
            self.shortcuts.on_message(link, message)
        elif type(message) is Stretched:
            self._zone_check.on_message(link, message)
        elif type(message) not in PACING_MESSAGES:
            self._driver.tell(MessageReceived(link.peer, message))
        elif type(message) is Priority and message.swarm:
            self.priorities.on_message(link, message)
        else:
            self._pacer.on_message(link, message)

    def chunk_begins(self, link: PeerLink, lane: Lane, header: ChunkHeader) -> bool:
        manifest = self._swarms.manifests.get(header.swarm)
        transfer = self._transfers.get(manifest.id) if manifest is not None else None
        part = self._driver.participation(header.swarm)
        sender = part.swarm.find(link.peer) if part is not None else None
        is_filled = sender is not None and sender.origin and not sender.have.complete
        if sender is not None and manifest is not None and header.role == Role.STREAMED:
            # an upload builds no queue at the origin, and a wider window would build one here
            is_filled &= manifest.is_provisional or not sender.publishes
        link.is_filling = is_filled or (transfer is not None and transfer.is_upload)
        self._tell_pacer(link, lane, header)
        is_verifiable = self._batches.allow(lane, header)
        return self._arrivals.begins(link, lane, header, is_verifiable=is_verifiable)

    def on_slice(
        self, link: PeerLink, lane: Lane, header: ChunkHeader, buffer: SliceBuffer
    ) -> None:
        if header.kind == TYPE_BATCHES:
            self._batches.take(lane, header, buffer)
            return
        if header.slice_bytes < header.total:  # the chunks of other swarms may come between
            self._tell_pacer(link, lane, header)
        self._arrivals.on_slice(lane, header, buffer)

    def batches_for(self, header: ChunkHeader) -> bytes:
        return self._batches.frame_for(header)

    def _tell_pacer(self, link: PeerLink, lane: Lane, header: ChunkHeader) -> None:
        if link.is_far or link.rtt_s > NEAR_S:
            lane.data_loop.run_on_main(self._pacer.slice_arrives, link, header.swarm)

    def chunk_broken(self, link: PeerLink, lane: Lane, header: ChunkHeader) -> None:
        self._arrivals.broken(lane, header)

    def chunk_sent(self, link: PeerLink, header: ChunkHeader, done: bool) -> None:
        self._sending.on_sent(link, header, is_done=done)
        manifest = self._swarms.manifests.get(header.swarm)
        count = 1 + header.further
        if not done:
            self._driver.tell(
                ChunkNotSent(link.peer, header.swarm, header.chunk, count, header.role)
            )
            if manifest is not None:
                self._recheck_missing(manifest, header)
            return
        self._metrics.chunk_sent(header.total)
        saved_bytes = 0
        if manifest is not None and header.form & Form.RECORD:
            saved_bytes = manifest.length(header.chunk) - header.total
        if manifest is not None and manifest.id not in self._swarms.unlisted:
            self.sampler.chunk_sent(manifest.id, header.total + saved_bytes, saved_bytes)
            if link.is_far or link.is_stretched:
                self.sampler.stats_of(manifest.id, fetches=False).exited_bytes += header.total
        sent = (link.peer, header.swarm, header.chunk, saved_bytes, count, header.role)
        self._driver.tell(ChunkSent(*sent, len(link.lanes.in_use), link.sends_long))

    def _recheck_missing(self, manifest: Manifest, header: ChunkHeader) -> None:
        """Check whether the store has lost a chunk of an unfinished send, or cannot read it.
        The send may also have been cancelled."""
        try:
            stored = self._store.bitfield(manifest.id).bits
        except NotFoundError:
            if header.role != Role.STREAMED:
                return
            stored = 0
        for index in [index for index in header.indexes if self._has(header.swarm, index)]:
            is_lost = not stored >> index & 1
            if is_lost:
                self._driver.tell(ChunkRotten(header.swarm, index))  # else it is retried at once
            if is_lost or header.role == Role.STREAMED:
                self._recheck(Recheck(header.swarm, index))
