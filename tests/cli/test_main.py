"""The command line as a program sees it: exit codes, streams, one JSON object at the end."""

import importlib.util
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from strew import __version__
from strew.cli.call import EXAMPLES, root_app
from strew.cli.main import COMMANDS, EXPERIMENTS, GROUPS, Command, help_text, main
from tests.support.processes import Done, call


@pytest.fixture(autouse=True)
def bare_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """No settings of whoever runs the tests."""
    for name in list(os.environ):
        if name.startswith(("STREW_", "XDG_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))


def run(*words: str, **environ: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "strew", *words],
        capture_output=True,
        text=True,
        timeout=90,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)} | environ,
        check=False,
    )


def run_here(*words: str) -> Done:
    return call(*words, env=dict(os.environ), cwd=Path.home())


def objects(text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in text.splitlines()]


def test_help_and_version_say_what_they_should(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--version"]) == 0
    assert capsys.readouterr().out == f"strew {__version__}\n"
    for words in (["--help"], ["-h"], ["help"]):
        assert main(words) == 0
        assert capsys.readouterr().out == help_text() + "\n"
    assert all(f"  {name} " in help_text() for name in COMMANDS)
    assert max(map(len, help_text().splitlines())) <= 100


def test_no_command_at_all_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([]) == 2
    captured = capsys.readouterr()
    assert captured.out == "" and "Usage: strew COMMAND" in captured.err


@pytest.mark.parametrize("words", [["--help"], ["--version"]])
def test_the_first_answer_imports_nothing_heavy(words: list[str]) -> None:
    code = (
        "import sys; before = set(sys.modules); from strew.cli.main import main; "
        "main(sys.argv[1:]); print(*set(sys.modules) - before, file=sys.stderr)"
    )
    # -S: nothing is imported before, and nothing but the source is on the path
    done = subprocess.run(
        [sys.executable, "-S", "-c", code, *words],
        capture_output=True,
        text=True,
        timeout=90,
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[2] / "src")},
        check=True,
    )
    modules = set(done.stderr.split())
    foreign = {name for name in modules if name.partition(".")[0] not in sys.stdlib_module_names}
    assert foreign == {"strew", "strew.version", "strew.cli", "strew.cli.main"}
    assert "asyncio" not in modules


@pytest.mark.parametrize("command", COMMANDS.values(), ids=lambda command: command.name)
def test_every_command_of_the_table_has_its_module_and_help(
    command: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    assert importlib.util.find_spec(command.module), "not written yet"
    assert main([command.name, "--help"]) == 0
    page = capsys.readouterr().out
    assert f"Usage: strew {command.name}" in page
    assert "--json" in page or "Commands" in page


@pytest.mark.parametrize(
    "command",
    [command for command in COMMANDS.values() if command not in EXPERIMENTS],
    ids=lambda command: command.name,
)
def test_help_names_values_by_their_meaning_not_their_type(
    command: Command, capsys: pytest.CaptureFixture[str]
) -> None:
    below = [name for name in root_app([command])[command.name] if not name.startswith("-")]
    for words in ([], *([name] for name in below)):
        assert main([command.name, *words, "--help"]) == 0
        assert not re.findall(r"\b(?:STR|INT|ARGS|CHOICE)\b", capsys.readouterr().out)


def test_help_shows_values_as_they_are_typed(capsys: pytest.CaptureFixture[str]) -> None:
    main(["node", "--help"])
    assert re.search(r"--layout flat\|releases +flat:", capsys.readouterr().out)


@pytest.mark.parametrize("name", COMMANDS)
def test_the_example_of_each_help_page_can_be_typed(name: str) -> None:
    _, _, example = EXAMPLES[name].rpartition("strew ")
    words = shlex.split(example.removesuffix(')"'))
    assert words[0] == name
    root_app([COMMANDS[name]]).parse_args(words, exit_on_error=False, print_error=False)


def test_the_table_has_each_command_once() -> None:
    assert len(COMMANDS) == sum(len(group) for group in GROUPS.values())


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["doctr"], "unknown command 'doctr' (did you mean 'strew doctor'?)"),
        (["--bogus"], "unknown flag '--bogus' ('strew --help' lists all commands)"),
        (["doctor", "--jooin", "h:1"], "Unknown option: --jooin (did you mean --join?)"),
        (["doctor", "--join"], "strew: --join requires an argument"),
        (["get"], "strew: REFERENCE is missing ('strew get --help' lists its arguments)"),
        (["config", "explain", "a", "b"], "unexpected argument: 'b'"),
        (["config", "shwo"], "'strew config shwo' (did you mean 'strew config show'?)"),
        (["token", "lst"], "'strew token lst' (did you mean 'strew token ls'?)"),
        (["config", "explain", "rate", "--what"], "Unknown option: --what"),
        (["config", "--rate", "10 potatoes"], "--rate: '10 potatoes': 'potatoes' is not a unit"),
        (["config", "--join", "h:99999"], "--join: 'h:99999': a port is between 1 and 65535"),
    ],
)
def test_a_wrong_command_line_is_one_line_and_exit_2(words: list[str], message: str) -> None:
    done = run_here(*words)
    assert done.code == 2
    assert done.out == ""
    assert message in done.err
    assert done.err.count("\n") == 1 and done.err.startswith("strew: ")
    as_json = run_here(*words, "--json")
    assert as_json.code == 2 and as_json.err == ""
    (error,) = objects(as_json.out)
    assert error["type"] == "error" and error["code"] == "usage"
    assert set(error) == {"type", "code", "message", "hint"}


@pytest.mark.parametrize(
    "words",
    [
        ("KEY",),
        ("config", "explain", "a", "KEY"),
        ("token", "KEY"),
        ("config", "--fleetkey=KEY"),
        ("config", "--rate", "postgresql://ann:KEY@db/strew"),
    ],
)
def test_a_key_at_the_wrong_place_is_not_repeated(words: tuple[str, ...]) -> None:
    key = "0123456789abcdef" * 4
    done = run_here(*(word.replace("KEY", key) for word in words))
    assert done.code in (2, 9)
    assert key not in done.err


def test_a_wrong_setting_is_exit_9() -> None:
    done = run("config", STREW_NEIGHBOURS="many")
    assert done.returncode == 9
    assert done.stderr == "strew: STREW_NEIGHBOURS: 'many' is not a whole number\n"


def test_what_is_not_there_is_exit_3() -> None:
    done = run("--json", "config", "explain", "neighbor")
    assert done.returncode == 3
    assert objects(done.stdout)[-1]["hint"] == "did you mean 'neighbours'?"


@pytest.mark.slow
def test_json_can_be_asked_for_by_a_variable() -> None:
    done = run("config", STREW_JSON="1")
    (result,) = objects(done.stdout)
    assert result["type"] == "result"
    assert objects(run("nonsense", STREW_JSON="1").stdout)[0]["code"] == "usage"


def test_a_closed_pipe_is_no_error() -> None:
    reader, writer = os.pipe()
    os.close(reader)
    done = subprocess.run(
        [sys.executable, "-m", "strew", "config", "explain"],
        stdout=writer,
        stderr=subprocess.PIPE,
        text=True,
        timeout=90,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        check=False,
    )
    os.close(writer)
    assert done.stderr == ""
    assert done.returncode == 1


@pytest.mark.slow
@pytest.mark.parametrize("words", [["--help"], ["config", "explain"], ["config", "--json"]])
def test_a_full_disk_behind_stdout_is_one_line(words: list[str]) -> None:
    with open("/dev/full", "w") as full:
        done = subprocess.run(
            [sys.executable, "-m", "strew", *words],
            stdout=full,
            stderr=subprocess.PIPE,
            text=True,
            timeout=90,
            env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
            check=False,
        )
    assert done.returncode in (1, 7)
    assert "Traceback" not in done.stderr and done.stderr.count("\n") <= 1


@pytest.mark.parametrize("redirection", [">&-", "2>&-", ">&- 2>&-"])
@pytest.mark.parametrize("words", ["--help", "config", "nonsense"])
def test_closed_streams_are_no_bug(words: str, redirection: str) -> None:
    done = subprocess.run(
        f'"{sys.executable}" -m strew {words} {redirection}',
        shell=True,
        capture_output=True,
        text=True,
        timeout=90,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        check=False,
    )
    assert done.returncode == (2 if words == "nonsense" else 0)
    assert "Error" not in done.stderr


@pytest.fixture
def broken(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Makes the next call of a command end with the exception given."""

    def breaks(error: BaseException) -> None:
        def call(*_: object) -> int:
            raise error

        monkeypatch.setattr("strew.cli.call.call", call)

    return breaks


def test_a_bug_is_one_line_and_a_place_to_report(
    broken: Any, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    broken(ValueError("two\nlines"))
    assert main(["ls"]) == 1
    message = capsys.readouterr().err
    assert "internal error in 'strew ls': ValueError: two lines" in message
    assert "STREW_DEBUG=1" in message and message.count("\n") == 1
    monkeypatch.setenv("STREW_DEBUG", "1")
    assert main(["ls"]) == 1
    assert "Traceback (most recent call last)" in capsys.readouterr().err


def test_a_missing_module_is_no_bug(broken: Any, capsys: pytest.CaptureFixture[str]) -> None:
    broken(ModuleNotFoundError("No module named 'msgspec._core'"))
    assert main(["ls"]) == 1
    message = capsys.readouterr().err
    assert "installation is incomplete: No module named" in message and "install strew" in message


def test_an_interrupt_is_130(broken: Any, capsys: pytest.CaptureFixture[str]) -> None:
    broken(KeyboardInterrupt())
    assert main(["ls"]) == 130
    assert capsys.readouterr().err.startswith("strew: interrupted")
    assert main(["--json", "ls"]) == 130
    assert objects(capsys.readouterr().out)[0]["code"] == "interrupted"


def test_an_interrupt_during_imports_is_reported_once(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("strew.cli.main._early_output", Mock(side_effect=KeyboardInterrupt))
    assert main(["ls"]) == 130
    assert capsys.readouterr().err.count("strew: interrupted (run") == 1
    assert main(["ls", "--json"]) == 130
    assert [event["code"] for event in objects(capsys.readouterr().out)] == ["interrupted"]


@pytest.mark.parametrize("words", [["ls"], ["ls", "--json"]])
def test_an_interrupt_that_also_ended_the_reader_of_the_output_is_130(words: list[str]) -> None:
    """As of `strew ... 2>&1 | tee log`."""
    code = (
        "import sys; from unittest.mock import Mock; from strew.cli import main\n"
        "main._dispatch = Mock(side_effect=KeyboardInterrupt); sys.exit(main.main())"
    )
    reader, writer = os.pipe()
    os.close(reader)
    done = subprocess.run(
        [sys.executable, "-c", code, *words],
        stdout=writer,
        stderr=writer,
        timeout=90,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        check=False,
    )
    os.close(writer)
    assert done.returncode == 130


def test_an_interrupt_after_the_command_gives_no_traceback() -> None:
    """As while Python waits for threads."""
    code = "import sys; from strew.cli.main import main; main(); import os; os.kill(os.getpid(), 2)"
    done = subprocess.run(
        [sys.executable, "-c", code, "--version"],
        capture_output=True,
        timeout=90,
        env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
        check=False,
    )
    assert (done.returncode, done.stderr) == (-signal.SIGINT, b"")


@pytest.mark.parametrize(
    ("error", "code", "exit_code"),
    [
        (OSError(28, "No space left on device", "/x/y"), "disk", 7),
        (OSError(30, "Read-only file system", b"/x/y"), "disk", 7),
        (PermissionError(13, "Permission denied", "/x/y"), "system", 1),
    ],
)
def test_a_refusal_of_the_system_is_one_line_with_the_file(
    broken: Any,
    capsys: pytest.CaptureFixture[str],
    error: OSError,
    code: str,
    exit_code: int,
) -> None:
    broken(error)
    assert main(["--json", "ls"]) == exit_code
    (line,) = objects(capsys.readouterr().out)
    assert line["code"] == code and "'/x/y': " in line["message"]


@pytest.mark.parametrize("words", [("node", "--fleet-key {}"), ("node --fleet-key {}",)])
def test_a_key_in_words_that_were_not_split_is_not_repeated(words: tuple[str, ...]) -> None:
    """As with "$FLAGS" in a script, or a list of arguments for a container."""
    done = run_here(*(word.format("0123456789abcdef" * 4) for word in words))
    assert done.code == 2 and "--fleet-key ***" in done.err and "0123456789" not in done.err
