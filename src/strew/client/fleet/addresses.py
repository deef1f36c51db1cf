"""How machines are named to people: by host name, and by the address that other machines use."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

import msgspec

from strew.api.formats.values import NodeReport, SwarmNode
from strew.client.machine import data_folders
from strew.client.output.text import one_line
from strew.content.reference import Address
from strew.net.sockets.hosts import first_host
from strew.protocol.addresses import is_loopback
from strew.telemetry.view import MachineRow

Node = TypeVar("Node", NodeReport, SwarmNode)

ID_CHARS_MIN = 8
"""The shortest beginning of a peer id that names a machine; `strew status` shows 12 digits."""


def name_of(machine: NodeReport | SwarmNode | MachineRow) -> str:
    """The host name; empty if it is not known."""
    if isinstance(machine, NodeReport):
        return machine.machine.name if machine.machine is not None else ""
    return machine.name


def address_of(machine: NodeReport | SwarmNode | MachineRow) -> str:
    """HOST:PORT."""
    return str(Address(machine.host, machine.port))


def label_of(machine: NodeReport | SwarmNode | MachineRow) -> str:
    """The host name, if it is known, and the address."""
    name, address = one_line(name_of(machine)), one_line(address_of(machine))
    return f"{name} ({address})" if name else address


def is_called(node: NodeReport, text: str) -> bool:
    """Whether a text is a machine's host name, address or peer id, as `strew status` shows them."""
    text = text.lower()
    is_id = len(text) >= ID_CHARS_MIN and node.id.startswith(text)
    return is_id or text in filter(None, (name_of(node).lower(), node.host, address_of(node)))


def with_addresses(
    nodes: Sequence[Node], tracker: Address, away: Sequence[NodeReport] = ()
) -> list[Node]:
    """The nodes, without loopback addresses in a fleet of several machines, some of which may be
    `away`.

    A tracker knows the nodes of its own machine by a loopback address. Other machines reach them
    where they reach the `tracker`."""
    known = [node.host for node in nodes] + [node.host for node in away]
    if all(map(is_loopback, known)):
        return list(nodes)
    host = _own_host(tracker) if data_folders.is_loopback(tracker) else tracker.host
    return [
        msgspec.structs.replace(node, host=host) if is_loopback(node.host) else node
        for node in nodes
    ]


def _own_host(tracker: Address) -> str:
    host = first_host(Address("::" if ":" in tracker.host else "0.0.0.0", tracker.port), ())
    return first_host(Address("::", tracker.port), ()) if is_loopback(host) else host
