"""Shares of a fleet, and the waves in which `strew activate` reaches its machines."""

import math
import re
from collections.abc import Collection, Sequence
from itertools import combinations
from typing import Final, NamedTuple, Self

from strew.api.formats.values import NodeReport
from strew.errors import UsageError, quoted
from strew.protocol.releases import CURRENT, NUMBERS, applies_to, number_of
from strew.regexes import regex

_SHARE = regex(r"([0-9]+(?:\.[0-9]+)?)\s*(%|percent)?", re.ASCII | re.IGNORECASE)


class Share(NamedTuple):
    """A part of all machines: a ratio, or a number of them."""

    value: float
    is_ratio: bool

    def among(self, total: int) -> float:
        """The number of machines that this share is of a total."""
        return self.value * total if self.is_ratio else self.value

    def least(self, total: int) -> int:
        """The smallest number of machines that is this part of them."""
        return math.ceil(self.among(total) - 1e-9)


ALL: Final = Share(1.0, is_ratio=True)
NONE: Final = Share(0.0, is_ratio=False)


def parse_share(text: str) -> Share:
    """Parse `10%`, or a number of machines. Raises UsageError."""
    found = _SHARE.fullmatch(text.strip())
    if found is None or (not found[2] and "." in found[1]) or len(found[1]) > 12:
        raise UsageError(
            f"{quoted(text)} is not a share of the machines", hint="for example 10%, or a number"
        )
    value = float(found[1])
    if found[2] and value > 100:
        raise UsageError(f"{quoted(text)} is more than 100%")
    return Share(value / 100 if found[2] else value, bool(found[2]))


class WaveRule(NamedTuple):
    """The machines with a label, or a share of all."""

    text: str
    label: str = ""
    share: Share | None = None

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse a wave, such as `canary` or `10%`. Raises UsageError."""
        word = text.strip().lower().removeprefix("wave=")
        if re.fullmatch(r"[a-z][a-z0-9_-]*", word, re.ASCII):
            return cls(word, label=word)
        return cls(word, share=parse_share(word))

    @property
    def is_all(self) -> bool:
        return self.share == ALL

    def covers(self, other: Self) -> bool:
        """Whether this wave has all machines of the other one, in any fleet."""
        if self.share is None or other.share is None:
            return self.is_all or self.label == other.label
        is_same_unit = self.share.is_ratio == other.share.is_ratio
        return self.is_all or (is_same_unit and self.share.value >= other.share.value)

    def select(self, nodes: Collection[NodeReport]) -> tuple[str, list[NodeReport]]:
        """The tag that activates a version on this wave, and its machines. Raises UsageError if a
        label or a share below 100% means no machine."""
        if self.is_all:
            return CURRENT, list(nodes)
        if self.share is None:
            chosen = [
                node for node in nodes if node.deployment and node.deployment.wave == self.label
            ]
            if not chosen:
                raise UsageError(
                    f"no running machine of this rollout has the label wave={self.label}",
                    hint=f"start some with --label wave={self.label}",
                )
            return f"{CURRENT}.{self.label}", chosen
        count = min(len(nodes), self.share.least(len(nodes)))
        if not count:
            raise UsageError(
                f"wave {self.text} has no machine", hint="'strew status' lists those that run"
            )
        last = sorted(number_of(node.id) for node in nodes)[count - 1]
        chosen = [node for node in nodes if number_of(node.id) <= last]
        return f"{CURRENT}.{last:0{len(str(NUMBERS - 1))}}", chosen


EVERY_MACHINE: Final = WaveRule("100%", share=ALL)


def is_in_wave(node: NodeReport, tag: str) -> bool:
    """Whether the pointer with this tag activates a version on a machine."""
    wave = node.deployment.wave if node.deployment is not None else ""
    return applies_to(tag.partition(".")[2] or None, wave, number_of(node.id))


def keeps_versions(node: NodeReport) -> bool:
    """Whether a machine keeps versions side by side, and installs none before it is activated."""
    return node.deployment is not None and node.deployment.layout == "releases"


def parse_waves(text: str) -> list[WaveRule]:
    """Parse waves that are separated by commas. Raises UsageError if one is invalid, or adds no
    machines."""
    waves = [WaveRule.parse(part) for part in text.split(",") if part.strip()]
    if not waves:
        raise UsageError("no wave given", hint="for example canary,10%,100%")
    for earlier, later in combinations(waves, 2):
        if earlier.covers(later):
            raise _covered(earlier, later)
    return waves


def require_growth(waves: Sequence[WaveRule], total: int) -> None:
    """Raises UsageError if, among `total` machines, a share is larger than a later one, or takes
    all machines before a label has its turn. Shares that are only rounded to the same may stay."""
    for earlier, later in combinations(waves, 2):
        if earlier.share is None or later.is_all:
            continue
        count = min(total, earlier.share.least(total))
        is_covered = later.share.least(total) < count if later.share else 1 < total == count
        if is_covered:
            raise _covered(earlier, later)


def _covered(earlier: WaveRule, later: WaveRule) -> UsageError:
    return UsageError(
        f"wave {later.text} comes after {earlier.text}, which already covers it",
        hint="put the smallest first, for example canary,10%,100%",
    )
