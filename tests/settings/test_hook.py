"""Hooks in the settings of a node: on the command line, as a list of words, and by name."""

from pathlib import Path

import pytest

from strew.errors import ConfigurationError, UsageError
from strew.settings.config import load
from strew.settings.hook import hook_for, parse_hook


def test_a_hook_is_for_all_names_or_for_some() -> None:
    hooks = (parse_hook("web:*: systemctl reload web"), parse_hook("date > /tmp/a:b"))
    assert hook_for(hooks, "web:1.0") == "systemctl reload web"
    assert hook_for(hooks, "app:1.0") == "date > /tmp/a:b"
    assert hook_for(hooks[:1], "app:1.0") == ""


@pytest.mark.parametrize("text", ["app:*: reload  # don't wait", "cat <<E\nit's\nE"])
def test_a_line_is_taken_as_the_shell_takes_it(text: str) -> None:
    assert text.endswith(parse_hook(text).line)


@pytest.mark.parametrize("text", ["", "  ", "echo 'it", "a b:c: d'"])
def test_what_no_shell_would_run_is_refused(text: str) -> None:
    with pytest.raises(UsageError):
        parse_hook(text)


@pytest.mark.parametrize(
    ("written", "lines"),
    [
        (
            'run = ["systemctl", "reload", "my app, and more"]',
            ["systemctl reload 'my app, and more'"],
        ),
        ('run = "systemctl reload app"', ["systemctl reload app"]),
        ("run = ['sleep', 5]", ["sleep 5"]),
        ("run = []", []),
        ('[node.run]\n"app:*" = ["make", "a"]\n"*" = "make b"', ["make a", "make b"]),
    ],
)
def test_the_file_takes_a_line_a_list_or_a_table(
    tmp_path: Path, written: str, lines: list[str]
) -> None:
    file = tmp_path / "config.toml"
    file.write_text(written)
    found = load(environ={}, config_path=file, role="node").settings.run
    assert [command.line for command in found] == lines


@pytest.mark.parametrize(
    "line", ["keep = 2", 'rate-down = "100M"', 'label = ["wave=canary"]', 'rate_dwon = "1M"']
)
@pytest.mark.parametrize("table", ["node.run", "run"])
def test_a_setting_below_the_table_of_hooks_is_refused(
    tmp_path: Path, table: str, line: str
) -> None:
    file = tmp_path / "config.toml"
    file.write_text(f'[{table}]\n"app:*" = ["true"]\n\n{line}\n')
    with pytest.raises(ConfigurationError, match=f"'{line.split()[0]}' is in the table of hooks"):
        load(environ={}, config_path=file, role="node")


def test_what_is_no_hook_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "config.toml"
    for written in ("run = 5.5e400", "run = [true]", "run = [['a']]", "run = {'*' = 2}"):
        file.write_text(written)
        with pytest.raises(ConfigurationError):
            load(environ={}, config_path=file, role="node")
