"""The owner of one artifact: it alone decides to download, serve or delete it.

An event only records a fact. Two rules then derive all actions from the facts, so the order in
which events come cannot matter to them:

- `_step` chooses the next work from the state and the wishes.
- `_terms` says which swarm there should be, and `_adjust_swarm` makes it so.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable

from msgspec import Struct, field

from strew.errors import NoRoomError, StrewError, UnavailableError
from strew.lifecycle.holds import FILLING_KINDS, WISHES, Demand, Hold, HoldKind, HostPort, Inside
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
    Delete,
    DeletionWanted,
    DemandChanged,
    Filled,
    Finish,
    Flush,
    HoldReleased,
    HoldsRevoked,
    HoldTaken,
    LifeAction,
    LifeEvent,
    Locate,
    Located,
    MakeRoom,
    NoticeGiven,
    OpenSwarm,
    Outcome,
    Pinned,
    Prepared,
    Reuse,
    RoomMade,
    Serving,
    SetAside,
    Settle,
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
from strew.lifecycle.states import IN_SWARM, TRANSITIONS, WORKING, LifeState
from strew.security.trust.notice import Notice

DISK_RETRY_S = 4.0
"""Interval of retries while a disk is full or failing (promise: resumes within 10 s)."""

PUBLISHER_GONE_S = 40.0
"""An upload whose publisher is not connected ends after this time. Lower: a short network failure
ends it; it must exceed the time for which `strew push` waits for the first chunk to be
requested."""

IDLE_S = 120.0
"""An early or cached download ends after this time without a chunk, its name or its conversion.
Lower: more machines wait for the name if an origin reuses or flushes for long; higher: a push that
was given up counts as a running download for longer."""

CHECK_EVERY_S = 2.0
"""How often both timeouts are checked."""


class _Download(Struct):
    """What is known about the running transfer."""

    demand: Demand
    located: Located | None = None
    place: Hashable | None = None
    """Where the store has opened the copy."""
    begin: Begin | None = None
    """The last `Begin`. None if the store has changed since, so that it must be repeated."""
    is_whole: bool = False
    converted: set[Hold] = field(default_factory=set)
    """The wishes whose provisional files were taken over."""
    unbound: set[Hold] = field(default_factory=set)
    """The notices whose publisher on this machine has left, so that they need other peers."""
    working_for: tuple[Hold, ...] = ()
    """The wishes that the last work was begun for. Its error does not end later ones."""
    error: StrewError | None = None
    """The error of the disk for which room is being made."""
    has_paused: bool = False

    @property
    def is_provisional(self) -> bool:
        return self.located is not None and self.located.is_provisional


class Life:
    """The state machine of one artifact. `handle` returns the actions for an event, and the caller
    sends `Deadline` at the time that `deadline` names."""

    def __init__(self, artifact: str) -> None:
        self.artifact = artifact
        self.state = LifeState.IDLE
        self.holds: set[Hold] = set()
        self.wishes: dict[Hold, float] = {}
        """The holds that wait for the download, each with the time from which its timeout runs."""
        self.serving: Serving | None = None
        """Set while the store has an intact complete copy that is offered to peers."""
        self.swarm: Terms | None = None
        """The terms of the open swarm."""
        self._download: _Download | None = None
        self._notice: Notice | None = None
        """The notice that this process gives as the origin."""
        self._is_abandoned = False
        """Whether the incomplete data is to be deleted as soon as nothing holds it."""
        self._is_stopped = False
        """Whether the incomplete data is to be set aside as soon as nothing holds it, unless it is
        deleted."""
        self._changed_s = -math.inf
        """When the copy in the store last changed. What was read from the store before is stale."""
        self._due_s = 0.0
        self._now = 0.0
        self._is_void = False
        """During one event: a swarm that closes tells its peers that no name will come."""
        self._out: list[LifeAction] = []

    @property
    def is_over(self) -> bool:
        """Whether there is nothing to remember, so that a new `Life` would act the same."""
        return self.state is LifeState.IDLE and not self.holds and self.serving is None

    def deadline(self) -> float | None:
        """When the machine wants a `Deadline` event."""
        if self.state is LifeState.PAUSED:
            return self._due_s
        if self.state in (LifeState.FILLING, LifeState.WAITING):
            may_end = any(w.kind is HoldKind.UPLOAD or self._gives_up(w) for w in self.wishes)
            return self._due_s if may_end else None
        return None

    def handle(self, event: LifeEvent, now: float) -> list[LifeAction]:
        """Apply one event."""
        self._out, self._now, self._is_void = [], now, False
        if isinstance(event, WorkResult):
            self._on_result(event)
        else:
            self._on_event(event)
        while self._step():
            pass
        self._adjust_swarm()
        return self._out

    # --- facts -----------------------------------------------------------------------------------

    def _on_event(self, event: LifeEvent) -> None:
        match event:
            case HoldTaken(hold):
                self._take(hold)
            case HoldReleased(hold, is_void):
                self._is_void = is_void
                self._end_holds([hold])
            case HoldsRevoked(kinds):
                self._end_holds([hold for hold in self.holds if hold.kind in kinds])
            case NoticeGiven(notice):
                self._notice = notice
            case CopyFound(serving):
                self._on_found(serving)
            case CopyLost(seen_s) if seen_s > self._changed_s:
                self.serving = None
            case DeletionWanted(seen_s, standing, keeps_serving):
                is_free = self.state is LifeState.IDLE and not (self.holds or standing)
                if is_free and seen_s > self._changed_s:
                    self.serving = self.serving if keeps_serving else None
                    self._work(LifeState.DELETING, Delete(only_incomplete=False))
            case Abandoned() if not self.wishes:
                self._is_abandoned = True
            case Filled() if self.state is LifeState.FILLING:
                assert self._download is not None and self.swarm is not None
                self._download.is_whole = True
                self.swarm = self.swarm._replace(chunks=Chunks.ALL)
            case WriteFailed(error) if self.state is LifeState.FILLING:
                assert self._download is not None
                self._download.working_for = tuple(self.wishes)
                self._on_failure(WorkFailed(error, is_passing=True))
            case Deadline(progress_s, linked) if self.deadline() is not None:
                self._on_deadline(progress_s, linked)
            case Pinned() if self.serving is not None:
                self.serving = Serving(origin=True)

    def _take(self, hold: Hold) -> None:
        self.holds.add(hold)
        if hold.kind in WISHES:
            self.wishes[hold] = self._now
            self._is_abandoned = self._is_stopped = False
            if hold.has_manifest:
                self._end_search()

    def _end_search(self) -> None:
        """Stop looking for the manifest in the fleet, because it is here now."""
        if self.state is LifeState.LOCATING:
            assert self._download is not None
            if not any(wish.has_manifest for wish in self._download.working_for):
                self._interrupt()

    def _on_found(self, serving: Serving) -> None:
        if self.state is LifeState.DELETING and self.serving is None:
            return  # its result says what remains
        before = self.serving
        if before is None or serving.listed > before.listed:
            self.serving = serving
        elif serving.listed == before.listed:
            self.serving = before._replace(origin=before.origin or serving.origin)
        self._changed_s = self._now
        if self._download is not None and not self._download.is_whole:
            self._download.begin = None
            self._end_search()

    def _on_deadline(self, progress_s: float, linked: frozenset[HostPort]) -> None:
        assert self._download is not None
        if self.state is LifeState.PAUSED:
            self._enter(LifeState.IDLE)
            return
        self._due_s = self._now + CHECK_EVERY_S
        for wish, since_s in list(self.wishes.items()):
            is_linked = not linked.isdisjoint(wish.sources)
            if wish.kind is HoldKind.UPLOAD:
                if is_linked:
                    self.wishes[wish] = self._now
                elif self._now - since_s > PUBLISHER_GONE_S:
                    hint = "push it again to resume"
                    self._end_holds([wish], UnavailableError("the publisher is gone", hint=hint))
            elif self._gives_up(wish) and self._now - max(since_s, progress_s) > IDLE_S:
                message = f"nothing of {self.artifact} has come for {IDLE_S:.0f} s"
                self._end_holds([wish], UnavailableError(message, hint="try again"))
            elif wish.kind is HoldKind.NOTICE and self.state is LifeState.FILLING and not is_linked:
                self._download.unbound.add(wish)

    def _gives_up(self, wish: Hold) -> bool:
        """Whether a wish ends when no chunk comes. A command and a reader decide that for
        themselves, and a name waits for its peers for ever."""
        assert self._download is not None
        if wish.kind is HoldKind.PATH or HoldKind.READING in self._download.demand.kinds:
            return False
        return wish.kind in (HoldKind.NOTICE, HoldKind.CACHE) or self._download.is_provisional

    # --- results of work -------------------------------------------------------------------------

    def _on_result(self, result: WorkResult) -> None:
        state, download = self.state, self._download
        assert state in WORKING, (state, result)
        if state in (LifeState.STOPPING, LifeState.DELETING):
            self._enter(LifeState.IDLE)
            self._changed_s = self._now
            if isinstance(result, WorkDone) and result.remains is not None:
                self._on_found(result.remains)
            return
        assert download is not None
        match result:
            case WorkFailed():
                self._on_failure(result)
            case Located():
                download.located = result
                self._enter(LifeState.IDLE)
            case Prepared(is_whole):
                self._on_prepared(download, is_whole=is_whole)
            case RoomMade(is_enough):
                assert download.error is not None
                self._enter(LifeState.IDLE)
                if not is_enough:
                    self._pause(download.error)
            case _ if state is LifeState.FLUSHING:
                self._wait_in(LifeState.WAITING)
            case _ if state is LifeState.FINISHING:
                self._on_finished(download)
            case _:
                self._enter(LifeState.IDLE)
                self._end_transfer("done")
                self._end_wishes(download.working_for, "done")

    def _on_prepared(self, download: _Download, *, is_whole: bool) -> None:
        begin = download.begin
        if begin is None:
            self._enter(LifeState.IDLE)
            return
        download.place, download.is_whole = begin.lead.place, is_whole
        if begin.converting is not None:
            download.converted.add(begin.converting)
        if not is_whole:
            self.serving = None
        if self.state is LifeState.BEGINNING and not (is_whole or download.is_provisional):
            self._work(LifeState.REUSING, Reuse(), download.working_for)
        else:
            self._wait_in(LifeState.FILLING)

    def _on_finished(self, download: _Download) -> None:
        assert self.swarm is not None
        was_listed = self.serving is not None and self.serving.listed
        self.serving = Serving(was_listed or download.place is not Inside.CACHE, self.swarm.origin)
        self._changed_s = self._now
        fulfilled = tuple(
            wish
            for wish in self.wishes
            if wish.is_content_with(download.place)
            and (not wish.converts or wish in download.converted)
        )
        kinds = frozenset(wish.kind for wish in fulfilled)
        self._work(LifeState.SETTLING, Settle(download.demand.lead, kinds), fulfilled)

    def _on_failure(self, failure: WorkFailed) -> None:
        """Handle work that has failed. An error that a retry may overcome concerns all wishes. Any
        other ends those that the work was for, and a wish for another place gets an attempt of its
        own."""
        download, state, error = self._download, self.state, failure.error
        assert download is not None
        self._enter(LifeState.IDLE)
        if state is LifeState.LOCATING:
            self._end_holds(download.working_for, error)
        elif state is LifeState.SETTLING:
            self._end_holds(download.working_for, error)
            if self._download is not None:
                self._end_transfer("failed", error)
        elif not failure.is_passing:
            place = download.begin.lead.place if download.begin is not None else None
            self._end_holds([wish for wish in download.working_for if wish.place == place], error)
        elif isinstance(error, NoRoomError) and state is not LifeState.CLEARING:
            download.error = error
            action = MakeRoom(download.demand.lead, error)
            self._work(LifeState.CLEARING, action, download.working_for)
        else:
            self._pause(error)

    def _pause(self, error: StrewError) -> None:
        """Pause a download that the disk does not take now. Wishes that cannot wait for the disk
        fail. So does an upload that cannot even begin, because its publisher waits. It gets one
        retry, as a deletion may be under way."""
        download = self._download
        assert download is not None
        concerned, place = download.working_for, download.demand.lead.place
        is_refused, download.has_paused = download.has_paused and download.place is None, True
        failing = [
            wish
            for wish in concerned
            if not WISHES[wish.kind].pauses or (is_refused and wish.kind is HoldKind.UPLOAD)
        ]
        self._end_holds(failing, error)
        if any(wish in self.wishes and wish.place == place for wish in concerned):
            self._due_s = self._now + DISK_RETRY_S
            self._enter(LifeState.PAUSED, error)

    # --- the end of holds ------------------------------------------------------------------------

    def _end_holds(self, holds: Iterable[Hold], error: StrewError | None = None) -> None:
        """Release holds, or let them fail. With the last wish the transfer ends."""
        ending = [hold for hold in holds if hold in self.holds]
        wishes = [hold for hold in ending if hold in self.wishes]
        self.holds.difference_update(ending)
        if not wishes:
            return
        outcome: Outcome = "stopped" if error is None else "failed"
        if len(wishes) == len(self.wishes) and self.state is not LifeState.SETTLING:
            is_read = any(wish.kind in FILLING_KINDS for wish in wishes)
            is_converted = any(hold.kind is HoldKind.CONVERSION for hold in self.holds)
            assert self._download is not None
            is_lost = is_read and self._download.is_provisional  # its key is never used again
            self._is_void |= is_lost and not is_converted
            self._is_stopped = True
            self._interrupt()
            self._end_transfer(outcome, error)
        self._end_wishes(wishes, outcome, error)

    def _end_wishes(
        self, wishes: Iterable[Hold], outcome: Outcome, error: StrewError | None = None
    ) -> None:
        for wish in wishes:
            if self.wishes.pop(wish, None) is not None:
                if not WISHES[wish.kind].stays:
                    self.holds.discard(wish)
                self._out.append(WishEnded(wish, outcome, error))

    def _end_transfer(self, outcome: Outcome, error: StrewError | None = None) -> None:
        self._download, self._changed_s = None, self._now
        self._adjust_swarm()  # first, because closing a swarm withdraws what was reported of it
        self._out.append(TransferEnded(outcome, error))

    def _interrupt(self) -> None:
        """End the present attempt."""
        if self.state in (LifeState.IDLE, LifeState.STOPPING, LifeState.DELETING):
            return
        if self.state in WORKING:
            self._out.append(CancelWork())
        self._enter(LifeState.STOPPING if self.state in WORKING else LifeState.IDLE)

    # --- the next work ---------------------------------------------------------------------------

    def _step(self) -> bool:
        """Take one step that the facts call for. Returns False if there is none."""
        download, state = self._download, self.state
        if download is None:
            if self.wishes:
                self._download = _Download(self._demand(None))
                self._out.append(TransferBegan(self._download.demand))
                return True
            if state is LifeState.IDLE and self._is_abandoned and not self.holds:
                self._work(LifeState.DELETING, Delete(only_incomplete=True))
            elif state is LifeState.IDLE and self._is_stopped and not self.holds:
                self._work(LifeState.DELETING, SetAside())
            return False
        if (
            state is not LifeState.SETTLING
            and (demand := self._demand(download)) != download.demand
        ):
            download.demand = demand
            self._out.append(DemandChanged(demand))
        if state is LifeState.IDLE:
            self._attempt(download)
        elif state not in WORKING and self._is_outdated(download):
            self._enter(LifeState.IDLE)
        elif state is LifeState.FINISHING:
            if download.demand.is_early or download.demand.lead.place != download.place:
                self._interrupt()  # the wish that allowed writing to this place has gone
        elif state in (LifeState.FILLING, LifeState.WAITING) and download.is_whole:
            self._complete(download)
        return self.state is not state

    def _attempt(self, download: _Download) -> None:
        if download.located is None:
            self._work(LifeState.LOCATING, Locate())
            return
        download.is_whole = False
        download.begin = Begin(download.demand.lead, self._unconverted(download))
        self._work(LifeState.BEGINNING, download.begin)

    def _is_outdated(self, download: _Download) -> bool:
        """Whether the copy must be opened again: for another place, or for chunks that came to this
        machine in another way."""
        begin = download.begin
        if begin is None or begin.lead.place != download.demand.lead.place:
            return True
        return self._unconverted(download) not in (None, begin.converting)

    def _unconverted(self, download: _Download) -> Hold | None:
        return next((w for w in self.wishes if w.converts and w not in download.converted), None)

    def _complete(self, download: _Download) -> None:
        """Finish a download that has all chunks, or wait for its name or its final artifact."""
        if not (download.demand.is_early or download.is_provisional):
            self._work(LifeState.FINISHING, Finish())
        elif self.state is LifeState.FILLING and download.is_provisional:
            self._wait_in(LifeState.WAITING)
        elif self.state is LifeState.FILLING:
            self._work(LifeState.FLUSHING, Flush())

    def _demand(self, download: _Download | None) -> Demand:
        """Combine the wishes. A copy that has been opened stays at its place while any wish there
        can finish, so a later wish never costs an earlier one its chunks."""
        lead = max(self.wishes, key=lambda wish: wish.rank)
        if download is not None and lead.place != download.place:
            lead = next((w for w in self.wishes if w.place == download.place and w.rank), lead)
        counting = [wish for wish in self.wishes if wish.rank or wish is lead]
        unbound = download.unbound if download is not None else ()
        bound = [wish for wish in counting if wish not in unbound]
        return Demand(
            lead,
            frozenset(wish.kind for wish in counting),
            tuple(dict.fromkeys(source for wish in reversed(bound) for source in wish.sources)),
            only_sources=all(wish.only_sources and wish not in unbound for wish in counting),
            listed=any(wish.place is not Inside.CACHE for wish in counting),
        )

    def _work(self, state: LifeState, work: Work, wishes: Iterable[Hold] | None = None) -> None:
        if state is LifeState.DELETING:
            self._is_abandoned = self._is_stopped = False
        elif self._download is not None:
            self._download.working_for = tuple(self.wishes if wishes is None else wishes)
        self._enter(state)
        self._out.append(work)

    def _wait_in(self, state: LifeState) -> None:
        """Enter a state in which timeouts run."""
        self.wishes = dict.fromkeys(self.wishes, self._now)
        self._due_s = self._now + CHECK_EVERY_S
        self._enter(state)

    def _enter(self, state: LifeState, error: StrewError | None = None) -> None:
        assert state in TRANSITIONS[self.state], (self.state, state)
        self.state = state
        if self._download is not None:
            self._out.append(StateEntered(state, error))

    # --- the swarm -------------------------------------------------------------------------------

    def _terms(self) -> Terms | None:
        """The swarm that this process should be in now."""
        download, serving, notice = self._download, self.serving, self._notice
        if download is None or self.state not in IN_SWARM:
            if serving is not None:
                return self._with_all_chunks(serving, notice)
            if notice is not None and self.state in (LifeState.BEGINNING, LifeState.REUSING):
                # so that other machines reuse their chunks while this one reuses its own
                return Terms(Chunks.NONE, listed=True, origin=True, notice=notice)
            return None
        demand = download.demand
        if serving is not None and serving.listed > demand.listed:
            return self._with_all_chunks(serving, notice)
        origin = notice is not None or any(
            wish.kind is HoldKind.READING and (wish.place is Inside.STORE or not demand.listed)
            for wish in self.wishes
        )
        if HoldKind.UPLOAD in demand.kinds and self.swarm is not None:
            origin |= self.swarm.origin  # the name may come before the end of the upload
        if serving is not None and serving.listed == demand.listed:
            origin |= serving.origin
        else:
            notice = demand.lead.notice or notice
        if not download.is_whole:
            only_sources = demand.only_sources and not origin
            return Terms(Chunks.STORED, demand.listed, origin, notice, demand.sources, only_sources)
        if demand.is_early and demand.only_sources and serving is None:
            return None  # it has all from a publisher on this machine, which needs the uplink
        terms = self._with_all_chunks(Serving(demand.listed, origin), notice)
        return terms._replace(only_sources=terms.only_sources and demand.only_sources)

    def _with_all_chunks(self, serving: Serving, notice: Notice | None) -> Terms:
        """The terms of a swarm in which this process has all chunks. A download from certain
        sources keeps to them afterwards, unless it becomes an origin."""
        only_sources = self.swarm is not None and self.swarm.only_sources and not serving.origin
        return Terms(Chunks.ALL, serving.listed, serving.origin, notice, (), only_sources)

    def _adjust_swarm(self) -> None:
        is_filling = self._download is not None and any(
            wish.kind in FILLING_KINDS for wish in self.wishes
        )
        if self.serving is None and not is_filling:
            self._notice = None
        before, terms = self.swarm, self._terms()
        if terms == before:
            return
        self.swarm = terms
        if terms is None:
            self._out.append(CloseSwarm(self._is_void))
        elif before is not None and self._can_change(before, terms):
            self._out.append(ChangeSwarm(before, terms))
        else:
            self._out.append(OpenSwarm(terms))

    def _can_change(self, before: Terms, terms: Terms) -> bool:
        """Whether the open swarm can take on other terms. Otherwise it is opened anew."""
        if before.listed != terms.listed or before.origin > terms.origin:
            return False
        if before.chunks not in (terms.chunks, Chunks.NONE):
            return False
        if before.origin < terms.origin:
            return self.state in IN_SWARM  # the origin of a complete artifact plans from the start
        return before.only_sources == terms.only_sources
