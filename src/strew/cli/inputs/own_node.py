"""Gives a command the settings of the node that its user has started by hand on this machine.

As with a service (strew.cli.inputs.packaged), they fill in what flags, variables and the file leave
open. A command that names another fleet takes nothing. Neither does one that changes a fleet: the
user must say which one is meant.
"""

from dataclasses import replace

from strew.cli.inputs.flags import FlagGroup, of_known_format, own_configuration
from strew.cli.inputs.packaged import (
    CERTIFICATE_KEYS,
    CLIENT_KEYS,
    completed,
    for_clients,
    with_unit,
)
from strew.client.machine import systemd
from strew.client.machine.data_folders import listening_processes, listens
from strew.security.commands.keyring import authorities_in, is_of_another_fleet
from strew.settings.config import Configuration, Origin, Precedence, Role
from strew.settings.keys import KEYS

_NAME = "the running node"


def configuration_beside_node(
    role: Role, *groups: FlagGroup, reference: str | None = None, transfers: bool = False
) -> Configuration:
    """Like strew.cli.inputs.flags.configuration, but without a service it takes the settings of a
    running node. A client talks to that node's trackers, unless it names a tracker, its `reference`
    is a link, or a process listens at the default address."""
    own, is_client = own_configuration(role, *groups), role == "client"
    found = of_known_format(with_unit(own, role, transfers=transfers))
    if found is not own or own.is_file_named or "://" in (reference or "").removeprefix("oci://"):
        return found
    if is_client and _is_given(own, "at"):
        return own
    nodes = _running_nodes(own, is_client=is_client)
    if not nodes or not all(_is_same_fleet(nodes[0], node) for node in nodes[1:]):
        return own
    node = nodes[0]
    if not is_client:
        return completed(own, node, KEYS, _NAME)
    if any(map(listens, own.settings.at)):
        return own
    has_certificate = transfers or own.settings.tls_cert or own.settings.tls_key
    keys = CLIENT_KEYS if has_certificate else CLIENT_KEYS | CERTIFICATE_KEYS
    return completed(own, replace(node, settings=for_clients(node, "node")), keys, _NAME)


def _is_same_fleet(one: Configuration, other: Configuration) -> bool:
    """Whether two nodes have the same authority."""
    first, second = (
        node.settings.tls_ca
        or [each.public_key() for each in authorities_in(node.settings.data_folder)[:1]]
        for node in (one, other)
    )
    return first == second


def _running_nodes(own: Configuration, *, is_client: bool) -> list[Configuration]:
    """The nodes that fit the settings which the command was given; the latest start first."""
    if not is_client and _is_given(own, "data"):
        folders = [own.settings.data_folder]
    else:
        folders = [folder for folder, _ in listening_processes()]
    folders = [folder for folder in folders if systemd.unit_of(folder) is None]
    if not folders:
        return []
    from strew.client.machine.running_node import running_node  # most machines have no such node

    default = dict.fromkeys(own.origins, Origin(Precedence.DEFAULT, _NAME))
    nodes = filter(None, map(running_node, folders))
    return [replace(node, origins=default) for node in nodes if _fits(own, node, is_client)]


def _fits(own: Configuration, node: Configuration, is_client: bool) -> bool:
    """Whether a command names no other fleet, tracker or port than that of a node."""
    mine, its = own.settings, node.settings
    if (mine.fleet_key or mine.token) and is_of_another_fleet(mine, its.data_folder):
        return False
    if is_client:
        return True
    if _is_given(own, "listen") and mine.listen.port != its.listen.port:
        return False
    return not mine.join or not set(mine.join).isdisjoint(its.join)


def _is_given(found: Configuration, field: str) -> bool:
    return found.origins[field].source is not Precedence.DEFAULT
