"""What the sender of a copy and its hosts tell each other through the remote shell."""

import os
from pathlib import Path
from typing import Annotated, Final

import msgspec

from strew.client.copy.source import Source
from strew.client.tickets.ticket import HOSTS_MAX
from strew.content.reference import Address
from strew.content.selection import EVERYTHING, Selection
from strew.protocol.publication import HostText, Port
from strew.store.merge.rules import MERGING, MergeRules
from strew.store.system.textfile import expanded

ORDER_BYTES_MAX: Final = 64 << 10

REVISION: Final = 3
"""The revision of `Order`, as the event `ready` tells it. A host ignores the fields that it does
not know, so a field that changes what a host does needs a new revision. The event of revision 1 has
only `merges`, and that of revision 0 has neither."""


class Order(msgspec.Struct, frozen=True):
    """What a host is to do; one line of JSON. Secret."""

    ticket: str
    folder: bytes
    replace: bool = False
    port: int = 0
    """The port that the user has opened in the firewalls; 0 for any."""
    selection: Selection = EVERYTHING
    """The patterns that the sharer has applied."""
    source: Source | None = None
    """What identifies the source on a host; None if the source is no path."""
    rules: MergeRules = MERGING
    has_tunnel: bool = False
    """Whether the sender answers the events of strew.client.copy.joining. It sends nothing more to
    a host that sends none of them: an older one would take that for the end."""
    is_exact: bool = False
    """Whether `folder` is the path of the copy itself (-T)."""
    keeps_owners: bool = False
    is_sudo: bool = False
    """Whether the sender has started strew by sudo."""

    def path(self) -> Path:
        """`folder` on this host. Raises UsageError if it begins with an unknown name."""
        text = os.fsdecode(self.folder)
        if self.is_sudo and text.partition("/")[0] == "~":  # as with rsync, that of the login
            text = f"~{os.environ.get('SUDO_USER', '')}{text[1:]}"
        path = expanded(text)
        return (path.resolve() if path.name in ("", "..") else path).absolute()


class HostAddresses(msgspec.Struct, frozen=True):
    """Where the node of a host listens; the fields of the event `serving`."""

    hosts: Annotated[tuple[HostText, ...], msgspec.Meta(max_length=HOSTS_MAX)]
    port: Port

    @property
    def addresses(self) -> list[Address]:
        return [Address(host, self.port) for host in self.hosts]


class Introduction(msgspec.Struct, frozen=True):
    """The answer to `cut-off` and to `serving`. `rank` counts the hosts that were cut off before
    this one."""

    nodes: tuple[HostAddresses, ...]
    rank: int = 0
