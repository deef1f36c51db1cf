"""Reads plain command lines, which spares a command the import and the analysis of cyclopts.

A line is plain if it has only switches, flags with a text, and positional texts, all of them valid
and spelled as declared. cyclopts gives the same result for these;
tests/cli/inputs/test_plain_arguments.py compares the two. Nothing is refused here: help pages,
errors, numbers, choices and the variables of flags are left to strew.cli.parser."""

import dataclasses
import inspect
import os
from collections.abc import Sequence
from typing import Any, get_args

from msgspec import Struct

from strew.cli.inputs.parameters import FLAG_GROUPS, CommandApp, Parameter

_SWITCH, _TEXT, _TEXTS = (bool, bool | None), (str, str | None), list[str] | None


class _NotPlain(Exception):
    """The command line is one for cyclopts."""


class _Flag(Struct):
    """The type of a flag, and where its value goes: to `values[key]`."""

    kind: object
    values: dict[str, Any]
    key: str


def bind_plain(app: CommandApp, tokens: Sequence[str]) -> inspect.BoundArguments | None:
    """Bind the words after a command's name to its function. Returns None unless they are plain."""
    if app.subcommands:
        return None
    signature = app.signature
    hints = {name: parameter.annotation for name, parameter in signature.parameters.items()}
    flags: dict[str, _Flag] = {}
    keywords: dict[str, Any] = {}
    groups: dict[str, dict[str, Any]] = {}
    try:
        # backwards, so that a flag of two groups goes to the first one
        for name, parameter in reversed([*signature.parameters.items()]):
            if parameter.kind is not parameter.KEYWORD_ONLY:
                if _declared(hints[name])[0] not in _TEXT:
                    return None
            elif hints[name] in FLAG_GROUPS:
                groups[name] = {}
                for field in dataclasses.fields(hints[name]):
                    flags |= _flags_of(field.type, groups[name], field.name)
            else:
                flags |= _flags_of(hints[name], keywords, name)
        positional = _read(tokens, flags)
    except _NotPlain:
        return None
    keywords |= {name: hints[name](**values) for name, values in groups.items() if values}
    try:
        return signature.bind(*positional, **keywords)
    except TypeError:  # too many arguments, or too few
        return None


def _declared(hint: object) -> tuple[object, list[str]]:
    """Return the type and the names of an argument. Raises _NotPlain if a variable sets it."""
    kind, *parameters = get_args(hint) or (hint,)
    names: str | list[str] = []
    for parameter in parameters:
        if not isinstance(parameter, Parameter) or (parameter.env_var or "") in os.environ:
            raise _NotPlain
        names = parameter.name or names
    return kind, [names] if isinstance(names, str) else names


def _flags_of(hint: object, values: dict[str, Any], key: str) -> dict[str, _Flag]:
    """Return a flag under each of its names. Raises _NotPlain if it is not declared."""
    if not get_args(hint):
        raise _NotPlain
    kind, names = _declared(hint)
    return dict.fromkeys(names, _Flag(kind, values, key))


def _read(tokens: Sequence[str], flags: dict[str, _Flag]) -> list[str]:
    """Store the values of the flags, and return the positional arguments. Raises _NotPlain."""
    positional, words = [], iter(tokens)
    for word in words:
        if not word.startswith("-"):
            positional.append(_text(word))
            continue
        name, equals, joined = word.partition("=") if word.startswith("--") else (word, "", "")
        flag = flags.get(name)
        if flag is None or (flag.key in flag.values and flag.kind != _TEXTS):
            raise _NotPlain
        if flag.kind in _SWITCH and not equals:
            flag.values[flag.key] = True
            continue
        text = _text(joined if equals else next(words, ""))
        if flag.kind in _TEXT:
            flag.values[flag.key] = text
        elif flag.kind == _TEXTS:
            flag.values.setdefault(flag.key, []).append(text)
        else:
            raise _NotPlain
    return positional


def _text(word: str) -> str:
    """Return a value as it is. Raises _NotPlain if it is blank, or if cyclopts may take it for a
    flag, for JSON or for None."""
    bare = word.strip().lower()
    if bare in ("", "none", "null") or bare.startswith(("-", "[", "{")):
        raise _NotPlain
    return word
