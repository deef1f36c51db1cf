"""The remote shells of `strew cp`, and their streams."""

import hashlib
import random
import shutil
import subprocess
from pathlib import Path

import pytest

from strew.client.copy import shells
from strew.client.copy.bundle.script import FUNCTIONS
from strew.client.copy.questions import Questions
from strew.client.copy.shells import Shell, how_to_install, session_with, shell_for
from strew.client.copy.ssh import Ssh, is_dropped
from strew.client.fleet import waiting
from strew.errors import UnavailableError

HERE = "sh -c 'exec sh'"
"""A remote shell that stays on this machine."""


@pytest.mark.system
@pytest.mark.skipif(not shutil.which("ssh"), reason="needs ssh")
def test_ssh_leaves_out_what_is_set_up_for_interactive_logins(tmp_path: Path) -> None:
    config = tmp_path / "config"
    config.write_text("RequestTTY force\nRemoteCommand tmux attach\nLocalForward 8888 db:80\n")
    ssh, *words = shell_for(None, None, is_job=False).launcher.command("ssh://me@db:2222")
    shown = subprocess.check_output([ssh, "-G", "-F", config, *words], text=True)
    assert {"user me", "port 2222", "requesttty false"} <= set(shown.splitlines())
    assert "tmux" not in shown and "8888" not in shown


@pytest.mark.system
@pytest.mark.skipif(not shutil.which("ssh"), reason="needs ssh")
@pytest.mark.parametrize("rsh", [None, "ssh -4v -tt"])
@pytest.mark.parametrize(
    ("host", "settings"),
    [
        ("ssh://me@corp.example@db:2222", {"user me@corp.example", "hostname db", "port 2222"}),
        ("ssh://www@[fd00::2]:22", {"user www", "hostname fd00::2", "port 22"}),
        ("ssh://db:2222", {"hostname db", "port 2222"}),
    ],
)
def test_ssh_gets_the_user_and_the_port_of_an_inventory(
    rsh: str | None, host: str, settings: set[str]
) -> None:
    ssh, *words = Ssh(rsh).command(host)
    shown = subprocess.run([ssh, "-G", "-F", "none", *words], capture_output=True, text=True).stdout
    assert settings | {"batchmode yes", "controlmaster false", "requesttty false"} <= set(
        shown.splitlines()
    )


@pytest.mark.parametrize("rsh", ["sshpass -e ssh", "ssh gateway docker exec -i", "ssh --", "rsh"])
def test_other_commands_get_no_options(rsh: str) -> None:
    assert Ssh(rsh).command("a") == [*rsh.split(), "a", "sh"]


def test_a_program_for_passwords_still_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SSH_ASKPASS", "answer")
    monkeypatch.setenv("SSH_ASKPASS_REQUIRE", "force")
    assert "-oBatchMode=yes" not in Ssh("ssh").command("a")


def test_a_dropped_login_is_known_in_the_words_of_each_version() -> None:
    assert is_dropped(255, "kex_exchange_identification: Connection closed by remote host")
    assert is_dropped(255, "Connection closed by UNKNOWN port 65535")  # from OpenSSH 9.5 on
    assert not is_dropped(1, "Connection closed")


def test_a_folder_that_all_can_write_to_is_named_but_not_tried(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tmp_path.chmod(0o777)
    monkeypatch.setattr("sysconfig.get_path", lambda _: str(tmp_path))
    shell = Shell(Ssh(None))
    assert bytes(tmp_path) not in shell.script()
    assert f"--remote-strew {tmp_path}/strew " in how_to_install()


async def test_a_host_that_deletes_the_bundle_slowly_is_waited_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event `slow` follows `deleting`, so the short timeout cannot come too early."""
    monkeypatch.setattr(waiting, "EXIT_S", 0.0)
    monkeypatch.setattr(shells, "LOOK_EVERY_S", 0.1)
    (own := tmp_path / "bundle").mkdir()
    slow = 'rm() { sleep 1; command rm "$@"; }; wait() { say slow; command wait; }'
    script = f"{FUNCTIONS}\n{slow}; own={own}; exit\n".encode()
    shell = shell_for(HERE, None, is_job=False)
    async with session_with(shell, "a", script, Questions(), pytest.fail) as session:
        assert await session.event() == {"type": "slow"}
    assert not own.exists()


@pytest.mark.parametrize(
    ("event", "warning"), [("alive", "has not ended"), ("deleting", "is not deleted")]
)
async def test_a_shell_that_does_not_end_is_killed_with_a_warning(
    event: str, warning: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiting, "EXIT_S", 0.0)
    monkeypatch.setattr(waiting, "DELETE_S", 0.0)
    script = f"{FUNCTIONS}\nsay {event}; say slow; exec sleep 600\n".encode()
    shell, warnings = shell_for(HERE, None, is_job=False), list[str]()
    async with session_with(shell, "a", script, Questions(), warnings.append) as session:
        while await session.event() != {"type": "slow"}:
            pass
    assert [warning in text for text in warnings] == [True]


async def test_a_host_that_has_fallen_silent_is_not_waited_for_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    script = f"{FUNCTIONS}\nsay slow; exec sleep 600\n".encode()
    shell = shell_for(HERE, None, is_job=False)
    async with session_with(shell, "a", script, Questions(), pytest.fail) as session:
        assert await session.event() == {"type": "slow"}
        monkeypatch.setattr(waiting, "SILENT_S", 0.0)
        with pytest.raises(UnavailableError, match="no answer"):
            await session.event()


async def test_what_is_written_arrives_in_order() -> None:
    data = random.Random(1).randbytes(3 << 20)
    answer = """printf '{"type":"sum","of":"%s",' $(head -c 3145730 | sha256sum | cut -c-64)"""
    long = """echo noise >&2; printf '"more":"%0900000d"}\\n' 0"""
    shell = shell_for(HERE, f"""echo '{{"type":"begun"}}'; {answer}; {long}; :""", is_job=False)
    async with session_with(shell, "a", shell.script(), Questions(), pytest.fail) as session:
        session.needs_tls = False  # as with ssh: this host is only a script
        await session.event()
        session.send(b"<")
        await session.write(data)
        session.send(b">")
        event = await session.event()
        assert event["of"] == hashlib.sha256(b"<" + data + b">").hexdigest()
        assert len(event["more"]) == 900_000
        with pytest.raises(UnavailableError, match="has ended"):
            await session.write(data)
