"""Gives a command on a packaged machine the settings and folders of that machine's service.

The service is the systemd unit that is set up here (strew.client.machine.systemd). Its settings
fill in what flags, variables and the user's file leave open:

- A command about the node itself, such as `config show`, `doctor`, `gc` or `key`, takes all of
  them. If both units are set up, it means the node.
- A command that talks to the fleet takes those of CLIENT_KEYS, and the address at which the service
  finds its tracker. If both units are set up, it talks to `serve`.

While the service runs, its file may have a mistake, or a change that waits for a restart. Commands
that talk to the fleet, and `key`, therefore take the settings with which it runs.

A command that names another process takes nothing: by a file of settings, a data folder, an address
or the key of another fleet. Neither does one of a user whose own node or `serve` is running. One
that names the tracker of the node takes only the node's fleet key.
"""

import os
import secrets
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Any

from msgspec import structs

from strew.cli.terminal.printer import Printer
from strew.client.machine import systemd
from strew.client.machine.data_folders import from_this_machine, own_folders
from strew.errors import ConfigurationError, StrewError
from strew.security.fleet_key import FleetKey
from strew.security.trust.anchors import Anchor, PublicKey
from strew.settings.config import Configuration, Origin, Precedence, Role
from strew.settings.keys import SETTINGS
from strew.settings.settings import Settings

CLIENT_KEYS = frozenset(
    {
        *("at", "fleet-key", "tls-ca", "trust", "keep-free"),
        *("zone", "rate-up", "rate-down", "site-rate", "background"),
    }
)
"""Settings that describe the fleet or the machine. Others, such as `listen`, `data` and `follow`,
belong to one process."""

CERTIFICATE_KEYS = frozenset({"tls-cert", "tls-key"})
"""A command that transfers chunks is a peer, and with these it would take the service's place."""


def with_unit(
    own: Configuration, role: Role, *, transfers: bool = False, as_running: bool = False
) -> Configuration:
    """Complete the settings of a command with those of the service that it means, if there is one.
    `transfers`: the command sends or receives chunks itself. `as_running`: like a client, it takes
    the settings with which the service runs. Raises ConfigurationError if it needs the service's
    file, and that is wrong."""
    unit = _unit_meant(own, role)
    if unit is None:
        return _with_key_of_node(own) if role == "client" else own
    if _is_unreadable(unit):
        return own
    try:
        service = _as_running(unit) if as_running or role == "client" else None
        service = service or systemd.configuration_of(unit)
    except ConfigurationError:
        if _is_given(own, "data"):  # a mistake in the file must not prevent a revocation
            return own
        raise
    keys = {setting.key for setting in SETTINGS.values()}
    if role == "client":
        keys = set(CLIENT_KEYS if transfers else CLIENT_KEYS | CERTIFICATE_KEYS)
        service = replace(service, settings=for_clients(service, unit))
    return completed(own, service, keys, f"strew-{unit}.service")


def _with_key_of_node(own: Configuration) -> Configuration:
    """Give a command the fleet key of the node's service, if both have the same tracker."""
    node = _in_force("node") if systemd.is_set_up("node") else None
    if node is None or set(node.settings.join).isdisjoint(own.settings.at):
        return own
    found = completed(own, node, {"fleet-key"}, "strew-node.service")
    return own if found.settings == own.settings else replace(found, file=own.file)


def _in_force(unit: Role) -> Configuration | None:
    """The settings with which a service runs or would start; None if they cannot be read."""
    try:
        return systemd.running_configuration(unit) or systemd.configuration_of(unit)
    except (StrewError, OSError):
        return None


def completed(
    own: Configuration, service: Configuration, keys: Collection[str], name: str
) -> Configuration:
    """Take those of the `keys` from the process `name` that a command's settings leave open."""
    values: dict[str, Any] = {}
    origins = dict(own.origins)
    for field, setting in SETTINGS.items():
        value = getattr(service.settings, field)
        is_open = own.origins[field].source is Precedence.DEFAULT
        if setting.key in keys and is_open and value != getattr(own.settings, field):
            values[field] = value
            origins[field] = service.origins[field]
            if origins[field].source is Precedence.DEFAULT:
                origins[field] = Origin(Precedence.DEFAULT, name)
    return Configuration(
        structs.replace(own.settings, **values),
        origins,
        own.file or service.file,
        own.is_file_named,
    )


def _as_running(unit: Role) -> Configuration | None:
    """The settings with which a service runs, if it does. Warns on stderr if its file is wrong."""
    running = systemd.running_configuration(unit)
    if running is not None:
        try:
            systemd.configuration_of(unit)
        except ConfigurationError as error:
            Printer().warn(
                f"{error.message}; strew-{unit}.service runs with its earlier settings, and would "
                "not start again"
            )
    return running


def unreadable_unit(found: Configuration) -> str:
    """A sentence for a user who cannot read the settings of the service that a command about the
    node means; empty if there is no such problem."""
    unit = _unit_meant(found, "node")
    if unit is None or not _is_unreadable(unit):
        return ""
    return f"only root can read the settings of strew-{unit}.service: use sudo"


def _is_unreadable(unit: Role) -> bool:
    file = systemd.UNITS[unit].settings
    return os.path.lexists(file) and not os.access(file, os.R_OK)


def unit_file() -> Path | None:
    """The settings file of this machine's service, that of the node first; None if there is none
    that this user can read."""
    unit = _first_set_up("node")
    return None if unit is None or _is_unreadable(unit) else systemd.UNITS[unit].settings


def _first_set_up(role: Role) -> Role | None:
    """The unit that a command means if it names nothing."""
    order: tuple[Role, ...] = ("serve", "node") if role == "client" else ("node", "serve")
    unit = next(filter(systemd.is_set_up, order), None)
    return None if unit is None or _runs_own_process() else unit


def _unit_meant(own: Configuration, role: Role) -> Role | None:
    """The unit whose settings a command is to take."""
    of_file = next(
        (unit for unit, paths in systemd.UNITS.items() if paths.settings == own.file), None
    )
    if of_file is not None:
        return of_file
    if own.is_file_named:
        return None
    if role == "client" and _is_given(own, "at"):
        return None
    if _is_given(own, "data"):
        of_folder = systemd.unit_of(own.settings.data_folder)
        if of_folder is not None or role != "client":
            return of_folder
    unit = _first_set_up(role)
    if unit is not None and role == "client" and _has_other_key(own.settings, unit):
        return None
    return unit


def _is_given(found: Configuration, field: str) -> bool:
    return found.origins[field].source is not Precedence.DEFAULT


def _runs_own_process() -> bool:
    """Whether a process uses one of this user's default data folders."""
    from strew.store.inspection import is_in_use  # takes long to import

    return any(map(is_in_use, own_folders()))


def _has_other_key(settings: Settings, unit: Role) -> bool:
    """Whether a command was given a fleet key that is not known to be the service's."""
    if settings.fleet_key is None:
        return False
    service = _in_force(unit)
    if service is not None and service.settings.fleet_key == settings.fleet_key:
        return False
    from strew.security.trust.keys import member_key  # takes long to import

    signer = member_key(FleetKey.parse(settings.fleet_key)).public
    return signer != _fleet_signer(systemd.UNITS[unit].data)


def _fleet_signer(folder: Path) -> PublicKey | None:
    """The signing key of the fleet key that counts for the process in a data folder."""
    from strew.security.certificates.authority import signer_in
    from strew.security.commands.keyring import authorities_in  # these take long to import

    return next(map(signer_in, authorities_in(folder)), None)


def for_clients(service: Configuration, unit: Role) -> Settings:
    """The service's settings, with the address of its tracker and all keys that it trusts."""
    settings = service.settings
    at = settings.at
    if not _is_given(service, "at"):
        joins = unit == "node" and settings.join
        at = settings.join if joins else (from_this_machine(settings.listen),)
    return structs.replace(settings, at=at, trust=trusted_by(settings))


def trusted_by(settings: Settings) -> tuple[Anchor, ...]:
    """The keys that a process trusts by its settings and its data folder."""
    from strew.security.key_files import own_public_key  # these take long to import
    from strew.security.trust.keys import SigningKey
    from strew.security.trust_file import TrustFile

    folder = settings.data_folder
    if not os.access(folder, os.R_OK):
        return settings.trust
    policy = TrustFile(folder).read()
    anchors = [*settings.trust, *policy.anchors]
    if not anchors:
        return ()  # commands find the other keys by themselves
    if policy.is_inherited and not settings.trust and (signer := _fleet_signer(folder)):
        anchors.append(Anchor(signer))
    if (own := own_public_key(folder, settings.sign_with)) is not None:
        anchors.append(Anchor(own))
    valid = tuple(anchor for anchor in anchors if anchor.key.id not in policy.revoked)
    # without any key the default ones would be trusted, so it is one that has signed nothing
    return valid or (Anchor(SigningKey(secrets.token_bytes(32)).public),)
