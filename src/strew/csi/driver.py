"""Mounts and unmounts the volumes of pods. Each call may be repeated, also after a kill."""

import asyncio
import contextlib
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Never
from weakref import WeakValueDictionary

from msgspec import structs

from strew import clocks
from strew.agent.volumes.calls import ListPods, NodeAwayError, Release, Take, ask_node
from strew.agent.volumes.folder import files_of
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.csi import mounts
from strew.errors import (
    DeniedError,
    DiskError,
    NotFoundError,
    StrewError,
    UnavailableError,
    UsageError,
    quoted,
)
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.store.system.posix import as_disk_errors
from strew.tasks import in_thread

EVERY_NAMESPACE = "*"

WAIT_MIN_S, WAIT_MAX_S = 5.0, 60.0
"""A call waits for its version as long as the volume has waited before, within these limits. Only a
call that fails shows progress, but the kubelet doubles its pause after each, up to two minutes."""

REPEAT_AFTER_S = 0.25

SWEEP_EVERY_S = 10.0

STARTING_S, STARTING_EVERY_S = 30.0, 0.05
"""For this long after a mount, the driver checks this often whether its pod has a user namespace.
The kubelet saves that only when it makes the pod's sandbox, a moment before the first container."""

WAITING_MAX = 4096
"""The most volumes for which the driver remembers since when they wait."""

_OF_KUBELET = "csi.storage.k8s.io/"
"""The kubelet sets the attributes with this prefix, and overwrites those that a pod gives."""

_USER_NAMESPACE_FILE = "userns"
"""The kubelet keeps the ids of a pod with `hostUsers: false` in this file of the pod's folder."""

_NO_MAPPED_IDS = "this kernel cannot give an overlay to a pod with hostUsers: false"

_log = Logger(__name__)


class CsiDriver:
    """Serves the kubelet whose folder is `kubelet`, from the node whose folder is `data_folder`.
    `allowed` has the patterns of the names that each namespace may read."""

    def __init__(
        self, data_folder: Path, kubelet: Path, allowed: Mapping[str, tuple[str, ...]]
    ) -> None:
        self._data_folder = Path(os.path.realpath(data_folder))
        self._pods = kubelet / "pods"
        self._allowed = allowed
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._since_s: BoundedMap[str, float] = BoundedMap(WAITING_MAX)
        self._starting: dict[str, float] = {}
        """The pods whose volumes were mounted within STARTING_S, each with the time."""
        self._has_mounted = asyncio.Event()
        self._refused: set[str] = set()
        """Overlays that a pod cannot use and that cannot be replaced. Each is logged once."""

    async def publish(
        self, volume: str, target: str, attributes: Mapping[str, str], *, is_read_only: bool
    ) -> None:
        """Mount a volume. Raises StrewError, also with the progress of its download."""
        take = self._take_of(volume, attributes)
        if not is_read_only:  # a container runtime may make any other mount writable again
            raise UsageError("the volume is not read-only", hint="write 'readOnly: true' in 'csi'")
        path = await self._own_path(volume, target)
        take = structs.replace(take, target=_below_pod(path, self._pods / take.pod))
        async with self._lock_for(volume):
            if await in_thread(mounts.is_mounted, str(path)):
                return
            artifact = await self._taken(take)
            files = files_of(self._data_folder, artifact)
            async with self._lock_for(str(files)):  # so that its pods share one overlay
                with as_disk_errors("mount", files):
                    reason = await in_thread(mounts.mount_readable, str(files), str(path))
        _log.info("mounted", reference=take.reference, artifact=artifact, pod=take.pod)
        if reason:
            _log.warning("the files of a volume show their hard links", pod=take.pod, reason=reason)
        self._starting[take.pod] = clocks.monotonic_s()
        self._has_mounted.set()

    async def unpublish(self, volume: str, target: str) -> None:
        """Unmount a volume. Raises UsageError or DiskError."""
        path = await self._own_path(volume, target)
        async with self._lock_for(volume), self._lock_for(str(path)):
            with as_disk_errors("unmount", target):
                await in_thread(mounts.unmount, str(path))
            try:
                await self._release(volume)
            except (UnavailableError, DiskError) as error:  # the pod need not wait for that
                _log.warning("the volume is released later", volume=volume, reason=error.message)

    async def _release(self, volume: str) -> None:
        self._since_s.pop(volume, None)
        await ask_node(self._data_folder, Release(volume))

    async def keep_sweeping(self) -> Never:
        """Release the volumes that are gone, until cancelled. The kubelet does not unmount what has
        failed to mount, and the node may have been away when it did."""
        logged = ""
        while True:
            try:
                await self._sweep()
                logged = ""
            except (StrewError, OSError) as error:
                if str(error) != logged:
                    _log.info("cannot look for unused volumes", reason=str(error))
                logged = str(error)
            await asyncio.sleep(SWEEP_EVERY_S)

    async def _sweep(self) -> None:
        listed = await ask_node(self._data_folder, ListPods())
        present = set(await in_thread(os.listdir, self._pods))  # second: pods come and go
        for volume, pod in (listed.waiting | listed.pods).items():
            if pod not in present:
                await self._release(volume)
            elif volume in listed.targets and not self._lock_for(volume).locked():
                # A pod that has ended keeps its folder. A reboot keeps the target too.
                async with self._lock_for(volume):
                    if await in_thread(_is_gone, self._pods / pod / listed.targets[volume]):
                        await self._release(volume)

    async def keep_user_namespaces(self) -> Never:
        """Replace the overlays that their pods cannot use, until cancelled. The kubelet's calls do
        not tell whether a pod has a user namespace."""
        due_s = 0.0
        while True:
            self._has_mounted.clear()
            now = clocks.monotonic_s()
            self._starting = {pod: s for pod, s in self._starting.items() if now - s < STARTING_S}
            found = await in_thread(self._with_user_namespace, list(self._starting))
            for pod in found:
                del self._starting[pod]
            if found or now >= due_s:
                due_s = now + SWEEP_EVERY_S
                await self._replace_overlays()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(STARTING_EVERY_S if self._starting else SWEEP_EVERY_S):
                    await self._has_mounted.wait()

    def _with_user_namespace(self, pods: list[str]) -> list[str]:
        return [pod for pod in pods if os.path.exists(self._pods / pod / _USER_NAMESPACE_FILE)]

    def _unusable_overlays(self) -> dict[str, Path]:
        """The targets whose overlays the container runtime will refuse, each with its files."""
        pods, found = Path(os.path.realpath(self._pods)), {}
        for point, name in mounts.overlays().items():
            if pods in Path(point).parents:
                below = Path(point).relative_to(pods)
                files = files_of(self._data_folder, name)
                if self._with_user_namespace([below.parts[0]]) and files.exists():
                    found[str(self._pods / below)] = files
        return {} if found and mounts.can_map_ids() else found

    async def _replace_overlays(self) -> None:
        unusable = await in_thread(self._unusable_overlays)
        self._refused &= unusable.keys()
        for target in sorted(unusable.keys() - self._refused):
            async with self._lock_for(target):
                if not await in_thread(mounts.is_mounted, target):
                    continue
                try:
                    source = str(unusable[target])
                    await in_thread(mounts.mount_as_it_is, source, target, _NO_MAPPED_IDS)
                except OSError as error:
                    self._refused.add(target)
                    _log.warning("a pod cannot use its volume", target=target, reason=str(error))
                    continue
            _log.warning(
                "the files of a volume show their hard links", target=target, reason=_NO_MAPPED_IDS
            )

    def _take_of(self, volume: str, attributes: Mapping[str, str]) -> Take:
        """What to ask the node for. Raises UsageError or DeniedError."""
        pod = attributes.get(f"{_OF_KUBELET}pod.uid")
        namespace = attributes.get(f"{_OF_KUBELET}pod.namespace")
        if not (pod and namespace and attributes.get(f"{_OF_KUBELET}ephemeral") == "true"):
            raise UsageError(
                "this is not an inline volume of a pod",
                hint="put 'csi' into the pod's volumes; the CSIDriver needs podInfoOnMount",
            )
        hint = "give only 'reference: NAME:TAG' in volumeAttributes"
        for name in attributes:
            if name != "reference" and not name.startswith(_OF_KUBELET):
                raise UsageError(f"unknown attribute {quoted(name)}", hint=hint)
        if not attributes.get("reference"):
            raise UsageError("the volume names no version", hint=hint)
        allowed = (*self._allowed.get(namespace, ()), *self._allowed.get(EVERY_NAMESPACE, ()))
        if not allowed:
            raise DeniedError(
                f"the namespace {quoted(namespace)} may not read any name",
                hint="add it to volumes.namespaces in the values of strew's chart",
            )
        return Take(volume, pod, attributes["reference"], allowed)

    async def _own_path(self, volume: str, target: str) -> Path:
        """The path at which this process reaches the target of a volume. The kubelet may know its
        folder by another one, such as the end of a link. Raises UsageError if it is not below the
        folder of a pod."""
        parts = Path(target).parts
        if volume and ".." not in parts:
            if self._pods in Path(target).parents:
                return Path(target)
            for at in (at + 1 for at, name in enumerate(parts[:-2]) if name == "pods"):
                if await in_thread(os.path.isdir, self._pods / parts[at]):
                    return self._pods.joinpath(*parts[at:])
        raise UsageError(
            f"a volume needs an id, and a path below {self._pods}, not {quoted(target)}",
            hint="set volumes.kubeletDir in the values of strew's chart",
        )

    def _lock_for(self, key: str) -> asyncio.Lock:
        """The lock for the calls about a volume, or for the mounts of or at a path."""
        return self._locks.setdefault(key, asyncio.Lock())

    async def _taken(self, take: Take) -> ArtifactId:
        """Ask the node until it has the version, or it is time to tell the kubelet why not."""
        now = clocks.monotonic_s()
        since_s = self._since_s[take.volume] = self._since_s.get(take.volume, now)
        end_s = now + min(max(now - since_s, WAIT_MIN_S), WAIT_MAX_S)
        while True:
            try:
                answer = await ask_node(self._data_folder, take)
            except (UnavailableError, NotFoundError, DiskError) as error:
                if clocks.monotonic_s() >= end_s:
                    raise
                take = structs.replace(take, is_repeated=not isinstance(error, NodeAwayError))
            else:
                self._since_s.pop(take.volume, None)
                return parse_artifact_id(answer.artifact)
            await asyncio.sleep(REPEAT_AFTER_S)


def _below_pod(path: Path, pod: Path) -> str:
    """A path relative to the folder of a pod; empty if it is not below that."""
    return str(path.relative_to(pod)) if pod in path.parents else ""


def _is_gone(path: Path) -> bool:
    """Whether nothing has a path. Raises OSError if the disk does not tell."""
    try:
        path.lstat()
    except FileNotFoundError:
        return True
    return False
