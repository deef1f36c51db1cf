"""Finds the data folder of the process that listens at a local address, for its certificate.

A process that listens writes its address and those it joined to the file `addresses` in its data
folder, one per line. Folders at other than default paths are found through links named after the
port, in the folder `elsewhere` beside the default ones.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from strew.client.machine import systemd
from strew.content.reference import LOCALHOST, Address, parse_address
from strew.errors import UsageError
from strew.protocol import addresses
from strew.settings.config import default_data_folder
from strew.settings.settings import Settings
from strew.store.system.posix import write_whole

ADDRESSES_FILE = "addresses"
ADDRESSES_BYTES_MAX = 8192
"""The longest file `addresses`. It has room for a process's own address and 16 that it joined, with
names of 253 characters."""

IMAGES_FILE = "serves-images"
"""An empty file, while the last process in a data folder had the mirror of images."""

ELSEWHERE = "elsewhere"

CONNECT_WITHIN_S = 1.0

ALL_INTERFACES = ("0.0.0.0", "::")


class _Known(NamedTuple):
    """Content of a data folder's `addresses` file."""

    started_s: float
    folder: Path
    listen_address: Address
    joined: tuple[Address, ...]


def record_address(settings: Settings, address: Address) -> None:
    """Let commands on this machine find the data folder of the process that listens at `address`.
    Failures are ignored: commands then need a token."""
    folder = settings.data_folder.absolute()
    lines = "".join(f"{line}\n" for line in (address, *settings.join))
    with suppress(OSError):
        write_whole(folder / ADDRESSES_FILE, lines.encode(), durable=False)
        if "oci" in settings.mirror:
            write_whole(folder / IMAGES_FILE, b"", durable=False)
        else:
            (folder / IMAGES_FILE).unlink(missing_ok=True)
    links = _links()
    if folder in default_folders() or links is None:
        return
    with suppress(OSError):
        links.mkdir(mode=0o700, parents=True, exist_ok=True)
        for link in links.iterdir():
            if not link.exists():  # the folder is gone
                link.unlink(missing_ok=True)
        new = links / f"new-{os.getpid()}"
        new.symlink_to(folder)
        new.replace(links / str(address.port))


def own_folders() -> tuple[Path, ...]:
    """This user's default data folders, of `strew serve` and of `strew node`."""
    own = (default_data_folder(os.environ, role) for role in ("serve", "node"))
    return tuple(folder for folder in own if folder is not None)


def default_folders() -> tuple[Path, ...]:
    """Default data folders: those of this user, then those of the systemd units."""
    return (*own_folders(), *(unit.data for unit in systemd.UNITS.values()))


def sudo_hint() -> str:
    """A hint to use sudo, if a systemd unit has a data folder that this user cannot read."""
    if os.geteuid() != 0:
        for role, unit in systemd.UNITS.items():
            if os.path.lexists(unit.data.parent):
                return f"only root can read the certificate of strew-{role}.service: use sudo"
    return ""


def folders_listening_at(address: Address) -> list[Path]:
    """Data folders whose process listens at `address`, the most recently started first."""
    if not is_local(address):
        return []
    known = [process for process in _known() if _reaches(process.listen_address, address)]
    return [process.folder for process in sorted(known, reverse=True)]


def listen_address(address: Address) -> Address:
    """The configured listen address of the process that answers at `address`; `address` itself if
    unknown."""
    known = (
        [process for process in _known() if _reaches(process.listen_address, address)]
        if is_local(address)
        else []
    )
    return max(known).listen_address if known else address


def listening_processes() -> list[tuple[Path, Address]]:
    """All data folders with the address at which their process, if it still runs, is reached from
    this machine; the most recently started first."""
    known = sorted(_known(), reverse=True)
    return [(process.folder, from_this_machine(process.listen_address)) for process in known]


def from_this_machine(listen: Address) -> Address:
    """Where a process that listens at this address is reached from its own machine."""
    loopback = {"0.0.0.0": LOCALHOST, "localhost": LOCALHOST, "::": "::1"}
    return Address(loopback.get(listen.host, listen.host), listen.port)


def folders_joined_by(address: Address) -> list[Path]:
    """Data folders whose process joined a fleet through `address`, the most recent first."""
    known = [process for process in _known() if address in process.joined]
    return [process.folder for process in sorted(known, reverse=True)]


def is_loopback(address: Address) -> bool:
    """Whether only this machine can reach an address that the user gave, which may be a name."""
    return address.host == "localhost" or addresses.is_loopback(address.host)


def is_local(address: Address) -> bool:
    """Whether the address belongs to this machine. Host names are not looked up."""
    if is_loopback(address) or address.host in ALL_INTERFACES:
        return True
    if addresses.parse_ip(address.host) is None:
        return False
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address.host, 0))  # fails for addresses of other machines
    except OSError:
        return False
    return True


def listens(address: Address) -> bool:
    """Whether a process listens at an address of this machine."""
    try:
        socket.create_connection(address, CONNECT_WITHIN_S).close()
    except OSError:
        return False
    return True


def _known() -> Iterator[_Known]:
    links = _links()
    places = list(default_folders())
    if links is not None:
        with suppress(OSError):
            places += [link.readlink() for link in links.iterdir()]
    for folder in dict.fromkeys(places):
        path = folder / ADDRESSES_FILE
        with suppress(OSError, UsageError):
            with path.open("rb") as file:
                lines = file.read(ADDRESSES_BYTES_MAX).decode("ascii", "replace").splitlines()
            listen_address, *joined = map(parse_address, lines or [""])
            yield _Known(path.stat().st_mtime, folder, listen_address, tuple(joined))


def _reaches(listen_address: Address, target: Address) -> bool:
    """Whether a process that listens at one address of this machine is reached at the other."""
    return listen_address.port == target.port and (
        listen_address.host == target.host
        or listen_address.host in ALL_INTERFACES
        or target.host in (*ALL_INTERFACES, "localhost")
        or listen_address.host == "localhost"
    )


def _links() -> Path | None:
    folder = default_data_folder(os.environ, "serve")
    return folder.parent / ELSEWHERE if folder is not None else None
