"""A withdrawal by `keep` or `keep_for` names its successor, the newest version of the same file.

Records travel by several ways, so a withdrawal can reach a node first. Without the successor in it,
the node would take it for a `strew rm` and delete its only version of the file.
"""

from collections.abc import Iterator

from strew.protocol.envelope import decode
from strew.protocol.name_index import NameIndex, rank
from strew.protocol.publication import Publication
from strew.protocol.records import Successor, Withdrawal
from strew.protocol.releases import is_pointer


def successors_of(names: NameIndex, name: str) -> dict[str, Successor]:
    """By reference, the successor of each version of a NAME that has one."""
    newest: dict[str, Publication] = {}
    successors: dict[str, Successor] = {}
    for record in sorted(names.present(name), key=rank, reverse=True):
        if is_pointer(record.reference) or not record.name:
            continue
        last = newest.setdefault(record.name, record)
        if last.artifact != record.artifact:
            successors[record.reference] = Successor(last.reference.partition(":")[2], last.version)
    return successors


def has_successor(withdrawal: Publication) -> bool:
    """Whether a name was withdrawn because newer versions are kept, and not by a user."""
    return isinstance(ended := decode(withdrawal), Withdrawal) and ended.successor is not None


def unheard_successors(names: NameIndex, artifact: str) -> Iterator[str]:
    """The references that have replaced a withdrawn artifact, and whose records are still missing.
    A successor may itself have been replaced."""
    for record in names.withdrawals_of(artifact):
        name, version, last = record.reference.partition(":")[0], 0, record
        while isinstance(ended := decode(last), Withdrawal) and (by := ended.successor):
            if by.version <= version:  # the records form a circle
                break
            reference, version = f"{name}:{by.tag}", by.version
            known = names.get(reference)
            if known is None or known.version < version:
                yield reference
                break
            last = known
