"""Reports of artifacts, nodes and swarms, made of announces, gossip and boards."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Container, Iterable, Sequence
from statistics import median
from typing import Final

from strew.api.formats.rows import troubles_of
from strew.api.formats.values import (
    ArtifactReport,
    NodeReport,
    SwarmNode,
    SwarmReport,
    SwarmSummary,
)
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follows
from strew.discovery.announce.records import ArtifactFacts, NodeRecord
from strew.discovery.gossip.protocol import Held, Member
from strew.protocol.messages import PeerId
from strew.protocol.prefetches import (
    STEPS,
    is_image_name,
    is_mirror_pattern,
    is_too_old,
    layers_id,
    layers_key,
)
from strew.protocol.publication import Publication, named_s
from strew.protocol.releases import Deployment, is_pointer
from strew.telemetry.board import Board
from strew.telemetry.progress import Facts, superseded_in
from strew.telemetry.rows import CountedState, MachineAnnounce, Row, rounded
from strew.telemetry.steps import ROWS, Steps
from strew.telemetry.traffic import NO_TRAFFIC, counts_of
from strew.tracker.recordings.recordings import first_of_transfer

SORTED_AT_ONCE: Final = 5000
"""The nodes that are sorted in one step, which takes 5 ms."""

HAVE_NODES_MAX: Final = 5000
"""Largest swarm whose report lists the chunks of each node, 1.3 kB for 8000 of them: so it stays
under 10 MB."""


def artifact_report(
    facts: ArtifactFacts, names: Iterable[Publication], *, is_stored: bool = True
) -> ArtifactReport:
    """The report of one artifact; `names` are those that name it."""
    return ArtifactReport(
        artifact=facts.artifact,
        name=facts.name,
        is_tree=facts.is_tree,
        size_bytes=facts.size_bytes,
        chunk_count=facts.chunk_count,
        manifest_bytes=facts.manifest_bytes,
        added_s=facts.added_s,
        references=tuple(p.reference for p in names),
        held=is_stored,
    )


def node_report(record: NodeRecord, now: float) -> NodeReport:
    """The report of a node that announces."""
    holdings = [tracked.holding for tracked in record.holdings.values()]
    if any(map(is_mirror_pattern, record.follows)):  # an image counts by its layers alone
        holdings = [
            held
            for held in holdings
            if held.chunk_count != 1 or layers_id(held.artifact) not in record.holdings
        ]
    lacking = [h for h in holdings if h.state != "seeding" or h.have_chunks != h.chunk_count]
    troubles = troubles_of((held.artifact, held.state, held.reason) for held in lacking)
    return NodeReport(
        id=record.peer.id,
        host=record.peer.host,
        port=record.peer.port,
        zone=record.peer.zone,
        follows=record.follows,
        holdings=len(holdings),
        complete=len(holdings) - len(lacking),
        fetching=sum(1 for holding in lacking if holding.state == "fetching"),
        up_s=now - record.since_s,
        heard_s=max(0.0, now - record.heard_s),
        lease_s=0.0 if record.is_elsewhere else max(0.0, record.lease_until_s - now),
        deployment=record.deployment,
        machine=record.machine,
        trouble=next(iter(troubles.values()), ""),
        troubles=troubles,
        is_silent=record.is_silent,
    )


def member_report(member: Member, holdings: Collection[Held], up_s: float) -> NodeReport:
    """The report of a node that is known by gossip."""
    if any(map(is_mirror_pattern, member.follows)):
        swarms = {held.swarm for held in holdings}
        holdings = [held for held in holdings if layers_key(held.swarm) not in swarms]
    return NodeReport(
        id=member.id,
        host=member.host,
        port=member.port,
        zone=member.zone,
        follows=member.follows,
        holdings=len(holdings),
        complete=sum(held.whole and held.have_chunks == held.chunk_count for held in holdings),
        fetching=sum(held.state == "fetching" for held in holdings),
        up_s=up_s,
        heard_s=0.0,
        lease_s=0.0,
    )


def summary_of(
    artifact: ArtifactId, size_bytes: int, chunk_count: int, nodes: Iterable[SwarmNode]
) -> SwarmSummary:
    """The numbers of a swarm."""
    tally = Tally()
    for node in nodes:
        tally.add(node)
    return tally.summary(artifact, size_bytes, chunk_count)


class Tally:
    """Counts the nodes of a swarm."""

    def __init__(self) -> None:
        self._states: dict[str, int] = {}
        self._following: dict[str, int] = {}
        self._done_s: list[float] = []
        self._have_chunks = 0
        self._received_bytes = 0
        self._saved_bytes = 0
        self._duplicate_bytes = 0
        self._origin_sent_bytes = 0

    def add(self, node: SwarmNode) -> None:
        """Count one more node."""
        if node.origin:
            self._origin_sent_bytes += node.sent_bytes
            if not node.follows:
                return
        self._states[node.state] = self._states.get(node.state, 0) + 1
        if node.follows:
            self._following[node.state] = self._following.get(node.state, 0) + 1
        if node.done_s is not None:
            self._done_s.append(node.done_s)
        self._have_chunks += node.have_chunks
        self._received_bytes += node.received_bytes
        self._saved_bytes += node.received_saved_bytes
        self._duplicate_bytes += node.duplicate_bytes

    def summary(
        self,
        artifact: ArtifactId,
        size_bytes: int,
        chunk_count: int,
        missing: int = 0,
        away: int = 0,
    ) -> SwarmSummary:
        """The counted nodes in numbers."""
        states, following = self._states, self._following
        return SwarmSummary(
            artifact=artifact,
            chunk_count=chunk_count,
            size_bytes=size_bytes,
            total=sum(states.values()),
            done=states.get("seeding", 0),
            failed=states.get("failed", 0),
            paused=states.get("paused", 0),
            fetching=states.get("fetching", 0),
            waiting=states.get("waiting", 0),
            following=sum(following.values()),
            following_done=following.get("seeding", 0),
            following_failed=following.get("failed", 0),
            have_chunks=self._have_chunks,
            received_bytes=self._received_bytes,
            received_saved_bytes=self._saved_bytes,
            duplicate_bytes=self._duplicate_bytes,
            origin_sent_bytes=self._origin_sent_bytes,
            done_s_median=median(self._done_s) if self._done_s else None,
            done_s_last=max(self._done_s, default=None),
            missing=missing,
            away=away,
        )


# --- boards --------------------------------------------------------------------------------------


def board_facts(
    known: ArtifactFacts, names: Sequence[Publication], newer: Sequence[Publication], now_s: float
) -> Facts:
    """What a board shows of its artifact. Without a name, times count from when it was added."""
    published_s, upload_s, is_image = known.added_s, 0.0, not known.name
    if is_image:  # its other names do not say which machines are meant
        names = [name for name in names if is_image_name(name.reference)]
    if names:
        first = first_of_transfer(names)
        published_s = first.published_s
        upload_s = named_s(published_s, first.version, now_s) - published_s
    return Facts(
        artifact=known.artifact,
        references=tuple(p.reference for p in names),
        versions=tuple(p.version for p in names),
        name=known.name or "container image",
        size_bytes=known.size_bytes,
        chunk_count=STEPS if is_image else known.chunk_count,
        is_image=is_image,
        published_unix_s=published_s,
        upload_s=upload_s,
        newer=tuple(p.reference for p in newer),
    )


def is_deleted_at(facts: Facts, patterns: Sequence[str], deployment: Deployment | None) -> bool:
    """Whether a machine that follows these patterns lacks an artifact on purpose, if it lacks it:
    its settings `keep` and `keep_for` do not keep it under any of its names. Pointers do not count,
    because a board may still list a withdrawn one that the machine never saw."""
    if deployment is None or not deployment.deleted:
        return False
    followed = [
        deployment.has_deleted(reference, version)
        for reference, version in zip(facts.references, facts.versions, strict=False)
        if follows(patterns, reference) and not is_pointer(reference)
    ]
    return bool(followed) and all(followed)


def lacks_on_purpose(facts: Facts, record: NodeRecord) -> bool:
    """Whether a node lacks an artifact because its settings do not keep it."""
    is_lacking = facts.reported_as not in record.holdings
    return is_lacking and is_deleted_at(facts, record.follows, record.deployment)


def board_machine(facts: Facts, record: NodeRecord) -> MachineAnnounce | None:
    """A node as a board needs it; None if it is not in the swarm, and is not expected there."""
    if lacks_on_purpose(facts, record):
        return None
    following = any(follows(record.follows, reference) for reference in facts.references)
    tracked = record.holdings.get(facts.reported_as)
    is_in = tracked is not None if facts.is_image else facts.artifact in record.swarms
    if facts.is_image and not is_in and is_too_old(facts.published_unix_s, record.heard_s):
        return None
    keeps_versions = record.deployment is not None and record.deployment.layout == "releases"
    if (
        not (is_in or keeps_versions)
        and facts.newer
        and any(follows(record.follows, reference) for reference in facts.newer)
    ):
        return None  # it will get a newer version instead
    if not following and not is_in:
        return None
    holding = tracked.holding if tracked is not None else None
    done_s = tracked.done_at_s if tracked is not None else None
    return MachineAnnounce(
        id=record.peer.id,
        host=record.peer.host,
        port=record.peer.port,
        zone=record.peer.zone,
        state=holding.state if holding is not None else "waiting",
        is_origin=holding is not None and holding.origin,
        follows=following,
        have_chunks=holding.have_chunks if holding is not None else 0,
        traffic=holding if holding is not None else NO_TRAFFIC,
        received_bytes_per_s=tracked.received_bytes_per_s if tracked is not None else 0.0,
        sent_bytes_per_s=tracked.sent_bytes_per_s if tracked is not None else 0.0,
        done_unix_s=done_s if done_s is not None and done_s > facts.published_unix_s else None,
        reason=holding.reason if holding is not None else "",
        reported_unix_s=record.heard_s,
        name=record.machine.name if record.machine is not None else "",
        replaced_by=() if keeps_versions else record.follows,
    )


def member_machine(
    member: Member,
    held: Held | None,
    *,
    is_follower: bool,
    is_origin: bool,
    host_name: str,
    reason: str = "",
) -> MachineAnnounce:
    """A node that is known by gossip, as a board needs it."""
    return MachineAnnounce(
        id=member.id,
        host=member.host,
        port=member.port,
        zone=member.zone,
        state=held.state if held is not None else "waiting",
        is_origin=is_origin,
        follows=is_follower,
        have_chunks=held.have_chunks if held is not None else 0,
        reason=reason,
        name=host_name,
        replaced_by=member.follows,
    )


def report_of_board(
    board: Board,
    now: float,
    replaced: Callable[[PeerId], bool],
    deleted: Callable[[PeerId], bool],
    *,
    lists: bool,
    ephemeral: Container[str] = (),
) -> Steps[SwarmReport]:
    """The report of a swarm. All are made of boards, so that both show the same. `replaced`:
    whether a node announced that it has a newer version in its place. `deleted`: whether a member
    has answered that it does not keep the artifact. Without `lists` the nodes are only counted."""
    facts, tally, missing = board.facts, Tally(), 0
    lists_chunks = lists and len(board.rows) <= HAVE_NODES_MAX
    nodes: list[SwarmNode] = []
    superseded = superseded_in(facts)
    for row in board.rows:
        if row.number % ROWS == 0:
            yield
        state = _source_state(row) if row.is_source_only else row.counted_state(now, superseded)
        if state is None:
            continue
        missing += state == "failed" and not (row.is_live or row.is_source_only)
        have_chunks = row.have_chunks
        if state == "seeding" and not row.is_live and deleted(row.id):
            state, have_chunks = "waiting", 0
        elif state == "seeding" and row.is_live:
            has_newer = row.by_gossip.state == "waiting" if row.by_gossip else replaced(row.id)
            state, have_chunks = ("waiting", 0) if has_newer else (state, facts.chunk_count)
        have = board.have_of(row.id) if lists_chunks else None
        node = _swarm_node(
            row, state, have_chunks, have, facts.published_unix_s, now, row.id in ephemeral
        )
        tally.add(node)
        if lists:
            nodes.append(node)
    yield
    summary = tally.summary(
        facts.artifact, facts.size_bytes, facts.chunk_count, missing, board.away
    )
    in_order = yield from _in_order(nodes)
    return SwarmReport(
        summary=summary,
        references=facts.references,
        published_s=facts.published_unix_s,
        nodes=tuple(in_order),
        newer=facts.newer,
    )


def _source_state(row: Row) -> CountedState | None:
    """The state of an origin that does not follow the name. One that is gone is listed as long as
    it has a cause, which the board keeps while no other machine has its chunks."""
    if row.is_live:
        return "seeding"
    return "failed" if row.verdict.cause else None


def _sort_key(node: SwarmNode) -> tuple[bool, str, int]:
    return not node.origin, node.host, node.port


def _in_order(nodes: Sequence[SwarmNode]) -> Steps[list[SwarmNode]]:
    """Sort nodes: origins first, then by address."""
    runs = []
    for start in range(0, len(nodes), SORTED_AT_ONCE):
        runs.append(sorted(nodes[start : start + SORTED_AT_ONCE], key=_sort_key))
        yield
    if len(runs) < 2:
        return runs[0] if runs else []
    found = []
    for node in heapq.merge(*runs, key=_sort_key):
        found.append(node)
        if len(found) % ROWS == 0:
            yield
    return found


def _swarm_node(
    row: Row,
    state: CountedState,
    have_chunks: int,
    have: bytes | None,
    published_s: float,
    now: float,
    is_ephemeral: bool,
) -> SwarmNode:
    # gossip has no bytes and rates: all processes give the same answer, though each knows its own
    reported = row.by_gossip or row
    # A push counts a waiting machine with `done_s` as done. A machine that has left is also listed
    # as waiting, but its hook may not have ended.
    has_time = state == "seeding" or (row.is_live and not row.by_gossip)
    return SwarmNode(
        ephemeral=is_ephemeral,
        id=row.id,
        host=row.host,
        port=row.port,
        zone=row.zone,
        state=state,
        follows=row.follows,
        origin=row.is_origin,
        have_chunks=have_chunks,
        have=have,
        **counts_of(reported.traffic),
        received_bytes_per_s=rounded(reported.received_bytes_per_s),
        sent_bytes_per_s=rounded(reported.sent_bytes_per_s),
        heard_s=0.0 if row.by_gossip and row.is_live else row.silent_s(now),
        done_s=row.done_s(published_s) if has_time else None,
        reason=row.reason,
        cause=row.verdict.cause,
        why=row.verdict.why,
        remedy=row.verdict.remedy,
        name=row.name,
        site=row.site,
    )
