"""Runs the state machine of each artifact (strew.lifecycle), and carries out its actions.

Events are handled one at a time and without `await`, so nothing can come between a decision and its
effect. Work that takes time is a task, and its result is the next event.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import Callable, Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Protocol

from msgspec import Struct, field

from strew.agent.artifacts.running.holds import HoldHandle, Place, Wish
from strew.agent.artifacts.running.http_readers import HttpReaders
from strew.agent.artifacts.running.targets import Followed, GivenPath
from strew.agent.artifacts.running.transfer import STAGES, Transfer, set_result
from strew.api.client.arriving import Arriving
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import PEERS_MAX, Peer
from strew.errors import STOPPING, DiskError, NotFoundError, StrewError, UnavailableError
from strew.lifecycle.holds import WEAK_KINDS, Demand, Hold, HoldKind, HostPort, Inside
from strew.lifecycle.life import Life
from strew.lifecycle.messages import (
    Abandoned,
    Begin,
    CancelWork,
    ChangeSwarm,
    Chunks,
    CloseSwarm,
    CopyFound,
    CopyLost,
    Deadline,
    DeletionWanted,
    DemandChanged,
    Filled,
    Finish,
    HoldsRevoked,
    HoldTaken,
    LifeAction,
    LifeEvent,
    NoticeGiven,
    OpenSwarm,
    Outcome,
    Serving,
    StateEntered,
    Terms,
    TransferBegan,
    TransferEnded,
    WishEnded,
    Work,
    WorkDone,
    WorkFailed,
    WorkResult,
    WriteFailed,
)
from strew.lifecycle.states import IN_SWARM, LifeState
from strew.logs import Logger
from strew.protocol.publication import Publication
from strew.security.trust.notice import Notice
from strew.store.disk import DiskStore
from strew.store.values import StoredArtifact
from strew.tasks import Tasks

_UNOWNED = (HoldKind.UPLOAD, HoldKind.REQUEST, *WEAK_KINDS)
"""The kinds of wishes that have no single owner. A repeated wish joins the one that is there, and
whoever releases it ends it for all."""

_MAKING_ROOM = (LifeState.BEGINNING, LifeState.CLEARING, LifeState.SETTLING)
"""The states in which a download may have artifacts deleted for their space."""

_log = Logger(__name__)


class DeletionOrder(Struct):
    """An order to delete an artifact, which the store listed as `stored` at `seen_s`."""

    stored: StoredArtifact
    seen_s: float
    why: str
    downloaders: tuple[HoldKind, ...] = ()
    """The kinds of downloaders that hold an installed version. For them it is hidden instead of
    deleted."""
    is_done: bool = False


class Owned(Struct, eq=False):
    """An artifact that has a state machine, with all that the runner keeps for it."""

    artifact: ArtifactId
    life: Life
    manifest: Manifest | None = None
    transfer: Transfer | None = None
    """The running transfer, or the last one."""
    wishes: dict[Hold, Wish] = field(default_factory=dict)
    work: asyncio.Task[WorkResult] | None = None
    deletion: DeletionOrder | None = None
    """The order by which the artifact is being deleted; None if only the data of a download is
    deleted."""
    rank: int = 0
    """The rank of the wish for which its copy was last opened."""
    timer: asyncio.TimerHandle | None = None
    carried: dict[str, int] = field(default_factory=dict)
    """The counters of the transfer's last swarm, from which its next one goes on."""
    counted: dict[str, int] = field(default_factory=dict)
    """What the swarm had counted before the transfer began."""


class Clock(Protocol):
    """Gives the time of the event loop: strew.agent.driver."""

    def now(self) -> float: ...


class ChunkExchange(Protocol):
    """Moves the chunks of the artifacts that are opened in it: the module `swarms`. It
    calls `Artifacts.on_filled` when an artifact has got its last chunk."""

    def __contains__(self, artifact: ArtifactId) -> bool: ...

    def open(
        self, manifest: Manifest, have: Bitfield, terms: Terms, counters: dict[str, int]
    ) -> None: ...

    def change(self, artifact: ArtifactId, before: Terms, terms: Terms) -> None: ...

    def close(self, artifact: ArtifactId, *, is_void: bool = False) -> None: ...

    def offer(self, artifact: ArtifactId, have: Bitfield) -> None: ...

    def name_peers(self, artifact: ArtifactId, peers: tuple[Peer, ...]) -> None: ...

    def has_all(self, artifact: ArtifactId) -> bool: ...

    def counters(self, artifact: ArtifactId) -> dict[str, int]: ...


class Worker(Protocol):
    """Does the work of the state machines: strew.agent.artifacts.downloads.steps."""

    async def run(self, owned: Owned, work: Work) -> WorkResult:
        """Do one piece of work. Raises StrewError."""


class Reporter(Protocol):
    """Is told of the course of transfers: strew.agent.artifacts.downloads.reports."""

    def began(self, transfer: Transfer) -> None: ...

    def changed_demand(self, transfer: Transfer, *, was_quiet: bool) -> None: ...

    def changed_stage(self, transfer: Transfer) -> None: ...

    def has_all_chunks(self, transfer: Transfer) -> None: ...

    def ended(self, transfer: Transfer) -> None: ...

    def found(self, transfer: Transfer) -> None: ...


class Artifacts:
    """All artifacts that are held, downloaded or served. Call `connect` before any other method."""

    def __init__(self, driver: Clock, store: DiskStore, swarms: ChunkExchange) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self.transfers: dict[ArtifactId, Transfer] = {}
        """The running transfers, and the last of each artifact that was not quiet."""
        self.running: dict[ArtifactId, Transfer] = {}
        self.held: set[ArtifactId] = set()
        """The artifacts that have a hold."""
        self.on_unheld: Callable[[ArtifactId], None] = lambda artifact: None
        """Called when the last hold on an artifact has ended."""
        self.readers = HttpReaders(driver.now)
        """The artifacts that programs hold over HTTP."""
        self._owned: dict[ArtifactId, Owned] = {}
        self._leaving: set[Owned] = set()
        """The artifacts for whose cancelled download the store is still at work."""
        self._events: deque[tuple[ArtifactId, LifeEvent]] = deque()
        self._tasks = Tasks()
        self._is_closed = False

    def connect(
        self,
        worker: Worker,
        reporter: Reporter,
        linked: Callable[[ArtifactId], frozenset[HostPort]],
    ) -> None:
        """Give the runner the parts that use it in turn. `linked` gives the addresses of the peers
        in a swarm."""
        self._worker, self._reporter, self.linked = worker, reporter, linked

    async def aclose(self) -> None:
        """Stop all transfers and wait for their threads. Their data stays, to be resumed."""
        self._is_closed = True
        for owned in self._owned.values():
            if owned.timer is not None:
                owned.timer.cancel()
            if owned.artifact in self.running:
                self._end_transfer(owned, "stopped", None)
            for hold in list(owned.wishes):
                self._end_wish(owned, WishEnded(hold, "stopped"))
        await self._tasks.aclose()

    # --- holds -----------------------------------------------------------------------------------

    def hold(self, artifact: ArtifactId, kind: HoldKind = HoldKind.PROGRAM) -> HoldHandle:
        """Keep an artifact from now on. To learn whether the store has it, use `secure`."""
        handle = HoldHandle(artifact, Hold(kind), self.tell)
        self.tell(artifact, HoldTaken(handle.hold))
        return handle

    async def secure(self, artifact: ArtifactId) -> HoldHandle:
        """Hold an artifact, and wait for the end of a deletion that began earlier. Whatever the
        store then has of it stays until the hold is released."""
        with contextlib.ExitStack() as unless_secured:
            handle = unless_secured.enter_context(self.hold(artifact))
            await self.until_deleted(artifact)
            unless_secured.pop_all()
        return handle

    def want(
        self,
        artifact: ArtifactId,
        kind: HoldKind,
        place: Place = Inside.STORE,
        *,
        manifest: Manifest | bytes = b"",
        sources: tuple[HostPort, ...] = (),
        only_sources: bool = False,
        holder: HostPort | None = None,
        notice: Notice | None = None,
        converts: Wish | None = None,
    ) -> Wish:
        """Have an artifact downloaded to a place. If it is being downloaded already, the wish joins
        that download and adds its `sources`.

        `holder` is asked for the manifest before any tracker. `converts` is a wish for a
        provisional artifact of the same content: its download ends, and this one takes its data.
        Raises UnavailableError if the process is stopping.
        """
        if self._is_closed:
            raise UnavailableError(STOPPING, hint="try again")
        owned = self._own(artifact)
        for known in owned.wishes if kind in _UNOWNED else ():
            if (known.kind, known.sources, known.only_sources) == (kind, sources, only_sources):
                return owned.wishes[known]
        hold = Hold(
            kind,
            _key_of(place),
            sources,
            only_sources,
            notice,
            has_manifest=bool(manifest),
            converts=converts is not None,
        )
        wish = owned.wishes[hold] = Wish(artifact, hold, self.tell, place, manifest, holder)
        if converts is not None:
            wish.provisional = converts.transfer
            wish.conversion = self.hold(converts.artifact, HoldKind.CONVERSION)
        if artifact in self.running:
            self._attach(wish, self.running[artifact])
        self.tell(artifact, HoldTaken(hold))
        return wish

    def convert(
        self, provisional: Wish, final: ArtifactId, manifest: Manifest | bytes = b""
    ) -> Wish:
        """Go on with a wish for a provisional artifact in its final one, with the same place,
        sources and peers."""
        hold = provisional.hold
        wish = self.want(
            final,
            hold.kind,
            provisional.place,
            manifest=manifest,
            sources=hold.sources,
            only_sources=hold.only_sources,
            converts=provisional,
        )
        self.name_peers(wish.transfer, provisional.transfer.peers)
        return wish

    def receive(self, manifest: Manifest, publisher: HostPort) -> Wish:
        """Download an artifact from the process that publishes it, and become its origin. It takes
        over the provisional upload of the same files from that machine. A publisher with port 0
        sends its chunks in requests."""
        provisional = (
            wish
            for transfer in self.running.values()
            if transfer.manifest is not None and transfer.is_provisional
            for wish in self._owned[transfer.artifact].wishes.values()
            if wish.hold.kind is HoldKind.UPLOAD and publisher[0] in dict(wish.hold.sources)
            if (transfer.manifest.name, transfer.manifest.size_bytes)
            == (manifest.name, manifest.size_bytes)
        )
        return self.want(
            manifest.id,
            HoldKind.UPLOAD,
            manifest=manifest,
            sources=(publisher,) if publisher[1] else (),
            only_sources=True,
            converts=None if manifest.is_provisional else next(provisional, None),
        )

    def revoke(self, artifact: ArtifactId, kinds: Iterable[HoldKind]) -> None:
        """End all holds of these kinds against their holders' will."""
        self.tell(artifact, HoldsRevoked(frozenset(kinds)))

    def abandon(self, artifact: ArtifactId) -> None:
        """Delete what an earlier download has left of an artifact, unless it is wanted again."""
        self.tell(artifact, Abandoned())

    # --- swarms ----------------------------------------------------------------------------------

    def serve(self, manifest: Manifest, *, origin: bool, listed: bool = True) -> None:
        """Offer peers an artifact of which the store has an intact complete copy, or which it
        serves from a source that is still being read."""
        self._own(manifest.id).manifest = manifest
        self.tell(manifest.id, CopyFound(Serving(listed, origin)))

    def stop_serving(self, artifact: ArtifactId, seen_s: float = math.inf) -> None:
        """Stop serving a complete copy that was gone, damaged or unused at `seen_s`. A newer copy
        is not affected."""
        self.tell(artifact, CopyLost(seen_s))

    def give_notice(self, artifact: ArtifactId, notice: Notice | None) -> None:
        """As the origin, send out what is still arriving to the machines that accept this notice.
        None says that the name has come."""
        if artifact in self._owned:
            self.tell(artifact, NoticeGiven(notice))

    def name_peers(self, transfer: Transfer, peers: Iterable[Peer]) -> None:
        """Tell a transfer of machines that take part in it, or are about to. An origin plans with
        them."""
        named = tuple(peers)
        by_id = {peer.id: peer for peer in (*transfer.peers, *named)}
        transfer.peers = tuple(by_id.values())[:PEERS_MAX]
        self._swarms.name_peers(transfer.artifact, named)

    def on_filled(self, artifact: ArtifactId) -> None:
        """Tell the state machine of an artifact that its swarm has all chunks."""
        self.tell(artifact, Filled())

    def on_write_failed(self, artifact: ArtifactId, error: DiskError) -> None:
        """Tell the state machine of an artifact that a received chunk could not be written."""
        self.tell(artifact, WriteFailed(error))

    # --- deleting --------------------------------------------------------------------------------

    def is_weakly_held(self, artifact: ArtifactId) -> bool:
        """Whether an artifact has holds, all of which give way to a deletion. One whose download
        may be making room does not count, because it would delete itself."""
        owned = self._owned.get(artifact)
        if owned is None or not owned.life.holds or owned.life.state in _MAKING_ROOM:
            return False
        return all(hold.kind in WEAK_KINDS for hold in owned.life.holds)

    def delete(self, deletion: DeletionOrder, standing: Collection[HoldKind]) -> None:
        """Begin to delete an artifact, unless it is held or has changed since it was listed.
        `standing` are the holds of its names, peers and readers."""
        owned = self._own(deletion.stored.artifact)
        if not _is_deleting(owned):
            owned.deletion = deletion
            keeps_serving = bool(deletion.downloaders)
            wanted = DeletionWanted(deletion.seen_s, frozenset(standing), keeps_serving)
            self.tell(owned.artifact, wanted)
            if not _is_deleting(owned):
                owned.deletion = None

    async def until_deleted(self, artifact: ArtifactId) -> None:
        """Wait for the end of an artifact's deletion, if one is under way."""
        owned = self._owned.get(artifact)
        while owned is not None and _is_deleting(owned) and owned.work is not None:
            await asyncio.wait({owned.work})

    def is_leaving(self, rank: int = 0) -> bool:
        """Whether the store still works for a cancelled download of at least this rank."""
        return any(owned.rank >= rank for owned in self._leaving)

    async def until_left(self, rank: int = 0, artifact: ArtifactId | None = None) -> None:
        """Wait until the store no longer works for these downloads, nor for one of `artifact`."""
        for owned in [o for o in self._leaving if o.rank >= rank or o.artifact == artifact]:
            await self._until_left(owned)

    async def end_weak_holds(self, artifact: ArtifactId) -> None:
        """End the download of an artifact that is only weakly held, so that it can be deleted."""
        if self.is_weakly_held(artifact):
            owned = self._owned[artifact]
            self.revoke(artifact, WEAK_KINDS)
            await self._until_left(owned)

    async def _until_left(self, owned: Owned) -> None:
        while owned in self._leaving and owned.work is not None:
            await asyncio.wait({owned.work})

    # --- transfers -------------------------------------------------------------------------------

    async def manifest(self, artifact: ArtifactId, within_s: float) -> bytes:
        """The exact bytes of the manifest of a transfer. Raises NotFoundError if there is no
        transfer, or if its manifest does not come in time."""
        transfer = self.transfers.get(artifact)
        if transfer is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(within_s):
                    await transfer.located.wait()
            if transfer.manifest is not None:
                return transfer.manifest.raw
        raise NotFoundError(f"no manifest of {artifact} is kept here")

    def arriving(self, artifact: ArtifactId) -> Arriving | None:
        """The manifest of a running transfer while it is on its way."""
        transfer = self.running.get(artifact)
        return transfer.arriving if transfer is not None else None

    def report_found(self, publication: Publication, manifest: Manifest, path: Path) -> None:
        """Report a finished transfer for an artifact that is in place, but that no transfer has
        reported."""
        lead, now = Hold(HoldKind.NAME, path), self._driver.now()
        demand = Demand(lead, frozenset({lead.kind}), (), only_sources=False, listed=True)
        transfer = Transfer(manifest.id, demand, now, path=path)
        transfer.reference, transfer.version = publication.reference, publication.version
        transfer.locate(manifest)
        transfer.end("done", None, now)
        self.transfers[manifest.id] = transfer
        self._reporter.found(transfer)

    # --- events ----------------------------------------------------------------------------------

    def tell(self, artifact: ArtifactId, event: LifeEvent) -> None:
        """Pass an event to an artifact's machine, and carry out its actions. Events that these
        cause are handled afterwards."""
        if self._is_closed:
            return
        self._events.append((artifact, event))
        if len(self._events) > 1:
            return
        while self._events:
            try:
                self._handle(*self._events[0])
            except Exception:  # a bug: the events of other artifacts must be handled all the same
                _log.exception("internal error", artifact=self._events[0][0])
            self._events.popleft()

    def _own(self, artifact: ArtifactId) -> Owned:
        owned = self._owned.get(artifact)
        if owned is None:
            owned = self._owned[artifact] = Owned(artifact, Life(artifact))
        return owned

    def _handle(self, artifact: ArtifactId, event: LifeEvent) -> None:
        owned = self._own(artifact)
        life = owned.life
        for action in life.handle(event, self._driver.now()):
            self._carry_out(owned, action)
        if artifact in self.held and not life.holds:
            self.on_unheld(artifact)
        (self.held.add if life.holds else self.held.discard)(artifact)
        is_discarding = _is_deleting(owned) and not owned.deletion
        is_leaving = life.state is LifeState.STOPPING or is_discarding
        (self._leaving.add if is_leaving else self._leaving.discard)(owned)
        self._arm(owned)
        if life.is_over and not owned.wishes:
            del self._owned[artifact]

    def _arm(self, owned: Owned) -> None:
        due_s, timer = owned.life.deadline(), owned.timer
        if timer is not None and timer.when() != due_s:
            timer.cancel()
            owned.timer = None
        if due_s is not None and owned.timer is None:
            owned.timer = asyncio.get_running_loop().call_at(due_s, self._on_deadline, owned)

    def _on_deadline(self, owned: Owned) -> None:
        assert owned.transfer is not None
        owned.timer = None
        self.tell(owned.artifact, Deadline(owned.transfer.progress_s, self.linked(owned.artifact)))

    # --- actions ---------------------------------------------------------------------------------

    def _carry_out(self, owned: Owned, action: LifeAction) -> None:
        match action:
            case OpenSwarm(terms):
                self._open(owned, terms)
            case ChangeSwarm(before, terms):
                has_reused = before.chunks is Chunks.NONE and terms.chunks is not Chunks.NONE
                if has_reused:  # first, or a new source would be asked for these chunks
                    self._swarms.offer(owned.artifact, self._chunks(owned, terms))
                self._swarms.change(owned.artifact, before, terms)
                if has_reused:
                    self._on_joined(owned)
            case CloseSwarm(is_void):
                self._carry(owned)
                self._swarms.close(owned.artifact, is_void=is_void)
            case TransferBegan(demand):
                self._begin_transfer(owned, demand)
            case DemandChanged(demand):
                transfer = self.running[owned.artifact]
                was_quiet = transfer.is_quiet
                self._apply(owned, transfer, demand)
                self._reporter.changed_demand(transfer, was_quiet=was_quiet)
            case StateEntered(state, error):
                self._enter(owned, state, error)
            case TransferEnded(outcome, error):
                self._end_transfer(owned, outcome, error)
            case WishEnded():
                self._end_wish(owned, action)
            case CancelWork():
                assert owned.work is not None
                owned.work.cancel()
            case _:
                self._start(owned, action)

    def _start(self, owned: Owned, work: Work) -> None:
        if isinstance(work, Begin):
            owned.rank = work.lead.rank
        elif isinstance(work, Finish):
            self._count(owned)
        owned.work = self._tasks.start(self._work(owned, work), name=type(work).__name__)
        owned.work.add_done_callback(partial(self._on_worked, owned))

    async def _work(self, owned: Owned, work: Work) -> WorkResult:
        try:
            return await self._worker.run(owned, work)
        except StrewError as error:
            return WorkFailed(error)
        except Exception as error:  # a bug: the wishes must end all the same
            _log.error("transfer failed: internal error", artifact=owned.artifact, exc_info=True)
            message = f"transfer of {owned.artifact} failed with an internal error: {error!r}"
            return WorkFailed(StrewError(message))

    def _on_worked(self, owned: Owned, task: asyncio.Task[WorkResult]) -> None:
        owned.work = owned.deletion = None
        self.tell(owned.artifact, WorkDone() if task.cancelled() else task.result())

    def _open(self, owned: Owned, terms: Terms) -> None:
        assert owned.manifest is not None
        is_download = owned.life.state in IN_SWARM
        is_for_transfer = is_download or terms.chunks is Chunks.NONE
        if is_for_transfer:
            self._carry(owned)
        counters = owned.carried if is_for_transfer else {}
        self._swarms.open(owned.manifest, self._chunks(owned, terms), terms, counters)
        transfer = self.running.get(owned.artifact)
        if transfer is not None and is_for_transfer:
            self._swarms.name_peers(owned.artifact, transfer.peers)
        if is_download:
            self._on_joined(owned)

    def _chunks(self, owned: Owned, terms: Terms) -> Bitfield:
        assert owned.manifest is not None
        count = owned.manifest.chunk_count
        is_growing_source = owned.manifest.is_provisional and owned.life.serving is not None
        if terms.chunks is not Chunks.STORED and not is_growing_source:
            return Bitfield.full(count) if terms.chunks is Chunks.ALL else Bitfield(count)
        try:
            have = self._store.bitfield(owned.artifact)
        except StrewError as error:  # the next attempt opens the copy anew
            self.tell(owned.artifact, WriteFailed(error))
            return Bitfield(count)
        if have.complete:  # a swarm that is opened with all chunks never says that it is filled
            self.on_filled(owned.artifact)
        return have

    def _on_joined(self, owned: Owned) -> None:
        if self._swarms.has_all(owned.artifact):
            self._reporter.has_all_chunks(self.running[owned.artifact])

    def _carry(self, owned: Owned) -> None:
        """Keep the counters of a swarm that is about to be left, for the transfer's next swarm."""
        if owned.artifact in self.running and owned.artifact in self._swarms:
            owned.carried = self._swarms.counters(owned.artifact)

    def count(self, transfer: Transfer) -> None:
        """Bring the counts of bytes in a transfer up to date."""
        if transfer.state is LifeState.FILLING and self.running.get(transfer.artifact) is transfer:
            self._count(self._owned[transfer.artifact])

    def _count(self, owned: Owned) -> None:
        """Record in the transfer what its swarms have received."""
        transfer = self.running[owned.artifact]
        counters = self._swarms.counters(owned.artifact) or owned.carried
        transfer.fetched_bytes, transfer.fetched_origin_bytes, transfer.saved_bytes = (
            max(0, counters.get(key, 0) - owned.counted.get(key, 0))
            for key in ("received_bytes", "received_origin_bytes", "received_saved_bytes")
        )
        transfer.fetched_bytes += transfer.posted_bytes

    def carry_over(self, provisional: ArtifactId, final: Owned) -> None:
        """Carry the counters of a provisional artifact's swarm over to its final artifact."""
        final.carried = self._swarms.counters(provisional) or final.carried

    def _begin_transfer(self, owned: Owned, demand: Demand) -> None:
        now = self._driver.now()
        transfer = owned.transfer = Transfer(owned.artifact, demand, now)
        self.transfers[owned.artifact] = self.running[owned.artifact] = transfer
        owned.carried, owned.counted = {}, self._swarms.counters(owned.artifact)
        for wish in owned.wishes.values():
            self._attach(wish, transfer)
        self._apply(owned, transfer, demand)
        transfer.enter("locating", transfer.started_s)
        self._reporter.began(transfer)

    def _attach(self, wish: Wish, transfer: Transfer) -> None:
        wish.transfer = transfer
        transfer.holder = wish.holder or transfer.holder
        if isinstance(wish.manifest, Manifest):  # a provisional one must stay the same object
            transfer.locate(self._own(wish.artifact).manifest or transfer.manifest or wish.manifest)
        if wish.provisional is not None:
            transfer.started_s = min(transfer.started_s, wish.provisional.started_s)
            wish.provisional.successor = transfer
            wish.provisional.wake()

    def _apply(self, owned: Owned, transfer: Transfer, demand: Demand) -> None:
        place = owned.wishes[demand.lead].place
        transfer.demand = demand
        transfer.followed = place if isinstance(place, Followed) else None
        transfer.reference, transfer.version = "", 0
        if isinstance(place, Followed) and not demand.is_early:
            transfer.reference = place.publication.reference
            transfer.version = place.publication.version
        transfer.wake()

    def _enter(self, owned: Owned, state: LifeState, error: StrewError | None) -> None:
        transfer, now = self.running[owned.artifact], self._driver.now()
        transfer.state = state
        if state in (LifeState.FILLING, LifeState.PAUSED):
            transfer.error, transfer.progress_s = error, now
        stage = STAGES.get(state, transfer.stage)
        if stage != transfer.stage:
            transfer.enter(stage, now)
            self._reporter.changed_stage(transfer)
        if state is LifeState.FILLING:
            self._on_joined(owned)
        transfer.wake()

    def _end_transfer(self, owned: Owned, outcome: Outcome, error: StrewError | None) -> None:
        if outcome != "done":
            self._count(owned)
        transfer = self.running.pop(owned.artifact)
        if transfer.demand.is_early and outcome == "failed":
            outcome = "stopped"  # the machine waits for the name instead
        transfer.end(outcome, _error_of(owned, outcome, error), self._driver.now())
        if transfer.is_quiet:
            del self.transfers[owned.artifact]
        self._reporter.ended(transfer)

    def _end_wish(self, owned: Owned, ended: WishEnded) -> None:
        wish = owned.wishes.pop(ended.hold)
        wish.manifest = b""
        set_result(wish.finished, wish.transfer.path, _error_of(owned, ended.outcome, ended.error))
        wish.transfer.wake()
        wish.end_conversion()


def _is_deleting(owned: Owned) -> bool:
    return owned.life.state is LifeState.DELETING


def _key_of(place: Place) -> Inside | Path:
    """What the state machine compares of a place."""
    if isinstance(place, GivenPath):
        return place.path
    return place.folder if isinstance(place, Followed) else place


def _error_of(owned: Owned, outcome: Outcome, error: StrewError | None) -> StrewError | None:
    if outcome == "stopped" and error is None:
        return NotFoundError(f"transfer of {owned.artifact} was stopped")
    return error
