"""What a process does about its certificate before it starts: it renews the one that it has, or
gets its first for a join token. A tracker also gets the secrets of the others."""

import socket
from contextlib import suppress

from strew.agent.data_folder import keep_peer_id, peer_id_in
from strew.api.client.enrolling import copy_from, enrol, renew, telling, without_certificate
from strew.errors import (
    ConfigurationError,
    DeniedError,
    DiskError,
    NotFoundError,
    StrewError,
)
from strew.logs import Logger
from strew.security.access.joining import Cursor, Welcome
from strew.security.certificates.authority import new_key, request_of
from strew.security.certificates.files import is_there, write_private
from strew.security.certificates.holders import CertificateHolders
from strew.security.certificates.holding import HeldCertificate
from strew.security.fleet_state import state_in
from strew.security.key_files import PUBLISHER_FILE
from strew.security.vault import Vault
from strew.settings.config import AUTHORITY_FILE
from strew.settings.settings import Settings
from strew.tasks import in_thread

_log = Logger(__name__)


async def enrolled(
    settings: Settings, token: str, *, anew: bool = False, as_tracker: bool = False
) -> Welcome:
    """Get a certificate for a join token, and keep it with the node id in it. With `anew` it is for
    a new key. Raises the error of the tracker that made the token, if that can be told."""
    folder = settings.data_folder
    holding, node = HeldCertificate(folder), peer_id_in(folder)
    key = new_key() if anew else await in_thread(holding.key)
    request = request_of(key, socket.gethostname(), is_tracker=as_tracker)
    errors: list[StrewError] = []
    for address in settings.join:
        try:
            async with without_certificate(address) as client:
                welcome = await enrol(client, token, request, node, settings.zone)
        except StrewError as error:
            errors.append(error)
        else:
            certified = holding.take(welcome.chain, welcome.authority.encode(), key)
            holding.save()
            keep_peer_id(folder, certified.digits)
            return welcome
    raise telling(errors)


async def renewed(settings: Settings, token: str | None) -> Welcome | None:
    """Renew a certificate that is not valid now. With a join token, also ask whether the machine
    was evicted or has changed its zone or id, and then enrol again. Raises DeniedError if it was
    evicted and the token does not let it in."""
    holding = HeldCertificate(settings.data_folder)
    if not holding.has_key:
        return await _without_key(settings, holding, token)
    if token is not None or not holding.is_valid():
        error = await _error_of_renewal(settings, holding)
        if isinstance(error, DeniedError):
            if token is None:
                raise error
            try:
                return await enrolled(settings, token, anew=True)
            except DeniedError as refusal:
                raise DeniedError(f"{error.message}; {refusal.message}", hint=error.hint) from None
        if error is not None and not isinstance(error, NotFoundError):
            token = None
        elif error is not None and token is not None and _needs_token(settings, holding):
            with suppress(StrewError):  # the keeper reports that no tracker knows this machine
                return await enrolled(settings, token)
    own = holding.certified
    is_other = own is not None and own.digits != peer_id_in(settings.data_folder)
    if token is not None and own is not None and (is_other or own.zone != settings.zone):
        try:
            return await enrolled(settings, token, anew=is_other)
        except StrewError as error:
            _log.info("the join token gives no other certificate", reason=error.message)
    restore_id(settings)
    return None


def _needs_token(settings: Settings, holding: HeldCertificate) -> bool:
    """Whether a machine that no tracker knows must join by token. One that came with a token does
    so in an unlocked fleet too, because only a token brings the tracker's new signing key."""
    enrolment = holding.certified.enrolment if holding.certified is not None else None
    return bool(enrolment and enrolment.token) or state_in(settings.data_folder) == "locked"


def restore_id(settings: Settings) -> None:
    """Restore the node id from the certificate if the data folder of a locked fleet has another
    one. Only that id works there. Raises DiskError."""
    folder = settings.data_folder
    own = HeldCertificate(folder).certified if state_in(folder) == "locked" else None
    if own is not None and own.is_node and own.digits != peer_id_in(folder):
        _log.warning("taking the id of this machine from its certificate", node=own.digits)
        keep_peer_id(folder, own.digits)


async def _without_key(
    settings: Settings, holding: HeldCertificate, token: str | None
) -> Welcome | None:
    """In a locked fleet, enrol again by join token if the certificate's key or authority is lost.
    Raises ConfigurationError, which names the file, if that does not let it in."""
    if state_in(settings.data_folder) != "locked":
        return None
    files = holding.files
    lost = files.key if holding.authority is not None else files.key.parent
    refusal = ""
    if token is not None:
        try:
            return await enrolled(settings, token)
        except DeniedError as error:
            refusal = f", and {error.message}"
    raise ConfigurationError(
        f"this machine has lost its certificate's key or authority: {str(lost)!r} is missing or "
        f"damaged{refusal}",
        hint="restore it, or start with a new join token: 'strew token new --role join'",
    )


async def _error_of_renewal(settings: Settings, holding: HeldCertificate) -> StrewError | None:
    errors: list[StrewError] = []
    for address in settings.join:
        try:
            async with without_certificate(address) as client:
                await renew(client, holding)
        except StrewError as error:
            errors.append(error)
        else:
            with suppress(DiskError):  # the keeper renews it again, in memory
                holding.save()
            return None
    return telling(errors)


async def copy_secrets(settings: Settings) -> None:
    """Get what an enrolled tracker lacks from the first of --join that gives it, and save it.
    Raises StrewError."""
    folder = settings.data_folder
    holding, node = HeldCertificate(folder), peer_id_in(folder)
    errors: list[StrewError] = []
    for address in settings.join:
        try:
            async with without_certificate(address) as client:
                copy, authority = await copy_from(client, node, holding, Cursor())
                if holding.authority is None or not authority.succeeds(holding.authority):
                    raise DeniedError(f"tracker {address} has another authority")
                holders = list(copy.holders)
                rest = copy
                while not rest.is_whole:
                    rest, same = await copy_from(client, node, holding, rest.cursor)
                    if same.certificate != authority.certificate:
                        raise DeniedError(f"tracker {address} has another authority")
                    holders += rest.holders
        except StrewError as error:
            errors.append(error)
            continue
        if settings.sign_with is None and not is_there(folder / PUBLISHER_FILE):
            write_private(folder / PUBLISHER_FILE, copy.signing_key)
        Vault(folder).merge(copy.tokens, {})
        write_private(folder / AUTHORITY_FILE, copy.authority)
        CertificateHolders(folder).merge(holders)
        return
    raise telling(errors)
