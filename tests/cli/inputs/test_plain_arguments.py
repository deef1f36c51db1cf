"""A command line that is read without cyclopts means the same as with it."""

import random

import pytest

from strew.cli.call import app_of, root_app
from strew.cli.inputs.plain_arguments import bind_plain
from strew.cli.main import COMMANDS
from strew.cli.parser import parse

VALUES = ("a", "app:1", "a b", " a ", "a,b", "a=b", "1", "true", "no", "~", "@a", '"a"', "help")
ODD = ("", " ", "-", "--", "-1", "-h", "-qq", "-o=a", "--no", "None", "null", '["a"]', '{"a":1}')


def shown(arguments: dict[str, object]) -> dict[str, object]:
    """Groups of settings have no `==`."""
    return {name: (type(each), getattr(each, "__dict__", each)) for name, each in arguments.items()}


@pytest.mark.parametrize("name", COMMANDS)
def test_cyclopts_agrees_with_each_plain_line(name: str) -> None:
    app, generator = app_of(COMMANDS[name]), random.Random(name)
    if app.subcommands:
        assert bind_plain(app, []) is None
        return
    arguments = root_app([COMMANDS[name]])[name].assemble_argument_collection()
    flags = [flag for argument in arguments for flag in argument.names if flag.startswith("-")]
    for flag in flags * 3:
        pieces = [[generator.choice(VALUES + ODD)] for _ in range(generator.randrange(3))]
        for each in (flag, *generator.choice(([], [flag], [generator.choice(flags)]))):
            value = generator.choice(3 * VALUES + ODD)
            pieces.append(generator.choice(([each], [each, value], [f"{each}={value}"])))
        generator.shuffle(pieces)
        words = [word for piece in pieces for word in piece]
        if (plain := bind_plain(app, words)) is not None:
            function, bound = parse(app, words)
            plain.apply_defaults()
            bound.apply_defaults()
            assert function is app.function, words
            assert shown(plain.arguments) == shown(bound.arguments), words


def test_a_variable_of_a_flag_is_left_to_cyclopts(monkeypatch: pytest.MonkeyPatch) -> None:
    app, words = app_of(COMMANDS["node"]), ["--join", "a", "--join=b", "--json"]
    plain = bind_plain(app, words)
    assert plain is not None and plain.arguments["join"].join == ["a", "b"]
    monkeypatch.setenv("STREW_QUIET", "1")
    assert bind_plain(app, words) is None
    assert parse(app, words)[1].arguments["out"].quiet


@pytest.mark.parametrize("more", [["-aT"], ["-qa"], ["--rsh", "given"]])
def test_joined_switches_and_the_variable_of_a_text_are_plain(monkeypatch, more) -> None:
    monkeypatch.setenv("STREW_RSH", "ssh -p 2222, or so")
    app, words = app_of(COMMANDS["cp"]), [*more, "m", "a:"]
    assert shown(bind_plain(app, words).arguments) == shown(parse(app, words)[1].arguments)
