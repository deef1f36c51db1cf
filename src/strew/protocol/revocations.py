"""The records by which a fleet remembers that a token has ended.

Such a record is the withdrawn name `strew.revoked:ID`, with `revoked` in the field for the file
name, or `used N` for a join token that has let N machines in. So it is signed, spread and saved
like any name, also by released versions, and a tracker whose backup was restored gets it back.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from strew.content.reference import RECORD_NAMES, REVOKED_NAME
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication, is_withdrawn

ACCESS_NAMES: Final = tuple(RECORD_NAMES)
"""The names of all records that take access away."""

_REVOKED: Final = "revoked"
_USED: Final = re.compile(r"used ([0-9]{1,9})", re.ASCII)


class Spent(NamedTuple):
    """How far a token has come towards its end. It only ever grows."""

    is_revoked: bool = False
    joined: int = 0

    def exceeds(self, other: Spent) -> bool:
        """Whether this says more than `other`. The uses of a revoked token do not matter."""
        return not other.is_revoked and (self.is_revoked or self.joined > other.joined)

    def text(self) -> str:
        """What the record holds."""
        return _REVOKED if self.is_revoked else f"used {self.joined}"


def reference_for(token_id: str) -> str:
    """The name of a token's record."""
    return f"{REVOKED_NAME}:{token_id}"


def spent_by(record: Publication) -> Spent:
    """What a record says of its token; nothing if it is no such record."""
    if not (record.reference.startswith(reference_for("")) and is_withdrawn(record)):
        return Spent()
    used = _USED.fullmatch(record.name)
    return Spent(record.name == _REVOKED, int(used[1]) if used else 0)


def takes_access(record: Publication) -> bool:
    """Whether a record locks the fleet, evicts a machine or ends a token."""
    return record.reference.partition(":")[0] in ACCESS_NAMES and is_withdrawn(record)


def access_records(names: NameIndex) -> list[Publication]:
    """All such records."""
    return [
        record for name in ACCESS_NAMES for record in names.of_name(name) if is_withdrawn(record)
    ]
