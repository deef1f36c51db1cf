"""Where the systemd units of deploy/systemd, and so the packages, keep their files."""

import os
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from strew.errors import StrewError
from strew.settings.changes import reloaded
from strew.settings.config import (
    CREDENTIALS,
    SECTIONS,
    Configuration,
    Origin,
    Precedence,
    Role,
    load,
)
from strew.settings.settings import Settings
from strew.store.system.posix import write_whole

STARTED_FILE = "settings-started.toml"
RELOADED_FILE = "settings-reloaded.toml"
"""Copies of a unit's settings in its data folder: as the process read them at its start, and at its
last successful reload."""


class Unit(NamedTuple):
    """A unit's file of settings, and the folders that it uses unless others are set there.
    Only root can read the data folder. `fleet.key` beside the settings is the node's credential."""

    settings: Path
    data: Path
    into: Path


UNITS: dict[Role, Unit] = {
    role: Unit(
        settings=Path(f"/etc/strew/{role}.toml"),
        data=Path(f"/var/lib/strew-{role}/data"),
        into=Path(f"/var/lib/strew-{role}/files"),
    )
    for role in SECTIONS
}


def unit_of(data: Path) -> Role | None:
    """Which unit has this data folder."""
    real = os.path.realpath(data)
    return next((role for role, unit in UNITS.items() if os.path.realpath(unit.data) == real), None)


def with_unit_folder(settings: Settings) -> Settings:
    """Complete `into` for a unit, which has a folder for the files that it installs."""
    role = unit_of(settings.data) if settings.data is not None else None
    if role is None:
        return settings
    return structs.replace(settings, into=UNITS[role].into / (settings.into or ""))


def is_set_up(role: Role) -> bool:
    """Whether this machine uses a unit: it has run here, or its file has a setting. The packages
    install both units and both files on every machine."""
    unit = UNITS.get(role)
    if unit is None:
        return False
    if os.path.lexists(unit.data.parent):
        return True
    try:
        lines = unit.settings.read_text("utf-8-sig", "replace").splitlines()
    except OSError:
        return False
    return any(line.strip() and not line.lstrip().startswith("#") for line in lines)


def configuration_of(role: Role) -> Configuration:
    """The settings as a unit has them. Its folders count as defaults. Raises ConfigurationError if
    the settings are wrong, or cannot be read."""
    file = UNITS[role].settings
    return _loaded(role, file if file.exists() else None)


def running_configuration(role: Role) -> Configuration | None:
    """The settings with which a unit's process runs now, whatever its file has become since. None
    if it does not run, or this user cannot read them."""
    unit = UNITS[role]
    if not os.access(unit.data / STARTED_FILE, os.R_OK):
        return None
    from strew.store.inspection import is_in_use  # takes long to import

    if not is_in_use(unit.data):
        return None
    try:
        first, last = (_loaded(role, unit.data / name) for name in (STARTED_FILE, RELOADED_FILE))
    except (StrewError, OSError):
        return None
    return replace(first, settings=reloaded(first.settings, last.settings), file=unit.settings)


def record_settings(folder: Path, first: Configuration, last: Configuration) -> None:
    """Keep the copies for `running_configuration`, if this is the data folder of a unit. Failures
    are ignored: commands then read the unit's file."""
    if unit_of(folder) is None:
        return
    for name, found in ((STARTED_FILE, first), (RELOADED_FILE, last)):
        try:
            write_whole(folder / name, found.file_text.encode(), durable=False)
        except OSError:
            with suppress(OSError):
                (folder / name).unlink()  # it is outdated


def _loaded(role: Role, file: Path | None) -> Configuration:
    unit = UNITS[role]
    environ = {CREDENTIALS: str(unit.settings.parent)} if role == "node" else {}
    found = load(environ=environ, config_path=file, role=role)
    settings = with_unit_folder(structs.replace(found.settings, data=unit.data))
    origins = {**found.origins, "data": Origin(Precedence.DEFAULT, "default")}
    return Configuration(settings, origins, file)
