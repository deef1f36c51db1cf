"""Settings as keyword arguments."""

import os
import warnings
from collections.abc import Sequence
from typing import Any, TypedDict

import msgspec

from strew.client.local_nodes import nodes_here
from strew.content.selection import Patterns, Selection
from strew.errors import UsageError
from strew.security.fleet_key import FleetKey
from strew.settings.config import FlagValue, Precedence, load
from strew.settings.settings import Settings

StrPath = str | os.PathLike[str]


class Options(TypedDict, total=False):
    """The settings that every function takes as keywords.

    They are written as the flags of the same names, and win over STREW_... variables and the
    settings file. Rates may also be numbers, in bytes per second.

    Args:
        at: HOST:PORT of the tracker, or several, of which the first that answers is used. The
            default is 127.0.0.1:7300, or else this machine's node.
        fleet_key: The fleet's secret: its 64 hex digits, a file with them, or a `FleetKey`.
        token: A token to publish or to read, or a file with it. It counts in place of a fleet key.
        trust: The public keys of trusted publishers, each "ed25519:KEY" or "ed25519:KEY=PATTERN".
        sign_with: The file of a private key that signs what is published.
        name_life: How long such a signature is valid, in seconds or as a text such as "365d".
        rate: The limit for uploads and for downloads, such as "100Mbit", or a timetable.
        rate_up, rate_down: The limit for one direction.
        pack: "auto", "always" or "never": whether chunks travel compressed or as patches.
        data: The data folder.
        zone: Where this machine is, such as "eu/fra/rack7".
        tls_ca, tls_cert, tls_key: With hand-made certificates, the files of the fleet's CA, of the
            user's certificate, and of its private key.
        profile: It is ignored, with a warning.
        config: The settings file.

    Raises:
        TypeError: A function is given an unknown keyword.
        UsageError, ConfigurationError: An argument or a setting is invalid.
        UnavailableError: With these settings, no tracker or peer can be reached.
        DeniedError: The fleet key, the token or the certificate is refused.
    """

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
    found = load(flags, config_path=None if config is None else str(config))
    if found.warning:
        warnings.warn(found.warning, FutureWarning, stacklevel=1)
    settings = found.settings
    if found.origins["at"].source is Precedence.DEFAULT:
        nodes = nodes_here(settings if settings.fleet_key or settings.token else None)
        if nodes and settings.at[0] not in nodes:
            return msgspec.structs.replace(settings, at=(nodes[0],))
    return settings


def selection_of(include: Patterns, exclude: Patterns) -> Selection:
    """Build a selection of files from patterns. Raises UsageError if a pattern is invalid, or if
    `include` is an empty list, which must not select all files."""
    selection = Selection.of(include, exclude)
    if include is not None and not selection.include:
        raise UsageError("include is empty", hint="give a pattern, or None for all files")
    return selection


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
