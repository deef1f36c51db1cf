"""What the fleet downloads from outside, as transfers among the others: `strew status` and the
dashboard list them.

Files of one repository are one download.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field

from strew import clocks
from strew.api.formats.mirror_values import SourceRecord
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.limits.bounded import BoundedMap
from strew.telemetry.view import TransferSummary

DOWNLOADS_MAX = 100

NODES_MAX = 100_000
"""Nodes remembered, over all downloads. The oldest download is forgotten first."""

RECENT_S = 60.0
"""A download of which nothing was heard for this time does not run any more."""


@dataclass(slots=True)
class _Node:
    """How many contents of a download one node wants, and how many it has."""

    wants: int = 0
    has: int = 0


@dataclass(slots=True)
class _Download:
    began_s: float
    changed_s: float
    sizes: dict[str, int] = field(default_factory=dict)
    nodes: dict[str, _Node] = field(default_factory=dict)
    read_bytes: int = 0
    done_bytes: int = 0


class Downloads:
    """Counts the downloads that this process coordinates."""

    def __init__(self) -> None:
        self._downloads: BoundedMap[str, _Download] = BoundedMap(DOWNLOADS_MAX)

    def _find(self, record: SourceRecord | None) -> _Download | None:
        if record is None or not record.part_of:
            return None
        now = clocks.unix_s()
        found = self._downloads.get(record.part_of) or _Download(now, now)
        self._downloads[record.part_of] = found
        while (
            len(self._downloads) > 1
            and sum(len(other.nodes) for other in self._downloads.values()) > NODES_MAX
        ):
            self._downloads.popitem(last=False)
        return found

    def wanted(self, key: str, record: SourceRecord | None, node: str) -> bool:
        """Count that a node wants a content, or has it. False if that cannot be counted yet."""
        found = self._find(record)
        if found is None or record is None:
            return False
        found.sizes[key] = record.size_bytes or 0
        found.nodes.setdefault(node, _Node()).wants += 1
        return True

    def left(self, record: SourceRecord | None, node: str) -> None:
        """Stop counting that a forgotten node wants a content. It is counted again if it still
        does."""
        found = self._downloads.get(record.part_of) if record is not None else None
        if found is not None and node in found.nodes:
            found.nodes[node].wants -= 1

    def has(self, record: SourceRecord | None, node: str) -> None:
        """Count that a node has a content that it wanted."""
        found = self._find(record)
        if found is not None and record is not None:
            found.nodes.setdefault(node, _Node()).has += 1
            found.done_bytes += record.size_bytes or 0
            found.changed_s = clocks.unix_s()

    def read(self, record: SourceRecord | None, count: int) -> None:
        """Count bytes that came from the source."""
        found = self._find(record) if count else None
        if found is not None:
            found.read_bytes += count
            found.changed_s = clocks.unix_s()

    def summaries(self) -> list[TransferSummary]:
        """The summaries of all downloads, newest first."""
        return [_summary(*item) for item in reversed(self._downloads.items())]


def _summary(part_of: str, download: _Download) -> TransferSummary:
    size_bytes = sum(download.sizes.values())
    done = sum(node.has >= node.wants for node in download.nodes.values())
    is_over = done == len(download.nodes)
    ratio = download.read_bytes / size_bytes if size_bytes else 0.0
    is_quiet = clocks.unix_s() - download.changed_s > RECENT_S
    return TransferSummary(
        artifact=ArtifactId(ARTIFACT_ID_PREFIX + hashlib.sha256(part_of.encode()).hexdigest()),
        reference=part_of,
        # a table knows nothing of what was read before its start
        name=f"read from the source: {ratio:.2f} times" if download.read_bytes else "",
        size_bytes=size_bytes,
        chunk_count=0,
        published_unix_s=download.began_s,
        state="done" if is_over else "partial" if is_quiet else "running",
        total=len(download.nodes),
        done=done,
        failed=0,
        seconds_last=download.changed_s - download.began_s if is_over else None,
        origin_sent_ratio=ratio,
        done_bytes=download.done_bytes,
        total_bytes=max(download.done_bytes, size_bytes * len(download.nodes)),
        is_outside=True,
    )
