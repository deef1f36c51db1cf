"""Takes over what earlier releases knew about their imports, from the folder that they kept."""

from __future__ import annotations

import contextlib
import hashlib
import shutil
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from strew.content.digest import ArtifactId
from strew.content.manifest import READER_KEY_BYTES, Manifest
from strew.errors import StrewError
from strew.mirrors.engine.stored import is_undamaged, look_up
from strew.mirrors.host import ContentHold, Host
from strew.store.disk import DiskStore
from strew.store.values import CacheEntry, StoredArtifact

if TYPE_CHECKING:
    from strew.mirrors.sources.reading.remote import Remote

_JOB_FOLDERS = "[0-9a-f]" * 16 + "/"
"""Matches the folders of import jobs. Other names may be a user's."""

_PREFIX = "released import "


def take_over(store: DiskStore, data_folder: Path) -> None:
    """Move the list of what was read into the store's keys, and delete the folder."""
    folder = data_folder / "imports"
    for path in folder.glob(_JOB_FOLDERS):
        shutil.rmtree(path, ignore_errors=True)
    with contextlib.suppress(OSError, msgspec.DecodeError, StrewError):
        known = msgspec.json.decode((folder / "known.json").read_bytes(), type=dict[str, str])
        for key, artifact in known.items():
            store.cache.remember_all(ArtifactId(artifact), [(_PREFIX + key, b"")])
        (folder / "known.json").unlink()
    with contextlib.suppress(OSError):
        folder.rmdir()


async def find(host: Host, address: str, remote: Remote, hf_cache: bool) -> ContentHold | None:
    """Hold the complete artifact that an earlier release made of this content. The caller releases
    it. Raises DiskError if the store cannot be read."""
    if not (remote.released_mark and remote.is_reusable):
        return None

    def has_same_files(_: CacheEntry, stored: StoredArtifact) -> bool | None:
        if not is_undamaged(stored):
            return None
        expected = Manifest.provisional(remote.root, remote.entries, bytes(READER_KEY_BYTES))
        return host.store.manifest(stored.artifact).has_files_of(expected) or None

    marks = f"{address.rstrip('/')} {hf_cache} {remote.released_mark}"
    found = await look_up(
        host, _PREFIX + hashlib.sha256(marks.encode()).hexdigest(), has_same_files
    )
    return found[0] if found is not None else None
