"""cyclopts derives a command's arguments from its signature each time that it parses. That takes a
quarter of the processor time of a process in a test, so tests derive them once for each command.
Commands in a new interpreter do without this."""

import copy
from collections.abc import Callable, Iterable
from typing import Any

from cyclopts import App, Argument, ArgumentCollection

from strew.cli.call import root_app
from strew.cli.main import COMMANDS

_assemble = App.assemble_argument_collection
_collect: Callable[[Iterable[Argument]], ArgumentCollection] = ArgumentCollection
_derived: dict[object, ArgumentCollection] = {}


def derive_arguments_once(*commands: str) -> None:
    """From now on, in this process and its forks. Those of `commands` are derived at once."""
    App.assemble_argument_collection = _assemble_once  # type: ignore[method-assign, assignment]
    for name in commands:
        root_app([COMMANDS[name]])[name].assemble_argument_collection()


def _assemble_once(app: App, **how: Any) -> ArgumentCollection:
    if how:  # for a help text
        return _assemble(app, **how)
    if app.default_command not in _derived:
        _derived[app.default_command] = _assemble(app)
    return _unused_copy(_derived[app.default_command])


def _unused_copy(arguments: ArgumentCollection) -> ArgumentCollection:
    """Parsing stores words and values in the arguments."""
    copies = {id(argument): copy.copy(argument) for argument in arguments}
    for argument in copies.values():
        argument.tokens = []
        argument.children = _collect(copies[id(child)] for child in argument.children)
    return _collect(copies.values())
