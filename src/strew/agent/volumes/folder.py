"""What volumes keep in the data folder. It outlasts the process, as their mounts do.

    volumes/ID/files/        hard links to the files of an artifact, which pods mount
    volumes/ID/fingerprint   how these files looked when they were verified
    volumes/ID/VOLUME@POD    a file for each volume that has taken them, with its `Details`

Only the names must reach the disk. The fingerprint and the details may be missing or cut off: after
a power loss, or on a full disk.

All functions block, and raise DiskError if the disk fails.
"""

import contextlib
import os
from pathlib import Path
from typing import NamedTuple

import msgspec

from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.logs import Logger
from strew.store.disk import DiskStore
from strew.store.index.collection import finish_deletions, own_artifacts, remove_own
from strew.store.system.folders import remove
from strew.store.system.posix import as_disk_errors, write_whole
from strew.store.target.link_tree import fingerprint
from strew.store.target.shape import flush_folder_at

_FOLDER = "volumes"
_FINGERPRINT = "fingerprint"

_log = Logger(__name__)


class Details(msgspec.Struct, frozen=True):
    """What a volume was taken with; see `calls.Take`. A field is empty if it is not known."""

    reference: str = ""
    target: str = ""


class VolumeRecord(NamedTuple):
    """A volume that has taken an artifact."""

    volume: str
    pod: str
    details: Details


def files_of(data_folder: Path, artifact: str) -> Path:
    """The folder that pods mount."""
    return data_folder / _FOLDER / artifact.removeprefix(ARTIFACT_ID_PREFIX) / "files"


def load(store: DiskStore) -> dict[ArtifactId, list[VolumeRecord]]:
    """The artifacts that have a folder, each with its volumes."""
    folder = store.folder / _FOLDER
    with as_disk_errors("read", folder):
        if not folder.exists():
            return {}
        finish_deletions(folder)
        return {
            artifact: _records_in(files_of(store.folder, artifact).parent)
            for artifact in own_artifacts(folder)
        }


def _records_in(folder: Path) -> list[VolumeRecord]:
    records = []
    for name in os.listdir(folder):
        volume, _, pod = name.partition("@")
        if pod:
            details = Details()
            with contextlib.suppress(msgspec.DecodeError):
                details = msgspec.json.decode((folder / name).read_bytes(), type=Details)
            records.append(VolumeRecord(volume, pod, details))
    return records


def taken(data_folder: Path) -> frozenset[ArtifactId]:
    """The artifacts that volumes have taken. It changes nothing, so a command may call it."""
    folder = data_folder / _FOLDER
    with as_disk_errors("read", folder):
        found = own_artifacts(folder) if folder.exists() else ()
        return frozenset(it for it in found if any(files_of(data_folder, it).parent.glob("*@*")))


def is_intact(store: DiskStore, artifact: ArtifactId) -> bool:
    """Whether the folder that pods mount is there, and nothing in it has changed since `link`. It
    needs no copy in the store, because a followed one can be replaced or deleted by users."""
    files, stored = files_of(store.folder, artifact), store.find(artifact)
    if stored is not None and stored.kind == "held" and stored.have_chunks < stored.chunk_count:
        return False  # a disk can damage a file without a new time
    with as_disk_errors("read", files):
        try:
            return files.with_name(_FINGERPRINT).read_bytes() == fingerprint(str(files)).encode()
        except FileNotFoundError:
            if stored is None and files.exists():
                _log.warning("nothing is left to check a volume against", artifact=artifact)
                return True
            return False


def link(store: DiskStore, artifact: ArtifactId) -> bool:
    """Make the folder that pods mount, or mend it. Returns False if the store does not have all of
    the artifact intact."""
    files = files_of(store.folder, artifact)
    new = files.with_suffix(".new")
    with as_disk_errors("link the files of a volume in", files.parent):
        if files.exists():
            found = store.link(artifact, files)
        else:
            remove(str(new))
            new.mkdir(parents=True)
            try:
                if found := store.link(artifact, new):
                    new.rename(files)
            finally:
                remove(str(new))
        if not found:
            return False
        for changed in files.parents[1:3]:
            flush_folder_at(str(changed))
    with contextlib.suppress(OSError):  # the next mount then asks the store
        write_whole(files.with_name(_FINGERPRINT), found.encode(), durable=False)
    return True


def add_volume(store: DiskStore, artifact: ArtifactId, record: VolumeRecord) -> None:
    """Record that a volume has taken an artifact. It is on the disk when this returns."""
    folder = files_of(store.folder, artifact).parent
    file = folder / f"{record.volume}@{record.pod}"
    with as_disk_errors("record a volume in", folder):
        file.touch()
        with contextlib.suppress(OSError):  # a pod must start on a full disk too
            file.write_bytes(msgspec.json.encode(record.details))
        try:
            flush_folder_at(str(folder))
        except OSError:
            remove_volume(store, artifact, record.volume, record.pod)
            raise


def remove_volume(store: DiskStore, artifact: ArtifactId, volume: str, pod: str) -> None:
    """Delete the record of a volume."""
    record = files_of(store.folder, artifact).with_name(f"{volume}@{pod}")
    with as_disk_errors("remove", record):
        record.unlink(missing_ok=True)


def remove_artifact(store: DiskStore, artifact: ArtifactId) -> None:
    """Delete the links to the files of an artifact."""
    remove_own(store.folder / _FOLDER, artifact)
