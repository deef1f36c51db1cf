"""Finds the fleet key of a command, and creates the key of `strew serve`.

A process takes the first of these keys, and a command that talks to it the same one:

1. the setting `fleet-key`: a flag, STREW_FLEET_KEY, the credential of a systemd unit, or the
   settings file
2. `fleet.key` in its data folder, which it made, or got for a join token. A node with a join token
   prefers it to a setting that the fleet rejects
3. `fleet.key` in the user's folder of settings, `~/.config/strew`. `strew serve` and commands
   prefer it to the data folder

A command does not see the settings of a process, except for those of the systemd units, which are
in `/etc/strew`, and those that a running node tells it (strew.cli.inputs.own_node).
"""

import os
import secrets
import socket
from contextlib import suppress
from pathlib import Path

from strew.client.machine import systemd
from strew.client.machine.data_folders import (
    default_folders,
    folders_joined_by,
    folders_listening_at,
    is_local,
    is_loopback,
    sudo_hint,
)
from strew.content.reference import Address
from strew.errors import ConfigurationError, DiskError, StrewError
from strew.fleet_key import SECRET_BYTES, FleetKey
from strew.settings.config import Precedence
from strew.settings.settings import Settings
from strew.store.system.posix import write_whole
from strew.store.system.textfile import decode_text

KEY_FILE = "fleet.key"
"""Key file in the data folder of a process that created its key or got it for a join token."""

CONNECT_WITHIN_S = 1.0


def fleet_key(settings: Settings, *towards: Address) -> FleetKey:
    """The key for connections to `towards`, processes of one fleet: the configured one, or that of
    a process on this machine which listens there or joined one. Raises ConfigurationError with a
    hint if there is none."""
    if settings.fleet_key is not None:
        return FleetKey.parse(settings.fleet_key)
    folders = [folder for address in towards for folder in folders_listening_at(address)]
    folders += [folder for address in towards for folder in folders_joined_by(address)]
    folders += [folder for address in towards for folder in _units_joining(address)]
    if settings.profile == "strict":  # other folders must be given explicitly
        folders = [folder for folder in folders if folder in default_folders()]
    if settings.data is not None:
        folders.append(settings.data)
    if any(map(is_local, towards)):  # a process that is starting has not recorded its address
        folders += default_folders()
    for folder in folders:
        key = key_of_process(folder)
        if key is not None:
            return key
    named = ", ".join(map(str, towards))
    if towards and all(map(is_loopback, towards)) and not any(map(listens, towards)):
        raise ConfigurationError(
            f"nothing runs at {named}",
            hint=sudo_hint()
            or "start 'strew serve' first, or give the address of a running process",
        )
    raise ConfigurationError(f"no fleet key found for {named}", hint=_what_to_give())


def key_unless_token(settings: Settings, *towards: Address) -> FleetKey | None:
    """The result of `fleet_key`, or None for a command that has only a token. Raises
    ConfigurationError if it has neither."""
    try:
        return fleet_key(settings, *towards)
    except ConfigurationError:
        if settings.token and settings.fleet_key is None:
            return None
        raise


def _units_joining(address: Address) -> list[Path]:
    """The data folders of the units whose settings join this address, even before their start."""
    folders = []
    for role, unit in systemd.UNITS.items():
        with suppress(StrewError, OSError):
            if systemd.is_set_up(role) and address in systemd.configuration_of(role).settings.join:
                folders.append(unit.data)
    return folders


def key_of_process(folder: Path) -> FleetKey | None:
    """The key of the process with this data folder, as far as this user can read it."""
    path = folder / KEY_FILE
    kept = read_key(path)
    role = systemd.unit_of(folder)
    if role is None:
        return kept
    file = systemd.UNITS[role].settings
    try:
        found = systemd.running_configuration(role) or systemd.configuration_of(role)
    except (StrewError, OSError):  # it cannot be read, or the process does not start with it either
        return kept
    settings, source = found.settings, found.origins["fleet_key"].source
    if settings.fleet_key is None:
        return kept
    given_in = file.with_name(KEY_FILE) if source is Precedence.ENVIRONMENT else file
    is_rejected = kept is not None and settings.join_token is not None and _is_newer(path, given_in)
    return kept if is_rejected else FleetKey.parse(settings.fleet_key)


def _is_newer(one: Path, other: Path) -> bool:
    """Whether a file was put in its place after another one, whatever time it was given."""
    try:
        return one.stat().st_ctime_ns > other.stat().st_ctime_ns
    except OSError:
        return False


def listens(address: Address) -> bool:
    """Whether a process listens at an address of this machine."""
    try:
        socket.create_connection(address, CONNECT_WITHIN_S).close()
    except OSError:
        return False
    return True


def _what_to_give() -> str:
    """A hint where to find a key, or what to give in its place."""
    for path in (folder / KEY_FILE for folder in default_folders()):
        if os.access(path, os.R_OK):
            return f"if it is the key in {path}, use --fleet-key {path}"
    if sudo_hint():
        return sudo_hint()
    return (
        "make a token at the tracker with 'strew token new'; a command takes it from STREW_TOKEN, "
        "and a machine that joins from STREW_JOIN_TOKEN"
    )


def serving_key(settings: Settings) -> FleetKey:
    """The configured key, or the one in the data folder. The first start creates that, or takes the
    one of the fleet that it joins: with another key it would be a fleet of its own.

    Raises ConfigurationError if that is not on this machine; DiskError if the key cannot be saved.
    """
    if settings.fleet_key is not None:
        return FleetKey.parse(settings.fleet_key)
    path = settings.data_folder / KEY_FILE
    key = read_key(path)
    if key is not None:
        return key
    if settings.join:
        return keep_key(path, fleet_key(settings, *settings.join))
    return keep_key(path, FleetKey(secrets.token_bytes(SECRET_BYTES)))


def read_key(path: Path) -> FleetKey | None:
    """Read a key file; None if it does not exist or is not readable by this user."""
    try:
        text = decode_text(path.read_bytes(), path).strip()
    except (FileNotFoundError, PermissionError, NotADirectoryError):
        return None
    except OSError as error:
        raise ConfigurationError(
            f"key file {str(path)!r} cannot be read: {error.strerror}",
            hint="restore it, or choose another",
        ) from None
    try:
        return FleetKey.parse(text)
    except ConfigurationError as error:
        raise ConfigurationError(f"{path}: {error.message}", hint="restore it") from None


def keep_key(path: Path, key: FleetKey) -> FleetKey:
    """Save a key, atomically and readable by its owner only. Returns the key. Raises DiskError."""
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        write_whole(path, f"{key.text}\n".encode())
    except OSError as error:
        raise DiskError(
            f"cannot save the fleet key in {str(path)!r}: {error.strerror}",
            hint="choose a writable folder with --data",
        ) from None
    return key
