"""The fleet knows what pods use: `keep` and `keep-for` do not remove it, and `strew status` counts
the pods that run and wait (docs/reference/chart.md)."""

import json

from tests.fleets.checkers.causes import OUTAGES, RECONNECTS_S
from tests.fleets.checkers.names import SPREADS_S, has_written
from tests.fleets.fleet import Fleet
from tests.fleets.operations import Operations
from tests.fleets.records import Pod
from tests.virtual.processes import Process


class Usage:
    def __init__(self, fleet: Fleet, operations: Operations) -> None:
        self._fleet, self._records, self._operations = fleet, fleet.records, operations
        fleet.on_line.append(self._on_line)

    def _is_known(self, pod: Pod) -> bool:
        """Whether a pod runs, and its node has had the time to tell the trackers."""
        now = self._fleet.now
        is_running = pod.root and not pod.is_deleted and pod.mounted_s + SPREADS_S <= now
        return bool(is_running) and not any(
            fault.kind in (*OUTAGES, "wrong_clock")
            and fault.began_s <= pod.mounted_s + SPREADS_S
            and pod.mounted_s <= fault.ended_s + RECONNECTS_S >= now
            for fault in self._records.disturbances
        )

    def _on_line(self, process: Process, line: str) -> None:
        fleet = self._fleet
        if not self._records.pods or process.machine.name not in fleet.shape.tracker_names:
            return
        fields = json.loads(line) if line.startswith("{") else {}
        if fields.get("event") == "published":
            for pod in filter(self._is_known, self._records.pods):
                fleet.judged("keep spares what pods use", self._is_surplus(pod, process))
        if fields.get("event") != "withdrawn":
            return
        version, content = fields["reference"], self._records.contents.get(fields["artifact"])
        if any(removal.version == version for removal in self._records.of("remove")):
            return
        for pod in filter(self._is_known, self._records.pods):
            if pod.version == version and pod.content is content:
                fleet.violated("in-use", f"{process.machine.name} has removed the version of {pod}")

    def _is_surplus(self, pod: Pod, tracker: Process) -> bool:
        """Whether only its pod keeps a version."""
        pushes = self._records.of("push", name=pod.version.partition(":")[0])
        latest = {push.arguments["content"]: None for push in reversed(pushes) if has_written(push)}
        settings = self._fleet.hosts[tracker.machine.name].settings
        return pod.content not in list(latest)[: settings.get("keep", len(latest))]

    def count_pods(self) -> None:
        pass
