"""What a seed of this family chooses: a small fleet, and a long history of releases."""

import random
from typing import Any

from tests.fleets.scenarios import Scenario, Step
from tests.support.virtual_fleet import Shape

FLAT = {"layout": "flat", "follow": ["app:*"]}
FOLLOWS_CURRENT = {"layout": "flat", "follow": ["app:current"]}

JOINERS = ("node5", "node6")

INSTANCES = ("instance1", "instance2", "instance3")
"""Ephemeral machines. The first is a canary, and the last replaces those that were lost."""

TRACKERS = ("10.1.0.1:7300", "10.1.0.2:7300")

LOSSES = ("stop", "kill", "kill", "freeze", "power")
"""The ways in which a machine goes away during a rollout."""

IMPATIENT = "node2"
"""Its `run-timeout` is short, and its hooks fail once by not ending."""

TRAITS = (
    *("sickness", "hiccups", "bad builds", "two names", "removals", "absence"),
    *("turnover", "cuts", "twins", "repeats", "full disk", "restore", "reboots"),
    *("keep", "blackout", "crashes", "bad streak", "haste"),
    *("rebuilt tags", "equal files", "aborts", "autoscaling", "freezes", "lost tracker"),
)
"""Each scenario has only some of these, so that they meet often."""

ROUND = 6
"""So many seeds in a row share all traits among them, so that a short range misses none."""


def draw_traits(seed: int, rng: random.Random) -> list[str]:
    turn, place = divmod(seed - 1, ROUND)
    traits = random.Random(f"traits {turn}").sample(TRAITS, len(TRAITS))[place::ROUND]
    if "keep" in traits and "full disk" in traits:  # the model does not know what `keep` deletes
        traits.remove(rng.choice(("keep", "full disk")))
    return traits


def draw_shape(rng: random.Random, traits: list[str]) -> Shape:
    """node1 is the canary. Commands talk to node1 and node2 if there is no tracker."""
    needs_tracker = {"keep", "blackout", "restore", "autoscaling", "freezes"} & {*traits}
    counts = (0, 0, 0, 0) * (not needs_tracker) + (1, 1, 1, 2, 2) + (2, 2) * ("freezes" in traits)
    trackers = 2 if "lost tracker" in traits else rng.choice(counts)
    shape = Shape(trackers, rng.choice((3, 3, 4)), layout="releases")
    kind = rng.choice(["releases"] * 4 + ["current", "current", "mixed", "flat"])
    kind = "releases" if "keep" in traits or ("two names" in traits and kind == "flat") else kind
    kind = "releases" if {"aborts", "autoscaling"} & {*traits} else kind
    instances = INSTANCES * ("autoscaling" in traits)
    # only ephemeral machines follow web then
    is_apart = instances and "two names" not in traits and rng.random() < 0.6
    for name in (*shape.node_names, *JOINERS, *instances):
        own: dict[str, Any] = {}
        if "keep" in traits:
            own = {"keep": rng.choice((1, 1, 2, 3))}
        elif kind == "flat":
            own = FLAT
        elif name == "node3":
            own = {"current": FOLLOWS_CURRENT, "mixed": FLAT}.get(kind, {})
        elif name in JOINERS:
            own = rng.choice(({}, FLAT, FLAT, FOLLOWS_CURRENT))
        if name in ("node3", "node4") and "two names" in traits and rng.random() < 0.7:
            own = {"follow": ["app:*"]} | own
        if name in instances:
            own = own | {"follow": ["web:*" if is_apart else "app:*"]}
            own["label"] = ["wave=canary"] * (name == INSTANCES[0])
        elif is_apart:
            own = {"follow": ["app:*"]} | own
        if trackers == 2:
            own = own | {"join": rng.sample(TRACKERS, 2)}
        timeout = "3s" if name == IMPATIENT else "10m"
        shape.settings[name] = {"run": ["hook"], "run-timeout": timeout} | own
    return shape


class _Author:
    """Writes a history in episodes, such as a release with what goes wrong in it."""

    def __init__(self, rng: random.Random, shape: Shape, traits: list[str]) -> None:
        self._rng, self._shape, self._traits = rng, shape, traits
        self._nodes, self._joiners = shape.node_names, list(JOINERS)
        self._has_two_names = "two names" in traits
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

    def _follows_all(self) -> bool:
        return any(FLAT.items() <= self._shape.settings[node].items() for node in self._nodes)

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
        reuses = ["tag"] * self._has("rebuilt tags", 0.3) + ["files"] * self._has(
            "equal files", 0.3
        )
        reuses += ["other"] * 2 * (self._has_two_names and self._maybe(0.5))
        given = {"reuses": self._rng.choice(reuses), "pick": self._pick()} if reuses else {}
        return given | {"is_bad": self._maybe(0.25 if "bad builds" in self._traits else 0.05)}

    def push(self, name: str) -> None:
        ways = ({"by_guide": True}, {"by_guide": True}, {}, {}, {"fails_if_away": True})
        way = {"waits": False} if self._maybe(0.1) else self._rng.choice(ways)
        self._command("push", name, **self._build(), **way)

    def roll_out(self, name: str) -> None:
        """It is refused in a fleet with a flat follower of all tags, so it is rare there."""
        stages = not self._follows_all() or self._maybe(0.3)
        self._command(
            "push", name, None if self._maybe(0.2) else {}, **self._build(), stages=stages
        )
        self.activate(name, pick=0.0)

    def activate(self, name: str, pick: float | None = None) -> None:
        rng, how = self._rng, None
        given: dict[str, Any] = {"pick": self._pick() if pick is None else pick}
        given |= {"undoes": self._maybe(0.55), "max_failed": int(self._maybe(0.15))}
        given |= {"spare": self._maybe(0.3), "fails_if_away": self._maybe(0.15)}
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
        if leaves:
            given |= {"leaves": leaves, "pick": pick}
        else:
            given["further"] = further
        self._command("rollback", name, how, **given)
        if self._maybe(0.5):  # where one leads depends on the one before it
            self.roll_back(name)

    def begin(self) -> None:
        """A slow hook comes early, when the minutes that it takes cost least."""
        if self._maybe(0.25) and not any(map(self._is_flat, self._nodes)):
            self._stage()
            self._add("activate", name="app", how={}, pick=0.0, waves=["canary"])
        for _ in range(2):
            self._add("push", name="app", how={})
        if self._maybe(0.04):
            slow = {
                "is_slow": self._rng.choice([node for node in self._nodes if node != IMPATIENT])
            }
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

    def episode(self, trait: str) -> None:
        """What a trait is about happens for certain. Some traits only colour other episodes."""
        getattr(self, f"_{trait.replace(' ', '_')}", self._ordinary)()

    def _ordinary(self) -> None:
        self.work(2)
        if self._maybe(0.15):
            self._add("look")

    def _sickness(self) -> None:
        self._add("sicken", machines=self._rng.sample(self._nodes, self._rng.choice((1, 1, 2))))
        self._stage()
        flags = [{"spare": True}, {"max_failed": 1}, {"max_failed": "20%"}, *[{"undoes": True}] * 2]
        if not any(map(self._is_flat, self._nodes)):
            flags += [{"waves": ["25%", "60%", "100%"], "max_failed": 2}]
        for given in self._rng.sample(flags, 2):  # each meets a failure, and what the other left
            self._add("activate", name="app", how={}, pick=0.0, **given)
        self.work(self._rng.randint(0, 2))
        self._add("look")
        self._add("sicken", machines=[])
        if self._maybe(0.6):
            self._add("repeat", name="app", how={})

    def _hiccups(self) -> None:
        """A command of each kind may meet a hook that fails once. Another one runs it again."""
        rng = self._rng
        for kind in rng.sample(("push", "activate", "rollback"), 2):
            how, given = {"fails_once": rng.choice(self._nodes)}, {}
            if kind == "activate":
                self._stage()
                given = {"pick": 0.0}
                if self._maybe(0.6) and not any(map(self._is_flat, self._nodes)):
                    how, given["waves"] = {"fails_once": "node1"}, ["canary", "100%"]
            self._add(kind, name="app", how=how, **given)
            if kind == "push" and self._maybe(0.6):
                self._add("activate", name="app", how={}, pick=0.0)
            else:
                self._add("repeat", name="app", how={})

    def _haste(self) -> None:
        """The next push comes while hooks run."""
        patient = [node for node in self._nodes if node != IMPATIENT]
        if is_same := self._maybe(0.5):
            patient = [self._rng.choice(patient)]
        self._add("push_in_hook", slow=patient, is_same=is_same)
        self.roll_back("app", {})

    def _bad_builds(self) -> None:
        """A rollout that would undo itself is interrupted, and continued."""
        self._stage(is_bad=True)
        cut = {"signal": "SIGKILL", "signal_after_s": 0.09}
        self._add("activate", name="app", how={"cut": cut}, pick=0.0, undoes=True)
        self._add("repeat", name="app", how={})

    def _leave_twice(self) -> None:
        for _ in range(2):
            is_tagged = self._maybe(0.6)
            given = {"leaves": "last"} if is_tagged else {"further": self._maybe(0.7)}
            self._add("rollback", name="app", how={}, is_prepared=False, **given)

    def _rebuilt_tags(self) -> None:
        """A job runs again, and pushes other files under its tag. The last build may be staged."""
        for _ in range(self._rng.randint(1, 3)):
            self._add("push", name="app", how={}, reuses="tag")
        if self._maybe(0.5):
            self._stage(reuses="tag")
            if self._maybe(0.5):
                self.activate("app", pick=0.0)
        self._leave_twice()

    def _equal_files(self) -> None:
        """A new tag has the files of the last one, or reverts to earlier ones."""
        given = {"reuses": "files", "pick": self._rng.choice((0.0, 0.0, 0.9))}
        if self._maybe(0.5):
            self._add("push", name="app", how={}, **given)
        else:
            self._stage(**given)
            self._add("rollback", name="app", how={}, leaves="any")
            self.activate("app", pick=0.0)
        self._leave_twice()

    def _aborts(self) -> None:
        """Somebody rolls back while a rollout pauses, or after its command was killed. Its job runs
        again, perhaps from the build on."""
        self._stage()
        rollout = {"name": "app", "pick": 0.0, "waves": ["canary", "100%"]}
        if self._maybe(0.6):
            self._add("activate", how={"in_pause": "rollback"}, pause_s=8, **rollout)
        else:
            cut = {"signal": "SIGKILL", "signal_after_s": 2.0}
            self._add("activate", how={"cut": cut}, pause_s=8, **rollout)
            self._add("rollback", name="app", how={}, leaves="last")
        if self._maybe(0.6):
            self._add("push", name="app", how={}, reuses="tag", stages=self._maybe(0.5))
        self._add("activate", how={}, **rollout)
        if self._maybe(0.6):
            self._add("activate", how={}, forces=True, **rollout)

    def _change(
        self, name: str, how: dict[str, Any], staging: dict[str, Any] | None = None
    ) -> None:
        """Any command that changes the version on all machines, and waits for them."""
        kind, given = self._rng.choice(("push", "activate", "activate", "rollback")), {}
        if kind == "activate" and self._follows_all():
            kind = "push"
        elif kind == "activate":
            self._add("push", name=name, how=staging or {}, stages=True)
            given = {"pick": 0.0, "undoes": self._maybe(0.6), "max_failed": int(self._maybe(0.2))}
        self._add(kind, name=name, how=how, **given)

    def _freezes(self) -> None:
        """A machine is busy for some seconds, and its hook may fail afterwards."""
        rng = self._rng
        for machine in rng.sample(self._nodes, 2):
            times = {"since_s": rng.choice((0.0, 0.5, 3.0)), "for_s": rng.choice((4, 10, 12))}
            how = {"frozen": {"machine": machine, **times}}
            self._change("app", how | {"fails_once": machine * self._maybe(0.6)}, staging=how)

    def _autoscaling(self) -> None:
        """Ephemeral machines come, are lost during a rollout, and are replaced."""
        self._traits.remove("autoscaling")
        rng, (*first, replacement) = self._rng, INSTANCES
        name = self._shape.settings[replacement]["follow"][0].partition(":")[0]
        for machine in first:
            self._add("join", machine=machine, is_ephemeral=True)
        if name == "web":
            self._add("push", name=name, how={})
        way = rng.choice(LOSSES)
        if self._maybe(0.35) and not any(map(self._is_flat, self._nodes)):
            self._stage(name)
            how = {"loss": {"victims": first[:1], "way": way, "in_pause": True}}
            given = {"waves": ["canary", "100%"], "undoes": self._maybe(0.5)}
            pause_s = 10 if way in ("stop", "kill") else 100  # the tracker must notice it by then
            self._add("activate", name=name, how=how, pick=0.0, pause_s=pause_s, **given)
        else:
            victims = rng.sample(first, rng.choice((1, 2, 2)))
            self._change(name, {"loss": {"victims": victims, "way": way}})
        self._add("look")
        self._add("join", machine=replacement, is_ephemeral=True)
        if self._maybe(0.6):  # a retry must not hide the loss
            self._add("activate", name=name, how={}, pick=0.0, fails_if_away=True)
        self._add("push", name=name, how={}, by_guide=True)
        self._add("leave", machines=list(INSTANCES), is_orderly=True)

    def _lost_tracker(self) -> None:
        """One of two trackers misses a release. Commands still list it."""
        self._traits.remove("lost tracker")
        rng, is_cut_off = self._rng, self._maybe(0.75)
        lost, other = rng.sample(self._shape.tracker_names, 2)
        self._add(
            "lose_tracker", machine=lost, is_cut_off=is_cut_off, since_s=rng.choice((1, 10, 95))
        )
        self._add("push", name="app", how={})
        self._change("app", {"at": f"{lost},{other}"})
        if is_cut_off:
            self._add("ask_lost_tracker", name="app", command=rng.choice(("push", "rollback")))
        self._add("look")
        self._add("repair_tracker")
        self._add("rollback", name="app", how={"at": lost})

    def _stage(self, name: str = "app", **given: Any) -> None:
        self._add("push", name=name, how={}, stages=not self._follows_all(), **given)

    def _cuts(self) -> None:
        """A rollout is interrupted during the canary's hook or the pause, and continued."""
        if any(map(self._is_flat, self._nodes)):
            return self._ordinary()
        for after_s in (0.09, 2.0):
            self._stage()
            how = {"cut": {"signal": "SIGINT", "signal_after_s": after_s}}
            self._add(
                "activate", name="app", how=how, pick=0.0, waves=["canary", "100%"], pause_s=6
            )
            self._add("repeat", name="app", how={})
        return None

    def _two_names(self) -> None:
        """A build goes from one name to the other, and one of them gives it up."""
        first, second = self._rng.sample(("app", "web"), 2)
        self._stage(first)
        self._stage(second, reuses="other")
        self._add("remove", name=self._rng.choice(("app", "app", "web")), pick=0.0)
        self.work(1)

    def _removals(self) -> None:
        self._add("remove", name="app", pick=self._rng.choice((0.0, 0.7, self._pick())))
        self.roll_back("app")

    def _keep(self) -> None:
        self._stage()
        if self._maybe(0.4):
            self._add("activate", name="app", how={}, pick=0.0, waves=["canary"])
            self._stage()
        self._rng.choice((self.roll_back, self.activate))("app")

    def _bad_streak(self) -> None:
        """More versions fail in a row than the history holds."""
        self._traits.remove("bad streak")
        for _ in range(self._rng.choice((3, 11))):
            self._add("push", name="app", how={}, is_bad=True)
        self.roll_back("app", {})

    def _while_away(self) -> None:
        """Without the machines that are away, the fleet is looked at. Then they return."""
        if self._shape.trackers and self._maybe(0.5):
            self._add("reboot", machine="tracker1")
        self._add("look")
        self._add("come_back")

    def _absence(self) -> None:
        if self._shape.trackers == 1 and self._maybe(0.4):
            self.push("app")
            self._add("leave_unseen", machine=self._spare(), restarts=self._rng.randint(1, 2))
        else:
            self._add("leave", machines=[self._spare()], is_orderly=self._maybe(0.9))
        self.work(self._rng.randint(1, 3))
        self._while_away()

    def _blackout(self) -> None:
        """No machine runs, or only those with the layout flat."""
        flat = list(filter(self._is_flat, self._nodes)) if self._maybe(0.5) else []
        leaving = [node for node in self._nodes if node not in flat]
        self._add("leave", machines=leaving, is_orderly=True)
        if self._maybe(0.7):
            self._add("push", name="app", how={}, waits=self._maybe(0.5))
        else:
            self._add("rollback", name="app", how={}, is_prepared=False)
        self._while_away()

    def _crashes(self) -> None:
        """A node stops while its hook runs."""
        machine, times = self._rng.choice(self._nodes[2:] or ["node3"]), self._rng.randint(0, 2)
        if self._shape.trackers and self._maybe(0.35):
            self._change("app", {"loss": {"victims": [machine], "way": self._rng.choice(LOSSES)}})
            self._while_away()
            return
        self._add("crash_in_hook", machine=machine, times=times, is_orderly=self._maybe(0.6))
        if times:
            self._add("look")
            self.activate("app", pick=0.0)
        else:
            self._rng.choice((self.roll_back, self.roll_back, self.push))("app")
            self._while_away()

    def _turnover(self) -> None:
        if self._may_retire() and self._maybe(0.4):
            self._add("retire", machine=self._retiring())
        else:
            self.join()
        self._ordinary()

    def _full_disk(self) -> None:
        self._traits.remove("full disk")
        self._add("fill_disk", machine=self._rng.choice(self._nodes[2:] or ["node3"]))
        stages = not any(map(self._is_flat, self._nodes)) and self._maybe(0.5)
        self._add("push", name="app", how={}, stages=stages, by_guide=self._maybe(0.3))
        self._add("look")
        if stages:
            self._add("activate", name="app", how={}, pick=0.0, spare=self._maybe(0.7))
        self._add("free_disk")

    def _restore(self) -> None:
        self._traits.remove("restore")
        self._is_steady = True
        self._add("back_up")
        self.push("app")
        self.work(self._rng.randint(1, 3))
        take_s = self._rng.choice((0.1, 5, 15))
        stop = "before" * (self._shape.trackers == 1 and take_s > 1 and self._maybe(0.7))
        self._add("restore_backup", nodes_take_s=take_s, nodes_stop=stop)
        self.roll_back("app", {})
        self._is_steady = False

    def _reboots(self) -> None:
        rng = self._rng
        self._add("reboot", machine=rng.choice(self._nodes + self._shape.tracker_names))
        for work in rng.sample(
            (self.roll_back, self.roll_out, self.push), 2 * (self._shape.trackers == 1)
        ):
            self._add("push", name="app", how={})
            self._add("hasty_reboot", slow=self._nodes[2:], take_s=rng.choice((3, 8)))
            work("app")


def draw_scenario(seed: int) -> Scenario:
    rng = random.Random(f"releasing {seed}")
    shape = draw_shape(rng, traits := draw_traits(seed, rng))
    author, length = _Author(rng, shape, traits), rng.randint(14, 18)
    author.begin()
    for trait in list(traits):
        author.episode(trait)
    while len(author.steps) < length:
        author.episode(rng.choice([*traits, "", "", ""]))
    return Scenario(seed, shape, dict(enumerate(author.steps)))
