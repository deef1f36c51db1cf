"""The manual page strew(1), made from the help pages of all commands.

python -m packages.manpage > strew.1
"""

import re
import sys
from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import groupby
from typing import Any

from cyclopts import App
from cyclopts.help import HelpPanel
from rich.console import Console, ConsoleOptions

from packages.exit_codes import exit_codes
from strew import __version__
from strew.cli.call import root_app
from strew.cli.main import COMMANDS, GROUPS
from strew.errors import MANUAL
from strew.settings.keys import KEYS

SUMMARY = "spreads large files from one machine to thousands, peer to peer"

COMMON = "Output"
"""The heading of the flags that every command has; the page explains them once."""

FILES = {
    "~/.config/strew/config.toml": "Settings of commands, and of processes, unless --config or "
    "STREW_CONFIG names another file.",
    "/etc/strew/serve.toml, /etc/strew/node.toml": "Settings of the systemd units strew-serve and "
    "strew-node, and of commands that root runs beside them.",
    "/etc/strew/fleet.key": "A fleet key for strew-node, in place of a join token.",
    "/etc/strew/registries.json": "Logins of the systemd units for container registries.",
    "/var/lib/strew-serve, /var/lib/strew-node": "Data of the systemd units.",
}

PAGES = {
    "README.md": "First steps, and the list of all pages of the manual.",
    "docs/troubleshooting.md": "What to do if something is wrong, by symptom.",
    "docs/scripting.md": "What commands print with --json.",
}

_SPECIAL = {
    "\\": r"\e",
    "-": r"\-",
    "'": r"\(aq",
    '"': r"\(dq",
    "`": r"\(ga",
    "^": r"\(ha",
    "~": r"\(ti",
}


def escaped(text: str) -> str:
    """Text that roff prints as it is."""
    signs = (
        _SPECIAL.get(sign, sign) if sign.isascii() else f"\\[u{ord(sign):04X}]" for sign in text
    )
    whole = "".join(signs)
    return rf"\&{whole}" if whole.startswith(".") else whole


class Roff:
    """Formats help pages of cyclopts as parts of a manual page, instead of boxes on a terminal."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.common: list[str] = []

    def render_usage(self, console: Console, options: ConsoleOptions, usage: Any) -> None:
        text = text_of(console, usage).removeprefix("Usage: ")
        self.lines += [f".B {escaped(text)}"]

    def render_description(
        self, console: Console, options: ConsoleOptions, description: Any
    ) -> None:
        self.lines += _paragraphs(text_of(console, description))

    def __call__(self, console: Console, options: ConsoleOptions, panel: HelpPanel) -> None:
        rows: list[str] = []
        for entry in panel.entries:
            names = " ".join(entry.display_labels_with_metavar)
            rows += [".TP", f".B {escaped(names)}", escaped(text_of(console, entry.description))]
        if panel.title == COMMON:
            self.common = rows
        elif rows:
            self.lines += [".PP", f"{escaped(text_of(console, panel.title))}:", *rows]


def text_of(console: Console, shown: Any) -> str:
    with console.capture() as captured:
        console.print(shown, end="")
    return "\n".join(line.rstrip() for line in captured.get().splitlines()).strip()


def _paragraphs(text: str) -> Iterator[str]:
    for paragraph in re.split(r"\n\s*\n|\n(?=\* )", text):
        is_bullet = paragraph.startswith("* ")
        yield r".IP \(bu 2" if is_bullet else ".PP"
        yield escaped(" ".join(paragraph.removeprefix("* ").split()))


def _commands() -> tuple[list[str], list[str]]:
    """The sections of all commands, and the flags that all of them have."""
    console = Console(width=10_000, color_system=None, force_terminal=False)
    root = root_app(COMMANDS.values())
    lines: list[str] = []
    common: list[str] = []
    for title, commands in GROUPS.items():
        lines.append(f".SH {escaped(title.upper())}")
        for command in commands:
            for words in with_subcommands((command.name,), root[command.name]):
                root.help_formatter = roff = Roff()
                root.help_print(words, console=console)
                lines += [f".SS {escaped(' '.join(('strew', *words)))}", *roff.lines]
                common = common or roff.common
    return lines, common


def with_subcommands(words: tuple[str, ...], app: App) -> Iterator[tuple[str, ...]]:
    yield words
    for name in app:
        if not name.startswith("-") and app[name].show:
            yield from with_subcommands((*words, name), app[name])


def _exit_status() -> Iterator[str]:
    for status, rows in groupby(exit_codes(), key=lambda row: row.status):
        yield from (".TP", f".B {status}", escaped(" ".join(row.meaning for row in rows)))


def _settings() -> Iterator[str]:
    yield escaped(
        "A flag wins over an environment variable, which wins over the settings file. The setting "
        "rate-up is the flag --rate-up and the variable STREW_RATE_UP. "
        "'strew config explain' says more about each."
    )
    for setting in KEYS.values():
        default = f" Default: {setting.default}." if setting.default else ""
        reloads = " A reload applies it." if setting.reloads else ""
        about = setting.about.rstrip(".")
        if not re.match(r"\w+:", about):  # a value such as "lab:" stays as it is typed
            about = about[0].upper() + about[1:]
        yield from (".TP", f".B {escaped(setting.key)}", escaped(f"{about}.{default}{reloads}"))


def page(date: datetime) -> str:
    """The whole page in roff's language."""
    commands, common = _commands()
    lines = [
        f'.TH STREW 1 "{date:%Y-%m-%d}" "strew {escaped(__version__)}"',
        ".SH NAME",
        rf"strew \- {escaped(SUMMARY)}",
        ".SH SYNOPSIS",
        r".B strew",
        r"\fICOMMAND\fR [\fIARGUMENTS\fR] [\fB\-\-json\fR] [\fB\-\-quiet\fR]",
        ".SH DESCRIPTION",
        escaped(
            "A file is published under a name. Every machine that follows the name fetches the "
            "file, verifies it, puts it in place, and passes on what it has to others."
        ),
        ".PP",
        escaped(
            "A reference to a published file is NAME:TAG, an artifact id (blake3:...) or "
            "strew://HOST:PORT/NAME:TAG."
        ),
        ".SH OPTIONS",
        "All commands have these:",
        *common,
        *(".TP", r".B \-\-help \-h", "Help for the command."),
        *commands,
        ".SH SETTINGS",
        *_settings(),
        ".SH FILES",
    ]
    for path, about in FILES.items():
        lines += [".TP", f".I {escaped(path)}", escaped(about)]
    lines += [".SH EXIT STATUS", *_exit_status(), ".SH SEE ALSO"]
    for path, about in PAGES.items():
        lines += [".TP", f".I {escaped(f'/usr/{MANUAL}/{path}')}", escaped(about)]
    return "\n".join([*lines, ""])


if __name__ == "__main__":
    sys.stdout.write(page(datetime.now(UTC)))
