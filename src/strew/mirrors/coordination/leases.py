"""The coordinator's table: which node reads a content from its source, and which nodes have it.

One node at a time has the lease of a content. It describes the content and names its artifacts; the
others are told these, and peers to get them from. The table is in memory: if it is lost, nodes tell
the next one what they have and what they are reading.

Only an answer of the source makes a content up to date. A reader that gets none may be the only
node without a way to the source, so its failure does not speak for the others. Of the versions that
nodes have, the table names the one that the source has confirmed last.

A reader outside the tracker's site may be behind a slow link. One node of each other site may try
the source, and gets the lease if it is much faster.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import random
import secrets
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

from msgspec import structs

from strew.api.formats.mirror_values import (
    FRESH_S,
    CompleteContent,
    ContentState,
    ReadingReport,
    ReadingRequest,
    SourceRecord,
)
from strew.content.digest import ArtifactId
from strew.discovery.announce.protocol import NEIGHBOURS, Peer
from strew.discovery.gossip.protocol import Member, MemberState
from strew.limits.bounded import BoundedMap, evicted
from strew.mirrors.coordination.downloads import Downloads
from strew.mirrors.sources.reading.retries import GONE
from strew.protocol.messages import PeerId

RENEW_S = 1.0
"""How often a reader reports."""

LEASE_S = 8.0
"""A reader that is silent for this time is replaced. Lower: also one that is only busy; higher: the
fleet waits longer when one hangs."""

SUSPECT_S = 2.5
"""Replaces `LEASE_S` if the asker has seen the reader leave. A new table waits this long for the
reader of a content that is under way."""

POLL_S = 5.0
"""Longest time that a request waits for news; less than
strew.api.client.connection.ANSWER_WITHIN_S."""

REFUSED_S = 5.0
"""For this long the source's refusal is the answer to all nodes."""

REPLIES_MAX = 256
"""The latest refusals, which keep the source's own answer: up to 20 MB."""

UNANSWERED_MAX = 2
"""After this many readers in a row have got no answer, the source counts as away for all nodes.
Lower: one node without a way to the source stops the others; higher: refusals take longer."""

REPORT_S = 20.0
"""How often, on average, a node that has contents reports to the coordinator."""

ABSENT_S, DEAD_S = 4 * REPORT_S, 2 * REPORT_S
"""A seed is not named if it has not reported for `ABSENT_S`, or for `DEAD_S` if gossip takes it for
dead. Gossip alone does not decide that, as blocked UDP makes a node seem dead."""

SEEDS_MAX, SEEDS_NAMED = 32, 8
"""Nodes with all of a content that are remembered, and that are named in one answer."""

PLANNED_MAX = 4000
"""Participants named to the reader in one answer: 400 kB. Its next report gets more."""

CONTENTS_MAX = 50_000
"""Contents remembered, about 100 MB; the one that was requested least recently goes first."""

NODES_MAX = 200_000
"""Participants and seeds remembered, over all contents: 50 MB. Contents are forgotten for it."""

FASTER = 2.0
"""A node takes the lease if it reads this many times as fast. Lower: equal sites take turns."""

TRIALS_MAX = 3
"""Zones that may try the source against one reader, besides the tracker's site."""


@dataclass(slots=True)
class _Tenure:
    """What one reader has read since it got the lease, and the nodes that may try to beat it, by
    their zones. None stands for the tracker's site."""

    began_s: float = 0.0
    read_bytes: int = 0
    trials: dict[str | None, str] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class _Entry:
    """One content."""

    created_s: float
    revision: int
    state: ContentState | None = None
    is_from_reader: bool = False
    """Whether the state comes from a node that had the lease."""
    checked_s: float = -math.inf
    """When the source last said that this is its content."""
    fresh_s: float = FRESH_S
    reader: Peer | None = None
    tenure: _Tenure = field(default_factory=_Tenure)
    reported_s: float = -math.inf
    refusal: SourceRecord | None = None
    refused_s: float = -math.inf
    is_gone: bool = False
    """Whether the source has deleted the content. The copies that nodes report do not count
    then."""
    unshared_s: float = -math.inf
    """When a reader has last found that the source forbids sharing the content."""
    unanswered: dict[str, float] = field(default_factory=dict)
    """The last readers that have got no answer since the source gave one, and when they left."""
    failed: ArtifactId | None = None
    """The provisional artifact that was given up with the refusal."""
    is_wrong: bool = False
    """Whether the refusal came because the bytes were wrong, or the source changed."""
    participants: dict[str, Peer] = field(default_factory=dict)
    """The nodes that are getting the content."""
    unplanned: dict[str, None] = field(default_factory=dict)
    """The participants that the reader was not told of."""
    seeds: dict[str, Peer] = field(default_factory=dict)
    """The nodes that have the whole content."""
    counted: dict[str, bool] = field(default_factory=dict)
    """Participants and seeds that are counted in the list of downloads; True if as done."""
    changed: asyncio.Event | None = None

    @property
    def node_count(self) -> int:
        return len(self.participants) + len(self.seeds)

    def wake(self) -> None:
        """Have the waiting requests look again."""
        changed, self.changed = self.changed, None
        if changed is not None:
            changed.set()

    def lease_ends_s(self, left: str | None = None) -> float:
        if self.reader is None:
            return -math.inf
        return self.reported_s + (SUSPECT_S if self.reader.id == left else LEASE_S)

    def has_failure(self, now: float) -> bool:
        """Whether a reader has just got no answer from the source."""
        return any(now - left_s <= REFUSED_S for left_s in self.unanswered.values())

    def is_refused(self, node: str, now: float) -> bool:
        """Whether the last refusal is the answer to this node too."""
        if now - self.refused_s > REFUSED_S:
            return False
        if not self.unanswered:
            return True
        has_earlier = self.state is not None and self.state.is_read
        is_away = node in self.unanswered or len(self.unanswered) >= UNANSWERED_MAX
        return is_away and not has_earlier


class Leases:
    """The table of one process. What a node without the lease says of a content is passed on only
    to nodes that know its digests themselves. `member` looks a node up in gossip. The other two
    arguments come from strew.mirrors.coordination.roles."""

    def __init__(
        self,
        now: Callable[[], float],
        member: Callable[[PeerId], Member | None] = lambda _: None,
        *,
        admit_tracker_question: Callable[[], None] = lambda: None,
        is_in_tracker_site: Callable[[PeerId], bool] = lambda _: False,
    ) -> None:
        self._is_in_tracker_site = is_in_tracker_site
        self._now = now
        self._member = member
        self._heard_s: BoundedMap[str, float] = BoundedMap(NODES_MAX)
        """When each node has sent its last request, unless it has left since."""
        self.admit_tracker_question = admit_tracker_question
        self._entries: dict[str, _Entry] = {}
        self._replying: dict[_Entry, None] = {}
        self._node_count = 0
        self._name = secrets.token_hex(8)
        self._revisions = itertools.count(1 + secrets.randbits(40))  # not those of another table
        self._rng = random.Random()
        self.downloads = Downloads()

    async def ask(self, request: ReadingRequest) -> ReadingReport:
        """Answer a node, whose address in the request was checked. Raises NotFoundError if it
        asks for a tracker, and this process is none."""
        if request.of_tracker:
            self.admit_tracker_question()
        self._heard_s[request.node.id] = self._now()
        if request.act == "have":
            report = ReadingReport(state=self._trusted_state(request.key))
        elif request.act in ("read", "leave"):
            report = self._on_report(self._entry(request.key), request)
        else:
            return structs.replace(await self._on_question(request), table=self._name)
        self._note_stored(request)
        return structs.replace(report, table=self._name)

    def on_departed(self, node: PeerId) -> None:
        """Name a node no more until it asks again. Gossip may take long to say that it has left, if
        the members that it has told leave too."""
        self._heard_s.pop(node, None)

    def _trusted_state(self, key: str) -> ContentState | None:
        """The state for a node that knows no digests."""
        entry = self._entries.get(key)
        return entry.state if entry and entry.is_from_reader else None

    # --- questions -------------------------------------------------------------------------------

    async def _on_question(self, request: ReadingRequest) -> ReadingReport:
        self._note_stored(request)
        entry, node = self._entry(request.key), request.node
        if not any(stored.key == request.key for stored in request.held):
            self._add_participant(entry, node)  # it is no seed, even if it was one
        began_s = self._now()
        end_s = began_s + (0.0 if request.act == "claim" else POLL_S)
        while self._entries.get(request.key) is entry:
            if node.id not in entry.seeds and node.id not in entry.participants:
                self._add_participant(entry, node)  # it has an earlier version
            self._count(request.key, entry, node.id, is_done=request.is_whole)
            now = self._now()
            fresh_s = min(request.fresh_s, entry.fresh_s) if request.act == "open" else math.inf
            report = self._decide(entry, request, now, began_s - fresh_s, is_last=now >= end_s)
            if report is not None:
                return report
            if now >= end_s:
                break
            free_s = self._free_s(entry, request)
            entry.changed = entry.changed or asyncio.Event()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout((min(end_s, free_s) if free_s > now else end_s) - now):
                    await entry.changed.wait()
        return ReadingReport()

    def _decide(
        self, entry: _Entry, request: ReadingRequest, now: float, since_s: float, *, is_last: bool
    ) -> ReadingReport | None:
        """The answer; None if the request is to wait. What the source said before `since_s` is
        outdated."""
        node, lost = request.node, request.lost
        if entry.failed is not None and request.provisional == entry.failed:
            return ReadingReport(refusal=entry.refusal, is_wrong=entry.is_wrong)
        is_trusted = entry.is_from_reader or request.verifies
        state = entry.state if is_trusted else None
        is_own = entry.reader is not None and entry.reader.id == node.id
        is_being_read = state is not None and not state.is_read and not is_own
        if is_being_read and request.is_faster and node.id in entry.tenure.trials.values():
            return self._lease(entry, request, state, now)
        if (
            state is not None
            and (state.is_read or not is_own)
            and self._is_available(entry, now, lost, request.left, since_s)
        ):
            if request.seen == entry.revision and not is_last:
                return None
            to_beat = self._allow_trial(entry, node) if is_being_read and request.may_try else 0.0
            peers = tuple(self._peers(entry, lost))
            return ReadingReport(
                state=state, revision=entry.revision, peers=peers, to_beat_bytes_per_s=to_beat
            )
        if entry.is_refused(node.id, now):
            return ReadingReport(refusal=entry.refusal)
        if request.act == "open" and now - entry.unshared_s <= REFUSED_S:
            return ReadingReport(reads=True)  # all at once; one that stores it claims the lease
        if request.may_check and state is not None and state.is_read and entry.has_failure(now):
            return ReadingReport(checks=True, state=state, peers=tuple(self._peers(entry, lost)))
        if not is_own and now < self._free_s(entry, request):
            return None
        return self._lease(entry, request, state, now)

    def _lease(
        self, entry: _Entry, request: ReadingRequest, state: ContentState | None, now: float
    ) -> ReadingReport:
        """Make the asker the reader."""
        peers = self._peers(entry, request.lost) if state is not None else []
        entry.reader, entry.reported_s, entry.tenure = request.node, now, _Tenure(now)
        entry.unplanned = dict.fromkeys(entry.participants)
        return ReadingReport(reads=True, state=state, peers=tuple(peers))

    def _allow_trial(self, entry: _Entry, node: Peer) -> float:
        """The rate at which this node would get the lease; 0 if it is not to try the source."""
        tenure = entry.tenure
        read_s = entry.reported_s - tenure.began_s
        if entry.reader is None or self._is_with_tracker(entry.reader) or read_s <= 0.0:
            return 0.0
        zone = None if self._is_with_tracker(node) else node.zone
        if zone in tenure.trials or (zone is not None and len(tenure.trials) >= TRIALS_MAX):
            return 0.0
        tenure.trials[zone] = node.id
        return FASTER * tenure.read_bytes / read_s

    def _is_with_tracker(self, node: Peer) -> bool:
        return self._is_in_tracker_site(PeerId(node.id))

    def _free_s(self, entry: _Entry, request: ReadingRequest) -> float:
        """From when on the asker may have the lease."""
        if entry.reader is not None:
            return entry.lease_ends_s(request.left)
        has_reader = request.provisional is not None and request.act != "claim" and not request.left
        return entry.created_s + SUSPECT_S if has_reader and entry.state is None else -math.inf

    def _is_available(
        self, entry: _Entry, now: float, lost: Collection[str], left: str | None, since_s: float
    ) -> bool:
        """Whether the content can be had from other nodes."""
        assert entry.state is not None
        if not entry.state.is_read:
            return now < entry.lease_ends_s(left)
        return entry.checked_s >= since_s and bool(self._seeds(entry, lost))

    def _seeds(self, entry: _Entry, lost: Collection[str]) -> list[Peer]:
        """The nodes that have all of a content, and can be expected to send it."""
        return [
            peer for peer in entry.seeds.values() if peer.id not in lost and self._is_present(peer)
        ]

    def _is_present(self, seed: Peer) -> bool:
        limit_s = DEAD_S if self._state_of(seed) is MemberState.DEAD else ABSENT_S
        return not self._has_left(seed) and self._now() - self._heard_s[seed.id] <= limit_s

    def _has_left(self, peer: Peer) -> bool:
        return peer.id not in self._heard_s or self._state_of(peer) is MemberState.LEFT

    def _state_of(self, peer: Peer) -> MemberState | None:
        member = self._member(PeerId(peer.id))
        return member.state if member is not None else None

    def _peers(self, entry: _Entry, lost: Collection[str]) -> list[Peer]:
        """The reader or some seeds, then the latest participants."""
        seeds = self._seeds(entry, lost)
        peers = self._rng.sample(seeds, min(SEEDS_NAMED, len(seeds)))
        if not peers and entry.reader is not None:
            peers.append(entry.reader)
        named = {peer.id for peer in peers}.union(lost)
        latest = itertools.islice(reversed(entry.participants.values()), NEIGHBOURS)
        others = (peer for peer in latest if peer.id not in named)
        return peers + [peer for peer in others if not self._has_left(peer)]

    # --- reports ---------------------------------------------------------------------------------

    def _on_report(self, entry: _Entry, request: ReadingRequest) -> ReadingReport:
        """Apply a reader's report. Only the node that has the lease changes anything."""
        now, node, state = self._now(), request.node, request.state
        if entry.reader is None or entry.reader.id != node.id:
            return ReadingReport()
        entry.reported_s = now
        entry.tenure.read_bytes += request.read_bytes
        if state is not None:
            if state.record.complete and (state != entry.state or state.is_read):
                entry.checked_s, entry.fresh_s = now, request.fresh_s
            self._set_state(entry, state)
            entry.is_from_reader, entry.refused_s, entry.unanswered = True, -math.inf, {}
            entry.is_gone = False
            self._count(request.key, entry, node.id, is_done=request.is_whole)
        if entry.state is not None:
            self.downloads.read(entry.state.record, request.read_bytes)
        if request.refusal is not None:
            self._refuse(entry, request, now)
        if request.is_unshared:
            entry.unshared_s = now
            self._set_state(entry, None)
        if request.is_unanswered:
            entry.unanswered.pop(node.id, None)
            others = list(entry.unanswered.items())[1 - UNANSWERED_MAX :]
            entry.unanswered = dict([*others, (node.id, now)])
        elif request.refusal is not None:
            entry.unanswered = {}
        if request.act == "leave" or (state is not None and state.is_read):
            entry.reader, entry.unplanned = None, {}
            entry.wake()
            return ReadingReport()
        new = list(itertools.islice(entry.unplanned, PLANNED_MAX if entry.state else 0))
        for peer in new:
            del entry.unplanned[peer]
        peers = (entry.participants[peer] for peer in new if peer in entry.participants)
        return ReadingReport(reads=True, peers=tuple(peers))

    def _refuse(self, entry: _Entry, request: ReadingRequest, now: float) -> None:
        """Record that the source does not give the content. After wrong bytes the next node tries
        at once."""
        entry.refusal, entry.is_wrong = request.refusal, request.is_wrong
        self._replying.pop(entry, None)
        self._replying[entry] = None
        for oldest, _ in evicted(self._replying, lambda: len(self._replying) > REPLIES_MAX):
            oldest.refusal = oldest.refusal and structs.replace(oldest.refusal, reply=None)
        entry.refused_s = -math.inf if request.is_wrong else now
        entry.failed = request.provisional
        is_gone = request.refusal is not None and request.refusal.status in GONE
        entry.is_gone |= is_gone
        if (state := entry.state) and (
            not state.final or (is_gone and state.record.checked_unix_s)
        ):
            self._set_state(entry, None)

    def _set_state(self, entry: _Entry, state: ContentState | None) -> None:
        before = entry.state
        if state == before:
            return
        if before is not None and (state is None or before.final != state.final):
            self._node_count -= len(entry.seeds)
            for node in entry.seeds:
                entry.counted.pop(node, None)
            entry.seeds = {}
        entry.state, entry.revision = state, next(self._revisions)
        entry.wake()

    def _note_stored(self, request: ReadingRequest) -> None:
        for stored in request.held:
            self._add_seed(self._entry(stored.key), stored, request.node)

    def _add_seed(self, entry: _Entry, stored: CompleteContent, node: Peer) -> None:
        if self._is_news(entry, stored):
            if not (entry.is_gone and stored.record.checked_unix_s):
                self._set_state(entry, ContentState(stored.record, final=stored.final))
            entry.is_from_reader, entry.checked_s = False, -math.inf
            entry.refused_s = -math.inf  # this answer may be later than the refusal
        if entry.state is None or entry.state.final != stored.final:
            return
        self._count(stored.key, entry, node.id, is_done=True)
        before = entry.node_count
        entry.participants.pop(node.id, None)
        entry.seeds.pop(node.id, None)
        entry.seeds[node.id] = structs.replace(node, complete=True)
        for oldest, _ in evicted(entry.seeds, lambda: len(entry.seeds) > SEEDS_MAX):
            entry.counted.pop(oldest, None)
        self._node_count += entry.node_count - before

    def _is_news(self, entry: _Entry, stored: CompleteContent) -> bool:
        """Whether what a node has is to replace the state: the later answer of the source wins."""
        if entry.state is None:
            return self._now() >= entry.lease_ends_s()
        known = entry.state.record
        if entry.is_from_reader:
            return False
        return entry.state.is_read and stored.record.checked_unix_s > known.checked_unix_s

    # --- bounds and counts -----------------------------------------------------------------------

    def _entry(self, key: str) -> _Entry:
        """Find or make an entry, which is now the last to be forgotten."""
        entry = self._entries.pop(key, None) or _Entry(self._now(), next(self._revisions))
        self._entries[key] = entry
        for _, oldest in evicted(self._entries, self._is_too_large):
            self._node_count -= oldest.node_count
            for node in list(oldest.counted):
                self._uncount(oldest, node)
            oldest.wake()
        return entry

    def _is_too_large(self) -> bool:
        count = len(self._entries)
        return count > CONTENTS_MAX or (self._node_count > NODES_MAX and count > 1)

    def _add_participant(self, entry: _Entry, node: Peer) -> None:
        before = entry.node_count
        entry.seeds.pop(node.id, None)  # it has deleted the content
        if node.id not in entry.participants and entry.reader is not None:
            entry.unplanned[node.id] = None
        entry.participants.pop(node.id, None)
        entry.participants[node.id] = structs.replace(node, complete=False)
        for oldest, _ in evicted(entry.participants, lambda: len(entry.participants) > NODES_MAX):
            entry.unplanned.pop(oldest, None)
            self._uncount(entry, oldest)
        self._node_count += entry.node_count - before

    def _count(self, key: str, entry: _Entry, node: str, *, is_done: bool) -> None:
        """Count a node once as wanting the content, and once as having it."""
        if entry.state is None:
            return
        record = entry.state.record
        if node not in entry.counted and self.downloads.wanted(key, record, node):
            entry.counted[node] = False
        if is_done and entry.counted.get(node) is False:
            entry.counted[node] = True
            self.downloads.has(record, node)

    def _uncount(self, entry: _Entry, node: str) -> None:
        if entry.counted.pop(node, True) is False and entry.state is not None:
            self.downloads.left(entry.state.record, node)
