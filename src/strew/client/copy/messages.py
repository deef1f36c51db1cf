"""What the sender of a copy and the nodes of its hosts tell each other through the remote shell."""

from typing import Annotated

import msgspec

from strew.client.tickets.ticket import HOSTS_MAX
from strew.content.reference import Address
from strew.protocol.publication import ArtifactText, HostText, Port


class HostAddresses(msgspec.Struct, frozen=True):
    """Where the node of a host listens; the fields of the event `serving`."""

    hosts: Annotated[tuple[HostText, ...], msgspec.Meta(max_length=HOSTS_MAX)]
    port: Port

    @property
    def addresses(self) -> list[Address]:
        return [Address(host, self.port) for host in self.hosts]


class Hashed(msgspec.Struct, frozen=True, tag=True):
    """The source has been read. This is the final artifact of the host's provisional one."""

    artifact: ArtifactText


class Introduction(msgspec.Struct, frozen=True, tag=True):
    """The answer to `cut-off` and to `serving`. `rank` counts the hosts that were cut off before
    this one."""

    nodes: tuple[HostAddresses, ...]
    rank: int = 0
