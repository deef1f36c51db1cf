"""When an issuer renews the signatures of its names (strew.discovery.announce.naming.renewals)."""

from collections.abc import Awaitable, Callable

from strew.errors import StrewError
from strew.logs import Logger
from strew.security.trust.signing import Signatory
from strew.tasks import next_beat

LOOK_EVERY_S = 3.0
"""How often the date is looked at, which may jump."""

RENEW_EVERY_S, RENEW_CHECKS_MIN = 3600.0, 32
"""How often all names are checked for signatures that are due: hourly, and at least this many times
within the setting `name-life`."""

RENEW_RETRY_S = 60.0

RENEWED_AT_ONCE, RENEW_PAUSE_S = 100, 1.0
"""Names that are renewed together, and the pause before the next. Each node verifies each of them.
At this rate that takes 3 % of a core, and 100,000 names take 20 minutes."""

_log = Logger(__name__)


async def keep_signatures(
    signatory: Signatory,
    clock: Callable[[], float],
    renew: Callable[[float], Awaitable[None]],
) -> None:
    """Call `renew` with RENEW_PAUSE_S in time, until cancelled. Returns at once without a key."""
    every_s = min(RENEW_EVERY_S, signatory.life_s / RENEW_CHECKS_MIN)
    looked_s, wait_s, logged = clock(), 0.0, ""
    while signatory.keys:
        await next_beat(LOOK_EVERY_S)
        if abs(clock() - looked_s) < wait_s:
            continue
        looked_s, wait_s = clock(), every_s
        try:
            await renew(RENEW_PAUSE_S)
            logged = ""
        except StrewError as error:
            wait_s = min(every_s, RENEW_RETRY_S)
            if str(error) != logged:
                logged = str(error)
                _log.warning("cannot renew signatures, trying again", reason=logged)
