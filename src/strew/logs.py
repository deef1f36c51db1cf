"""Where the log lines of all packages go: to `logging`, below the logger `strew`, unless a command
has chosen its own output (strew.cli.terminal.logs). A program that imports strew keeps its
configuration."""

import logging
from collections.abc import Callable
from typing import Any

from strew.errors import without_credentials

# without a handler, `logging` would print warnings in programs that have not configured it
logging.getLogger("strew").addHandler(logging.NullHandler())

_factory: Callable[[str], Any] | None = None


def write_with(factory: Callable[[str], Any] | None) -> None:
    """Choose where log lines go from now on; None stands for `logging`. `factory` takes the name of
    a module, and returns an object with a method for each level, like those of `Logger`."""
    global _factory
    _factory = factory


class Logger:
    """The log of one module. A line is a constant text and fields; `exc_info` adds a traceback."""

    def __init__(self, name: str) -> None:
        self._standard = logging.getLogger(name)
        self._made: tuple[Callable[[str], Any], Any] | None = None

    def debug(self, event: str, **fields: Any) -> None:
        self._write("debug", logging.DEBUG, event, fields)

    def info(self, event: str, **fields: Any) -> None:
        self._write("info", logging.INFO, event, fields)

    def warning(self, event: str, **fields: Any) -> None:
        self._write("warning", logging.WARNING, event, fields)

    def error(self, event: str, **fields: Any) -> None:
        self._write("error", logging.ERROR, event, fields)

    def exception(self, event: str, **fields: Any) -> None:
        self._write("error", logging.ERROR, event, {"exc_info": True, **fields})

    def _write(self, method: str, level: int, event: str, fields: dict[str, Any]) -> None:
        if (factory := _factory) is not None:
            if self._made is None or self._made[0] is not factory:
                self._made = factory, factory(self._standard.name)
            getattr(self._made[1], method)(event, **fields)
        elif self._standard.isEnabledFor(level):
            exc_info = fields.pop("exc_info", None)
            line = " ".join([event, *(f"{name}={value!r}" for name, value in fields.items())])
            self._standard.log(level, without_credentials(line), exc_info=exc_info, stacklevel=3)
