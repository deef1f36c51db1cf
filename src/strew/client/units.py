"""Where the systemd units of deploy/systemd, and so the packages, keep their files."""

from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from strew.settings.config import SECTIONS, Configuration, Precedence, Role
from strew.settings.settings import Settings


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
    return next((role for role, unit in UNITS.items() if unit.data == data), None)


def as_in_unit(found: Configuration) -> Settings:
    """The settings as a unit has them, if they were read from its file."""
    settings = found.settings
    for unit in UNITS.values():
        if found.file == unit.settings:
            if found.origins["data"].source is Precedence.DEFAULT:
                settings = replace(settings, data=unit.data)
            if found.origins["into"].source is Precedence.DEFAULT:
                settings = replace(settings, into=unit.into)
    return settings
