"""The work that the state machines of a node order (strew.lifecycle.messages.Work). It adds the
fleet and the node's other artifacts to strew.agent.artifacts.downloads.store_steps."""

from __future__ import annotations

import asyncio
import contextlib
import os
from functools import partial
from pathlib import Path
from typing import Never, Protocol

from strew.agent.artifacts.disk.deleting import Deleter, abandon_elsewhere
from strew.agent.artifacts.disk.space import Space
from strew.agent.artifacts.downloads.earlier_manifest import earlier_manifest
from strew.agent.artifacts.downloads.reports import Reports
from strew.agent.artifacts.downloads.store_steps import StoreSteps
from strew.agent.artifacts.downloads.twins import Twins
from strew.agent.artifacts.running.holds import Wish
from strew.agent.artifacts.running.runner import Artifacts, Owned
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.artifacts.running.targets import Followed
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.trackers import Trackers
from strew.agent.packs.predecessors import Predecessors
from strew.api.server.parsing import parse_manifest
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import DiskError, StrewError, UsageError
from strew.lifecycle.holds import FILLING_KINDS, WISHES, HoldKind, Inside
from strew.lifecycle.messages import (
    Begin,
    Delete,
    MakeRoom,
    Pinned,
    SetAside,
    Settle,
    Work,
    WorkResult,
)
from strew.protocol.publication import Publication
from strew.store.disk import DiskStore
from strew.tasks import Tasks, in_thread

OFFER_EVERY_S = 0.1
"""How often an origin tells its swarm of the chunks that it has reused."""


class RetentionPolicy(Protocol):
    """Decides what stays on the disk. `Retention` describes the methods."""

    def named(self, publication: Publication) -> None: ...
    async def pushed(self, artifact: ArtifactId) -> None: ...
    async def arrived(self) -> None: ...
    async def check(self) -> None: ...


class KeepAll:
    """The `RetentionPolicy` of a process that ends with its one transfer."""

    def named(self, publication: Publication) -> None: ...
    async def pushed(self, artifact: ArtifactId) -> None: ...
    async def arrived(self) -> None: ...
    async def check(self) -> None: ...


class Steps(StoreSteps):
    """The worker of strew.agent.artifacts.running.runner in a node."""

    def __init__(
        self,
        driver: Driver,
        store: DiskStore,
        swarms: Swarms,
        artifacts: Artifacts,
        *,
        names: KnownNames,
        trackers: Trackers,
        retention: RetentionPolicy,
        space: Space,
        deleter: Deleter,
        reports: Reports,
        predecessors: Predecessors,
        twins: Twins,
    ) -> None:
        super().__init__(driver, store)
        self._swarms = swarms
        self._artifacts = artifacts
        self._names = names
        self._trackers = trackers
        self._retention = retention
        self._space = space
        self._deleter = deleter
        self._reports = reports
        self._predecessors = predecessors
        self._twins = twins
        self._deletions = 0
        """DiskStore.deletions at the last look for lost artifacts."""

    async def run(self, owned: Owned, work: Work) -> WorkResult:
        """Do one piece of work. Raises StrewError if another attempt would fail too."""
        if isinstance(work, Delete):
            return await self._deleter.remove(owned, only_incomplete=work.only_incomplete)
        if isinstance(work, SetAside):
            return await self._deleter.set_aside(owned)
        return await super().run(owned, work)

    async def _free_space(self, work: MakeRoom) -> bool:
        return await self._space.make_room(work.lead, work.error, self._retention.check)

    async def _find_manifest(self, owned: Owned, transfer: Transfer) -> Manifest:
        offered = (wish.manifest for wish in owned.wishes.values())
        raw = next((raw for raw in offered if raw and isinstance(raw, bytes)), b"")
        raw = raw or await in_thread(self._stored_manifest, owned.artifact)
        if not raw:
            base = await earlier_manifest(transfer, self._store, self._names.index())
            raw = await self._trackers.manifest(transfer, base)
        return await parse_manifest(raw)

    def _stored_manifest(self, artifact: ArtifactId) -> bytes:
        """The manifest of a download that was begun before a restart; empty if there is none."""
        try:
            return self._store.manifest(artifact).raw
        except StrewError:
            return b""

    async def _begin(self, owned: Owned, transfer: Transfer, begin: Begin, lead: Wish) -> Bitfield:
        manifest = transfer.manifest
        converting = owned.wishes.get(begin.converting) if begin.converting else None
        assert manifest is not None
        if manifest.is_provisional and begin.lead.kind in (HoldKind.NOTICE, HoldKind.UPLOAD):
            await self._require_first_reading(manifest, begin.lead.kind)
        provisional = await self._end_provisional(owned, converting) if converting else None
        # a cancelled download could still put an older version in this place, and has its space
        await self._artifacts.until_left(begin.lead.rank)
        if not transfer.is_quiet:
            self._reports.resumed(transfer, await in_thread(self._store.find, manifest.id))
        async with contextlib.AsyncExitStack() as admission:
            is_new = isinstance(lead.place, Inside) and provisional is None
            is_new = is_new and await in_thread(self._store.find, manifest.id) is None
            if is_new and lead.place is Inside.CACHE:
                await admission.enter_async_context(self._space.admitted(manifest.size_bytes))
            elif is_new:
                shared_bytes = partial(self._store.shared_bytes, manifest)
                await admission.enter_async_context(
                    self._space.admitted_to_store(manifest.size_bytes, shared_bytes)
                )
            have = await self._open_copy(transfer, lead, provisional)
        if converting is not None:
            converting.end_conversion()
        transfer.begun_s = self._clock.now()
        transfer.wake()
        if not have.complete:
            await self._predecessors.offer_stored(transfer, manifest)
        if have.complete or manifest.is_provisional or provisional is not None:
            self._reports.has_chunks(transfer, have)
        return have

    def _prepare_target(self, manifest: Manifest, wish: Wish) -> Path | None:
        """Check that a wish may write to its target, and return that. The copy may replace files
        there, but no others that were installed."""
        store, target = self._store, super()._prepare_target(manifest, wish)
        match wish.place:
            case Inside():
                _require_untouched(store, manifest)
                abandon_elsewhere(store, manifest.id, None)
            case Followed() as followed:
                target = followed.target(manifest)
                if wish.hold.kind is HoldKind.NOTICE:
                    _require_new(store, manifest, target)
                _open_folder(store, target.parent, followed)
                abandon_elsewhere(store, manifest.id, target)
        return target

    async def _require_first_reading(self, manifest: Manifest, kind: HoldKind) -> None:
        """Raise UsageError if most of the files of a provisional download have come with an
        earlier one. Only the final artifact can tell whether those are the same bytes. For an
        upload any part counts, because its link would carry that part twice."""
        share = 0.0 if kind is HoldKind.UPLOAD else 0.5
        if (earlier := await in_thread(self._store.mostly_here, manifest, share)) is not None:
            stored = await in_thread(self._store.find, earlier)
            is_repeated = stored is not None and stored.size_bytes == manifest.size_bytes
            if is_repeated and earlier != manifest.id:  # else it may be of an unrelated push
                self._artifacts.revoke(earlier, [HoldKind.NOTICE])
            raise UsageError("a part of it has come before: the rest is fetched when it is hashed")

    async def _end_provisional(self, owned: Owned, wish: Wish) -> ArtifactId | None:
        """End the download whose files a wish brings. Returns its artifact, if they are of use."""
        provisional, transfer = wish.provisional, wish.transfer
        if provisional is None:
            return None
        if transfer.is_provisional:  # another reading: nothing says that it has the same bytes
            provisional.successor = None
            wish.end_conversion()
        elif provisional.is_running:
            self._reports.converted(provisional, transfer)
            self._artifacts.carry_over(provisional.artifact, owned)
        self._artifacts.revoke(provisional.artifact, WISHES)
        self._artifacts.abandon(provisional.artifact)
        await self._artifacts.until_left(wish.hold.rank, provisional.artifact)
        is_of_use = provisional.begun_s is not None and not transfer.is_provisional
        if is_of_use and "received_bytes" in owned.carried:
            # its swarm has not counted the chunks that were being written when it was left
            stored_bytes = await in_thread(self._store.freeze, provisional.artifact)
            counted_bytes = owned.carried["received_bytes"]
            owned.carried["received_bytes"] = max(
                counted_bytes, stored_bytes - provisional.reused_bytes
            )
        return provisional.artifact if is_of_use else None

    async def _reuse(self, transfer: Transfer) -> Bitfield:
        artifact, demand = transfer.artifact, transfer.demand
        unknown: dict[Manifest, Path] = {}
        had_earlier = self._twins.has_earlier(transfer)
        async with Tasks() as tasks:
            if demand.is_filling:
                tasks.start(self._offer_reused(artifact))
            await self._copy_known_chunks(transfer, unknown.__setitem__)
        await self._twins.wait(transfer, had_earlier=had_earlier)
        assert transfer.manifest is not None
        for old, path in unknown.items():
            await self._predecessors.offer_unknown(transfer.manifest, old, path)
        have = self._store.bitfield(artifact)
        self._reports.has_chunks(transfer, have)
        return have

    async def _offer_reused(self, artifact: ArtifactId) -> Never:
        while True:
            await asyncio.sleep(OFFER_EVERY_S)
            if artifact in self._swarms:
                self._swarms.offer(artifact, self._store.bitfield(artifact))

    async def _flush(self, transfer: Transfer) -> None:
        await super()._flush(transfer)
        self._reports.flushed(transfer)

    async def _settle(self, transfer: Transfer, settle: Settle) -> None:
        """Keep the limits of the store and tell the fleet, once the files of a transfer are in
        place."""
        artifact = transfer.artifact
        if settle.lead.place is Inside.CACHE:
            self._reports.cached(transfer)
            await self._space.keep_limits()
            return
        seen_s = self._clock.now()
        for replaced in await in_thread(self._store.replaced):  # retention repeats it if it is held
            await self._deleter.delete(replaced, seen_s, "")
        if settle.kinds & FILLING_KINDS:
            await self._retention.pushed(artifact)
            assert transfer.manifest is not None
            for part in await in_thread(self._store.superseded_by, transfer.manifest):
                self._artifacts.abandon(part)
        elif HoldKind.REPAIR in settle.kinds:
            await in_thread(self._store.pin, artifact)
        await self._space.keep_limits()
        await self._leave_lost()
        stored = await in_thread(self._store.find, artifact)
        if stored is not None and not stored.replaced:  # else a newer version has its place by now
            if stored.pinned:
                self._artifacts.tell(artifact, Pinned())
            self._reports.placed(transfer)
        self._deleter.withhold_replaced(artifact)
        await self._retention.arrived()

    async def _leave_lost(self) -> None:
        """Stop serving the artifacts that have lost their place without being deleted, as when
        edited files are moved aside."""
        if (deletions := self._store.deletions) == self._deletions:
            return
        seen_s = self._clock.now()
        stored, self._deletions = await in_thread(self._store.ids), deletions
        for artifact in self._swarms.listed() - stored:
            self._artifacts.stop_serving(artifact, seen_s)


def _require_untouched(store: DiskStore, manifest: Manifest) -> None:
    """Raise UsageError if the artifact is in place here but damaged or edited: fetching it into the
    store would overwrite these files."""
    stored = store.find(manifest.id)
    if (
        stored is None
        or (stored.kind, stored.state) != ("installed", "complete")
        or stored.replaced
    ):
        return
    whole = store.bitfield(manifest.id).complete and not store.edited(manifest.id)
    if not whole or store.discrepancies(manifest.id):
        raise UsageError(
            f"{manifest.name} is installed here, but was edited",
            hint="the next version of it can be fetched",
        )


def _require_new(store: DiskStore, manifest: Manifest, target: Path) -> None:
    """Raise UsageError if the store could repair files in place, or take a user's files at the
    target for the artifact. Only a name permits that."""
    stored = store.find(manifest.id)
    if stored is not None and stored.state == "complete":
        raise UsageError(f"{manifest.id} is on this machine already")
    if not os.path.lexists(target):
        return
    path = Path(os.path.realpath(target))
    beside = store.artifacts_below(path.parent)
    if not any(other.path == path and other.state == "complete" for other in beside):
        raise UsageError(f"{str(target)!r} was not installed by strew")


def _open_folder(store: DiskStore, folder: Path, place: Followed) -> None:
    """Create the folder of followed names, or of one version, if it is missing."""
    problem = store.disk_problem(folder)
    if place.is_release and not problem:  # the folder is new: ask about those of other versions
        problem = store.disk_problem_below(place.folder.parent)
    if problem:
        raise DiskError(problem, hint="mount it; the download then continues")
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise DiskError(
            f"cannot create folder {str(folder)!r}: {error.strerror}",
            hint="create it, and let this user write to it",
        ) from None
