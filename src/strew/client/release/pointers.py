"""Decides from published names what a rollout has to publish.

A pointer is a name that says which version of a NAME is active (strew.protocol.releases). This
module does no I/O and reads no clock.
"""

from collections.abc import Collection, Iterable, Mapping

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


def in_force(
    known: Pointers, tag: str, artifact: str, others: Collection[str] = ()
) -> Publication | None:
    """The pointer by which a version is active on the wave of this tag: that of all machines, or
    the wave's own. None if there is none, or if another version was activated after it. The
    pointers `others` mean another version, whatever their files are."""
    own = {t: r for t, r in known.items() if r.artifact == artifact and t not in others}
    rivals = (r.version for other, r in known.items() if other != PREVIOUS and other not in own)
    last_rival = max(rivals, default=0)
    found = filter(None, map(own.get, (CURRENT, tag)))
    return next((record for record in found if record.version > last_rival), None)
