"""A place in the folder of a node belongs to one NAME.

Nodes apply these rules (strew.agent.install.places), and the process at which a name is published
refuses one that a node would refuse (strew.api.handlers.owners).

With the layout `flat` the place is the file name. It belongs to the NAME that the node has
installed there, or else to the one that was published first. It is free again when the node follows
no version of that NAME with this file name. Another NAME may only name the very files of the owner.

With the layout `releases` each NAME has a folder. No NAME may lead through the entries that strew
makes in the folder of a shorter one.
"""

from collections.abc import Iterable

from strew.discovery.announce.patterns import name_of
from strew.protocol.publication import Publication
from strew.protocol.releases import is_previous

RELEASES = "releases"
CURRENT_LINK = "current"


def newest_by_name(records: Iterable[Publication]) -> dict[str, Publication]:
    """The record that counts for each NAME, from those of one file name, the oldest first. The
    NAMEs keep that order. `previous` only says where to go back to, so it counts if there is no
    other."""
    newest: dict[str, Publication] = {}
    for record in records:
        name = name_of(record.reference)
        if name not in newest or not is_previous(record.reference):
            newest[name] = record
    return newest


def taken(file_name: str, owner: str = "") -> str:
    """Why a machine with the layout `flat` refuses other files with this name. Reports leave the
    `owner` out, because their reader may be limited to other names."""
    return f"the file name {file_name!r} belongs to {owner or 'another name'}"


def nesting_of(reference: str) -> str:
    """Why a machine with the layout `releases` refuses a name; empty if it does not."""
    parts = name_of(reference).split("/")
    for number, part in enumerate(parts[1:], 1):
        if part in (RELEASES, CURRENT_LINK):
            outer = "/".join(parts[:number])
            return f"the folder '{outer}/{part}' is reserved for the versions of {outer}"
    return ""
