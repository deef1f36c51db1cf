"""Derives the uses of a join token from the machines that have enrolled with it.

The length of the list of machines would be too low, because ephemeral machines lapse, machines
enrol again with other tokens, and a backup lacks the newest. So each enrolment has a number, which
is one more than the uses that were known before it. The list and the machine's certificate both
have that number. Trackers that cannot reach each other give the same number to several machines.

The token's record keeps the highest count so far, so a use never comes back. That also covers
machines that take only the fleet key, and are in no list.
"""

from collections.abc import Iterable

import msgspec

from strew.security.certificates.holders import Holder
from strew.security.vault import Vault


class TokenUse(msgspec.Struct, frozen=True):
    """A machine at the address `source` has proved a join token. `joined` are the uses that its
    tracker knows of. `holder` is None if the machine wants no certificate."""

    token: str
    joined: int
    source: str
    holder: Holder | None = None


def uses_proved_by(numbers: Iterable[int]) -> int:
    """The fewest uses that explain enrolments with these numbers. Number n proves n - 1 earlier
    uses, and no machine with n or more is among those. The number 0 proves only its own use."""
    uses = 0
    for number in sorted(numbers):
        uses = max(uses + 1, number)
    return uses


def recount(vault: Vault, holders: Iterable[Holder]) -> None:
    """Raise the uses of each token to what these machines prove. Blocks. Raises StrewError if that
    cannot be saved."""
    numbers: dict[str, list[int]] = {}
    for holder in holders:
        numbers.setdefault(holder.token, []).append(holder.use)
    for token, of_token in numbers.items():
        vault.raise_uses(token, uses_proved_by(of_token))
