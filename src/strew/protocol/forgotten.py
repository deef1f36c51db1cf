"""Whether a fleet has forgotten a retired machine.

The record shuts nobody out: a machine that comes back counts again. So it names the incarnation
that it ends. Only the machine raises that number, when it starts and when it refutes its death.
"""

from strew.protocol.name_index import NameIndex
from strew.protocol.records import Forgetting


def is_forgotten(
    peer: str, came_s: float, names: NameIndex, incarnation: int, outlived: int = 0
) -> bool:
    """Whether a machine that is not here was forgotten after it came last.

    `incarnation` is its highest one that is known. Announces have none, so `outlived` is the
    version of the record that was known when the machine began to announce. Only a record without
    an incarnation is compared with `came_s`, the unix time at which it came."""
    found = names.find(Forgetting, peer)
    if found is None:
        return False
    if found.record.incarnation is None:
        return found.envelope.published_s >= came_s
    return incarnation <= found.record.incarnation and outlived < found.envelope.version
