"""What volumes keep in the data folder. It outlasts the process, as their mounts do.

    volumes/ID/files/       hard links to the files of an artifact, which pods mount
    volumes/ID/VOLUME@POD   an empty file for each volume that has taken them

All functions block, and raise DiskError if the disk fails.
"""

import os
from pathlib import Path

from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.store.disk import DiskStore
from strew.store.index.collection import finish_deletions, own_artifacts, remove_own
from strew.store.system.folders import remove
from strew.store.system.posix import as_disk_errors
from strew.store.target.shape import flush_folder_at

_FOLDER = "volumes"


def files_of(data_folder: Path, artifact: str) -> Path:
    """The folder that pods mount."""
    return data_folder / _FOLDER / artifact.removeprefix(ARTIFACT_ID_PREFIX) / "files"


def load(store: DiskStore) -> dict[ArtifactId, dict[str, str]]:
    """The artifacts that have a folder, each with the pods of its volumes."""
    folder = store.folder / _FOLDER
    with as_disk_errors("read", folder):
        if not folder.exists():
            return {}
        finish_deletions(folder)
        found = {}
        for artifact in own_artifacts(folder):
            names = os.listdir(files_of(store.folder, artifact).parent)
            parts = (name.partition("@") for name in names)
            found[artifact] = {volume: pod for volume, _, pod in parts if pod}
        return found


def link(store: DiskStore, artifact: ArtifactId) -> bool:
    """Make the folder that pods mount, unless it is there. Returns False if the store does not have
    all of the artifact."""
    files = files_of(store.folder, artifact)
    new = files.with_suffix(".new")
    with as_disk_errors("link the files of a volume in", files.parent):
        if files.exists():
            return True
        remove(str(new))
        new.mkdir(parents=True)
        try:
            if not store.link(artifact, new):
                return False
            new.rename(files)
        finally:
            remove(str(new))
        for changed in files.parents[1:3]:
            flush_folder_at(str(changed))
    return True


def add_volume(store: DiskStore, artifact: ArtifactId, volume: str, pod: str) -> None:
    """Record that a volume has taken an artifact. It is on the disk when this returns."""
    folder = files_of(store.folder, artifact).parent
    with as_disk_errors("record a volume in", folder):
        (folder / f"{volume}@{pod}").touch()
        try:
            flush_folder_at(str(folder))
        except OSError:
            remove_volume(store, artifact, volume, pod)
            raise


def remove_volume(store: DiskStore, artifact: ArtifactId, volume: str, pod: str) -> None:
    """Delete the record of a volume."""
    record = files_of(store.folder, artifact).with_name(f"{volume}@{pod}")
    with as_disk_errors("remove", record):
        record.unlink(missing_ok=True)


def remove_artifact(store: DiskStore, artifact: ArtifactId) -> None:
    """Delete the links to the files of an artifact."""
    remove_own(store.folder / _FOLDER, artifact)
