"""Hooks that a node runs after it installed a new version, from its own settings."""

import re
from typing import NamedTuple

from strew.content.name_patterns import matches, parse_pattern
from strew.errors import UsageError, quoted
from strew.regexes import regex

_WITH_PATTERN = regex(r"([^\s:]+(?::[^\s:]+)?):\s+(\S.*)", re.DOTALL)
"""`app:*: systemctl reload app`: a pattern of names, then a command line."""


SHELL = "/bin/sh"

_ERROR_PREFIX = regex(r"^\S*sh: (-c: )?(line )?[0-9]+: (syntax error: )?", re.IGNORECASE)
"""What a shell puts before an error."""


class Hook(NamedTuple):
    """A command line for the shell, and the pattern of the names it is for."""

    pattern: str
    line: str

    def __str__(self) -> str:
        return self.line if self.pattern == "*:*" else f"{self.pattern}: {self.line}"


def parse_hook(text: str) -> Hook:
    """A command line for all followed names, or `PATTERN: LINE` for some. Raises UsageError."""
    found = _WITH_PATTERN.fullmatch(text)
    pattern, line = found.groups() if found is not None else ("*", text)
    hint = "for example 'systemctl reload app'"
    if not line.strip():
        raise UsageError("the hook is empty", hint=hint)
    wrong = _syntax_error(line)
    if wrong:
        raise UsageError(f"{quoted(text)} is not a valid hook: {wrong}", hint=hint)
    return Hook(parse_pattern(pattern), line)


def hook_for(hooks: tuple[Hook, ...], reference: str) -> str:
    """The command line for a name; empty if there is none. The first pattern that matches
    counts."""
    return next((hook.line for hook in hooks if matches(hook.pattern, reference)), "")


def _syntax_error(line: str) -> str:
    """What the shell finds wrong in a command line, without executing it; empty if nothing."""
    import subprocess  # shell completion reads settings, too

    try:
        done = subprocess.run(
            [SHELL, "-n", "-c", line], capture_output=True, stdin=subprocess.DEVNULL, check=False
        )
    except (OSError, ValueError):  # no shell here; a null character
        return "it contains a NUL character" if "\0" in line else ""
    complaint = done.stderr.decode("utf-8", "replace").partition("\n")[0]
    return _ERROR_PREFIX.sub("", complaint).lower() if done.returncode else ""
