"""Where the systemd units of deploy/systemd, and so the packages, keep their files."""

import os
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from strew.settings.config import (
    CREDENTIALS,
    SECTIONS,
    Configuration,
    Origin,
    Precedence,
    Role,
    load,
)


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
    unit = UNITS[role]
    environ = {CREDENTIALS: str(unit.settings.parent)} if role == "node" else {}
    file = unit.settings if unit.settings.exists() else None
    found = load(environ=environ, config_path=file, role=role)
    settings = structs.replace(found.settings, data=unit.data, into=unit.into / found.settings.into)
    origins = {**found.origins, "data": Origin(Precedence.DEFAULT, "default")}
    return Configuration(settings, origins, file)
