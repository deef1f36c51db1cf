"""What happens in a Kubernetes cluster. Each function carries out one kind of step."""

import os
import threading
import time

from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.volumes import Volumes
from tests.fleets.fleet import JudgedFleet
from tests.fleets.kubelet import Kubelet, Mounts
from tests.fleets.records import Disturbance, Pod


class Pods:
    """A machine gets its kubelet and its driver with its first pod."""

    def __init__(self, fleet: JudgedFleet, installed: Installed, volumes: Volumes) -> None:
        self._fleet, self._installed, self._volumes = fleet, installed, volumes
        self._rng, self._mounts = fleet.world.generator("pods"), Mounts(fleet)
        self._kubelets: dict[str, Kubelet] = {}

    def look(self) -> None:
        """Start the drivers that have ended."""
        for kubelet in self._kubelets.values():
            kubelet.keep_driver()

    def start_pod(
        self, name: str, machine: str, version: str, haste: float, is_silent: bool, waits_s: float
    ) -> None:
        """The step ends when the pod runs, or after `waits_s`."""
        fleet = self._fleet
        if machine not in self._kubelets:
            self._kubelets[machine] = Kubelet(fleet, fleet.hosts[machine], self._mounts)
        pod = Pod(name, machine, version, haste, is_silent, fleet.now, threading.Event())
        fleet.records.pods.append(pod)
        self._kubelets[machine].start(pod)
        while not pod.root and fleet.now < pod.began_s + waits_s:
            time.sleep(0.25)

    def delete_pod(self, name: str) -> None:
        self._volumes.look()
        for pod in self._fleet.records.pods:
            if pod.name == name and not pod.is_deleted:
                pod.deleted_s = self._fleet.now
                pod.deleted.set()

    def kill_driver(self, machine: str) -> None:
        if machine in self._kubelets:
            self._fleet.records.disturbances.append(
                Disturbance("kill_driver", [machine], self._fleet.now, self._fleet.now)
            )
            self._kubelets[machine].kill_driver()

    def overwrite(self, machine: str) -> None:
        """A program of the machine writes into a file that a pod has mounted."""
        fleet = self._fleet
        self._volumes.look()
        pods = [p for p in fleet.records.pods if p.machine == machine and p.root and p.content]
        if not pods or not self._installed.is_intact(machine):
            return
        pod = self._rng.choice(pods)
        path = self._rng.choice(sorted(self._volumes.files_of(pod.content)))
        if not os.path.exists(file := f"{pod.root}/{path}"):  # the node has lost its data
            return
        fleet.log(f"{path} of {pod} is overwritten")
        fleet.records.disturbances.append(Disturbance("edit", [machine], fleet.now, fleet.now))
        with self._installed.tampering(machine, stays=True), open(file, "r+b") as opened:
            opened.write(self._rng.randbytes(4))
        self._volumes.overwritten(machine, file)
