"""Decides from published names what a rollout has to publish.

A pointer is a name that says which version of a NAME is active (strew.protocol.releases). This
module does no I/O and reads no clock.
"""

from collections.abc import Iterable, Mapping

from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, PREVIOUS, is_pointer

Pointers = Mapping[str, Publication]
"""The pointers of one NAME, by tag."""


def pointers_in(names: Iterable[Publication], name: str) -> Pointers:
    """The pointers of a NAME among all names."""
    start = f"{name}:"
    return {
        record.reference.removeprefix(start): record
        for record in names
        if record.reference.startswith(start) and is_pointer(record.reference)
    }


def waves_in(known: Pointers) -> list[Publication]:
    """The pointers that activate a version on some machines only."""
    return [record for tag, record in known.items() if tag not in (CURRENT, PREVIOUS)]


def in_force(known: Pointers, tag: str, artifact: str) -> Publication | None:
    """The pointer by which a version is active on the wave of this tag: that of all machines, or
    the wave's own. None if there is none, or if another version was activated after it."""
    rivals = (
        record.version
        for other, record in known.items()
        if other != PREVIOUS and record.artifact != artifact
    )
    last_rival = max(rivals, default=0)
    for record in map(known.get, (CURRENT, tag)):
        if record is not None and record.artifact == artifact and record.version > last_rival:
            return record
    return None
