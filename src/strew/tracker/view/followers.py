"""The machines that follow names or have pods with volumes, here or away.

Which machines should have a version is answered from here for all commands, the dashboard and the
metrics. A machine is here while it announces to a tracker or is a living member by gossip. After
that it is away, until it returns, is evicted or forgotten (strew.protocol.forgotten), or has been
away for the time of the setting `away-for`. All are saved, so that a restart forgets nobody. Other
trackers count too, and stay away until they are removed. An ephemeral machine is not expected back.
When it goes, it is remembered as *vanished* for an hour. Unless it has said goodbye, it is saved as
being away, and `set_ephemeral` lets it vanish again after a restart.

A machine that runs another protocol is away too, and is reported as *refused* with the reason. Its
pods count as long as that lasts.

The pods of a machine that is away count for PODS_AWAY_S. A machine that follows no name, or is
ephemeral, is remembered only for its pods, and no longer than they count.

After a restart of a tracker its nodes announce within half a minute. Until they do, or gossip knows
them, they are neither here nor away, and clients that wait for all followers must know that. Nobody
waits for them at a node that is no tracker, so there they are away until gossip knows them.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from itertools import takewhile
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from strew import clocks
from strew.api.formats.values import NodeReport
from strew.api.server.other_protocols import RefusedMachine
from strew.content.digest import ArtifactId
from strew.content.reference import Address
from strew.discovery.announce.patterns import follower_of, follows
from strew.discovery.announce.records import NodeRecord
from strew.discovery.gossip.protocol import Member
from strew.limits.bounded import BoundedMap
from strew.protocol.forgotten import is_forgotten
from strew.protocol.messages import PeerId
from strew.protocol.name_index import NameIndex
from strew.protocol.records import Forgetting
from strew.protocol.releases import Deployment, artifacts_of
from strew.protocol_number import UNNUMBERED, Build
from strew.tracker.view.follower_file import FollowerFile
from strew.tracker.view.known_follower import KnownFollower
from strew.tracker.view.recent_use import RecentUse

COMES_BACK_S: Final = 30.0
"""Longest interval at which nodes try a tracker that does not answer
(strew.discovery.announce.announcer)."""


AWAY_FOR_S: Final = 7 * 86_400.0
"""Default of the setting `away-for`."""

AWAY_MAX: Final = 20_000
"""Machines that are remembered while they are away; those that left first are dropped."""

PODS_AWAY_S: Final = 900.0
"""How long the pods of a machine that is away still count. Kubernetes replaces them after about six
minutes, and the new pods need their versions. Higher: a dead machine keeps versions for longer."""

VANISHED_FOR_S: Final = 3600.0
"""How long an ephemeral machine is remembered after it has gone."""

FORGET_AFTER_S: Final = 3600.0
"""No machine is forgotten in the first hour of a process: the clock may have been wrong at boot."""

REFUSED_S: Final = 2.5 * COMES_BACK_S
"""How long a machine counts as refused after it was heard. It may miss one announce. Higher:
commands fail for longer after it was switched off."""


class _Refusal(NamedTuple):
    """A `machine` has shown another protocol at `at_s` of the steady clock."""

    machine: KnownFollower
    build: Build
    at_s: float


class Followers:
    """Remembers which followers are here and which are away. `clock` gives unix seconds, `steady`
    measures durations. `folder` is for the file. For `comes_back_s` after the start, machines that
    were here before are waited for."""

    def __init__(
        self,
        folder: Path | None,
        clock: Callable[[], float],
        away_for_s: float = AWAY_FOR_S,
        steady: Callable[[], float] = clocks.monotonic_s,
        *,
        comes_back_s: float = COMES_BACK_S,
    ) -> None:
        self._file = FollowerFile(folder, steady())
        self._clock = clock
        self._away_for_s = away_for_s
        self._steady = steady
        self._comes_back_s = comes_back_s
        self._started_s = steady()
        self._here: dict[PeerId, KnownFollower] = {}
        self._away: dict[PeerId, KnownFollower] = {}
        """Machines that are away, in the order in which they left."""
        self._addresses: dict[tuple[str, int], PeerId] = {}
        """The machine that is away from each address."""
        self._last_at: dict[tuple[str, int], PeerId] = {}
        """The machine that came last to each address, and is here or returning."""
        self._replaced: set[PeerId] = set()
        """Ids that have not announced since another one came to their address. A machine that lost
        its data folder is back with a new id before its old one is missed."""
        self._announcing: set[PeerId] = set()
        self._came: set[PeerId] = set()
        """Machines that have begun to announce since the last call of `drop_forgotten`."""
        self._members: dict[PeerId, Member] = {}
        """The living members, as gossip reported them last."""
        self._gone: set[PeerId] = set()
        """Members that are known to have left or died, as long as gossip remembers them."""
        self._returning: dict[PeerId, KnownFollower] = {}
        """Machines that were here before this process was started, and may still come back."""
        self._vanished: BoundedMap[PeerId, KnownFollower] = BoundedMap(AWAY_MAX)
        self._has_merged = False
        self._trackers: set[PeerId] = set()
        """An index of the machines that are or were known as trackers."""
        self.goodbyes: BoundedMap[PeerId, float] = BoundedMap(AWAY_MAX)
        """When machines have said goodbye, unless they have come back."""
        self.dead_since_s: BoundedMap[PeerId, float] = BoundedMap(AWAY_MAX)
        """When followers began to seem dead, unless they have been heard since."""
        self.removed: BoundedMap[PeerId, None] = BoundedMap(AWAY_MAX)
        """The machines that were forgotten or evicted, unless they have come back."""
        self._refusals: BoundedMap[PeerId, _Refusal] = BoundedMap(AWAY_MAX)
        self._recent_use = RecentUse()
        self._changes = 0
        """Counts the changes of machines that are here or away."""
        self._saved_changes = 0
        self.moves = 0
        """Counts the machines that came or left, and the changes of what they follow."""
        self.ephemeral: Container[str] = ()
        """The ids of ephemeral machines, which only a tracker with an authority knows."""
        self._counts: dict[tuple[str, ...], int] = {}
        """How many machines that follow one of these names are away, since the last change."""
        self._is_first = folder is not None
        """Whether no follower is known yet: all may still come."""
        self._lost = False
        """Whether nodes have known this tracker for longer than its state has: its folder was
        lost."""
        self.joins_others = False
        """Whether this process gets all members from other trackers when it starts."""
        self.on_replaced: Callable[[PeerId], None] = lambda _: None
        """Called with an id that is gone for good: evicted, forgotten, or replaced by another."""
        self.on_absent: Callable[[PeerId], None] = lambda _: None
        """Called with each machine that has ceased to be here."""
        self.on_vacated: Callable[[str], None] = lambda _: None
        """Called with the host of a machine that is not at its address any more."""
        self._read()
        self._expected = set(self._returning)
        """The machines that were here before the start, and have not reported since."""

    # --- machines that are here -------------------------------------------------------------------

    def on_announce(self, record: NodeRecord) -> None:
        """A node announced."""
        peer, machine = record.peer, record.machine
        is_known = peer.id in self._announcing or any(peer.id in known for known in self._known())
        self._lost |= record.announced_here and record.seen > 0 and not is_known
        if peer.id not in self._announcing:
            self._came.add(peer.id)
        self._announcing.add(peer.id)
        self._expected.discard(peer.id)
        self.note_silence(record)
        if not 0.0 < self.goodbyes.get(peer.id, 0.0) - record.heard_s < COMES_BACK_S:
            self.goodbyes.pop(peer.id, None)  # else a database has brought an earlier announce
        if peer.id in self._replaced:  # two machines behind one NAT
            self._replaced.remove(peer.id)
            self._changed()
        name = machine.name if machine is not None else ""
        follower = KnownFollower(peer.host, peer.port, record.follows, peer.zone, name)
        follower = follower.reporting(record.deployment, max(0.0, record.heard_s))
        self._set_here(peer.id, follower, has_started=not record.seen)
        self._is_first &= not record.follows

    def note_silence(self, record: NodeRecord) -> None:
        """Note whether a node seems dead."""
        if not (record.seems_dead and record.follows):
            self.dead_since_s.pop(record.peer.id, None)
        elif record.peer.id not in self.dead_since_s:
            self.dead_since_s[record.peer.id] = self._clock()

    def on_leave(self, peer: PeerId, heard_s: float) -> None:
        """A node has left, or its lease has expired; `heard_s` as in Follower."""
        self._announcing.discard(peer)
        self._check(peer, heard_s)

    def set_members(self, members: Iterable[Member]) -> None:
        """Set the living members by gossip, every few seconds."""
        before = self._members
        self._members = {member.id: member for member in members}
        for peer, member in self._members.items():
            is_known = before.get(peer) is member
            if not is_known and peer not in self._announcing:  # an announce says more
                self._set_member(member)
            self._raise(peer, member.incarnation)
        for peer in before.keys() - self._members.keys():
            self._gone.add(peer)
            self._check(peer, self._clock())

    def set_gone(self, members: Sequence[Member]) -> None:
        """Set the members that left or died, after `set_members`. One that came and went between
        two calls is away, unless another machine has had its address."""
        for member in members:
            if member.id in self._gone or member.id in self.ephemeral or not member.follows:
                continue
            address = member.host, member.port
            is_known = any(member.id in known for known in self._known())
            if not (is_known or address in self._last_at or address in self._addresses):
                now, came_s = self._clock(), member.incarnation / 1000.0
                follower = KnownFollower(*address, member.follows, member.zone, "", now, came_s)
                self._set_away(member.id, follower)
        for member in members:
            self._raise(member.id, member.incarnation)
        self._gone = {member.id for member in members}

    def host_name(self, peer: PeerId) -> str:
        """The host name of a machine that is here; empty if it is unknown."""
        follower = self._here.get(peer)
        return follower.name if follower is not None else ""

    def set_host_name(self, peer: PeerId, name: str) -> None:
        """Record a member's host name, which gossip does not carry."""
        follower = self._here.get(peer)
        if follower is not None and name:
            self._set_here(peer, msgspec.structs.replace(follower, name=name))

    def set_deployment(self, peer: PeerId, deployment: Deployment | None) -> None:
        """Record what is installed on a machine, which gossip does not carry. A member was asked
        for it, or a node has reported it as it left."""
        self._expected.discard(peer)
        self.dead_since_s.pop(peer, None)
        follower, member = self._here.get(peer), self._members.get(peer)
        if follower is None and member is not None and not member.follows:
            follower = KnownFollower(member.host, member.port, (), member.zone)
        if follower is not None:
            self._set_here(peer, follower.reporting(deployment, self._clock()))

    def completed(self, node: NodeReport) -> NodeReport:
        """The report of a member that has not answered, with what it answered last."""
        follower = self._here.get(node.id)
        if follower is None or follower.deployment is None or node.deployment is not None:
            return node
        age_s = max(0.0, self._clock() - follower.reported_s) if follower.reported_s else 0.0
        return msgspec.structs.replace(
            node, deployment=follower.deployment, heard_s=age_s, is_silent=True
        )

    def has_any(self, *, but: PeerId | None) -> bool:
        """Whether any known machine `but` one follows a name."""
        everybody = *self._known(), self._vanished
        return any(known[peer].follows for known in everybody for peer in known if peer != but)

    def forget(self, machine: str) -> None:
        """Forget an evicted machine, which is given by its id, host name, HOST or HOST:PORT."""
        for known in (*self._known(), self._vanished):
            for peer, follower in list(known.items()):
                address = f"{follower.host}:{follower.port}"
                if machine in (peer, follower.name, follower.host, address):
                    self._remove(peer, known)

    def set_ephemeral(self, peers: Container[str]) -> None:
        """Set the ids of the ephemeral machines, and drop those of them that are away."""
        self.ephemeral = peers
        for peer in [peer for peer in self._away if peer in peers and self._away[peer].follows]:
            follower = self._away[peer]
            self._drop_away(peer)
            self._depart(peer, follower)

    def drop_forgotten(self, names: NameIndex) -> None:
        """Drop the machines that are not here, and were forgotten since they came last."""
        for peer in self._came:
            if (found := names.find(Forgetting, peer)) is not None:
                self._raise(peer, outlived=found.envelope.version)
        self._came.clear()
        for known in (self._away, self._returning, self._vanished):
            for peer, follower in list(known.items()):
                if is_forgotten(
                    peer, follower.came_s, names, follower.incarnation, follower.outlived
                ):
                    self._remove(peer, known)

    def incarnation_of(self, peer: PeerId) -> int:
        """The highest incarnation of a machine that gossip has reported; 0 if there is none."""
        follower = self._follower(peer)
        return follower.incarnation if follower is not None else 0

    def _raise(self, peer: PeerId, incarnation: int = 0, outlived: int = 0) -> None:
        for known in self._known():
            last = known.get(peer)
            if last is not None and (last.incarnation < incarnation or last.outlived < outlived):
                known[peer] = msgspec.structs.replace(
                    last,
                    incarnation=max(last.incarnation, incarnation),
                    outlived=max(last.outlived, outlived),
                )
                self._changes += 1  # the counts stay valid

    def _follower(self, peer: PeerId) -> KnownFollower | None:
        return next((known[peer] for known in self._known() if peer in known), None)

    def _remove(self, peer: PeerId, known: dict[PeerId, KnownFollower]) -> None:
        self._vacate(peer, known[peer])
        self._drop_away(peer)
        known.pop(peer, None)
        self._refusals.pop(peer, None)
        self.removed[peer] = None
        self._gone.add(peer)
        self._changed()
        self.on_replaced(peer)

    def _known(self) -> tuple[dict[PeerId, KnownFollower], ...]:
        return self._here, self._away, self._returning

    def _set_member(self, member: Member) -> None:
        known = self.last_of(member.id) or KnownFollower("", 0, ())
        if member.incarnation > known.incarnation and member.id not in self._here:
            self.goodbyes.pop(member.id, None)
        was_here = member.id in self._returning
        self._is_first &= not (member.follows and (was_here or self.joins_others))
        follower = KnownFollower(member.host, member.port, member.follows, member.zone, known.name)
        self._set_here(member.id, follower.reporting(known.deployment, known.reported_s))

    def _set_here(
        self, peer: PeerId, follower: KnownFollower, *, has_started: bool = False
    ) -> None:
        last = self._follower(peer) or follower
        for absent in (self._returning, self._vanished, self.removed, self._refusals):
            absent.pop(peer, None)
        is_tracker = last.is_tracker or follower.is_tracker
        if last.volumes != follower.volumes:
            self._recent_use.note_change(
                last.volumes, follower.volumes, self._steady(), has_started=has_started
            )
        if not (follower.follows or follower.volumes or is_tracker):
            if peer in self._here:
                self._vacate(peer, self._here.pop(peer))
                self._changed()
            self._drop_away(peer)
            return
        before = self._here.get(peer)
        came_s = before.came_s if before is not None else self._clock()
        follower = msgspec.structs.replace(
            follower,
            came_s=came_s,
            incarnation=last.incarnation,
            outlived=last.outlived,
            is_tracker=is_tracker,
        )
        if before and before.reporting(follower.deployment, follower.reported_s) == follower:
            self._changes += before.deployment != follower.deployment  # the counts stay valid
            self._here[peer] = follower  # so that an equal deployment is not in memory twice
            return
        self._drop_away(peer)
        address = follower.host, follower.port
        if before is None or (before.host, before.port) != address:
            if before is not None:
                self._vacate(peer, before)
            self._arrive(peer, address)
        self._here[peer] = follower
        self._changed()

    def _arrive(self, peer: PeerId, address: tuple[str, int]) -> None:
        """Note that a machine is new at an address: an earlier id there is not expected back."""
        away = self._addresses.get(address)
        if away is not None:
            self._drop_away(away)
            self.on_replaced(away)
        earlier = self._last_at.get(address, peer)
        member, other = self._members.get(peer), self._members.get(earlier)
        if member is not None and other is not None and member.incarnation < other.incarnation:
            self._replaced.add(peer)  # gossip brought the old id last
            return
        if earlier != peer:
            self._replaced.add(earlier)
        self._last_at[address] = peer

    def _vacate(self, peer: PeerId, follower: KnownFollower) -> None:
        """Note that a machine is not at its address any more."""
        self._replaced.discard(peer)
        self.on_vacated(follower.host)
        if self._last_at.get((follower.host, follower.port)) == peer:
            del self._last_at[follower.host, follower.port]

    def _depart(self, peer: PeerId, follower: KnownFollower) -> None:
        """Count a machine as away, unless it is back with another id or is ephemeral."""
        if peer in self._replaced:
            self.on_replaced(peer)
        elif peer in self.ephemeral:
            self.on_replaced(peer)
            self._vanished[peer] = follower
            self._remember_pods(peer, follower)
        else:
            self._set_away(peer, follower)
        self._vacate(peer, follower)
        self._changed()

    def _check(self, peer: PeerId, heard_s: float) -> None:
        """Let a machine depart if it neither announces nor is a living member."""
        if peer in self._announcing or peer in self._members:
            return
        follower = self._here.pop(peer, None)
        is_starting = self._steady() - self._started_s < self._comes_back_s
        if follower is not None and is_starting and peer in self._expected:
            # no lease covers it yet, and gossip gives up a busy machine within seconds
            self._returning[peer] = msgspec.structs.replace(follower, heard_s=heard_s)
        elif follower is not None:
            if peer in self.ephemeral:  # until then, a rollout would have counted it
                heard_s = self.dead_since_s.get(peer, self._clock())
            self._depart(peer, msgspec.structs.replace(follower, heard_s=heard_s))
            self.on_absent(peer)

    def _set_away(self, peer: PeerId, follower: KnownFollower) -> None:
        while len(self._away) >= AWAY_MAX:
            self._drop_away(next(iter(self._away)))
        self._away[peer] = follower
        self._addresses[follower.host, follower.port] = peer
        self._changed()

    def _drop_away(self, peer: PeerId) -> None:
        follower = self._away.pop(peer, None)
        if follower is not None:
            self._addresses.pop((follower.host, follower.port), None)
            self._changed()

    def _changed(self) -> None:
        self._changes += 1
        self.moves += 1
        self._counts.clear()

    # --- pods -------------------------------------------------------------------------------------

    def used_by_pods(self) -> set[ArtifactId]:
        """The artifacts that pods have mounted or wait for, or did so a moment ago."""
        self._forget_old()
        self._forget_pods()
        volumes = (pods for known in self._known() for f in known.values() for pods in f.volumes)
        return self._recent_use.artifacts(self._steady()) | artifacts_of(volumes)

    def _remember_pods(self, peer: PeerId, follower: KnownFollower) -> None:
        """Remember an ephemeral machine for its pods alone: its node may only be restarting."""
        if follower.volumes:
            self._set_away(peer, msgspec.structs.replace(follower, follows=()))

    def _forget_pods(self) -> None:
        """Drop the pods of the machines that have been away for too long. They have that time anew
        after a start of this process, which may have been off together with them."""
        now, limit_s = self._clock(), min(PODS_AWAY_S, self._away_for_s)
        if self._steady() - self._started_s < limit_s:
            return
        refused = self.refused()
        for peer, follower in [entry for entry in self._away.items() if entry[1].volumes]:
            if abs(now - follower.heard_s) < limit_s or peer in refused:
                continue
            if follower.follows and follower.deployment is not None:
                without = msgspec.structs.replace(follower.deployment, volumes=())
                self._away[peer] = follower.reporting(without, follower.reported_s)
                self._changes += 1  # the counts stay valid
            else:
                self._drop_away(peer)

    # --- machines that are away -------------------------------------------------------------------

    def away(self, *, returning: bool = False) -> list[NodeReport]:
        """All machines that are away. With `returning`, also those that have not reconnected since
        the start of this process and are still waited for."""
        now = self._clock()
        self._forget_old()
        absent = self._away | self._returning if returning else self._away
        reports = {p: known.away_report(p, now) for p, known in absent.items() if known.port}
        for peer in self.refused():
            machine, build, _ = self._refusals[peer]
            reports[peer] = absent.get(peer, machine).refused_report(peer, now, build)
        return list(reports.values())

    def on_refused(self, machine: RefusedMachine) -> None:
        """Note that a machine runs another protocol. While it is here, that is outdated news."""
        peer, (_, follows, name, build) = machine.peer, machine
        if peer.id in self._announcing or peer.id in self._members:
            return
        if (waited := self._returning.pop(peer.id, None)) is not None:
            self._depart(peer.id, waited)
        earlier = self._refusals.get(peer.id)
        known = earlier.machine if earlier else self.last_of(peer.id)
        known = known or KnownFollower("", 0, (), heard_s=self._clock())
        if earlier and build == UNNUMBERED:  # only an announce tells its version
            build = earlier.build
        known = msgspec.structs.replace(
            known, host=peer.host, port=peer.port, zone=peer.zone, name=name or known.name
        )
        known = msgspec.structs.replace(known, follows=follows)
        self._refusals[peer.id] = _Refusal(known, build, self._steady())
        self._is_first &= not follows

    def refused(self) -> dict[PeerId, Build]:
        """The machines that run another protocol, and their builds."""
        since_s = self._steady() - REFUSED_S
        return {peer: one.build for peer, one in self._refusals.items() if one.at_s > since_s}

    def vanished(self) -> list[NodeReport]:
        """The ephemeral machines that have gone, and have no successor at their address."""
        now = self._clock()
        return [
            known.away_report(peer, now)
            for peer, known in self._vanished.items()
            if not self._has_successor(known)
        ]

    def _has_successor(self, absent: KnownFollower) -> bool:
        """Whether a machine has the address of an absent one, and has not run beside it, as
        machines behind one router do."""
        peer = self._last_at.get((absent.host, absent.port))
        other = self._here.get(peer) if peer is not None else None
        return other is not None and not 0 < other.incarnation / 1000.0 < absent.reported_s

    def away_count(self, references: Sequence[str] | None = None) -> int:
        """How many machines that follow one of these names are away; without names, any."""
        self._forget_old()
        if references is None or not self._away:
            return sum(bool(known.follows) for known in self._away.values())
        names = tuple(references)
        if names not in self._counts:
            is_follower = follower_of(names)
            self._counts[names] = sum(is_follower(known.follows) for known in self._away.values())
        return self._counts[names]

    def _forget_old(self) -> None:
        up_s = self._steady() - self._started_s
        if self._returning and up_s >= self._comes_back_s:
            for peer, follower in self._returning.items():
                if peer not in self._here and follower.port:  # else its address is not known
                    self._depart(peer, follower)
                    self._vanished.pop(peer, None)  # it may have said goodbye in the meantime
            self._returning.clear()
        if up_s < FORGET_AFTER_S:
            return
        for peer in self._older_than(self._away_for_s, self._away):
            self._drop_away(peer)
        for peer in self._older_than(VANISHED_FOR_S, self._vanished):
            del self._vanished[peer]

    def _older_than(self, age_s: float, absent: dict[PeerId, KnownFollower]) -> list[PeerId]:
        """The first of these machines that have been silent for this long, without trackers."""
        until_s = self._clock() - age_s
        old = takewhile(lambda peer: absent[peer].heard_s <= until_s, absent)
        return [peer for peer in old if not absent[peer].is_tracker]

    def returning_s(self, references: Sequence[str]) -> float:
        """For how long followers of these names may still come back; 0 if none is missing."""
        left_s = self._started_s + self._comes_back_s - self._steady()
        if left_s <= 0.0:
            return 0.0
        is_missing = any(
            follows(follower.follows, reference)
            for follower in self._returning.values()
            for reference in references
        )
        return left_s if is_missing or self._is_first or self._lost else 0.0

    # --- other trackers ---------------------------------------------------------------------------

    def set_tracker(self, node: NodeReport) -> None:
        """Note that a machine which is here is another tracker."""
        known = self._here.get(node.id)
        if known is None or not known.is_tracker:
            name = node.machine.name if node.machine is not None else ""
            known = known or KnownFollower(node.host, node.port, node.follows, node.zone, name)
            self._trackers.add(node.id)
            self._set_here(node.id, msgspec.structs.replace(known, is_tracker=True))

    def trackers(self) -> dict[PeerId, Address]:
        """The other trackers, here or away."""
        found = ((peer, self._follower(peer)) for peer in sorted(self._trackers))
        return {peer: Address(f.host, f.port) for peer, f in found if f and f.is_tracker}

    def trackers_away(self) -> int:
        """How many trackers are away."""
        self._forget_old()
        return sum(peer in self._away for peer in self.trackers())

    def not_announcing(self) -> list[PeerId]:
        """The machines of which only a last report is known."""
        everybody = *self._known(), self._vanished
        return [peer for known in everybody for peer in known if peer not in self._announcing]

    def last_of(self, peer: PeerId) -> KnownFollower | None:
        """What is remembered of a machine, for another tracker. One that may still return after the
        start of this process is given as being here."""
        if (known := self._returning.get(peer)) is not None:
            return msgspec.structs.replace(known, heard_s=0.0)
        return self._vanished.get(peer) or self._follower(peer)

    def has_later(self, peer: PeerId, deployment: Deployment | None, at_s: float) -> bool:
        """Whether a machine has reported something else, or has said goodbye, since that time."""
        known = self.last_of(peer)
        if known is None or not at_s < known.reported_s <= self._clock():
            return False
        return peer in self.goodbyes or known.deployment != deployment

    def merge(self, peer: PeerId, theirs: KnownFollower | None, *, said_goodbye: bool) -> None:
        """Take over what another tracker remembers of a machine, as far as that is newer."""
        own, now = self.last_of(peer), self._clock()
        if theirs is None or not theirs.port or peer in self.removed:
            return
        self._has_merged = True
        is_newer = own is None or not theirs.reported_s < own.reported_s <= now
        if said_goodbye and is_newer:
            self.goodbyes[peer] = theirs.reported_s
        if own is None:
            is_recent = theirs.is_tracker or now - theirs.heard_s < self._away_for_s
            if theirs.heard_s and is_recent and self._takes_address(theirs):
                self._depart(peer, theirs)
        else:
            if is_newer and theirs.deployment is not None:
                own = own.reporting(theirs.deployment, theirs.reported_s)
                own = msgspec.structs.replace(own, follows=theirs.follows, name=theirs.name)
            heard_s = max(own.heard_s, theirs.heard_s)
            if peer in self._here:
                self._set_here(peer, own)
            elif heard_s:
                self._returning.pop(peer, None)
                self._depart(peer, msgspec.structs.replace(own, heard_s=heard_s))
        if theirs.is_tracker:
            self._trackers.add(peer)

    def _takes_address(self, absent: KnownFollower) -> bool:
        """Whether a machine was the last one at its address. An earlier one is dropped then."""
        address = absent.host, absent.port
        rival = self._last_at.get(address) or self._addresses.get(address)
        if rival is None or (known := self._follower(rival)) is None:
            return True
        if rival in self._here:
            return not self._has_successor(absent)
        if known.came_s >= absent.came_s:
            return False
        self._returning.pop(rival, None)
        self._vacate(rival, known)
        self._drop_away(rival)
        self.on_replaced(rival)
        return True

    def _sort_absent(self) -> None:
        """Restore the order in which the machines have left, after calls of `merge`."""
        self._has_merged = False
        for absent in (self._away, self._vanished):
            ordered = sorted(absent.items(), key=lambda entry: entry[1].heard_s)
            absent.clear()
            absent.update(ordered)

    # --- the file --------------------------------------------------------------------------------

    async def keep(self, *, last: bool = False) -> None:
        """Save all machines every few seconds and at the end, if something has changed."""
        now = self._steady()
        if self._has_merged:
            self._sort_absent()
        self._forget_old()
        self._forget_pods()
        is_due = last or self._file.is_due(len(self._here) + len(self._away), now)
        if is_due and self._changes != self._saved_changes:
            self._saved_changes = self._changes
            silent = {p: known for p, known in self._vanished.items() if p not in self.goodbyes}
            await self._file.save(
                self._away, self._returning, self._here | silent, without=self._replaced, now=now
            )

    def _read(self) -> None:
        now = self._clock()
        for peer, known in self._file.load().items():
            if known.heard_s:
                self._set_away(peer, known)
            else:
                self._returning[peer] = msgspec.structs.replace(known, heard_s=now)
                if known.port:
                    self._last_at[known.host, known.port] = peer
            if known.is_tracker:
                self._trackers.add(peer)
        self._saved_changes = self._changes
