"""Keeps the folder of a node that follows names up to date.

What belongs in the folder (strew.agent.install.wanted) depends on the known names only, not on the
order in which they came or what the process did before a restart. But a place stays with its owner
(strew.agent.install.owners). `check` compares names and folder after each change, for the places
that changed, and every few seconds for all: it downloads what is missing, also what was deleted,
cancels downloads of replaced versions, and reports to the fleet why an artifact is not in the
folder. A place is looked at again until it has what belongs there and that was reported, whatever
became of earlier downloads.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import math
from collections import deque
from collections.abc import Collection
from pathlib import Path

from strew import clocks
from strew.agent.artifacts.retention.versions import Versions
from strew.agent.artifacts.running.holds import Wish
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.artifacts.running.targets import NEWER_ARE_KEPT, WAS_REMOVED, Followed
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames, run_checks
from strew.agent.install.activating import Activator
from strew.agent.install.damage import DamageCheck
from strew.agent.install.early_downloads import EarlyDownloads
from strew.agent.install.followed_names import FollowedNames
from strew.agent.install.hooks import Hooks
from strew.agent.install.installer import HINTS_MAX, REFUSED_MAX, RETRY, START_WITHIN_S
from strew.agent.install.late import LateDownloads
from strew.agent.install.owners import Claim, Owners
from strew.agent.install.places import Places
from strew.agent.install.staged import StagedChecks
from strew.agent.install.wanted import InstalledEarlier, Refusal, Wanted
from strew.api.formats.current import takes_part
from strew.content.digest import ArtifactId
from strew.content.reference import parse_name
from strew.discovery.announce.patterns import name_of
from strew.errors import DiskError, IntegrityError, StrewError
from strew.lifecycle.holds import TARGET_RANK, HoldKind
from strew.lifecycle.states import LifeState
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.node import Obtain
from strew.protocol.messages import Invited, PeerId, StateChanged
from strew.protocol.name_index import NameIndex, rank
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import NOWHERE, Position, is_active_name, is_pointer, number_of
from strew.security.members.trusting import Trusting
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.store.values import StoredArtifact
from strew.tasks import in_thread

CHECK_EVERY_S = 3.0
"""Interval of checks for deleted versions and links. Lower: they are restored sooner, but each
check calls `lstat` on all active versions."""

ALL_EVERY_S = 60.0
"""How often places are compared with the store's index although nothing has changed."""

INACTIVE_AT_ONCE = 8
"""Of the releases that are not active, each regular check looks at this many, in turn. Lower: a
deleted one returns later; higher: a long history costs an idle node more."""

INFORMED_WITHIN_S = 3.0
"""After a start the saved names may be outdated, so their refusal is not reported for this long."""

BEGUN_MAX, BEGUN_FOR_S = 32, 5.0
"""At most this many downloads run that began within this time, so that those that are stuck hold up
no others. Higher: a new machine with a thousand small files to get spends its time on timers and
samples of all of them."""

_log = Logger(__name__)


class Follower:
    """Holds the artifacts that belong in the folder until they are there. `run` checks
    regularly."""

    def __init__(
        self,
        patterns: tuple[str, ...],
        peer: PeerId,
        places: Places,
        owners: Owners,
        activator: Activator | None,
        hooks: Hooks,
        damage: DamageCheck,
        driver: Driver,
        store: DiskStore,
        swarms: Swarms,
        artifacts: Artifacts,
        names: KnownNames,
        trusting: Trusting,
        versions: Versions,
    ) -> None:
        """Follows the names that match `patterns`. `activator` is None if `places` has one version
        of each file."""
        self._patterns = patterns
        self._number = number_of(peer)
        self._places = places
        self._owners = owners
        self._activator = activator
        self._hooks = hooks
        self._damage = damage
        self._staged = StagedChecks(hooks, damage)
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self._names = names
        self._trusting = trusting
        self._versions = versions
        self.early = EarlyDownloads(patterns, places, driver, artifacts, names, trusting)
        hooks.outdate(places.has_other)
        hooks.owner_at = owners.name_at
        hooks.on_success = versions.succeeded
        hooks.meaning = lambda record, replaced: self._followed().meaning(record, replaced)
        self._tags_revision: int | None = None
        """The revision of the names when the hooks last looked at their tags."""
        self._due = asyncio.Event()
        self._checking = asyncio.Lock()
        self._wanted = Wanted(places)
        self._wishes: dict[ArtifactId, Wish] = {}
        """The downloads that are under way by a name."""
        self._late = LateDownloads(swarms, artifacts)
        self._finishing: dict[str, Wish] = {}
        """By place, the downloads that go on although another version belongs there."""
        self._open: set[str] = set()
        """Places that may lack what belongs there, or of which that was not reported."""
        self._all_s = -math.inf
        """When places were last compared with the store's index."""
        self._all_turns: deque[str] = deque()
        self._files_turns: deque[str] = deque()
        """The releases that the two regular checks have yet to look at in this round."""
        self._files_s = -math.inf
        """When the folder was last checked for deleted files."""
        self._hints: BoundedMap[ArtifactId, Obtain] = BoundedMap(HINTS_MAX)
        """Downloads that the node has started, with hints where to get the manifest."""
        self._since_s: dict[ArtifactId, float] = {}
        """When the other names became known."""
        self._failures: dict[ArtifactId, int] = {}
        self._refused: BoundedMap[str, Publication] = BoundedMap(REFUSED_MAX)
        """By reference, the newest publication that was not trusted."""
        self._untrusted: set[ArtifactId] = set()
        """Artifacts that are not here because none of their names is trusted."""
        self._placeless: set[ArtifactId] = set()
        """Artifacts that are not here because their place is another NAME's."""
        self._reported: dict[ArtifactId, tuple[str, str]] = {}
        """State and reason, as reported to the fleet, of artifacts that are not downloaded."""
        self._to_place: set[ArtifactId] = set()
        """Artifacts in the store that are reported as being fetched, because a followed name has
        come for them."""
        self._damaged: set[ArtifactId] = set()
        """Artifacts in the folder that lost chunks by a disk fault."""
        self._unchecked: dict[str, Publication] = {}
        """By file name, a later push of the installed files, until they are found intact."""
        self._informed_s = driver.now() + INFORMED_WITHIN_S
        self._has_earlier = False
        """Whether the versions that an earlier process put in place have been read."""
        self._has_owners = False
        """Whether the saved owners have been compared with the folder."""
        self._is_idle = not patterns
        """True if no name has been followed since the start, so there is nothing to check."""

    def _followed(self) -> FollowedNames:
        """The followed names as they are now."""
        position = Position(self._hooks.deployment.wave, self._number)
        return FollowedNames(self._names.index(), self._patterns, position)

    def position_in(self, name: str) -> Position:
        """The position of this machine in the rollouts of a NAME."""
        names = self._followed()
        return names.position if takes_part(names.patterns, self._names.index(), name) else NOWHERE

    # --- events ----------------------------------------------------------------------------------

    def apply(self, settings: Settings) -> None:
        """Take over new settings. Downloads of names that are no longer followed are cancelled;
        their installed files stay."""
        is_changed, self._patterns = settings.follow != self._patterns, settings.follow
        names = self._followed()
        if is_changed:
            self.early.follow(names.patterns)
            self._refused.retain(lambda publication: names.has(publication.reference))
            if self._activator is None:
                self._hooks.keep_followed(lambda record: names.has(record.reference))
            else:
                self._hooks.keep_followed(names.activates)
            self._is_idle = False
        self._hooks.apply(settings)
        if self._activator is not None:
            self._activator.apply(self._hooks.deployment.wave, names)
        self.names_changed()

    def on_name(self, obtain: Obtain) -> None:
        """Handle a followed name whose download the node starts."""
        record = obtain.publication
        self._names.add(record)
        if self._activator is None:
            if is_pointer(record.reference):
                if is_active_name(record.reference) and record.name not in self._unchecked:
                    self._hooks.activated(record.name, record)
            elif self._hooks.is_pushed_again(record.name, record):
                self._unchecked[record.name] = record
                self._open.add(record.name)
            else:
                self._hooks.pushed(record.name, record)
        elif is_pointer(record.reference):
            self._activator.on_name(record, self._followed())
            if record.artifact in self._swarms:
                return  # it is here
        else:
            self._staged.on_name(record)
        self._failures.pop(record.artifact, None)
        self._hints[record.artifact] = obtain
        if self._is_only_stored(record.artifact):  # else it would seem to be in place
            self._driver.tell(StateChanged(record.artifact, "fetching"))
            self._to_place.add(record.artifact)
        self.names_changed()

    def on_invited(self, invited: Invited) -> None:
        """Begin an early download if a peer invites this node with a trusted notice."""
        self._driver.spawn(self.early.on_invited(invited))

    def on_voided(self, artifact: ArtifactId) -> None:
        """End the early download of an artifact whose notice no longer holds."""
        self.early.on_voided(artifact)

    def refused(self, publication: Publication) -> None:
        """Remember an untrusted publication of a followed name, to report it."""
        reference = publication.reference
        known = self._refused.get(reference)
        if known is not None and rank(known) >= rank(publication):
            return
        if publication.name and not is_withdrawn(publication) and self._followed().has(reference):
            self._refused[reference] = publication
            self.names_changed()

    def trust_changed(self) -> None:
        """Apply a change of the trusted keys. Files in place stay, and may be replaced by any
        version; downloads by names that are no longer trusted are cancelled."""
        self._has_earlier = True
        self._wanted.set_earlier({})
        admits = self._trusting.admits
        self._names.keep_trusted(admits)
        self.early.trust_changed()
        self._late.keep_only(())
        self._hints.retain(lambda obtain: admits(obtain.publication))
        self.names_changed()

    def names_changed(self) -> None:
        """Check soon; changes that come together are handled by one check."""
        self._due.set()

    def damaged(self, artifact: ArtifactId) -> None:
        """Download the lost chunks of an artifact again, if it still belongs in the folder."""
        self._damaged.add(artifact)
        self._open |= self._wanted.places_of((artifact,))
        self._due.set()

    async def on_fetch_request(self, artifact: ArtifactId) -> Transfer | None:
        """Download an artifact now, on request. None if it has no name that is followed and
        trusted."""
        self._since_s[artifact] = -math.inf
        self._all_s = -math.inf  # it may have lost its files just now
        if self._activator is not None:
            self._all_turns.appendleft(artifact)
            self._files_turns.appendleft(artifact)
        await self.check()
        if not self.wants(artifact):
            self._since_s.pop(artifact, None)
            return None
        return self._artifacts.transfers.get(artifact)

    def installed(self, publication: Publication, path: Path, *, urgent: bool = False) -> bool:
        """Handle an artifact that was put into the folder. Returns True if the follower reports its
        state. `urgent`: no download has ended, whose report would tell the fleet."""
        if self._activator is not None:
            self._due.set()  # it may have to be activated
            return False
        names = self._followed()
        self._owners.installed(publication, names)
        if publication.name in self._wanted.refused:
            self._wanted.look_again(publication.name)
            self._due.set()
        replaced = self._hooks.at(publication.name)
        if replaced is not None and replaced != publication.artifact:
            self._swarms.withdraw_report(replaced)  # the report of its hook or edited files
        pushed = [record for record in names.alike(publication) if not is_pointer(record.reference)]
        return self._hooks.installed(
            publication.name,
            parse_name(publication.reference),
            publication,
            path,
            pushed=pushed[-1] if pushed else publication,
            urgent=urgent,
        )

    def keeps(self, stored: StoredArtifact) -> bool:
        """Whether a surplus artifact stays in the folder for now: a newer version will take its
        place or its chunks, or it is active."""
        # by the names as they are now: the caller may have seen them before the next `check`
        names = self._followed()
        if self._activator is not None:
            if stored.path is not None and self._activator.is_linked(stored.artifact, stored.path):
                return True
            successor = self._places.successor(stored, names)
            return successor is not None and self._is_coming(successor, names)
        return names.awaits_successor(stored.artifact) or any(
            record.artifact != stored.artifact and not self._versions.is_unwanted(record.artifact)
            for record in self._places.names_at(stored.name, names)
        )

    def _is_coming(self, artifact: ArtifactId, names: FollowedNames) -> bool:
        """Whether a version has a followed name, is yet to be installed, and does not wait for disk
        space."""
        if not names.of_artifact(artifact):
            return False
        transfer = self._artifacts.running.get(artifact)
        if transfer is not None and transfer.state in (LifeState.CLEARING, LifeState.PAUSED):
            return False
        return not (self._versions.is_unwanted(artifact) or self._placed({artifact}))

    def why_unwanted(self, stored: StoredArtifact) -> str:
        """Why the followed NAMEs no longer keep an installed version; empty if one does, or if
        none has given it up. All tags of a followed NAME count, and no other NAME does."""
        names, artifact = self._followed().with_all_tags(), stored.artifact
        records = names.of_artifact(artifact)
        if self._versions.is_unwanted(artifact) and all(map(self._versions.has_judged, records)):
            return NEWER_ARE_KEPT
        if records:
            return ""
        if names.was_withdrawn(artifact):
            return WAS_REMOVED
        is_overtaken = self._places.successor(stored, names) is not None
        return "its tag was given to another artifact" if is_overtaken else ""

    def wants(self, artifact: ArtifactId) -> bool:
        """Whether an artifact belongs in the folder."""
        return artifact in self._wanted

    def not_begun(self) -> list[ArtifactId]:
        """The artifacts whose download cannot begin because of the disk."""
        return [artifact for artifact, (state, _) in self._reported.items() if state == "paused"]

    # --- checks ----------------------------------------------------------------------------------

    async def run(self) -> None:
        """Check regularly, until cancelled."""
        await run_checks(self.check, self._due, CHECK_EVERY_S)

    async def check(self) -> None:
        """Compare names and folder once."""
        if self._is_idle:
            return
        async with self._checking:
            if not self._has_owners:
                self._owners.restore(*await in_thread(self._claims))
                self._has_owners = True
            if not self._has_earlier:
                earlier = await in_thread(self._earlier)
                if not self._has_earlier:  # else the trusted keys have changed
                    self._has_earlier = True
                    self._wanted.set_earlier(earlier)
            staged = self._staged.due(self._followed(), self._driver.now())
            await self._read_names()
            now = self._driver.now()
            if now - self._all_s >= ALL_EVERY_S:
                self._all_s, self._files_s = now, -math.inf
                self._open.update(self._in_turn(self._all_turns))
            with_files = now - self._files_s >= CHECK_EVERY_S
            lost: set[ArtifactId] = set()
            if with_files:
                self._files_s = now
                places = self._in_turn(self._files_turns)
                among = None if self._activator is None else list(map(ArtifactId, places))
                lost.update(await in_thread(self._store.lost_places, among))
                self._open |= self._wanted.places_of(lost)
            if staged:
                lost |= await self._answer(staged, now)
            missing = await self._look(lost, now)
            if self._activator is not None:
                await self._activator.update(self._followed(), self._wanted, with_links=with_files)
            else:
                self._hooks.keep_only(self._wanted.by_place.keys() | self._refusals().keys())
            self._update_tags()
            self._hooks.correct_reports()
            self._late.keep_only(self._open)
            missing = [record for record in missing if not self._waits_for_late(record)]
            due = [publication for publication in missing if self._is_due(publication, now)]
            if due := self._next_to_begin(due, now):
                await self._begin(due)
            await self._owners.save()

    async def _answer(self, staged: list[Publication], now: float) -> set[ArtifactId]:
        """Answer staged pushes. Returns the artifacts whose whole folder was deleted: the answer
        waits until they are here again."""
        placed = await in_thread(self._placed, {record.artifact for record in staged})
        lost = set(await in_thread(self._store.lost_places, placed) if placed else ())
        self._open |= self._wanted.places_of(lost)
        for record in staged:
            has_files = record.artifact in placed
            is_busy = has_files and record.artifact in self._artifacts.running
            if not (is_busy or (record.artifact in lost and self.wants(record.artifact))):
                await self._staged.answer(record, now, has_files=has_files)
        return lost

    def _in_turn(self, turns: deque[str]) -> Collection[str]:
        """The places for a regular check: all that have an active version, and the next few of the
        others. The place of a release is its artifact."""
        if self._activator is None:
            return self._wanted.by_place.keys()
        if not turns:
            turns.extend(self._wanted.by_place)
        next_ones = [turns.popleft() for _ in range(min(INACTIVE_AT_ONCE, len(turns)))]
        return self._activator.active().union(next_ones)

    def _update_tags(self) -> None:
        names = self._followed()
        changed, self._tags_revision = names.changed_since(self._tags_revision), names.revision
        if changed != []:
            self._hooks.update_tags(changed)

    async def _read_names(self) -> None:
        """Find out what belongs in the folder now, and cancel downloads of anything else."""
        names = self._names.index()
        revision = names.revision
        await self._versions.update(names)
        self._hooks.report_deleted(self._versions.deleted())
        moved = await self._wanted.update(self._followed(), self._versions.unwanted())
        self._open |= moved
        self._cancel_replaced()
        if self._names.index().revision == revision:  # else the next check knows better
            self._report_passed_over()
        if self._driver.now() >= self._informed_s:
            self._report_refused(names)
            self._report_placeless()

    async def _look(self, lost: Collection[ArtifactId], seen_s: float) -> list[Publication]:
        """What is missing at the open places; `lost` artifacts were deleted there at `seen_s`.
        The other open places are reported, and closed."""
        by_place = self._wanted.by_place
        self._open &= by_place.keys()
        idle = {
            place: publication
            for place in self._open
            if (publication := by_place[place]).artifact not in self._wishes
        }
        is_settled = not self._artifacts.is_leaving(TARGET_RANK)
        asked = {publication.artifact for publication in idle.values()}
        placed = await in_thread(self._placed, asked) if asked else asked
        missing = []
        for place, publication in idle.items():
            if publication.artifact in lost:
                self._lost(publication, seen_s)
            elif publication.artifact in self._damaged:
                self._since_s[publication.artifact] = -math.inf
            elif publication.artifact in placed and publication.artifact in self._artifacts.running:
                continue  # it is looked at again when that transfer has ended
            elif publication.artifact in placed and not await self._is_intact(place, publication):
                continue
            elif publication.artifact in placed and await self._report_placed(publication):
                if is_settled:
                    self._open.discard(place)
                continue
            missing.append(publication)
        self._forget_reported({publication.artifact for publication in missing})
        return missing

    async def _is_intact(self, place: str, wanted: Publication) -> bool:
        """Check the files at a place if they were pushed again, and report it if they fail. If
        nothing is left there, the next check downloads them instead."""
        while (pushed := self._unchecked.get(place)) is not None:
            if pushed.artifact == wanted.artifact:
                if await in_thread(self._store.lost_places, [pushed.artifact]):
                    self._files_s = -math.inf
                    self._due.set()
                    return False
                try:
                    await self._damage.require_intact(place, pushed)
                except StrewError as error:
                    newest = max(pushed, wanted, key=rank)
                    self._hooks.refused(place, parse_name(pushed.reference), newest, str(error))
                    return False
                self._hooks.pushed(place, pushed, urgent=True)
            if self._unchecked[place] is pushed:  # else another push has come during the check
                del self._unchecked[place]
        return True

    def _earlier(self) -> dict[str, InstalledEarlier]:
        """What was put in place before a restart, by file name. To be called in a thread."""
        if self._trusting.records is None or self._activator is not None:
            return {}
        placed = self._file_names()
        earlier: dict[str, InstalledEarlier] = {}
        for floor in self._trusting.records.floors():
            name = placed.get(floor.artifact)
            if name is not None and self._trusting.trust.trusts(floor.key, floor.reference):
                found = InstalledEarlier(floor.version, floor.reference)
                earlier[name] = max(earlier.get(name, found), found)
        return earlier

    def _claims(self) -> tuple[dict[ArtifactId, str], dict[str, Claim]]:
        """The arguments of Owners.restore. To be called in a thread."""
        placed, records = self._file_names(), self._trusting.records
        accepted: dict[str, Claim] = {}
        for floor in records.floors() if placed and records is not None else ():
            if (name := placed.get(floor.artifact)) is not None:
                found = Claim(floor.version, floor.reference, floor.artifact)
                accepted[name] = min(accepted.get(name, found), found)
        return placed, accepted

    def _file_names(self) -> dict[ArtifactId, str]:
        """The place of each installed artifact with the layout `flat`. To be called in a thread."""
        if self._activator is not None:
            return {}
        return {
            stored.artifact: stored.name
            for stored in self._store.artifacts()
            if (stored.state, stored.kind) == ("complete", "installed")
            and stored.path is not None
            and self._places.has(stored.path)
        }

    def _cancel_replaced(self) -> None:
        """Give up the downloads whose name was withdrawn, is no longer trusted, or names something
        else, unless they are late. Their chunks stay."""
        self._finishing.clear()
        for artifact in [artifact for artifact in self._wishes if artifact not in self._wanted]:
            wish = self._wishes[artifact]
            assert isinstance(wish.place, Followed)
            place = self._places.place_of(wish.place.publication)
            wanted, now = self._wanted.by_place.get(place), self._driver.now()
            if wanted and self._late.goes_on(wish.transfer, place, wanted, self._followed(), now):
                self._finishing[place] = wish
                continue
            del self._wishes[artifact]
            if wish.transfer.path is None:
                _log.info(
                    "download cancelled", reference=wish.transfer.reference, artifact=artifact
                )
            wish.release()

    def _waits_for_late(self, publication: Publication) -> bool:
        """Whether a late download has the place of a version. If so, that is reported."""
        late = self._finishing.get(self._places.place_of(publication))
        if late is not None:
            reason = (
                f"versions come faster than its link: it finishes {late.transfer.reference} first"
            )
            self._report(publication, "fetching", reason)
        return late is not None

    def _placed(self, artifacts: Collection[ArtifactId]) -> set[ArtifactId]:
        """The artifacts that the store's index has in the folder. For many artifacts, call it in a
        thread."""
        placed = set()
        for artifact in artifacts:
            with contextlib.suppress(StrewError):
                path = self._store.path_of(artifact)
                if path is not None and self._places.has(path):
                    placed.add(artifact)
        return placed

    async def _report_placed(self, publication: Publication) -> bool:
        """Report an artifact that is in place, unless its download has done so. False if its
        manifest is lost: then it has to be downloaded."""
        artifact = publication.artifact
        transfer = self._artifacts.transfers.get(artifact)
        if transfer is not None and transfer.outcome == "done":
            # it got another name since, or its name is followed again
            if transfer.version < publication.version or not self._hooks.at(publication.name):
                transfer.version = max(transfer.version, publication.version)
                path = transfer.finished.result()
                if path is not None and self._activator is None:
                    self.installed(publication, path, urgent=True)
            return True
        # it was there before this process started, or its download was cancelled at the last moment
        try:
            manifest = await in_thread(self._store.manifest, artifact)
            path = self._store.path_of(artifact)
        except StrewError:
            path = None
        if path is None:
            self._since_s[artifact] = -math.inf
            return False
        if artifact in self._artifacts.running:
            return True  # it has begun meanwhile, and the next look at all places reports it
        self._artifacts.serve(manifest, origin=False)
        self._artifacts.report_found(publication, manifest, path)
        self.installed(publication, path, urgent=True)
        return True

    def _lost(self, publication: Publication, seen_s: float) -> None:
        """Leave the swarm of an artifact whose files were deleted, and download it again at
        once."""
        artifact = publication.artifact
        self._since_s[artifact] = -math.inf
        if artifact in self._swarms:
            self._artifacts.stop_serving(artifact, seen_s)
            _log.warning("files were deleted, downloading them again", name=publication.name)

    def _is_due(self, publication: Publication, now: float) -> bool:
        """Whether to start the download now."""
        artifact = publication.artifact
        transfer = self._artifacts.transfers.get(artifact)
        if transfer is not None and transfer.is_running:
            return artifact not in self._wishes  # the name joins the download of others
        if transfer is not None and transfer.outcome == "failed" and transfer.ended_s is not None:
            return now - transfer.ended_s >= RETRY.pause_s(self._failures.get(artifact, 0) + 1)
        if transfer is not None:
            return True  # it was here, or on its way, and its name came back
        since_s = self._since_s.setdefault(artifact, now)
        is_here = artifact in self._swarms
        return is_here or artifact in self._hints or now - since_s >= START_WITHIN_S

    def _next_to_begin(self, due: list[Publication], now: float) -> list[Publication]:
        """The due publications whose downloads may begin now. If not all may, the newest are
        chosen. The end of a download causes a check."""
        running = (wish.transfer for wish in self._wishes.values())
        room = BEGUN_MAX - sum(now - transfer.started_s < BEGUN_FOR_S for transfer in running)
        return due if len(due) <= room else heapq.nlargest(room, due, key=rank)

    async def _permitted(self, publications: list[Publication]) -> list[Followed]:
        """The permission to write to the folder, for each name that is followed, trusted, and not
        older than the recorded minimum version. Raises DiskError."""
        good = await self._trusting.begin(publications, clocks.unix_s())
        names = self._followed()
        followed = [record for record in good if names.has(record.reference)]
        under_way = set(self._wishes)
        return await in_thread(self._places.targets, followed, under_way)

    async def _begin(self, publications: list[Publication]) -> None:
        """Start the downloads that are permitted, and report why the others are not."""
        try:
            places = await self._permitted(publications)
        except DiskError as error:
            for publication in publications:
                self._report(publication, "paused", str(error))
            return
        good = {place.publication.artifact for place in places}
        for place in places:
            artifact = place.publication.artifact
            if self.wants(artifact) and artifact not in self._wishes:  # both may have changed
                self._fetch(place)
        for publication in publications:
            if publication.artifact not in good:
                self._report(publication, "failed", self._refusal_of(publication))

    def _fetch(self, place: Followed) -> None:
        publication = place.publication
        artifact = publication.artifact
        earlier = self._artifacts.transfers.get(artifact)
        if earlier is not None and earlier.outcome == "failed":
            self._failures[artifact] = self._failures.get(artifact, 0) + 1
        self._since_s.pop(artifact, None)
        self._reported.pop(artifact, None)
        self._to_place.discard(artifact)
        self._damaged.discard(artifact)
        hint = self._hints.get(artifact)
        _log.info("fetching", reference=publication.reference, artifact=artifact)
        early = self.early.named(artifact)
        wish = self._wishes[artifact] = self._artifacts.want(
            artifact,
            HoldKind.NAME,
            place,
            manifest=hint.manifest if hint is not None else b"",
            sources=early.hold.sources if early is not None else (),
            holder=hint.holder if hint is not None else None,
            converts=self.early.end_others_at(place),
        )
        if early is not None:
            early.release()
        wish.finished.add_done_callback(lambda _: self._on_ended(wish))

    def _on_ended(self, wish: Wish) -> None:
        if self._wishes.get(wish.artifact) is wish:
            del self._wishes[wish.artifact]
        self._due.set()

    # --- reports ---------------------------------------------------------------------------------

    def _refusal_of(self, publication: Publication) -> str:
        """Why a name is refused; empty if it is not."""
        try:
            self._trusting.require(publication, clocks.unix_s())
        except (IntegrityError, DiskError) as error:
            return str(error)
        return ""

    def _report_refused(self, names: NameIndex) -> None:
        """Report the names that this machine does not trust, until it does or they are replaced."""
        self._untrusted.clear()
        for reference, publication in self._refused.items():
            known = names.get(reference)
            overtaken = known is not None and rank(known) >= rank(publication)
            reason = "" if overtaken else self._refusal_of(publication)
            if reason:
                self._untrusted.add(publication.artifact)
                self._report(publication, "failed", reason)

    def _refusals(self) -> dict[str, Refusal]:
        """The versions that may not have their place, by PLACE/NAME. No place has a slash, so the
        hooks report them apart from what is installed."""
        return {
            f"{place}/{name_of(refusal.record.reference)}": refusal
            for place, refusals in self._wanted.refused.items()
            for refusal in refusals
        }

    def _report_placeless(self) -> None:
        """Report the versions whose place belongs to another NAME, until it is free."""
        self._placeless.clear()
        for place, (record, reason) in self._refusals().items():
            self._placeless.add(record.artifact)
            self._report(record, "failed", reason)
            if self._activator is None:  # else it reports the pointer
                self._hooks.refused(place, parse_name(record.reference), record, reason)

    def _is_only_stored(self, artifact: ArtifactId) -> bool:
        """Whether this node has all of an artifact because it was pushed or fetched to its store,
        and not by a followed name. What was in the folder before such a push is still there."""
        transfer = self._artifacts.transfers.get(artifact)
        # transfers are forgotten after a while, and by a restart
        is_done = transfer is None or (transfer.outcome == "done" and not transfer.reference)
        return is_done and self._swarms.is_announced(artifact) and not self._placed((artifact,))

    def _report_passed_over(self) -> None:
        """Report stored artifacts as complete again if their name came, but they do not belong in
        the folder."""
        for artifact in sorted(self._to_place):
            if artifact not in self._wanted:
                self._to_place.remove(artifact)
                self._reported.pop(artifact, None)
                if self._is_only_stored(artifact):
                    self._driver.tell(StateChanged(artifact, "seeding"))

    def _report(self, publication: Publication, state: str, reason: str) -> None:
        """Report to the fleet and the log, once."""
        if self._reported.get(publication.artifact) == (state, reason):
            return
        artifact = publication.artifact
        is_open = artifact in self._swarms and artifact not in self._swarms.unlisted
        if is_open and not self._is_only_stored(artifact):
            return  # it is here under another name, or is reported when its early download ends
        self._reported[publication.artifact] = (state, reason)
        _log.warning("not downloaded", reference=publication.reference, state=state, reason=reason)
        count = publication.chunk_count
        self._driver.tell(StateChanged(publication.artifact, state, reason, 0, count))

    def _forget_reported(self, missing: set[ArtifactId]) -> None:
        """Withdraw reports of artifacts that are no longer missing."""
        for artifact in self._reported.keys() - missing - self._untrusted - self._placeless:
            del self._reported[artifact]
            self._swarms.withdraw_report(artifact)
