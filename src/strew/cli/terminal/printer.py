"""Output of a command: results on stdout, everything else on stderr; with --json, all on stdout.

With `--json`, stdout has one JSON object per line. Only the last one has the type `result` or
`error`.
"""

import json as json_text
import sys
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING, Any, TextIO

from strew.cli.terminal.progress import ProgressLines
from strew.cli.terminal.screen import Screen
from strew.cli.terminal.text import Line, rendered, wants_colour
from strew.client.output.listener import Watch
from strew.client.output.text import clean_lines, one_line
from strew.client.output.warning import WARN
from strew.errors import StrewError, without_tickets

if TYPE_CHECKING:
    from strew.api.client.client import NodeClient
    from strew.content.digest import ArtifactId

PROGRAM = "strew"


@dataclass(kw_only=True, slots=True)
class Printer:
    """The only way for a command to print."""

    json: bool = False
    quiet: bool = False
    finished: bool = field(default=False, init=False)

    def event(self, kind: str, **fields: Any) -> None:
        """Report an event. Shown only with --json."""
        assert kind not in ("result", "error"), "use result() or error()"
        if self.json and not self.finished:
            self._write_json({"type": kind, **fields})

    def line(self, text: str | Line = "") -> None:
        """Print data to stdout, in its colours on a terminal; hidden with --json."""
        if self.json:
            return
        if isinstance(text, str):
            write(sys.stdout, clean_lines(text) + "\n")
        else:
            write(sys.stdout, rendered(text, None, colour=wants_colour(sys.stdout)) + "\n")

    def lines(self, lines: Iterable[str]) -> None:
        """Print lines of data, such as a table."""
        for line in lines:
            self.line(line)

    def note(self, text: str) -> None:
        """Print information to stderr; hidden with --quiet and --json."""
        if not (self.quiet or self.json):
            write(sys.stderr, clean_lines(text) + "\n")

    def warn(self, text: str) -> None:
        """Print a warning; shown even with --quiet."""
        text = without_tickets(text)
        if self.json:
            self.event("warning", message=text)
        else:
            write(sys.stderr, f"{PROGRAM}: warning: {clean_lines(text)}\n")

    def take_warnings(self) -> None:
        """Print what `warn_once` is given from now on."""
        WARN.set(cache(self.warn))

    def result(self, **fields: Any) -> None:
        """Finish a successful run with its result. Call it at most once."""
        assert not self.finished, "a run has exactly one result"
        if self.json:
            self._write_json({"type": "result", **fields})
        self.finished = True

    def error(self, code: str, message: str, hint: str = "") -> None:
        """Finish a failed run. After a result, nothing is added to the JSON output."""
        message, hint = without_tickets(message), without_tickets(hint)
        if self.json:
            if not self.finished:
                error = {"type": "error", "code": code, "message": one_line(message)}
                self._write_json({**error, "hint": one_line(hint)})
        else:
            remedy = f" ({one_line(hint)})" if hint else ""
            write(sys.stderr, f"{PROGRAM}: {one_line(message)}{remedy}\n")
        self.finished = True

    def failure(self, error: StrewError) -> None:
        """Finish with a strew error."""
        self.error(error.code, error.message, error.hint)

    def progress(self) -> ProgressLines:
        """The progress display of this run; `progress` events with --json, nothing with --quiet."""
        if self.quiet:
            return ProgressLines()
        if self.json:
            return ProgressLines(on_event=lambda fields: self.event("progress", **fields))
        return ProgressLines(stream=sys.stderr)

    @asynccontextmanager
    async def watch(
        self, client: "NodeClient", artifact: "ArtifactId", name: str, expected: int
    ) -> AsyncIterator[Watch]:
        """Show a transfer, as `Listener` asks: by events with --json, else in a view of all
        machines."""
        from strew.cli.views.live import live_view  # takes long to import

        watch = Watch(self.progress() if self.json else ProgressLines())
        screen = Screen(None if self.json or self.quiet else sys.stderr)
        with closing(watch.progress):
            async with live_view(client, artifact, screen, name, expected) as view:
                yield watch
                view.origin_sent_ratio = watch.origin_sent_ratio

    def _write_json(self, fields: Mapping[str, Any]) -> None:
        # ASCII only: independent of the locale, and preserves file names that are not UTF-8
        write(sys.stdout, json_text.dumps(fields, separators=(",", ":")) + "\n")


def warn_once(text: str) -> None:
    """Print a warning of the running command, unless it has been printed. A command may read its
    settings several times."""
    WARN.get(Printer().warn)(text)


def write(stream: TextIO, text: str) -> None:
    """Write and flush, so that readers of a pipe get each line at once.

    An error of stderr is ignored. A closed stdout raises BrokenPipeError, which ends the command.
    """
    try:
        stream.write(text)
        stream.flush()
    except OSError:
        if stream is sys.stdout:
            raise
