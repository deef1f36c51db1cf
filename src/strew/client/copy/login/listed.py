"""The entries of a source as they pass through a login: column by column. A host cannot
read a manifest without strew's libraries, so it only keeps that in its mark."""

from __future__ import annotations

import marshal
import struct
from collections.abc import Iterable
from functools import cached_property
from itertools import chain, islice, repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple, cast

if TYPE_CHECKING:
    from strew.content.listing import Entry
    from strew.content.manifest import Manifest

_TABLE_ENTRIES = 4096

MARSHAL_VERSION = 2
"""Every Python 3 reads this format. Only hosts read it, and they trust the sender."""


class _Owner(NamedTuple):
    user_id: int
    group_id: int
    user: str
    group: str


class _Entry(NamedTuple):
    """It stands in for strew.content.listing.Entry."""

    path: str
    kind: str
    mode: int
    size_bytes: int
    target: str
    time_ns: int | None
    extents: tuple[tuple[int, int], ...] | None
    owner: _Owner | None
    attributes: dict[str, bytes] | None

    @property
    def data_bytes(self) -> int:
        return self.size_bytes if self.extents is None else sum(pair[1] for pair in self.extents)


_OWNER = _Entry._fields.index("owner")


def encoded(manifest: Manifest, entries: Iterable[Entry]) -> bytes:
    """The facts of the artifact, and tables of entries, the first of which is the root."""
    tables, rest = [], chain([manifest.root], entries)
    while rows := list(islice(rest, _TABLE_ENTRIES)):
        columns = [_packed(list(map(attrgetter(field), rows))) for field in _Entry._fields]
        columns[_OWNER] = [o and (o.user_id, o.group_id, o.user, o.group) for o in columns[_OWNER]]
        tables.append((len(rows), columns))
    return marshal.dumps((manifest.id, manifest.name, manifest.size_bytes, tables), MARSHAL_VERSION)


def _packed(column: list[Any]) -> Any:
    """A column whose values are all equal has only one. Texts and numbers are joined."""
    if column == column[:1] * len(column):
        return column[:1]
    if isinstance(column[0], str):
        return "\0".join(column)
    try:
        return struct.pack(f"<{len(column)}q", *column)
    except struct.error:
        return column


def _unpacked(column: Any) -> Any:
    if isinstance(column, bytes):
        return struct.unpack(f"<{len(column) // 8}q", column)
    return column.split("\0") if isinstance(column, str) else column


class Listed:
    """The strew.store.merge.survey.Version on a host."""

    def __init__(self, data: bytes, raw: bytes) -> None:
        self.id, self.name, self.size_bytes, tables = marshal.loads(data)
        self.raw = raw
        found: list[_Entry] = []
        for count, table in tables:
            columns = list(map(_unpacked, table))
            columns[_OWNER] = [owner and _Owner(*owner) for owner in columns[_OWNER]]
            rows = zip(*(column * (count // len(column)) for column in columns))
            found += map(tuple.__new__, repeat(_Entry), rows)
        self.entries = cast("list[Entry]", found)
        self.root = self.entries.pop(0)

    def find(self, path: str) -> int:
        """The index of the entry with a path. Raises KeyError if there is none."""
        return self._indexes[path]

    @cached_property
    def _indexes(self) -> dict[str, int]:
        return dict(zip(map(attrgetter("path"), self.entries), range(len(self.entries))))
