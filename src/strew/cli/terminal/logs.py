"""Writes log lines on stderr, as text or JSON."""

import json
import sys
import traceback
from collections.abc import Callable
from functools import partial, partialmethod

from strew import clocks
from strew.cli.terminal.printer import write
from strew.cli.terminal.text import wants_colour
from strew.client.output.text import clean, clean_lines
from strew.errors import without_credentials
from strew.logs import write_with
from strew.settings.config import Configuration, Precedence

_LEVELS = ("debug", "info", "warning", "error")

_STYLES = {
    "debug": "1;32",
    "info": "1;32",
    "warning": "1;33",
    "error": "1;31",
    "timestamp": "2",
    "event": "1",
    "name": "36",
    "value": "35",
}
"""The colours of the levels and of the other parts of a line, as SGR parameters of ECMA-48."""

_NEEDS_QUOTES = frozenset(" =\"'")

_Fields = dict[str, object]


def configure_logs(configuration: Configuration, *, quiet: bool = False) -> None:
    """Configure level and format.

    With `quiet`, for commands that print their own messages, log only if a level was configured.
    """
    if quiet and configuration.origins["log_level"].source is Precedence.DEFAULT:
        write_with(None)  # `logging` has no handler in a command
        return
    settings = configuration.settings
    as_text = partial(_as_text, has_colour=wants_colour(sys.stderr))
    log = _StderrLog(settings.log_level, as_text if settings.log_format == "text" else _as_json)
    write_with(lambda _module: log)


class _StderrLog:
    """Writes the lines of a level and above, without the passwords and tokens of addresses."""

    def __init__(self, level: str, render: Callable[[_Fields], str]) -> None:
        self._levels = _LEVELS[_LEVELS.index(level) :]
        self._render = render

    def _write(
        self, level: str, event: str, /, exc_info: BaseException | bool = False, **fields: object
    ) -> None:
        if level not in self._levels:
            return
        now = clocks.utc_now()
        fields.update(event=event, level=level, timestamp=f"{now:%Y-%m-%dT%H:%M:%S.%fZ}")
        error = sys.exception() if exc_info is True else exc_info
        if isinstance(error, BaseException):
            fields["exception"] = "".join(traceback.format_exception(error)).removesuffix("\n")
        for name, value in fields.items():
            if isinstance(value, str):
                fields[name] = without_credentials(value)
        write(sys.stderr, self._render(fields) + "\n")

    debug = partialmethod(_write, "debug")
    info = partialmethod(_write, "info")
    warning = partialmethod(_write, "warning")
    error = partialmethod(_write, "error")


def _as_json(fields: _Fields) -> str:
    return json.dumps(fields, default=repr)


def _as_text(fields: _Fields, *, has_colour: bool) -> str:
    """Format a line, and its traceback below it. Control characters are escaped, as fields and
    errors may contain text from other machines."""

    def styled(style: str, text: str) -> str:
        return f"\x1b[{_STYLES[style]}m{text}\x1b[0m" if has_colour else text

    timestamp, level, event, exception = (
        str(fields.pop(name, "")) for name in ("timestamp", "level", "event", "exception")
    )
    words = [
        styled("timestamp", timestamp),
        f"[{styled(level, level.ljust(9))}]",
        styled("event", clean(event)),
    ]
    for name, value in sorted(fields.items()):
        words.append(f"{styled('name', name)}={styled('value', _shown(value))}")
    return " ".join(words) + (f"\n{clean_lines(exception)}" if exception else "")


def _shown(value: object) -> str:
    """Format the value of a field. A single word needs no quotes."""
    if not isinstance(value, str):
        return repr(value)
    text = clean(value)
    return text if _NEEDS_QUOTES.isdisjoint(text) else repr(text)
