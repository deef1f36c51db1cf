"""What a process does about its certificate before it starts: it gets its first for a token or the
fleet key, or renews the one that it has. A tracker also gets the secrets of the others."""

import asyncio
from contextlib import suppress

from strew.agent.data_folder import keep_peer_id, peer_id_in
from strew.api.client.enrolling import copy_from, telling, without_certificate
from strew.client.machine.data_folders import is_local
from strew.errors import (
    ConfigurationError,
    DeniedError,
    DiskError,
    NotFoundError,
    StrewError,
    UnavailableError,
)
from strew.logs import Logger
from strew.security.access.joining import Cursor
from strew.security.access.tokens import pin_of
from strew.security.certificates.authority import Authority, pin_of_authority
from strew.security.certificates.files import is_there, write_private
from strew.security.certificates.holders import HOLDERS_FILE, CertificateHolders
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.issuing import issue_by_key
from strew.security.certificates.own import has_enrolled
from strew.security.commands.admin_tokens import local_admin_token, no_way_in
from strew.security.issuers.custody import own_hosts
from strew.security.key_files import PUBLISHER_FILE
from strew.security.members.enrolment import Enrolling, KeyRefusedError
from strew.security.members.trusting import fleet_key_of, trusting_of
from strew.security.vault import Vault
from strew.settings.config import AUTHORITY_FILE
from strew.settings.settings import Settings
from strew.tasks import in_thread

COPY_WITHIN_S = 3.0
"""How long a tracker that has the fleet key waits at its start for the secrets of the others."""

_log = Logger(__name__)


def enrolling_of(settings: Settings) -> Enrolling:
    """What gets the certificate of a process that has not started yet."""
    return Enrolling(settings, HeldCertificate(settings.data_folder), trusting_of(settings))


async def join_as_node(settings: Settings) -> None:
    """Give a node that is no issuer its certificate, with the fleet key, its join token, or the
    `admin.token` of a process on this machine. A join token has few uses, so it is used only if the
    machine has no certificate that counts. Raises StrewError."""
    if settings.tls_cert is not None or is_there(settings.data_folder / AUTHORITY_FILE):
        return
    enrolling, token = enrolling_of(settings), settings.join_token
    holding = enrolling.holding
    if settings.join or holding.has_enrolled:
        await in_thread(_use_key, enrolling)
    if not settings.join:
        return
    if holding.has_key:
        await _renew(enrolling, token)
        await _follow_local_fleet(enrolling)
        restore_id(settings, holding)
    elif holding.authority is not None or has_enrolled(settings.data_folder):
        await _without_key(enrolling, token or await _admin_token_here(settings))
    elif token := token or await _admin_token_here(settings):
        await enrolling.enrol(token)
    else:
        raise no_way_in(settings)


async def _admin_token_here(settings: Settings) -> str | None:
    """The admin token of an issuer on this machine that --join names, or that a node there does."""
    token = local_admin_token(*settings.join)
    for address in filter(is_local, () if token else settings.join):
        with suppress(StrewError):
            async with without_certificate(address) as client:
                token = token or local_admin_token(*await client.issuers())
    return token


def _use_key(enrolling: Enrolling) -> None:
    """Issue the machine's own certificate with the fleet key, unless it has one that an issuer has
    to renew: that of a random authority, or of one that has replaced the key's."""
    settings, holding = enrolling.settings, enrolling.holding
    if (key := fleet_key_of(settings)) is None:
        return
    node, own = peer_id_in(settings.data_folder), holding.certified
    if enrolling.is_by_key and own is not None and (own.digits, own.zone) == (node, settings.zone):
        return
    authority = Authority.of_key(key)
    if (holding.has_key or holding.authority is not None) and not enrolling.is_by_key:
        is_replaced = holding.is_replaced(pin_of_authority(authority.certificate))
        is_by_token = own is not None and own.enrolment is not None and bool(own.enrolment.token)
        if holding.signer is None or is_replaced or is_by_token:
            return
    issue_by_key(authority, holding, node, settings.zone, own_hosts(settings))
    holding.save()


async def _renew(enrolling: Enrolling, token: str | None) -> None:
    """Renew a certificate that is not valid now. With a join token, also ask whether the machine
    was evicted or has changed its zone or id, and then enrol again. Raises DeniedError if it was
    evicted and the token does not let it in."""
    settings, holding = enrolling.settings, enrolling.holding
    try:
        if token is not None or not holding.is_valid():
            await enrolling.renew()
            with suppress(DiskError):  # the keeper renews it again, in memory
                holding.save()
    except DeniedError as error:
        if token is None:
            raise
        try:
            await enrolling.enrol(token, anew=not isinstance(error, KeyRefusedError))
        except DeniedError as refusal:
            raise DeniedError(f"{error.message}; {refusal.message}", hint=error.hint) from None
    except NotFoundError:
        if token is not None:
            with suppress(StrewError):  # the keeper reports that no issuer knows this machine
                await enrolling.enrol(token)
    except StrewError:
        return  # the keeper asks again
    own = holding.certified
    is_other = own is not None and own.digits != peer_id_in(settings.data_folder)
    if token is not None and own is not None and (is_other or own.zone != settings.zone):
        try:
            await enrolling.enrol(token, anew=is_other)
        except StrewError as error:
            _log.info("the join token gives no other certificate", reason=error.message)


async def _follow_local_fleet(enrolling: Enrolling) -> None:
    """Enrol again if the process of --join on this machine has begun a new fleet."""
    settings, holding = enrolling.settings, enrolling.holding
    if settings.join_token or settings.fleet_key or holding.authority is None:
        return
    token = local_admin_token(*settings.join) or ""
    pin = pin_of(token)
    if pin and pin != pin_of_authority(holding.authority) and not holding.is_replaced(pin):
        with suppress(StrewError):  # the keeper reports it
            try:
                await enrolling.renew()
            except NotFoundError:
                await enrolling.enrol(token)


def restore_id(settings: Settings, holding: HeldCertificate) -> None:
    """Restore the node id from the certificate if the data folder has another one. Only that id
    works. Raises DiskError."""
    folder, own = settings.data_folder, holding.certified
    if own is not None and own.is_node and own.digits != peer_id_in(folder):
        _log.warning("taking the id of this machine from its certificate", node=own.digits)
        keep_peer_id(folder, own.digits)


async def _without_key(enrolling: Enrolling, token: str | None) -> None:
    """Enrol again if the certificate's key or authority is lost. Raises ConfigurationError, which
    names the file, if no token lets the machine in."""
    files = enrolling.holding.files
    lost = files.key if enrolling.holding.authority is not None else files.key.parent
    refusal = ""
    if token is not None:
        try:
            return await enrolling.enrol(token)
        except DeniedError as error:
            refusal = f", and {error.message}"
    raise ConfigurationError(
        f"this machine has lost its certificate's key or authority: {str(lost)!r} is missing or "
        f"damaged{refusal}",
        hint="restore it, or start with a new join token: 'strew token new --role join'",
    )


async def join_as_tracker(settings: Settings) -> None:
    """Get what the data folder of a tracker lacks from the trackers of --join: at its first start
    with the fleet key, its join token or the `admin.token` of one on this machine, and later with
    its certificate. Raises StrewError."""
    folder, token = settings.data_folder, settings.join_token
    if settings.tls_cert is not None:
        return
    enrolling = enrolling_of(settings)
    holding = enrolling.holding
    restore_id(settings, holding)
    if (settings.tls_issuer, settings.state) != (None, None) or not settings.join:
        return
    can_sign = settings.sign_with is not None or is_there(folder / PUBLISHER_FILE)
    has_lost = is_there(folder / HOLDERS_FILE)
    key = fleet_key_of(settings)
    by_key = Authority.of_key(key) if key is not None else None
    if by_key is not None and (holding.authority is None or by_key.succeeds(holding.authority)):
        if can_sign and token is None:
            return  # it asks while it runs, so that a tracker that hangs does not delay its start
        if await _copy_by_key(enrolling, by_key):
            return
        if token is None:
            raise DeniedError(
                "the fleet key of this tracker does not count: the fleet has another one, or none",
                hint="give it the present key, or the token of "
                "'strew token new --role join --tracker'",
            )
    elif can_sign and (
        is_there(folder / AUTHORITY_FILE) or (holding.has_key and not (has_lost or token))
    ):
        return
    elif holding.has_key:
        try:
            return await copy_secrets(settings, holding)
        except StrewError as error:
            if not (can_sign or has_lost or isinstance(error, DeniedError)):
                raise
    if token := token or (None if holding.has_key else local_admin_token(*settings.join)):
        await _enrol_as_tracker(enrolling, token, can_sign=can_sign, has_lost=has_lost)
    elif not (holding.has_key or has_lost):
        raise no_way_in(settings, as_tracker=True)


async def _copy_by_key(enrolling: Enrolling, authority: Authority) -> bool:
    """Get the signing key of the other trackers, if they answer now. Returns False if they refuse
    the fleet key."""
    try:
        async with asyncio.timeout(COPY_WITHIN_S):
            await copy_secrets(enrolling.settings, enrolling.holding, authority)
    except DeniedError:
        return False
    except (StrewError, TimeoutError) as error:
        _log.info("starting before the other trackers answer", reason=str(error))
    return True


async def _enrol_as_tracker(
    enrolling: Enrolling, token: str, *, can_sign: bool, has_lost: bool
) -> None:
    settings = enrolling.settings
    can_start = can_sign and enrolling.holding.has_key
    try:
        await enrolling.enrol(token, as_tracker=True)
        await copy_secrets(settings, enrolling.holding)
    except StrewError as error:
        if can_start:
            _log.warning("starting without the secrets of the other trackers", reason=error.message)
        elif isinstance(error, NotFoundError):
            hint = "name a tracker there; one with a database needs the same --state instead"
            raise NotFoundError("no tracker of --join shares its secrets", hint=hint) from None
        elif not can_sign and has_lost and isinstance(error, UnavailableError):
            lost = settings.data_folder / PUBLISHER_FILE
            raise UnavailableError(
                f"this tracker has lost {str(lost)!r}, and {error.message}",
                hint="restore it from a backup, or start another tracker that has it",
            ) from None
        else:
            raise


async def copy_secrets(
    settings: Settings, holding: HeldCertificate, by_key: Authority | None = None
) -> None:
    """Get what a tracker lacks from the first of --join that gives it, and save it.
    It has enrolled, or has the authority `by_key`. Raises StrewError."""
    folder = settings.data_folder
    node, known = peer_id_in(folder), by_key.certificate if by_key else holding.authority
    errors: list[StrewError] = []
    for address in settings.join:
        try:
            async with without_certificate(address) as client:
                copy, authority = await copy_from(client, node, holding, Cursor(), by_key)
                if known is None or not authority.succeeds(known):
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
