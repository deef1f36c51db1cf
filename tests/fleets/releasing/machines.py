"""What happens to the machines between the commands."""

import contextlib
import shutil
import signal
import threading
import time
from collections.abc import Callable, Iterable

from tests.fleets.checkers.installed import Installed
from tests.fleets.faults import Faults, copy_folder
from tests.fleets.fleet import JudgedFleet
from tests.fleets.releasing.judge import SETTLES_S, Judge
from tests.fleets.releasing.model import Conditions, Course, Machine
from tests.support.virtual_fleet import Member

NOTICED_S = {True: 6.0, False: 95.0}
"""After this time the others know that a machine is away, by whether it has stopped in order."""

GOSSIP_S = 6.0
"""After this time all origins know of a change."""

RETURNS_S = 30.0
"""Nodes reconnect to a tracker within this time."""

RETRIES_S = 330.0
"""A node retries a failed transfer every five minutes at the latest."""


def described(host: Member) -> Machine:
    is_canary = "wave=canary" in host.settings.get("label", ())
    follow, keep = host.settings["follow"], host.settings.get("keep", 0)
    return Machine(host.name, host.layout == "flat", follow, is_canary, keep, host.is_ephemeral)


class Machines(Faults):
    def __init__(
        self, fleet: JudgedFleet, installed: Installed, judge: Judge, conditions: Conditions
    ) -> None:
        super().__init__(fleet, installed)
        self._judge, self._machines = judge, conditions.machines
        self._conditions, self._image_token = conditions, ""
        self._tracker_loss = contextlib.ExitStack()
        self._backup, self._backed_up = fleet.world.folder / "backup", set[str]()
        self._restored_s = -RETURNS_S
        self.full = ""
        """The machine whose disk is full."""

    @property
    def away(self) -> list[str]:
        return [name for name, machine in self._machines.items() if machine.is_off]

    @property
    def delay_s(self) -> float:
        """How long nodes may still take to return to a tracker that has just started."""
        return max(0.0, self._restored_s + RETURNS_S - self._fleet.now)

    def _is_running(self, machine: str) -> bool:
        return machine in self._machines and not self._machines[machine].is_off

    def let_origins_agree(self) -> None:
        """A command, or a machine that starts, believes the first origin that it asks."""
        time.sleep(GOSSIP_S * (len(self._fleet.shape.origins) > 1))

    def _arrive(self, machine: str) -> None:
        time.sleep(3.0)
        for name in self._judge.states:
            self._judge.follow(name, lambda course: course.arrive(machine))

    def sicken(self, machines: list[str]) -> None:
        """All others are well again."""
        self._judge.note(f"sick: {' '.join(machines) or 'no machine'}")
        for name, one in self._machines.items():
            one.is_sick = name in machines

    def join(self, machine: str, is_ephemeral: bool = False) -> None:
        fleet = self._fleet
        if machine in fleet.hosts:
            return
        if is_ephemeral and not self._image_token:
            self._image_token = fleet.new_token("join", "--ephemeral", "--uses=10")
        self.let_origins_agree()
        self._judge.note(f"{machine} joins")
        host = fleet.join(machine, starts=False)
        if is_ephemeral:
            del host.env["STREW_FLEET_KEY"], host.env["STREW_TRUST"]
            host.env["STREW_JOIN_TOKEN"], host.is_ephemeral = self._image_token, True
        self._machines[machine], host.stops = described(host), 0
        fleet.start_service(host)
        self._arrive(machine)

    def leave(self, machines: list[str], is_orderly: bool) -> None:
        for machine in filter(self.may_stop, machines):
            self.go_away(machine, "stop" if is_orderly else "kill")
            self.note_off(machine, is_orderly=is_orderly)
        time.sleep(NOTICED_S[is_orderly])

    def may_stop(self, machine: str) -> bool:
        return self._is_running(machine) and machine != self.full

    def go_away(self, machine: str, way: str) -> None:
        """The `way` is "stop", "kill", "freeze" or "power". Only the first is orderly."""
        self._judge.note(f"{machine} leaves: {way}")
        host = self._fleet.hosts[machine]
        host.stops += 1
        if way == "stop":
            self.stop(host)
        elif way == "power":
            self._world.switch_off(host.machine)
        elif way == "kill":
            self.signal_all(machine, signal.SIGKILL)
        else:
            self._fleet.records.frozen_s[host.service.pid] = self._fleet.now
            self.signal_all(machine, signal.SIGSTOP)

    def signal_all(self, machine: str, number: int) -> None:
        """Send a signal to a node and its hooks."""
        for process in list(self._world.processes.values()):
            if process.machine.name == machine:
                process.send_signal(number)

    def note_off(self, machine: str, *, is_orderly: bool) -> None:
        self._machines[machine].is_off, self._machines[machine].has_said_goodbye = True, is_orderly

    def drop_ephemeral(self) -> None:
        """Expect no report any more of the ephemeral machines that are off, and not away."""
        states = [state for states in self._judge.states.values() for state in states]
        for machine in self.away:
            if states and not any(state.is_away(self._machines[machine]) for state in states):
                self._fleet.retire(machine)
                self.drop(machine)

    def lose_tracker(self, machine: str, is_cut_off: bool, since_s: float) -> None:
        """It stops, or it loses its way to all machines but the one that runs the commands. That
        was `since_s` ago when the next step begins."""
        if self._conditions.lost_tracker:
            return
        self.let_origins_agree()
        self._judge.note(f"{machine} {'is cut off' if is_cut_off else 'stops'}")
        self._conditions.lost_tracker, enter = machine, self._tracker_loss.enter_context
        if is_cut_off:
            own = enter(self.disturbing("partition", machine)).machine
            cuts = [(own, host.machine) for host in self._fleet.servers if host.name != machine]
            enter(self.cutting(cuts + [(other, own) for own, other in cuts]))
        else:
            self.stop(enter(self.stopping("restart", machine)))
        time.sleep(since_s)

    def repair_tracker(self) -> None:
        """Its return changes nothing on the machines."""
        if machine := self._conditions.lost_tracker:
            self._judge.note(f"{machine} is back")
            self._tracker_loss.close()
            self._conditions.lost_tracker = ""
            time.sleep(RETURNS_S)
            for name in self._judge.states:
                self._judge.follow(name, Course.settle)

    def come_back(self) -> None:
        for machine in (name for name in self.away if not self._machines[name].is_ephemeral):
            self.let_origins_agree()
            self._judge.note(f"{machine} returns")
            host = self._fleet.hosts[machine]
            host.stops -= 1
            if not host.machine.is_on:
                self._world.switch_on(host.machine)
            self._fleet.start_service(host)
            self._machines[machine].is_off = False
            self._arrive(machine)

    def reboot(self, machine: str) -> None:
        """A node or a tracker starts again, which changes nothing."""
        if machine in self._fleet.shape.tracker_names or self._is_running(machine):
            self._judge.note(f"{machine} restarts")
            self.restart(machine, 0.5)
            time.sleep(3.0)
            for name in self._judge.states:
                self._judge.follow(name, Course.settle)

    def hasty_reboot(self, slow: list[str], take_s: float) -> None:
        """The first tracker starts again, and some nodes take long to return. The next step does
        not wait for them."""
        self._judge.note(f"tracker1 restarts, and {' '.join(slow)} take {take_s:g} s")
        with self.stopping("restart", "tracker1") as host:
            self.stop(host)
            self._delay(slow, take_s, self.pause)
        time.sleep(1.0)

    def _delay(self, machines: Iterable[str], for_s: float, fault: Callable) -> None:
        for machine in filter(self._is_running, machines):
            threading.Thread(target=fault, args=(machine, for_s)).start()
        self._restored_s = self._fleet.now

    def leave_unseen(self, machine: str, restarts: int) -> None:
        """A node stops while its tracker is down."""
        if self.may_stop(machine):
            time.sleep(NOTICED_S[True])
            with self.stopping("restart", "tracker1") as host:
                self.stop(host)
                self.leave([machine], is_orderly=True)
            for _ in range(restarts - 1):
                time.sleep(NOTICED_S[True])
                self.restart("tracker1", 0.5)
            time.sleep(RETURNS_S + 1.0)

    def retire(self, machine: str) -> None:
        self.take_out(machine)
        self.drop(machine)

    def take_out(self, machine: str) -> None:
        """Stop a machine and forget it, as autoscaling does."""
        if machine in self._machines and machine != self.full:
            fleet, host = self._fleet, self._fleet.hosts[machine]
            self._judge.note(f"{machine} retires")
            host.stops += 1
            self.stop(host)
            fleet.retire(machine)
            time.sleep(1.0)
            command = fleet.command("forget", {}, ["forget", host.address])
            fleet.judged("exit code of forget")
            if command.code != 0:
                fleet.violated("exit code of forget", str(command))
            time.sleep(1.0)

    def drop(self, machine: str) -> None:
        if machine in self._machines and self._fleet.hosts[machine].is_retired:
            del self._machines[machine]

    def fill_disk(self, machine: str) -> None:
        if self._is_running(machine) and not self.full:
            self._judge.note(f"the disk of {machine} is full")
            self.full, self._fleet.hosts[machine].machine.disk.size_bytes = machine, 1

    def free_disk(self) -> None:
        """It ends once the machine has all that it had no room for."""
        if machine := self.full:
            self._judge.note(f"{machine} has room again")
            fleet, one = self._fleet, self._machines[machine]
            fleet.hosts[machine].machine.disk.size_bytes, self.full = None, ""
            end_s = fleet.now + RETRIES_S
            while fleet.now < end_s and self._lacks(one):
                time.sleep(1.0)
            one.lacks = set()
            for name in self._judge.states:
                self._judge.follow(name, Course.settle, within_s=SETTLES_S)

    def _lacks(self, machine: Machine) -> bool:
        for name, states in self._judge.states.items():
            present = {c.about for c in self._installed.views[machine.name, name][-1].present}
            for state in states[:1] if self._fleet.hosts[machine.name].follows(name) else ():
                wanted = {state.wanted(machine)} if machine.is_flat else {*state.versions.values()}
                if ({build.files for build in wanted if build} & machine.lacks) - present:
                    return True
        return False

    def _pushed(self) -> set[str]:
        return {content.about for content in self._fleet.records.contents.values() if content}

    def back_up(self) -> None:
        self._judge.note("backup")
        self._backed_up = self._pushed()
        shutil.rmtree(self._backup, ignore_errors=True)
        with self.stopping("restart", "tracker1") as host:
            self.stop(host)
            copy_folder(host.data, self._backup)
        time.sleep(5.0)

    def restore_backup(self, nodes_take_s: float, nodes_stop: str = "") -> None:
        """The nodes hang, or stop `before` or `after` the tracker is back. The next step does not
        wait for them to return."""
        if not self._backup.exists():
            return
        self._judge.note(f"restore, with nodes that take {nodes_take_s:g} s")
        with self.stopping("restore", "tracker1") as host:
            self.stop(host)
            shutil.rmtree(host.data)
            copy_folder(self._backup, host.data)
            self._delay(self._machines, nodes_take_s, self.restart if nodes_stop else self.pause)
            time.sleep(1.5 * (nodes_stop == "before"))
        self._conditions.unsaved |= self._pushed() - self._backed_up
        time.sleep(1.0)
