"""`strew completion`: scripts for shells, and the words that they offer after TAB.

Modules that only some completions need are imported when they are used, because the user waits.
"""

import os
import shlex
import sys
from collections.abc import Iterable
from itertools import pairwise
from pathlib import PurePath
from typing import Annotated, Literal, get_args

from strew.cli.call import command_app
from strew.cli.inputs.parameters import Parameter
from strew.cli.main import COMMANDS, Command
from strew.cli.terminal.output import Output
from strew.client.loading import lean_aiohttp
from strew.content.reference import REFERENCE_PATTERN
from strew.errors import StrewError, UsageError
from strew.regexes import regex
from strew.settings.config import load
from strew.settings.keys import KEYS
from strew.settings.settings import Settings

Shell = Literal["bash", "zsh", "fish"]

app = command_app("completion", "Print the script for tab completion in a shell.")

_INSTALL: dict[Shell, str] = {
    "bash": 'add to ~/.bashrc:  eval "$(strew completion bash)"',
    "zsh": "write to a folder of $fpath:  strew completion zsh > ~/.zfunc/_strew",
    "fish": "install:  strew completion fish > ~/.config/fish/completions/strew.fish",
}

_SCRIPTS: dict[Shell, str] = {
    # bash splits app:1.0 into three words, and replaces only the last one
    "bash": """\
_strew() {
  local IFS=$'\\n' line=${COMP_LINE:0:COMP_POINT}
  local last=${line##*[[:space:]]}
  COMPREPLY=($(strew completion words -- "$line" 2>/dev/null))
  [[ $last == *:* && $COMP_WORDBREAKS == *:* ]] && COMPREPLY=("${COMPREPLY[@]#"${last%:*}":}")
}
complete -o default -F _strew strew""",
    "zsh": """\
#compdef strew
local -a found=(${(f)"$(strew completion words -- "${(j: :)${(@q)words[1,CURRENT]}}" 2>/dev/null)"})
if (( $#found )); then compadd -a found; else _files; fi""",
    "fish": """\
complete -c strew -a '(strew completion words -- (commandline -cp) 2>/dev/null)'""",
}


@app.default
def completion(
    shell: Annotated[
        Shell | None, Parameter(help="Shell to print it for. [default: $SHELL]")
    ] = None,
    /,
    *,
    out: Output = Output(),
) -> None:
    """Print the script for a shell, by default that of $SHELL."""
    chosen = shell or _shell_of(os.environ.get("SHELL", ""))
    script = _SCRIPTS[chosen]
    out.line(script)
    if sys.stdout.isatty():  # otherwise it is being installed
        out.note(_INSTALL[chosen])
    out.result(shell=chosen, script=script)


@app.command()
def words(
    line: Annotated[str, Parameter(help="The command line up to the cursor.")],
    /,
    *,
    out: Output = Output(),
) -> None:
    """Print possible next words, one per line (used by the scripts)."""
    found = candidates(line)
    for word in found:
        out.line(word)
    out.result(words=found)


def _shell_of(path: str) -> Shell:
    for shell in get_args(Shell):
        if PurePath(path).name == shell:
            return shell  # type: ignore[no-any-return]  # get_args() is typed as Any
    raise UsageError("cannot detect the shell", hint="name it: strew completion bash")


# --- candidates ----------------------------------------------------------------------------------

ASK_WITHIN_S = 1.0
"""Timeout for fetching published names, as the shell hangs in the meantime."""

_REFERENCE = regex(REFERENCE_PATTERN)
_SUBCOMMANDS = ("completion", "config", "key", "mirror", "token")
_FIRST_IS_REFERENCE = ("activate", "get", "rm", "show", "status", "top")


def candidates(line: str) -> list[str]:
    """Possible completions of the last word of `line`. Paths are left to the shell."""
    typed = _split(line)
    last = typed.pop()
    return sorted(word for word in _fitting(typed[1:], last) if word.startswith(last))


def _split(line: str) -> list[str]:
    """The words of a line. The last one is being typed, and can be empty."""
    try:
        words = shlex.split(line)
    except ValueError:  # unclosed quote
        words = line.split()
    return [*words, ""] if line[-1:].isspace() or not words else words


def _fitting(before: list[str], last: str) -> Iterable[str]:
    if not before:
        return COMMANDS
    command = COMMANDS.get(before[0])
    if command is None:
        return ()
    if last.startswith("-"):
        return _flags(command, before[1:])
    if before[-1].startswith("--"):
        unit = KEYS[before[-1][2:]].unit if before[-1][2:] in KEYS else ""
        return unit.split("|") if "|" in unit else ()
    if command.name in _SUBCOMMANDS and len(before) == 1:
        return _below(command)
    if before == ["config", "explain"]:
        return KEYS
    if command.name == "mirror" and len(before) == 2:
        from strew.mirrors.runtimes.runtime import RUNTIMES

        return RUNTIMES
    arguments = [word for word in before[1:] if not word.startswith("-")]
    wanted = 0 if command.name in _FIRST_IS_REFERENCE else 1 if command.name == "push" else None
    return _names(before) if len(arguments) == wanted else ()


def _below(command: Command) -> Iterable[str]:
    from strew.cli.call import root_app

    app = root_app([command])[command.name]
    return [name for name in app if not name.startswith("-") and app[name].show]


def _flags(command: Command, words: list[str]) -> Iterable[str]:
    from strew.cli.call import root_app

    app = root_app([command])[command.name]
    if words and words[0] in app:
        app = app[words[0]]
    arguments = app.assemble_argument_collection() if app.default_command is not None else ()
    shown = (name for argument in arguments if argument.show for name in argument.names)
    return {"--help", *(name for name in shown if name.startswith("--"))}


def _names(before: list[str]) -> Iterable[str]:
    """Published names from the process at --at; none if it does not answer in time."""
    given = dict(pairwise(before))
    flags = {key: given.get(f"--{key}") for key in ("at", "fleet-key", "token")}
    try:
        settings = load(flags, config_path=given.get("--config")).settings
        names = _published(settings)
        return list(filter(_REFERENCE.match, names))  # the shell inserts them without quoting
    except (StrewError, OSError):
        return ()


def _published(settings: Settings) -> list[str]:
    import asyncio

    with lean_aiohttp():
        from strew.client.connection import connected

    async def ask() -> list[str]:
        async with asyncio.timeout(ASK_WITHIN_S), connected(settings) as client:
            return [record.reference for record in await client.names()]

    return asyncio.run(ask())
