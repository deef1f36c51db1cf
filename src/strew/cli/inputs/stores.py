"""Finds stores on this machine and reads them, without disturbing running processes."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec

from strew.agent.fleet.saved_names import NAMES_FILE
from strew.cli.inputs.packaged import unreadable_unit
from strew.client.machine import systemd
from strew.client.machine.data_folders import default_folders, own_folders, sudo_hint
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import decoded
from strew.discovery.gossip.protocol import Named
from strew.errors import ConfigurationError, DiskError, NotFoundError, ProtocolError
from strew.protocol.publication import Signature, is_withdrawn
from strew.security.signed_records import SIGNED_FILE, SignedRecords
from strew.settings.config import Configuration, Precedence
from strew.store.index.database import IndexRow
from strew.store.inspection import StoreInspection, has_store
from strew.store.system.folder_format import require_known_format
from strew.store.system.posix import disk_error

_NAMES = msgspec.json.Decoder(list[Named])


class Placed(NamedTuple):
    """An artifact that is complete on this machine, with its manifest."""

    row: IndexRow
    manifest: Manifest

    @property
    def path(self) -> Path:
        return Path(self.row.root)


def data_folders(found: Configuration) -> list[Path]:
    """The folder given by --data; otherwise the default ones of 'strew node' and 'strew serve',
    and those of the systemd units that this user can read."""
    settings = found.settings
    if found.origins["data"].source is not Precedence.DEFAULT and settings.data is not None:
        return [settings.data]
    of_units = (unit.data for unit in systemd.UNITS.values() if os.access(unit.data, os.R_OK))
    return [*reversed(own_folders()), *of_units]


def with_other_units(found: Configuration) -> list[Path]:
    """The data folder of the settings. If that is a service's and the command has not named it,
    the folders of the other services follow."""
    folder = found.settings.data_folder
    is_default = found.origins["data"].source is Precedence.DEFAULT
    if is_default and not found.is_file_named and systemd.unit_of(folder) is not None:
        return [folder, *(unit.data for unit in systemd.UNITS.values() if unit.data != folder)]
    return [folder]


def folders_meant(found: Configuration) -> list[Path]:
    """The data folders that a command is to change: that of the settings, or on a packaged machine
    those of all services that have run.

    A folder that no process has used can be prepared for a first start. Raises NotFoundError
    instead if this machine's process has another folder, because that one is probably meant."""
    folder = found.settings.data_folder
    if problem := unreadable_unit(found):
        raise ConfigurationError(problem, hint="or name a folder with --data")
    if used := list(filter(has_store, with_other_units(found))):
        for each in used:
            require_known_format(each)
        return used
    other = next(filter(has_store, default_folders()), None)
    if other is None and not sudo_hint():
        return [folder]
    raise NotFoundError(
        f"{str(folder)!r} is not a data folder: no process has used it"
        + (f"; did you mean {str(other)!r}?" if other is not None else ""),
        hint=sudo_hint() or "start the process first, or name its folder with --data",
    )


def placed_at(found: Configuration, path: Path) -> Placed | None:
    """The artifact that was installed at `path`, or published from there."""
    root = os.path.realpath(path)
    for survey in _surveys(found):
        row = survey.complete_at(root)
        if row is not None:
            return Placed(row, survey.manifest(row.artifact))
    return None


def placed(found: Configuration, artifact: ArtifactId) -> Placed | None:
    """Where the artifact is complete, if anywhere."""
    for survey in _surveys(found):
        row = survey.complete(artifact)
        if row is not None:
            return Placed(row, survey.manifest(artifact))
    return None


def kept_signatures(found: Configuration, artifact: ArtifactId) -> tuple[Signature, ...]:
    """Signatures of the artifact's manifest that are stored in these folders."""
    for folder in data_folders(found):
        if (folder / SIGNED_FILE).exists():
            records = SignedRecords(folder)
            try:
                signatures = records.signatures(artifact)
            finally:
                records.close()
            if signatures:
                return signatures
    return ()


def names_in(folder: Path) -> dict[ArtifactId, list[str]]:
    """Names by artifact, as last saved by the process with this folder. Raises DiskError."""
    path = folder / NAMES_FILE
    try:
        known = decoded(path.read_bytes(), _NAMES, "name database")
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except OSError as error:
        raise disk_error(error, "read", path) from None
    except ProtocolError as error:
        raise DiskError(f"cannot read {str(path)!r}: {error.message}") from None
    names: dict[ArtifactId, list[str]] = {}
    for publication in (named.publication for named in known):
        if not is_withdrawn(publication):
            names.setdefault(publication.artifact, []).append(publication.reference)
    return names


def _surveys(found: Configuration) -> Iterator[StoreInspection]:
    for folder in data_folders(found):
        yield StoreInspection(folder)
