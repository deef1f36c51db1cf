"""The credential of a command. `keyring_for` takes the first of these that is there:

1. Hand-made certificates. A token is shown beside them.
2. A token. It is never replaced by anything else, so its scope and its revocation always hold.
3. The operator's fleet key, from which the command makes a certificate in memory.
4. The certificate of a process on this machine whose data folder the command can read.

If the fleet does not know 3 or 4, the next is tried. No certificate is shown to a process that its
authority does not verify, so a process of another fleet on this machine does no harm.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import aiohttp

from strew import clocks
from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.api.client.failover import FailoverClient, TrackerChoice, no_issuer
from strew.api.client.negotiating import Negotiator, Unverified, named_with
from strew.client.loading import without_collection
from strew.client.machine.data_folders import (
    default_folders,
    folders_joined_by,
    folders_listening_at,
    is_local,
    is_loopback,
    listening_processes,
    listens,
    sudo_hint,
)
from strew.client.output.warning import WARN
from strew.content.reference import Address
from strew.errors import ConfigurationError, DeniedError, NotFoundError, UnavailableError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.sockets.paths import small_socket
from strew.security.access.tokens import id_of, pin_of
from strew.security.certificates.identity import USER_DIGITS, Certified
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.own import files_in, has_enrolled
from strew.security.certificates.pem import TlsBytes, TlsFiles
from strew.security.fleet_key import FleetKey
from strew.settings.settings import Settings
from strew.tasks import in_thread

if TYPE_CHECKING:
    from cryptography import x509

    from strew.security.trust.anchors import PublicKey

REUSED_S = 5.0
"""How long commands use the certificate of a token without asking for a new one. It must be less
than the time for which a replaced authority counts (strew.security.members.keeper.OVERLAP_S)."""

KEPT_S = 86_400.0
"""How long commands use the certificate of a token while no tracker answers. It lasts a week, or as
long as the token."""

ADMIN_FILE = "admin.token"
"""Repeated from strew.security.vault, which takes long to import."""

MAKE_TOKEN = "make a token at the tracker with 'strew token new', and give it in STREW_TOKEN"

_Source = FleetKey | Path
"""Where a certificate comes from: a key, or the data folder of a process."""

_accepted: BoundedMap[tuple[object, ...], _Source] = BoundedMap(64)
"""By key and addresses: the source that has taken the place of the first one in this process."""

_log = Logger(__name__)


def tls_for(settings: Settings, *addresses: Address) -> Negotiator:
    """How a command connects to the fleet at these addresses. Raises as `keyring_for`."""
    keyring = keyring_for(settings, *addresses)
    is_checked = bool(settings.token) or settings.fleet_key is None  # the key makes any certificate
    checked = [address for address in addresses if is_checked and not is_local(address)]
    return Negotiator(keyring, addresses, checked)


def keyring_for(settings: Settings, *addresses: Address) -> Keyring:
    """The keyring of a command for the fleet at these addresses. It may get its certificate only in
    `Keyring.certify`. Raises ConfigurationError if there is no credential, or if hand-made
    certificates are not valid."""
    if is_hand_made(settings):
        from strew.security.members.hand_made import HandMade  # slow to load

        return HandMade.from_settings(settings).keyring
    if settings.token:
        return _of_token(settings, settings.token, addresses)
    if not (sources := _sources(settings, addresses)):
        raise _no_credential(addresses)
    choice = _Choice(settings, addresses, sources)
    return Keyring(certify=choice.certificate, recheck=choice.recheck, fall_back=choice.next)


def is_hand_made(settings: Settings) -> bool:
    """Whether the settings name a hand-made certificate, or a part of one."""
    return any((settings.tls_ca, settings.tls_cert, settings.tls_key))


def _no_credential(addresses: tuple[Address, ...]) -> ConfigurationError:
    named = ", ".join(map(str, addresses))
    if all(map(is_loopback, addresses)) and not any(map(listens, addresses)):
        hint = "start 'strew serve' first, or give the address of a running process"
        return ConfigurationError(f"nothing runs at {named}", hint=sudo_hint() or hint)
    return ConfigurationError(f"a token is needed for {named}", hint=sudo_hint() or MAKE_TOKEN)


# --- a key, or a process on this machine ---------------------------------------------------------


def _key_of(settings: Settings) -> FleetKey | None:
    return FleetKey.parse(settings.fleet_key) if settings.fleet_key is not None else None


def _named_folders(settings: Settings, addresses: tuple[Address, ...]) -> list[Path]:
    """The data folders of the processes that listen at these addresses or have joined them."""
    folders = [folder for address in addresses for folder in folders_listening_at(address)]
    folders += [folder for address in addresses for folder in folders_joined_by(address)]
    return folders + ([settings.data] if settings.data is not None else [])


def _sources(settings: Settings, addresses: tuple[Address, ...]) -> list[_Source]:
    """Where a command without a token may get a certificate, the most likely source first."""
    key, named = _key_of(settings), _named_folders(settings, addresses)
    others = []
    if key is not None or any(map(is_local, addresses)):
        others = [*default_folders(), *(folder for folder, _ in listening_processes())]
    folders = [each for each in dict.fromkeys((*named, *others)) if _has_certificate(each)]
    sources: list[_Source] = list(folders)
    if key is not None:
        # a fleet that has a key is not reached with another key
        folders = [each for each in folders if signer_of_folder(each) is None]
        is_ended = any(_pin_of(key) in _pins(each) for each in folders if each in named)
        sources = [*folders, key] if is_ended else [key, *folders]
    accepted = _accepted.get((key, addresses))
    return sorted(sources, key=lambda source: source != accepted)


def _has_certificate(folder: Path) -> bool:
    return has_enrolled(folder) and os.access(files_in(folder).key, os.R_OK)


class _Choice:
    """The sources of a command's certificate, of which the first is in use."""

    def __init__(
        self, settings: Settings, addresses: tuple[Address, ...], sources: list[_Source]
    ) -> None:
        self._key, self._addresses, self._sources = _key_of(settings), addresses, sources
        self._has_moved = False

    async def certificate(self, address: Address) -> TlsBytes | TlsFiles:
        """The certificate of the present source."""
        source = self._sources[0]
        if isinstance(source, FleetKey):
            return _of_key(source)
        if self._key is not None and (self._key, self._addresses) not in _accepted:
            WARN.get(_log.warning)(
                f"the fleet key does not count at {address}, so the certificate in {str(source)!r} "
                "is tried (remove the key from the settings)"
            )
        if self._key is not None or self._has_moved:
            _accepted[self._key, self._addresses] = source
        return files_in(source)

    async def next(self, address: Address) -> TlsBytes | TlsFiles:
        """Take the next source, as the fleet does not know the present one. Raises DeniedError if
        there is none."""
        if len(self._sources) == 1:
            raise self._refusal(address)
        del self._sources[0]
        self._has_moved = True
        return await self.certificate(address)

    async def recheck(self, address: Address) -> TlsBytes | TlsFiles | None:
        """A newer certificate, after a process has closed a connection. Raises DeniedError if the
        machine was evicted, or the key has ended."""
        source = self._sources[0]
        if isinstance(source, Path):
            return await _renewed(source, address)
        async with _session() as session:
            named = _parsed(await NodeClient(session, address, tls=Unverified()).authorities())
        pins = _pins_of(named)
        return await self.next(address) if _pin_of(source) in set(pins) - set(pins[:1]) else None

    def _refusal(self, address: Address) -> DeniedError:
        if self._key is not None:
            return DeniedError(
                f"tracker {address} does not accept this fleet key: its fleet has another key, or "
                "none",
                hint=f"check the address and the key, or {MAKE_TOKEN}",
            )
        return DeniedError(
            f"tracker {address} is of another fleet than the process in {str(self._sources[0])!r}",
            hint=f"check the address, or {MAKE_TOKEN}",
        )


def _of_key(key: FleetKey) -> TlsBytes:
    with without_collection():
        from strew.security.certificates.authority import Authority  # slow to load

    user = Certified(os.urandom(USER_DIGITS // 2).hex(), publishes=True)
    return Authority.of_key(key).in_memory(user)


async def _renewed(folder: Path, address: Address) -> TlsBytes:
    """The certificate that an issuer now gives the process in a data folder, whose files are behind
    if it is stopped or its disk is full. Saving it is left to the process. Raises DeniedError if
    the machine was evicted."""
    from strew.api.client.enrolling import renew, without_certificate  # slow to load
    from strew.security.certificates.holding import HeldCertificate

    holding = HeldCertificate(folder)
    if holding.has_key:
        with suppress(NotFoundError):  # no issuer
            async with without_certificate(address) as client:
                welcome = await renew(client, holding)
            holding.take(welcome.chain, welcome.authority.encode())
    if holding.pem is None:
        raise ConfigurationError(
            f"the certificate in {str(folder)!r} is damaged",
            hint=f"start the process of that folder, or {MAKE_TOKEN}",
        )
    return holding.pem


# --- a token -------------------------------------------------------------------------------------


def _of_token(settings: Settings, token: str, addresses: tuple[Address, ...]) -> Keyring:
    ask = partial(_user_certificate, settings, token, addresses)
    return _verifying(
        Keyring(pin=pin_of(token), certify=ask, recheck=partial(ask, reused_s=0.0)),
        settings,
        token,
        addresses,
    )


def _verifying(
    keyring: Keyring, settings: Settings, token: str, addresses: tuple[Address, ...]
) -> Keyring:
    """The keyring, with the authority of the process on this machine whose admin.token this is.
    That spares the request for it."""
    for folder in _named_folders(settings, addresses):
        with suppress(OSError, ValueError):
            if (folder / ADMIN_FILE).read_text().strip() == token:
                keyring.trust(files_in(folder).ca.read_text())
                break
    return keyring


def _file_of(data: Path, token: str) -> Path:
    """The file for the certificate of a token. It has the key, its certificate and the authority,
    so that they are replaced together."""
    from strew.client.machine.state_folder import state_folder

    return (state_folder(data) or data) / "certificates" / f"{id_of(token)}.pem"


async def _user_certificate(
    settings: Settings,
    token: str,
    trackers: tuple[Address, ...],
    address: Address,
    reused_s: float = REUSED_S,
) -> TlsFiles | TlsBytes | None:
    """The certificate for a token, which the process at `address` wants; None if its role earns
    none. Raises StrewError."""
    from strew.security.certificates.authority import new_key, request_of
    from strew.security.certificates.files import write_private

    path, age_s = _file_of(settings.data, token) if settings.data else None, math.inf
    saved = TlsFiles(path, path, path) if path is not None else None
    if path is not None:
        with suppress(OSError):
            age_s = clocks.unix_s() - path.stat().st_mtime
    if saved is not None and 0 <= age_s < reused_s and not _is_replaced(saved, token):
        return saved
    keyring, key = _verifying(Keyring(pin=pin_of(token)), settings, token, trackers), new_key()
    asked = sorted(trackers or (address,), key=lambda tracker: tracker != address)
    async with _session() as session:
        client_at = partial(NodeClient, session, token=token, tls=Negotiator(keyring, asked))
        clients = list(map(client_at, asked))
        try:
            certificate = await _issued_through(clients, request_of(key), client_at)
        except (UnavailableError, NotFoundError):
            if 0 <= age_s < KEPT_S:
                return saved
            raise
    if certificate is None:
        return None
    authority = keyring.authority.encode()
    if path is not None:
        await in_thread(write_private, path, key + certificate + authority)
    return TlsBytes(authority, certificate, key)


def _is_replaced(saved: TlsFiles, token: str) -> bool:
    """Whether a server has named another authority than that of a saved certificate. A process
    that has started since the change refuses the earlier one at once."""
    from strew.security.certificates.authority import is_issued_by

    present, own = _parsed(named_with(pin_of(token))), _parsed(saved.read().chain)
    return bool(present and own) and not is_issued_by(own[0], present[0])


async def _issued_through(
    clients: list[NodeClient], request: bytes, client_at: Callable[[Address], NodeClient]
) -> bytes | None:
    """`_issued_by_any` of these processes, or of the issuers that the first one names."""
    first = clients[0] if len(clients) == 1 else FailoverClient(TrackerChoice(clients))
    if not (issuers := await first.issuers()):
        answering_first = sorted(clients, key=lambda client: client.address != first.address)
        return await _issued_by_any(answering_first, request)
    try:
        return await _issued_by_any(list(map(client_at, issuers)), request)
    except NoAnswerError as error:
        raise no_issuer(first.address, error) from None


async def _issued_by_any(clients: list[NodeClient], request: bytes) -> bytes | None:
    """The certificate from the first of these trackers that answers and has the authority; None if
    the token is valid, but may not publish. Raises NotFoundError if only trackers without the
    authority answer, and any other StrewError."""
    trackers = TrackerChoice(clients)
    client = clients[0] if len(clients) == 1 else FailoverClient(trackers)
    try:
        return await client.user_certificate(request)
    except DeniedError as refusal:
        try:
            await client.node()
        except DeniedError:
            raise refusal from None
        return None
    except NotFoundError:
        if others := [other for other in clients if other is not trackers.present]:
            with suppress(UnavailableError):
                return await _issued_by_any(others, request)
        raise


def _session() -> aiohttp.ClientSession:
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(socket_factory=small_socket))


# --- what the credential says of its fleet -------------------------------------------------------


def folders_of_fleet(settings: Settings) -> list[Path]:
    """The data folders on this machine whose processes are known to be of a command's fleet."""
    named = _named_folders(settings, settings.at)
    if is_hand_made(settings):
        return named
    own = _own_pins(settings)
    folders = dict.fromkeys((*named, *(folder for folder, _ in listening_processes())))
    return [folder for folder in folders if own & _pins(folder)]


def is_of_another_fleet(settings: Settings, folder: Path) -> bool:
    """Whether the process in a data folder is known not to be of a command's fleet."""
    if is_hand_made(settings):
        return False
    own, its = _own_pins(settings), _pins(folder)
    return bool(own and its) and not own & its


def counting_key(settings: Settings) -> FleetKey | None:
    """The fleet key of the settings, unless the requests so far have shown that the fleet's present
    authority is not that of the key."""
    if (key := _key_of(settings)) is None or is_hand_made(settings):
        return key
    if not settings.token:
        return key if _sources(settings, settings.at)[0] == key else None
    from strew.security.certificates.authority import pin_of_authority, succeeds

    pin = pin_of(settings.token)
    named = _parsed(named_with(pin))
    for pinned in (each for each in named if pin_of_authority(each) == pin):
        present = named[0] if succeeds(named[0], named[1:], pinned) else pinned
        return key if pin_of_authority(present) == _pin_of(key) else None
    return key if pin == _pin_of(key) else None


def signer_of_folder(folder: Path) -> PublicKey | None:
    """The signing key of the fleet key that counts for the process in a data folder."""
    for authority in authorities_in(folder)[:1]:
        from strew.security.certificates.authority import signer_in  # slow to load

        return signer_in(authority)
    return None


def _own_pins(settings: Settings) -> set[bytes]:
    if settings.token:
        return {pin_of(settings.token)} - {b""}
    for source in _sources(settings, settings.at)[:1]:
        return _pins(source) if isinstance(source, Path) else {_pin_of(source)}
    return set()


def _pin_of(key: FleetKey) -> bytes:
    from strew.security.certificates.authority import Authority  # slow to load

    return _pins_of([Authority.of_key(key).certificate])[0]


def _pins(folder: Path) -> set[bytes]:
    return set(_pins_of(authorities_in(folder)))


def _pins_of(authorities: list[x509.Certificate]) -> list[bytes]:
    from strew.security.certificates.authority import pin_of_authority  # slow to load

    return list(map(pin_of_authority, authorities))


def authorities_in(folder: Path) -> list[x509.Certificate]:
    """The authority of a data folder, and then its lineage; none if they cannot be read."""
    files = files_in(folder)
    try:
        present = _parsed(files.ca.read_bytes())[:1]
        return present and present + _parsed(files.certificate.read_bytes())[1:]
    except OSError:
        return []


def _parsed(pem: bytes) -> list[x509.Certificate]:
    from cryptography import x509  # slow to load

    from strew.security.certificates.parsing import UNREADABLE

    try:
        return x509.load_pem_x509_certificates(pem)
    except UNREADABLE:
        return []
