"""A release does what its flags promise, in whatever order things happen.

Each seed orders pushes, stagings, activations, rollbacks, failures, slow and dead machines and
restarts. Commands go on during later steps, also beside each other. The laws are checked after each
step, and whenever a name is published, a version is deleted or a command ends.
"""

import asyncio
import contextlib
import random
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from strew.cli.views.transfer import state_of
from strew.client.connection import Deadline, deadline
from strew.client.push.push import run_push
from strew.client.push.request import Push
from strew.client.release import rollout
from strew.client.release.activate import Activate, run_activate
from strew.client.release.rollback import run_rollback
from strew.client.release.waves import parse_share, parse_waves
from strew.content.digest import ArtifactId
from strew.content.reference import Name
from strew.errors import NotFoundError, PartialError, UsageError
from strew.library.calls import Reporter
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.releases import applies, is_active_name, number_of
from strew.settings.config import load
from strew.tracker.view.followers import COMES_BACK_S
from tests.client.scripted import SkippingSelector, VirtualLoop
from tests.laws.release_world import TICK_S, Machine, World, now_s

STEPS = 40
SETTINGS = load({}, environ={}, role="client").settings
WAVES = ("100%", "canary,100%", "canary,50%,100%", "1,100%", "30%,canary,100%", "canary")


@dataclass(eq=False)
class Command(Reporter):
    """A running command, and what it has reported. `disturbances` counts the steps and the names of
    other commands since it began."""

    artifact: ArtifactId | None = None
    request: Activate | None = None
    began_s: float = field(default_factory=now_s)
    disturbances: int = 0
    pointers: list[Publication] = field(default_factory=list)
    waves: list[dict[str, Any]] = field(default_factory=list)
    final: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        super().__init__(None)

    def event(self, kind: str, **fields: Any) -> None:
        if kind == "wave":
            self.waves.append(fields)

    def note(self, text: str) -> None:
        print(f"           {text}")

    line = warn = note

    def result(self, **fields: Any) -> None:
        self.final = fields


_command: ContextVar[Command] = ContextVar("command")


class Run:
    """Takes the steps of one seed, and checks the laws. `seen` counts which cases came up."""

    def __init__(self, seed: int, folder: Path, seen: Counter[str]) -> None:
        rng = self.rng = random.Random(seed)
        keep, canaries = rng.choice((1, 2, 3)), rng.choice((1, 2))
        self.machines = [
            Machine(
                number,
                PeerId(f"{rng.getrandbits(128):032x}"),
                folder / str(number),
                keep if rng.random() < 0.9 else None,
                is_canary=number <= canaries,
                is_slow=rng.random() < 0.25,
            )
            for number in range(1, rng.randint(3, 6) + 1)
        ]
        self.world = World(folder, self.machines)
        self.world.on_publish, self.world.on_delete = self.check_publication, self.check_deletion
        self.versions: list[ArtifactId] = []
        self.commands: dict[asyncio.Task[None], Command] = {}
        self.seen = seen

    async def run(self) -> None:
        steps = 3 * [self.push] + 4 * [self.activate] + 2 * [self.change_machine]
        steps += [self.roll_back, self.interrupt, self.restart_tracker, self.repair]
        await self.let_run(1)
        for _ in range(STEPS):
            for command in self.commands.values():
                command.disturbances += 1
            step = self.rng.choice(steps)
            print(f"{asyncio.get_running_loop().time():5.0f} s: {step.__name__}", await step())
            await self.let_run(self.rng.choice((1, 2, 4, 12, 24)))
            await self.check_counts()
        await self.interrupt()

    async def let_run(self, ticks: int) -> None:
        for _ in range(ticks):
            await asyncio.sleep(TICK_S)
            await self.world.tick()
        for task in [task for task in self.commands if task.done()]:
            del self.commands[task]
            task.result()

    # --- steps -----------------------------------------------------------------------------------

    def start(self, command: Command, work: Callable[[], Awaitable[None]]) -> None:
        async def as_command() -> None:
            _command.set(command)
            await work()

        command.disturbances = len(self.commands)
        self.commands[asyncio.create_task(as_command())] = command

    async def push(self) -> object:
        artifact = ArtifactId(f"blake3:{len(self.versions) + 1:04x}{60 * '0'}")
        self.versions.append(artifact)
        if self.rng.random() < 0.3:
            self.world.bad.add(artifact)
        request = Push(
            source=artifact,
            name=f"app:{len(self.versions)}",
            stage=self.rng.random() < 0.7,
            wait=self.rng.random() < 0.5,
        )
        command = Command(artifact)

        async def work() -> None:
            await run_push(request, SETTINGS, command, Deadline())
            if request.wait and not request.stage and artifact in self.world.bad:
                self.check_failed_push(command)

        self.start(command, work)
        return request.name, request.stage, artifact in self.world.bad

    async def activate(self) -> object:
        if not self.versions:
            return await self.push()
        rng = self.rng
        number = max(1, len(self.versions) - rng.choice((0, 0, 0, 1, 3)))
        request = Activate(
            name=Name("app", str(number)),
            quorum=parse_share(rng.choice(("100%", "50%", "50%", "1"))),
            max_failed=parse_share(rng.choice(("0", "0", "1", "100%"))),
            waves=parse_waves(rng.choice(WAVES)),
            pause_s=rng.choice((0.0, 9.0)),
            fail_if_away=False,
            rollback_on_failure=rng.random() < 0.5,
        )
        command = Command(self.versions[number - 1], request)
        self.start(command, lambda: self.activating(command, request))
        shares = request.quorum.value, request.max_failed.value
        waves = ",".join(wave.text for wave in request.waves)
        return str(request.name), waves, *shares, request.pause_s, request.rollback_on_failure

    async def roll_back(self) -> None:
        command = Command()

        async def work() -> None:
            with contextlib.suppress(NotFoundError):
                await run_rollback("app", SETTINGS, command, Deadline(), fails_if_away=False)

        self.start(command, work)

    async def interrupt(self) -> None:
        for task in self.commands:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
        self.commands.clear()

    async def change_machine(self) -> object:
        machine = self.rng.choice(self.machines)
        change = self.rng.choice(("slow", "slow", "broken", "dies", "stops", "restarts"))
        machine.is_slow |= change == "slow"
        machine.is_broken |= change == "broken"
        machine.is_running &= change not in ("dies", "stops")
        if change in ("stops", "restarts"):
            self.world.drop(machine)
        if change == "restarts":
            machine.start()
        return machine.number, change

    async def repair(self) -> None:
        for machine in self.machines:
            machine.is_slow = machine.is_broken = False
            if not machine.is_running:
                machine.start()

    async def restart_tracker(self) -> None:
        await self.world.restart_tracker()
        for machine in self.machines:
            machine.connects_s = now_s() + self.rng.uniform(0.0, COMES_BACK_S - TICK_S)

    # --- laws ------------------------------------------------------------------------------------

    def check_publication(self, record: Publication) -> None:
        """No wave is skipped, and no rollout begins without its quorum."""
        command = _command.get()
        for other in self.commands.values():
            other.disturbances += other is not command
        request, artifact = command.request, record.artifact
        if request is None or artifact != command.artifact or not is_active_name(record.reference):
            return
        command.pointers.append(record)
        if self.world.named("current") == artifact or command.final:
            return  # all machines were told before
        if record.reference == "app:current":
            assert len(command.waves) == len(request.waves) - 1
        if not command.waves:
            away = {node.id for node in self.world.fleet.away()}  # some may run again, unheard
            listed = [machine for machine in self.machines if machine.id not in away]
            holders = [machine for machine in listed if artifact in machine.chunks]
            assert len(holders) >= request.quorum.least(sum(m.is_running for m in listed))
        for wave in command.waves:
            times_s = [
                machine.succeeded_s[artifact]
                for machine in self.machines
                if artifact in machine.succeeded_s
                and applies(
                    f"app:{wave['tag']}", machine.is_canary * "canary", number_of(machine.id)
                )
            ]
            assert times_s, f"wave {wave['wave']} was skipped"
            if any(pointer.reference == f"app:{wave['tag']}" for pointer in command.pointers):
                assert now_s() - min(times_s) >= request.pause_s, "the pause was cut short"
            self.seen["a wave followed another"] += 1

    async def activating(self, command: Command, request: Activate) -> None:
        """A quorum goes ahead without the slow, a healthy fleet is never blamed, and a rollout that
        stops is taken back on request."""
        world, artifact, code = self.world, command.artifact, 8
        assert artifact is not None
        running = [machine for machine in self.machines if machine.is_running]
        holders = [machine for machine in running if machine.has(artifact)]
        is_ready = (
            len(holders) >= request.quorum.least(len(running))
            and any(machine.is_canary for machine in holders)
            and {machine.id for machine in running} == {r.peer.id for r in world.state.nodes()}
            and now_s() - world.started_s > COMES_BACK_S
        )
        is_healthy = artifact not in world.bad and not any(m.is_broken for m in running)
        before = world.named("current")
        with contextlib.suppress(PartialError, UsageError, NotFoundError):
            code = await run_activate(request, SETTINGS, command, Deadline())
        if code == 0:
            assert all(wave["active"] for wave in command.waves if wave["tag"] != "current")
        if command.disturbances:
            return
        if is_ready and is_healthy:
            most_s = len(request.waves) * (request.pause_s + 4 * TICK_S)
            assert code == 0 and now_s() - command.began_s <= most_s
            self.seen["a quorum went ahead"] += len(holders) < len(running)
        has_stopped = code != 0 and command.waves and not command.waves[-1]["overtaken"]
        if has_stopped and request.rollback_on_failure and before not in (None, artifact):
            self.check_rolled_back(command)

    def check_rolled_back(self, command: Command) -> None:
        if self.world.named("current") == command.artifact:
            assert self.world.named("previous") in (None, command.artifact), "there was a way back"
            return
        target = command.final["rollback"]["artifact"]
        active = {r.artifact for r in self.world.fleet.names() if is_active_name(r.reference)}
        assert active == {target} != {command.artifact}
        assert all(
            m.release and m.release.artifact == target for m in self.machines if m.is_running
        )
        self.seen["a rollout was taken back"] += 1

    def check_deletion(self, machine: Machine, artifact: ArtifactId) -> None:
        """The version to roll back to is on the disk."""
        assert artifact not in map(self.world.named, ("current", "previous"))
        self.seen["a version was deleted"] += 1

    def check_failed_push(self, command: Command) -> None:
        """A push counts no machine whose command fails."""
        if "activation" in command.final and not command.final["activation"]["overtaken"]:
            assert command.final["nodes_done"] == 0
            self.seen["a push failed"] += 1

    async def check_counts(self) -> None:
        """No count includes a machine that failed, or misses a version that was deleted on
        purpose."""
        machines = {machine.id: machine for machine in self.machines}
        for transfer in await self.world.observer.listed():
            artifact = transfer.artifact
            connected = [m for m in self.machines if m.connects_s <= now_s()]
            for node in (await self.world.swarm(artifact)).nodes:
                machine = machines[node.id]
                assert not (node.state == "seeding" and machine.is_failing(artifact))
            assert transfer.done <= sum(not m.is_failing(artifact) for m in connected)
            may_lack = [
                machine
                for machine in self.machines
                if artifact in machine.failed
                or not (machine.is_running and machine in connected)
                or not machine.versions.is_surplus(artifact)
                or artifact in machine.chunks
            ]
            assert transfer.total - transfer.done <= len(may_lack)
            if not may_lack:
                assert state_of(transfer)[0] == "done"
                self.seen["a deleted version was done"] += 1


def strict(name: Name, waves: str) -> Activate:
    """An activation that needs all machines, and undoes itself at the first failure."""
    return Activate(
        name=name,
        quorum=parse_share("100%"),
        max_failed=parse_share("0"),
        waves=parse_waves(waves),
        pause_s=0.0,
        fail_if_away=False,
        rollback_on_failure=True,
    )


class RunInTurn(Run):
    """Each command ends before the next begins, so that a user knows where a rollback must lead."""

    async def run(self) -> None:
        self.active: list[ArtifactId] = []
        """The versions that were active on all machines, each once, the last first."""
        self.left: set[ArtifactId] = set()
        """Those that a rollback has left."""
        self.just_left: ArtifactId | None = None
        """The version that the last activation has left, if that was a rollback. A second rollback
        returns to it."""
        self.removed: set[ArtifactId] = set()
        for machine in self.machines:
            machine.is_slow = False
        await self.let_run(int(COMES_BACK_S / TICK_S) + 1)
        steps = 3 * [self.release] + 3 * [self.go_back] + [self.remove]
        for _ in range(STEPS // 2):
            step = self.rng.choice(steps)
            print(step.__name__, await step())
            assert self.world.named("current") == next(iter(self.active), None)

    async def finish(self, command: Command, work: Callable[[], Awaitable[object]]) -> None:
        async def to_its_end() -> None:
            with contextlib.suppress(PartialError, NotFoundError):
                await work()

        self.start(command, to_its_end)
        while self.commands:
            await self.let_run(1)
        await self.let_run(3)

    def earlier(self, *, further: bool = False) -> list[ArtifactId]:
        left = self.left if further else self.left - {self.just_left}
        unfit = self.world.bad | self.removed | left
        return [artifact for artifact in self.active[1:] if artifact not in unfit]

    def became_active(self, artifact: ArtifactId) -> None:
        self.active = [artifact, *(other for other in self.active if other != artifact)]
        self.left.discard(artifact)
        self.just_left = None

    async def release(self) -> object:
        artifact = ArtifactId(f"blake3:{len(self.versions) + 1:04x}{60 * '0'}")
        self.versions.append(artifact)
        name, is_bad = Name("app", str(len(self.versions))), self.rng.random() < 0.35
        way = self.rng.choice(("push", "stage", "100%", "100%", "canary,100%"))
        if is_bad:
            self.world.bad.add(artifact)
        push = Push(source=artifact, name=str(name), stage=way != "push")
        command = Command()
        await self.finish(command, lambda: run_push(push, SETTINGS, command, Deadline()))
        if way == "push":
            self.became_active(artifact)
        elif way != "stage" and (self.active or not is_bad):
            await self.activate_or_undo(name, artifact, way)
        return str(name), way, is_bad

    async def activate_or_undo(self, name: Name, artifact: ArtifactId, waves: str) -> None:
        request, command = strict(name, waves), Command()
        await self.finish(command, lambda: run_activate(request, SETTINGS, command, Deadline()))
        self.just_left = None  # also if only the canaries had the version
        if artifact not in self.world.bad or waves == "100%":
            self.became_active(artifact)
        if artifact in self.world.bad and waves == "100%":
            self.left.add(artifact)
            self.became_active(self.active[1])

    async def go_back(self) -> object:
        further, command = self.rng.random() < 0.4, Command()
        target = next(iter(self.earlier(further=further)), None)
        if target is not None and not further:
            assert all(machine.has(target) for machine in self.machines), "it was not kept"
            assert self.world.named("previous") == target or self.removed
        listed = (await self.world.history("app")).history.activations
        if target is not None and not any(entry.is_of(target) for entry in listed):
            return "it is beyond the history"
        await self.finish(
            command,
            lambda: run_rollback(
                "app", SETTINGS, command, Deadline(), fails_if_away=False, further=further
            ),
        )
        assert command.final.get("artifact") == target
        if target is not None:
            self.seen["a rollback skipped a version"] += target != self.active[1]
            if target not in self.left:
                self.left.add(self.active[0])
            self.became_active(target)
            self.just_left = self.active[1]
        return further

    async def remove(self) -> object:
        if not (kept := [other for other in self.active[1:3] if other not in self.removed]):
            return None
        artifact = self.rng.choice(kept)
        self.removed.add(artifact)
        await self.world.withdraw(Name("app", str(self.versions.index(artifact) + 1)))
        await self.let_run(3)
        return self.versions.index(artifact) + 1


class RunWithDeadlines(RunInTurn):
    """Activates a version that slow machines lack, with short and long deadlines."""

    async def run(self) -> None:
        for machine in self.machines:
            machine.is_slow = True
        await self.let_run(int(COMES_BACK_S / TICK_S) + 1)
        command = Command()
        push = Push(source=ArtifactId(f"blake3:{64 * '1'}"), name="app:1", stage=True, wait=False)
        await self.finish(command, lambda: run_push(push, SETTINGS, command, Deadline()))
        for within_s in (0.1, 3.0, 5.0, 60.0):
            await self.let_run(1)
            with pytest.raises(PartialError, match="do not have app:1 yet"):
                async with deadline(within_s) as limit:
                    await run_activate(strict(Name("app", "1"), "100%"), SETTINGS, command, limit)
            self.seen["an activation was refused"] += 1


def run_seeds(
    seeds: Iterable[int], folder: Path, monkeypatch: pytest.MonkeyPatch, kind: type[Run] = Run
) -> Counter[str]:
    """Run each seed on a virtual clock. Nothing runs in a thread, so a seed has one course."""
    seen = Counter[str]()
    worlds: list[World] = []

    async def at_once(work: Callable[..., Any], *arguments: Any) -> Any:
        return work(*arguments)

    @contextlib.asynccontextmanager
    async def connected(*_: object, **__: object) -> AsyncIterator[World]:
        yield worlds[-1]

    async def run(seed: int) -> None:
        print(f"seed {seed}")
        steps = kind(seed, folder / str(seed), seen)
        worlds.append(steps.world)
        await steps.run()

    for module in ("release.activate", "release.rollback", "push.push"):
        monkeypatch.setattr(f"strew.client.{module}.connected", connected)
    for module in ("agent.artifacts.versions", "tracker.view.followers"):
        monkeypatch.setattr(f"strew.{module}.in_thread", at_once)
    monkeypatch.setattr("strew.store.system.saved.write_whole", Path.write_bytes)
    monkeypatch.setattr("strew.api.server.loop_turns.TURN_S", float("inf"))
    monkeypatch.setattr("strew.client.release.activate.clocks", SimpleNamespace(unix_s=now_s))
    monkeypatch.setattr(rollout, "POLL_S", TICK_S / 2)
    for seed in seeds:
        with asyncio.Runner(loop_factory=lambda: VirtualLoop(SkippingSelector())) as runner:
            runner.run(run(seed))
    return seen


def test_a_release_does_what_its_flags_promise(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_seeds(range(6, 9), tmp_path, monkeypatch)["a wave followed another"]


def test_a_rollback_leads_where_the_user_expects(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In seed 40, a wave fails and is undone between two rollbacks."""
    seen = run_seeds((0, 1, 2, 40), tmp_path, monkeypatch, RunInTurn)
    assert seen["a rollback skipped a version"]


def test_a_refusal_comes_before_any_deadline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_seeds([0], tmp_path, monkeypatch, RunWithDeadlines)["an activation was refused"]


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_the_same_with_many_seeds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    seen = run_seeds(range(100), tmp_path, monkeypatch)
    assert len(+seen) == 6, f"some laws were never put to the test: {seen}"
    run_seeds(range(60), tmp_path / "in turn", monkeypatch, RunInTurn)
