"""What a seed of this family chooses: how a fleet is set up, and what happens in ten years."""

import random
from dataclasses import dataclass
from typing import Any

from tests.fleets.scenarios import Scenario, Step
from tests.support.virtual_fleet import Shape

HOUR_S = 3600
DAY_S = 24 * HOUR_S
YEAR_S = 365 * DAY_S

LIFE_DAYS = 3660
"""A little more than ten years, which is how long a hand-made authority lasts."""

TRAITS = (
    *("wrong clock at the founding", "clock of a node", "clock of a tracker", "clock at a join"),
    *("full tracker", "full node", "lost secret", "lost token file", "lost file of a tracker"),
    *("lost file of a node", "dead tracker", "restore", "many tokens", "absence"),
    *("token ends", "signatures end", "restart in a push", "new authority"),
)
"""Each scenario has only some of these, because each costs about a second of processor time."""

ROUND = 4
"""So many seeds in a row share all traits among them, so that a short range misses none."""

TLS_FILES = ("tls/own.key", "tls/own.pem", "tls/ca.pem")
FILES = {
    "lost secret": ("authority.key", "authority.key", "publisher.key"),
    "lost token file": ("admin.token", "admin.token", "tokens.json"),
    "lost file of a tracker": (
        *TLS_FILES,
        "enrolled.jsonl",
        "node.id",
        "readers.json",
        "trust.json",
    ),
    "lost file of a node": (*TLS_FILES, "node.id", "readers.json", "trust.json"),
}

ERRORS_S = (2 * HOUR_S, 2 * HOUR_S, 3 * DAY_S, 40 * DAY_S, 3 * YEAR_S)
"""By how much a clock is wrong."""


@dataclass(frozen=True)
class Founding(Shape):
    """A fleet, and how its administrator sets it up. Without a tracker, node1 is its issuer."""

    joins_by_key: tuple[str, ...] = ()
    """The machines that are given a fleet key, which the first issuer then has too. The others get
    a join token."""
    ci_has_key: bool = False
    """The build server has the fleet key beside its token."""
    wrong_by_s: int = 0
    """All clocks are wrong by this much until the machines have joined."""

    @property
    def issuer_names(self) -> list[str]:
        return self.tracker_names or self.node_names[:1]

    @property
    def plain_names(self) -> list[str]:
        """The nodes that are no issuers."""
        return [name for name in self.node_names if name not in self.issuer_names]


def draw_traits(seed: int) -> list[str]:
    turn, place = divmod(seed - 1, ROUND)
    return random.Random(f"lasting {turn}").sample(TRAITS, len(TRAITS))[place::ROUND]


class _Author:
    """Draws the steps of each trait."""

    def __init__(self, rng: random.Random, shape: Founding) -> None:
        self._rng, self._nodes, self._trackers = rng, shape.plain_names, shape.issuer_names
        self.steps: list[Step] = []

    def add(self, kind: str, **arguments: Any) -> None:
        self.steps.append(Step(kind, arguments))

    def _maybe(self, share: float) -> bool:
        return self._rng.random() < share

    def _error_s(self) -> int:
        return self._rng.choice(ERRORS_S) * self._rng.choice((1, -1))

    def quiet(self, days: int) -> None:
        self.add("quiet", days=days, is_off=self._maybe(0.4))

    def take_away(self, **how: Any) -> None:
        self.add(self._rng.choice(("evict", "revoke")), at=self._tracker(), **how)

    def _tracker(self) -> str:
        return self._rng.choice(self._trackers)

    def write(self, trait: str) -> None:
        rng, node, tracker = self._rng, self._rng.choice(self._nodes), self._tracker()
        machine = node if trait.endswith("node") else tracker
        match trait:
            case "clock of a node" | "clock of a tracker":
                how = {"at_boot": self._maybe(0.6), "days": rng.choice((0, 0, 2, 8))}
                how["pushes"] = self._maybe(0.5)
                self.add("wrong_clock", machine=machine, by_s=self._error_s(), **how)
                if machine == tracker:
                    self.take_away(wrong_by_s=self._error_s())
            case "clock at a join":
                wrong = rng.choice((["newcomer"], self._trackers, ["newcomer", *self._trackers]))
                self.add("join", wrong=list(wrong), by_s=self._error_s(), revokes=self._maybe(0.7))
            case "full tracker" | "full node":
                days = rng.choice((8, 10, 16))
                self.add("full_disk", machine=machine, days=days, restarts=self._maybe(0.3))
            case _ if trait in FILES:
                how = {"damage": rng.choice(("deleted", "deleted", "emptied", "cut"))}
                how |= {"days": rng.choice((0, 0, 0, 8)), "puts_back": self._maybe(0.4)}
                self.add("lose_file", machine=machine, file=rng.choice(FILES[trait]), **how)
            case "dead tracker" if len(self._trackers) > 1:
                self.add("lose_first_tracker", is_silent=self._maybe(0.5))
                self._trackers = self._trackers[1:]
            case "restore":
                self.add("back_up", machine=tracker)
                self.add("evict", at=tracker)
                self.add("revoke", at=tracker, wrong_by_s=self._error_s() * self._maybe(0.3))
                if self._maybe(0.5):
                    self.quiet(rng.choice((10, 100)))
                self.add("restore", machine=tracker)
            case "many tokens":
                self.add("fill_tokens", at=tracker, restarts=self._maybe(0.5))
            case "absence":
                self.add("stay_off", machine=node, days=rng.choice((30, 365, 400)))
            case "token ends":
                self.add("outlive_token", days=rng.choice((30, 90, 366)))
            case "signatures end":
                self.add("outlive_signatures")
            case "restart in a push":
                for _ in range(2):
                    after_s = round(rng.choice((0.01, 0.05, 0.3)) * rng.random(), 4)
                    self.add("restart_in_push", after_s=after_s, for_s=rng.choice((0.5, 3.0)))
            case "new authority":
                self.add("replace_authority", at=tracker, off=[node] * self._maybe(0.5))


def draw_scenario(seed: int) -> Scenario:
    """The fleet of an odd seed has trackers, and that of an even one has none."""
    rng, traits = random.Random(f"lasting plan {seed}"), draw_traits(seed)
    trackers = (2 if rng.random() < 0.3 or "dead tracker" in traits else 1) * (seed % 2)
    is_founded_wrong = "wrong clock at the founding" in traits
    plain = Founding(trackers, nodes := 2 if trackers else 3).plain_names
    by_key = [name for name in plain if rng.random() < 0.3 + 0.4 * is_founded_wrong]
    by_key += ["tracker2"] * (rng.random() < 0.35 and trackers == 2)
    shape = Founding(
        trackers,
        nodes,
        joins_by_key=tuple(by_key),
        ci_has_key=rng.random() < 0.3,
        wrong_by_s=rng.choice(ERRORS_S) * rng.choice((1, 1, -1)) * is_founded_wrong,
    )
    author, locks_late = _Author(rng, shape), rng.random() < 0.3
    days = [rng.choice((20, 200, 500, 900)) for _ in range(2)]
    quiet_after = dict(zip(rng.sample(range(len(traits)), 2), days, strict=True))
    for number, trait in enumerate(traits):
        if number == locks_late:
            if by_key:
                author.add("lock")
            author.take_away()
        author.write(trait)
        if number in quiet_after:
            author.quiet(quiet_after[number])
    author.add("issuers_off", away=rng.choice(plain), restarts=rng.random() < 0.5)
    kinds = [step.kind for step in author.steps]
    if "back_up" in kinds and rng.random() < 0.4:  # an old backup
        author.steps.insert(0, author.steps.pop(kinds.index("back_up")))
    author.add("grow_old", is_off=rng.random() < 0.5)
    return Scenario(seed, shape, dict(enumerate(author.steps)))
