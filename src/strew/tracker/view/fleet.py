"""One process's view of the fleet: the nodes that announce to it, and the members that it knows by
gossip.

Every process has the same view; at a node that is no tracker nobody announces. An announce says
more than gossip, which carries no byte counts, host names or reasons. So a machine is taken from
gossip only if it has no lease, or is silent about a publication.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import starmap
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from strew.api.client.arriving import Arriving
from strew.api.client.client import Clients, NodeClient
from strew.api.client.snapshots import AT_ONCE, WITHIN_S, snapshot_of, with_snapshots
from strew.api.formats.values import ArtifactReport, Departures, NodeReport, TargetGroup
from strew.api.handlers.members import without_forgotten
from strew.api.handlers.targets import Caller, targeting
from strew.api.server.loop_turns import LoopTurns
from strew.content.digest import ArtifactId
from strew.content.manifest import CHUNKS_MAX, Manifest
from strew.content.reference import Address
from strew.discovery.announce.address import is_behind_nat
from strew.discovery.announce.patterns import follower_of, name_of
from strew.discovery.announce.protocol import MachineFacts
from strew.discovery.announce.records import ArtifactFacts, NodeRecord
from strew.discovery.announce.registry import interval_of_lease
from strew.discovery.gossip.membership import GONE, MEMBERS_MAX
from strew.discovery.gossip.protocol import FOLLOWS_MANY, Held, Member, MemberState
from strew.errors import NotFoundError, StrewError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.node.participation import REASON_CHARS_MAX
from strew.protocol.envelope import subject_in
from strew.protocol.messages import PeerId
from strew.protocol.name_index import NameIndex, newest_version
from strew.protocol.prefetches import is_mirror_pattern, is_too_old
from strew.protocol.publication import Publication
from strew.protocol.records import Forgetting
from strew.protocol.releases import Deployment, is_pointer
from strew.tasks import together
from strew.telemetry.progress import Facts
from strew.telemetry.recording import Recording
from strew.telemetry.rows import MachineAnnounce
from strew.telemetry.site_map import SiteLinks
from strew.telemetry.steps import Steps
from strew.tracker.fleet_sites import FleetSites
from strew.tracker.recordings.recordings import Recordings
from strew.tracker.state.state import MemoryState, StateStore
from strew.tracker.view.followers import Followers
from strew.tracker.view.summaries import (
    artifact_report,
    board_facts,
    is_deleted_at,
    member_machine,
    member_report,
    node_report,
)
from strew.tracker.view.vanished import lost_in_activations, with_failed_hooks

NEWER_KEPT: Final = 8
"""Newer versions of the same file name, the last ones: each is compared with what a node follows,
whenever it announces."""

OVERDUE_S: Final = 15.0
"""A node that has not announced for this time after a publication may have lost its way to the
tracker, though its lease goes on. The nodes of the largest tracker announce within 14 s."""

LATE_S: Final = 3.0
"""A node has missed an announce if it is this much later than its interval."""

MS_PER_S: Final = 1000.0


_log = Logger(__name__)


class GossipView(Protocol):
    """What the node of a process knows: strew.agent.fleet.gossip_fleet. Lists are empty while it
    takes no part in gossip."""

    @property
    def index(self) -> NameIndex:
        """The newest record of each name by gossip, withdrawn ones included."""

    def joined_index(self) -> NameIndex:
        """`index`, joined with the names of this process's tracker."""

    def members(self) -> list[Member]:
        """All members, this process first, also those that died or left in the last hour."""

    def member(self, peer: PeerId) -> Member | None:
        """One of `members`."""

    def is_hidden(self, peer: PeerId) -> bool:
        """Whether the address of a member is a private one of another site."""

    def holdings(self, artifact: ArtifactId) -> list[Held]:
        """What each member has of an artifact."""

    def holdings_of(self, peer: PeerId) -> list[Held]:
        """What one member has of each artifact."""

    def publisher(self, artifact: ArtifactId) -> PeerId | None:
        """The member that gave an artifact its name."""

    def is_stored(self, artifact: ArtifactId) -> bool:
        """Whether this node or a living member has all of an artifact."""

    def open_artifacts(self) -> list[ArtifactId]:
        """Artifacts with an open swarm here."""

    def open_manifest(self, artifact: ArtifactId) -> Manifest | None:
        """The manifest of one of `open_artifacts`."""

    async def stored_times(self) -> Mapping[ArtifactId, float]:
        """The unix time at which each artifact was added to this machine's store."""

    def arriving(self, artifact: ArtifactId) -> Arriving | None:
        """As Fleet.arriving."""

    async def manifest(self, artifact: ArtifactId, *, only_held: bool = False) -> bytes:
        """As Fleet.manifest."""

    async def recording(self, artifact: ArtifactId) -> Recording:
        """As Fleet.recording, collected from members."""


class _Departure(NamedTuple):
    """Until `until_s`, gossip about this or an earlier incarnation of a node is outdated."""

    incarnation: int
    until_s: float


class FleetView:
    """What one process knows of its fleet; it implements strew.api.handlers.fleet.Fleet. `clock`
    gives unix seconds; `state` and `recordings` are those of a tracker."""

    def __init__(
        self,
        clock: Callable[[], float],
        followers: Followers,
        *,
        gossip: GossipView | None = None,
        state: StateStore | None = None,
        recordings: Recordings | None = None,
        own: PeerId | None = None,
    ) -> None:
        self._clock = clock
        self._state: StateStore = state if state is not None else MemoryState()
        self._departed: BoundedMap[PeerId, _Departure] = BoundedMap(MEMBERS_MAX)
        self._reasons: BoundedMap[Held, str] = BoundedMap(MEMBERS_MAX)
        """Why members have failed, as they answered: gossip does not say."""
        self._deployments: BoundedMap[PeerId, Deployment] = BoundedMap(MEMBERS_MAX)
        """Which versions members have deleted, as they answered last."""
        self._silent_s: BoundedMap[PeerId, float] = BoundedMap(MEMBERS_MAX)
        """When members last gave no answer."""
        self._asked: BoundedMap[PeerId, Member] = BoundedMap(MEMBERS_MAX)
        """Members whose patterns do not fit into gossip, with those that they have answered."""
        self.followers = followers
        self.gossip = gossip
        self.recordings = recordings
        self.sites = recordings.sites if recordings is not None else FleetSites()
        self.own = own
        """The node in this process."""
        self.on_departed: Callable[[PeerId], None] = lambda _: None
        """Called with each node of `mark_departed`."""
        self.reconnected_s = -math.inf
        self.find_refused: Callable[[], Awaitable[None]] | None = None
        self.tracker_client: Callable[[], NodeClient | None] = lambda: None
        """At a plain node, the tracker to which it announces, while that runs."""

    # --- nodes -----------------------------------------------------------------------------------

    def members(self) -> list[Member]:
        """The living members by gossip, this process first."""
        return list(filter(self._is_living, self._all_members()))

    def _all_members(self) -> list[Member]:
        members = self.gossip.members() if self.gossip is not None else []
        return list(map(self._with_patterns, members)) if self._asked else members

    def _with_patterns(self, member: Member) -> Member:
        """A member with the patterns that it has answered. They may have changed with its
        incarnation, unless it is gone."""
        asked = self._asked.get(member.id) if FOLLOWS_MANY in member.follows else None
        if asked is None or (asked.incarnation != member.incarnation and member.state < GONE):
            return member
        return replace(member, follows=asked.follows)

    async def _ask_patterns(self, clients: Clients) -> bool:
        """Ask the members whose patterns do not fit into gossip; True if any has answered. The
        others count as followers of every name: no wait may leave out a machine on a guess."""
        gossip = self.gossip
        if gossip is None:
            return False

        async def ask(member: Member) -> None:
            snapshot = await snapshot_of(Address(member.host, member.port), clients)
            if snapshot is not None and snapshot.id == member.id:
                images = filter(is_mirror_pattern, member.follows)
                self._asked[member.id] = replace(member, follows=(*snapshot.follows, *images))

        unknown = [
            member
            for member in self.members()
            if FOLLOWS_MANY in member.follows
            and self._state.node(member.id) is None
            and not gossip.is_hidden(member.id)
        ]
        for start in range(0, len(unknown), AT_ONCE):
            await together(map(ask, unknown[start : start + AT_ONCE]))
        return any(self._with_patterns(member) is not member for member in unknown)

    def is_behind_nat(self, peer: PeerId) -> bool:
        """Whether a node that announces is known by the address of its router."""
        record = self._state.node(peer)
        return record is not None and is_behind_nat(record.peer.host, record.addresses)

    def member(self, peer: PeerId) -> Member | None:
        """One of `members`."""
        member = self.gossip.member(peer) if self.gossip is not None else None
        return self._with_patterns(member) if member and self._is_living(member) else None

    def _is_living(self, member: Member) -> bool:
        departure = self._departed.get(member.id)
        return member.state < GONE and (
            departure is None
            or member.incarnation > departure.incarnation
            or self._clock() >= departure.until_s
        )

    def update_followers(self) -> None:
        """Tell the followers which members live, and which have left or died."""
        living: list[Member] = []
        gone: list[Member] = []
        for member in self._all_members():
            (living if self._is_living(member) else gone).append(member)
        self.followers.set_members(living)
        self.followers.set_gone(gone)
        self.followers.drop_forgotten(self.index)

    def mark_departed(self, peer: PeerId, for_s: float) -> None:
        """Note that a node has said that it leaves. For `for_s`, gossip that lags behind does not
        bring it back, unless its process starts again."""
        now = self._clock()
        member = self.gossip.member(peer) if self.gossip is not None else None
        incarnation = member.incarnation if member is not None else int(now * MS_PER_S)
        self._departed[peer] = _Departure(incarnation, now + for_s)
        self.on_departed(peer)

    def mark_tracker(self, peer: PeerId) -> None:
        """Note that a machine is another tracker, so that it is missed when it has gone."""
        if peer not in self.followers.trackers() and (node := self.node(peer)) is not None:
            self.update_followers()
            self.followers.set_tracker(node)

    def records(self) -> Iterable[NodeRecord]:
        """All nodes that announce to this process, or to another tracker."""
        return self._state.nodes()

    def nodes(self) -> Iterator[NodeReport]:
        return map(self._with_site, self._node_reports(self.members(), self._clock()))

    def _node_reports(self, members: Iterable[Member], now: float) -> Iterator[NodeReport]:
        records = {record.peer.id: record for record in self._state.nodes()}
        for member in members:
            record = records.pop(member.id, None)
            yield self._member_report(member, now) if record is None else node_report(record, now)
        for record in records.values():
            yield node_report(record, now)

    def _with_site(self, node: NodeReport) -> NodeReport:
        site = self.sites.map.site_of(node.id)
        if site == node.site == "":
            return node
        return replace(
            node,
            site=site,
            round_trips_s=self.sites.round_trips_s(node.id),
            site_rate_bytes_per_s=self.sites.rate_of(node.id),
        )

    def _member_report(self, member: Member, now: float) -> NodeReport:
        assert self.gossip is not None
        up_s = max(0.0, now - member.incarnation / MS_PER_S)
        return member_report(member, self.gossip.holdings_of(member.id), up_s)

    def node(self, peer: PeerId) -> NodeReport | None:
        """One of `nodes`."""
        record = self._state.node(peer)
        if record is not None:
            return self._with_site(node_report(record, self._clock()))
        member = self.member(peer)
        return self._with_site(self._member_report(member, self._clock())) if member else None

    async def deployments(
        self, clients: Clients, *, known: Container[PeerId] = ()
    ) -> list[NodeReport]:
        """As Fleet.deployments. The nodes that are `known` are not asked."""
        await self._ask_patterns(clients)
        nodes: dict[PeerId, NodeReport] = {}
        pace = LoopTurns()
        for node in self.nodes():
            nodes[node.id] = node
            await pace.step()
        self.update_followers()
        unheard = [n for n in nodes.values() if n.id not in known and self.is_unheard(n.id)]
        listed = await self._listed_by_tracker() if unheard else {}
        answers: list[tuple[NodeReport, SiteLinks | None]]
        answers = [(listed[node.id], None) for node in unheard if node.id in listed]
        unheard = [node for node in unheard if node.id not in listed]
        hidden = {n.id for n in unheard if self.gossip is not None and self.gossip.is_hidden(n.id)}
        asked = (node for node in unheard if node.id not in hidden)
        answers += await with_snapshots(asked, clients, self._silent_s)
        answers += [(node, None) for node in unheard if node.id in hidden]
        for node, _ in answers:
            if node.deployment is not None:
                self._deployments[node.id] = replace(node.deployment, releases=())
            if node is not nodes[node.id]:  # else it has not answered
                self.followers.set_deployment(node.id, node.deployment)
            if node.machine is not None:
                self.followers.set_host_name(node.id, node.machine.name)
            nodes[node.id] = node if node.id in hidden else self.followers.completed(node)
        self.sites.set_members(answers)
        if not (answers and self.sites.is_due(self._clock())):
            return list(nodes.values())
        for _ in self.sites.update(self._clock()):
            await pace.step()
        return list(map(self._with_site, nodes.values()))

    async def _listed_by_tracker(self) -> dict[PeerId, NodeReport]:
        """The machines that a plain node need not ask, because its tracker hears them. In a fleet
        of several sites it needs their links, which no list has."""
        if (client := self.tracker_client()) is None:
            return {}
        try:
            async with asyncio.timeout(WITHIN_S):
                nodes = await client.nodes()
        except (StrewError, TimeoutError) as error:
            _log.info("the tracker does not list its machines, so each is asked", reason=str(error))
            return {}
        return {
            node.id: replace(node, lease_s=0.0)
            for node in nodes
            if node.machine is not None and not (node.site or node.is_silent or node.id == self.own)
        }

    def has_unheard(self) -> bool:
        """Whether any living member `is_unheard`."""
        return any(self.is_unheard(member.id) for member in self.members())

    def is_unheard(self, peer: PeerId) -> bool:
        """Whether no announce says what a node runs now. One that has missed its announce, and
        lives by gossip, may have lost its way to the trackers: its lease here goes on."""
        record = self._state.node(peer)
        if record is None:
            return True
        if not self._is_late(record) or self.member(peer) is None:
            return False
        # another tracker would have sent its row
        return record.is_silent or not (record.stream and self.followers.trackers())

    async def followers_of_names(self, clients: Clients | None) -> list[NodeReport]:
        living = await self.deployments(clients) if clients is not None else self.nodes()
        completed = map(self.followers.completed, living)
        found = {n.id: self._with_name(n) for n in completed if n.follows or n.deployment}
        # a machine may have left while others were asked
        found |= {node.id: node for node in self.away(returning=True)}
        return list(found.values())

    def _with_name(self, node: NodeReport) -> NodeReport:
        if node.machine is not None:
            return node
        return replace(node, machine=MachineFacts(name=self.followers.host_name(node.id)))

    def away(self, *, returning: bool = False) -> list[NodeReport]:
        self.update_followers()  # one that left just now is not in `nodes`
        away = self.followers.away(returning=returning)
        if returning:
            away += self.lost()
        return list({node.id: node for node in away}.values())

    def lost(self) -> list[NodeReport]:
        """The ephemeral machines that have fallen silent in an activation that is in force."""
        gone = (n for n in self.followers.vanished() if n.id not in self.followers.goodbyes)
        silent = (node for node in gone if not self._has_left(node.id))
        return list(lost_in_activations(silent, self.index, self._clock()))

    def _has_left(self, peer: PeerId) -> bool:
        """Whether a machine has said goodbye by gossip."""
        member = self.gossip.member(peer) if self.gossip is not None else None
        return member is not None and member.state == MemberState.LEFT

    def departures(self) -> Departures:
        self.update_followers()
        followers = self.followers
        stopped = {*followers.goodbyes, *filter(self._has_left, followers.not_announcing())}
        stopped = {peer for peer in stopped if self._state.node(peer) is None}
        retired = {peer for peer in stopped if peer in followers.ephemeral}
        # a command may not have seen the failure before the goodbye
        retired -= {node.id for node in with_failed_hooks(followers.vanished(), self.index)}
        retired.update(followers.removed, followers.refused())
        now, dead = self._clock(), followers.dead_since_s.items()
        dead_s = {peer: now - since_s for peer, since_s in dead if peer in followers.ephemeral}
        return Departures(tuple(sorted(stopped - retired)), tuple(sorted(retired)), dead_s)

    def returning_s(self, reference: str) -> float:
        return self.followers.returning_s([reference])

    def targets(self, caller: Caller) -> Steps[list[TargetGroup]]:
        members = self.gossip.members() if self.gossip is not None else []
        ephemeral = self.followers.ephemeral
        gone = {m.id for m in members if m.id in ephemeral and self._has_gone(m)}
        members = without_forgotten((m for m in members if m.id not in gone), self.index)
        records = (record for record in self._state.nodes() if record.peer.id not in gone)
        return targeting(members, records, self.own, caller)

    def _has_gone(self, member: Member) -> bool:
        """Whether a member has left or died by gossip, and does not announce in time either."""
        record = self._state.node(member.id)
        return not self._is_living(member) and (record is None or self._is_late(record))

    def _is_late(self, record: NodeRecord) -> bool:
        """Whether a node has missed an announce. One whose event stream is open may miss one more:
        this tracker may be the one that is busy, and asking all machines would make that worse."""
        intervals = 2 if record.stream and not record.is_silent else 1
        due_s = record.heard_s + intervals * interval_of_lease(record) + LATE_S
        return record.announced_here and self._clock() > due_s

    # --- artifacts -------------------------------------------------------------------------------

    async def artifacts(self) -> list[ArtifactReport]:
        """As Fleet.artifacts. A tracker leaves out artifacts whose name was withdrawn, which are
        being deleted, and manifests without a name or a holder, which it keeps for a while."""
        gossip = self.gossip
        stored_s = await gossip.stored_times() if gossip is not None else {}
        opened = dict.fromkeys(gossip.open_artifacts() if gossip is not None else ())
        named = [name.artifact for name in self.names()]
        catalogued = [facts.artifact for facts in self._state.artifacts()]
        reports, pace = [], LoopTurns()
        for artifact in dict.fromkeys([*named, *opened, *catalogued]):
            await pace.step()
            report = self._artifact_report(artifact, stored_s.get(artifact) or self._clock())
            if report is None:
                continue  # it was deleted meanwhile
            is_in_use = gossip is None or report.held or artifact in opened
            if report.references or (is_in_use and not self._state.names.was_withdrawn(artifact)):
                reports.append(report)
        return reports

    def artifact(self, artifact: ArtifactId) -> ArtifactReport:
        report = self._artifact_report(artifact, 0.0)
        if report is None:
            raise unknown_artifact(artifact)
        return report

    def _artifact_report(self, artifact: ArtifactId, added_s: float) -> ArtifactReport | None:
        names = self.index.of_artifact(artifact)
        facts = self._artifact_facts(artifact, names, added_s)
        if facts is None:
            return None
        is_stored = self._state.has_complete(artifact) or (
            self.gossip is not None and self.gossip.is_stored(artifact)
        )
        if self.gossip is not None and not names and self.index.was_withdrawn(artifact):
            # other machines are deleting it, though they may still announce it
            is_stored &= self.gossip.open_manifest(artifact) is not None
        return artifact_report(facts, names, is_stored=is_stored)

    def _artifact_facts(
        self, artifact: ArtifactId, names: Sequence[Publication], added_s: float
    ) -> ArtifactFacts | None:
        """What the tracker's manifest says, or that of an open swarm, or else the last name.
        `added_s` is for an artifact that has no other date."""
        facts = self._state.facts(artifact)
        if facts is not None:
            return facts
        manifest = self.gossip.open_manifest(artifact) if self.gossip is not None else None
        if manifest is not None:
            return ArtifactFacts.from_manifest(
                manifest, names[-1].published_s if names else added_s
            )
        return ArtifactFacts.from_name(names[-1]) if names else None

    def is_catalogued(self, artifact: ArtifactId) -> bool:
        """Whether this process is a tracker and keeps the manifest of an artifact."""
        return self._state.facts(artifact) is not None

    def manifest_bytes(self, artifact: ArtifactId) -> int:
        facts = self._artifact_facts(artifact, (), 0.0)
        return facts.manifest_bytes if facts is not None else 0

    def arriving(self, artifact: ArtifactId) -> Arriving | None:
        return self.gossip.arriving(artifact) if self.gossip is not None else None

    async def manifest(self, artifact: ArtifactId, *, only_held: bool = False) -> bytes:
        raw = self._state.manifest(artifact)
        if raw is not None:
            return raw
        if self.gossip is None:
            raise unknown_artifact(artifact)
        return await self.gossip.manifest(artifact, only_held=only_held)

    async def recording(self, artifact: ArtifactId) -> Recording:
        if self.gossip is not None and not self.is_catalogued(artifact):
            return await self.gossip.recording(artifact)
        if self.recordings is None:
            raise unknown_artifact(artifact)
        return await self.recordings.recording(artifact)

    # --- names -----------------------------------------------------------------------------------

    @property
    def index(self) -> NameIndex:
        """The newest record of each name, withdrawn ones included."""
        return self._state.names if self.gossip is None else self.gossip.joined_index()

    def names(self) -> list[Publication]:
        return self.index.present()

    def resolve(self, reference: str) -> Publication:
        record = self.index.named(reference)
        if record is None:
            raise NotFoundError(f"no artifact is named {reference}", hint="see `strew ls`")
        return record

    def to_withdraw(self, reference: str, *, draft: bool) -> Publication | Forgetting:
        """The record that a withdrawal of a name replaces, or the one that forgets a machine. For a
        `draft` it may be a withdrawal itself. Raises NotFoundError if there is none."""
        if (peer := subject_in(Forgetting, reference)) is not None:
            return Forgetting(peer, self._last_incarnation(PeerId(peer)))
        known = self.index.get(reference) if draft else None
        return known or self.resolve(reference)

    def _last_incarnation(self, peer: PeerId) -> int:
        """The highest known incarnation of a machine. If a machine is forgotten twice, only the
        first record may still know it."""
        member = self.gossip.member(peer) if self.gossip is not None else None
        earlier = self.index.find(Forgetting, peer)
        return max(
            self.followers.incarnation_of(peer),
            member.incarnation if member is not None else 0,
            (earlier.record.incarnation or 0) if earlier is not None else 0,
        )

    def check_pointer(self, reference: str, artifact: ArtifactId) -> None:
        """Raises NotFoundError if a name such as app:current would name a version that was removed.
        Its followers are deleting the files, even if they still announce them, or another NAME has
        the same."""
        index, name = self.index, name_of(reference)
        if not is_pointer(reference):
            return
        if any(name_of(record.reference) == name for record in index.of_artifact(artifact)):
            return
        for record in index.of_name(name):
            if record.artifact == artifact and not is_pointer(record.reference):
                raise NotFoundError(
                    f"{record.reference} was removed, so {reference} cannot name it",
                    hint=f"push it again as {record.reference}",
                )

    def is_named_by_gossip(self, artifact: ArtifactId) -> bool:
        """Whether the names of an artifact can differ from those published at this process."""
        return not self.is_catalogued(artifact) or any(
            (own := self._state.publication(name.reference)) is None or own.version < name.version
            for name in self.index.of_artifact(artifact)
        )

    def newest_by_gossip(self) -> int:
        """The highest version of a name that gossip knows."""
        return newest_version(self.gossip.index) if self.gossip is not None else 0

    # --- for boards ------------------------------------------------------------------------------

    def facts(self, artifact: ArtifactId) -> Facts | None:
        """An artifact and its names; None if neither its manifest nor a name is known."""
        index = self.index
        names = index.of_artifact(artifact)
        now_s = self._clock()
        known = self._artifact_facts(artifact, names, now_s)
        return board_facts(known, names, index.newer(names, NEWER_KEPT), now_s) if known else None

    def facts_by_holders(self, artifact: ArtifactId) -> Facts:
        """What its holders say of an artifact without `facts`."""
        holdings = self.gossip.holdings(artifact) if self.gossip is not None else []
        counts = [held.chunk_count for held in holdings] + [
            record.holdings[artifact].holding.chunk_count
            for record in self._state.nodes()
            if artifact in record.holdings
        ]
        return Facts(
            artifact=artifact,
            references=(),
            name="",
            size_bytes=0,
            chunk_count=min(max(counts, default=0), CHUNKS_MAX),
            published_unix_s=self._clock(),
        )

    def machines_by_gossip(self, facts: Facts) -> Iterator[MachineAnnounce | None]:
        """The part of each member in a transfer. None for one whose announces count instead, that
        neither has the artifact nor follows a name of it, or that installed a newer version. Each
        is decided when it is taken, so the caller may pause in between."""
        gossip, artifact, published_s = self.gossip, facts.reported_as, facts.published_unix_s
        if gossip is None:
            return
        holdings = {held.id: held for held in gossip.holdings(artifact)}
        is_follower, publisher = follower_of(facts.references), gossip.publisher(artifact)
        is_overdue = self._clock() - facts.named_unix_s > OVERDUE_S
        is_over = facts.is_image and is_too_old(published_s, self._clock())
        index = self.index
        newer = {name.artifact for name in map(index.get, facts.newer) if name is not None}
        has_newer = {held.id for other in newer for held in gossip.holdings(other) if held.whole}
        for member in self._all_members():
            held, record = holdings.get(member.id), self._state.node(member.id)
            if record is not None:
                is_silent = is_overdue and record.heard_s < published_s
                takes_part = held is not None and is_silent and artifact not in record.holdings
            else:
                is_expected = is_follower(member.follows) and member.id not in has_newer
                is_expected = is_expected and not self.has_deleted(facts, member.id)
                takes_part = held is not None or (is_expected and not is_over)
            if takes_part and self._is_living(member):
                yield member_machine(
                    member,
                    held,
                    is_follower=is_follower(member.follows),
                    is_origin=held is not None and member.id == publisher,
                    host_name=self.followers.host_name(member.id),
                    reason=self._reasons.get(held, "") if held is not None else "",
                )
            else:
                yield None

    def has_deleted(self, facts: Facts, peer: PeerId) -> bool:
        """Whether a member has answered that its settings do not keep an artifact."""
        deployment = self._deployments.get(peer)
        member = self.member(peer) if deployment is not None and deployment.deleted else None
        return member is not None and is_deleted_at(facts, member.follows, deployment)

    async def ask_reasons(self, artifact: ArtifactId, clients: Clients) -> bool:
        if await self._ask_patterns(clients):
            return True
        facts, gossip = self.facts(artifact), self.gossip
        if facts is None or not facts.is_image or gossip is None:
            return False
        failed = [
            (held, member)
            for held in gossip.holdings(facts.reported_as)
            if held.state == "failed"
            and held not in self._reasons
            and not gossip.is_hidden(held.id)
            if self._state.node(held.id) is None and (member := self.member(held.id)) is not None
        ]

        async def ask(held: Held, member: Member) -> None:
            snapshot = await snapshot_of(Address(member.host, member.port), clients)
            report = snapshot.inactive.get(facts.reported_as, {}) if snapshot is not None else {}
            self._reasons[held] = str(report.get("reason", ""))[:REASON_CHARS_MAX]

        await together(starmap(ask, failed[:AT_ONCE]))
        return bool(failed)

    def replaced(self, artifact: ArtifactId, references: Iterable[str]) -> Callable[[PeerId], bool]:
        """A function that returns whether a node announced that it does not have an artifact that
        it follows or was notified of: then it has a newer version in its place."""
        is_follower = follower_of(references)

        def is_replaced(peer: PeerId) -> bool:
            record = self._state.node(peer)
            if record is None or artifact in record.holdings:
                return False
            return artifact in record.swarms or is_follower(record.follows)

        return is_replaced


class FleetByGossip(FleetView):
    """What a process knows of its fleet by gossip alone."""

    gossip: GossipView

    def nodes(self) -> Iterator[NodeReport]:
        """The members. Raises NotFoundError without gossip, because the fleet is unknown then."""
        if not (members := self.members()):
            raise NotFoundError("this node takes no part in gossip")
        return map(self._with_site, self._node_reports(members, self._clock()))

    @property
    def index(self) -> NameIndex:
        """The newest record of each name that gossip has brought, withdrawn ones included."""
        return self.gossip.index


def unknown_artifact(artifact: ArtifactId) -> NotFoundError:
    """The error for an artifact of which a process knows nothing."""
    return NotFoundError(f"nothing is known of {artifact}", hint="see `strew ls`")
