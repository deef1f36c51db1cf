"""The node's side of the announce protocol: when to announce, to which tracker, and retries.

`HoldingsChanged` sets the node's state. The announcer sends it when something urgent has changed
(joined, wants more, done), when the tracker's interval is over, and when the tracker has news
(`Nudge`). Only one announce is in flight at a time.

After a failure the next tracker is tried at once. After a round of failures the announcer waits
with exponential backoff and jitter, so that a thousand nodes do not return together. The first
tracker is preferred: while another one is used, the first is retried every minute.

Each announce has the node's whole state, so the first successful one after an outage restores what
the tracker forgot.
"""

import math
import random

import msgspec

from strew.discovery.announce.protocol import (
    IDLE_INTERVAL_S,
    UNHEARD_LEASE_S,
    Announce,
    Handout,
    is_fetching,
)
from strew.discovery.announce.rate_limit import full_bucket
from strew.limits.backoff import Backoff
from strew.protocol.messages import Action, Event, Tick

ANSWER_WITHIN_S = 10.0
"""Timeout of an announce. Lower: a busy tracker counts as failed and gets more load; higher: a dead
tracker is detected later."""

BACKOFF = Backoff(1.0, 30.0)
"""Pauses between rounds in which no tracker answered."""

FIRST_TRACKER_EVERY_S = 60.0
"""Interval for trying the first tracker again while another one is used."""

JITTER_RATIO = 0.1
"""Intervals are shortened by up to this share, so that nodes that started together spread out. They
are never extended, because the length of a lease is counted in intervals."""

FIRST_INTERVAL_S = 10.0
"""Interval until a tracker has set one."""

FIRST_LEASE_S = 30.0
"""Lease until a tracker has set one. After this time without an answer the tracker is stale."""

SPREAD_MAX_S = 10.0
"""Upper limit for the delay in a `Nudge`, which comes from the network."""

BEGUN_PER_MEMBER_S, BEGUN_WITHIN_S = 0.1, 8.0
"""A node whose peers have brought a new artifact needs nothing from the tracker. It delays its
announce by up to this time for each member, and in all. Lower: the answers delay the origin's first
chunks. Higher: a tracker shows the machine as not started."""


class HoldingsChanged(Event, frozen=True):
    """The node's new state. `seen` is ignored, because the announcer keeps it for each tracker.
    `urgent`: announce as soon as the rate limit permits. An announce with `leaving` is sent at
    once, and is the last one."""

    announce: Announce
    urgent: bool = False


class AnnounceAnswered(Event, frozen=True):
    tracker: str
    handout: Handout


class AnnounceFailed(Event, frozen=True):
    """An announce was rejected, or the connection failed."""

    tracker: str
    reason: str


class Nudge(Event, frozen=True):
    """The tracker is reachable again or has news: announce after a random delay of up to
    `spread_s`, which begins in `after_s`. That is the time for peers to bring a new artifact."""

    spread_s: float = 0.0
    after_s: float = 0.0


class CatalogueForgotten(Event, frozen=True):
    """This node discarded the publications that it knew: request all again."""


class SendAnnounce(Action, frozen=True):
    """Send an announce; answered by AnnounceAnswered or AnnounceFailed."""

    tracker: str
    announce: Announce


AnnouncerEvent = (
    HoldingsChanged | AnnounceAnswered | AnnounceFailed | Nudge | CatalogueForgotten | Tick
)


class AnnouncerSnapshot(msgspec.Struct, frozen=True):
    """The state of an `Announcer`, for the dashboard and `strew doctor`. `silent_s`: time since the
    last answer, or since the start. `stale`: that is longer than the lease, so the tracker has
    forgotten this node."""

    trackers: tuple[str, ...]
    current: str
    stale: bool
    silent_s: float
    failures: int
    last_failure: str
    in_flight: bool
    next_s: float | None


class Announcer:
    """Decides when a node announces, and to which tracker. Does nothing without trackers."""

    def __init__(
        self, trackers: tuple[str, ...], rng: random.Random, now: float, *, limited: bool = True
    ) -> None:
        """`limited` is False only for the node in the tracker's own process."""
        self._limited = limited
        self._trackers = trackers
        self._rng = rng
        self._announce: Announce | None = None
        self._seen: dict[str, int] = {}
        self._sent_follows: tuple[str, ...] = ()
        """The patterns in the last announce. An answer's `seen` holds for these only."""
        self._answered_by = ""
        """The tracker that answered last."""
        self._current = 0
        self._allowance = full_bucket(now)
        self._due_s: float | None = None
        """When to send the next announce, subject to the rate limit."""
        self._answer_by_s: float | None = None
        """Timeout of the announce in flight, if there is one."""
        self._answered_s = now
        self._lease_s = FIRST_LEASE_S
        self._interval_s = FIRST_INTERVAL_S
        self._failures = 0
        """Failures since the last answer."""
        self._last_failure = ""
        self._first_tracker_s = now
        self._left = False
        self._news_s = math.inf
        """When to announce because of a publication that peers may bring."""
        self.members = 0
        """The size of the fleet, as far as the caller knows it."""

    def handle(self, event: AnnouncerEvent, now: float) -> list[Action]:
        """Process an event. Returns at most one SendAnnounce for each tracker."""
        match event:
            case HoldingsChanged():
                if self._left:
                    return []
                if event.announce.leaving:
                    return self._leave(event.announce)
                self._set_state(event.announce, now, urgent=event.urgent)
            case AnnounceAnswered():
                self._answered(event, now)
            case AnnounceFailed():
                if self._answer_by_s is not None and event.tracker == self._tracker:
                    self._failed(event.reason, now)
            case Nudge():
                spread_s = min(max(0.0, event.spread_s), SPREAD_MAX_S)
                due_s = now + event.after_s + self._rng.uniform(0.0, spread_s)
                if event.after_s:
                    self._news_s = min(self._news_s, due_s)
                else:
                    self._schedule(due_s)
            case CatalogueForgotten():
                self._seen.clear()
                self._schedule(now)
            case Tick():
                if self._answer_by_s is not None and now >= self._answer_by_s:
                    self._failed(f"no answer within {ANSWER_WITHIN_S:.0f} s", now)
        if now >= self._news_s:
            self._news_s = math.inf
            self._schedule(now + self._news_delay_s())
        return self._send_if_due(now)

    def _news_delay_s(self) -> float:
        """How long the announce after a publication can still wait."""
        announce = self._announce
        if announce is None or announce.wants or not is_fetching(announce):
            return 0.0
        return self._rng.uniform(0.0, min(BEGUN_WITHIN_S, BEGUN_PER_MEMBER_S * self.members))

    def deadline(self) -> float | None:
        """When a Tick is needed, if at all."""
        if self._left or not self._trackers or self._announce is None:
            return None
        if self._answer_by_s is not None:
            return self._answer_by_s
        if self._due_s is None:
            return None
        if not self._limited:
            return min(self._due_s, self._news_s)
        earned_s = self._allowance.at_s + self._allowance.wait_s(self._allowance.at_s)
        return max(min(self._due_s, self._news_s), earned_s)

    def snapshot(self, now: float) -> AnnouncerSnapshot:
        silent_s = max(0.0, now - self._answered_s)
        return AnnouncerSnapshot(
            trackers=self._trackers,
            current=self._tracker if self._trackers else "",
            stale=silent_s > self._lease_s,
            silent_s=silent_s,
            failures=self._failures,
            last_failure=self._last_failure,
            in_flight=self._answer_by_s is not None,
            next_s=self.deadline(),
        )

    @property
    def _tracker(self) -> str:
        return self._trackers[self._current]

    def _set_state(self, announce: Announce, now: float, *, urgent: bool) -> None:
        earlier, self._announce = self._announce, announce
        if earlier is None:
            self._schedule(now)
            return
        if earlier.follows != announce.follows:
            self._seen.clear()  # earlier publications may match now
        # during an outage only the backoff decides when to retry
        if urgent and self._failures == 0:
            self._schedule(now)
        elif announce.rests and announce != earlier:
            self._schedule(now + IDLE_INTERVAL_S)

    def _schedule(self, at_s: float) -> None:
        """Schedule the next announce for `at_s` at the latest."""
        self._due_s = at_s if self._due_s is None else min(self._due_s, at_s)

    def _send_if_due(self, now: float) -> list[Action]:
        if self._left or self._announce is None or not self._trackers:
            return []
        if self._answer_by_s is not None or self._due_s is None or now < self._due_s:
            return []
        if not self._allowance.wait_s(now):
            self._allowance = self._allowance.spent(now)
        elif self._limited:
            return []
        if self._current != 0 and self._failures == 0 and now >= self._first_tracker_s:
            self._current = 0
            self._first_tracker_s = now + FIRST_TRACKER_EVERY_S
        self._due_s, self._news_s = None, math.inf
        self._answer_by_s = now + ANSWER_WITHIN_S
        self._sent_follows = self._announce.follows
        seen = self._seen.get(self._tracker, 0)
        return [SendAnnounce(self._tracker, msgspec.structs.replace(self._announce, seen=seen))]

    def _leave(self, announce: Announce) -> list[Action]:
        """End the lease. A tracker grants it before its answer arrives, so that of an announce in
        flight may have one too."""
        in_flight = self._tracker if self._answer_by_s is not None else ""
        self._left = True
        self._answer_by_s = None
        trackers = dict.fromkeys((self._answered_by, in_flight))
        return [SendAnnounce(tracker, announce) for tracker in trackers if tracker]

    def _answered(self, event: AnnounceAnswered, now: float) -> None:
        if event.tracker in self._trackers:
            if self._announce is not None and self._announce.follows == self._sent_follows:
                self._seen[event.tracker] = event.handout.seen
            self._answered_by = event.tracker
        if event.handout.publications:
            self._allowance = full_bucket(now)  # the tracker does the same
        if self._left or self._answer_by_s is None or event.tracker != self._tracker:
            return  # a late answer: another announce was sent since
        self._answer_by_s = None
        self._answered_s = now
        self._failures = 0
        self._lease_s = event.handout.lease_s
        self._interval_s = max(1.0, event.handout.interval_s)
        jitter = 1.0 - self._rng.uniform(0.0, JITTER_RATIO)
        self._schedule(now + self._interval_s * jitter)

    def _failed(self, reason: str, now: float) -> None:
        """Switch to the next tracker; after a round of failures, wait first."""
        self._answer_by_s = None
        if self._failures == 0:  # its event stream has ended too
            self._lease_s = min(self._lease_s, now - self._answered_s + UNHEARD_LEASE_S)
        self._failures += 1
        self._last_failure = reason
        if self._current == 0:
            self._first_tracker_s = now + FIRST_TRACKER_EVERY_S
        self._current = (self._current + 1) % len(self._trackers)
        rounds, rest = divmod(self._failures, len(self._trackers))
        wait_s = 0.0 if rest else BACKOFF.pause_s(rounds, self._rng)
        self._due_s = now + wait_s
