"""Manifests on disk, with a small cache."""

import contextlib
import os
import threading
import weakref
from collections import OrderedDict
from collections.abc import Callable
from pathlib import Path

from strew.content.digest import (
    ARTIFACT_ID_PREFIX,
    ArtifactId,
    artifact_id_of,
    is_artifact_id,
)
from strew.content.manifest import Manifest
from strew.errors import IntegrityError, NotFoundError
from strew.store.system.posix import disk_error, write_whole

_KEPT_BYTES_MAX = 2 * 1024 * 1024
"""Cache for manifests that are not in use, of 200 KB each. The number of stored artifacts must not
affect memory."""

_PARSED_BYTES = 2048
"""What a small manifest takes in memory beside its bytes."""

_SUFFIX = ".manifest"


class ManifestFiles:
    """Keeps each manifest in a file of its own. It is thread-safe, and parses a manifest only once
    as long as someone uses it."""

    def __init__(
        self, folder: Path, elsewhere: Callable[[ArtifactId], bytes] = lambda artifact: b""
    ) -> None:
        """`elsewhere` gives the bytes of a manifest that has no file; empty if it is unknown."""
        self._folder = folder
        self._elsewhere = elsewhere
        self._lock = threading.Lock()
        self._used: weakref.WeakValueDictionary[ArtifactId, Manifest] = (
            weakref.WeakValueDictionary()
        )
        self._kept: OrderedDict[ArtifactId, Manifest] = OrderedDict()
        self._kept_bytes = 0

    def get(self, artifact: ArtifactId) -> Manifest:
        """The manifest of an artifact. Raises NotFoundError if it is missing, and IntegrityError if
        its file is damaged."""
        manifest = self._used.get(artifact)
        if manifest is not None:
            return manifest
        try:
            raw = self._path(artifact).read_bytes()
        except FileNotFoundError:
            if not (raw := self._elsewhere(artifact)):
                raise NotFoundError(f"no manifest of {artifact} in the store") from None
        except OSError as error:
            raise disk_error(error, "read", self._path(artifact)) from None
        if artifact_id_of(raw) != artifact:
            raise IntegrityError(
                f"manifest of {artifact} on disk is damaged", hint="download the artifact again"
            )
        manifest = Manifest.parse(raw, is_checked=True)  # before it was added
        self.keep(manifest)
        return manifest

    def add(self, manifest: Manifest, *, durable: bool) -> None:
        """Write a manifest atomically, unless it exists.

        `durable`: must survive a power loss, because this store may be the only one with the
        artifact. Others can be fetched again, and should not delay a download."""
        path = self._path(manifest.id)
        try:
            if not _has_content(path, manifest.raw):
                write_whole(path, manifest.raw, durable=durable)
        except OSError as error:
            raise disk_error(error, "write", path) from None
        self.keep(manifest)

    def remove(self, artifact: ArtifactId) -> None:
        """Delete a manifest. Errors are ignored, as the next cleanup tries again."""
        path = self._path(artifact)
        for file in (path, path.with_name(f"{path.name}.new")):  # see `write_whole`
            with contextlib.suppress(OSError):
                file.unlink()
        with self._lock:
            dropped = self._kept.pop(artifact, None)
            if dropped is not None:
                self._kept_bytes -= len(dropped.raw) + _PARSED_BYTES

    def artifacts(self) -> set[ArtifactId]:
        """The artifacts that have a file here, also an incomplete one."""
        names = (name.partition(".")[0] for name in os.listdir(self._folder))
        return {ArtifactId(id) for name in names if is_artifact_id(id := ARTIFACT_ID_PREFIX + name)}

    def _path(self, artifact: ArtifactId) -> Path:
        return self._folder / (artifact.removeprefix(ARTIFACT_ID_PREFIX) + _SUFFIX)

    def keep(self, manifest: Manifest) -> None:
        """Keep a manifest in memory while it is used, and for a while after that."""
        with self._lock:
            kept = self._kept.get(manifest.id)
            self._used[manifest.id] = manifest if kept is None else kept
            if kept is not None:
                self._kept.move_to_end(manifest.id)
                return
            self._kept[manifest.id] = manifest
            self._kept_bytes += len(manifest.raw) + _PARSED_BYTES
            while self._kept_bytes > _KEPT_BYTES_MAX:
                self._kept_bytes -= len(self._kept.popitem(last=False)[1].raw) + _PARSED_BYTES


def _has_content(path: Path, content: bytes) -> bool:
    try:
        return path.read_bytes() == content
    except FileNotFoundError:
        return False
