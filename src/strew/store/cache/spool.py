"""A file that is written in order without a manifest, and then becomes a cached artifact."""

import contextlib
import itertools
import os
import secrets
from array import array

from strew.content.chunker import cut, params_for
from strew.content.digest import digest_of
from strew.content.listing import Entry
from strew.content.manifest import READER_KEY_BYTES, Manifest
from strew.store.chunks.placement import Placement
from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.system.folders import OPEN_SAFELY, give_open_mode, kind_at
from strew.store.system.posix import as_disk_errors, write_all
from strew.store.target import parts

_PREFIX = "spool-"
_OWN_PREFIX = f"{_PREFIX}{secrets.token_hex(4)}-"
"""Not the process id, which is the same at each start of a container."""

_numbers = itertools.count()


class Spool:
    """Collects a file of unknown size for the cache, and must be closed. One thread may write, and
    any may read. All methods raise DiskError if the disk fails or has no room."""

    def __init__(self, catalogue: Catalogue, name: str, mode: int) -> None:
        self._catalogue = catalogue
        self._name = name
        self._mode = mode
        self._path = f"{catalogue.cache_folder}/{_OWN_PREFIX}{next(_numbers)}"
        self.size_bytes = 0
        """What was written so far."""
        self._manifest: Manifest | None = None
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | OPEN_SAFELY
        with as_disk_errors("write", self._path):
            collection.make_own_folder(self._path)
            self._file = open(os.open(self._path, flags, 0o600), "rb", buffering=0)  # noqa: SIM115

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append data."""
        room, folder = self._catalogue.room, self._catalogue.cache_folder
        with as_disk_errors("write", self._path), room.taking(folder, len(data)):
            write_all(self._file.fileno(), memoryview(data), self.size_bytes)
        self.size_bytes += len(data)

    def read(self, offset_bytes: int, length_bytes: int) -> bytes:
        """What was written of a range; also after `commit`."""
        length_bytes = max(0, min(length_bytes, self.size_bytes - offset_bytes))
        with as_disk_errors("read", self._path):
            return os.pread(self._file.fileno(), length_bytes, offset_bytes)

    def manifest(self) -> Manifest:
        """The manifest that `commit` will store. Nothing may be written afterwards."""
        if self._manifest is None:
            with as_disk_errors("write", self._path):
                self._manifest = self._read_manifest()
        return self._manifest

    def commit(self) -> Manifest:
        """Make the file a complete cached artifact, with the id that a push of this file has. If
        the store has that artifact at another place, even a partial one, that stays as it is.
        Raises UsageError if no file can have the name."""
        catalogue, manifest = self._catalogue, self.manifest()
        with as_disk_errors("write", self._path), catalogue.lock_for(manifest.id):
            known = catalogue.readable(manifest.id)
            if known is None or known.is_cached or not kind_at(known.root):
                self._record(manifest)
        return manifest

    def close(self) -> None:
        """Close the file, and delete it unless it became an artifact."""
        self._file.close()
        with contextlib.suppress(OSError):  # the next start deletes it
            os.unlink(self._path)

    def _read_manifest(self) -> Manifest:
        """Cut and hash the file. How content is cut depends on its size, so that is not done while
        it is written."""
        lengths, digests = array("I"), bytearray()
        for _, chunk in cut(self._file, params_for(self.size_bytes)):
            lengths.append(len(chunk))
            digests += digest_of(chunk)
        root = Entry(self._name, "file", self._mode, self.size_bytes)
        return Manifest.provisional(root, (), bytes(READER_KEY_BYTES)).final(lengths, digests)

    def _record(self, manifest: Manifest) -> None:
        catalogue, artifact = self._catalogue, manifest.id
        row = catalogue.index.get(artifact)
        if row is not None and not row.is_cached:  # its download goes on, or is done again
            return
        root = catalogue.cache_root(artifact)
        if row is not None and row.state == "partial":
            catalogue.drop_download(artifact)
            parts.remove_part(root, artifact)  # of an earlier process
        give_open_mode(self._file.fileno(), self._mode)
        os.rename(self._path, root)
        catalogue.manifest_files.keep(manifest)
        placement = Placement(catalogue.pool, root, is_tree=False)
        signatures = placement.signatures(manifest)
        catalogue.record_complete(catalogue.open_complete(manifest, placement, "held", signatures))


def is_left_over(name: str) -> bool:
    """Whether a name in the cache's folder is that of a spool of an earlier process."""
    return name.startswith(_PREFIX) and not name.startswith(_OWN_PREFIX)
