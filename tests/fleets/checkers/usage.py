"""The fleet knows what pods use: `keep` and `keep-for` do not remove it, and `strew status` counts
the pods that run and wait (docs/reference/releases.md, docs/monitoring.md)."""

import json
import time
from collections import Counter

from tests.fleets.checkers.causes import OUTAGES, RECONNECTS_S
from tests.fleets.checkers.holders import Holders
from tests.fleets.checkers.names import SPREADS_S, has_written
from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import Pod
from tests.virtual.processes import Process

REPORTS_S = 10.0


class Usage:
    def __init__(self, fleet: JudgedFleet, holders: Holders) -> None:
        self._fleet, self._records, self._holders = fleet, fleet.records, holders
        fleet.on_line.append(self._on_line)

    def _is_known(self, pod: Pod) -> bool:
        """Whether a pod runs, and its node has had the time to tell the trackers."""
        if self._records.has_lost_volume(pod):
            return False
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
        """Compare `strew status` with the pods, once faults are over and no pod is on its way out.
        A node that has lost its data knows no pods, and one behind NAT cannot be asked."""
        fleet, pods, shape = self._fleet, self._records.pods, self._fleet.shape
        is_lost = self._records.has_happened(("lose_data",), [pod.machine for pod in pods])
        if is_lost or (shape.has_nat and shape.trackers != 1):
            return
        ends = [f.ended_s + RECONNECTS_S for f in self._records.disturbances if f.kind in OUTAGES]
        ends += [self._holders.holds_until_s(pod) for pod in pods if pod.is_deleted]
        end_s, pause_s = max([fleet.now, *ends]) + REPORTS_S, 1.0
        while (shown := self._shown()) != (true := self._true()) and not fleet.violations:
            if fleet.now > end_s:
                fleet.violated("status", f"it counts {dict(shown)}, and not {dict(true)}")
            time.sleep(pause_s := 1.5 * pause_s)
        fleet.judged("status counts a pod", true.total())
        fleet.judged("status counts no pod that is gone", any(pod.is_deleted for pod in pods))

    def _true(self) -> Counter[tuple[str, str]]:
        pods = [pod for pod in self._records.pods if not pod.is_deleted]
        return Counter((pod.version, "mounted" if pod.root else "waiting") for pod in pods)

    def _shown(self) -> Counter[tuple[str, str]]:
        status, shown = self._fleet.command("look", {}, ["status"]), Counter[tuple[str, str]]()
        if status.code != 0:
            shown["error", status.last.get("message", "")] = 1
        for row in status.last.get("volumes", ()):
            shown += Counter({(row["reference"], k): row[k] for k in ("mounted", "waiting")})
        return shown
