"""What goes wrong. Each function causes one kind of fault, and returns when that is over."""

import contextlib
import os
import posix
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from tests.fleets.checkers.installed import Installed
from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import Disturbance
from tests.support.rot import hide_write
from tests.support.virtual_fleet import Command, Member
from tests.virtual.disks import used_bytes
from tests.virtual.machines import Machine

STOPS_WITHIN_S = 90.0
"""After this time systemd kills a service that does not stop."""

PUBLISHES_WITHIN_S = 10.0


class Faults:
    def __init__(self, fleet: JudgedFleet, installed: Installed) -> None:
        self._fleet, self._world, self._installed = fleet, fleet.world, installed
        self._rng = fleet.world.generator("faults")

    @contextlib.contextmanager
    def disturbing(self, kind: str, *machines: str) -> Iterator[Member]:
        fleet = self._fleet
        disturbance = Disturbance(kind, list(machines), fleet.now)
        fleet.records.disturbances.append(disturbance)
        yield fleet.hosts[machines[0]]
        disturbance.ended_s = fleet.now
        fleet.log(f"{kind} of {', '.join(machines)} is over")

    @contextlib.contextmanager
    def stopping(self, kind: str, machine: str) -> Iterator[Member]:
        with self.disturbing(kind, machine) as host:
            host.stops += 1
            yield host
            host.stops -= 1
            self._fleet.start_service(host)

    def kill(self, machine: str, for_s: float, disk_calls: int) -> None:
        """SIGKILL, at once or in place of a later call that changes the disk."""
        with self.stopping("kill", machine) as host:
            if disk_calls:
                host.service.disk_calls_left = disk_calls
                with contextlib.suppress(subprocess.TimeoutExpired):
                    host.service.wait(5.0)
            host.service.kill()
            self._fleet.log(f"{machine} was killed")
            time.sleep(for_s)

    def restart(self, machine: str, for_s: float) -> None:
        with self.stopping("restart", machine) as host:
            self.stop(host)
            time.sleep(for_s)

    def stop(self, host: Member) -> None:
        """Stop a service as systemd does."""
        service = host.service
        service.terminate()
        service.send_signal(signal.SIGCONT)
        try:
            service.wait(STOPS_WITHIN_S)
        except subprocess.TimeoutExpired:
            if service.is_running:
                self._fleet.violated("hang", f"{host.name} does not stop after SIGTERM")
            service.kill()

    def switch_off(self, machine: str, for_s: float) -> None:
        with self.stopping("switch_off", machine) as host:
            self._world.switch_off(host.machine)
            time.sleep(for_s)
            self._world.switch_on(host.machine)

    def pause(self, machine: str, for_s: float) -> None:
        with self.disturbing("pause", machine) as host:
            service = host.service
            service.send_signal(signal.SIGSTOP)
            time.sleep(for_s)
            service.send_signal(signal.SIGCONT)

    def busy(self, machines: list[str], stall_s: float, for_s: float) -> None:
        """Other programs take the processors: about four times a second each service waits, for
        `stall_s` on average. This is no disturbance, so it excuses nothing."""
        end_s = self._fleet.now + for_s

        def stall(host: Member) -> None:
            while self._fleet.now < end_s:
                time.sleep(self._rng.uniform(0.1, 0.4))
                (service := host.service).send_signal(signal.SIGSTOP)
                time.sleep(self._rng.expovariate(1 / stall_s))
                service.send_signal(signal.SIGCONT)

        threads = [threading.Thread(target=stall, args=(self._fleet.hosts[m],)) for m in machines]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    def partition(self, machines: list[str], one_way: bool, for_s: float) -> None:
        network, hosts = self._world.network, self._fleet.hosts
        apart = [hosts[name].machine for name in machines]
        cuts = [(a, b) for a in apart for b in network.machines.values() if b not in apart]
        cuts += [] if one_way else [(b, a) for a, b in cuts]
        with self.disturbing("partition", *machines), self.cutting(cuts):
            time.sleep(for_s)

    @contextlib.contextmanager
    def cutting(self, cuts: list[tuple[Machine, Machine]]) -> Iterator[None]:
        """Nothing gets from the first machine of each pair to the second."""
        network = self._world.network
        network.cuts += cuts
        network.changed()
        yield
        for cut in cuts:
            network.cuts.remove(cut)
        network.changed()

    def outage(self, kind: str, machine: str, for_s: float) -> None:
        """An origin goes away as soon as a push has published its version."""
        published = threading.Event()

        def on_line(_: object, line: str) -> None:
            if line.startswith('{"type":"published"'):
                published.set()

        self._fleet.on_line.append(on_line)
        published.wait(PUBLISHES_WITHIN_S)
        if kind == "kill":
            self.kill(machine, for_s, disk_calls=0)
        else:
            getattr(self, kind)(machine, for_s)

    def bad_link(self, machine: str, for_s: float, loss: float, delay_s: float) -> None:
        with self.disturbing("bad_link", machine) as host:
            host.machine.loss, host.machine.delay_s = loss, delay_s
            time.sleep(for_s)
            host.machine.loss, host.machine.delay_s = 0.0, type(host.machine).delay_s

    def full_disk(self, machine: str, for_s: float, free_bytes: int) -> None:
        with self.disturbing("full_disk", machine) as host:
            host.machine.disk.size_bytes = used_bytes(host.machine) + free_bytes
            time.sleep(for_s)
            host.machine.disk.size_bytes = None

    def bad_disk(self, machine: str, for_s: float, failing: float, call_s: float) -> None:
        with self.disturbing("bad_disk", machine) as host:
            disk = host.machine.disk
            disk.failing, disk.call_s = failing, call_s
            time.sleep(for_s)
            disk.failing, disk.call_s = 0.0, self._fleet.shape.disk_call_s

    def rot(self, machine: str) -> None:
        """One bit of a stored file flips, and its times stay."""
        host = self._fleet.hosts[machine]
        found = [
            Path(folder, name)
            for root in (host.into, host.data / "held")
            for folder, _, names in os.walk(root)
            for name in names
        ]
        files = [path for path in found if ".strew-" not in str(path) and not path.is_symlink()]
        files = [path for path in files if path.stat().st_size >= 100]
        if not files or not self._installed.is_intact(machine):
            return
        path = self._rng.choice(files)
        self._fleet.log(f"{path} rots")
        with self.disturbing("rot", machine), self._installed.tampering(machine, stays=True):
            fd, at = posix.open(path, os.O_RDWR), self._rng.randrange(path.stat().st_size)
            before = posix.stat(fd)
            posix.pwrite(fd, bytes([posix.pread(fd, 1, at)[0] ^ 1]), at)
            posix.close(fd)
            hide_write(path, before)
            self._fleet.reader.forget()

    def lose_data(self, machine: str) -> None:
        """A node loses its data folder, and a tracker the files of its artifacts."""
        with self.stopping("lose_data", machine) as host:
            host.service.kill()
            shutil.rmtree(host.data / "held" if host.role == "serve" else host.data, True)
            time.sleep(1.0)

    def restore(self, for_s: float) -> None:
        """The tracker goes back to a backup from before a token was revoked. Its holder tries it at
        once."""
        fleet, machine = self._fleet, "tracker1"
        data, at = fleet.hosts[machine].data, {"at": [machine]}
        backup = self._world.folder / "backup"

        def as_owner(*words: str) -> Command:
            return fleet.command("token", at, ["token", *words, f"--data={data}"], machine=machine)

        made = as_owner("new", "--role=admin", "--name=lost")
        if made.code != 0:
            return
        with self.stopping("restore", machine) as host:
            self.stop(host)
            copy_folder(data, backup)
        time.sleep(2.0)
        revoked = as_owner("revoke", made.last["id"])
        time.sleep(for_s)
        with self.stopping("restore", machine) as host:
            self.stop(host)
            shutil.rmtree(data)
            copy_folder(backup, data)
        time.sleep(0.2)
        if revoked.code == 0:
            words = ["token", "ls", f"--token={made.last['token']}"]
            fleet.command("use_revoked", at | {"revoked_s": made.began_s}, words)

    def wrong_clock(self, machine: str, for_s: float, by_s: float) -> None:
        with self.disturbing("wrong_clock", machine) as host:
            host.machine.epoch_s += by_s
            time.sleep(for_s)
            host.machine.epoch_s -= by_s


def copy_folder(source: Path, target: Path) -> None:
    """shutil.copytree cannot copy links in the virtual world."""
    if source.is_symlink():
        target.symlink_to(source.readlink())
    elif source.is_dir():
        target.mkdir()
        for entry in sorted(source.iterdir()):
            copy_folder(entry, target / entry.name)
        shutil.copystat(source, target)
    else:
        shutil.copy2(source, target)
