"""Loads settings: flags take precedence over the environment, then the file, then defaults.

The file is TOML, `~/.config/strew/config.toml` or the one given by `--config` or STREW_CONFIG. Its
keys are those of strew.settings.settings. An unknown key is an error, because a misspelt limit
would otherwise be ignored silently. Keys in the sections [serve] and [node] apply to that process
only, and take precedence over the same key above all sections.

An invalid flag is a UsageError, an invalid value in the environment or the file a
ConfigurationError. Both name the place, the rule and the remedy in one line."""

import difflib
import os
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from pathlib import Path
from typing import Any, Literal

import msgspec

from strew.errors import ConfigurationError, StrewError, UsageError, quoted
from strew.regexes import regex
from strew.security.certificates.own import has_enrolled
from strew.settings.hub import ENDPOINT, hub_in
from strew.settings.keys import IGNORED, KEYS, RATE_BOTH, SETTINGS
from strew.settings.secret import (
    is_missing_file,
    read_database,
    read_fleet_key,
    read_secret,
    read_small,
    read_token,
)
from strew.settings.setting import Setting, parse_listen, variable_for
from strew.settings.settings import NODE_PORT, TRACKER_PORT, Settings
from strew.store.system.textfile import expanded

CONFIG_FILE_MAX_BYTES = 1 << 20
"""A configuration file has a few hundred bytes; a larger one is probably the wrong file."""

PATH_CHARS_MAX = 4096

NUMBER_MAX = 1 << 63
"""Larger than any setting, and still read as a number by other programs."""

Role = Literal["node", "serve", "client"]
"""node and serve are long-running processes with their own data folders; client is any other
command."""

FlagValue = str | Sequence[str] | None

SECTIONS: tuple[Role, ...] = ("serve", "node")
"""Sections of the file for a single process."""

_SECRETS = {"fleet-key": read_fleet_key, "state": read_database}
"""Readers of the secrets that are not tokens."""

_NEVER_EMPTY = ("at", "trust")
"""Lists that an empty flag must not clear. Without them, more publishers are trusted."""

_PRINTED = regex("[\u00a0\u2018\u2019\u201c\u201d\u201e]")
"""Spaces and quotes inserted by word processors and web pages."""

AUTHORITY_FILE = "authority.key"
"""In the data folder of `strew serve`: the key and the certificate of its authority."""

FLEET_KEY_FILE = "fleet.key"
CREDENTIALS = "CREDENTIALS_DIRECTORY"
"""Variable of systemd: the folder with the credentials of a unit (systemd.exec(5))."""

_ROLE_LISTEN: dict[Role, str] = {"serve": f"127.0.0.1:{TRACKER_PORT}", "client": "127.0.0.1:0"}


class Precedence(IntEnum):
    """Source of a value; higher ones take precedence."""

    DEFAULT = 0
    FILE = 1
    ENVIRONMENT = 2
    FLAG = 3


class Origin(msgspec.Struct, frozen=True):
    """Source of a value, and the name of the flag, variable or file."""

    source: Precedence
    where: str

    def __str__(self) -> str:
        return self.where


@dataclass(frozen=True, slots=True)
class Configuration:
    """All settings, and the source of each."""

    settings: Settings
    origins: Mapping[str, Origin]
    file: Path | None
    """The configuration file, if one was read."""
    is_file_named: bool = False
    """Whether --config or STREW_CONFIG has named that file."""
    file_text: str = field(default="", repr=False)
    """What the file contained when it was read. It may have secrets."""
    overridden: tuple[str, ...] = ()
    """The keys for which the file has another value than a flag or a variable, which wins."""
    deleted_token: str = ""
    """The file in join-token, if it is gone and no longer needed."""
    warning: str = ""
    """Names the settings that were given but are ignored; empty if there are none."""
    ignored: Mapping[str, str] = field(default_factory=dict)
    """The values of those settings, by key."""


class _Given(msgspec.Struct, frozen=True):
    """A value before it is parsed."""

    texts: tuple[str, ...]
    origin: Origin


def load(
    flags: Mapping[str, FlagValue] | None = None,
    *,
    environ: Mapping[str, str] | None = None,
    config_path: str | Path | None = None,
    role: Role = "client",
) -> Configuration:
    """Load and check all settings.

    `flags` maps keys (`rate-up`) to values; None and () mean not given. All values are checked,
    even those that are overridden. Raises UsageError for flags, ConfigurationError otherwise. Works
    without a home folder."""
    environ = os.environ if environ is None else environ
    file = _find_file(config_path, environ)
    text = read_small(file, CONFIG_FILE_MAX_BYTES, "settings file") if file else ""
    written = _from_file(file, text) if file else {}
    of_file = [written.pop(role, {}), written.pop("", {})]
    layers = [
        _from_flags(flags or {}),
        _from_environment(environ),
        *of_file,
        _from_defaults(environ, role),
    ]
    unused = {key: each[key].texts[0] for key in IGNORED for each in layers[::-1] if key in each}
    warning = _drop_ignored(layers)
    deleted = _drop_deleted_token(layers, role)
    for layer in layers:
        for key, given in layer.items():
            # report invalid values even if they are overridden
            _parse(KEYS[key], given, role)
    for section, layer in written.items():
        for key, given in layer.items():
            # only the other process may be able to read its key files
            if key not in IGNORED and not KEYS[key].secret:
                _parse(KEYS[key], given, section)
    values: dict[str, Any] = {}
    origins: dict[str, Origin] = {}
    overridden = []
    for name, setting in SETTINGS.items():
        chosen = _choose(setting, layers)
        if chosen is None:
            values[name] = () if setting.many else "" if setting.key == "zone" else None
            origins[name] = Origin(Precedence.DEFAULT, "default")
        else:
            values[name] = _parse(setting, chosen, role)
            origins[name] = chosen.origin
            in_file = _choose(setting, of_file) or chosen
            if in_file is not chosen and _parse(setting, in_file, role) != values[name]:
                overridden.append(setting.key)
    is_file_named = bool(config_path or environ.get("STREW_CONFIG"))
    return Configuration(
        Settings(**values),
        origins,
        file,
        is_file_named,
        text,
        tuple(overridden),
        deleted,
        warning,
        unused,
    )


def _drop_ignored(layers: Sequence[dict[str, _Given]]) -> str:
    """Take out the keys that have no effect. Returns one warning for all of them."""
    found = [
        f"{layer.pop(key).origin} ({reason})"
        for key, reason in IGNORED.items()
        for layer in layers
        if key in layer
    ]
    return f"remove these settings, which have no effect: {'; '.join(found)}" if found else ""


def _drop_deleted_token(layers: Sequence[dict[str, _Given]], role: Role) -> str:
    """Take out a join token whose file is gone, if the machine has joined. Returns that file."""
    given, data = _choose(KEYS["join-token"], layers), _choose(KEYS["data"], layers)
    if given is None or data is None or not is_missing_file(given.texts[0]):
        return ""
    folder = _parse(KEYS["data"], data, role)
    if role != "client" and not (has_enrolled(folder) or os.path.exists(folder / FLEET_KEY_FILE)):
        return ""
    for layer in layers:
        layer.pop("join-token", None)
    return given.texts[0]


def config_folder(environ: Mapping[str, str]) -> Path | None:
    """Folder of the configuration file and the fleet key; None without a home folder."""
    return _user_folder(environ, "XDG_CONFIG_HOME", ".config")


def default_data_folder(environ: Mapping[str, str], role: Role) -> Path | None:
    """The default data folder. Each role has its own, because two processes cannot share one."""
    folder = _user_folder(environ, "XDG_DATA_HOME", ".local/share")
    return folder / role if folder else None


def nearest_key(key: str) -> str | None:
    """The known key that is most similar to a misspelt one."""
    wanted = key.lower().replace("_", "-")
    found = difflib.get_close_matches(wanted, KEYS, n=1, cutoff=0.6)
    return found[0] if found else None


def unknown_variables(environ: Mapping[str, str]) -> list[str]:
    """The variables STREW_* that mean nothing to a node or a tracker. They are no error, because
    hooks, Kubernetes and users' own scripts set such names too."""
    known = {*map(variable_for, (*KEYS, *IGNORED, "config", "debug", "json", "quiet"))}
    given = (name for name, text in environ.items() if text and name.startswith("STREW_"))
    return sorted(name for name in given if name not in known)


def _choose(setting: Setting, layers: Sequence[Mapping[str, _Given]]) -> _Given | None:
    """The value from the first source that has one; `rate` stands for both directions within its
    source."""
    both = RATE_BOTH.key if setting.key in ("rate-up", "rate-down") else setting.key
    for layer in layers:
        given = layer.get(setting.key) or layer.get(both)
        if given is not None:
            return given
    return None


def _parse(setting: Setting, given: _Given, role: str) -> Any:
    try:
        if setting.secret:
            return _SECRETS.get(setting.key, read_token)(given.texts[0])
        if setting.key == "listen":
            port = TRACKER_PORT if role == "serve" else NODE_PORT
            return parse_listen(given.texts[0].strip(), port)
        if not setting.many:
            return setting.read(given.texts[0])
        if setting.unit == "command":
            return tuple(dict.fromkeys(map(setting.read, given.texts)))
        # not split at spaces: a pattern with a space is a mistake, and its parts could match all
        # names
        between = r"[,\s]+" if setting.unit == "HOST:PORT" else r"\s*,\s*"
        parts = [part for text in given.texts for part in re.split(between, text.strip()) if part]
        if not parts and setting.key in _NEVER_EMPTY and given.origin.source is Precedence.FLAG:
            raise UsageError("it is empty", hint="give a value, or leave it out")
        if len(parts) > setting.many:
            raise UsageError(f"{len(parts)} values, at most {setting.many} are allowed")
        # removes duplicates
        return tuple(dict.fromkeys(setting.read(part) for part in parts))
    except StrewError as error:
        raise _with_origin(given.origin, error) from None


def _with_origin(origin: Origin, error: StrewError) -> StrewError:
    """Prefix an error with the source of the value."""
    kind = UsageError if origin.source is Precedence.FLAG else ConfigurationError
    return kind(f"{origin.where}: {error.message}", hint=error.hint)


def _from_flags(flags: Mapping[str, FlagValue]) -> dict[str, _Given]:
    layer: dict[str, _Given] = {}
    for key, value in flags.items():
        if value is None or value == () or value == []:
            continue
        texts = (value,) if isinstance(value, str) else tuple(value)
        layer[key] = _Given(texts, Origin(Precedence.FLAG, f"--{key}"))
    return layer


def _from_environment(environ: Mapping[str, str]) -> dict[str, _Given]:
    """An empty variable counts as not set, as in shells and unit files. Quotes around a value are
    removed, because Docker's --env-file keeps them. The fleet key can also be a systemd credential,
    which is empty if the machine joins with a token."""
    layer: dict[str, _Given] = {}
    for key in (*KEYS, *IGNORED):
        variable = variable_for(key)
        text = environ.get(variable, "").strip("\r\n")
        if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
            text = text[1:-1]
        if text:
            layer[key] = _Given((text,), Origin(Precedence.ENVIRONMENT, variable))
    credential = Path(environ.get(CREDENTIALS, ""), FLEET_KEY_FILE)
    if CREDENTIALS in environ and "fleet-key" not in layer and _is_readable_file(credential):
        text = str(credential)
        if read_secret(credential, "key file"):
            layer["fleet-key"] = _Given((text,), Origin(Precedence.ENVIRONMENT, text))
    return layer


def _from_defaults(environ: Mapping[str, str], role: Role) -> dict[str, _Given]:
    layer = {
        setting.key: _Given((setting.default,), Origin(Precedence.DEFAULT, "default"))
        for setting in SETTINGS.values()
        if setting.default
    }
    if role in _ROLE_LISTEN:
        layer["listen"] = _Given((_ROLE_LISTEN[role],), Origin(Precedence.DEFAULT, "default"))
    if hub := hub_in(environ):
        layer["hf-upstream"] = _Given((hub,), Origin(Precedence.DEFAULT, ENDPOINT))
    folder = default_data_folder(environ, role)
    if folder:
        layer["data"] = _Given((str(folder),), Origin(Precedence.DEFAULT, "default"))
    settings_folder = config_folder(environ)
    key_file = settings_folder / FLEET_KEY_FILE if settings_folder else None
    if key_file and _is_readable_file(key_file):
        layer["fleet-key"] = _Given((str(key_file),), Origin(Precedence.DEFAULT, str(key_file)))
    return layer


def _from_file(path: Path, text: str) -> dict[str, dict[str, _Given]]:
    """The values in the file by section; those above all sections have the key ''."""
    layers: dict[str, dict[str, _Given]] = {"": {}}
    for key, value in _parse_toml(path, text).items():
        if not isinstance(value, dict) or key in KEYS:
            _add(layers[""], path, "", key, value)
        elif key.lower() in SECTIONS:
            section = layers.setdefault(key.lower(), {})
            for inner, inner_value in value.items():
                _add(section, path, f"[{key}] ", inner, inner_value)
        else:
            raise ConfigurationError(
                f"{path}: unknown section {quoted(key)}",
                hint="there are [serve] and [node]; put shared settings above the sections",
            )
    return layers


def _add(layer: dict[str, _Given], path: Path, where: str, key: str, value: object) -> None:
    """Add a value from the file; `rate_up` is accepted for `rate-up`."""
    origin = Origin(Precedence.FILE, f"{path}: {where}{key}")
    known = key.lower().replace("_", "-")
    if known in IGNORED:
        layer[known] = _Given((str(value),), origin)
        return
    setting = KEYS.get(known)
    if setting is None:
        near = nearest_key(key)
        raise ConfigurationError(
            f"{path}: unknown key {where}{quoted(key)}",
            hint=f"did you mean {near!r}?" if near else "'strew config explain' lists all keys",
        )
    if known in layer:
        raise ConfigurationError(f"{origin}: set twice", hint=f"also as {layer[known].origin}")
    if setting.unit == "command":
        value = _hook_table(value, origin) if isinstance(value, dict) else _hook_line(value)
    parts = value if isinstance(value, list) and setting.many else [value]
    layer[known] = _Given(tuple(_text_of(setting, part, origin) for part in parts), origin)


def _hook_table(table: Mapping[str, object], origin: Origin) -> list[str]:
    """The hooks of a table by pattern of names. TOML puts all later lines of a file into its last
    table, so a key that could be that of a setting is refused."""
    lines = []
    for pattern, hook in table.items():
        if re.fullmatch(r"[\w-]+", pattern):
            raise ConfigurationError(
                f"{origin}: {quoted(pattern)} is in the table of hooks, but is no pattern NAME:TAG",
                hint=f"move a setting above that table; for a hook, write {quoted(f'{pattern}:*')}",
            )
        if not isinstance(line := _hook_line(hook), str):
            raise ConfigurationError(
                f"{origin}: the hook of {quoted(pattern)} is not a command line",
                hint='write a list of words, such as ["systemctl", "reload", "app"]',
            )
        lines.append(f"{pattern}: {line}")
    return lines


def _hook_line(value: object) -> object:
    """A hook may be a list of its words."""
    if isinstance(value, list) and value and all(type(word) in (str, int) for word in value):
        return shlex.join(map(str, value))
    return value


def _text_of(setting: Setting, value: object, origin: Origin) -> str:
    """Convert a TOML value to text, as it would be typed."""
    if isinstance(value, str):
        return value
    if isinstance(value, bool) and setting.unit == "yes|no":
        return "yes" if value else "no"
    if isinstance(value, int | float) and not isinstance(value, bool):
        if 0 <= value <= NUMBER_MAX:
            return f"{value:.6f}".rstrip("0").rstrip(".")
        raise ConfigurationError(f"{origin}: not a number from 0 up to {NUMBER_MAX}")
    raise ConfigurationError(
        f"{origin}: {_TOML_TYPES.get(type(value), 'a date')} is not a valid value",
        hint=f"'strew config explain {setting.key}' shows how to write it",
    )


_TOML_TYPES: dict[type, str] = {
    bool: "true or false",
    dict: "a table",
    list: "a list",
}


def _parse_toml(path: Path, text: str) -> dict[str, Any]:
    import tomllib  # most commands have no file to read

    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        rule = " ".join(str(error).split())
        if "overwrite" in rule:
            rule = rule.replace("Cannot overwrite a value", "the same key is set twice")
        printed = _PRINTED.search(text)
        hint = f"it has {printed[0]!a}, probably from copied text: retype it; " if printed else ""
        raise ConfigurationError(
            f"{path}: not valid TOML: {rule}", hint=f"{hint}write settings as: rate-up = '10M'"
        ) from None
    except ValueError:  # Python's limit of 4300 digits
        raise ConfigurationError(f"{path}: a number in it is too long") from None
    except RecursionError:
        raise ConfigurationError(f"{path}: nested too deeply") from None


def _find_file(named: str | Path | None, environ: Mapping[str, str]) -> Path | None:
    """The file to read. One that was named must exist, the default one may be missing."""
    if named == "":
        raise UsageError("--config is empty", hint="give a file, or leave it out")
    for name, origin in ((named, "--config"), (environ.get("STREW_CONFIG"), "STREW_CONFIG")):
        if name:
            try:
                named_path = expanded(str(name))
            except UsageError as error:
                raise ConfigurationError(f"{origin}: {error.message}", hint=error.hint) from None
            if not named_path.exists():
                raise ConfigurationError(
                    f"{origin}: there is no file {quoted(str(named_path), PATH_CHARS_MAX)}"
                )
            return named_path
    folder = config_folder(environ)
    usual_path = folder / "config.toml" if folder else None
    try:
        return usual_path if usual_path and usual_path.exists() else None
    except PermissionError:
        return None  # this user cannot read the home folder


def _user_folder(environ: Mapping[str, str], variable: str, below_home: str) -> Path | None:
    """The folder for strew below an XDG base folder (XDG Base Directory Specification 0.8).

    Without HOME the user database is not queried: services without HOME are configured like this on
    purpose."""
    base = environ.get(variable, "")
    if base.startswith("/"):  # the specification: relative paths must be ignored
        return Path(base) / "strew"
    home = environ.get("HOME", "")
    return Path(home) / below_home / "strew" if home.startswith("/") else None


def _is_readable_file(path: Path) -> bool:
    try:
        return path.is_file() and os.access(path, os.R_OK)
    except OSError:
        return False
