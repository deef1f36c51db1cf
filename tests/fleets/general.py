"""A run of the general seeds. It adds pods and interruptions, and the checkers of disks and of what
is fetched."""

import math
import time
from collections.abc import Callable

from tests.fleets.checkers.fetching import Fetching
from tests.fleets.checkers.holders import Holders
from tests.fleets.checkers.room import MAKES_ROOM_S, Room
from tests.fleets.checkers.usage import Usage
from tests.fleets.checkers.volumes import Volumes
from tests.fleets.interruptions import Interruptions
from tests.fleets.large_files import scale_thresholds
from tests.fleets.pods import Pods
from tests.fleets.running import Run
from tests.fleets.scenarios import Scenario
from tests.virtual.world import World

UNMOUNTS_S = 60.0


class General(Run):
    def __init__(self, world: World, scenario: Scenario, log: Callable[[str], None]) -> None:
        super().__init__(world, scenario, log)
        fleet, installed = self.fleet, self.installed
        self._holders = Holders(fleet, self.operations.source)
        self._volumes, self._usage = Volumes(fleet, self._holders), Usage(fleet, self._holders)
        self._pods = Pods(fleet, installed, self._volumes)
        interruptions = Interruptions(fleet, installed, self.operations, self.faults)
        self.actors += [self._pods, interruptions]
        self.looks += [self._pods.look, self._volumes.look, Room(fleet, self._holders).look]
        Fetching(fleet, installed)
        if scenario.shape.large_bytes:
            scale_thresholds(fleet)

    def finish(self) -> None:
        if self.fleet.records.pods:
            self._end_pods()
        super().finish()

    def _end_pods(self) -> None:
        """Pods get what they wait for, and are counted. After they have gone, other programs fill
        their disks."""
        fleet, pods = self.fleet, self.fleet.records.pods
        fleet.log("STEP the pods end")
        while any(map(self._volumes.is_owed, pods)):
            time.sleep(1.0)
        self._until_gone()
        self._usage.count_pods()
        for pod in pods:
            self._pods.delete_pod(pod.name)
        self._until_gone()
        machine = pods[-1].machine
        free_s = max(self._holders.holds_until_s(pod) for pod in pods if pod.machine == machine)
        time.sleep(max(0.0, free_s - fleet.now))
        self.faults.full_disk(machine, MAKES_ROOM_S + 1.5, free_bytes=100_000)
        self._usage.count_pods()

    def _until_gone(self) -> None:
        fleet, end_s = self.fleet, self.fleet.now + UNMOUNTS_S
        while left := [str(p) for p in fleet.records.pods if p.is_deleted and p.gone_s == math.inf]:
            if fleet.now > end_s:
                fleet.violated("volume", f"the driver does not unmount {left}")
            time.sleep(0.5)
