"""Holds the versions that volumes have taken, and has those downloaded that they wait for.

A volume takes a version when all of it is here, and keeps it until it is released, whatever its
name means by then. The version then stays in the store as a cache, and so does a part of it.

Calls change only the list of volumes. `Volumes._compare` derives from that list which versions are
held, and each version has tasks of its own, so none waits for another.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import defaultdict
from collections.abc import Callable

import msgspec

from strew.agent import control
from strew.agent.artifacts.running.holds import HoldHandle, Wish
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.driver import Driver
from strew.agent.fleet.gossip_fleet import NodeGossip
from strew.agent.fleet.known_names import run_checks
from strew.agent.install.following import Follower
from strew.agent.volumes import folder
from strew.agent.volumes.calls import (
    SOCKET_NAME_FILE,
    Answer,
    Call,
    ListPods,
    Release,
    Take,
    decode_call,
)
from strew.agent.volumes.resolving import Resolver
from strew.content.digest import ArtifactId
from strew.content.sizes import format_size
from strew.errors import (
    DeniedError,
    DiskError,
    NoRoomError,
    NotFoundError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.lifecycle.holds import HoldKind
from strew.logs import Logger
from strew.protocol.publication import Publication
from strew.store.disk import DiskStore
from strew.tasks import in_thread, uninterrupted

WAIT_S = 1.0
"""How long one call waits for its version, or for the deletion of its links."""

UNWANTED_S = 600.0
"""A volume that waits is given up this long after its last call, if the driver has not released it.
The kubelet pauses for up to two minutes between its calls."""

COMPARE_AGAIN_S = 10.0
"""The pause between comparisons while a volume waits, or links could not be deleted."""

ROOM_HINT = (
    "free some space on the disk of node.path, or lower node.settings.keep-free in the chart"
)

LISTEN_AGAIN_S = 10.0
"""The pause after the name of the socket could not be saved, as on a full disk."""

_log = Logger(__name__)


class VolumeUse(msgspec.Struct, frozen=True):
    """How many pods of this machine have mounted a version, and how many wait for it."""

    reference: str
    """The reference as the pods asked for it. It is the artifact's id where that is no longer
    known."""
    artifact: str
    """The id of the artifact; empty while the reference is not resolved."""
    mounted: int
    waiting: int


class _Volume(msgspec.Struct, eq=False):
    """A volume that has taken a version, or waits for one."""

    pod: str
    details: folder.Details = msgspec.field(default_factory=folder.Details)
    """What the volume was taken with. The reference is empty until the first call has tried to
    resolve it."""
    artifact: ArtifactId | None = None
    is_taken: bool = False
    asked_s: float = 0.0
    changing: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)
    """Locked while its artifact or its record changes."""


class _Version(msgspec.Struct, eq=False):
    """An artifact that volumes have taken or wait for, or whose links are still there."""

    hold: HoldHandle
    arrival: asyncio.Task[StrewError | None] | None = None
    """Ends when its files are linked, or with the reason why they are not."""
    wish: Wish | None = None
    removal: asyncio.Task[None] | None = None
    """Deletes its links and ends its hold. A new volume must wait for that."""
    is_stuck: bool = False
    """Whether its links could not be deleted."""


class Volumes:
    """Holds the versions of this machine's volumes. Call `load` before anything can delete
    artifacts, then `run`."""

    def __init__(
        self,
        driver: Driver,
        store: DiskStore,
        swarms: Swarms,
        artifacts: Artifacts,
        resolver: Resolver,
        gossip: NodeGossip,
        follower: Follower,
    ) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self._resolver = resolver
        self._gossip = gossip
        self._follower = follower
        self._volumes: dict[str, _Volume] = {}
        self._versions: dict[ArtifactId, _Version] = {}
        self._next_comparison: asyncio.Task[None] | None = None
        self._reported: list[VolumeUse] = []
        self.on_change: Callable[[], None] = lambda: None
        """Called when the result of `use` has changed."""

    def use(self) -> list[VolumeUse]:
        """What the pods of this machine have mounted or wait for, in order of the references."""
        pods: defaultdict[tuple[str, str], tuple[set[str], set[str]]]
        pods = defaultdict(lambda: (set(), set()))
        for volume in self._volumes.values():
            if reference := volume.details.reference or volume.artifact:
                mounted, waiting = pods[reference, volume.artifact or ""]
                (mounted if volume.is_taken else waiting).add(volume.pod)
        return [VolumeUse(*key, *map(len, pods[key])) for key in sorted(pods)]

    async def load(self) -> None:
        """Hold what volumes have taken before a restart. Raises DiskError if that is unreadable."""
        for artifact, records in (await in_thread(folder.load, self._store)).items():
            self._versions[artifact] = _Version(self._artifacts.hold(artifact))
            for name, pod, details in records:
                self._volumes[name] = _Volume(pod, details, artifact, is_taken=True)
        self._compare()

    async def run(self) -> None:
        """Answer the driver, until cancelled."""
        await run_checks(self._listen, asyncio.Event(), LISTEN_AGAIN_S)

    async def _listen(self) -> None:
        with socket.socket(socket.AF_UNIX) as listener:
            try:
                control.listen(listener, self._store.folder / SOCKET_NAME_FILE)
            except OSError as error:
                raise DiskError(f"cannot listen for volumes: {error.strerror}") from None
            await control.answer_commands(listener, self._answer)

    async def _answer(self, connection: socket.socket) -> bytes:
        try:
            answer = await self.carry_out(decode_call(await control.line_from(connection)))
        except StrewError as error:
            answer = Answer(code=error.code, problem=error.message, hint=error.hint)
        return msgspec.json.encode(answer)

    async def carry_out(self, call: Call) -> Answer:
        """Carry out a call of the driver. Each call may be repeated. Raises StrewError, also while
        a version is on its way."""
        match call:
            case Take():
                return Answer(artifact=await self._take(call))
            case Release(name):
                await uninterrupted(self._release(name))
                return Answer()
            case ListPods():
                taken = {name: it for name, it in self._volumes.items() if it.is_taken}
                return Answer(
                    pods={name: it.pod for name, it in taken.items()},
                    targets={k: it.details.target for k, it in taken.items() if it.details.target},
                    waiting={k: it.pod for k, it in self._volumes.items() if not it.is_taken},
                )

    # --- what is held ----------------------------------------------------------------------------

    def _compare(self) -> None:
        """Hold exactly the versions that volumes have taken or wait for."""
        oldest_s = self._driver.now() - UNWANTED_S
        volumes = self._volumes = {
            name: it for name, it in self._volumes.items() if it.is_taken or it.asked_s > oldest_s
        }
        wanted = dict.fromkeys(it.artifact for it in volumes.values() if it.artifact is not None)
        for artifact in wanted:
            if artifact not in self._versions:
                self._versions[artifact] = _Version(self._artifacts.hold(artifact))
        for artifact, version in self._versions.items():
            if artifact not in wanted and version.removal is None:
                version.removal = self._driver.spawn(self._remove(artifact, version))
        if not all(it.is_taken for it in volumes.values()):
            self._compare_later()
        if (use := self.use()) != self._reported:
            self._reported = use
            self.on_change()

    def _compare_later(self) -> None:
        async def compare() -> None:
            await asyncio.sleep(COMPARE_AGAIN_S)
            self._next_comparison = None
            self._compare()

        if self._next_comparison is None:
            self._next_comparison = self._driver.spawn(compare())

    async def _remove(self, artifact: ArtifactId, version: _Version) -> None:
        """Stop the download of a version, delete its links and end its hold."""
        if (arrival := version.arrival) is not None:
            arrival.cancel()
            await asyncio.wait({arrival})
        try:
            await in_thread(folder.remove_artifact, self._store, artifact)
        except DiskError as error:
            if not version.is_stuck:
                _log.warning("the links of a volume are deleted later", reason=error.message)
            version.arrival, version.removal, version.is_stuck = None, None, True
            self._compare_later()
            return
        with self._versions.pop(artifact).hold:
            self._compare()  # a new volume may wait for it

    # --- taking ----------------------------------------------------------------------------------

    async def _take(self, take: Take) -> ArtifactId:
        volume = self._volumes.setdefault(take.volume, _Volume(take.pod))
        volume.asked_s = self._driver.now()
        record = None if volume.is_taken else await self._resolve(take, volume)
        artifact = self._wanted_by(take, volume)
        await self._await_files(take, volume, artifact, record)
        await uninterrupted(self._record(take, volume, artifact))
        return artifact

    def _wanted_by(self, take: Take, volume: _Volume) -> ArtifactId:
        """The artifact of a volume. Raises UnavailableError if a later call has released it. The
        driver that made this call may have been killed, so it must not take a version then."""
        if self._volumes.get(take.volume) is not volume or volume.artifact is None:
            raise UnavailableError(f"{take.reference} was released just now")
        return volume.artifact

    async def _resolve(self, take: Take, volume: _Volume) -> Publication | None:
        """Let a volume wait for what its reference means now. Returns None if it has taken a
        version meanwhile. Raises the errors of the resolver."""
        try:
            record = await self._resolver.resolve(take)
        except StrewError as error:
            is_waiting = not isinstance(error, DeniedError | UsageError)  # no push can end these
            await self._let_wait(volume, take.reference if is_waiting else "", None)
            raise
        await self._let_wait(volume, take.reference, record.artifact)
        return None if volume.is_taken else record

    async def _let_wait(self, volume: _Volume, reference: str, artifact: ArtifactId | None) -> None:
        async with volume.changing:
            if not volume.is_taken:
                volume.details, volume.artifact = folder.Details(reference), artifact
        self._compare()

    async def _await_files(
        self, take: Take, volume: _Volume, artifact: ArtifactId, record: Publication | None
    ) -> None:
        """Check the files of a version, and wait a moment if they must be linked or downloaded.
        Raises its progress as an error if they are not here by then."""
        if (removal := self._versions[artifact].removal) is not None:
            await asyncio.wait({removal}, timeout=WAIT_S)
        version = self._version_for(take, volume, artifact)
        arrival = version.arrival
        if arrival is None or (arrival.done() and arrival.result() is None):
            is_intact = await in_thread(folder.is_intact, self._store, artifact)
            if self._version_for(take, volume, artifact) is version and is_intact:
                return
            version = self._versions[artifact]
            if version.arrival is None or version.arrival is arrival:
                version.arrival = self._driver.spawn(self._bring(artifact, version))
            arrival = version.arrival
        await asyncio.wait({arrival}, timeout=WAIT_S)
        if not arrival.done() or arrival.cancelled():
            raise self._progress(take.reference, record, version.wish)
        if (error := arrival.result()) is not None:
            if version.arrival is arrival:
                version.arrival = None  # the next call tries again
            raise error
        if self._version_for(take, volume, artifact) is not version:
            raise _being_prepared(take.reference)

    def _version_for(self, take: Take, volume: _Volume, artifact: ArtifactId) -> _Version:
        """The version that a volume wants. Raises UnavailableError if it wants another one by now,
        or if the links of an earlier volume are still being deleted."""
        if self._wanted_by(take, volume) != artifact or self._versions[artifact].removal:
            raise _being_prepared(take.reference)
        return self._versions[artifact]

    async def _bring(self, artifact: ArtifactId, version: _Version) -> StrewError | None:
        """Link the files of a version. What is missing or was changed is downloaded first."""
        try:
            await self._artifacts.until_deleted(artifact)
            if not await in_thread(folder.link, self._store, artifact):
                if any(it.is_taken and it.artifact == artifact for it in self._volumes.values()):
                    _log.warning("files of a volume were changed on disk", artifact=artifact)
                # A followed name goes first, or it would get a second copy afterwards.
                await self._follower.on_fetch_request(artifact)
                raw = b""
                with contextlib.suppress(NotFoundError):  # the download then asks the trackers
                    raw = await self._gossip.manifest(artifact)
                with self._artifacts.want(artifact, HoldKind.REQUEST, manifest=raw) as version.wish:
                    await asyncio.shield(version.wish.finished)  # others may have the same wish
                if not await in_thread(folder.link, self._store, artifact):
                    raise UnavailableError(f"the files of {artifact} have changed just now")
        except StrewError as error:
            return error
        return None

    def _progress(
        self, reference: str, record: Publication | None, wish: Wish | None
    ) -> StrewError:
        if wish is None or wish.finished.done():
            return _being_prepared(reference)
        if (error := wish.transfer.error) is not None:  # it stays while the next attempt begins
            paused = f"the download of {reference} is paused: {error.message}"
            return DiskError(
                paused, hint=ROOM_HINT if isinstance(error, NoRoomError) else error.hint
            )
        if (content := record or wish.transfer.manifest) is None:
            return _being_prepared(reference)
        chunks = self._swarms.traffic(wish.artifact).get("have_chunks", 0)
        have = format_size(content.size_bytes * chunks // max(1, content.chunk_count))
        return UnavailableError(
            f"downloading {reference}: {have} of {format_size(content.size_bytes)}",
            hint=self._swarms.reason(wish.artifact),
        )

    async def _record(self, take: Take, volume: _Volume, artifact: ArtifactId) -> None:
        """Save that a volume has taken a version, unless that is saved."""
        details = folder.Details(take.reference, take.target)
        async with volume.changing:
            self._version_for(take, volume, artifact)
            if volume.is_taken:
                return
            record = folder.VolumeRecord(take.volume, volume.pod, details)
            await in_thread(folder.add_volume, self._store, artifact, record)
            volume.details, volume.is_taken = details, True
        _log.info("volume taken", reference=take.reference, artifact=artifact, pod=volume.pod)
        self._compare()

    # --- releasing -------------------------------------------------------------------------------

    async def _release(self, name: str) -> None:
        """Forget a volume. If it was the last of its version, wait a moment for the end of that."""
        if (volume := self._volumes.get(name)) is None:
            return
        async with volume.changing:
            if self._volumes.get(name) is not volume:
                return
            if volume.is_taken and volume.artifact is not None:
                await in_thread(
                    folder.remove_volume, self._store, volume.artifact, name, volume.pod
                )
                _log.info("volume released", artifact=volume.artifact, pod=volume.pod)
            del self._volumes[name]
            self._compare()
        version = self._versions.get(volume.artifact) if volume.artifact is not None else None
        if version is not None and version.removal is not None:
            await asyncio.wait({version.removal}, timeout=WAIT_S)


def _being_prepared(reference: str) -> UnavailableError:
    return UnavailableError(f"{reference} is being prepared")
