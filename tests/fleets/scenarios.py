"""What a seed chooses: a fleet, and a history of operations and faults.

A scenario is drawn before anything runs, and no step depends on another. So any steps can be left
out, which is how the shortest history of a failure is found.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from tests.fleets.contents import Content, draw_content
from tests.support.virtual_fleet import LAPTOP, Shape

GUEST = "guest"
"""A machine that joins with a token, and is evicted."""

ROLLED_BACK = "job"
"""The name that scenarios roll back. No other step changes it, so the target is known whatever
happens to the fleet. The seeds of tests/fleets/releasing have rollbacks in all other situations."""

MOUNTED, READ = "model", "data"
"""The names of what pods mount, and of what is read from a source across an outage. The usual steps
leave them alone."""


@dataclass(frozen=True)
class Step:
    """`kind` names a function of `operations` or `faults`, which gets the `arguments`."""

    kind: str
    arguments: dict[str, Any]
    after_s: float = 0.0
    overlaps: bool = False
    """The next step does not wait for its end."""

    def __str__(self) -> str:
        given = {k: v.about if isinstance(v, Content) else v for k, v in self.arguments.items()}
        words = " ".join(f"{name}={value!r}" for name, value in given.items() if value)
        return f"+{self.after_s:g} s: {self.kind} {words}{' &' * self.overlaps}"


@dataclass(frozen=True)
class Scenario:
    seed: int
    shape: Shape
    steps: dict[int, Step]
    """By their numbers, which stay when others are left out."""

    def only(self, numbers: list[int]) -> "Scenario":
        return Scenario(self.seed, self.shape, {number: self.steps[number] for number in numbers})

    def __str__(self) -> str:
        steps = [f"{number:4} {step}" for number, step in self.steps.items()]
        return "\n".join([f"fleet: {self.shape}", *steps])


def draw_shape(rng: random.Random) -> Shape:
    trackers, nodes = rng.choice((0, 1, 1, 1, 2)), rng.choice((2, 2, 3, 3, 4, 5))
    far_nodes = rng.randint(1, nodes - 1) if rng.random() < 0.35 else 0
    is_strict = trackers == 1 and rng.random() < 0.2
    shape = Shape(
        *(trackers, nodes, far_nodes),
        has_nat=bool(far_nodes) and rng.random() < 0.4,
        has_zones=rng.random() < 0.6,
        is_strict=is_strict,
        layout=rng.choice(("flat", "releases")),
        has_hooks=rng.random() < 0.5,
        has_mirrors=not is_strict and rng.random() < 0.2,
        link_bytes_per_s=rng.choice((125e6, 2e6, 5e5)),
        disk_call_s=rng.choice((0.0002, 0.0002, 0.005)),
    )

    def sometimes(share: float, name: str, *values: Any) -> dict[str, Any]:
        return {name: rng.choice(values)} if rng.random() < share else {}

    common = sometimes(0.3, "pack", "always", "always", "never")
    common |= sometimes(0.15, "payload-threads", 1) | sometimes(0.15, "keep-free", "1MB")
    common |= sometimes(0.15, "store-limit", "1M")
    common |= sometimes(0.4 * shape.has_mirrors, "mirror-keep", "1500KB")
    common |= sometimes(0.4 * bool(far_nodes), "site-rate", "300KB")
    of_trackers = sometimes(0.4, "keep", 1, 2, 3) | sometimes(0.1, "keep-for", "20s")
    limited = rng.choice((0.0, 0.3, 1.0))
    for name in (*shape.tracker_names, *shape.node_names):
        own = of_trackers if name.startswith("tracker") else sometimes(0.2, "keep", 1, 2)
        rates = sometimes(limited, rng.choice(("rate-up", "rate-down")), "200KB", "1MB")
        shape.settings[name] = common | own | rates
    return shape


_CUTTING = ("signal", "signal_after_s", "deadline_s")


class _Author:
    """Draws the arguments of each kind of step. It remembers what it has pushed, so that most steps
    are about something that exists."""

    def __init__(self, rng: random.Random, shape: Shape) -> None:
        self._rng, self._shape = rng, shape
        self._names = ["app"] + ["web"] * (rng.random() < 0.3)
        self._contents: dict[str, list[Content]] = {name: [] for name in self._names}
        self._versions: list[str] = []

    def _maybe(self, share: float) -> bool:
        return self._rng.random() < share

    def _version(self) -> str:
        return self._rng.choice(self._versions[-3:] + self._versions[-1:])

    def _existing(self) -> dict[str, Any]:
        return {"version": self._version(), "exists": self._maybe(0.92)}

    def _node(self) -> str:
        return self._rng.choice(self._shape.node_names)

    def _server(self) -> str:
        return self._rng.choice(self._shape.node_names + 2 * self._shape.origins)

    def _lasting(self) -> dict[str, Any]:
        return {"machine": self._server(), "for_s": self._rng.choice((0.3, 2, 2, 8, 8, 25, 70))}

    def _typed(self) -> dict[str, Any]:
        """Where a command is sent, and how it may be ended."""
        origins = self._shape.origins
        typed: dict[str, Any] = {"at": self._rng.sample(origins, len(origins))}
        if self._maybe(0.08):
            typed["signal"] = self._rng.choice(("SIGKILL", "SIGINT"))
            typed["signal_after_s"] = self._rng.choice((0.01, 0.03, 0.1, 0.5, 2))
        elif self._maybe(0.08):
            typed["deadline_s"] = self._rng.choice((0.1, 0.5, 2))
        return typed

    def push(self) -> dict[str, Any]:
        rng, name = self._rng, self._rng.choice(self._names)
        earlier = self._contents[name]
        content = draw_content(rng, earlier, 0.2 * self._shape.has_hooks)
        earlier.append(content)
        tag = rng.choice((len(earlier), len(earlier), len(earlier), rng.randint(1, len(earlier))))
        self._versions.append(f"{name}:{tag}")
        return {
            "version": self._versions[-1],
            "content": content,
            "waits": self._maybe(0.7),
            "stages": self._shape.layout == "releases" and self._maybe(0.4),
            "background": self._maybe(0.1),
            "by_python": self._maybe(0.3),
            "source": rng.choice(("path", "path", "id", "address")),
            **self._typed(),
        }

    def plain_push(self) -> dict[str, Any]:
        """One that nothing cuts short."""
        return {name: value for name, value in self.push().items() if name not in _CUTTING}

    def outage(self) -> dict[str, Any]:
        kind = self._rng.choice(("kill", "kill", "restart", "switch_off", "pause"))
        return {"kind": kind, "for_s": self._rng.choice((0.3, 2, 8, 25))}

    def activate(self) -> dict[str, Any]:
        waves = self._rng.choice(("100%", "100%", "canary,100%", "50%,100%", "canary"))
        undoes = self._maybe(0.5)
        return {**self._existing(), "waves": waves, "undoes": undoes, **self._typed()}

    def rollback(self) -> dict[str, Any]:
        return {"name": ROLLED_BACK, "further": self._maybe(0.3)}

    def remove(self) -> dict[str, Any]:
        return {**self._existing(), "by_python": self._maybe(0.3), **self._typed()}

    def get(self) -> dict[str, Any]:
        ways = ["key", "python", "open", "include", "include", "delete", "dry-run", "from"]
        ways += ["token", "token"] * (not self._shape.is_strict)
        return {
            **self._existing(),
            "machine": self._rng.choice((LAPTOP, LAPTOP, self._node())),
            "way": self._rng.choice(ways),
            "rate": self._rng.choice((None, 100_000)),
            **self._typed(),
        }

    def wait_for(self) -> dict[str, Any]:
        machine = self._rng.choice((LAPTOP, self._node()))
        return {**self._lasting(), "machine": machine, **self._existing()}

    def look(self) -> dict[str, Any]:
        version = self._version()
        lines = (
            *("ls", "status", "status --trackerless", f"status {version}", "doctor"),
            *(f"show {version}", f"show {version} --report", f"verify {version}"),
            *(f"show {version.partition(':')[0]} --history", f"forget {self._node()}"),
        )
        machine = self._rng.choice((LAPTOP, self._node()))
        return {"lines": self._rng.sample(lines, 3), "machine": machine, **self._typed()}

    def monitor(self) -> dict[str, Any]:
        return {"machine": self._server(), "version": self._version()}

    def share(self) -> dict[str, Any]:
        machines = self._rng.sample(self._shape.node_names, 2)
        return {"content": draw_content(self._rng, [], 0.0), "machines": machines}

    def collect(self) -> dict[str, Any]:
        return {"machine": self._server()}

    def touch(self) -> dict[str, Any]:
        how = self._rng.choice(("edit", "add", "delete"))
        name, repairs = self._rng.choice(self._names), how == "edit" and self._maybe(0.5)
        return {"machine": self._node(), "name": name, "how": how, "repairs": repairs}

    def use(self) -> dict[str, Any]:
        return {**self._lasting(), "machine": self._node(), "name": self._rng.choice(self._names)}

    def reload(self) -> dict[str, Any]:
        rng = self._rng
        changes = ({"rate-up": "200KB"}, {"rate-down": "200KB"}, {"rate-down": "unlimited"})
        return {"machine": self._node(), "changes": rng.choice((*changes, {"keep": 1}))}

    def mirror(self) -> dict[str, Any]:
        machines = self._rng.sample(self._shape.node_names, self._rng.randint(1, 2))
        return {"machines": machines, "changes": self._maybe(0.4), "is_range": self._maybe(0.3)}

    def kill(self) -> dict[str, Any]:
        return {**self._lasting(), "disk_calls": self._rng.choice((0, self._rng.randint(1, 60)))}

    def partition(self) -> dict[str, Any]:
        machines = [*self._shape.tracker_names, *self._shape.node_names, LAPTOP]
        apart = self._rng.sample(machines, self._rng.randint(1, len(machines) // 2))
        return {"machines": apart, "one_way": self._maybe(0.2), "for_s": self._lasting()["for_s"]}

    def bad_link(self) -> dict[str, Any]:
        loss, delay_s = self._rng.choice((0, 0.05, 0.3)), self._rng.choice((0.001, 0.05, 0.4))
        return {**self._lasting(), "loss": loss, "delay_s": delay_s}

    def full_disk(self) -> dict[str, Any]:
        return {**self._lasting(), "free_bytes": self._rng.choice((0, 20_000, 200_000))}

    def bad_disk(self) -> dict[str, Any]:
        failing, call_s = self._rng.choice(((0.02, 0.001), (0.2, 0.001), (1, 0.001), (0, 0.1)))
        return {**self._lasting(), "failing": failing, "call_s": call_s}

    def rot(self) -> dict[str, Any]:
        return {"machine": self._server()}

    def lose_data(self) -> dict[str, Any]:
        return {"machine": self._server()}

    def wrong_clock(self) -> dict[str, Any]:
        return {
            **self._lasting(),
            "by_s": self._rng.choice((-90_000, -3600, -40, 40, 3600, 90_000)),
        }

    restart = switch_off = pause = _lasting


FAULTS = (
    *("kill", "kill", "restart", "switch_off", "pause", "partition", "bad_link"),
    *("full_disk", "bad_disk", "rot", "lose_data", "wrong_clock"),
)


def draw_scenario(seed: int) -> Scenario:
    """Each scenario uses only some kinds of steps, so that these meet often (Groce et al., "Swarm
    Testing", 2012)."""
    rng = random.Random(seed)
    shape = draw_shape(rng)
    author = _Author(rng, shape)
    usual = ["get", "remove", "touch", "reload", "look", "collect", "wait_for"]
    usual += ["monitor", "share"] * (not shape.is_strict)
    operations = ["push", "push", "push", "get", "get", *rng.sample(usual, 4)]
    if shape.layout == "releases":
        operations += rng.sample(["activate", "activate", "activate", "use"], 3)
    operations += ["mirror"] * 4 * shape.has_mirrors
    faults = rng.sample(FAULTS, rng.choice((0, 1, 1, 2, 2, 3)))
    overlapping = rng.choice((0.0, 0.4, 0.8))
    steps = []

    def add(kind: str, overlaps: bool) -> None:
        draw: Callable[[], dict[str, Any]] = getattr(author, kind)
        after_s = rng.choice((0, 0, 0.01, 0.05, 0.2, 0.5, 1, 4))
        steps.append(Step(kind, draw(), after_s, overlaps))

    kinds = [rng.choice(operations) for _ in range(rng.randint(3, 8))]
    if _keeps_earlier_versions(shape) and rng.random() < 0.3:
        steps += _before_rollback(rng, shape)
        kinds.insert(rng.randint(0, len(kinds)), "rollback")
    steps.append(Step("push", author.plain_push(), 3.5 * (shape.trackers > 1)))
    for kind in kinds:
        if kind == "remove" and rng.random() < 0.7:  # so that a version is left
            add("push", rng.random() < overlapping)
        if kind == "push" and faults and rng.random() < 0.25:
            push = author.plain_push() | {"waits": True, "by_python": False}
            steps.append(Step("outage", author.outage() | {"machine": push["at"][0]}, 0.0, True))
            steps.append(Step("push", push))
        elif not faults or rng.random() < 0.45:
            add(kind, kind in ("use", "wait_for") or rng.random() < overlapping)
        else:  # the two meet, in either order
            for one in rng.sample([kind, rng.choice(faults)], 2):
                add(one, True)
    if rng.random() < 0.25:
        steps.append(Step("remove_all", {}))
    if shape.trackers and (own := random.Random(f"restore {seed}")).random() < 0.15:
        steps.append(Step("restore", {"for_s": own.choice((8, 40))}))
    return _protected(
        random.Random(f"{seed} protection"), Scenario(seed, shape, dict(enumerate(steps)))
    )


def _keeps_earlier_versions(shape: Shape) -> bool:
    """A name that was only pushed needs `keep = 2` or more for a rollback (releases.md). Without a
    tracker, a step may lower the `keep` of an origin."""
    settings = [shape.settings[name] for name in shape.tracker_names]
    return bool(settings) and all(s.get("keep", 1 if "keep-for" in s else 2) > 1 for s in settings)


def _before_rollback(rng: random.Random, shape: Shape) -> list[Step]:
    """Three versions, of which the later two may be bad. Each tracker learns of one before the
    next comes."""
    for name in shape.node_names:
        shape.settings[name]["follow"] = ["app:*", "web:*", f"{ROLLED_BACK}:*"]
    steps, pause_s = [], 3.5 * (shape.trackers > 1)
    for tag in (1, 2, 3):
        is_bad = tag > 1 and shape.has_hooks and rng.random() < 0.5
        data = rng.randbytes(rng.choice((300, 50_000)))
        content = Content(f"{'bad ' * is_bad}file of {len(data)} B", {"": data}, is_bad)
        given = {"version": f"{ROLLED_BACK}:{tag}", "content": content, "waits": True}
        steps.append(Step("push", given, pause_s))
    return steps


def _protected(rng: random.Random, scenario: Scenario) -> Scenario:
    """Some fleets end their fleet key on the way, and evict a machine. Without the key, a machine
    that loses its data needs a person."""
    shape, steps = scenario.shape, list(scenario.steps.values())
    if shape.is_strict:
        return scenario
    can_lock = shape.trackers == 1 and not {"lose_data", "monitor"} & {step.kind for step in steps}
    shape = replace(shape, will_lock=can_lock and rng.random() < 0.5)
    if shape.will_lock:
        step = Step("lock", {}, rng.choice((0, 0.05, 0.5)), overlaps=True)
        steps.insert(rng.randint(1, len(steps)), step)
    if shape.will_lock and rng.random() < 0.7:
        after = [step.kind for step in steps].index("lock") + 1
        steps.insert(rng.randint(after, len(steps)), Step("evict", {}, 1.0, overlaps=True))
    return Scenario(scenario.seed, shape, dict(enumerate(steps)))
