"""Brings one content to this node: from its store, from other nodes, or from the source.

The coordinator says which node reads the source (strew.mirrors.coordination.leases). If it is
another one, this node joins the swarm of the content. It asks again only when it needs to: when it
has all chunks, when none comes, and when one has the batch of a reader that it does not know.

A node uses an outdated version only after it has itself failed to get an answer from the source.
"""

from __future__ import annotations

import asyncio
from typing import Any

from strew.api.formats.mirror_values import (
    LOST_MAX,
    ContentState,
    ReadingAct,
    ReadingRequest,
    SourceRecord,
)
from strew.api.server.parsing import parse_manifest
from strew.content.digest import ArtifactId
from strew.content.manifest import READER_KEY_BYTES, Manifest
from strew.discovery.announce.protocol import Peer
from strew.errors import InputChangedError, IntegrityError, StrewError, UnavailableError
from strew.logs import Logger
from strew.mirrors.coordination.coordinator import Coordinator, CoordinatorAnswer
from strew.mirrors.engine.intake import Intake
from strew.mirrors.engine.originals import Original
from strew.mirrors.engine.reading import (
    CHECKED_WITHIN_S,
    DESCRIBED_WITHIN_S,
    Reading,
    describe_within,
    refusal_in,
)
from strew.mirrors.engine.trial import Trial
from strew.mirrors.host import Download
from strew.mirrors.sources.http.caching import fresh_for_s
from strew.mirrors.sources.reading.retries import is_outage
from strew.protocol.messages import PeerId
from strew.tasks import Tasks, in_thread

STALL_S, LEFT_S = 1.0, 0.15
"""The time without a chunk of a provisional artifact after which the coordinator is asked for news:
`STALL_S` while the reader is in the swarm, and `LEFT_S` when it has left. Nodes that are behind ask
later, so one that has all chunks gets the lease."""

UNLINKED_S, UNSENT_S = 4.0, 20.0
"""The time without a chunk of a final artifact after which its seeds count as lost: `UNLINKED_S` if
none of them is connected, else `UNSENT_S`."""

MANIFEST_SILENCE_S = 3.0
"""A peer that is silent for this long when it is asked for a manifest counts as lost."""

NEXT_PEER_S = 0.3
"""After this time the next peer is asked for the manifest as well."""

MANIFEST_PEERS_MAX = 8

DESCRIBED_BY_FLEET_S = DESCRIBED_WITHIN_S + 5.0
"""A node that has not even got headers by then stops waiting for the reader."""

CHECK_MIN_S = 2.0
"""A node that checks a content after a reader's failure waits at least this long for the source."""

_log = Logger(__name__)


class Fetch:
    """Follows the coordinator's answers for one content, until that is stored."""

    def __init__(self, intake: Intake, coordinator: Coordinator) -> None:
        self._intake = intake
        self._content, self._host = intake.content, intake.host
        self._coordinator = coordinator
        self._seen = 0
        """The revision of the last answer; 0 if the next request is not to wait for another."""
        self._lost: dict[PeerId, None] = dict.fromkeys(coordinator.silent_seeds())
        """Seeds that did not send the content."""
        self._named: tuple[Peer, ...] = ()
        """The peers that the last answer named."""
        self._linked: set[PeerId] = set()
        """Readers that this node has had a link to."""
        self._left: PeerId | None = None
        """The reader, if it has left the swarm."""
        self._trials: dict[PeerId, Trial] = {}
        """The trial against each reader in another site."""
        self.is_reading = False
        """Whether this node reads the source."""
        self.is_unanswered = False
        """Whether this node has asked the source if a known version is current, in vain."""

    async def run(self, *, takes_outdated: bool = False) -> None:
        """Bring the content; if it `takes_outdated`, the last version that the fleet has. It is
        read alone if the node with the lease gives nothing. Raises StrewError if it cannot be
        had."""
        intake, content, began_s = self._intake, self._content, self._host.now()
        end_s, may_check = began_s + DESCRIBED_BY_FLEET_S, True
        act: ReadingAct = "follow" if content.original.is_fixed or takes_outdated else "open"
        while not content.is_stored:
            if content.record is None and self._host.now() > end_s:
                self.is_reading = True
                await Reading(intake, None).run()
                return
            found = (intake.found.content,) if intake.found is not None else ()
            lost = tuple(self._lost)[-LOST_MAX:]
            trial = self._due_trial()
            answer = await self._ask(
                act,
                held=found,
                seen=0 if trial else self._seen,
                lost=lost,
                left=self._left,
                may_check=may_check and act == "open",
                may_try=trial is not None,
            )
            if trial is not None:
                trial.is_offered, to_beat = True, answer.report.to_beat_bytes_per_s
                if to_beat and await trial.beats(to_beat):
                    answer = await self._ask("follow", is_faster=True)
            report = answer.report
            if report.refusal is not None:
                if report.is_wrong:
                    raise InputChangedError(report.refusal.reason)
                refusal = refusal_in(report.refusal)
                if intake.found is None or content.record is not None or not is_outage(refusal):
                    raise refusal
                await intake.reuse()  # the node that asked the source had no copy
            elif report.reads:
                self.is_reading = True
                await self._read(answer)
                self.is_reading = False
                act, self._seen = "follow", 0
            elif report.checks and report.state is not None:
                may_check = False
                within_s = max(CHECK_MIN_S, began_s + CHECKED_WITHIN_S - self._host.now())
                if not await self._reaches_source(report.state, within_s):
                    act, self._named, self.is_unanswered = "follow", report.peers, True
                    await self._follow(report.state, answer)
            elif report.state is not None:
                act, self._seen, self._named = "follow", report.revision, report.peers
                await self._follow(report.state, answer)

    async def _ask(self, act: ReadingAct, **fields: Any) -> CoordinatorAnswer:
        content, fresh_s = self._content, self._content.original.fresh_s
        if (state := fields.get("state")) is not None:
            fresh_s = min(fresh_s, fresh_for_s(state.record.headers))
        request = ReadingRequest(
            self._coordinator.me,
            act,
            content.original.key,
            provisional=content.provisional.artifact if content.provisional else None,
            verifies=bool(content.original.digest),
            is_whole=content.is_hashed,
            fresh_s=fresh_s,
            **fields,
        )
        return await self._coordinator.ask(request)

    async def _reaches_source(self, state: ContentState, within_s: float) -> bool:
        """Whether the source answers this node. Its answer is not used: a reader gets it again."""
        try:
            await self._describe(state.record, within_s)
        except UnavailableError as error:
            return not is_outage(error)
        return True

    async def _describe(self, earlier: SourceRecord, within_s: float) -> SourceRecord:
        """Ask the source without the lease. Raises what `describe_within` raises."""
        original = self._content.original
        try:
            return await describe_within(original, earlier, within_s, self._host.silent_hosts)
        finally:
            await original.aclose()

    async def _read(self, answer: CoordinatorAnswer) -> None:
        """Read the source, now that this node has the lease. It goes on with the artifact of the
        reader before, if that is here or at a peer, unless it has a remnant of its own."""
        intake, state = self._intake, answer.report.state

        async def resume() -> bool:
            may_join = intake.download is None and not intake.remnants
            if state is not None and state.provisional is not None and may_join:
                await self._join(state, answer)
            if not intake.is_provisional:
                return False
            if state is not None:
                self._accept(state, answer)
            return True

        is_held = any(peer.complete for peer in answer.report.peers)
        offered = state if is_held and intake.download is None else None
        reading = Reading(intake, self._ask)
        await reading.run(offered, resume)
        self.is_unanswered |= reading.is_unanswered

    # --- from other nodes ------------------------------------------------------------------------

    async def _follow(self, state: ContentState, answer: CoordinatorAnswer) -> None:
        """Do what can be done by an answer. Returns when the coordinator is to be asked again."""
        intake = self._intake
        if intake.download is None:
            if intake.has_version(state.record):
                await intake.reuse(state.record)
                return
            await self._join(state, answer)
        else:
            self._content.describe(state.record)
            self._accept(state, answer)
            if intake.is_provisional and state.final is not None:
                if self._content.is_hashed:
                    await intake.linger()
                manifest = await self._manifest(state.final, state, answer)
                if manifest is None:
                    return
                await intake.convert(manifest, answer.peers)
        if intake.download is not None:
            await self._watch(intake.download)

    async def _join(self, state: ContentState, answer: CoordinatorAnswer) -> None:
        """Begin the download, if the content has an artifact yet, and a peer its manifest."""
        intake, artifact = self._intake, state.final or state.provisional
        manifest = None
        if artifact is not None:
            manifest = await self._manifest(artifact, state, answer)
            if manifest is None:
                return
            await intake.supersede_remnants(spared=artifact)
        await intake.admit(state.record.size_bytes or 0, may_resume=True)
        self._content.describe(state.record)
        if manifest is not None:
            intake.join(manifest, answer.peers)
            self._accept(state, answer)

    def _accept(self, state: ContentState, answer: CoordinatorAnswer) -> None:
        """Take the peers and the readers' keys, if they are of the download's artifact."""
        download = self._intake.download
        assert download is not None
        if download.artifact != (state.final or state.provisional):
            return
        download.name_peers(answer.peers)
        for key in set(state.keys) - download.reader_keys if state.final is None else ():
            download.accept_reader(key)

    async def _watch(self, download: Download) -> None:
        """Wait while a download makes progress, and store the content if it is the final one."""
        intake, since_s = self._intake, self._host.now()
        refused_batches = download.refused_batches
        while True:
            download.raise_if_failed()
            if self._content.is_hashed and intake.is_provisional:
                return
            if self._content.is_hashed and download.finished.done():
                await intake.store(download.artifact)
                return
            working = (intake.hashing, download.finished)
            await asyncio.wait(
                [work for work in working if work is not None and not work.done()],
                timeout=LEFT_S,
                return_when=asyncio.FIRST_COMPLETED,
            )
            now, waits_since_s = self._host.now(), download.waits_since_s
            since_s = now if waits_since_s is None else max(since_s, waits_since_s)
            idle_s = now - since_s
            if download.refused_batches != refused_batches or self._is_stalled(download, idle_s):
                return
            if self._due_trial() is not None:
                return

    def _due_trial(self) -> Trial | None:
        """The trial against the reader, if that is in another site and keeps programs waiting."""
        content, now = self._content, self._host.now()
        if not (self._named and self._intake.is_provisional and content.original.is_streamed):
            return None
        reader = self._named[0].id
        if not self._host.is_far(reader) or self._host.limits_downloads:
            return None
        trial = self._trials.setdefault(reader, Trial(content, now))
        return trial if trial.is_due(now) else None

    def _is_stalled(self, download: Download, idle_s: float) -> bool:
        """Whether the coordinator is to be asked for news. It also notes which peers are lost."""
        neighbours = download.neighbours()
        if self._intake.is_provisional:
            reader = self._named[0].id if self._named else None
            if reader in neighbours:
                self._linked.add(reader)
            self._left = reader if reader in self._linked and reader not in neighbours else None
            return idle_s >= (STALL_S if self._left is None else LEFT_S)
        if idle_s < (UNSENT_S if any(neighbours.values()) else UNLINKED_S):
            return False
        self._lose([peer for peer in self._named if peer.complete])
        return True

    def _lose(self, peers: list[Peer]) -> None:
        if any(peer.id not in self._lost for peer in peers):
            self._seen = 0  # the coordinator may know others
        self._lost |= dict.fromkeys(peer.id for peer in peers)

    async def _manifest(
        self, artifact: ArtifactId, state: ContentState, answer: CoordinatorAnswer
    ) -> Manifest | None:
        """The manifest, from the first peer that has it; None if they are lost. Raises
        IntegrityError if it is not of this content."""
        named = [peer for peer in answer.report.peers if peer.complete or state.final is None]
        tried = {peer.id for peer in named[:MANIFEST_PEERS_MAX]}
        raw = await self._first_manifest(artifact, [p for p in answer.peers if p.id in tried])
        if raw is None:
            self._lose([peer for peer in named if peer.complete])
            self._left = named[0].id if named and state.final is None else None
            return None
        manifest, original = await parse_manifest(raw), self._content.original
        is_kind = manifest.is_provisional == (state.final is None)
        if not (is_kind and await in_thread(_fits, manifest, original, state)):
            raise IntegrityError("another node named an artifact that is not this content")
        return manifest

    async def _first_manifest(self, artifact: ArtifactId, peers: list[Peer]) -> bytes | None:
        async def request(peer: Peer) -> bytes | None:
            began_s = self._host.now()
            try:
                return await self._host.manifest_from(peer, artifact, MANIFEST_SILENCE_S)
            except StrewError as error:
                _log.debug("a peer did not return a manifest", peer=peer.id, reason=error.message)
                if peer.complete and self._host.now() - began_s >= MANIFEST_SILENCE_S:
                    self._coordinator.on_silent(peer.id)
                return None

        waiting, running = peers[::-1], set[asyncio.Task[bytes | None]]()
        async with Tasks() as tasks:
            while waiting or running:
                if waiting:
                    running.add(tasks.start(request(waiting.pop())))
                done, running = await asyncio.wait(
                    running,
                    timeout=NEXT_PEER_S if waiting else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                for task in done:
                    if task.result() is not None:
                        return task.result()
            return None


def _fits(manifest: Manifest, original: Original, state: ContentState) -> bool:
    """Whether a manifest has the files of a content. Digests cover only their bytes."""
    if manifest.size_bytes != state.record.size_bytes:
        return False
    root, entries = original.layout(manifest.size_bytes)
    model = Manifest.provisional(root, entries, bytes(READER_KEY_BYTES))
    return manifest.root == model.root and list(manifest.entries) == list(model.entries)
