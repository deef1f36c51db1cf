"""Keeps the rate limits of a process at what its settings say for the present time."""

from typing import NamedTuple, Never

from strew.agent.fallbacks import Fallbacks
from strew.agent.fleet.site_reporter import SiteReporter
from strew.agent.links.watch import LinkWatch
from strew.api.formats.values import Fallback
from strew.logs import Logger
from strew.net.links.pacing import Pacer
from strew.net.ports.port import Port
from strew.settings.quantity import exact_rate
from strew.settings.settings import Settings
from strew.settings.timetable import rate_now
from strew.tasks import next_beat_when

LOOK_EVERY_S = 1.0
"""How often timetables are compared with the clock. A timer for the next entry would be wrong after
a change of the clock or the time zone, and after a suspension."""

UNLIMITED_SOURCE = Fallback(
    "limits",
    "this machine has read from a source, to which neither site-rate nor rate-down applies",
    "publish the address with 'strew push' at a tracker whose link needs no limit",
)

_log = Logger(__name__)


class Rates(NamedTuple):
    """The limits at one time, in bytes/s; None is unlimited."""

    up: int | None
    down: int | None
    site: int | None


def rates_now(settings: Settings) -> Rates:
    """The limits that these settings give at present."""
    return Rates(
        rate_now(settings.rate_up_bytes_per_s),
        rate_now(settings.rate_down_bytes_per_s),
        rate_now(settings.site_rate_bytes_per_s),
    )


class RateKeeper:
    """Passes changed limits on to the parts that keep them, which were created with `rates`."""

    def __init__(
        self,
        settings: Settings,
        rates: Rates,
        port: Port,
        pacer: Pacer,
        site: SiteReporter,
        watch: LinkWatch,
        fallbacks: Fallbacks,
    ) -> None:
        self._settings = settings
        self._rates = rates
        self._port = port
        self._pacer = pacer
        self._site = site
        self._watch = watch
        self._fallbacks = fallbacks
        self._was_limited = False
        """Whether a warning about a limit may have to be ended."""

    @property
    def limits_downloads(self) -> bool:
        """Whether a limit is set for what this machine gets from other sites."""
        return self._rates.down is not None or self._pacer.has_site_rate

    def on_source_read(self) -> None:
        """Warn, if downloads are limited, that the limit does not apply to a source outside the
        fleet."""
        self._was_limited |= self.limits_downloads
        self._fallbacks.set(UNLIMITED_SOURCE, holds=self.limits_downloads)

    def apply(self, settings: Settings) -> None:
        """Take over new settings."""
        self._settings = settings
        self._update()

    async def run(self) -> Never:
        """Follow the timetables and watch the links, until cancelled."""
        while True:
            await next_beat_when(self._has_work, LOOK_EVERY_S)
            self._update()
            self._watch.look()
            self._was_limited = self.limits_downloads
            if not self._was_limited:
                self._fallbacks.end(UNLIMITED_SOURCE)

    def _has_work(self) -> bool:
        is_limited = self._was_limited or self.limits_downloads
        return is_limited or self._watch.has_work or rates_now(self._settings) != self._rates

    def _update(self) -> None:
        before, rates = self._rates, rates_now(self._settings)
        if rates == before:
            return
        self._rates = rates
        self._port.set_rates(rates.up, rates.down)
        if rates.site != before.site:
            self._pacer.set_site_rate(rates.site)
            self._site.set_site_rate(rates.site)
        up, down, site = map(exact_rate, rates)
        _log.info("rate limits changed", rate_up=up, rate_down=down, site_rate=site)
