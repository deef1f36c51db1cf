"""Runs one command: imports its module, parses its arguments, returns its exit code.

A command is a function registered in its module's `app` (see `command_app`), with the parameter
`out: Output = Output()`. It may be async. It returns the exit code, or None for 0.
"""

import asyncio
import atexit
import difflib
import gc
import importlib
import inspect
import re
from typing import TYPE_CHECKING

from cyclopts import (
    App,
    CycloptsError,
    MissingArgumentError,
    UnknownCommandError,
    UnknownOptionError,
    UnusedCliTokensError,
)

from strew.agent.supervision import is_restarting, run_again
from strew.cli.terminal.output import Output
from strew.cli.terminal.streams import finish_writing
from strew.client.loading import without_authorities
from strew.client.output.text import one_line
from strew.errors import UsageError, may_be_key, quoted, tickets_in
from strew.settings.keys import ANY_KEYS

if TYPE_CHECKING:
    from collections.abc import Iterable

    from strew.cli.main import Command


# Skip the garbage collection at exit: it takes 0.1 s of CPU, which nodes on this machine can use.
atexit.register(gc.freeze)


EXAMPLES: dict[str, str] = {
    "access": "strew access",
    "activate": "strew activate app:1.3 --waves canary,10%,100% --pause 5m",
    "completion": 'eval "$(strew completion bash)"',
    "config": "strew config explain rate-up",
    "cp": "strew cp model 'gpu[1-16],db:models'",
    "csi": "sudo strew csi --allow 'shop=model:*'",
    "demo": "strew demo --nodes 16",
    "doctor": "strew doctor --join 10.0.0.1",
    "encrypt": "strew encrypt",
    "evict": "strew evict web4 --dry-run",
    "forget": "strew forget web7",
    "gc": "strew gc --dry-run",
    "get": "strew get app:1.0 -o app.bin --at 10.0.0.1",
    "key": "strew key new release.key",
    "lab": "sudo strew lab",
    "lock": "strew lock --dry-run",
    "ls": "strew ls --at 10.0.0.1",
    "mirror": "sudo strew mirror install containerd",
    "node": "strew node --join 10.0.0.1 --listen 0.0.0.0 --follow 'app:*' --into app",
    "push": "strew push app.bin app:1.0 --wait",
    "rm": "strew rm app:1.0",
    "rollback": "strew rollback app",
    "serve": "strew serve --listen 0.0.0.0",
    "share": "strew share model",
    "show": "strew show app:1.0",
    "sim": "strew sim --nodes 1000 --size 5GB --rate 5Gbit",
    "state": "strew state copy /var/lib/strew-serve/data postgresql://strew@db/strew",
    "status": "strew status app:1.0 --watch",
    "token": "strew token new --role publish --scope 'app:*'",
    "top": "strew top",
    "verify": "strew verify /srv/app/app.bin",
}
"""The example in the help of each command."""

OPTIONAL_ARGUMENTS: dict[str, str] = {
    "completion": "[SHELL]",
    "config explain": "[SETTING]",
    "cp": "SOURCE HOSTS:FOLDER",
    "gc": "[ARTIFACTS...]",
    "key show": "[KEY]",
    "mirror remove": "[RUNTIME]",
    "push": "SOURCE [NAME:TAG]",
    "forget": "HOST...",
    "rm": "NAME:TAG...",
    "status": "[REFERENCE]",
    "top": "[REFERENCE]",
}
"""The arguments of commands that have optional ones, which cyclopts would show as [ARGS]."""

_PACKING = ("cp", "get", "push", "share")
"""The commands that transfer files and write no log."""

_MAY_BE_EMPTY = ("--name", "--node-flags", "--push-flags", "--remote-strew", "--rsh", "--times")
"""Flags for which an empty value is harmless. Those of settings are judged when they are loaded."""

_UNSET = "perhaps a shell variable is not set"


def usage(command: str) -> str | None:
    """The first line of a command's help; None if that of cyclopts will do."""
    arguments = OPTIONAL_ARGUMENTS.get(command)
    return f"strew {command} [OPTIONS] {arguments}" if arguments else None


def command_app(name: str, about: str) -> App:
    """The App of a command module; `about` is the text of `strew NAME --help`."""
    example = f"For example: {EXAMPLES[name]}\n\n" if name in EXAMPLES else ""
    return App(
        name=name,
        help=example + about,
        usage=usage(name),
        help_flags=["--help", "-h"],
        version_flags=[],
    )


def root_app(commands: "Iterable[Command]") -> App:
    """An App with these commands; imports their modules."""
    root = App(name="strew", help_flags=["--help", "-h"], version_flags=[], help_format="plaintext")
    with without_authorities():
        for command in commands:
            root.command(importlib.import_module(command.module).app)
    return root


def call(command: "Command", tokens: list[str], out: Output) -> int:
    """Run `command` with the arguments `tokens`. Sets --json and --quiet in `out`.

    Raises UsageError for invalid arguments, and what the command raises.
    """
    root = root_app([command])
    try:
        function, bound, _ = root.parse_args(
            [command.name, *tokens], exit_on_error=False, print_error=False
        )
    except CycloptsError as error:
        raise _usage_error(error, command, root, tokens) from None
    _refuse_empty(root, command, tokens)
    bound.apply_defaults()
    parsed = [(name, value) for name, value in bound.arguments.items() if type(value) is Output]
    for name, value in parsed:
        out.json, out.quiet = value.json, value.quiet
        bound.arguments[name] = out
    if parsed and command.name in _PACKING:
        _warn_without_zstd(out)
    if not gc.isenabled():
        gc.freeze()  # what was imported stays
        gc.enable()
    result = function(*bound.args, **bound.kwargs)
    if inspect.iscoroutine(result):
        result = asyncio.run(result)
        if is_restarting():
            finish_writing()
            run_again()
    is_own = bool(parsed)  # otherwise cyclopts printed the help
    if is_own and not out.finished and not result:
        out.result()
    return int(result) if isinstance(result, int) else 0


def _refuse_empty(root: App, command: "Command", tokens: list[str]) -> None:
    """Raises UsageError for an empty argument. It is mostly an unset shell variable, and must not
    mean the default, which may be all names, all runtimes or the working folder."""
    is_blank = [not token.strip() for token in tokens]
    joined = [found[1] for token in tokens if (found := re.fullmatch(r"(--[\w-]+)=\s*", token))]
    if command.name == "completion" or not (joined or any(is_blank)):
        return
    app = root.parse_commands([command.name, *tokens])[1][-1]
    arguments = app.assemble_argument_collection()
    valued = {name for argument in arguments if not argument.is_flag() for name in argument.names}
    before = [word for word, is_it in zip(["", *tokens], is_blank, strict=False) if is_it]
    for word in (*joined, *before):
        if not (word.startswith("-") and word in valued):
            raise UsageError("an argument is empty: ''", hint=_UNSET)
        if word not in _MAY_BE_EMPTY and word.removeprefix("--") not in ANY_KEYS:
            raise UsageError(f"{word} is empty", hint=f"{_UNSET}; or leave the flag out")


def _warn_without_zstd(out: Output) -> None:
    from strew.packing.compression import HAS_ZSTD, WITHOUT_ZSTD, ZSTD_REMEDY

    if not HAS_ZSTD:
        out.warn(f"{WITHOUT_ZSTD} ({ZSTD_REMEDY})")


def _usage_error(
    error: CycloptsError, command: "Command", root: App, tokens: list[str]
) -> UsageError:
    """Translate an error of cyclopts into one line and a hint, without secrets."""
    if _has_split_ticket(error, tokens):
        return UsageError(
            "the ticket is split into several arguments",
            hint="run 'strew get -', and paste the ticket there",
        )
    text = str(error)
    for token in tokens:
        for typed in (token, token.partition("=")[2]):
            if "@" in typed or any(map(may_be_key, (typed, *typed.split(" ")))):
                text = text.replace(typed, quoted(typed))
    text = one_line(text).rstrip(".")
    hint = f"'strew {command.name} --help' lists its arguments"
    if isinstance(error, UnusedCliTokensError | UnknownCommandError):
        word = (error.unused_tokens or [""])[0]
        below = [name for name in root[command.name] if not name.startswith("-")]
        alike = difflib.get_close_matches(word, below, n=1)
        text = f"unexpected argument: {quoted(word)}"
        if alike or isinstance(error, UnknownCommandError):
            shown = quoted(word).strip("'")
            text = f"unknown command 'strew {command.name} {shown}'"
        if alike:
            hint = f"did you mean 'strew {command.name} {alike[0]}'?"
    elif isinstance(error, MissingArgumentError):
        text = text.rpartition('" parameter ')[2]
        if not text.startswith("-"):
            text = f"{text.partition(' ')[0]} is missing"
    elif isinstance(error, UnknownOptionError):
        text, _, near = text.partition(" Did you mean ")
        text, hint = text.rstrip("."), f"did you mean {near}" if near else hint
    return UsageError(text, hint=hint)


def _has_split_ticket(error: CycloptsError, tokens: list[str]) -> bool:
    """Whether the argument that the error would repeat is a further line of a ticket."""
    further = {word for ticket in tickets_in(" ".join(tokens)) for word in ticket.split(" ")[1:]}
    refused = (error.unused_tokens or [""])[0]
    if isinstance(error, UnknownOptionError):
        refused = error.token.keyword or error.token.value
    return len(refused) > 2 and any(word in refused for word in further)
