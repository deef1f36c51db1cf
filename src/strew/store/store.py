"""The names by which the other packages know the store and its values."""

from typing import TypeAlias

from strew.store.disk import DiskStore
from strew.store.values import (
    CacheEntry,
    CacheUsage,
    ChunkWriter,
    Kind,
    ProgressCallback,
    State,
    StoredArtifact,
)

__all__ = [
    "CacheEntry",
    "CacheUsage",
    "ChunkStore",
    "ChunkWriter",
    "Kind",
    "ProgressCallback",
    "State",
    "StoredArtifact",
]

ChunkStore: TypeAlias = DiskStore
