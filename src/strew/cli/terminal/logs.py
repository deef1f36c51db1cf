"""Configures log lines on stderr, as text or JSON.

structlog is imported only by a command that writes log lines."""

from __future__ import annotations

import io
import logging
import sys
from collections.abc import MutableMapping
from functools import partial
from typing import TYPE_CHECKING, Any, TextIO

from strew.cli.terminal.printer import write
from strew.cli.terminal.text import wants_colour
from strew.client.loading import without_collection, without_rich
from strew.client.output.text import clean, clean_lines
from strew.errors import without_credentials
from strew.logs import write_with
from strew.settings.config import Configuration, Precedence

if TYPE_CHECKING:
    from structlog.typing import ExcInfo

_LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}


class _Stderr:
    """Writes log lines; ignores a closed stderr."""

    def msg(self, message: str) -> None:
        write(sys.stderr, message + "\n")

    debug = info = warning = error = critical = exception = log = msg


def _hide_credentials(
    _logger: Any, _method: str, event: MutableMapping[str, Any]
) -> MutableMapping[str, Any]:
    """Remove passwords and tokens from addresses, also from those in errors."""
    for name, value in event.items():
        if isinstance(value, str):
            event[name] = without_credentials(value)
    return event


def _clean_values(
    _logger: Any, _method: str, event: MutableMapping[str, Any]
) -> MutableMapping[str, Any]:
    """Escape control characters in text logs. The JSON renderer does this by itself."""
    for name, value in event.items():
        if isinstance(value, str):  # other types are written as their repr
            event[name] = clean(value)
    return event


def _write_traceback(stream: TextIO, exc_info: ExcInfo) -> None:
    """Write a traceback; its message may contain text from other machines."""
    import structlog

    text = io.StringIO()
    structlog.dev.plain_traceback(text, exc_info)
    stream.write(clean_lines(without_credentials(text.getvalue())))


def configure_logs(configuration: Configuration, *, quiet: bool = False) -> None:
    """Configure level and format.

    With `quiet`, for commands that print their own messages, log only if a level was configured.
    """
    if quiet and configuration.origins["log_level"].source is Precedence.DEFAULT:
        write_with(None)  # `logging` has no handler in a command
        return
    with without_collection(), without_rich():
        import structlog

    settings = configuration.settings
    level = _LEVELS[settings.log_level]
    render: Any = structlog.processors.JSONRenderer()
    if settings.log_format == "text":
        render = structlog.dev.ConsoleRenderer(
            colors=wants_colour(sys.stderr),
            pad_event_to=0,
            exception_formatter=_write_traceback,
        )
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            *(
                (structlog.processors.format_exc_info, _hide_credentials)
                if settings.log_format == "json"
                else (_hide_credentials, _clean_values)
            ),
            render,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(level),
        logger_factory=lambda *_: _Stderr(),
        cache_logger_on_first_use=True,
    )
    write_with(partial(structlog.get_logger))  # a new function, so that no logger stays cached
