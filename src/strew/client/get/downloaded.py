"""The result of a download."""

from __future__ import annotations

from typing import Any

import msgspec

from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.store.merge.rules import Merged


class Downloaded(msgspec.Struct, frozen=True):
    """Result of a download, as printed by `strew get --json`."""

    artifact: ArtifactId
    path: str
    size_bytes: int
    fetched_bytes: int
    reused_bytes: int
    seconds: float
    from_origin_ratio: float
    notes: tuple[str, ...] = ()
    """Messages about files that were moved aside, or replaced under a running program."""
    saved_bytes: int = 0
    """The part of `fetched_bytes` that packing kept off the links."""
    merged: Merged = msgspec.field(default_factory=Merged)
    """What was done at the target."""

    @classmethod
    def already_at(cls, path: str, manifest: Manifest) -> Downloaded:
        """The result for a target that needs no download."""
        size_bytes = manifest.size_bytes
        return cls(manifest.id, path, size_bytes, 0, size_bytes, 0.0, 0.0)

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return dict(msgspec.to_builtins(self))
