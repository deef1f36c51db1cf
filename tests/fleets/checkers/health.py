"""No process ends by itself, prints a traceback or reports an internal error (SECURITY.md), no
event loop spins, and no peer is banned but for wrong bytes."""

import json

from tests.fleets.fleet import JudgedFleet
from tests.support.virtual_fleet import RESTART_S
from tests.virtual.processes import Process

TURNS_PER_S_MAX = 8000
"""Iterations of a process's event loops. One that spins makes 20,000."""

MAY_END = ("full_disk", "bad_disk", "wrong_clock", "lost_file", "evicted")
"""A service may refuse to start during these faults."""


class Health:
    """`look` also does the work of a service manager."""

    def __init__(self, fleet: JudgedFleet) -> None:
        self._fleet = fleet
        self._turns: dict[int, tuple[float, int]] = {}
        self._ended_s: dict[int, float] = {}
        fleet.on_line.append(self._read)

    def _read(self, process: Process, line: str) -> None:
        where = f"'{process.name}' on {process.machine.name}"
        if not line.startswith("{"):
            if line.startswith("Traceback"):
                self._fleet.violated("crash", f"{where} printed a traceback")
            return
        fields = json.loads(line)
        self._fleet.judged("a line shows no crash")
        if fields.get("event") == "peer banned" and fields["ban"] != "bad-chunks":
            self._fleet.violated("ban", f"{where} banned {fields['host']}: {fields['reason']}")
        if "exception" in fields or fields.get("code") == "internal":
            text = fields.get("exception") or fields["message"]
            self._fleet.violated("crash", f"{where}: {fields.get('event', '')} {text}")

    def look(self) -> None:
        fleet, now = self._fleet, self._fleet.now
        turns, self._turns = self._turns, {}
        for pid, process in fleet.world.processes.items():
            since_s, count = self._turns[pid] = turns.get(pid, (now, process.turns))
            if now - since_s >= 2.0:
                self._turns[pid] = now, process.turns
                fleet.judged("no loop spins")
                if process.turns - count > TURNS_PER_S_MAX * (now - since_s):
                    fleet.violated("spin", f"'{process.name}' on {process.machine.name} spins")
        for host in fleet.servers:
            if not host.stops and not host.service.is_alive:
                ended_s = self._ended_s.setdefault(host.service.pid, now)
                if ended_s == now and not fleet.records.has_happened(MAY_END, [host.name]):
                    fleet.violated("crash", f"{host.name} ended with {host.service.returncode}")
                if now >= ended_s + RESTART_S:
                    fleet.start_service(host)
