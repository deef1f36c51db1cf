"""Transfers that are interrupted on purpose: by further pushes, and by an outage of their source.
Each function carries out one kind of step, and judges it."""

import hashlib
import threading
import time

from tests.fleets.checkers.installed import Installed
from tests.fleets.contents import Content
from tests.fleets.faults import Faults
from tests.fleets.fleet import JudgedFleet
from tests.fleets.operations import Operations
from tests.fleets.scenarios import READ
from tests.support.virtual_fleet import LAPTOP
from tests.virtual.network import Endpoint

SLOW_BYTES_PER_S = 200_000

READ_MAX = 1.05
"""What is read from a source for one version, over its size."""

UNFINISHED_BYTES = 3 * (256 << 10)
"""An interruption also costs the three ranges that were arriving (docs/reference/mirrors.md)."""

SETTLES_S = 10.0
"""The time in which a fleet gets over a fault before such a step."""


class Interruptions:
    def __init__(
        self, fleet: JudgedFleet, installed: Installed, operations: Operations, faults: Faults
    ) -> None:
        self._fleet, self._installed = fleet, installed
        self._operations, self._faults = operations, faults

    def _wait_for_quiet(self) -> None:
        """Wait for the end of earlier steps. No later one begins during a step of this class."""
        records = self._fleet.records
        while any(
            self._fleet.now < ended_s
            for ended_s in (
                *(fault.ended_s + SETTLES_S for fault in records.disturbances),
                *(c.ended_s + 1.0 for c in records.commands if c.kind not in ("use", "wait_for")),
            )
        ):
            time.sleep(1.0)

    def outrun(self, machine: str, contents: list[Content], every_s: float) -> None:
        """Small fixes follow each other faster than a machine's link can carry a whole version. The
        machine must get one of them while they still come (docs/reference/files.md)."""
        fleet, link = self._fleet, self._fleet.hosts[machine].machine.down
        self._wait_for_quiet()
        began_s = fleet.now
        with self._faults.disturbing("bad_link", machine):
            link.bytes_per_s = SLOW_BYTES_PER_S
            for tag, content in enumerate(contents, 1):
                given = {"version": f"app:{100 + tag}", "content": content, "by_python": True}
                self._operations.push(**given)
                time.sleep(max(0.0, began_s + tag * every_s - fleet.now))
            link.bytes_per_s = fleet.shape.link_bytes_per_s
        fleet.judged("a slow link gets versions")
        views = self._installed.during(machine, "app", began_s, fleet.now)
        if not any(view.present & {*contents} for view in views):
            fleet.violated("twice", f"{machine} has got none of {len(contents)} similar versions")

    def cut_source(self, content: Content, share: float, for_s: float, how: str) -> None:
        """The source of a push goes away when it has sent a share of it. With `how`, the push
        "waits", or it "ends" and is repeated, also after a "restart" of the origins."""
        fleet, source = self._fleet, self._operations.source
        size_bytes, read_bytes = len(content.entries[""]), 0

        def on_read(end: Endpoint, count_bytes: int) -> None:
            nonlocal read_bytes
            read_bytes += count_bytes * (
                end.peer is not None and end.peer.machine is source.machine
            )

        def go_away() -> None:
            first_bytes, end_s = source.sent_bytes, fleet.now + 30.0
            while source.sent_bytes - first_bytes < share * size_bytes and fleet.now < end_s:
                time.sleep(0.02)
            source.go_away()
            fleet.log(f"the source is away after {read_bytes} of {size_bytes} B")
            time.sleep(for_s)
            source.start()

        given = {"version": f"{READ}:1", "content": content, "source": "address"}
        given["address"] = source.offer(f"cut/{READ}", content)
        # the server's ETag is made of a time and a size, so only a digest lets a reading resume
        given["digest"] = f"sha256:{hashlib.sha256(content.entries['']).hexdigest()}"
        time.sleep(3.0)  # the date of a file that has just changed says nothing of its version
        self._wait_for_quiet()
        fleet.on_read.append(on_read)
        rate, source.machine.up.bytes_per_s = source.machine.up.bytes_per_s, 1e6
        with self._faults.disturbing("source_away", LAPTOP):
            (outage := threading.Thread(target=go_away)).start()
            deadline_s = for_s + 60.0 if how == "waits" else 4.0
            pushed = self._operations.push(**given, deadline_s=deadline_s)
            outage.join()
        for origin in fleet.shape.origins if how == "restart" else ():
            self._faults.restart(origin, 0.3)
            time.sleep(2.0)
        has_waited = pushed.code == 0
        pushed = pushed if has_waited else self._operations.push(**given)
        source.machine.up.bytes_per_s = rate
        fleet.on_read.remove(on_read)
        fleet.judged("a source is read once across an outage")
        if pushed.code != 0 or (how == "waits" and not has_waited):
            fleet.violated("source", f"a push has not outlasted {for_s} s without its source")
        elif read_bytes > READ_MAX * size_bytes + UNFINISHED_BYTES:
            fleet.violated("source", f"{read_bytes / size_bytes:.2f} copies were read for {pushed}")
