"""A withdrawal by `keep` or `keep_for` names its successor, the newest version of the same file.

Records travel by several ways, so a withdrawal can reach a node first. Without the successor in it,
the node would take it for a `strew rm` and delete its only version of the file.
"""

import re
from collections.abc import Iterator

from strew.protocol.name_index import NameIndex, rank
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import is_pointer

_TEXT = re.compile(r"replaced by (\S+) ([0-9]{1,19})")


def successor_texts(names: NameIndex, name: str) -> dict[str, str]:
    """By reference, the text for the withdrawal of each version of a NAME that has a successor."""
    newest: dict[str, Publication] = {}
    texts: dict[str, str] = {}
    for record in sorted(names.of_name(name), key=rank, reverse=True):
        if is_withdrawn(record) or is_pointer(record.reference) or not record.name:
            continue
        successor = newest.setdefault(record.name, record)
        if successor.artifact != record.artifact:
            tag = successor.reference.partition(":")[2]
            texts[record.reference] = f"replaced by {tag} {successor.version}"
    return texts


def unheard_successors(names: NameIndex, artifact: str) -> Iterator[str]:
    """The references that have replaced a withdrawn artifact, and whose records are still missing.
    A successor may itself have been replaced."""
    for record in names.withdrawals_of(artifact):
        name, version, last = record.reference.partition(":")[0], 0, record
        while is_withdrawn(last) and (text := _TEXT.fullmatch(last.name)):
            if int(text[2]) <= version:  # the records form a circle
                break
            reference, version = f"{name}:{text[1]}", int(text[2])
            known = names.get(reference)
            if known is None or known.version < version:
                yield reference
                break
            last = known
