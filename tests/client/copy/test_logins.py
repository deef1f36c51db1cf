"""Logins by a real ssh and sshd: questions at a terminal, a busy server, shared connections."""

import os
import select
import socket
import subprocess
import termios
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from strew_experiments.lab import namespaces
from tests.client.copy.bare_hosts import networks as networks
from tests.client.copy.networks import STREW, Machine, Networks, cp_words
from tests.support.processes import PATIENCE_S, until
from tests.support.programs import program

pytestmark = [pytest.mark.system, pytest.mark.slow]

LOGGED = 'set -- "$@" -E "$PWD.log"'
"""Has sshd write its log beside the home folder."""


@pytest.fixture
def sender(networks: Networks) -> Machine:
    machine = networks.machine("sender")
    (machine.folder / "file").write_text("content")
    return machine


def with_password(networks: Networks, name: str, more: str = "") -> Machine:
    """Its password is `secret-NAME`."""
    host = networks.machine(name, setup=f"{LOGGED} -oPubkeyAuthentication=no {more}")
    words = [program("openssl"), "passwd", "-6", f"secret-{name}"]
    hashed, users = subprocess.check_output(words, text=True).strip(), Path(f"{host.folder}.passwd")
    users.write_text(users.read_text().replace("user:*:", f"user:{hashed}:"))
    return host


def configure(machine: Machine, text: str) -> None:
    """These settings of ssh win."""
    config = machine.folder / ".ssh/config"
    config.write_text(f"{text}\nHost *\n{config.read_text()}")


def log_of(host: Machine) -> str:
    return Path(f"{host.folder}.log").read_text()


class Terminal:
    def __init__(self, master: int, process: "subprocess.Popen[bytes]") -> None:
        self.master, self.process, self.text, self._seen = master, process, "", 0

    def _read(self) -> None:
        with suppress(OSError):  # the last process has closed it
            while select.select([self.master], [], [], 0)[0]:
                self.text += os.read(self.master, 4096).decode(errors="replace")

    def question(self, end: str | tuple[str, ...]) -> str:
        """Wait for a new line that ends like this."""

        def has_come() -> bool:
            self._read()
            assert self.process.poll() is None, self.text
            return self.text[self._seen :].endswith(end)

        until(has_come, f"the question {end}")
        self._seen = len(self.text)
        return self.text.splitlines()[-1]

    def type(self, keys: str) -> None:
        os.write(self.master, keys.encode())

    def code(self) -> int:
        until(lambda: self._read() or self.process.poll() is not None, "the end")
        self._read()
        return self.process.returncode


@contextmanager
def at_terminal(machine: Machine, *words: str) -> Iterator[Terminal]:
    """It checks that the terminal is left as it was."""
    master, slave = os.openpty()
    before = termios.tcgetattr(slave)
    command = ["setsid", "--ctty", *machine.as_user(), *words]
    process = subprocess.Popen(command, cwd=machine.folder, stdin=slave, stdout=slave, stderr=slave)
    terminal = Terminal(master, process)
    try:
        yield terminal
        assert termios.tcgetattr(slave) == before
    finally:
        print(terminal.text)  # shown if the test fails
        process.kill()
        process.wait()
        os.close(master)
        os.close(slave)


@pytest.mark.parametrize("flags", [(), ("--rsh", "ssh")], ids=["plain", "--rsh ssh"])
def test_questions_come_one_at_a_time(
    networks: Networks, sender: Machine, flags: tuple[str, ...]
) -> None:
    hosts = [with_password(networks, name) for name in ("a", "b")]
    keyed = networks.machine("c")
    configure(sender, "UserKnownHostsFile ~/known\nHost a\nHostKeyAlias a\nHost b\nHostKeyAlias b")
    configure(sender, "Host c\nStrictHostKeyChecking no")
    with at_terminal(sender, *STREW, *cp_words("file", "a,b,c", *flags)) as terminal:
        asked = []
        while len(asked) < 5:  # two keys, two passwords, and one again
            line = terminal.question((")? ", "password: "))
            host = line.removeprefix("user@")[0]
            if line.endswith(")? "):
                terminal.type("yes\n")
            else:
                terminal.type("wrong\n" if host == "a" and "a" not in asked else f"secret-{host}\n")
            asked.append(host)
        assert terminal.code() == 0, terminal.text
    assert "secret" not in terminal.text and terminal.text.count(")? yes\r\n") == 2
    assert "please try again" in terminal.text
    assert all((host.folder / "in/file").exists() for host in (*hosts, keyed))
    assert [log_of(host).count("Failed password") for host in hosts] == [1, 0]


IMPATIENT = """\
import sys
from strew.cli.main import main
from strew.client.copy import shells, ssh
from strew.client.fleet import waiting
log_in, usual_s = shells.Session.start, waiting.SILENT_S
async def start(*arguments):  # only the login is hurried: Python starts slowly on a busy host
    waiting.SILENT_S = 6.0
    await log_in(*arguments)
    waiting.SILENT_S = usual_s
shells.Session.start, ssh._TIMEOUT = start, "-oConnectTimeout=2"
sys.exit(main())
"""


def test_no_time_runs_out_and_nothing_is_drawn_while_the_user_types(
    networks: Networks, sender: Machine
) -> None:
    with_password(networks, "jump", "-oDisableForwarding=no")
    host = networks.machine("a")
    configure(sender, "Host a\nProxyJump jump")
    with at_terminal(sender, STREW[0], "-c", IMPATIENT, *cp_words("file", "a")) as terminal:
        terminal.question("password: ")
        assert not select.select([terminal.master], [], [], 8.0)[0]
        terminal.type("secret-jumo\x7fp\n")
        assert terminal.code() == 0, terminal.text
    assert (host.folder / "in/file").exists()


def test_ctrl_c_at_a_question(networks: Networks, sender: Machine) -> None:
    locked, host = with_password(networks, "locked"), networks.machine("a")
    with at_terminal(sender, *STREW, *cp_words("file", "a,locked")) as terminal:
        terminal.question("password: ")
        until((host.folder / "in/file").exists, "the other host")
        terminal.type("half\x03")
        assert terminal.code() == 130
    assert "half" not in terminal.text and "Failed password" not in log_of(locked)
    assert not list(host.folder.glob("tmp/*"))
    assert all("sshd" in words for words in sender.processes().values())
    assert not [words for words in host.processes().values() if "--receive" in words]


@pytest.mark.parametrize("flags", [(), ("--rsh", "ssh -4")], ids=["plain", "--rsh ssh"])
def test_without_a_terminal_no_password_is_tried(
    networks: Networks, sender: Machine, flags: tuple[str, ...]
) -> None:
    """Also at a jump host. A key with a passphrase does not keep ssh from trying the next one."""
    host, _ = with_password(networks, "a"), networks.machine("b")
    jump = networks.machine("jump", forwards=True, setup=LOGGED)
    behind = networks.machine("behind")
    keys = sender.folder.parent
    assert sender.run("cp", str(keys / "user"), "locked").code == 0
    assert sender.run("ssh-keygen", "-p", "-a1", "-P", "", "-N", "secret", "-f", "locked").code == 0
    configure(sender, "Host b\nProxyJump a\nHost behind\nProxyJump jump")
    configure(sender, "Host jump\nIdentityFile ~/locked")
    done = sender.run("setsid", "--wait", *STREW, *cp_words("file", "a,b,behind", *flags))
    assert done.code == 8 and "or at a terminal" in done.err
    assert "b: ssh has no terminal for its question: user@" in done.err
    assert "Failed" not in log_of(host)
    assert (behind.folder / "in/file").exists() and "Accepted" in log_of(jump)


def test_a_login_that_sshd_drops_is_repeated(networks: Networks, sender: Machine) -> None:
    """One that a jump host cannot pass on is not, though ssh ends with the same words."""
    jump = networks.machine("jump", forwards=True, setup=LOGGED)
    closed = networks.machine("closed", setup=LOGGED)
    host = networks.machine("a", setup=f"{LOGGED} -oMaxStartups=1")
    configure(sender, "Host a\nProxyJump jump\nHost sender\nProxyJump closed")
    with ExitStack() as stack:
        with namespaces.within(jump.namespace):
            other = stack.enter_context(socket.create_connection((host.address, 22)))
        assert other.recv(100)
        words = [*sender.as_user(), *STREW, *cp_words("file", "a,sender")]
        copy = stack.enter_context(
            subprocess.Popen(words, cwd=sender.folder, stderr=subprocess.PIPE, text=True)
        )
        until(lambda: "drop connection" in log_of(host), "a dropped login")
        other.close()
        assert "allows forwarding" in copy.communicate(timeout=PATIENCE_S)[1]
    assert (host.folder / "in/file").exists() and log_of(closed).count("Accepted") == 1


def test_a_shared_connection_is_used_but_not_made(networks: Networks, sender: Machine) -> None:
    shared, _ = networks.machine("a", setup=LOGGED), networks.machine("b")
    configure(sender, "ControlMaster auto\nControlPath /proc/self/cwd/%n\nControlPersist 10m")
    assert sender.run("sh", "-c", "ssh a true >/dev/null 2>&1").code == 0
    assert sender.run(*STREW, *cp_words("file", "a,b")).code == 0
    assert log_of(shared).count("Accepted") == 1 and not (sender.folder / "b").exists()
