"""Records of names, and the settings with which a node follows them."""

from pathlib import Path
from typing import Any

from strew.content.digest import artifact_id_of
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.settings.hook import Hook


def record_of(reference, artifact, version=1, name="app"):
    facts = {"size_bytes": 1, "chunk_count": 1, "published_s": 1.0, "name": name}
    return Publication(reference=reference, artifact=artifact, version=version, **facts)


def index_of(*records):
    names = NameIndex()
    for record in records:
        names.put(record)
    return names


def short(artifact):
    return artifact.partition(":")[2][:8]


A, B, C = (artifact_id_of(letter) for letter in (b"a", b"b", b"c"))


def running(into: Path, line: str) -> dict[str, Any]:
    """The settings of a node with this hook."""
    return {"into": into, "run": (Hook("*:*", line),)}
