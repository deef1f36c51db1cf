"""The records by which a fleet forgets a retired machine.

Such a record is the withdrawn name `strew.forgotten:PEER`. So it is signed, spread and saved like
any name, with or without a tracker, and also reaches processes that were off at the time. It shuts
nobody out: a machine that comes back after the record's time counts again.
"""

from strew.content.reference import FORGOTTEN_NAME
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication, is_withdrawn, stand_in_for


def reference_for(peer: str) -> str:
    """The name to withdraw in order to forget a machine."""
    return f"{FORGOTTEN_NAME}:{peer}"


def stand_in(reference: str) -> Publication | None:
    """The record from which such a withdrawal is made, because the name was never published. None
    for any other name."""
    return stand_in_for(reference) if reference.startswith(reference_for("")) else None


def is_forgotten(peer: str, came_s: float, names: NameIndex) -> bool:
    """Whether a machine was forgotten after it came last, at the unix time `came_s`."""
    record = names.get(reference_for(peer))
    return record is not None and is_withdrawn(record) and record.published_s >= came_s
