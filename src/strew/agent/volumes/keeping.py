"""Holds the versions that volumes have taken, and has those downloaded that they wait for.

A volume takes a version when all of it is here, and keeps it until it is released, whatever its
name means by then. The version then stays in the store until its room is needed.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec

from strew.agent import control
from strew.agent.artifacts.holds import HoldHandle, Wish
from strew.agent.artifacts.runner import Artifacts
from strew.agent.artifacts.swarms import Swarms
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
from strew.errors import DiskError, NotFoundError, StrewError, UnavailableError
from strew.lifecycle.holds import HoldKind
from strew.logs import Logger
from strew.protocol.publication import Publication
from strew.store.disk import DiskStore
from strew.tasks import in_thread

WAIT_S = 1.0
"""How long one call waits for its version. The driver repeats it."""

UNWANTED_S = 600.0
"""A version that no volume has taken is given up so long after the last call for it. The kubelet
pauses for up to two minutes between its calls, and does not always say that a pod is gone."""

LISTEN_AGAIN_S = 10.0
"""The pause after the name of the socket could not be saved, as on a full disk."""

_log = Logger(__name__)


@dataclass(frozen=True, slots=True)
class VolumeUse:
    """How many pods of this machine have mounted a version, and how many wait for it."""

    reference: str
    """As the pods asked for it. It is the artifact's id where that is no longer known."""
    artifact: str
    """Empty while the reference is not resolved."""
    mounted: int
    waiting: int


@dataclass(slots=True, eq=False)
class _Version:
    """An artifact that volumes have taken, or wait for."""

    hold: HoldHandle
    pods: dict[str, str] = field(default_factory=dict)
    """The pod of each volume that has taken it."""
    arrival: asyncio.Task[StrewError | None] | None = None
    """Ends when its files are linked, or with the reason why they are not."""
    is_linked: bool = False
    wish: Wish | None = None
    expiry: asyncio.Task[None] | None = None
    """Gives it up, while no volume has taken it."""


class Volumes:
    """Call `load` before anything can delete artifacts, then `run`."""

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
        self._versions: dict[ArtifactId, _Version] = {}
        self._taken: dict[str, ArtifactId] = {}
        self._asking: dict[str, object] = {}
        """A mark of the latest call for each volume. An earlier call, whose driver may have been
        killed, must not take a version after the volume was released."""
        self._changing = asyncio.Lock()
        self._asked: dict[str, tuple[Take, str]] = {}
        self.on_change: Callable[[], None] = lambda: None
        """Called when the result of `use` has changed."""

    def use(self) -> list[VolumeUse]:
        """What the pods of this machine have mounted or wait for, in order of the references."""
        pods: defaultdict[tuple[str, str], tuple[set[str], set[str]]]
        pods = defaultdict(lambda: (set(), set()))
        for volume, artifact in self._taken.items():
            reference = self._asked[volume][0].reference if volume in self._asked else artifact
            pods[reference, artifact][0].add(self._versions[artifact].pods[volume])
        for volume, (take, wanted) in self._asked.items():
            if volume not in self._taken:
                pods[take.reference, wanted][1].add(take.pod)
        return [VolumeUse(*key, *map(len, pods[key])) for key in sorted(pods)]

    async def load(self) -> None:
        """Hold what volumes have taken before a restart. Raises DiskError if that is unreadable."""
        for artifact, pods in (await in_thread(folder.load, self._store)).items():
            hold = self._artifacts.hold(artifact)
            self._versions[artifact] = _Version(hold, pods, is_linked=bool(pods))
            self._taken |= dict.fromkeys(pods, artifact)
            if not pods:
                self._expire_later(artifact)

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
        """Each call may be repeated. Raises StrewError, also while a version is on its way."""
        before = self.use()
        try:
            return await self._carry_out(call)
        finally:
            if self.use() != before:
                self.on_change()

    async def _carry_out(self, call: Call) -> Answer:
        match call:
            case Take():
                return Answer(artifact=await self._take(call))
            case Release(volume):
                await self._release(volume)
                return Answer()
            case ListPods():
                versions = self._versions.values()
                return Answer(pods={k: pod for it in versions for k, pod in it.pods.items()})

    # --- taking ----------------------------------------------------------------------------------

    async def _take(self, take: Take) -> ArtifactId:
        async with self._changing:
            if take.volume in self._taken:
                return self._taken[take.volume]
            mark = self._asking[take.volume] = object()
            self._asked.setdefault(take.volume, (take, ""))
        try:
            record = await self._resolver.resolve(take)
            if take.volume in self._asked:
                self._asked[take.volume] = take, record.artifact
            version = await self._arrived(record)
            async with self._changing:
                is_wanted = self._asking.get(take.volume) is mark
                if not is_wanted or self._versions.get(record.artifact) is not version:
                    raise UnavailableError(f"{take.reference} was released just now")
                await in_thread(
                    folder.add_volume, self._store, record.artifact, take.volume, take.pod
                )
                version.pods[take.volume], self._taken[take.volume] = take.pod, record.artifact
        finally:
            if self._asking.get(take.volume) is mark:
                del self._asking[take.volume]
        _log.info(
            "volume taken", reference=record.reference, artifact=record.artifact, pod=take.pod
        )
        return record.artifact

    async def _arrived(self, record: Publication) -> _Version:
        """Wait a moment for the files of a version. Raises its progress as an error if they are not
        here by then."""
        artifact = record.artifact
        async with self._changing:
            if artifact not in self._versions:
                self._versions[artifact] = _Version(self._artifacts.hold(artifact))
            version = self._versions[artifact]
            self._expire_later(artifact)
            if version.arrival is None:
                version.arrival = self._driver.spawn(self._bring(artifact, version))
            arrival = version.arrival
        await asyncio.wait({arrival}, timeout=WAIT_S)
        if not arrival.done() or arrival.cancelled():
            raise self._progress(record, version.wish)
        if (error := arrival.result()) is not None:
            if version.arrival is arrival:
                version.arrival = None  # the next call tries again
            raise error
        return version

    async def _bring(self, artifact: ArtifactId, version: _Version) -> StrewError | None:
        try:
            await self._artifacts.until_deleted(artifact)
            if not await in_thread(folder.link, self._store, artifact):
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
        version.is_linked = True
        return None

    def _progress(self, record: Publication, wish: Wish | None) -> StrewError:
        if wish is None or wish.finished.done():
            return UnavailableError(f"{record.reference} is being prepared")
        transfer = wish.transfer
        if transfer.stage == "paused" and transfer.error is not None:
            paused = f"the download of {record.reference} is paused: {transfer.error.message}"
            return DiskError(paused, hint=transfer.error.hint)
        chunks = self._swarms.traffic(record.artifact).get("have_chunks", 0)
        have = format_size(record.size_bytes * chunks // max(1, record.chunk_count))
        return UnavailableError(
            f"downloading {record.reference}: {have} of {format_size(record.size_bytes)}",
            hint=self._swarms.reason(record.artifact),
        )

    # --- releasing -------------------------------------------------------------------------------

    async def _release(self, volume: str) -> None:
        async with self._changing:
            self._asking.pop(volume, None)
            self._asked.pop(volume, None)
            if (artifact := self._taken.get(volume)) is None:
                return
            version = self._versions[artifact]
            pod = version.pods[volume]
            await in_thread(folder.remove_volume, self._store, artifact, volume, pod)
            del version.pods[volume], self._taken[volume]
            _log.info("volume released", artifact=artifact, pod=pod)
            await self._drop_unless_taken(artifact)

    def _expire_later(self, artifact: ArtifactId) -> None:
        version = self._versions[artifact]
        if version.expiry is not None:
            version.expiry.cancel()
        version.expiry = self._driver.spawn(self._expire(artifact, version))

    async def _expire(self, artifact: ArtifactId, version: _Version) -> None:
        await asyncio.sleep(UNWANTED_S)
        async with self._changing:
            version.expiry = None
            await self._drop_unless_taken(artifact)

    async def _drop_unless_taken(self, artifact: ArtifactId) -> None:
        """Cancel the download of a version, delete its links and end its hold."""
        if self._versions[artifact].pods:
            return
        version = self._versions.pop(artifact)
        with version.hold:
            if tasks := [task for task in (version.arrival, version.expiry) if task is not None]:
                for task in tasks:
                    task.cancel()
                await asyncio.wait(tasks)
            try:
                await in_thread(folder.remove_artifact, self._store, artifact)
            except DiskError as error:
                _log.warning("the links of a volume are deleted later", reason=error.message)
                hold = self._artifacts.hold(artifact)
                self._versions[artifact] = _Version(hold, is_linked=version.is_linked)
                self._expire_later(artifact)
                return
        if not version.is_linked:
            self._artifacts.abandon(artifact)
