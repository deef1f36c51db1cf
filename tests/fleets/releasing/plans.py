"""What a seed of this family chooses: a small fleet, and a long history of releases."""

import random
from typing import Any

from tests.fleets.plans import Plan, Shape, Step

FLAT = {"layout": "flat", "follow": ["app:*"]}
FOLLOWS_CURRENT = {"layout": "flat", "follow": ["app:current"]}

JOINERS = ("node5", "node6")

TRAITS = (
    *("sickness", "hiccups", "bad builds", "two names", "reuse", "removals", "absence"),
    *("turnover", "cuts", "twins", "repeats", "full disk", "restore", "reboots"),
)
"""Each plan has only some of these, so that they meet often."""


def draw_shape(rng: random.Random) -> Shape:
    """node1 is the canary. Commands talk to node1 and node2 if there is no tracker."""
    shape = Shape(rng.choice((0, 1, 1, 1, 1, 2)), rng.choice((3, 3, 4)), layout="releases")
    kind = rng.choice(["releases"] * 5 + ["current", "current", "mixed", "flat"])
    for name in (*shape.node_names, *JOINERS):
        own: dict[str, Any] = {}
        if kind == "flat":
            own = FLAT
        elif name == "node3":
            own = {"current": FOLLOWS_CURRENT, "mixed": FLAT}.get(kind, {})
        elif name in JOINERS:
            own = rng.choice(({}, FLAT, FLAT, FOLLOWS_CURRENT))
        shape.settings[name] = {"run": ["hook"], "run-timeout": "10m"} | own
    return shape


class _Author:
    """Writes a history in episodes, such as a release with what goes wrong in it."""

    def __init__(self, rng: random.Random, shape: Shape, *, has_tags: bool) -> None:
        self._rng, self._shape, self._has_tags = rng, shape, has_tags
        self._traits = rng.sample(TRAITS, rng.randint(3, 6))
        self._nodes, self._joiners = shape.node_names, list(JOINERS)
        self._has_two_names = "two names" in self._traits and not self._is_flat("node1")
        self._is_steady = False
        """No machine comes or goes, because a backup would not know of it."""
        self.steps: list[Step] = []

    def _has(self, trait: str, share: float) -> bool:
        return trait in self._traits and self._maybe(share)

    def _maybe(self, share: float) -> bool:
        return self._rng.random() < share

    def _add(self, kind: str, **arguments: Any) -> None:
        self.steps.append(Step(kind, arguments))

    def _pick(self) -> float:
        return round(self._rng.random() * 0.99, 2)

    def _is_flat(self, node: str) -> bool:
        return self._shape.settings[node].get("layout") == "flat"

    def _spare(self) -> str:
        """A node that commands do not talk to, and that leaves one with the layout of the fleet."""
        kept = ("node2",) if self._shape.trackers else ("node1", "node2")
        return self._rng.choice([node for node in self._nodes if node not in kept] or ["node3"])

    # --- commands --------------------------------------------------------------------------------

    def _command(
        self, kind: str, name: str, how: dict[str, Any] | None = None, **given: Any
    ) -> None:
        """With the way in which it is typed, and perhaps once more."""
        rng = self._rng
        if how is None:
            how = {}
            if self._has("twins", 0.25):
                how = {"twice_apart_s": rng.choice((0.0, 0.01, 0.1))}
            elif self._has("cuts", 0.3):
                after_s = round(rng.choice((0.02, 0.05, 0.4, 2.0)) * rng.uniform(0.1, 1), 4)
                signal = {"signal": rng.choice(("SIGKILL", "SIGINT")), "signal_after_s": after_s}
                how = {"cut": rng.choice((signal, signal, {"deadline_s": after_s}))}
            elif self._has("hiccups", 0.3):
                how = {"fails_once": rng.choice(self._nodes)}
        self._add(kind, name=name, how=how, **given)
        if self._maybe(0.75 if {"cut", "fails_once"} & {*how} else 0.0) or self._has(
            "repeats", 0.3
        ):
            hiccup = {"fails_once": rng.choice(self._nodes)} if self._has("hiccups", 0.2) else {}
            self._add("repeat", name=name, how=hiccup)

    def _build(self) -> dict[str, Any]:
        reuses = ["tag", "build"] * self._has("reuse", 0.3)
        reuses += ["other"] * 2 * (self._has_two_names and self._maybe(0.5))
        given = {"reuses": self._rng.choice(reuses), "pick": self._pick()} if reuses else {}
        return given | {"is_bad": self._maybe(0.25 if "bad builds" in self._traits else 0.05)}

    def push(self, name: str) -> None:
        ways = ({"by_guide": True}, {"by_guide": True}, {}, {}, {"fails_if_away": True})
        way = {"waits": False} if self._maybe(0.1) else self._rng.choice(ways)
        self._command("push", name, **self._build(), **way)

    def roll_out(self, name: str) -> None:
        """It is refused in a fleet with a flat follower of all tags, so it is rare there."""
        follows_all = any(FLAT.items() <= self._shape.settings[n].items() for n in self._nodes)
        stages = not follows_all or self._maybe(0.1)
        self._command(
            "push", name, None if self._maybe(0.2) else {}, **self._build(), stages=stages
        )
        self.activate(name, pick=0.0)

    def activate(self, name: str, pick: float | None = None) -> None:
        rng, how = self._rng, None
        given: dict[str, Any] = {"pick": self._pick() if pick is None else pick}
        given |= {"undoes": self._maybe(0.55), "max_failed": int(self._maybe(0.15))}
        given |= {"spare": self._maybe(0.15), "fails_if_away": self._maybe(0.15)}
        if self._maybe(0.05 if any(map(self._is_flat, self._nodes)) else 0.7):
            waves = ("canary,100%", "canary,100%", "canary,100%", "50%,100%", "canary", "50%")
            given["waves"] = rng.choice(waves).split(",")
        if len(given.get("waves", ())) > 1 and self._maybe(0.5):
            given["pause_s"] = 3
            if self._may_retire() and self._has("turnover", 0.5):
                given["pause_s"], how = 8, {"in_pause": self._retiring()}
            elif self._maybe(0.25):
                given["pause_s"], how = 8, {"in_pause": "rollback"}
        self._command("activate", name, how, **given)
        if given.get("waves", ["100%"])[-1] != "100%" and self._maybe(0.7):
            if self._has("turnover", 0.7):
                self.join()
            self.roll_back(name)

    def roll_back(self, name: str, how: dict[str, Any] | None = None) -> None:
        given: dict[str, Any] = {"fails_if_away": self._maybe(0.1)}
        leaves, pick = self._rng.choice(["", "", "", "", "last", "last", "any"]), self._pick()
        further = self._maybe(0.25)
        if leaves and self._has_tags:
            given |= {"leaves": leaves, "pick": pick}
        else:
            given["further"] = further
        self._command("rollback", name, how, **given)
        if self._maybe(0.5):  # where one leads depends on the one before it
            self.roll_back(name)

    def begin(self) -> None:
        """A slow hook comes early, when the minutes that it takes cost least."""
        for _ in range(self._rng.randint(2, 3)):
            self._add("push", name="app", how={})
        if self._maybe(0.04):
            slow = {"is_slow": self._rng.choice(self._nodes)}
            self._command(self._rng.choice(("push", "push", "rollback")), "app", slow)

    # --- machines --------------------------------------------------------------------------------

    def _may_retire(self) -> bool:
        return len(self._nodes) > 2 and bool(self._shape.trackers) and not self._is_steady

    def _retiring(self) -> str:
        return self._nodes.pop(self._rng.randrange(2, len(self._nodes)))

    def join(self) -> None:
        if self._joiners and len(self._nodes) < 5 and not self._is_steady:
            self._nodes.append(self._joiners.pop(0))
            self._add("join", machine=self._nodes[-1])

    # --- episodes --------------------------------------------------------------------------------

    def work(self, count: int) -> None:
        """Some ordinary commands."""
        for _ in range(count):
            name = "web" if self._has_two_names and self._maybe(0.35) else "app"
            kinds = [self.push, self.push, self.roll_out, self.roll_out, self.roll_out]
            kinds += [self.roll_back] * 5 + [self.activate]
            self._rng.choice(kinds)(name)
            if self._has("removals", 0.25):
                self._add("remove", name=name, pick=self._pick())
            if self._has("twins", 0.1):
                apart_s = self._rng.choice((0.0, 0.01, 0.2))
                self._add("rivals", name=name, pick=self._pick(), apart_s=apart_s)
            if self._maybe(0.12):
                self._add("history", name=name)

    def episode(self) -> None:
        rng, trackers = self._rng, self._shape.tracker_names
        if self._has("sickness", 0.3):
            self._add("sicken", machine=rng.choice(self._nodes))
            if self._maybe(0.5):
                self.activate("app", pick=0.0)
            self.work(rng.randint(1, 2))
            self._add("look")
            self._add("sicken", machine="")
            if self._maybe(0.6):
                self._add("repeat", name="app", how={})
        elif self._has("absence", 0.25):
            self._add("leave", machine=self._spare(), is_orderly=self._maybe(0.9))
            self.work(rng.randint(1, 3))
            self._add("look")
            self._add("come_back")
        elif self._has("turnover", 0.15):
            if self._may_retire() and self._maybe(0.4):
                self._add("retire", machine=self._retiring())
            else:
                self.join()
        elif self._has("full disk", 0.2):
            self._traits.remove("full disk")
            self._add("fill_disk", machine=rng.choice(self._nodes[2:] or ["node3"]))
            stages = not any(map(self._is_flat, self._nodes)) and self._maybe(0.5)
            self._add("push", name="app", how={}, stages=stages, by_guide=self._maybe(0.3))
            self._add("look")
            if stages:
                self._add("activate", name="app", how={}, pick=0.0, spare=self._maybe(0.7))
            self._add("free_disk")
        elif trackers and self._has("restore", 0.3):
            self._traits.remove("restore")
            self._is_steady = True
            self._add("back_up")
            self.push("app")
            self.work(rng.randint(1, 3))
            self._add("restore_backup", nodes_take_s=rng.choice((0.1, 5, 15)))
            self.roll_back("app", {})
            self._is_steady = False
        elif self._has("reboots", 0.3):
            self._add("reboot", machine=rng.choice(self._nodes + 2 * trackers))
        else:
            self.work(2)
            if self._maybe(0.15):
                self._add("look")


def draw_plan(seed: int, *, has_tags: bool = True) -> Plan:
    """Without `has_tags`, no rollback names a version, as with the commands of earlier releases."""
    rng = random.Random(f"releasing {seed}")
    shape = draw_shape(rng)
    author, length = _Author(rng, shape, has_tags=has_tags), rng.randint(24, 40)
    author.begin()
    while len(author.steps) < length:
        author.episode()
    return Plan(seed, shape, dict(enumerate(author.steps)))
