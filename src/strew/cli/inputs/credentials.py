"""Finds the fleet key of a machine that joins, and the admin token of a command."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial, reduce
from pathlib import Path

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.cli.terminal.output import Output
from strew.client.connection import connected_by_token, connected_to
from strew.client.fleet.waiting import Retry
from strew.client.machine.data_folders import (
    default_folders,
    folders_listening_at,
    is_local,
    sudo_hint,
)
from strew.client.machine.key_lookup import KEY_FILE, fleet_key, keep_key, listens, read_key
from strew.content.reference import Address
from strew.errors import (
    ConfigurationError,
    DeniedError,
    NotFoundError,
    ProtocolError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.fleet_key import FleetKey
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.security.access.joining import Welcome
from strew.security.access.tokens import pin_of
from strew.security.certificates.derived import pins_of_derived
from strew.security.certificates.files import is_there
from strew.security.certificates.holders import HOLDERS_FILE
from strew.security.certificates.own import has_enrolled
from strew.security.certificates.refusals import not_pinned, without_pin
from strew.security.fleet_state import keep_state, state_in
from strew.security.key_files import PUBLISHER_FILE
from strew.security.trust.anchors import parse_anchor
from strew.security.trust_file import Policy, TrustFile
from strew.security.vault import ADMIN_FILE, read_token
from strew.settings.config import AUTHORITY_FILE, Configuration, Precedence
from strew.settings.settings import Settings

_JOIN_PAUSES = Backoff(0.1, 2.0)

_log = Logger(__name__)


def fleet_start(settings: Settings, out: Output) -> Retry:
    """The rule for joining a fleet in which no process of --join runs yet. One on this machine may
    start at the same time, and has not made its key then."""

    def on_error(error: StrewError, failures: int) -> None:
        if failures > 1 or not isinstance(error, ConfigurationError):
            return
        seeds = settings.join
        if not (seeds and all(is_local(seed) and not listens(seed) for seed in seeds)):
            raise error

    errors = (NoAnswerError, ConfigurationError)
    return Retry(errors, pauses=_JOIN_PAUSES, warn=out.warn, on_error=on_error)


async def joining_key(found: Configuration) -> FleetKey:
    """The fleet key of a node that joins others: the configured one, or the one in its data folder,
    or a new one in exchange for the join token, which is then saved.

    A join token has few uses, so it is used only if the machine lacks the key or a certificate that
    it needs, or if all processes that answer reject these. Raises DeniedError if the token is
    rejected, UnavailableError if no process answers, and DiskError if the key cannot be saved."""
    settings = found.settings
    token, folder = settings.join_token, settings.data_folder
    enrols = token is not None and bool(pin_of(token)) and settings.tls_cert is None
    if settings.tls_cert is None and (has_enrolled(folder) or state_in(folder) == "locked"):
        from strew.cli.inputs.enrolment import renewed

        if (welcome := await renewed(settings, token if enrols else None)) is not None:
            return _keep(folder, welcome)
    elif token is not None and enrols and settings.profile == "strict":
        return _keep(folder, await _welcomed(settings, token))
    configured = found.origins["fleet_key"].source > Precedence.DEFAULT
    if settings.fleet_key is not None and configured:
        given = FleetKey.parse(settings.fleet_key)
        if not await _is_outdated(settings, given):
            return given
    kept = read_key(folder / KEY_FILE)
    if kept is not None and not await _is_outdated(settings, kept):
        return kept
    try:
        if token is None:
            return fleet_key(settings, *settings.join)
        return _keep(folder, await _welcomed(settings, token))
    except (ConfigurationError, DeniedError) as error:
        if kept is not None or settings.fleet_key is not None or not has_enrolled(folder):
            raise
        raise ConfigurationError(
            f"this machine has lost {str(folder / KEY_FILE)!r}: {error.message}",
            hint="restore it, or start with a new join token: 'strew token new --role join'",
        ) from None


async def join_as_tracker(found: Configuration) -> None:
    """Get what the data folder of a tracker lacks from the trackers of --join: with its join token
    at its first start, and later with its certificate. A tracker that was given the signing key by
    hand also starts without them, and may have a token for nodes. Raises StrewError."""
    from strew.cli.inputs.enrolment import copy_secrets, enrolled, restore_id

    settings = found.settings
    restore_id(settings)
    token, folder = settings.join_token, settings.data_folder
    can_sign = settings.sign_with is not None or is_there(folder / PUBLISHER_FILE)
    is_by_hand = (settings.tls_cert, settings.tls_issuer, settings.state) != (None,) * 3
    if is_by_hand or not settings.join or (can_sign and is_there(folder / AUTHORITY_FILE)):
        return
    has_lost = is_there(folder / HOLDERS_FILE)
    if can_sign and not has_lost and token is None:
        return  # it asks while it runs, so that a tracker that hangs does not delay its start
    if has_enrolled(folder):
        try:
            await copy_secrets(settings)
            return
        except StrewError as error:
            if not (can_sign or has_lost or isinstance(error, DeniedError)):
                raise
    if token is None or not pin_of(token):
        return
    try:
        _keep(folder, await enrolled(settings, token, as_tracker=True))
        await copy_secrets(settings)
    except StrewError as error:
        if isinstance(error, NotFoundError) and not can_sign:
            hint = "name a tracker there; one with a database needs the same --state instead"
            raise NotFoundError("no tracker of --join shares its secrets", hint=hint) from None
        if not can_sign and has_lost and isinstance(error, UnavailableError):
            raise UnavailableError(
                f"this tracker has lost {str(folder / PUBLISHER_FILE)!r}, and {error.message}",
                hint="restore it from a backup, or start another tracker that has it",
            ) from None
        if not can_sign:
            raise
        _log.warning("starting without the secrets of the other trackers", reason=error.message)
        if isinstance(error, DeniedError):
            await joining_key(found)


def _keep(folder: Path, welcome: Welcome) -> FleetKey:
    _keep_anchors(folder, welcome.trust)
    if welcome.locked:  # else the fleet key would count until the record of the lock has come
        keep_state(folder, "locked")
    return keep_key(folder / KEY_FILE, FleetKey.parse(welcome.fleet_key))


async def _is_outdated(settings: Settings, key: FleetKey) -> bool:
    """Whether there is a join token and a process of the fleet rejects this key."""
    refused = False
    if settings.join_token is None:
        return False
    is_alone = settings.tls_cert is None and not has_enrolled(settings.data_folder)
    for address in settings.join:
        try:
            async with connected_to(settings, address, key, borrows=not is_alone) as client:
                await client.node()
            return False
        except DeniedError:
            refused = True
        except StrewError:
            pass  # no answer says nothing about the key
    return refused


def _keep_anchors(folder: Path, texts: tuple[str, ...]) -> None:
    """Trust the publishers that the fleet trusts. Raises ProtocolError if their keys are invalid,
    and DiskError if they cannot be saved."""
    try:
        anchors = [parse_anchor(text) for text in texts]
    except UsageError as error:
        raise ProtocolError(
            f"the answer to the join has an invalid publisher key: {error.message}"
        ) from None
    if anchors:
        TrustFile(folder).change(lambda policy: reduce(Policy.trusting, anchors, policy))


async def _welcomed(settings: Settings, token: str) -> Welcome:
    """Join with a token. All addresses are tried, because only the process that issued the token
    accepts it."""
    connect: Callable[[Address], AbstractAsyncContextManager[NodeClient]]
    connect = partial(connected_by_token, settings)
    pin = pin_of(token) if settings.tls_cert is None else b""
    if pin:
        from strew.api.client.enrolling import without_certificate
        from strew.cli.inputs.enrolment import enrolled

        connect = without_certificate
        with suppress(NotFoundError):  # it pins a process that has no authority
            return await enrolled(settings, token)
    errors: list[StrewError] = []
    for address in settings.join:
        async with connect(address) as client:
            try:
                welcome = await client.join(token)
                if pin and pin not in pins_of_derived(FleetKey.parse(welcome.fleet_key)):
                    raise not_pinned(address)  # each holder of the token can encrypt an answer
                return welcome
            except DeniedError as error:
                errors.append(without_pin(error, token, f"tracker {address}"))
            except (NotFoundError, UnavailableError) as error:
                errors.append(error)
    raise next((error for error in errors if isinstance(error, DeniedError)), errors[0])


def admin_token(found: Configuration) -> str:
    """The token to manage tokens with: --token, or the one in the folder given by --data, or that
    of the process on this machine at --at. Raises ConfigurationError if there is none."""
    settings = found.settings
    address = settings.at[0]
    if settings.token is not None:
        return settings.token
    folders: list[Path | None] = []
    if found.origins["data"].source > Precedence.DEFAULT:
        folders.append(settings.data)
    elif is_local(address):
        folders += [*folders_listening_at(address), *default_folders()]
    for folder in folders:
        token = read_token(folder / ADMIN_FILE) if folder is not None else None
        if token is not None:
            return token
    raise ConfigurationError(
        f"no admin token found for {address}",
        hint=sudo_hint()
        or f"give --data DIR of that process, or --token; the token is in {ADMIN_FILE} there",
    )
