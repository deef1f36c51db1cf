"""How `strew serve` and `strew node` wait for a fleet that is still starting."""

from strew.api.client.connection import NoAnswerError
from strew.cli.terminal.output import Output
from strew.client.fleet.waiting import Retry
from strew.client.machine.data_folders import is_local, listens
from strew.errors import ConfigurationError, CutOffError, StrewError
from strew.limits.backoff import Backoff
from strew.settings.settings import Settings

_JOIN_PAUSES = Backoff(0.1, 2.0)


def fleet_start(settings: Settings, out: Output) -> Retry:
    """The rule for joining a fleet in which no process of --join runs or takes tokens yet. One on
    this machine may start at the same time, and has not made its admin token then."""

    def on_error(error: StrewError, failures: int) -> None:
        if failures > 1 or not isinstance(error, ConfigurationError):
            return
        seeds = settings.join
        if not (seeds and all(is_local(seed) and not listens(seed) for seed in seeds)):
            raise error

    errors = (NoAnswerError, ConfigurationError, CutOffError)
    return Retry(errors, pauses=_JOIN_PAUSES, warn=out.warn, on_error=on_error)
