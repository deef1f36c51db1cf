"""The nodes that run on this machine, and the files that are on its disks already."""

import contextlib
import os
import stat
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

import msgspec

from strew.api.client import Clients, NodeClient
from strew.api.places import Signature, place_proof, signature_of
from strew.api.values import NodeSnapshot
from strew.client import units
from strew.client.datafolders import listening_processes
from strew.client.fleetkey import KEY_FILE, read_key
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import LOCALHOST, NODE_PORT, Address
from strew.errors import StrewError
from strew.fleet import FleetKey, same_text
from strew.settings.settings import Settings
from strew.store.system.folders import folder_of
from strew.store.system.posix import write_whole
from strew.store.system.private import make_private_folder
from strew.store.target.mark import Mark

NODES_MAX = 8
"""Processes that are asked; only machines for tests have more than two."""

DOWNLOADS_MAX = 256
"""Downloads whose place is remembered. Each new one lists them all."""


class OnDisk(NamedTuple):
    """A file that has the published content for as long as it has this signature."""

    path: str
    signature: Signature


def nodes_here(key: FleetKey | None = None) -> list[Address]:
    """The running processes of this machine, the most recently started first, without those that
    are known to have another key."""
    from strew.store.inspection import is_in_use  # takes long to import

    found = []
    for folder, address in listening_processes():
        with contextlib.suppress(StrewError):
            if is_in_use(folder) and (key is None or read_key(folder / KEY_FILE) in (None, key)):
                found.append(address)
    unit = units.UNITS["node"].data
    if os.path.lexists(unit.parent) and not os.access(unit, os.R_OK):  # only root can look into it
        found.append(Address(LOCALHOST, NODE_PORT))
    return list(dict.fromkeys(found))[:NODES_MAX]


async def snapshots(clients: Clients, key: FleetKey) -> list[tuple[NodeClient, NodeSnapshot]]:
    """The nodes of this machine that answer, and their state."""
    found = []
    for client in map(clients.at, nodes_here(key)):
        with contextlib.suppress(StrewError):
            found.append((client, await client.node()))
    return found


async def node_with(clients: Clients, key: FleetKey, artifact: ArtifactId) -> Address | None:
    """A node of this machine that has an artifact or is downloading it; an origin last."""
    holders = [
        (bool(swarm.get("origin")), client.address)
        for client, node in await snapshots(clients, key)
        if (swarm := node.swarms.get(artifact, {})).get("state") in ("seeding", "fetching")
    ]
    return min(holders)[1] if holders else None


async def place_at(
    nodes: Iterable[NodeClient], key: FleetKey, artifact: ArtifactId, path: str
) -> OnDisk | None:
    """Where one of these nodes has a file of an artifact, if this process can read it there. With
    an empty path, where one has installed the artifact."""
    for node in nodes:
        with contextlib.suppress(StrewError, OSError, ValueError):
            place, proof = await node.place(artifact, path, key.read_token(artifact))
            signature = signature_of(os.lstat(place))
            is_proven = same_text(proof, place_proof(key, artifact, path, signature))
            if is_proven and (not path or os.access(place, os.R_OK)):
                return OnDisk(place, signature)
    return None


# --- downloads without a node --------------------------------------------------------------------


def remember_download(settings: Settings, artifact: ArtifactId, target: str) -> None:
    """Let `downloaded_file` find an artifact that was just installed. Failures are ignored."""
    if settings.data is None:
        return
    with contextlib.suppress(OSError, StrewError):
        record = _record_of(settings.data, artifact)
        make_private_folder(record.parent)
        place = (os.fsencode(target), *_identity(target))
        write_whole(record, msgspec.msgpack.encode(place), durable=False)
        for old in sorted(record.parent.iterdir(), key=os.path.getmtime)[:-DOWNLOADS_MAX]:
            old.unlink()


def downloaded_file(settings: Settings, manifest: Manifest, entry_index: int) -> OnDisk | None:
    """A file of an earlier download, if nobody has replaced or changed it since."""
    if settings.data is None:
        return None
    with contextlib.suppress(OSError, ValueError, msgspec.DecodeError):
        record = _record_of(settings.data, manifest.id).read_bytes()
        raw, inode, changed_ns = msgspec.msgpack.decode(record, type=tuple[bytes, int, int])
        root, inside = os.fsdecode(raw), manifest.entries[entry_index].path
        path = os.path.join(root, inside) if manifest.is_tree else root
        status = os.lstat(path)
        if _identity(root) == (inode, changed_ns) and stat.S_ISREG(status.st_mode):
            mark = _mark_of(root, inode, changed_ns)
            if mark is not None and mark.has_file(inside if manifest.is_tree else "", status):
                return OnDisk(path, signature_of(status))
    return None


def _record_of(data: Path, artifact: ArtifactId) -> Path:
    return data / "downloads" / artifact.removeprefix(ARTIFACT_ID_PREFIX)


def _identity(root: str) -> tuple[int, int]:
    """Another version at the same path has a mark too, and may have the same inode and times."""
    status = os.lstat(root)
    return status.st_ino, status.st_ctime_ns


@lru_cache(maxsize=4)
def _mark_of(root: str, _inode: int, _changed_ns: int) -> Mark | None:
    with folder_of(root) as (folder_fd, name):
        return Mark.read(folder_fd, name, name)
