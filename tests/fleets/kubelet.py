"""A stand-in for the kubelet of a node's machine. It calls strew's own CSI driver, and repeats,
overlaps and abandons its calls.

The driver runs as a virtual process, without gRPC. A mount is an open descriptor of the mounted
folder: like a bind mount, it follows a rename and shows each change. tests/csi has real mounts.
"""

import asyncio
import contextlib
import os
import posix
import shutil
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future, wait
from typing import Any

from strew.csi import mounts
from strew.csi.driver import CsiDriver
from strew.errors import StrewError
from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import Pod
from tests.support.virtual_fleet import Member
from tests.virtual.processes import Process

NAMESPACE = "shop"

CALL_S = 120.0
"""The kubelet's timeout."""

PAUSE_MIN_S, PAUSE_MAX_S = 0.5, 4.0
"""The pause after a call that has failed doubles. A real kubelet goes on to two minutes."""

Call = Callable[[CsiDriver], Coroutine[Any, Any, None]]


class Mounts:
    """The mounts of all machines. They replace those of the kernel for the rest of this process."""

    def __init__(self, fleet: JudgedFleet) -> None:
        self._fleet = fleet
        self._descriptors: dict[str, int] = {}
        mounts.is_mounted = self._descriptors.__contains__
        mounts.mount_readable, mounts.unmount = self._mount, self._unmount

    def _mount(self, source: str, target: str) -> str:
        if target in self._descriptors:
            self._fleet.violated("volume", f"{target} is mounted twice")
        with contextlib.suppress(FileExistsError):
            os.mkdir(target)
        self._descriptors[target] = posix.open(source, os.O_RDONLY | os.O_DIRECTORY)
        return ""

    def _unmount(self, target: str) -> None:
        self.drop(target)
        with contextlib.suppress(FileNotFoundError):
            os.rmdir(target)

    def drop(self, target: str) -> None:
        if target in self._descriptors:
            posix.close(self._descriptors.pop(target))

    def root(self, target: str) -> str:
        """The path at which a pod has its files. It is empty if nothing is mounted."""
        fd = self._descriptors.get(target)
        return "" if fd is None else f"/proc/self/fd/{fd}/."


class Kubelet:
    """Each pod has one volume, and a thread that keeps it mounted until the pod is deleted."""

    def __init__(self, fleet: JudgedFleet, host: Member, table: Mounts) -> None:
        self._fleet, self._host, self._mounts = fleet, host, table
        self._rng = fleet.world.generator("kubelet")
        self._folder = host.machine.folder / "kubelet"
        (self._folder / "pods").mkdir(parents=True)
        self._pods: list[Pod] = []
        self._process: Process | None = None
        self._serving: tuple[CsiDriver, asyncio.AbstractEventLoop] | None = None
        fleet.world.on_end.append(self._on_end)
        self.keep_driver()

    # --- the driver ------------------------------------------------------------------------------

    def keep_driver(self) -> None:
        """Start the driver, unless it runs or the machine is off."""
        world, machine = self._fleet.world, self._host.machine
        if self._process is None and machine.is_on:
            env = {"TMPDIR": self._host.env["TMPDIR"]}
            self._process = world.start(machine, "strew csi", self._serve, (), env, world.folder)

    def kill_driver(self) -> None:
        if self._process is not None:
            self._process.kill()

    def _serve(self, _: Sequence[str]) -> None:
        async def serve() -> None:
            driver = CsiDriver(self._host.data, self._folder, {NAMESPACE: ("*:*",)})
            self._serving = driver, asyncio.get_running_loop()
            await driver.keep_sweeping()

        asyncio.run(serve())

    def _on_end(self, process: Process) -> None:
        if process is not self._process:
            return
        if process.returncode >= 0:
            self._fleet.violated("crash", f"the driver ended: {''.join(process.stderr.lines)}")
        self._process = self._serving = None
        for pod in self._pods if not process.machine.is_on else ():
            self._mounts.drop(self._target(pod))
            pod.root = ""

    def _call(self, pod: Pod, call: Call) -> bool | None:
        """Whether a call has succeeded. None: it was abandoned, or the driver has died, so its
        outcome is unknown."""
        if self._serving is None:
            return None
        (driver, loop), rng, fleet = self._serving, self._rng, self._fleet
        is_hasty = rng.random() < pod.haste
        end_s = fleet.now + (rng.choice((0.001, 0.004, 0.02, 0.3, 2.0)) if is_hasty else CALL_S)
        was_deleted, calls = pod.is_deleted, []
        for _ in range(1 + (rng.random() < pod.haste)):
            calls.append(asyncio.run_coroutine_threadsafe(call(driver), loop))
        while not all(one.done() for one in calls):
            if self._serving is None or self._serving[0] is not driver:
                return None
            if fleet.now >= end_s or (pod.is_deleted > was_deleted and not pod.is_silent):
                for one in calls:
                    one.cancel()
                fleet.judged("the kubelet abandons a call")
                return None
            wait(calls, min(0.5, end_s - fleet.now + 1e-6))
        return sum(self._has_succeeded(pod, one) for one in calls) > 0

    def _has_succeeded(self, pod: Pod, call: Future[None]) -> bool:
        error = call.exception()
        if isinstance(error, StrewError):
            pod.problem = str(error)
            self._fleet.log(f"{pod}: {error}")
        elif error is not None:
            self._fleet.violated("crash", f"the driver has raised {error!r} for {pod}")
        return error is None

    # --- pods ------------------------------------------------------------------------------------

    def _target(self, pod: Pod) -> str:
        return f"{self._folder}/pods/{pod.name}/mount"

    def start(self, pod: Pod) -> None:
        (self._folder / "pods" / pod.name).mkdir()
        self._pods.append(pod)
        threading.Thread(target=self._live, args=(pod,), daemon=True).start()

    def _live(self, pod: Pod) -> None:
        """The kubelet need not unpublish a volume whose last call has failed."""
        fleet, target = self._fleet, self._target(pod)
        own = {"pod.uid": pod.name, "pod.namespace": NAMESPACE, "ephemeral": "true"}
        attributes = {f"csi.storage.k8s.io/{name}": value for name, value in own.items()}
        attributes["reference"] = pod.version

        def publish(driver: CsiDriver) -> Coroutine[Any, Any, None]:
            return driver.publish(f"csi-{pod.name}", target, attributes, is_read_only=True)

        def unpublish(driver: CsiDriver) -> Coroutine[Any, Any, None]:
            return driver.unpublish(f"csi-{pod.name}", target)

        pause_s, outcome = PAUSE_MIN_S, False
        while not pod.is_deleted:
            if not pod.root or self._rng.random() < pod.haste / 10:
                began_s = fleet.now
                outcome = self._call(pod, publish)
                if outcome and not pod.root and self._serving is not None:
                    pod.root, pod.asked_s = self._mounts.root(target), began_s
                    pod.mounted_s, pause_s = min(pod.mounted_s, fleet.now), PAUSE_MIN_S
                    fleet.log(f"{pod} runs")
                    if not pod.root:
                        fleet.violated("volume", f"nothing is mounted for {pod}")
            pod.deleted.wait(pause_s)
            pause_s = min(2 * pause_s, PAUSE_MAX_S)
        pod.root = ""
        pod.is_silent &= outcome is False and not self._mounts.root(target)
        while not pod.is_silent and not self._call(pod, unpublish):
            time.sleep(PAUSE_MIN_S)
        if not pod.is_silent and self._mounts.root(target):
            fleet.violated("volume", f"{pod} is still mounted")
        shutil.rmtree(self._folder / "pods" / pod.name)
        pod.gone_s = fleet.now
        fleet.log(f"{pod} is gone")
