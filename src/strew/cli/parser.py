"""Parses command lines with cyclopts, which also writes the help pages, and words its errors."""

import difflib
import inspect
import re
from collections.abc import Callable, Iterable
from functools import cache
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import cyclopts
from cyclopts import (
    App,
    CycloptsError,
    MissingArgumentError,
    UnknownCommandError,
    UnknownOptionError,
    UnusedCliTokensError,
)

from strew.cli.inputs.parameters import FLAG_GROUPS, CommandApp, Heading, Parameter
from strew.client.output.text import one_line
from strew.errors import UsageError, may_be_key, quoted, tickets_in
from strew.settings.keys import KEYS

_HELP_FLAGS = ("--help", "-h")

_MAY_BE_EMPTY = ("--name", "--node-flags", "--push-flags", "--remote-strew", "--rsh", "--times")
"""Flags for which an empty value is harmless. Those of settings are judged when they are loaded."""

_UNSET = "perhaps a shell variable is not set"


def root_of(apps: Iterable[CommandApp]) -> App:
    """Build the App of cyclopts that has these commands."""
    root = App(name="strew", help_flags=_HELP_FLAGS, version_flags=[], help_format="plaintext")
    for app in apps:
        root.command(_app_of(app))
    return root


def parse(app: CommandApp, tokens: list[str]) -> tuple[Callable[..., Any], inspect.BoundArguments]:
    """Return the function that the words after a command's name call, and its arguments. That may
    be a function that prints a help page. Raises UsageError for invalid arguments."""
    root = root_of([app])
    try:
        function, bound, _ = root.parse_args(
            [app.name, *tokens], exit_on_error=False, print_error=False
        )
    except CycloptsError as error:
        raise _usage_error(error, app, root, tokens) from None
    _refuse_empty(root, app, tokens)
    return function, bound


@cache
def _app_of(declared: CommandApp) -> App:
    app = App(
        name=declared.name,
        help=declared.help,
        usage=declared.usage,
        help_flags=_HELP_FLAGS,
        version_flags=[],
    )
    if declared.function is not None:
        _annotate(declared.function)
        app.default(declared.function)
    for function, options in declared.subcommands:
        _annotate(function)
        app.command(function, **options)
    return app


@cache
def _annotate(owner: Any) -> None:
    """Replace each Parameter by that of cyclopts, in the annotations of a function or a group of
    flags, and of the groups that it takes."""
    hints = get_type_hints(owner, include_extras=True)
    for hint in hints.values():
        for group in reversed(getattr(hint, "__mro__", ())):
            if hasattr(group, "__dataclass_fields__"):
                _annotate(group)
    owner.__annotations__ = {name: _annotated(hints[name]) for name in owner.__annotations__}
    if owner in FLAG_GROUPS:
        _translated(FLAG_GROUPS[owner])(owner)


def _annotated(hint: object) -> object:
    if get_origin(hint) is not Annotated:
        return hint
    kind, *notes = get_args(hint)
    return Annotated[
        kind, *(_translated(each) if isinstance(each, Parameter) else each for each in notes)
    ]


def _translated(parameter: Parameter) -> cyclopts.Parameter:
    given = {name: value for name, value in vars(parameter).items() if value is not None}
    if isinstance(parameter.group, Heading):
        given["group"] = _section(parameter.group)
    return cyclopts.Parameter(**given)


@cache
def _section(heading: Heading) -> cyclopts.Group:
    return cyclopts.Group(heading.name, sort_key=heading.sort_key)


def _refuse_empty(root: App, command: CommandApp, tokens: list[str]) -> None:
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
        if word not in _MAY_BE_EMPTY and word.removeprefix("--") not in KEYS:
            raise UsageError(f"{word} is empty", hint=f"{_UNSET}; or leave the flag out")


def _usage_error(
    error: CycloptsError, command: CommandApp, root: App, tokens: list[str]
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
