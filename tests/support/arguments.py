"""cyclopts derives a command's arguments from its signature each time that it parses. That takes a
quarter of the processor time of a process in a test, so tests derive them once for each command.
Commands in a new interpreter do without this."""

import copy
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any

from cyclopts import App, Argument, ArgumentCollection
from docstring_parser.attrdoc import AttributeDocstrings

from strew.cli.call import root_app
from strew.cli.main import COMMANDS

_assemble = App.assemble_argument_collection
_derive_negatives = Argument.negatives.fget  # type: ignore[attr-defined]
_read_attributes = AttributeDocstrings.get_attr_docs
_collect: Callable[[Iterable[Argument]], ArgumentCollection] = ArgumentCollection
_derived: dict[object, ArgumentCollection] = {}
_negatives: dict[tuple[int, int], tuple[str, ...]] = {}
"""The flags with --no- of each argument in `_derived`, which parsing asks for again and again."""


def derive_arguments_once(*commands: str) -> None:
    """From now on, in this process and its forks. Those of `commands` are derived at once."""
    App.assemble_argument_collection = _assemble_once  # type: ignore[method-assign, assignment]
    Argument.negatives = property(_known_negatives)  # type: ignore[method-assign, assignment]
    AttributeDocstrings.get_attr_docs = staticmethod(_attributes_of)  # type: ignore[method-assign]
    for name in commands:
        root_app([COMMANDS[name]])[name].assemble_argument_collection()


@cache
def _attributes_of(group: type) -> dict[str, Any]:
    """The docstrings of a group of flags, for which each help text would parse its module again."""
    return _read_attributes(AttributeDocstrings(), group)


def _assemble_once(app: App, **how: Any) -> ArgumentCollection:
    if how:  # for a help text
        return _assemble(app, **how)
    if app.default_command not in _derived:
        kept = _derived.setdefault(app.default_command, _assemble(app))
        _negatives.update({_identity(argument): _derive_negatives(argument) for argument in kept})
    return _unused_copy(_derived[app.default_command])


def _identity(argument: Argument) -> tuple[int, int]:
    """The copies of an argument have the same identity."""
    return id(argument.parameter), id(argument.field_info)


def _known_negatives(argument: Argument) -> tuple[str, ...]:
    known = _negatives.get(_identity(argument))
    return _derive_negatives(argument) if known is None else known


def _unused_copy(arguments: ArgumentCollection) -> ArgumentCollection:
    """Parsing stores words and values in the arguments."""
    copies = {id(argument): copy.copy(argument) for argument in arguments}
    for argument in copies.values():
        argument.tokens = []
        argument.children = _collect(copies[id(child)] for child in argument.children)
    return _collect(copies.values())
