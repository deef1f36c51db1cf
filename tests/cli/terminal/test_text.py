"""Text from other machines on its way to a terminal, a log and a shell."""

import json
import re
import sys
import unicodedata
from pathlib import Path

import pytest

from strew.cli.commands import completion
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.cli.terminal.progress import ProgressLines
from strew.cli.terminal.tables import table
from strew.cli.terminal.text import (
    Line,
    bar,
    columns_of,
    cut,
    padded,
    rendered,
    sparkline,
)
from strew.cli.top.fullscreen import text_of
from strew.client.output.listener import TransferState
from strew.client.output.text import one_line
from strew.logs import Logger
from strew.settings.config import load

HOSTILE = (
    "x\x1b[31mRED",
    "x\x1b]0;title\x07",
    "x\nforged  line",
    "x\rover",
    "x\x9b2Jc1",
    "x\u202egnp.exe",
    "x\u2028y",
)
"""Colours, a window's title, a line of its own, the cursor, and another reading."""


def is_harmless(text: str) -> bool:
    """Judge by Unicode's categories, as a comparison with `clean` would hold whatever that does."""
    return {"Cc", "Cf", "Zl", "Zp"}.isdisjoint(map(unicodedata.category, text))


@pytest.mark.parametrize("text", HOSTILE)
def test_what_is_drawn_holds_no_control_character(text: str) -> None:
    assert not is_harmless(text)
    lines = table([("NAME", "SIZE"), (text, "1 B"), ("good", text)])
    assert len(lines) == 3 and all(map(is_harmless, lines))
    assert is_harmless(rendered(((text, ""), (text, "bad")), 60, colour=False))
    assert is_harmless(text_of([((text, ""),)]).plain)


@pytest.mark.guard("Text from other machines is data")
@pytest.mark.parametrize("text", HOSTILE)
def test_no_way_to_speak_lets_a_control_character_through(
    text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    out = Output()
    for say in (out.line, out.note, out.warn):
        say(text)
    out.line(((text, "good"),))
    out.error("partial", text, text)
    live = ProgressLines(stream=sys.stderr)
    live.update(text, TransferState(1, 2, note=text))
    live.close()
    captured = capsys.readouterr()
    assert all(map(is_harmless, (captured.out + captured.err).split("\n")))
    assert "x" in captured.out and "x" in captured.err


def test_lines_and_names_in_any_script_stay_as_they_are(capsys: pytest.CaptureFixture[str]) -> None:
    Output().line("über\u00a0uns/文件\u3000夹\n\tnext")
    assert capsys.readouterr().out == "über\u00a0uns/文件\u3000夹\n\tnext\n"


@pytest.mark.parametrize("form", ["text", "json"])
@pytest.mark.parametrize("text", HOSTILE)
def test_a_log_line_stays_one_line(
    text: str, form: str, capsys: pytest.CaptureFixture[str]
) -> None:
    configure_logs(load({"log-format": form}))
    log = Logger("test")
    log.warning(text, reference=text, several=(text,), by={text: 1})
    try:
        raise ValueError(text)
    except ValueError:
        log.error("failed", exc_info=True)
    lines = capsys.readouterr().err.removesuffix("\n").split("\n")
    assert all(map(is_harmless, lines))
    assert "failed" in lines[1]
    if form == "json":
        assert json.loads(lines[0])["reference"] == text


@pytest.mark.parametrize("form", ["text", "json"])
def test_a_log_line_has_no_password(form: str, capsys: pytest.CaptureFixture[str]) -> None:
    configure_logs(load({"log-format": form}))
    url = "postgresql://ann:secret@db/strew"
    Logger("test").warning("cannot connect", url=url)
    try:
        raise ValueError(url)
    except ValueError:
        Logger("test").error("failed", exc_info=True)
    logged = capsys.readouterr().err
    assert "secret" not in logged
    assert logged.count("@db/strew") == 2


def test_a_shell_completes_no_name_that_it_would_run(monkeypatch: pytest.MonkeyPatch) -> None:
    names = ["app:1", "$(touch${IFS}pwned):1", "a b:1", "x\n;id:1", "lib/x:2"]
    monkeypatch.setattr(completion, "_published", lambda _: names)
    assert completion.candidates("strew get ") == ["app:1", "lib/x:2"]


def test_wide_and_combining_characters_are_measured_as_terminals_do() -> None:
    assert columns_of("abc") == 3
    assert columns_of("机器") == 4
    assert columns_of("e\u0301") == 1


@pytest.mark.parametrize(
    ("text", "columns", "shown"),
    [
        ("abc", 3, "abc"),
        ("abcd", 3, "ab…"),
        ("机器人", 4, "机…"),
        ("ab cd", 4, "ab…"),
        ("abc", 1, "…"),
        ("abc", 0, ""),
    ],
)
def test_a_text_is_cut_to_its_place(text: str, columns: int, shown: str) -> None:
    assert cut(text, columns) == shown
    assert columns_of(cut(text, columns)) <= columns


def test_padding_fills_exactly() -> None:
    assert padded("ab", 4) == "ab  " and padded("ab", 4, right=True) == "  ab"
    assert columns_of(padded("机器人机器人", 7)) == 7


@pytest.mark.parametrize("ratio", [-1.0, 0.0, 0.013, 0.5, 0.999, 1.0, 7.0])
def test_a_bar_has_its_width_whatever_it_shows(ratio: float) -> None:
    line = bar(ratio, 20)
    assert sum(columns_of(text) for text, _ in line) == 20


def test_a_bar_is_full_at_the_end_and_not_before() -> None:
    assert bar(1.0, 5)[0][0] == "█████"
    assert bar(0.0, 5)[0][0] == ""
    assert bar(0.99, 5)[0][0] != "█████"


def test_a_sparkline_is_of_the_last_values() -> None:
    assert sparkline([9, 9, 0, 4, 8], 3) == "▁▅█"
    assert sparkline([0, 0], 3) == sparkline([], 3) == ""


def test_colour_is_left_out_where_it_is_not_wanted() -> None:
    line: Line = (("bad", "bad"), (" news", ""))
    assert rendered(line, None, colour=False) == "bad news"
    assert rendered(line, None, colour=True) == "\x1b[31mbad\x1b[0m news"
    assert rendered(line, 5, colour=False) == "bad…"


def test_what_came_from_outside_cannot_move_the_cursor() -> None:
    assert "\x1b" not in one_line("rack\x1b[2J\r\n7")


@pytest.mark.parametrize(
    ("form", "line"),
    [
        ("text", "TIME [warning  ] no answer at=PosixPath('a') peer=web4 reason='too slow'"),
        (
            "json",
            '{"reason": "too slow", "peer": "web4", "at": "PosixPath(\'a\')", '
            '"event": "no answer", "level": "warning", "timestamp": "TIME"}',
        ),
    ],
)
def test_the_format_of_a_log_line(form: str, line: str, capsys: pytest.CaptureFixture[str]) -> None:
    configure_logs(load({"log-format": form, "log-level": "warning"}))
    Logger("test").info("below the level")
    Logger("test").warning("no answer", reason="too slow", peer="web4", at=Path("a"))
    assert re.sub(r"[\d-]{10}T[\d:]{8}\.\d{6}Z", "TIME", capsys.readouterr().err) == line + "\n"
