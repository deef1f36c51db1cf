"""What a node does about its certificate before it starts: it renews the one that it has, or gets
its first for a join token."""

from strew.agent.data_folder import keep_peer_id, peer_id_in
from strew.agent.trust.enrolment import telling
from strew.api.client.enrolling import enrol, renew, without_certificate
from strew.errors import DeniedError, NotFoundError, StrewError
from strew.logs import Logger
from strew.security.access.joining import Welcome
from strew.security.certificates.authority import new_key
from strew.security.certificates.holding import Holding
from strew.settings.settings import Settings
from strew.tasks import in_thread

_log = Logger(__name__)


async def enrolled(settings: Settings, token: str, *, anew: bool = False) -> Welcome:
    """Get a certificate for a join token, and keep it with the node id in it. With `anew` it is for
    a new key. Raises the error of the tracker that made the token, if that can be told."""
    folder = settings.data_folder
    holding, node = Holding(folder), peer_id_in(folder)
    key = new_key() if anew else await in_thread(holding.key)
    errors: list[StrewError] = []
    for address in settings.join:
        try:
            async with without_certificate(address) as client:
                welcome = await enrol(client, token, key, node, settings.zone)
        except StrewError as error:
            errors.append(error)
        else:
            certified = holding.keep(welcome.certificate.encode(), welcome.authority.encode(), key)
            keep_peer_id(folder, certified.digits)
            return welcome
    raise telling(errors)


async def renewed(settings: Settings, token: str | None) -> Welcome | None:
    """Renew a certificate that is not valid now. With a join token, also ask whether the machine
    was evicted or has changed its zone or id, and then enrol again. Raises DeniedError if it was
    evicted and the token does not let it in."""
    holding = Holding(settings.data_folder)
    if holding.certified is None:
        return None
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
            return None
    is_other = holding.certified.digits != peer_id_in(settings.data_folder)
    if token is not None and (is_other or holding.certified.zone != settings.zone):
        try:
            return await enrolled(settings, token, anew=is_other)
        except StrewError as error:
            _log.info("the join token gives no other certificate", reason=error.message)
    return None


async def _error_of_renewal(settings: Settings, holding: Holding) -> StrewError | None:
    errors: list[StrewError] = []
    for address in settings.join:
        try:
            async with without_certificate(address) as client:
                await renew(client, holding)
            return None
        except StrewError as error:
            errors.append(error)
    return telling(errors)
