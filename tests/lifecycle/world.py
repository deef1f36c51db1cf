"""A runner and a store in memory for one artifact's state machine. It checks each action against
its own records, and work ends only when a test says so."""

from strew.errors import DiskError, NoRoomError, UsageError
from strew.lifecycle import messages as m
from strew.lifecycle.holds import WISHES, Hold, HoldKind, Inside
from strew.lifecycle.life import Life
from strew.lifecycle.states import LifeState

PASSING = m.WorkFailed(DiskError("failing"), is_passing=True)
FULL = m.WorkFailed(NoRoomError("full", need_bytes=1, folder="/"), is_passing=True)
REFUSED = m.WorkFailed(UsageError("refused"))

DELETIONS = m.Delete | m.SetAside


class World:
    def __init__(self, *, is_provisional=False):
        self.life, self.now, self.is_provisional = Life("artifact"), 1.0, is_provisional
        self.holds = []
        self.ended = {}
        self.work, self.is_cancelled = None, False
        self.swarm, self.openings, self.was_void = None, 0, False
        self.is_transfer_running = False
        self.demand = None
        # the store
        self.partial, self.is_partial_whole = None, False
        self.complete, self.changed_s = None, 0.0
        self.converted = set()

    @property
    def wishes(self):
        return [hold for hold in self.holds if hold.kind in WISHES and hold not in self.ended]

    def tell(self, event):
        self.now += 0.001
        for action in self.life.handle(event, self.now):
            self._carry_out(action, event)

    def _carry_out(self, action, event):
        match action:
            case m.OpenSwarm(terms):
                assert terms.chunks is not m.Chunks.ALL or self.complete or self.is_partial_whole
                self.swarm, self.openings = terms, self.openings + 1
            case m.ChangeSwarm(before, terms):
                assert self.swarm is not None and terms.listed == self.swarm.listed
                assert terms.origin >= before.origin
                self.swarm = terms
            case m.CloseSwarm(is_void):
                assert self.swarm is not None
                self.swarm, self.was_void = None, is_void
            case m.TransferBegan(demand):
                assert not self.is_transfer_running
                self.is_transfer_running, self.demand = True, demand
            case m.DemandChanged(demand):
                assert self.is_transfer_running and demand.lead in self.wishes
                self.demand = demand
            case m.StateEntered():
                assert self.is_transfer_running
            case m.TransferEnded():
                assert self.is_transfer_running
                self.is_transfer_running = False
            case m.WishEnded():
                self._on_ended(action)
            case m.CancelWork():
                assert self.work is not None and not isinstance(self.work, m.Settle | DELETIONS)
                self.is_cancelled = True
            case _:
                self._on_work(action, event)

    def _on_ended(self, action):
        wish = action.hold
        assert wish not in self.ended, "a wish ends once"
        self.ended[wish] = action.outcome
        if action.outcome == "done":
            assert not wish.converts or wish in self.converted
            assert wish.is_content_with(self.finished_at)
        if wish in self.holds and not (action.outcome == "done" and WISHES[wish.kind].stays):
            self.holds.remove(wish)

    def _on_work(self, work, event):
        assert self.work is None, "only one piece of work at a time"
        self.work, self.is_cancelled = work, False
        if isinstance(work, m.SetAside):
            assert not self.holds, "what somebody reads is not closed"
        if isinstance(work, m.Delete):
            assert not self.holds, "nothing held is deleted"
            if not work.only_incomplete:
                assert not event.standing, "nothing held is deleted"
                assert event.seen_s > self.changed_s, "nothing is deleted by a stale listing"
        if isinstance(work, m.Finish):
            assert not self.is_provisional
            assert self.may_finish, "only a name, not its notice, puts files in place"

    @property
    def may_finish(self):
        return any(wish.place == self.begun_at and wish.rank for wish in self.wishes)

    # --- holders ---------------------------------------------------------------------------------

    def take(self, kind, place=Inside.STORE, **fields):
        hold = Hold(kind, place, **fields)
        self.holds.append(hold)
        self.tell(m.HoldTaken(hold))
        return hold

    def release(self, hold, *, is_void=False):
        self.holds.remove(hold)
        self.tell(m.HoldReleased(hold, is_void))

    def revoke(self, kinds):
        self.holds = [hold for hold in self.holds if hold.kind not in kinds]
        self.tell(m.HoldsRevoked(frozenset(kinds)))

    def find(self, *, origin=False):
        """The store has got a complete copy in another way."""
        if self.complete in (None, Inside.CACHE):
            self.complete = Inside.STORE
        self.changed_s = self.now + 0.001
        self.tell(m.CopyFound(m.Serving(origin=origin)))

    def lose(self):
        self.complete = None
        self.tell(m.CopyLost(self.now + 0.001))

    # --- the swarm and the clock -----------------------------------------------------------------

    def fill(self):
        self.is_partial_whole = True
        self.swarm = self.swarm._replace(chunks=m.Chunks.ALL)
        self.tell(m.Filled())

    @property
    def lacks_chunks(self):
        return self.swarm is not None and self.swarm.chunks is m.Chunks.STORED

    def wait(self, seconds, linked=()):
        self.now = max(self.now + seconds, self.life.deadline())
        self.tell(m.Deadline(0.0, frozenset(linked)))

    # --- work ------------------------------------------------------------------------------------

    def end_work(self, failure=None):
        """A thread that was cancelled does its work all the same."""
        work, self.work = self.work, None
        if failure is not None and not isinstance(work, DELETIONS):
            is_passing = failure.is_passing and not isinstance(work, m.Locate)
            result = m.WorkFailed(failure.error, is_passing)
            result = (
                m.RoomMade(False) if isinstance(work, m.MakeRoom) and failure is REFUSED else result
            )
        else:
            result = self._do(work)
        self.tell(result)

    def _do(self, work):
        match work:
            case m.Locate():
                return m.Located(self.is_provisional)
            case m.Begin(lead, converting):
                if self.partial != lead.place:
                    self.partial, self.is_partial_whole = lead.place, False
                self.begun_at = lead.place
                if converting is not None:
                    self.converted.add(converting)
                self.is_partial_whole |= converting is not None or self.complete is not None
                return m.Prepared(self.is_partial_whole)
            case m.Reuse():
                return m.Prepared(self.is_partial_whole)
            case m.Finish():
                self.finished_at, self.partial, self.is_partial_whole = self.begun_at, None, False
                if self.complete is None or self.finished_at is not Inside.CACHE:
                    self.complete = self.finished_at
                self.changed_s = self.now + 0.001
                if self.is_cancelled and self.finished_at is not Inside.CACHE:
                    return m.WorkDone(m.Serving())
            case m.MakeRoom():
                return m.RoomMade(True)
            case m.SetAside():
                return m.WorkDone(None if self.complete in (None, Inside.CACHE) else m.Serving())
            case m.Delete(only_incomplete):
                self.partial, self.is_partial_whole = None, False
                self.complete = self.complete if only_incomplete else None
                return m.WorkDone(None if self.complete in (None, Inside.CACHE) else m.Serving())
        return m.WorkDone()

    def run_until(self, state):
        """Let all work succeed until the machine is in a state."""
        while self.life.state is not state:
            self.end_work()

    def settle_down(self):
        """Let everything succeed that can: all work, and all chunks come."""
        for _ in range(200):
            if self.work is not None:
                self.end_work()
            elif self.lacks_chunks:
                self.fill()
            elif self.life.state is LifeState.PAUSED:
                self.wait(0.0)
            else:
                return
        raise AssertionError("the machine does not come to rest")

    def delete(self, seen_s=None, standing=()):
        """Returns whether the machine has allowed it."""
        before = self.work
        seen_s = self.now + 0.0005 if seen_s is None else seen_s
        self.tell(m.DeletionWanted(seen_s, frozenset(standing)))
        return self.work is not before


PUBLISHER, OTHER = ("10.0.0.1", 1), ("10.0.0.2", 2)


def upload(world, publisher=PUBLISHER):
    return world.take(HoldKind.UPLOAD, sources=(publisher,), only_sources=True, has_manifest=True)
