"""Declares the arguments of commands in the terms of cyclopts, without importing it.

strew.cli.inputs.plain_arguments reads most command lines by these declarations. strew.cli.parser
hands them to cyclopts for all others."""

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from msgspec import Struct

_Group = TypeVar("_Group", bound=type)
_Function = TypeVar("_Function", bound=Callable[..., Any])


class Heading(Struct, frozen=True):
    """A section of a help page. Sections with a lower `sort_key` come first."""

    name: str
    sort_key: int


@dataclass(kw_only=True, eq=False, repr=False)
class Parameter:
    """Describes an argument in `Annotated`, or decorates a dataclass whose fields are flags. The
    fields are those of `cyclopts.Parameter`, and None stands for its default."""

    name: str | list[str] | None = None
    env_var: str | None = None
    negative: str | None = None
    allow_leading_hyphen: bool | None = None
    parse: bool | None = None
    help: str | None = None
    metavar: str | None = None
    group: Heading | str | None = None
    show: bool | None = None
    show_choices: bool | None = None
    show_default: bool | None = None
    show_env_var: bool | None = None

    def __call__(self, group: _Group) -> _Group:
        FLAG_GROUPS[group] = self
        return group


FLAG_GROUPS: dict[type, Parameter] = {}
"""The decorated dataclasses."""


class CommandApp:
    """The help text and the functions of one command."""

    def __init__(self, name: str, help: str, usage: str | None) -> None:
        self.name, self.help, self.usage = name, help, usage
        self.function: Callable[..., Any] | None = None
        self.signature = inspect.Signature()
        """The signature of `function` as it was declared."""
        self.subcommands: list[tuple[Callable[..., Any], dict[str, Any]]] = []

    def default(self, function: _Function) -> _Function:
        """Register the function that runs if no subcommand is given."""
        self.function, self.signature = function, inspect.signature(function, eval_str=True)
        return function

    def command(self, **options: str | bool | None) -> Callable[[_Function], _Function]:
        """Return a decorator that registers a subcommand, with options of `cyclopts.App`."""

        def register(function: _Function) -> _Function:
            self.subcommands.append((function, options))
            return function

        return register
