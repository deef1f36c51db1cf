"""Writes the table of settings and the page of commands, from the texts of `--help`.

.venv/bin/python -m tests.docs.reference
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cyclopts.help import HelpPanel
from rich.console import Console, ConsoleOptions

from packages.manpage import COMMON, text_of, with_subcommands
from strew.cli.call import root_app
from strew.cli.main import COMMANDS, GROUPS
from strew.settings.keys import KEYS
from tests.docs.generated import with_generated

FOLDER = Path(__file__).parents[2] / "docs/reference"

SETTING_FLAGS = {setting.flag for setting in KEYS.values()} | {"--config"}

FOR_DEVELOPERS = ("lab", "sim")
"""Commands of which the page has only the summary."""

FORMS = {"s": "time", "bytes": "size", "bytes or %": "size or %", "bytes/s": "rate"}
"""Units, as the page's table of the forms of values calls them."""


def escaped(text: str) -> str:
    """Text that Markdown shows as it is, on one line."""
    return re.sub(r"([*<|\[])", r"\\\1", " ".join(text.split()))


class Markdown:
    """Formats help pages of cyclopts as sections of the page of commands."""

    def __init__(self) -> None:
        self.text: list[str] = []
        self.rows: list[tuple[str, str]] = []

    def render_usage(self, console: Console, options: ConsoleOptions, usage: Any) -> None:
        self.text += ["", f"    {text_of(console, usage).removeprefix('Usage: ')}"]

    def render_description(
        self, console: Console, options: ConsoleOptions, description: Any
    ) -> None:
        for paragraph in re.split(r"\n\s*\n|\n(?=\* )", text_of(console, description)):
            example = paragraph.removeprefix("For example: ")
            self.text += [
                "",
                escaped(paragraph) if example == paragraph else f"Example: `{example}`",
            ]

    def __call__(self, console: Console, options: ConsoleOptions, panel: HelpPanel) -> None:
        if panel.title == COMMON or panel.format == "command":
            return
        for entry in panel.entries:
            label = " ".join(entry.display_labels_with_metavar)
            if panel.title in ("Settings", "Advanced") and label.split()[0] in SETTING_FLAGS:
                continue
            self.rows.append((label, escaped(text_of(console, entry.description))))

    def lines(self, name: str, explained: dict[tuple[str, str], str]) -> Iterator[str]:
        """Format the section of one command, with links to the flags that another one explains.

        `explained` has the first command of each row, and gets the new rows of this one.
        """
        yield from self.text
        own: list[str] = []
        shared: dict[str, list[str]] = defaultdict(list)
        for label, about in self.rows:
            first = explained.setdefault((label, about), name)
            if first == name:
                own.append("| `{}` | {} |".format(label.replace("|", r"\|"), about))
            else:
                shared[first].append(f"`{label.split()[0]}`")
        if own:
            yield from ("", "| argument | meaning |", "|---|---|", *own)
        for first, labels in shared.items():
            link = f"[{first}](#strew-{first.replace(' ', '-')})"
            yield from ("", f"As for {link}: {', '.join(labels)}.")

    def summary(self, name: str) -> Iterator[str]:
        """Format only the usage, the example and the first paragraph of one command."""
        usage, example, paragraph, *_ = filter(None, self.text)
        yield from ("", usage, "", example, "", f"{paragraph} See `strew {name} --help`.")


def commands() -> Iterator[str]:
    console = Console(width=10_000, color_system=None, force_terminal=False)
    root = root_app(COMMANDS.values())
    explained: dict[tuple[str, str], str] = {}
    for title, group in GROUPS.items():
        yield f"## {title}"
        for command in group:
            for words in with_subcommands((command.name,), root[command.name]):
                root.help_formatter = section = Markdown()
                root.help_print(words, console=console)
                name = " ".join(words)
                yield from ("", f"### strew {name}")
                if name in FOR_DEVELOPERS:
                    yield from section.summary(name)
                else:
                    yield from section.lines(name, explained)
        yield ""


def settings() -> Iterator[str]:
    yield "## All settings"
    yield "| setting | value | default | changed by | meaning |"
    yield "|---|---|---|---|---|"
    for key, setting in sorted(KEYS.items()):
        value = escaped(FORMS.get(setting.unit, setting.unit).replace("|", ", "))
        value += "; a list" if setting.many else ""
        default = f"`{setting.default}`" if setting.default else ""
        change = "reload" if setting.reloads else "restart"
        yield f"| `{key}` | {value} | {default} | {change} | {escaped(setting.about)} |"
    yield ""


def pages() -> dict[Path, str]:
    parts = {FOLDER / "commands.md": commands(), FOLDER / "settings.md": settings()}
    return {
        page: with_generated(page, "tests.docs.reference", "\n".join(lines))
        for page, lines in parts.items()
    }


if __name__ == "__main__":
    for page, text in pages().items():
        page.write_text(text)
