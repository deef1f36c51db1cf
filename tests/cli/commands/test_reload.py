"""SIGHUP and `strew config reload`, with real processes."""

import os
import pty
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from strew.errors import ConfigurationError
from strew.settings.changes import refuse_misplaced_names
from strew.settings.config import load
from strew.settings.settings import Settings
from tests.support.processes import PATIENCE_S, Running, call, environment, until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("role", ["node", "serve"])
def test_a_reload_says_what_it_has_applied_and_what_not(role: str, tmp_path: Path) -> None:
    env, file = environment(tmp_path), tmp_path / "settings.toml"
    assert call("config", "reload", env=env, cwd=tmp_path).code == 3

    def reload(text: str) -> tuple[int, dict]:
        file.write_text(text)
        done = call("config", "reload", "--json", env=env, cwd=tmp_path)
        return done.code, done.final if done.code else done.final["processes"][0]

    file.write_text('log-level = "error"\n')
    flags = ("--config", str(file), "--listen", "127.0.0.1:0", "--site-rate", "50Mbit")
    process = Running(role, *flags, env=env, cwd=tmp_path)
    try:
        process.event("listening")
        code, error = reload('keep = 2\nrate = "fast"\n')
        assert code == 9 and "rate: 'fast'" in error["message"]
        until(lambda: "cannot reload" in process.errors, "the log to say why")

        code, result = reload('keep = 2\nzone = "a"\n')
        assert (code, result["applied"], result["needs_restart"]) == (
            0,
            ["keep", "log-level"],
            ["zone"],
        )
        code, result = reload('keep = 2\nzone = "a"\n')
        assert (result["applied"], result["needs_restart"]) == ([], ["zone"])

        assert reload('keep = 2\nsite-rate = "50Mbit"\n')[1]["overridden"] == []
        code, result = reload('keep = 2\nsite-rate = "20Mbit"\n')
        assert (code, result["applied"], result["overridden"]) == (0, [], ["site-rate"])
        said = call("config", "reload", env=env, cwd=tmp_path).err
        assert "site-rate in the settings file has no effect" in said

        code, error = reload("\n")
        assert code == 9 and "is empty" in error["message"] and "comment" in error["hint"]

        file.write_text('rate-up = "1M"\n')
        process.process.send_signal(signal.SIGHUP)
        until(lambda: "changed=rate-up,keep" in process.errors, "a line of the new log level")
        assert reload("# no settings\n")[1]["applied"] == ["rate-up"]

        assert reload('log-format = "json"\n')[1]["applied"] == ["log-format"]
        until(lambda: '"changed": "log-format"' in process.errors, "a line of the new log format")
    finally:
        assert process.stop() == 0


@pytest.mark.guard("lost data")
def test_a_node_follows_names_only_with_a_folder_for_them(tmp_path: Path) -> None:
    env, file = environment(tmp_path), tmp_path / "settings.toml"
    words = ("node", "--config", str(file), "--listen", "127.0.0.1:0")

    def reload(text: str) -> tuple[int, str]:
        file.write_text(text)
        done = call("config", "reload", env=env, cwd=tmp_path)
        return done.code, done.err

    file.write_text('follow = ["*"]\n')
    for command, code in ((words, 9), (("doctor", *words[1:]), 1)):
        refused = call(*command, env=env, cwd=tmp_path)
        assert refused.code == code and f"--into {tmp_path}" in refused.err + refused.out

    file.write_text("keep = 2\n")
    process = Running(*words, env=env, cwd=tmp_path)
    try:
        process.event("listening")
        code, said = reload('follow = ["*"]\n')
        assert code == 9 and "needs --into" in said
        code, said = reload('follow = ["*"]\ninto = "srv"\n')
        assert code == 9 and "restart it" in said
    finally:
        assert process.stop() == 0


@pytest.mark.parametrize("moved", [{"into": "/srv/other"}, {"layout": "releases"}])
def test_new_names_are_not_installed_in_the_place_of_the_old_settings(moved: dict) -> None:
    def settings(*follow: str, **more: str) -> Settings:
        return load({"into": "/srv/app", "follow": follow} | more, environ={}).settings

    running = settings("app:*", "web:*")
    refuse_misplaced_names(running, settings("app:*", "db:*"))
    refuse_misplaced_names(running, settings("app:*", **moved))
    with pytest.raises(ConfigurationError, match="needs a restart"):
        refuse_misplaced_names(running, settings("app:*", "db:*", **moved))


HANGUP_AT_FIRST_IMPORT = """
import os, signal, subprocess, sys
from strew.cli.main import main

def on_event(name, details):
    if name == "import" and details[0] == "strew.errors":
        os.kill(os.getpid(), signal.SIGHUP)
        child = subprocess.run(["sh", "-c", "kill -HUP $$"])
        os._exit(0 if child.returncode == -signal.SIGHUP else 1)

signal.signal(signal.SIGHUP, signal.SIG_DFL)
sys.addaudithook(on_event)
main()
"""


@pytest.mark.parametrize(("word", "code"), [("node", 0), ("serve", 0), ("ls", -signal.SIGHUP)])
def test_sighup_at_the_start_ends_no_service_but_still_its_children(
    word: str, code: int, tmp_path: Path
) -> None:
    words = [sys.executable, "-c", HANGUP_AT_FIRST_IMPORT, "--json", word]
    assert subprocess.run(words, env=environment(tmp_path), timeout=PATIENCE_S).returncode == code


def test_a_node_ends_with_its_terminal(tmp_path: Path) -> None:
    terminal, own_end = pty.openpty()
    words = ["env", "--default-signal=HUP", "setsid", "--ctty"]  # the tests may run under nohup
    words += [sys.executable, "-m", "strew", "node", "--listen", "127.0.0.1:0"]
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), own_end)
    with subprocess.Popen(words, env=environment(tmp_path), cwd=tmp_path, **streams) as process:
        try:
            os.close(own_end)
            printed = b""
            while b"dashboard" not in printed:
                printed += os.read(terminal, 4096)
            os.close(terminal)
            assert process.wait(PATIENCE_S) == 0
        finally:
            process.kill()
