"""A tracker: takes announces and names, decides by strew.discovery.announce.registry, writes its
state, and tells nodes of changes.

It belongs to one event loop. What nodes announce is decided and written without a wait in between,
so no lock is needed. Names are written in a thread, one after another.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Callable, Container, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Protocol

import msgspec
from prometheus_client import CollectorRegistry, Gauge

from strew import clocks
from strew.api.client.client import Clients
from strew.api.formats.problem import HttpRefusal, refusal_of_decision, untrusted_record
from strew.api.formats.values import ArtifactReport, PublicationEvent, PublishRequest
from strew.api.handlers.announces import AnnounceHandlers
from strew.api.handlers.fleet import FleetHandlers
from strew.api.handlers.history import HistoryHandlers
from strew.api.handlers.names import NameHandlers, OnChange, require_final
from strew.api.handlers.progress import ProgressHandlers
from strew.api.server.events import READERS, EventFeed, ReadersChanged
from strew.api.server.gate import Gate, Guard, Handler
from strew.api.server.loop_turns import LongWorkQueue, LoopTurns, rare_full_collections
from strew.api.server.request_metrics import RequestMetrics
from strew.content.digest import ArtifactId, artifact_id_of
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.discovery.announce.address import address_of, within_nat
from strew.discovery.announce.naming import (
    PublishAsked,
    RecordGiven,
    WithdrawAsked,
    renewals,
    renewed,
)
from strew.discovery.announce.patterns import follower_of
from strew.discovery.announce.protocol import (
    PEERS_MAX,
    UNHEARD_LEASE_S,
    Announce,
    Handout,
    Holding,
    Peer,
    spread_of,
)
from strew.discovery.announce.records import (
    ArtifactFacts,
    Decision,
    DropNode,
    Enrol,
    NodeRecord,
    PutNode,
    PutPublication,
    Refused,
)
from strew.discovery.announce.registry import (
    AnnounceReceived,
    LeasesDue,
    Registry,
    RegistryEvent,
    changed_swarms,
)
from strew.errors import (
    DatabaseAwayError,
    DeniedError,
    IntegrityError,
    NotFoundError,
    StrewError,
    UnavailableError,
)
from strew.logs import Logger
from strew.protocol.addresses import is_routable, parse_ip
from strew.protocol.envelope import is_name, subject_in
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication, Signature, is_renewal, is_withdrawn, rank
from strew.protocol.records import FleetRecord, Revocation, Successor, Withdrawal
from strew.security.certificates.keyring import Keyring
from strew.security.trust.signing import UNSIGNED, Signatory
from strew.tasks import Work, in_detached_thread, in_thread, next_beat, running
from strew.telemetry.protocol import Telemetry, TelemetryWanted
from strew.telemetry.steps import Steps
from strew.tracker.boards.lease_keeper import LeaseKeeper
from strew.tracker.boards.liveness import probe
from strew.tracker.boards.observer import Observer
from strew.tracker.origin_copies import OriginCopies
from strew.tracker.postgres.cut_off import CutOff
from strew.tracker.recordings.recording_files import RecordingFiles
from strew.tracker.recordings.recordings import Recordings
from strew.tracker.renewal import RENEWED_AT_ONCE, keep_signatures
from strew.tracker.sharing.exchange import RowExchange
from strew.tracker.sharing.isolation import CUT_OFF, Isolation
from strew.tracker.sharing.replica import Replica
from strew.tracker.sharing.shared_nodes import SharedNodes
from strew.tracker.state.state import Overtaken, StateStore
from strew.tracker.view.fleet import FleetView
from strew.tracker.view.followers import AWAY_FOR_S, Followers
from strew.tracker.view.summaries import artifact_report, summary_of

if TYPE_CHECKING:  # its driver is an extra
    from strew.tracker.postgres.sync import DatabaseSync

LEASES_EVERY_S = 1.0
"""How often expired leases are removed."""

GOSSIP_EVERY_S = 3.0
"""How often names that were published or withdrawn at other members are looked for. Lower: more
time for comparing all names that gossip knows; higher: announce responses have them later."""

PROGRESS_EVERY_S = 0.25
"""Shortest interval of the `swarm` events of one swarm."""

PROGRESS_SHARE = 0.05
"""Largest share of the time for these events. One takes 40 ms with 10,000 nodes. Lower: `push
--wait` ends later in a large fleet; higher: nodes wait longer for answers."""

ENROLLED_AT_ONCE = 1000
"""Nodes that become members of a swarm before others are answered: 7 ms."""

PROGRESS_SWARMS_MAX = 16
"""Swarms with an event at one time; each costs a pass over all nodes, the others wait."""

UNNAMED_KEPT_S = 86_400.0
"""A manifest without a name or a holder is deleted after a day: its push was given up."""

PRUNE_EVERY_S = 3600.0

RECALLED_WITHIN_S = 4.0
"""A living node whose event stream was ended opens another and announces within this time."""

DEPARTED_S = 600.0
"""How long gossip is not believed about a node that announced that it leaves."""

DEPARTED_ELSEWHERE_S = 10.0
"""How long gossip is not believed about a node that another tracker dropped. It may live on though
its lease ended there, so this is less than the time after which it counts as missing."""

_log = Logger(__name__)
_encoder = msgspec.json.Encoder()


class NameKeys(Protocol):
    """The keys that names are signed and checked with: strew.security.members.trusting."""

    @property
    def signatory(self) -> Signatory:
        """Signs names that are published here without a record."""

    def admits(self, publication: Publication) -> bool:
        """Whether a publication is trusted; as strew.protocol.publication.Admits."""

    def witness(
        self, artifact: ArtifactId, manifest: bytes, signatures: tuple[Signature, ...] = ()
    ) -> None:
        """Keep a manifest's signatures, this process's own if none are given. Hashes all of it.
        Raises IntegrityError if none of them is by a trusted key; DiskError."""


class NoKeys:
    """For a tracker without keys, as in tests: names are not signed, and records that were signed
    elsewhere are refused."""

    signatory = UNSIGNED

    def admits(self, publication: Publication) -> bool:
        """No key is trusted."""
        return False

    def witness(
        self, artifact: ArtifactId, manifest: bytes, signatures: tuple[Signature, ...] = ()
    ) -> None:
        """Nothing is kept."""


class Tracker:
    """Takes the announces and names of a fleet, and tells nodes of changes. `clock` gives unix
    seconds and must not jump (strew.tracker.state.clock); `rng` chooses peers. Recordings of
    transfers are kept in `files`, or in memory. `sync` is for a state that trackers share. The
    caller closes `state`, after `running` has ended."""

    def __init__(
        self,
        state: StateStore,
        keyring: Keyring,
        clock: Callable[[], float],
        rng: random.Random,
        *,
        guard: Guard | None = None,
        keys: NameKeys | None = None,
        files: RecordingFiles | None = None,
        sync: DatabaseSync | None = None,
        away_for_s: float = AWAY_FOR_S,
    ) -> None:
        self.state = state
        self._sync = sync
        self._naming = asyncio.Lock()
        self._notifying = asyncio.Lock()
        self._cut_off: CutOff | None = None
        self._long_work = LongWorkQueue()
        self.clock = clock
        self._keys = keys or NoKeys()
        self._registry = Registry(rng, self._keys.signatory)
        self.recordings = Recordings(state, files or RecordingFiles(None))
        self.followers = Followers(self.recordings.folder, clock, away_for_s)
        self.fleet = FleetView(clock, self.followers, state=state, recordings=self.recordings)
        self.feed = EventFeed()
        self.feed.mark(clock())  # a stream that breaks before the first event resumes from this id
        self.observer = Observer(self.fleet, self.feed, clock, on_change=self._note_change)
        self.takes_over = False
        """Whether names that were published at other members are kept here too."""
        self.has_lost = False
        """Whether the fleet has a name that this tracker has signed and no longer knows."""
        self.own_holdings: Callable[[], tuple[Holding, ...]] = tuple
        """Gives the holdings that the node in this process leaves out of its announces."""
        self.on_renewal: Callable[[Publication], None] = lambda record: None
        """Called with each name that has got new signatures."""
        self._gossip_read = 0, False
        """The revision up to which names were read from gossip, and `takes_over` at that time."""
        self._to_take: dict[str, None] = {}
        """Names that may have to be taken over from gossip."""
        self._not_taken: dict[str, str] = {}
        """Names of other members that could not be kept, and the reason."""
        self._changed: dict[ArtifactId, None] = {}
        """Swarms that changed since their last event, the first one first."""
        self._shared_nodes = (
            sync.nodes if sync else SharedNodes("", lambda peer, _: self.exchange.on_change(peer))
        )
        replica = Replica(self, None if sync else self._shared_nodes)
        self.exchange: RowExchange = RowExchange(self.fleet, replica, clock, self._on_heard)
        self.followers.on_absent = self.exchange.on_change
        self._isolation: Isolation | None = None
        self._leases = LeaseKeeper(state, self.feed, clock, self._on_silence)
        self._copies = OriginCopies(state.facts, clock)
        self.metrics = CollectorRegistry()
        self.gate = Gate(keyring, RequestMetrics(self.metrics), guard, fleet=self.fleet)
        self.gate.lacking = self._lacking
        self._add_gauges()

    def _add_gauges(self) -> None:
        for name, about, read in (
            ("strew_tracker_nodes", "Nodes with a valid lease", self.state.node_count),
            (
                "strew_tracker_origin_copies",
                "The most copies that an origin sent of one artifact in the last 15 minutes",
                self._copies.most,
            ),
            ("strew_tracker_event_streams", "Open event streams", lambda: len(self.feed)),
            (
                "strew_tracker_nodes_away",
                "Machines that follow names and have been away for less than the setting away-for",
                self.followers.away_count,
            ),
            (
                "strew_tracker_trackers_away",
                "Other trackers that are away, and have not been forgotten or evicted",
                self.followers.trackers_away,
            ),
            (
                "strew_tracker_database_up",
                "Whether the database that trackers share answers; 1 without one",
                lambda: self._sync is None or self._sync.is_up,
            ),
        ):
            Gauge(name, about, registry=self.metrics).set_function(read)

    def adopt(self, node: PeerId) -> None:
        """Make `node` known as the node of this process, whose announces are not limited."""
        self._registry.own = self.fleet.own = node

    def handlers(self, clients: Clients | None = None) -> dict[str, Handler]:
        """The tracker's HTTP handlers, by op of strew.security.access.routes. `clients` are for
        nodes that are known by gossip only, and for other trackers."""
        if self._sync is not None and clients is not None:
            sync = self._sync
            self._cut_off = CutOff(
                clients, lambda: sync.away_s, lambda: sync.known_others, clocks.monotonic_s
            )
        elif clients is not None:
            self._isolation = Isolation(self.fleet, self.exchange, clients, self._leases.recall)
        history = HistoryHandlers(self.fleet, self, self.gate, clients)
        return {
            "rows": self.exchange.handle,
            **FleetHandlers(self.fleet, self.observer.swarm, clients=clients).handlers(),
            **NameHandlers(self, self.gate, history, self.fleet, clients).handlers(),
            **history.handlers(),
            **ProgressHandlers(self.observer, self.feed, has_publications=True).handlers(),
            **AnnounceHandlers(self, self.gate).handlers(),
        }

    def deciding(self, handlers: Mapping[str, Handler]) -> dict[str, Handler]:
        """Wrappers of those handlers that a tracker refuses while it is cut off."""
        return self._isolation.guards(handlers) if self._isolation is not None else {}

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Leases expire and events are sent while this context lasts."""
        works: dict[str, Work] = {
            "tracker leases": self._watch_leases,
            "tracker names": self._watch_names,
            "tracker signatures": partial(
                keep_signatures, self._keys.signatory, self.clock, self.renew
            ),
            "tracker progress": self._send_progress,
        }
        if self._sync is not None:
            works["tracker sharing"] = partial(self._sync.run, self, self._address)
        if self._cut_off is not None:
            works["tracker database"] = partial(self._cut_off.watch, self.feed.end_nodes)
        if self._isolation is not None:
            works["tracker isolation"] = self._isolation.watch
        self.fleet.names()  # joins many thousands, which the first client need not wait for
        with rare_full_collections():
            async with running(works):
                try:
                    async with self.observer.running():
                        yield
                finally:
                    self.feed.close()

    def _decide(self, event: RegistryEvent) -> Decision:
        """Decide on what concerns nodes, write, and note what changed."""
        decision = self._registry.handle(event, self.state, self.clock())
        dropped = [write.peer for write in decision.writes if isinstance(write, DropNode)]
        heard_s = {peer: self._last_heard_s(peer) for peer in dropped}
        if decision.writes:
            self.state.apply(decision.writes)
        for artifact in decision.changed:
            self._changed[artifact] = None
        for write in decision.writes:
            if isinstance(write, PutNode):
                self._on_record(write.record, decision.changed)
                self._shared_nodes.on_announce(write.record)
            elif isinstance(write, DropNode):
                self._leases.resting.discard(write.peer)
                if isinstance(event, AnnounceReceived):  # else it may live on, out of reach
                    self.fleet.mark_departed(write.peer, DEPARTED_S)
                    if event.announce.follows:
                        self.followers.goodbyes[write.peer] = self.clock()
                    if write.peer == event.announce.node and event.announce.deployment:
                        self.followers.set_deployment(write.peer, event.announce.deployment)
                self.observer.on_leave(write.peer, heard_s[write.peer])
                self._shared_nodes.on_leave(write.peer)
                self.exchange.on_change(write.peer)  # a database does not carry its last report
        return decision

    def _last_heard_s(self, peer: PeerId) -> float:
        """When a node that is dropped showed that it lives for the last time."""
        now, record = self.clock(), self.state.node(peer)
        if record is None or record.lease_until_s > now:
            return now  # it says that it leaves
        return max(record.heard_s, record.lease_until_s - UNHEARD_LEASE_S if record.stream else 0.0)

    def _on_record(self, record: NodeRecord, changed: Container[ArtifactId] | None = None) -> None:
        self.observer.on_announce(record)
        self._copies.on_announce(record, changed)

    def _on_silence(self, record: NodeRecord) -> None:
        self.followers.note_silence(record)
        self._shared_nodes.on_announce(record)

    def _note_change(self, artifact: ArtifactId) -> None:
        self._changed[artifact] = None

    async def _watch_leases(self) -> None:
        while True:
            await next_beat(LEASES_EVERY_S)
            if not self.feed.wanted("swarm"):
                self._changed.clear()  # `_send_progress` sleeps
            if self.fleet.gossip is not None:
                self._leases.apply_gossip(self.fleet.gossip.members())
            while self._decide(LeasesDue()).writes:  # some at a time
                await asyncio.sleep(0)

    async def _watch_names(self) -> None:
        """Take over names from gossip and prune manifests, until cancelled. This runs apart from
        the leases, as it may wait for a database."""
        prune_due_s = clocks.monotonic_s() + PRUNE_EVERY_S
        while True:
            await self._take_over_names()
            if clocks.monotonic_s() >= prune_due_s:
                prune_due_s = clocks.monotonic_s() + PRUNE_EVERY_S
                await self._prune(self.clock())
            await asyncio.sleep(GOSSIP_EVERY_S)

    async def _prune(self, now: float) -> None:
        self._copies.forget_old()  # also if nobody reads the metrics
        try:
            for artifact in await in_thread(self.state.prune, now - UNNAMED_KEPT_S):
                _log.info("removed a manifest without a name", artifact=artifact)
        except StrewError as error:
            _log.error("cannot remove old manifests", error=str(error))

    async def _send_progress(self) -> None:
        spent_s = 0.0
        while True:
            await self.feed.until_wanted("swarm")
            await asyncio.sleep(max(PROGRESS_EVERY_S, spent_s / PROGRESS_SHARE))
            began_s = clocks.monotonic_s()
            wanted = [artifact for artifact in self._changed if self.feed.wanted("swarm", artifact)]
            self._changed = dict.fromkeys(wanted[PROGRESS_SWARMS_MAX:])
            for artifact in wanted[:PROGRESS_SWARMS_MAX]:
                try:
                    await self._send_summary(artifact)
                except Exception:  # a bug must not stop the events of other swarms
                    _log.exception("cannot send the progress of a transfer", artifact=artifact)
            spent_s = clocks.monotonic_s() - began_s

    async def _send_summary(self, artifact: ArtifactId) -> None:
        try:
            summary = await self.observer.summary(artifact)
        except NotFoundError:  # its last node has left
            summary = summary_of(artifact, 0, 0, ())
        self.feed.publish("swarm", _encoder.encode(summary), self.clock(), artifact)

    # --- announces -------------------------------------------------------------------------------

    def _lacking(self, with_database: bool) -> str:
        """As strew.api.server.gate.Gate.lacking."""
        if self._is_cut_off:
            return CUT_OFF
        is_alone = self._cut_off is not None and self._cut_off.is_alone
        if self._sync is None or self._sync.is_up or not (is_alone or with_database):
            return ""
        return "the database of the trackers does not answer"

    async def announce(self, announce: Announce, source: str, reached: str) -> tuple[Handout, bool]:
        may_ask_others = not announce.leaving and announce.node != self._registry.own
        if self._cut_off and may_ask_others and self._cut_off.sends_away(announce.node):
            raise HttpRefusal(
                503, UnavailableError.code, "database unreachable; use another tracker"
            )
        if announce.node == self._registry.own and not announce.holdings:
            announce = msgspec.structs.replace(announce, holdings=self.own_holdings())
        host = address_of(source, announce.host, reached)
        is_gone = await self._is_gone(announce, host)
        is_new = self.state.node(announce.node) is None and not announce.leaving
        stream = self.feed.stream(announce.stream)
        if stream is not None:
            stream.on_end = partial(self._stream_ended, announce.node, announce.stream)
        reply = self._decide(
            AnnounceReceived(
                announce, source, reached, is_gone, stream is not None, self.observer.announce_s
            )
        ).reply
        if isinstance(reply, Refused):
            raise refusal_of_decision(reply)
        assert isinstance(reply, Handout)
        if announce.follows and may_ask_others:
            self._on_heard()
        rests = announce.rests and not announce.leaving
        (self._leases.resting.add if rests else self._leases.resting.discard)(announce.node)
        nearby = tuple(near for near in reply.nearby if self._may_be_near(announce, near.peer))
        reply = msgspec.structs.replace(reply, nearby=nearby)
        peers, gossip = reply.peers, self.fleet.gossip
        if gossip is not None:
            peers = {
                artifact: tuple(
                    within_nat(peer, host, gossip.member, announce.zone) for peer in named
                )
                for artifact, named in peers.items()
            }
            me = gossip.member(self.fleet.own) if self.fleet.own else None
            if me and is_routable(reached) and parse_ip(reached) != parse_ip(me.host):
                reply = msgspec.structs.replace(reply, has_other_host=True)
        own, now = self.fleet.own, self.clock()
        version = self.feed.readers
        reply = msgspec.structs.replace(reply, peers=peers, node=own, date_s=now, readers=version)
        return reply, is_new

    def _may_be_near(self, announce: Announce, peer: Peer) -> bool:
        """Whether a peer may be named to an announcing node as nearby. Outside NAT, nearby machines
        may be anywhere if they have no zone, or if only one of them rests. Their link would be
        dialled after each announce, and closed again as idle."""
        if self.fleet.is_behind_nat(peer.id):
            return True
        member = self.fleet.member(peer.id)
        rests = member is not None and bool(member.sponsor)
        return rests == announce.rests and (bool(announce.zone) or not rests)

    def _stream_ended(self, node: PeerId, stream: str) -> None:
        if self._leases.on_stream_end(node, stream):
            self.observer.on_stream_end(node)

    async def _is_gone(self, announce: Announce, host: str) -> bool:
        """Whether a node that announces from a new address has left the old one: that machine
        refuses connections to its port, or it rested and cannot be made to announce. Always true
        for the node in this process."""
        if announce.node == self._registry.own:
            return True
        if self._shared_nodes.is_elsewhere(announce.node):
            return True  # it comes from another tracker, which may know it by another address
        known = self.state.node(announce.node)
        if known is None or known.peer.host == host:
            return False
        if announce.node in self._leases.resting:
            self._leases.recall(announce.node)
            await asyncio.sleep(RECALLED_WITHIN_S)
            return (self.state.node(announce.node) or known).heard_s == known.heard_s
        return await probe(known.peer.host, known.peer.port) == "refused"

    def telemetry(self, telemetry: Telemetry, source: str, reached: str) -> TelemetryWanted:
        record = self.state.node(telemetry.node)
        if record is None:
            raise NotFoundError(f"node {telemetry.node} has not announced itself here")
        host = record.peer.host
        if source != host and address_of(source, host, reached) != host:
            raise DeniedError(f"node {telemetry.node} is known at another address")
        return self.observer.on_telemetry(telemetry, record)

    # --- read tokens for nodes -------------------------------------------------------------------

    def require_tokens(self) -> None:
        """Raises DatabaseAwayError if the tokens of this tracker may be outdated."""
        if self._sync is not None and not (self._sync.is_up and self.feed.group):
            raise DatabaseAwayError("the database of the trackers does not answer")

    def tokens_changed(self) -> None:
        """As strew.tracker.postgres.sync.SyncedTracker."""
        self.gate.tokens_changed()

    def tell_of_readers(self, version: str) -> None:
        """Tell nodes the version of the shared key and the read tokens, if it has changed."""
        if version != self.feed.readers:
            self.feed.readers = version
            change = ReadersChanged(version, spread_of(self.state.node_count()))
            self.feed.publish(READERS, _encoder.encode(change), self.clock())

    # --- other trackers --------------------------------------------------------------------------

    @property
    def _is_cut_off(self) -> bool:
        return self._isolation is not None and self._isolation.is_cut_off

    def _on_heard(self) -> None:
        if self._isolation is not None:
            self._isolation.on_heard()

    @property
    def known_others(self) -> list[Address]:
        """The addresses of the other trackers, as the database has named them last."""
        return self._sync.known_others if self._sync is not None else []

    async def others(self) -> list[Address]:
        """The addresses of the other trackers, as far as the database answers."""
        if self._sync is not None:
            with contextlib.suppress(DatabaseAwayError):
                return await in_detached_thread(self._sync.others)
        return []

    def _address(self) -> Address | None:
        """Where this tracker listens; None until its own node has announced."""
        own = self.state.node(self.fleet.own) if self.fleet.own is not None else None
        return Address(own.peer.host, own.peer.port) if own is not None else None

    def joined(self, group: str) -> None:
        """As strew.tracker.postgres.sync.SyncedTracker."""
        self.feed.group = group
        self.tokens_changed()

    async def published_elsewhere(self, publication: Publication) -> None:
        """Tell nodes that another tracker has published or withdrawn a name."""
        await self._send_publication(publication)

    def announced_elsewhere(self, record: NodeRecord) -> None:
        """Take over the record of a node that announced to another tracker."""
        known = self.state.node(record.peer.id)
        self.state.apply([PutNode(record)])
        for artifact in changed_swarms(known, record):
            self._changed[artifact] = None
        self._on_record(record)

    def left_elsewhere(self, peer: PeerId, *, may_live: bool = False) -> None:
        """Drop a node of another tracker that has left. If it `may_live`, gossip decides."""
        record = self.state.node(peer)
        if record and (record.announced_here or self._shared_nodes.is_elsewhere(peer)):
            self._shared_nodes.on_leave(peer)  # it was evicted
        self.state.apply([DropNode(peer)])
        self._leases.resting.discard(peer)
        if not may_live:
            self.fleet.mark_departed(peer, DEPARTED_ELSEWHERE_S)
        self.observer.on_leave(peer)

    def revoked_elsewhere(self, token_id: str) -> None:
        """End the event streams of a token that another tracker has revoked."""
        self.gate.end_streams(token_id)

    # --- names -----------------------------------------------------------------------------------

    async def put_manifest(self, artifact: ArtifactId, raw: bytes) -> tuple[ArtifactReport, bool]:
        # in threads: hashing, parsing and writing 16 MiB would delay announces
        facts = await in_thread(_facts_from, artifact, raw, self.clock())
        is_new = await in_thread(self.state.put_manifest, facts, raw)
        return artifact_report(facts, self.state.names_of(artifact)), is_new

    async def publish(
        self, reference: str, request: PublishRequest, on_change: OnChange
    ) -> Publication:
        record, artifact = request.record, ArtifactId(request.artifact)
        if record is not None and not self._keys.admits(record):
            raise untrusted_record(reference)
        if record is None or not is_withdrawn(record):
            await self._find_manifest(artifact)
            if not request.draft:
                # before nodes hear of the name: they must get the signatures with the manifest
                await in_thread(self._witness, artifact, request.manifest_signatures)
        above = self.fleet.newest_by_gossip()

        def decide() -> Decision:
            if record is None or not is_withdrawn(record):
                self.fleet.check_pointer(reference, artifact)
            if record is not None:
                return self._decided(RecordGiven(record, above))
            if request.draft or not request.upload_s:
                return self._decided(PublishAsked(reference, artifact, request.draft, above))
            return self._dated_back(
                PublishAsked(reference, artifact, True, above), request.upload_s
            )

        published, is_new = await self._change(decide)
        if is_new:
            on_change(published)
        return published

    def _dated_back(self, event: PublishAsked, by_s: float) -> Decision:
        """Publish a draft with an earlier time of publication."""
        decision = self._decided(event)
        draft = decision.reply
        if not isinstance(draft, Publication):
            return decision
        dated = msgspec.structs.replace(draft, published_s=draft.published_s - by_s)
        signed = self._keys.signatory.sign(dated, draft.published_s)
        return self._decided(RecordGiven(signed, event.above))

    def _witness(self, artifact: ArtifactId, signatures: tuple[Signature, ...]) -> None:
        """Keep the signatures over a manifest that is here. To be called in a thread."""
        raw = self.state.manifest(artifact)
        if raw is not None:
            self._keys.witness(artifact, raw, signatures)

    async def _find_manifest(self, artifact: ArtifactId) -> None:
        """Get the manifest from a member, if it is not here: gossip knows names that were never
        published at this tracker, or that it has lost."""
        if self.fleet.gossip is None or self.state.facts(artifact) is not None:
            return
        with contextlib.suppress(NotFoundError):  # then it has to be uploaded
            await self.put_manifest(artifact, await self.fleet.gossip.manifest(artifact))

    async def withdraw(
        self,
        what: str | FleetRecord,
        on_change: OnChange | None = None,
        *,
        draft: bool = False,
        not_before_s: float = 0.0,
    ) -> Publication:
        known = self.fleet.to_withdraw(what, draft=draft) if isinstance(what, str) else what
        above = self.fleet.newest_by_gossip()
        event = WithdrawAsked(known, draft, above, not_before_s)
        withdrawn, is_new = await self._change(lambda: self._decided(event))
        if is_new and on_change is not None:
            on_change(withdrawn)
        return withdrawn

    async def withdraw_surplus(self, record: Publication, successor: Successor | None) -> None:
        """Withdraw a version that is no longer kept, unless its tag was published again meanwhile.
        Raises NotFoundError if it is withdrawn."""

        def decide() -> Decision:
            known, above = self.fleet.resolve(record.reference), self.fleet.newest_by_gossip()
            if known.version > record.version or self._is_cut_off:
                return Decision(known)
            return self._decided(WithdrawAsked(Withdrawal.of(known, successor), above=above))

        await self._change(decide)

    def _decided(self, event: PublishAsked | RecordGiven | WithdrawAsked) -> Decision:
        return self._registry.handle(event, self.state, self.clock())

    async def _change(self, decide: Callable[[], Decision]) -> tuple[Publication, bool]:
        """Give or withdraw a name, and tell nodes; False if nothing had to change. If other
        trackers change names meanwhile, `decide` is called again."""
        async with self._naming:
            while True:
                last = self.state.last_version()
                decision = decide()
                if isinstance(decision.reply, Refused):
                    raise refusal_of_decision(decision.reply)
                assert isinstance(decision.reply, Publication)
                if not decision.writes:
                    return decision.reply, False
                before = self.state.publication(decision.reply.reference)
                try:
                    names = [
                        write for write in decision.writes if isinstance(write, PutPublication)
                    ]
                    await in_thread(self.state.apply, names, last)
                    break
                except Overtaken:
                    if self._sync is not None:
                        await self._sync.pass_on(self)
        if not is_renewal(decision.reply, before):
            await self._send_publication(decision.reply)
        return decision.reply, True

    async def _take_over_names(self) -> None:
        """Take over what was withdrawn at a node, so that announce responses do not revive it. A
        tracker that has others beside it also takes over what was published there."""
        for record in self._new_by_gossip():
            known = self.state.publication(record.reference)
            is_known = known is not None and known.version >= record.version
            if not (is_known or is_withdrawn(record)) and self._is_own(record):
                self.has_lost = True
            is_needless = known is None if is_withdrawn(record) else not self.takes_over
            # with the signature of this tracker, the record of any member would end a token
            if is_known or is_needless or subject_in(Revocation, record.reference):
                del self._to_take[record.reference]
                continue
            try:
                if not is_withdrawn(record):
                    await self._find_manifest(ArtifactId(record.artifact))
                await self._change(partial(self._taken_over, record))
                del self._to_take[record.reference]
            except DatabaseAwayError:
                return  # the next round does it
            except (StrewError, HttpRefusal) as error:
                if self._not_taken.get(record.reference) != str(error):
                    self._not_taken[record.reference] = str(error)
                    _log.error("cannot take over a name", name=record.reference, reason=str(error))

    def _new_by_gossip(self) -> list[Publication]:
        """Records that came by gossip since the last call, and those that could not be taken over
        then."""
        if self.fleet.gossip is None:
            return []
        index, (revision, took_over) = self.fleet.gossip.index, self._gossip_read
        changed = index.changed_since(revision) if took_over == self.takes_over else None
        self._gossip_read = index.revision, self.takes_over
        if changed is None:
            changed = [record.reference for record in index.records()]
        records = [index.get(reference) for reference in dict.fromkeys([*self._to_take, *changed])]
        found = [record for record in records if record is not None]
        self._to_take = dict.fromkeys(record.reference for record in found)
        return found

    def _taken_over(self, record: Publication) -> Decision:
        """Keep a record as it is, with the signature of this tracker for nodes that trust it."""
        known = self.state.publication(record.reference)
        is_known = known is not None and known.version >= record.version
        if is_known or (not is_withdrawn(record) and self.state.facts(record.artifact) is None):
            return Decision(record)
        record = self._keys.signatory.countersign(record)
        return Decision(record, (PutPublication(record),))

    async def renew(self, pause_s: float = 0.0) -> None:
        """Sign again the names of this tracker that need it, with a pause after each
        RENEWED_AT_ONCE. No event is sent: nodes get the records with their next announce, or by
        gossip. Raises DiskError and DatabaseAwayError."""
        signatory, names = self._keys.signatory, self.fleet.names()
        if not (signatory.keys and names):
            return
        due = await in_thread(renewals, names, self.clock(), signatory, self._is_own)
        witnessed: set[ArtifactId] = set()
        for start in range(0, len(due), RENEWED_AT_ONCE):
            await asyncio.sleep(pause_s if start else 0.0)
            records, pace = await self._renew(due[start : start + RENEWED_AT_ONCE]), LoopTurns()
            for record in records:
                self.on_renewal(record)
                await pace.step()
            artifacts = {record.artifact for record in records} - witnessed
            witnessed |= artifacts
            await in_thread(self._witness_again, artifacts)
            if records:
                _log.info("signatures renewed", names=len(records))

    def _is_own(self, name: Publication) -> bool:
        """Whether this tracker, or one with its signing key, has published a name. Whoever has the
        fleet key can sign with the member key, so such a name counts only if it was stored here."""
        signatory = self._keys.signatory
        if name.signatures and not signatory.signed_first(name):
            return False
        stored = self.state.publication(name.reference)
        return self._has_own_key(name) or (stored is not None and rank(stored) == rank(name))

    def _has_own_key(self, name: Publication) -> bool:
        return bool(name.signatures) and name.signatures[0].key == self._keys.signatory.keys[0].id

    async def _renew(self, names: Sequence[Publication]) -> list[Publication]:
        """Sign names again, and store them. Returns the new records of those that have not changed
        meanwhile. After a restored backup, some names are known by gossip only, and stay so."""
        trusted, pace = [], LoopTurns()
        for name in names:  # the member key may no longer count
            if self._has_own_key(name) or not name.signatures or self._keys.admits(name):
                trusted.append(name)
            await pace.step()
        now, signatory = self.clock(), self._keys.signatory
        signed = await in_thread(lambda: [renewed(name, now, signatory) for name in trusted])
        async with self._naming:
            while True:
                last, index = self.state.last_version(), self.fleet.index
                records = [
                    record
                    for record in signed
                    if (known := index.named(record.reference)) and known.version < record.version
                ]
                writes = [PutPublication(r) for r in records if self.state.facts(r.artifact)]
                with contextlib.suppress(Overtaken):  # another tracker may renew the same
                    await in_thread(self.state.apply, writes, last)
                    return records

    def _witness_again(self, artifacts: Iterable[ArtifactId]) -> None:
        """Sign manifests with the current keys. To be called in a thread."""
        for artifact in artifacts:
            try:
                self._witness(artifact, ())
            except StrewError as error:  # one damaged manifest must not hold up all names
                _log.warning("cannot sign a manifest", artifact=artifact, reason=str(error))

    async def _send_publication(self, publication: Publication) -> None:
        """Tell nodes of a name, and make those that follow it members of the swarm: first the nodes
        of this tracker, so that the first that ask get peers."""
        async with self._notifying:
            nodes = self.state.node_count()
            data = _encoder.encode(PublicationEvent(publication, spread_of(nodes)))
            artifact, others = publication.artifact, list[PeerId]()
            self._changed[artifact] = None
            if not is_withdrawn(publication):
                self.observer.on_publication(artifact)
                own, others = await self._long_work.take(self._followers(publication.reference))
                await self._enrol(artifact, own)
            self.feed.publish("publication", data, self.clock())
            await self._enrol(artifact, others)
            while self.feed.is_sending:
                await asyncio.sleep(0)
        if not is_name(publication):
            _log.debug("record saved", reference=publication.reference)
            return
        _log.info(
            "withdrawn" if is_withdrawn(publication) else "published",
            reference=publication.reference,
            artifact=artifact,
            nodes=nodes,
        )

    async def followers_of(self, reference: str) -> tuple[Peer, ...]:
        """The nodes that follow a name, as many as an origin is told of; those of this tracker
        first."""
        own, others = await self._long_work.take(self._followers(reference))
        records = map(self.state.node, [*own, *others][:PEERS_MAX])
        return tuple(record.peer for record in records if record is not None)

    def _followers(self, reference: str) -> Steps[tuple[list[PeerId], list[PeerId]]]:
        """Nodes that follow a name: those of this tracker, and all others."""
        is_follower = follower_of((reference,))
        own: list[PeerId] = []
        others: list[PeerId] = []
        for number, record in enumerate(self.state.nodes()):
            if number % ENROLLED_AT_ONCE == 0:
                yield
            if is_follower(record.follows):
                (others if record.is_elsewhere else own).append(record.peer.id)
        return own, others

    async def _enrol(self, artifact: ArtifactId, peers: Sequence[PeerId]) -> None:
        """Make nodes members of a swarm, except those that know of it by now: what they announced
        counts."""
        last = self.state.last_version()
        for start in range(0, len(peers), ENROLLED_AT_ONCE):
            if start:
                await asyncio.sleep(0)
            records = map(self.state.node, peers[start : start + ENROLLED_AT_ONCE])
            unaware = tuple(record.peer.id for record in records if record and record.seen != last)
            self.state.apply([Enrol(artifact, unaware)])


def _facts_from(artifact: ArtifactId, raw: bytes, now: float) -> ArtifactFacts:
    """Check a manifest against its id and its rules. Raises IntegrityError or UsageError."""
    if artifact_id_of(raw) != artifact:
        raise IntegrityError(f"the uploaded bytes are not the manifest of {artifact}")
    manifest = Manifest.parse(raw)
    require_final(manifest)
    return ArtifactFacts.from_manifest(manifest, now)
