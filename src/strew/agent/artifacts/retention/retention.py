"""Decides which artifacts a long-running process keeps on its disk, and has the others deleted.

An artifact with a name stays: its origin pins it. One without a name stays until its room is needed
(strew.agent.artifacts.disk.space), and so does a download that has ended incomplete. When a name is
withdrawn, by `strew rm` or by the settings `keep` and `keep_for`, all machines delete its artifact
as soon as nothing holds it.

An incomplete download in a user's folder is also deleted when a later version of its file is
complete, or after a week. One whose name was withdrawn first waits for a later version that is on
its way, which takes its chunks.

Only the NAMEs that a machine follows keep a version in its folder, or take it from there. An origin
keeps its copy, wherever that is, while any name has it.

A version that the next one has replaced at its target is deleted as soon as nothing holds it. So
is a removed one that has left its target while others download it.

In a fleet of several sites, the origin keeps a removed version for a few minutes while machines go
back from it to another one. It is the base of their patches.

An installed version that a program or container uses (strew.store.system.usage) is deleted later,
when nobody uses it any more.

`check` derives all of this from the known names and the store's index. Only the artifacts that
moved tags named earlier have to be recorded, for `keep` (strew.agent.artifacts.retention.versions).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Collection, Mapping
from itertools import filterfalse, islice
from typing import NamedTuple

from msgspec import structs

from strew import clocks
from strew.agent.artifacts.disk.deleting import Deleter, is_only_installed
from strew.agent.artifacts.downloads.repairs import Repairs
from strew.agent.artifacts.retention.name_holds import NameHolds
from strew.agent.artifacts.retention.versions import Versions
from strew.agent.artifacts.running.holds import HoldHandle
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.targets import NEWER_ARE_KEPT, WAS_REMOVED, FollowedFolder
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames, run_checks
from strew.api.server.loop_turns import LoopTurns
from strew.content.digest import ArtifactId
from strew.discovery.announce.places import RELEASES
from strew.errors import NotFoundError, StrewError
from strew.lifecycle.holds import HoldKind
from strew.logs import Logger
from strew.node.participation import Participation
from strew.protocol.messages import swarm_key_of
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import is_pointer
from strew.protocol.successors import unheard_successors
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.store.system import reserve
from strew.store.system.usage import Uses, common_folder
from strew.store.target.deletion import ABANDONED_S
from strew.store.values import StoredArtifact
from strew.tasks import in_thread

CHECK_EVERY_S = 30.0

RECENT_VERSIONS = 8
"""Of the artifacts that an origin keeps for their names, this many are looked at after each event.
The older ones are looked at every CHECK_EVERY_S, and when they lose their names.

Installed releases with a name are the follower's concern. This many of them are looked at every
CHECK_EVERY_S, in turn, and each when it loses its name."""

UNFINISHED_S = 3600.0
"""How long an incomplete download waits for the version that is to take its chunks. Lower: a
machine that begins that version late downloads them again; higher: parts of a removed version stay
for longer."""

UNNAMED_S = 600.0
"""How long a complete push is kept without a name, which normally comes within seconds. Lower: a
publisher that loses its network just then has to push again; higher: failed pushes fill the disk
for longer."""

VERIFIED_S = 60.0
"""Like UNNAMED_S, for a copy that has a name already, or that a push has only verified. Higher:
after a failed push, a removed version with the same files stays installed for longer."""

BASE_S = 600.0
"""How long an origin keeps a removed version as a base at most. Lower: a slow site gets the rest of
the earlier version without patches; higher: a machine that is stuck delays the deletion longer."""

USED_S = 20.0
"""How long a version that was in use counts as such without another look. Lower: /proc is read more
often; higher: it is deleted later."""

USES_S = 3.0
"""How long one look at /proc counts for all versions. Lower: many take longer to delete; higher: a
program that has just begun to use one is not seen."""

ENDED_S = 600.0
"""How long the record of an ended transfer is kept for an artifact that is not in the store. Lower:
a command that asks late does not learn how it ended; higher: its manifest takes memory for
longer."""

_log = Logger(__name__)


class _Push(NamedTuple):
    """A complete push that waits for its name."""

    hold: HoldHandle
    until_s: float


class _Used(NamedTuple):
    """A version that somebody uses, as last seen at `seen_s`. Nothing else has kept it since
    `since_s`."""

    since_s: float
    seen_s: float


class Retention:
    """Applies the rules of the module. `TrackerRetention` adds those of a tracker."""

    def __init__(
        self,
        settings: Settings,
        driver: Driver,
        store: DiskStore,
        artifacts: Artifacts,
        *,
        names: KnownNames,
        named: NameHolds,
        versions: Versions,
        folder: FollowedFolder,
        deleter: Deleter,
        repairs: Repairs,
    ) -> None:
        self._settings = settings
        self._driver = driver
        self._store = store
        self._artifacts = artifacts
        self._names = names
        self._named = named
        self._versions = versions
        self._folder = folder
        self._deleter = deleter
        self._repairs = repairs
        versions.on_success = self._on_success
        self._due = asyncio.Event()
        artifacts.readers.on_released = self._due.set
        self._checking = asyncio.Lock()
        self._settled: set[ArtifactId] = set()
        """The artifacts that checks leave out until `_settled_until_s`; see RECENT_VERSIONS."""
        self._settled_until_s = 0.0
        self._releases: dict[ArtifactId, None] = {}
        """The installed releases that stay settled beyond that, the next to be looked at first."""
        self._unsettled: set[ArtifactId] = set()
        self._unnamings = 0
        """NameIndex.unnamings at the last check."""
        self._pushes: dict[ArtifactId, _Push] = {}
        self._unfinished_s: dict[ArtifactId, float] = {}
        """Since when nobody has downloaded an incomplete artifact."""
        self._removed_s: dict[ArtifactId, float] = {}
        """Since when a removed version is kept as a base."""
        self._used: dict[ArtifactId, _Used] = {}
        """Versions that would be deleted if nobody used them."""
        self._uses: Uses | None = None
        self._uses_s = 0.0
        """When the uses of versions were last read."""

    def _on_success(self) -> None:
        if self._versions.is_limited:
            self._due.set()

    # --- events ----------------------------------------------------------------------------------

    def apply(self, settings: Settings) -> None:
        """Take over new settings, and check soon."""
        self._versions.apply(settings)
        self._due.set()

    def named(self, publication: Publication) -> None:
        """Handle a name that was published or withdrawn."""
        if is_withdrawn(publication):  # its artifact may just have been pushed for another name
            self._names.add(publication)
        else:
            self._end_push(publication.artifact)
            self._artifacts.readers.reopen(publication.artifact)
            self._artifacts.give_notice(publication.artifact, None)
        if is_withdrawn(publication) or not is_pointer(publication.reference):
            self._due.set()

    async def pushed(self, artifact: ArtifactId) -> None:
        """Pin an artifact that was pushed to this process, which is its origin now. It is held
        until it has a name. Raises DiskError if it cannot be pinned."""
        has_name = self._names.index().has_artifact(artifact)  # the push may give it no other
        self.hold_for_name(artifact, VERIFIED_S if has_name else UNNAMED_S)
        await in_thread(self._store.pin, artifact)

    def hold_for_name(self, artifact: ArtifactId, for_s: float = VERIFIED_S) -> None:
        """Hold a complete artifact that a push is about to name, for this time at most."""
        earlier_s = self._pushes[artifact].until_s if artifact in self._pushes else 0.0
        until_s = max(earlier_s, self._driver.now() + for_s)
        push = _Push(self._artifacts.hold(artifact, HoldKind.PUSH), until_s)
        self._end_push(artifact)
        self._pushes[artifact] = push

    def _end_push(self, artifact: ArtifactId) -> None:
        if artifact in self._pushes:
            self._pushes.pop(artifact).hold.release()

    async def arrived(self) -> None:
        """Have the store checked after an artifact was put in place. With `keep` the artifact must
        be recorded before the next version replaces it."""
        self._due.set()
        if self._versions.is_limited:
            with contextlib.suppress(StrewError):  # the next check repeats it
                await self.check()

    async def named_here(self, publication: Publication) -> None:
        """Pin an artifact of which this process is the origin, and handle its new name."""
        await in_thread(self._store.pin, publication.artifact)
        self.named(publication)

    # --- checks ----------------------------------------------------------------------------------

    async def run(self) -> None:
        """Check regularly, until cancelled."""
        await run_checks(self.check, self._due, CHECK_EVERY_S)

    async def check(self) -> None:
        """Pin artifacts that have a name, and delete those that are no longer kept."""
        async with self._checking:
            await in_thread(reserve.make, self._settings.data_folder)
            seen_s = self._driver.now()
            if is_whole := seen_s >= self._settled_until_s or self._versions.is_limited:
                await self._unsettle(seen_s)
            listed = await self._list_unsettled()
            listed = await self._count_versions(self._names.index(), listed)
            by_id = {stored.artifact: stored for stored in listed}
            await self._look_for_lost(by_id, seen_s)
            self._used = {key: self._used[key] for key in self._used.keys() & by_id}
            self._removed_s = {key: self._removed_s[key] for key in self._removed_s.keys() & by_id}
            partial = {stored.artifact for stored in listed if stored.state == "partial"}
            self._unfinished_s = {k: s for k, s in self._unfinished_s.items() if k in partial}
            if is_whole:
                self._forget_transfers(by_id.keys() | self._settled, seen_s)
            await self._end_overdue_pushes(by_id, seen_s)
            turns = LoopTurns()
            for stored in listed:
                await self._check(stored, seen_s)
                await turns.step()
            own = [s for s in listed if s.pinned and (s.kind, s.state) == ("held", "complete")]
            older = (stored.artifact for stored in own[:-RECENT_VERSIONS])
            self._settled.update(filter(self._names.index().has_artifact, older))
            self._settle_releases(listed)
            self._artifacts.readers.sweep(seen_s)
            self._deleter.withhold_replaced()

    async def _unsettle(self, seen_s: float) -> None:
        """Have the next check look at all artifacts, except most of the installed releases."""
        due = (
            self._releases if self._versions.is_limited else islice(self._releases, RECENT_VERSIONS)
        )
        for artifact in list(due):
            del self._releases[artifact]
        self._settled, self._settled_until_s = set(self._releases), seen_s + CHECK_EVERY_S
        if self._settled:
            self._unsettled = await in_thread(self._store.ids)

    def _settle_releases(self, listed: Collection[StoredArtifact]) -> None:
        """Leave the installed releases that have a name out of the next checks."""
        for stored in listed if self._settings.layout == "releases" else ():
            is_installed = (stored.kind, stored.state) == ("installed", "complete")
            if is_installed and self._folder.wants(stored.artifact) and stored in self._named:
                self._releases[stored.artifact] = None
                self._settled.add(stored.artifact)

    async def _list_unsettled(self) -> list[StoredArtifact]:
        """The artifacts that a check looks at. Finding them does not look at the settled ones,
        unless a name has gone."""
        names = self._names.index()
        if names.unnamings != self._unnamings:
            self._unnamings = names.unnamings
            self._unsettled |= (unnamed := set(filterfalse(names.has_artifact, self._settled)))
            self._settled -= unnamed
        saved = await in_thread(self._store.take_saved)
        changed = {one for one in self._releases if one in saved or not self._folder.wants(one)}
        for artifact in changed:
            del self._releases[artifact]
        self._settled -= changed
        self._unsettled |= saved | changed
        among = self._unsettled - self._settled if self._settled else None
        listed = await in_thread(self._store.artifacts, among)
        self._unsettled = {stored.artifact for stored in listed}
        return listed

    async def _check(self, stored: StoredArtifact, seen_s: float) -> None:
        """Pin or delete one artifact, if that is due."""
        artifact, names = stored.artifact, self._names.index()
        if stored in self._named:
            self._used.pop(artifact, None)
            self._removed_s.pop(artifact, None)
            self._unfinished_s.pop(artifact, None)
            await self._keep_named(stored)
        elif stored.state == "partial":
            if why := await self._why_useless(stored, names):
                await self._deleter.delete(stored, seen_s, why)
            elif stored.kind == "held" and artifact not in self._pushes:
                await self._let_go(stored, seen_s, "")  # an origin has lost its files
        elif artifact in self._pushes:
            pass
        elif stored.replaced:
            await self._deleter.delete(stored, seen_s, "it was replaced or removed")
        elif is_only_installed(stored):
            await self._let_go(stored, seen_s, self._folder.why_unwanted(stored))
        elif self._named.is_surplus(artifact):
            await self._let_go(stored, seen_s, NEWER_ARE_KEPT)
        elif names.was_withdrawn(artifact):
            why = "" if self._is_base(stored, names) else WAS_REMOVED
            await self._let_go(stored, seen_s, why)
        elif stored.kind == "installed":
            await self._let_go(stored, seen_s, self._folder.why_unwanted(stored))
        else:
            await self._let_go(stored, seen_s, "")

    async def _keep_named(self, stored: StoredArtifact) -> None:
        """Protect an artifact that has a name. `pushed` has done so where this is its origin."""

    def _is_base(self, stored: StoredArtifact, names: NameIndex) -> bool:
        """Whether machines may still need patches against a removed version. They keep it until
        another version of its file has taken its place."""
        artifact, now = stored.artifact, self._driver.now()
        part = self._driver.participation(swarm_key_of(artifact))
        if part is None or stored.kind == "installed":
            return False
        if self._settings.pack == "never" or not names.of_file(stored.name):
            return False
        if now - self._removed_s.setdefault(artifact, now) >= BASE_S:
            return False
        return self._is_held_far_away(part)

    def _is_held_far_away(self, part: Participation) -> bool:
        """Whether machines in other sites have a version that came from this origin."""
        neighbours = part.swarm.neighbours.values()
        return part.origin and any(n.is_far and not n.publishes for n in neighbours)

    async def _look_for_lost(
        self, listed: Mapping[ArtifactId, StoredArtifact], seen_s: float
    ) -> None:
        """Download pinned and kept artifacts again whose files were deleted. The follower does that
        for its own folder. The others are a cache, which the keeper may be deleting just now."""
        among = listed if self._settled else None
        for artifact in await in_thread(self._store.lost_places, among):
            stored = listed.get(artifact)
            if stored is None or self._folder.wants(artifact):
                continue
            folder = stored.path.parent if stored.path is not None else self._settings.data_folder
            if await in_thread(self._store.disk_problem, folder):
                continue  # the disk is not mounted
            if artifact in self._artifacts.running:
                continue
            self._artifacts.stop_serving(artifact, seen_s)
            if not self._names.index().has_artifact(artifact):
                self._end_push(artifact)
                await self._deleter.delete(stored, seen_s, "its files were deleted")
            elif stored.kind == "held":  # installed ones are restored only by a followed name
                if stored.pinned or stored.kept:
                    self._repairs.fetch_again(stored)
                else:
                    await self._deleter.free([stored], seen_s)

    def _forget_transfers(self, listed: Collection[ArtifactId], seen_s: float) -> None:
        """Drop the old transfers of artifacts that are gone. The follower needs those of the
        artifacts that it still wants, to pause between its attempts."""
        transfers = self._artifacts.transfers
        for artifact in transfers.keys() - set(listed):
            transfer = transfers[artifact]
            if transfer.is_running or transfer.ended_s is None or self._folder.wants(artifact):
                continue
            if seen_s - transfer.ended_s >= ENDED_S:
                del transfers[artifact]

    async def _end_overdue_pushes(
        self, listed: Mapping[ArtifactId, StoredArtifact], seen_s: float
    ) -> None:
        """Delete the complete pushes that have not got a name in time."""
        for artifact, push in list(self._pushes.items()):
            if seen_s >= push.until_s and self._pushes.get(artifact) is push:
                self._end_push(artifact)
                if artifact in listed:
                    await self._deleter.delete(listed[artifact], seen_s, "it was not resumed")

    async def _why_useless(self, stored: StoredArtifact, names: NameIndex) -> str:
        """Why an incomplete artifact is deleted although its room is not needed; empty if it
        stays."""
        artifact, now = stored.artifact, self._driver.now()
        if artifact in self._artifacts.running and not self._artifacts.is_weakly_held(artifact):
            self._unfinished_s.pop(artifact, None)
            return ""
        idle_s = now - self._unfinished_s.setdefault(artifact, now)
        is_surplus, own = self._named.is_surplus(artifact), names.of_artifact(artifact)
        last = self._artifacts.transfers.get(artifact)
        tag = names.get(last.reference) if last is not None else None  # it may have moved since
        is_withdrawn_tag = tag is not None and is_withdrawn(tag)
        is_removed = is_surplus or (not own and (names.was_withdrawn(artifact) or is_withdrawn_tag))
        if not is_removed and stored.kind != "installed":
            return ""
        later = {
            record.artifact
            for record in names.of_file(stored.name)
            if record.artifact != artifact
            if (
                record.version > own[0].version if own else record.published_s > stored.added_unix_s
            )
        }
        found = await in_thread(lambda: list(filter(None, map(self._store.find, later))))
        has_later = any((other.state, other.kind) == ("complete", stored.kind) for other in found)
        if is_removed:
            is_awaited = bool(later or any(unheard_successors(names, artifact))) and not has_later
            if not is_awaited or idle_s >= UNFINISHED_S:
                return NEWER_ARE_KEPT if is_surplus else WAS_REMOVED
        # after a start, the follower may not know yet that it wants a named one
        if has_later and not own:
            return "a later version is installed"
        if own and not later and idle_s >= UNFINISHED_S:
            return "none of its names is followed"
        is_old = clocks.unix_s() - stored.added_unix_s >= ABANDONED_S
        return "it was not resumed" if is_old and idle_s >= UNFINISHED_S else ""

    async def _let_go(self, stored: StoredArtifact, seen_s: float, why: str) -> None:
        """Unpin an artifact without a name, so that it may be deleted when the disk is full. With a
        reason `why` it is deleted at once."""
        if stored.pinned:
            with contextlib.suppress(NotFoundError):  # it was deleted since the store was listed
                await in_thread(self._store.unpin, stored.artifact)
                _log.info(
                    "no longer published: deleted when the disk is full",
                    artifact=stored.artifact,
                    name=stored.name,
                )
            stored = structs.replace(stored, pinned=False)
        if not why:
            return
        if stored.kind == "installed":
            # it may have been activated while /proc was read
            if self._folder.keeps(stored) or await self._is_used(stored):
                return
            if self._folder.keeps(stored):
                return
        await self._deleter.delete(stored, seen_s, why)

    async def _is_used(self, stored: StoredArtifact) -> bool:
        """Whether a program or container uses an installed version that nothing else keeps."""
        now = self._driver.now()
        known = self._used.get(stored.artifact)
        if known is not None and now - known.seen_s < USED_S:
            return True
        since_s = known.since_s if known is not None else now
        path = self._used_path(stored)
        if (
            self._uses is None
            or now - self._uses_s >= USES_S
            or not await in_thread(self._uses.knows, path)
        ):
            self._uses = await in_thread(self._read_uses, path)
            self._uses_s = now
        if not await in_thread(self._uses.has, path, now - since_s):
            self._used.pop(stored.artifact, None)
            return False
        self._used[stored.artifact] = _Used(since_s, now)
        if known is None:
            _log.info(
                "deleted later: a program or container uses it",
                artifact=stored.artifact,
                path=path,
            )
        return True

    def _used_path(self, stored: StoredArtifact) -> str:
        """The path of an installed version that programs use. For a release of one file, that is
        its folder."""
        path = stored.path
        assert path is not None
        is_release = self._settings.layout == "releases" and path.parent.parent.name == RELEASES
        return str(path.parent if is_release and not stored.is_tree else path)

    def _read_uses(self, path: str) -> Uses:
        """What is in use of a version, and of the others on its disk. To be called in a thread."""
        installed = (stored for stored in self._store.artifacts() if stored.kind == "installed")
        return Uses(common_folder(path, map(self._used_path, installed)))

    # --- versions --------------------------------------------------------------------------------

    async def surplus(self) -> set[ArtifactId]:
        """Versions that the settings do not keep."""
        await self._versions.update(self._names.index())
        return self._versions.surplus()

    def is_surplus(self, artifact: ArtifactId) -> bool:
        """Whether the settings no longer keep a version, as of the last check."""
        return self._named.is_surplus(artifact)

    async def _count_versions(
        self, names: NameIndex, listed: Collection[StoredArtifact]
    ) -> list[StoredArtifact]:
        """Mark the versions that the settings keep. Returns the listed artifacts with their new
        marks."""
        kept: set[ArtifactId] = set()
        if self._versions.is_limited:
            await self._versions.update(names)
            self._versions.look_for_pods()
            await self._versions.update(names)
            await self._versions.remember(names, {stored.artifact for stored in listed})
            kept = self._versions.known() - self._versions.surplus()
        marked = []
        for stored in listed:
            is_kept = stored.artifact in kept and not self._is_only_requested(stored)
            if stored.kept == is_kept or stored.state != "complete":
                marked.append(stored)
                continue
            with contextlib.suppress(NotFoundError):  # a newer version has replaced it just now
                await in_thread(self._store.set_kept, stored.artifact, is_kept)
                marked.append(structs.replace(stored, kept=is_kept))
        return marked

    def _is_only_requested(self, stored: StoredArtifact) -> bool:
        """Whether a node has a version only because pods or programs have asked for it. The
        settings limit such versions, but must not keep them from being deleted for their room."""
        is_own = stored.kind == "held" and not (stored.pinned or stored.kept)
        return is_own and not self._versions.is_followed(stored.artifact)
