"""The TLS of a command: what it verifies others with, and its certificate in a locked fleet.

That is the certificate of a process on this machine, if the command can read its data folder.
Otherwise the tracker issues one for the command's token.
"""

from __future__ import annotations

import math
import os
from contextlib import suppress
from functools import partial
from pathlib import Path

import aiohttp

from strew import clocks
from strew.agent.trust.profile import hand_made_for
from strew.api.client.client import FleetTls, HandMadeTls, NodeClient
from strew.api.client.failover import FailoverClient, TrackerChoice
from strew.api.client.negotiating import Negotiator
from strew.client.machine.data_folders import (
    folders_joined_by,
    folders_listening_at,
    is_local,
    listening_processes,
)
from strew.client.machine.key_lookup import KEY_FILE, read_key
from strew.content.reference import Address
from strew.errors import ConfigurationError, NotFoundError, UnavailableError
from strew.fleet_key import FleetKey
from strew.net.sockets.paths import small_socket
from strew.security.access.tokens import id_of, pin_of
from strew.security.certificates.files import write_private
from strew.security.certificates.identity import Certified
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.own import has_enrolled
from strew.security.certificates.pem import TlsBytes, TlsFiles
from strew.security.certificates.refusals import lacks_certificate
from strew.security.fleet_state import state_in
from strew.security.trust.anchors import EVERY_NAME, PublicKey
from strew.settings.settings import Settings
from strew.tasks import in_thread

ID_FILE = "node.id"
"""The file with a node's id. It is repeated from strew.agent.data_folder, which takes long to
import."""

REUSED_S = 30.0
"""How long commands use the certificate of a token without asking for a new one. It must be less
than the time for which a replaced authority counts (strew.agent.trust.keeper.OVERLAP_S)."""

KEPT_S = 86_400.0
"""How long commands use the certificate of a token while no tracker answers. It lasts a week, or as
long as the token."""


def tls_for(
    settings: Settings,
    key: FleetKey | None,
    token: str,
    *addresses: Address,
    are_trackers: bool = True,
) -> FleetTls | None:
    """How a command connects to the fleet at these addresses. None if it has nothing to verify a
    server with. Unless they `are_trackers`, the pin of the token holds only for those of --at, as
    a node may not have enrolled. Raises ConfigurationError if hand-made certificates are not
    valid."""
    if (hand_made := hand_made_for(settings)) is not None:
        return HandMadeTls(hand_made.keyring)
    keyring = keyring_for(settings, key, token, *addresses)
    checked = [address for address in addresses if not is_local(address)]
    pinned = [address for address in checked if are_trackers or address in settings.at]
    return (
        Negotiator(keyring, addresses, checked, pinned)
        if key is not None or keyring.pin or keyring.holder
        else None
    )


def keyring_for(
    settings: Settings, key: FleetKey | None, token: str, *addresses: Address
) -> Keyring:
    """The keyring of a command. A command that has once met the lock takes no derived certificate
    any more."""
    is_locked, pin = settings.profile == "strict", pin_of(token)
    folder = _enrolled_folder(settings, key, addresses) if key is not None or is_locked else None
    if folder is not None:
        state = "locked" if is_locked else state_in(folder)
        own = partial(_of_machine, folder)
        holder = Certified((folder / ID_FILE).read_text().strip())
        return Keyring(
            key,
            "locked" if state == "locked" else "encrypted",
            pin=b"" if state == "locked" else pin,
            holder=holder,
            certify=own,
            recheck=partial(_of_machine, folder, asks=True),
        )
    if is_locked and not pin and settings.tls_cert is None:
        raise lacks_certificate()
    if not pin or settings.data is None:
        return Keyring(key, "locked" if is_locked else "encrypted", pin=pin)
    is_locked = is_locked or _file_of(settings.data, token).exists()
    return Keyring(
        key,
        "locked" if is_locked else "encrypted",
        pin=pin,
        holder=Certified(id_of(token)),
        certify=partial(_of_token, settings.data, token, addresses) if key is not None else None,
        recheck=partial(_of_token, settings.data, token, addresses, reused_s=0.0),
    )


def publishers_here(key: FleetKey) -> list[PublicKey]:
    """The keys that the locked processes of this fleet on this machine trust for every name. A
    fleet that has started locked signs with no other key that a command could know."""
    from strew.security.key_files import PUBLISHER_FILE, read_signing_key
    from strew.security.trust_file import TrustFile

    keys: list[PublicKey] = []
    for folder, _ in listening_processes():
        with suppress(ConfigurationError):  # a damaged folder, perhaps of another fleet
            if read_key(folder / KEY_FILE) == key and state_in(folder) == "locked":
                policy, own = TrustFile(folder).read(), folder / PUBLISHER_FILE
                found = [each.key for each in policy.anchors if each.pattern == EVERY_NAME]
                found += [read_signing_key(own).public] if own.exists() else []
                keys += [each for each in found if each.id not in policy.revoked]
    return keys


def _enrolled_folder(
    settings: Settings, key: FleetKey | None, addresses: tuple[Address, ...]
) -> Path | None:
    """The data folder of a process of this fleet that has a certificate."""
    named = [folder for address in addresses for folder in folders_listening_at(address)[:1]]
    named += [folder for address in addresses for folder in folders_joined_by(address)]
    named += [settings.data] if settings.data is not None else []
    for folder in (*named, *(folder for folder, _ in listening_processes())):
        with suppress(ConfigurationError):
            if has_enrolled(folder) and os.access(folder / ID_FILE, os.R_OK):
                kept = read_key(folder / KEY_FILE)
                if folder in named if None in (kept, key) else kept == key:
                    return folder
    return None


async def _of_machine(folder: Path, address: Address, *, asks: bool = False) -> TlsBytes | None:
    """The certificate of a process on this machine. If the file has none that is valid, because
    the disk is full or the process is stopped, or if it `asks`, the tracker renews it for this
    command. Saving it is left to the process. Raises DeniedError if the machine was evicted."""
    from strew.security.certificates.holding import HeldCertificate  # slow to load

    holding = HeldCertificate(folder)
    if holding.has_key and (asks or not holding.is_valid()):
        from strew.api.client.enrolling import renew, without_certificate

        with suppress(NotFoundError):  # a node, which tells itself what is wrong with the file
            async with without_certificate(address) as client:
                await renew(client, holding)
    return holding.pem


def _file_of(data: Path, token: str) -> Path:
    """The file for the certificate of a token. It has the key, its certificate and the authority,
    so that they are replaced together."""
    from strew.client.machine.state_folder import state_folder

    return (state_folder(data) or data) / "certificates" / f"{id_of(token)}.pem"


async def _of_token(
    data: Path,
    token: str,
    trackers: tuple[Address, ...],
    address: Address,
    reused_s: float = REUSED_S,
) -> TlsFiles:
    """The certificate for a token, which the process at `address` wants. Raises StrewError."""
    from strew.security.certificates.authority import new_key, request_of

    path, age_s = _file_of(data, token), math.inf
    with suppress(OSError):
        age_s = clocks.unix_s() - path.stat().st_mtime
    if 0 <= age_s < reused_s:
        return TlsFiles(path, path, path)
    keyring, key = Keyring(None, "locked", pin=pin_of(token)), new_key()
    asked = sorted(trackers or (address,), key=lambda tracker: tracker != address)
    connector = aiohttp.TCPConnector(socket_factory=small_socket)
    async with aiohttp.ClientSession(connector=connector) as session:
        tls = Negotiator(keyring, asked, asked)
        clients = [NodeClient(session, tracker, None, token, tls=tls) for tracker in asked]
        try:
            certificate = await _issued_by_any(clients, request_of(key))
        except (UnavailableError, NotFoundError):
            if 0 <= age_s < KEPT_S:
                return TlsFiles(path, path, path)
            raise
    await in_thread(write_private, path, key + certificate + keyring.authority.encode())
    return TlsFiles(path, path, path)


async def _issued_by_any(clients: list[NodeClient], request: bytes) -> bytes:
    """The certificate from the first of these trackers that answers and has the authority. Raises
    NotFoundError if only trackers without it answer, and any other StrewError."""
    if len(clients) == 1:
        return await clients[0].user_certificate(request)
    trackers = TrackerChoice(clients)
    try:
        return await FailoverClient(trackers).user_certificate(request)
    except NotFoundError:
        others = [client for client in clients if client is not trackers.present]
        with suppress(UnavailableError):
            return await _issued_by_any(others, request)
        raise
