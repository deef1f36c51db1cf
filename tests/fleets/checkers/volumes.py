"""A pod gets the files of its version if they fit, and keeps them. A new mount has no file that was
changed, and equal files of mounted versions take their room once (docs/reference/chart.md)."""

import posix
from collections import Counter

from tests.fleets.checkers.causes import DESTROYING, OUTAGES, RECONNECTS_S
from tests.fleets.checkers.holders import COUNTED_BYTES, HINDERING, Holders, size_setting
from tests.fleets.checkers.names import possible
from tests.fleets.contents import Content
from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import Pod
from tests.fleets.scenarios import MOUNTED
from tests.virtual.disks import free_bytes

MOUNTS_S = 45.0
"""The slowest link of a fleet carries several versions in this time."""

STATE_BYTES = 600_000
"""What a node wants free beside a download and `keep-free`."""

SHARES_S = 3.0


class Volumes:
    def __init__(self, fleet: JudgedFleet, holders: Holders) -> None:
        self._fleet, self._records, self._holders = fleet, fleet.records, holders
        self._owed_s: dict[Pod, float] = {}
        """Since when nothing has stood between a waiting pod and its version."""
        self._mounts: set[tuple[Pod, float]] = set()
        self._overwritten: dict[tuple[str, str], float] = {}
        """When a file on a machine got a digest by that."""
        self._compared: set[tuple[Pod, Pod]] = set()

    @staticmethod
    def files_of(content: Content) -> dict[str, str]:
        """The digest of each file that a pod must see."""
        return {path or MOUNTED: digest for path, digest in content.files}

    def overwritten(self, machine: str, file: str) -> None:
        [(_, digest)] = self._fleet.reader.files(file)
        self._overwritten[machine, digest] = self._fleet.now

    def look(self) -> None:
        owed_s, self._owed_s, now = self._owed_s, {}, self._fleet.now
        running = [pod for pod in self._records.pods if pod.root and not pod.is_deleted]
        for pod in running:
            self._read(pod)
        self._compare([pod for pod in running if pod.content and pod.mounted_s + SHARES_S < now])
        for pod in self._records.pods:
            if self.is_owed(pod) and not self._is_hindered(pod):
                self._owed_s[pod] = owed_s.get(pod, now)
                if now - self._owed_s[pod] > MOUNTS_S:
                    self._fleet.violated("volume", f"{pod} does not start: {pod.problem}")

    # --- waiting ---------------------------------------------------------------------------------

    def is_owed(self, pod: Pod) -> bool:
        """Whether a pod waits for a version that is published, and of which a copy is left."""
        fleet, now = self._fleet, self._fleet.now
        if (
            pod.root
            or pod.is_deleted
            or self._records.has_happened(DESTROYING, fleet.shape.origins)
        ):
            return False
        return None not in possible(fleet, pod.version, now, now)

    def _is_hindered(self, pod: Pod) -> bool:
        """Whether a fault is felt, or the version does not fit even if all goes that may."""
        fleet, now, host = self._fleet, self._fleet.now, self._fleet.hosts[pod.machine]
        if any(
            fault.kind in (*OUTAGES, *HINDERING) and now <= fault.ended_s + RECONNECTS_S
            for fault in self._records.disturbances
        ):
            return True
        if host.machine.disk.size_bytes is None:
            return False
        contents = possible(fleet, pod.version, now, now)
        need_bytes = max(sum(map(len, content.entries.values())) for content in contents)
        need_bytes += (size_setting(host, "keep-free") or 0) + STATE_BYTES
        spare_bytes = sum(f.size_bytes for f in self._holders.files(host) if not f.is_held)
        return free_bytes(host.machine) + spare_bytes < need_bytes

    # --- running ---------------------------------------------------------------------------------

    def _read(self, pod: Pod) -> None:
        fleet, records = self._fleet, self._records
        if records.has_lost_volume(pod) or records.has_happened(("rot",), [pod.machine]):
            return  # a mount does not hash its files
        found = dict(fleet.reader.files(pod.root, with_others=True))
        is_calm = records.is_calm(
            pod.began_s, pod.mounted_s
        )  # else it takes the last known version
        contents = {pod.content} if pod.content else set()
        contents = contents or possible(fleet, pod.version, pod.began_s * is_calm, pod.mounted_s)
        fitting = [c for c in contents if c is not None and self._is_like(pod, found, c)]
        if not fitting:
            wanted = [self.files_of(content) for content in contents if content]
            fleet.violated("volume", f"{pod} has {found}, and not one of {wanted}")
            return
        fleet.judged("a pod keeps the files of its version")
        if len(fitting) == 1:
            pod.content = fitting[0]
        if (pod, pod.asked_s) not in self._mounts:
            self._mounts.add((pod, pod.asked_s))
            fleet.judged("a pod gets the files of its version")
            is_after = any(m == pod.machine for m, _ in self._overwritten)
            fleet.judged("a mount after a change has the right files", is_after)
            is_small = fleet.hosts[pod.machine].machine.disk.size_bytes is not None
            fleet.judged("a pod starts on a disk that is nearly full", is_small)

    def _is_like(self, pod: Pod, found: dict[str, str], content: Content) -> bool:
        """A pod sees what was written into its files after it had asked for them."""
        wanted, since_s = self.files_of(content), pod.asked_s if pod.content else pod.began_s
        return found.keys() == wanted.keys() and all(
            digest == wanted[path] or self._overwritten.get((pod.machine, digest), -1) >= since_s
            for path, digest in found.items()
        )

    def _compare(self, pods: list[Pod]) -> None:
        """Count the copies of the files that two pods with different versions have in common.
        Each release in a followed folder has files of its own."""
        pairs = [(a, b) for a in pods for b in pods if a.name < b.name and a.machine == b.machine]
        for one, other in (pair for pair in pairs if pair not in self._compared):
            self._compared.add((one, other))
            host = self._fleet.hosts[one.machine]
            if host.follows(MOUNTED) and host.layout == "releases":
                continue
            if one.content is other.content or self._records.has_happened(
                DESTROYING, [one.machine]
            ):
                continue
            copies = Counter(f.digest for f in self._holders.files(host))
            for path, digest in sorted(one.content.files & other.content.files):
                if len(one.content.entries[path]) < COUNTED_BYTES:
                    continue
                self._fleet.judged("equal files of mounted versions take their room once")
                if len({posix.stat(f"{pod.root}/{path}").st_ino for pod in (one, other)}) > 1:
                    text = f"{one} and {other} have {copies[digest]} copies of {path}"
                    self._fleet.violated("volume", text)
