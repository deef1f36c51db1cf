"""The nodes that run on this machine, and the files that they have."""

import contextlib
import os
import socket
from collections.abc import Iterable
from typing import NamedTuple

from strew.api.client.client import NodeClient
from strew.api.formats.places import Signature, signature_of, signature_text
from strew.client.machine import systemd
from strew.client.machine.data_folders import is_local, listening_processes
from strew.content.digest import ArtifactId
from strew.content.reference import LOCALHOST, NODE_PORT, Address
from strew.errors import StrewError
from strew.security.commands.keyring import is_of_another_fleet
from strew.settings.settings import Settings

NODES_MAX = 8
"""Processes that are asked; only machines for tests have more than two."""


class OnDisk(NamedTuple):
    """A file that has the published content for as long as it has this signature."""

    path: str
    signature: Signature


def nodes_here(settings: Settings | None = None) -> list[Address]:
    """The running processes of this machine, the most recently started first, without those that
    are known to be of another fleet than a command with these settings. A shared home folder also
    lists those of other machines."""
    found, own_name = [], socket.gethostname().split(".")[0]
    for folder, address in listening_processes():
        from strew.store.inspection import is_in_use  # takes long to import

        with contextlib.suppress(StrewError):
            is_here = is_local(address) or address.host.split(".")[0] == own_name
            if (
                is_here
                and is_in_use(folder)
                and not (settings and is_of_another_fleet(settings, folder))
            ):
                found.append(address)
    unit = systemd.UNITS["node"].data
    if os.path.lexists(unit.parent) and not os.access(unit, os.R_OK):  # only root can look into it
        found.append(Address(LOCALHOST, NODE_PORT))
    return list(dict.fromkeys(found))[:NODES_MAX]


async def place_at(nodes: Iterable[NodeClient], artifact: ArtifactId, path: str) -> OnDisk | None:
    """Where one of these nodes has a file of an artifact, if this process can read it there. With
    an empty path, where one has installed the artifact."""
    for node in nodes:
        with contextlib.suppress(StrewError, OSError, ValueError):
            place, said = await node.place(artifact, path)
            signature = signature_of(os.lstat(place))
            if said == signature_text(signature) and (not path or os.access(place, os.R_OK)):
                return OnDisk(place, signature)
    return None
