"""What a shell offers at each place of a command line."""

import subprocess
import sys
from pathlib import Path

import pytest

from strew.cli.commands import completion
from strew.cli.commands.completion import _shell_of, candidates
from strew.cli.main import COMMANDS, main
from strew.errors import UsageError
from tests.support.processes import environment


@pytest.fixture(autouse=True)
def published(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completion, "_names", lambda before: ["app:1.0", "app:1.1", "data:1"])


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("strew ", sorted(COMMANDS)),
        ("strew pu", ["push"]),
        ("strew push --wai", ["--wait"]),
        ("strew mirror ", ["install", "remove"]),
        ("strew mirror install c", ["containerd", "cri-o", "crio"]),
        ("strew token ", ["ls", "new", "revoke"]),
        ("strew token new --rol", ["--role"]),
        ("strew node --oci-private s", ["skip"]),
        ("strew node --prof", []),
        ("strew config explain rate-", ["rate-down", "rate-up"]),
        ("strew get ap", ["app:1.0", "app:1.1"]),
        ("strew push 'my file' d", ["data:1"]),
    ],
)
def test_what_may_come_next(line: str, words: list[str]) -> None:
    assert candidates(line) == words


@pytest.mark.parametrize(
    "line",
    [
        "strew push ap",
        "strew get app:1 --output ",
        "strew node --into on",
        "strew ls --config /et",
        "strew verify one/",
        "strew push 'half a qu",
        "strew nothing ",
    ],
)
def test_a_path_is_left_to_the_shell(line: str) -> None:
    assert candidates(line) == []


def test_names_are_none_where_nobody_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    line = f"strew get --at 127.0.0.1:1 --fleet-key {'0' * 64} "
    assert candidates(line) == []


@pytest.mark.slow
def test_bash_completes_by_the_script(tmp_path: Path) -> None:
    script = f"""
        strew() {{ {sys.executable} -m strew "$@"; }}
        eval "$(strew completion bash)"
        COMP_WORDBREAKS=: COMP_LINE='strew config expl' COMP_POINT=17
        _strew
        printf '%s\\n' "${{COMPREPLY[@]}}"
    """
    done = subprocess.run(
        ["bash", "-c", script], env=environment(tmp_path), capture_output=True, text=True
    )
    assert (done.stdout, done.stderr) == ("explain\n", "")


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_a_script_is_printed(shell: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["completion", shell]) == 0
    printed = capsys.readouterr()
    assert "completion words" in printed.out and printed.err == ""


def test_the_shell_is_known_from_its_path() -> None:
    assert _shell_of("/usr/bin/zsh") == "zsh"
    with pytest.raises(UsageError, match="name it"):
        _shell_of("/bin/tcsh")


def test_an_unknown_shell_is_a_usage_error() -> None:
    assert main(["completion", "tcsh"]) == 2
