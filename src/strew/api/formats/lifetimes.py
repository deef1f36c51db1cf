"""What ends in a process, and how full its quotas are.

`strew status`, `strew doctor` and the metrics are views of this report, which
strew.agent.observe.lifetimes makes. docs/reference/lifetimes.md lists all lifetimes and limits.
"""

from typing import Final

import msgspec

DAY_S: Final = 86_400.0

SHORT_S: Final = 7 * DAY_S + 3600.0
"""The longest lifetime that counts as short. What was made for no more than a week cannot be
announced a week before its end. The hour is for certificates, which are dated back."""

SHOWN_S: Final = 30 * DAY_S
"""`strew status` shows what ends within this time."""

SOON_S: Final = 8 * DAY_S
"""From this time before its end, something is a warning, as in the alert StrewEndsSoon."""

NEARLY_SPENT_RATIO: Final = 0.9
"""From this share on, a quota is a warning, as in the alert StrewQuotaNearlySpent."""

RENEWS_ITSELF: Final = "renews itself"
"""The name of a certificate that needs no person. No token or NAME has a space."""

HAND_MADE: Final = "hand-made"


class Expiry(msgspec.Struct, frozen=True):
    """A `certificate`, `authority`, `token` or `signature` that ends in `left_s` seconds, or has
    ended if that is negative. `name` is that of the token or the version. A token `is_young` in the
    first half of its life."""

    what: str
    name: str
    left_s: float
    is_young: bool = False

    @property
    def needs_person(self) -> bool:
        return self.name != RENEWS_ITSELF


class Quota(msgspec.Struct, frozen=True):
    """A limit on `tokens`, `nodes`, `artifacts`, `versions` or `revocations`, or on the `uses` of
    the token with this `name`."""

    what: str
    used: int
    limit: int
    name: str = ""

    @property
    def ratio(self) -> float:
        return self.used / max(1, self.limit)


class Trouble(msgspec.Struct, frozen=True):
    """What is wrong with the certificate of a process. If it `is_grave`, the process is shut out
    of its fleet, or soon will be."""

    problem: str
    hint: str = ""
    is_grave: bool = False


class LifetimesReport(msgspec.Struct, frozen=True):
    """The report of one process. Of `expiries`, the earliest come first."""

    expiries: tuple[Expiry, ...] = ()
    quotas: tuple[Quota, ...] = ()
    trouble: Trouble | None = None

    def ending(self) -> list[Expiry]:
        """What a person has to renew within SHOWN_S."""
        due = (end for end in self.expiries if end.left_s < (SOON_S if end.is_young else SHOWN_S))
        return [end for end in due if end.needs_person]

    def nearly_spent(self) -> list[Quota]:
        """The quotas that are near their limit."""
        return [quota for quota in self.quotas if quota.ratio >= NEARLY_SPENT_RATIO]
