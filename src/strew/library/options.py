"""Settings as keyword arguments."""

import os
from collections.abc import Sequence
from typing import Any, TypedDict

import msgspec

from strew.client.this_machine import nodes_here
from strew.fleet import FleetKey
from strew.settings.config import FlagValue, Precedence, load
from strew.settings.settings import Settings

StrPath = str | os.PathLike[str]


class Options(TypedDict, total=False):
    """Written as for the flags of the same names. They take precedence over STREW_... variables and
    the settings file. Rates may be numbers, in bytes per second. `pack` is "auto", "always" or
    "never": whether chunks travel compressed or as patches."""

    at: str | Sequence[str] | None
    fleet_key: StrPath | FleetKey | None
    token: StrPath | None
    trust: str | Sequence[str] | None
    sign_with: StrPath | None
    name_life: str | float | None
    rate: str | int | None
    rate_up: str | int | None
    rate_down: str | int | None
    pack: str | None
    data: StrPath | None
    zone: str | None
    profile: str | None
    tls_ca: StrPath | None
    tls_cert: StrPath | None
    tls_key: StrPath | None
    config: StrPath | None


def settings_of(options: Options) -> Settings:
    """The settings as commands find them. Without an address, and without a process at the default
    one, that of this machine's node. Raises TypeError for an unknown keyword, and UsageError or
    ConfigurationError for an invalid value."""
    for name in options.keys() - Options.__optional_keys__:
        raise TypeError(f"unexpected keyword argument {name!r}")
    flags = {name.replace("_", "-"): _text_of(value) for name, value in options.items()}
    config = flags.pop("config", None)
    found = load(flags, config_path=str(config) if config else None)
    settings = found.settings
    if found.origins["at"].source is Precedence.DEFAULT:
        key = FleetKey.parse(settings.fleet_key) if settings.fleet_key is not None else None
        nodes = nodes_here(key)
        if nodes and settings.at[0] not in nodes:
            return msgspec.structs.replace(settings, at=(nodes[0],))
    return settings


def _text_of(value: Any) -> FlagValue:
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, FleetKey):
        return value.text
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, list | tuple):
        return [str(part) for part in value]
    return str(value)
