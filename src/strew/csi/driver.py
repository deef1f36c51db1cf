"""Mounts and unmounts the volumes of pods. Each call may be repeated, also after a kill."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Mapping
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

SWEEP_EVERY_S = 60.0

WAITING_MAX = 4096
"""Volumes of which it is known since when they wait."""

_OF_KUBELET = "csi.storage.k8s.io/"
"""The kubelet sets the attributes with this prefix, and overwrites those that a pod gives."""

_log = Logger(__name__)


class Driver:
    """Serves the kubelet whose folder is `kubelet`, from the node whose folder is `data_folder`.
    `allowed` has the patterns of the names that each namespace may read."""

    def __init__(
        self, data_folder: Path, kubelet: Path, allowed: Mapping[str, tuple[str, ...]]
    ) -> None:
        self._data_folder = Path(os.path.realpath(data_folder))
        self._pods = kubelet / "pods"
        self._allowed = allowed
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._since_s: BoundedMap[str, float] = BoundedMap(WAITING_MAX)

    async def publish(
        self, volume: str, target: str, attributes: Mapping[str, str], *, is_read_only: bool
    ) -> None:
        """Mount a volume. Raises StrewError, also with the progress of its download."""
        take = self._take_of(volume, attributes)
        if not is_read_only:  # a container runtime may make any other mount writable again
            raise UsageError("the volume is not read-only", hint="write 'readOnly: true' in 'csi'")
        async with self._turn(volume, target):
            if await in_thread(mounts.is_mounted, target):
                return
            artifact = await self._taken(take)
            files = files_of(self._data_folder, artifact)
            with as_disk_errors("mount", files):
                await in_thread(mounts.mount_readable, str(files), target)
        _log.info("mounted", reference=take.reference, artifact=artifact, pod=take.pod)

    async def unpublish(self, volume: str, target: str) -> None:
        """Unmount a volume. Raises UsageError or DiskError."""
        async with self._turn(volume, target):
            with as_disk_errors("unmount", target):
                await in_thread(mounts.unmount, target)
            self._since_s.pop(volume, None)
            try:
                await ask_node(self._data_folder, Release(volume))
            except (UnavailableError, DiskError) as error:  # the pod need not wait for that
                _log.warning("the volume is released later", volume=volume, reason=error.message)

    async def keep_sweeping(self) -> Never:
        """Release the volumes of pods that are gone, until cancelled. The kubelet does not unmount
        what has failed to mount, and the node may have been away when it did."""
        while True:
            try:
                taken = await ask_node(self._data_folder, ListPods())
                present = set(await in_thread(os.listdir, self._pods))  # second: pods come and go
                for volume, pod in taken.pods.items():
                    if pod not in present:
                        await ask_node(self._data_folder, Release(volume))
            except (StrewError, OSError) as error:
                _log.info("cannot look for unused volumes", reason=str(error))
            await asyncio.sleep(SWEEP_EVERY_S)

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

    @contextlib.asynccontextmanager
    async def _turn(self, volume: str, target: str) -> AsyncIterator[None]:
        """Wait for other calls about a volume. Raises UsageError if it is not one of a pod."""
        if not volume or ".." in Path(target).parts or self._pods not in Path(target).parents:
            raise UsageError(
                f"a volume needs an id, and a path below {self._pods}, not {quoted(target)}",
                hint="set volumes.kubeletDir in the values of strew's chart",
            )
        async with self._turns.setdefault(volume, asyncio.Lock()):
            yield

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
