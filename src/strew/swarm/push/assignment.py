"""Push, at the origin: each chunk is assigned to one machine, the entry of its stripe.

The origin's uplink is the only one that carries chunks that no other machine has, so it should
never idle, and send nothing twice. The machine that gets a chunk is its *owner* and passes it on.
An owner has *credit* for a few chunks, which returns when a chunk was sent to most of its
receivers. Owners without credit, slow ones and full connections are skipped.

The states of a chunk here are in `strew.swarm.state.tables.ASSIGNMENT_STATES`: a chunk that an
owner did not pass on in time, or lost by leaving, is assigned again.

A filling origin assigns the chunks that it has, and the others as they come. With fast links it
assigns `runs`, each of which takes the credit of one chunk.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter, deque
from collections.abc import Iterable

from strew.content.bitfield import bits_of, indexes_of
from strew.protocol.messages import PeerId, Role
from strew.swarm.haves import TO_SEED_S
from strew.swarm.push.routes import Routes
from strew.swarm.push.runs import assigned_length, can_grow, evened
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import PIPELINE_MAX
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import MEMORY, PASS_ON

ANNOUNCED_S = 0.1
"""A node that becomes the origin or a gateway waits this long before it assigns chunks to a
neighbour. The neighbour does not pass on a chunk which overtakes the news."""

OWNER_CREDIT = 3
"""Unfinished chunks of an owner: one that it passes on, one that arrives, one to spare. Lower: the
origin idles. Higher: a lost owner holds more chunks."""

CREDIT_IN_ALL = 12
"""The credit of all owners together. With few owners each may hold more, so that the origin does
not wait for credit."""

FIRST_OWNERS_MIN, FIRST_OWNERS_MAX = 2, 4
"""Machines that are sent chunks at once until each has had one: with more, none would arrive soon.
Lower: the origin idles while a process waits for a processor."""

FIRST_BYTES = 512 * 1024
"""Bytes that are sent to first owners at once, for large chunks. Higher: over slow links chunks
seem late and are sent again."""

HELD_RATIO = 0.25
"""A chunk that more than this share of the neighbours claims to have is not assigned: an earlier
version had it, and pull spreads it. Lower: false claims hold chunks back. Higher: chunks are sent
twice."""

FIRST_PASS_S, FIRST_PASS_MAX_S = 2.0, 30.0
"""Bounds of what an owner is taken to need for a chunk before that was measured."""

PASS_ON_MIN_S = 0.5
"""No owner is late before this: a busy processor is no slow link."""

PASSES_MIN = 6
"""Chunks that most owners must have passed on before the median counts: the first wait for
connections."""

UNFIT_S = 30.0
"""An unfit owner gets no chunks for this long."""

SEEN_WITHIN_S, SEEN_RATIO = 3 * TO_SEED_S, 3.0
"""A chunk that was passed on must be seen at another peer within this time, and this many times the
median owner's. Complete neighbours get a Have once a second."""

UNSEEN_MAX = 3
"""Chunks in a row that were not seen elsewhere before their owner becomes unfit."""

WITHHELD_S = 1.0
"""An origin that could assign nothing for this long serves requests: its plan does not work."""

TAIL_S = 0.3
"""After its last chunk the origin serves no requests for this long: that chunk is still on its
way."""

WITHHELD_ROUNDS = 2.0
"""`WITHHELD_S` and `TAIL_S` are at least this many times what an owner usually needs."""

IDLE_RATIO = 0.5
"""A filling origin whose uplink waits for its source more than this share of the time serves
requests for older chunks meanwhile."""

AHEAD_MAX = 0.1
"""In a slow swarm a stripe waits if it has carried this many chunks more than the average."""

BEHIND_MAX = 4
"""If a stripe's next chunk is this many rounds earlier in the file than another's, the entry of the
other one takes it. And a stripe that was skipped catches up on at most this many chunks. So a
machine that is busy for a moment does not delay its share of the file."""


class Assignment:
    """Decides which chunk the origin sends to which owner. Other nodes do not use it."""

    def __init__(self, state: SwarmState, routes: Routes) -> None:
        self._state = state
        self._routes = routes
        chunks = len(state.lengths)
        fitting = FIRST_BYTES // max(state.lengths, default=1)
        self._first_owners = min(max(FIRST_OWNERS_MIN, fitting), FIRST_OWNERS_MAX)

        # the state of each chunk
        self._handled = [False] * chunks
        """By chunk: whether it was assigned or skipped."""
        self._queues: list[deque[int]] = [deque(state.have if state.origin else ())]
        """Unassigned chunks that are stored here, by stripe and in order."""
        self._earlier_holders = 0
        """Neighbours that had the chunks before all were assigned a second time."""
        self._skipped: list[int] = []
        """Chunks that are not assigned under the present plan, because enough neighbours have
        them."""
        self._assigned: dict[int, tuple[PeerId, float]] = {}
        """By chunk: its owner, and when it was assigned."""
        self._creditless: set[int] = set()
        """Assigned chunks that are not the last of their run."""
        self._reported: deque[tuple[int, PeerId, float]] = deque()
        """Chunk, owner, and when that reported it as passed on. Not seen elsewhere yet."""
        self._reassign: deque[int] = deque()
        """Chunks that are to be assigned again."""

        # stripes and owners
        self._carried: list[float] = [0.0]
        """By stripe: bytes over its share."""
        self._shares: list[float] = [1.0]
        self._holds: dict[PeerId, int] = {}
        """Unfinished chunks by owner."""
        self._last_assigned: dict[PeerId, int] = {}
        self._assigned_count = 0  # chunks assigned in all
        self._none_free = False
        """No machine could take a chunk at the last look."""
        self._assigned_s = 0.0
        self._begins_s = 0.0
        self._idle = 0.0
        """The share of the last ticks at which the uplink waited for the source."""
        self._unfit_until_s: dict[PeerId, float] = {}
        self._most_unfit = False
        self._unseen: dict[PeerId, int] = {}

        # what owners need for a chunk
        self._pass_times_s: dict[PeerId, float] = {}
        self._passes: Counter[PeerId] = Counter()
        self._median_s = 0.0
        self._timed = False
        self._timing_since_s: float | None = None

    @property
    def busy(self) -> bool:
        """Whether any assigned chunk is not seen elsewhere yet."""
        return bool(self._assigned or self._reassign or self._reported)

    @property
    def unassigned(self) -> int:
        """Chunks that are stored here and still to be assigned."""
        return sum(map(len, self._queues)) + len(self._reassign)

    @property
    def is_done(self) -> bool:
        """Whether owners have passed on all chunks."""
        return self._state.have.complete and not (self.unassigned or self._assigned)

    def on_stored(self, index: int, *, is_spreading: bool) -> None:
        """The origin has one more chunk. One that `is_spreading` came from a machine of the swarm,
        where an earlier origin sent it."""
        self._handled[index] |= is_spreading
        if not self._handled[index]:
            insort(self._queue_for(index), index)
            self.look_again()

    def on_rotten(self, index: int) -> None:
        """The origin has lost a chunk."""
        if not self._handled[index]:
            self._queue_for(index).remove(index)

    def on_source(self) -> None:
        """A neighbour has turned out to be a source: it spreads no chunk that was left to it."""
        self._deal()
        self.find_lost()

    def _queue_for(self, index: int) -> deque[int]:
        route = self._routes.current
        return self._queues[route.stripe_of[index] if route.stripes else 0]

    def on_plan(self, now: float) -> None:
        """Chunks are assigned by a new plan from now on. Unfit owners stay unfit: a plan that names
        them was made for other reasons."""
        self._deal()
        self._state.hop.on_plan(self._routes.current.stripes, now)
        self._pass_times_s.clear()
        self._passes.clear()
        self._timed = False
        self._timing_since_s = None
        self._assigned_s = now
        self.withhold(now)
        self.look_again()

    def _deal(self) -> None:
        """Distribute what is left to the stripes of the plan."""
        for index in self._skipped:  # its holders may be a smaller share by now
            self._handled[index] = False
        self._skipped.clear()
        route = self._routes.current
        stripes = max(1, route.stripes)
        self._queues = [deque() for _ in range(stripes)]
        self._carried = [0.0] * stripes
        weights = route.weights or (1.0,)
        self._shares = [weight * stripes / sum(weights) for weight in weights]
        for index in self._state.have:
            if not self._handled[index]:
                self._queue_for(index).append(index)

    def begin_at(self, begins_s: float, spreading: Iterable[int]) -> None:
        """Assign chunks from `begins_s` on, as this node has become the origin. Chunks that are
        `spreading` already are left out."""
        self._begins_s = begins_s
        for index in spreading:
            self._handled[index] = True
        self._deal()

    def start_again(self, earlier_holders: int = 0) -> None:
        """Assign all chunks anew: the neighbours that got them are gone, or are only a few
        `earlier_holders` among the machines that need them."""
        self._earlier_holders = earlier_holders
        self._handled = [False] * len(self._handled)
        self.look_again()
        self._skipped.clear()
        self._deal()
        self._reassign.clear()
        self._reported.clear()

    # --- sending ---------------------------------------------------------------------------------

    def assign_one(self, now: float) -> bool:
        """Send one chunk to an owner; False if none can take one."""
        if self._none_free or now < self._begins_s:
            return False
        first_round = self._assigned_count < self._routes.current.stripes
        if first_round and self._state.push_count >= self._first_owners:
            return False
        # while chunks come one by one most queues are empty: each goes to its own stripe if it can
        for any_stripe in (True,) if self._state.have.complete else (False, True):
            for depth in range(PIPELINE_MAX if self.unassigned else 0):
                for stripe, owner in self._free_owners(depth, now):
                    length = self._run_length()
                    taken_from = self._farthest_behind() if length > 1 else stripe
                    index = self._next_chunk(owner, taken_from, any_stripe)
                    if index is not None:
                        self._assign(owner, stripe, self._take_run(owner, index, length), now)
                        return True
        self._none_free = True
        return False

    def _run_length(self) -> int:
        return evened(assigned_length(self._state, self._routes.current), self.unassigned)

    def _free_owners(self, depth: int, now: float) -> list[tuple[int, Neighbour]]:
        """Owners with `depth` chunks on their connection, and their stripes, the one that carried
        least first. In a star others follow if no entry can take a chunk."""
        route, neighbours = self._routes.current, self._state.neighbours
        found: list[tuple[int, Neighbour]] = []
        for stripe in self._stripes_in_turn():
            owner = neighbours.get(route.entry(stripe))
            if owner is not None and len(owner.sending) == depth and self._may_own(owner, now):
                found.append((stripe, owner))
        if found or not self._routes.newest.is_star:
            return found
        others = [
            neighbour
            for neighbour in neighbours.values()
            if len(neighbour.sending) == depth and self._may_own(neighbour, now)
        ]
        others.sort(key=lambda neighbour: self._last_assigned.get(neighbour.id, 0))
        return [(self._farthest_behind(), neighbour) for neighbour in others]

    def _stripes_in_turn(self) -> list[int]:
        """The stripes, the one that carried least first. In a slow swarm none gets ahead while the
        uplink is busy: its entry may keep up, but the machines behind it would end late."""
        state, route, carried = self._state, self._routes.current, self._carried
        stripes = sorted(range(route.stripes), key=carried.__getitem__)
        if route.is_star or not state.is_slow or state.push_count < 2:
            return stripes
        most = sum(carried) / len(carried) + AHEAD_MAX * state.average_bytes
        return [stripe for stripe in stripes if carried[stripe] <= most]

    def _may_own(self, neighbour: Neighbour, now: float) -> bool:
        credit = max(OWNER_CREDIT, CREDIT_IN_ALL // max(1, self._state.member_count))
        if self._state.is_slow:
            credit -= 1  # a report returns long before the next chunk has arrived
        if stripes := self._routes.current.stripes:  # the first owners must not get all chunks
            credit = min(credit, -(-len(self._handled) // stripes))
        return (
            neighbour.fit
            and not neighbour.have.complete
            and neighbour.no_push_until_s <= now
            and (self._state.publishes or neighbour.joined_s + ANNOUNCED_S <= now)
            and self._holds.get(neighbour.id, 0) < credit
            and (self._most_unfit or self._unfit_until_s.get(neighbour.id, 0.0) <= now)
        )

    def _next_chunk(self, owner: Neighbour, stripe: int, any_stripe: bool) -> int | None:
        """The next chunk for this owner: one to be assigned again, or the next of the stripe. With
        `any_stripe` that of another one, if the stripe has none."""
        state = self._state
        for _ in range(len(self._reassign)):
            index = self._reassign.popleft()
            if state.availability[index] > 1 or index not in state.have:
                continue  # others have it by now, or it was damaged here
            if index not in owner.have and index not in owner.sending:
                return index
            self._reassign.append(index)
        queue, late = self._queues[stripe], self._queues[self._farthest_behind()]
        if late and (late[0] + BEHIND_MAX * len(self._queues) < queue[0] if queue else any_stripe):
            queue = late
        while queue:
            index = queue.popleft()
            self._handled[index] = True
            if self._is_held(index):
                self._skipped.append(index)
            elif self._is_new_to(owner, index):
                return index
        return None

    def _is_new_to(self, owner: Neighbour, index: int) -> bool:
        return (
            index not in self._assigned
            and index not in owner.sending
            and not (owner.have.bits | owner.sent_chunks) >> index & 1
        )

    def _take_run(self, owner: Neighbour, first: int, length_max: int) -> range:
        """A chunk that was taken for an owner, and those behind it that are next in their
        stripes."""
        run = range(first, first + 1)
        while can_grow(self._state, run, length_max):
            index = run.stop
            queue = self._queue_for(index)
            is_next = bool(queue) and queue[0] == index
            if not is_next or self._is_held(index) or not self._is_new_to(owner, index):
                break
            self._handled[queue.popleft()] = True
            run = range(first, index + 1)
        return run

    def _is_held(self, index: int) -> bool:
        """Whether enough neighbours have a chunk to spread it. Those that are not fit, such as a
        `strew get` beside this node, send it to nobody."""
        state = self._state
        spare = state.availability[index] - self._earlier_holders - HELD_RATIO * state.member_count
        return spare > 0 and spare > sum(
            not n.fit and index in n.have and n.id not in state.sources
            for n in state.neighbours.values()
        )

    def _farthest_behind(self) -> int:
        """The stripe whose next chunk comes first in the file."""
        queues = self._queues
        return min(
            range(len(queues)), key=lambda s: queues[s][0] if queues[s] else len(self._handled)
        )

    def _assign(self, owner: Neighbour, stripe: int, run: range, now: float) -> None:
        if not self._assigned:
            self._state.hop.on_pause(now)
        for index in run:
            self._assigned[index] = (owner.id, now)
        self._creditless.update(run[:-1])
        if self._timing_since_s is None:
            self._timing_since_s = now
        self._holds[owner.id] = self._holds.get(owner.id, 0) + 1
        self._assigned_count += 1
        self._last_assigned[owner.id] = self._assigned_count
        self._carried[stripe] += self._state.bytes_of(run) / self._shares[stripe]
        least = max(self._carried) - BEHIND_MAX * len(run) * self._state.average_bytes
        self._carried = [max(least, so_far) for so_far in self._carried]
        self._assigned_s = now
        self.withhold(now)
        self._state.send_chunk(owner, run.start, now, Role.OWNED, len(run))

    def withhold(self, now: float) -> None:
        """Serve no requests while chunks are assigned: a served chunk takes the place of one that
        no other machine has, and assigned ones can be requested elsewhere. An origin that waits
        for its source keeps back only the chunks that are on their way, or yet to come."""
        state, has_plan = self._state, self._routes.current.stripes > 0
        least_s = WITHHELD_S if any(self._queues) or not state.have.complete else TAIL_S
        usual_s = self._median_s or state.send_pace.seconds(state.average_bytes)
        on_its_way_s = (WITHHELD_ROUNDS + self._routes.current.hops) * state.hop.seconds
        goes_on = (
            now < self._assigned_s + max(least_s, WITHHELD_ROUNDS * usual_s)
            or now < state.hop.pushed_s + on_its_way_s
            or (state.push_count > 1 and not state.hop.known)  # its own link is full
        )
        if has_plan and self._awaits_source and (self._idle > IDLE_RATIO or not goes_on):
            recent = [*self._assigned, *(index for index, _, _ in self._reported)]
            state.withheld = state.missing | bits_of(recent, len(self._handled))
        else:
            state.withheld = state.all if has_plan and goes_on else 0

    @property
    def _awaits_source(self) -> bool:
        return not (self._state.have.complete or self.unassigned)

    def tick(self, now: float) -> None:
        """Measure how much the uplink idles, and take chunks back from late owners."""
        is_idle = self._awaits_source and not self._state.slots.pushing
        self._idle += MEMORY * (is_idle - self._idle)
        self.look_again()
        self._reclaim(now)

    def look_again(self) -> None:
        """Let `assign_one` search again, as a machine may be able to take a chunk now. Announced
        chunks, the most frequent message, cannot change that."""
        self._none_free = False

    # --- what became of a chunk ------------------------------------------------------------------

    def on_sent(self, receiver: PeerId, index: int, now: float) -> None:
        """Time a chunk that has left for its owner. One that was served says nothing about push."""
        self.look_again()
        assigned, state = self._assigned.get(index), self._state
        if assigned is not None and assigned[0] == receiver:
            state.hop.on_push(now, state.send_pace.seconds(state.average_bytes))

    def on_passed(self, owner: PeerId, indexes: list[int], now: float) -> None:
        """An owner reports that it passed these chunks on."""
        self.look_again()
        for index in indexes:
            assigned = self._assigned.get(index)
            if assigned is None or assigned[0] != owner:
                continue
            self._end(index, owner)
            self._reported.append((index, owner, now))
            seconds = now - assigned[1]
            usual_s = self._pass_times_s.setdefault(owner, seconds)
            self._pass_times_s[owner] = usual_s + MEMORY * (seconds - usual_s)
            self._passes[owner] += 1

    def _end(self, index: int, owner: PeerId) -> None:
        """End the assignment of a chunk, and return its credit to the owner."""
        del self._assigned[index]
        if index in self._creditless:
            self._creditless.remove(index)
        else:
            self._holds[owner] = max(0, self._holds.get(owner, 0) - 1)

    def _reclaim(self, now: float) -> None:
        """Take chunks back from owners that are late, and find unfit ones. A single neighbour is
        never late: there is none to compare it with, or to send the chunk to."""
        if self._state.member_count < 2:
            self._reported.clear()
            return
        self._measure_median()
        limit_s = max(PASS_ON_MIN_S, PASS_ON.seconds(self._owner_s(now)))
        late = [
            (i, owner) for i, (owner, since_s) in self._assigned.items() if now - since_s > limit_s
        ]
        for index, owner in late:
            self._unfit_until_s[owner] = now + UNFIT_S
            self._take_back(index, owner)
        self._unfit_until_s = {
            owner: until_s for owner, until_s in self._unfit_until_s.items() if until_s > now
        }
        unfit = sum(owner in self._state.neighbours for owner in self._unfit_until_s)
        self._most_unfit = 2 * unfit > self._state.member_count
        self._check_reported(now)

    def _measure_median(self) -> None:
        """Compute the median time of the owners, once most have passed on a few chunks."""
        times_s = sorted(self._pass_times_s.values())
        sure = sum(self._passes[owner] >= PASSES_MIN for owner in self._pass_times_s)
        if 2 * sure > len(times_s):
            self._timed = True
            self._median_s = times_s[(len(times_s) - 1) // 2]

    def _owner_s(self, now: float) -> float:
        """The time that an owner needs for a chunk. Until it is measured, at least the time since
        the first one was assigned."""
        if self._timed:
            return max(self._median_s, self._state.hop.seconds)
        since_s = now if self._timing_since_s is None else self._timing_since_s
        return max(FIRST_PASS_S, min(now - since_s, FIRST_PASS_MAX_S))

    def unfit(self, now: float) -> list[PeerId]:
        """The unfit owners; none if most are, which is then not their fault."""
        if self._most_unfit:
            return []
        return [owner for owner, until_s in self._unfit_until_s.items() if until_s > now]

    def shift_times(self, late_s: float) -> None:
        """Move the owners' timeouts by `late_s`, the time for which this process did not run."""
        self._assigned = {i: (owner, at_s + late_s) for i, (owner, at_s) in self._assigned.items()}
        self._reported = deque((i, owner, at_s + late_s) for i, owner, at_s in self._reported)

    def _check_reported(self, now: float) -> None:
        """Assign chunks again that were reported as passed on and that only their owner has."""
        within_s = max(SEEN_WITHIN_S, SEEN_RATIO * self._owner_s(now))
        within_s += self._routes.current.hops * self._state.hop.seconds
        while self._reported and self._reported[0][2] + within_s <= now:
            index, owner, reported_s = self._reported.popleft()
            if self._elsewhere(index, owner) > 0:
                self._unseen[owner] = 0
            elif owner not in self._state.neighbours:
                self._reassign.append(index)
            elif self._must_be_seen(owner, reported_s, now):
                self._reassign.append(index)
                self._unseen[owner] = self._unseen.get(owner, 0) + 1
                if self._unseen[owner] >= UNSEEN_MAX:
                    self._unfit_until_s[owner] = now + UNFIT_S

    def _must_be_seen(self, owner: PeerId, reported_s: float, now: float) -> bool:
        """Whether any neighbour should have got the owner's chunk and announced it: one that was
        there in time, is sent to by the owner, and keeps up."""
        fetching = [n for n in self._state.neighbours.values() if not n.have.complete]
        most = max((n.have.count for n in fetching), default=0)
        return any(
            n.id != owner
            and n.fit
            and n.joined_s < reported_s
            and 2 * n.have.count >= most
            and n.no_push_until_s <= now
            and self._unfit_until_s.get(n.id, now) <= now
            and self._routes.current.exchange(owner, n.id)
            for n in fetching
        )

    def _elsewhere(self, index: int, owner: PeerId) -> int:
        """The number of neighbours, its owner excepted, that have the chunk."""
        holder = self._state.neighbours.get(owner)
        return self._state.availability[index] - (holder is not None and index in holder.have)

    def on_left(self, owner: PeerId) -> None:
        """A neighbour is gone: what it owned and no other has is assigned again."""
        self.look_again()
        for index in [i for i, (holder, _) in self._assigned.items() if holder == owner]:
            self._take_back(index, owner)
        lost = [i for i, holder, _ in self._reported if holder == owner]
        if not self._routes.current.is_star:  # an entry has many, and the older ones have left it
            unsent_count = PIPELINE_MAX * assigned_length(self._state, self._routes.current)
            lost = lost[-unsent_count:]
        self._reassign.extend(i for i in lost if self._elsewhere(i, owner) == 0)
        self._reported = deque(e for e in self._reported if e[1] != owner or e[0] not in lost)
        self._holds.pop(owner, None)
        self._pass_times_s.pop(owner, None)

    def find_lost(self) -> None:
        """After a neighbour left: assign again what no neighbour has any more."""
        self.look_again()
        unheld = self._state.availability.held_by(0, self._state.all)
        on_its_way = {index for index, _, _ in self._reported} | set(self._reassign)
        for index in indexes_of(unheld):
            if self._handled[index] and index not in self._assigned and index not in on_its_way:
                self._reassign.append(index)

    def _take_back(self, index: int, owner: PeerId) -> None:
        self.look_again()
        self._end(index, owner)
        if self._elsewhere(index, owner) == 0:
            self._reassign.append(index)

    def on_not_sent(self, owner: PeerId, index: int) -> None:
        """A chunk could not be sent to its owner."""
        self.look_again()
        if self._assigned.get(index, ("", 0.0))[0] == owner:
            self._take_back(index, owner)
