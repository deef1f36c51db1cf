"""Reads plain command lines, which spares a command the import and the analysis of cyclopts.
With cyclopts alone, `strew ls` executes 18 % more instructions, and `strew push` and `strew cp` of
a small file 21 % and 43 % more.

A line is plain if it has only switches, flags with a text, and positional texts, all of them valid
and spelled as declared. cyclopts gives the same result for these;
tests/cli/inputs/test_plain_arguments.py compares the two. Nothing is refused here: help pages,
errors, numbers, choices and the variables of switches and lists are left to strew.cli.parser."""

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
    variable: str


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
                kind, _, variable = _declared(hints[name])
                if kind not in _TEXT or variable in os.environ:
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


def _declared(hint: object) -> tuple[object, list[str], str]:
    """Return the type, the names and the variable of an argument. Raises _NotPlain."""
    kind, *parameters = get_args(hint) or (hint,)
    names: str | list[str] = []
    variable = ""
    for parameter in parameters:
        if not isinstance(parameter, Parameter):
            raise _NotPlain
        names, variable = parameter.name or names, parameter.env_var or variable
    if variable in os.environ and kind not in _TEXT:
        raise _NotPlain
    return kind, [names] if isinstance(names, str) else names, variable


def _flags_of(hint: object, values: dict[str, Any], key: str) -> dict[str, _Flag]:
    """Return a flag under each of its names. Raises _NotPlain if it is not declared."""
    if not get_args(hint):
        raise _NotPlain
    kind, names, variable = _declared(hint)
    return dict.fromkeys(names, _Flag(kind, values, key, variable))


def _read(tokens: Sequence[str], flags: dict[str, _Flag]) -> list[str]:
    """Store the values of the flags, and return the positional arguments. Raises _NotPlain."""
    positional, words = [], iter(tokens)
    for word in words:
        if not word.startswith("-"):
            positional.append(_text(word))
            continue
        if len(word) > 2 and word[1:].isalpha():  # joined switches, such as -aT
            _read_switches(word[1:], flags)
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
    for flag in flags.values():
        if flag.variable in os.environ:
            flag.values.setdefault(flag.key, _text(os.environ[flag.variable]))
    return positional


def _read_switches(letters: str, flags: dict[str, _Flag]) -> None:
    for letter in letters:
        flag = flags.get(f"-{letter}")
        if flag is None or flag.kind not in _SWITCH or flag.key in flag.values:
            raise _NotPlain
        flag.values[flag.key] = True


def _text(word: str) -> str:
    """Return a value as it is. Raises _NotPlain if it is blank, or if cyclopts may take it for a
    flag, for JSON or for None."""
    bare = word.strip().lower()
    if bare in ("", "none", "null") or bare.startswith(("-", "[", "{")):
        raise _NotPlain
    return word
