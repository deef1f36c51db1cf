"""Machines in network namespaces, each with a real sshd and a user without privileges.

A router joins the networks 10.214.N.0/24 and fd14:N::/64. Nothing leads out of them.
"""

import os
import shlex
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

import strew
from strew_experiments.lab import namespaces
from strew_experiments.lab.programs.copies import missing_ssh
from tests.support.processes import PATIENCE_S, Done, until
from tests.support.users import OWNER

STREW = (sys.executable, "-m", "strew")
SOURCE = Path(strew.__file__).parents[1]
BYTECODE = f"/tmp/strew-bytecode-{OWNER}"
"""The user cannot write it beside the source."""

SSHD = """\
HostKey {keys}/host
AuthorizedKeysFile {keys}/user.pub
PidFile none
StrictModes no
UsePAM no
SetEnv TMPDIR={folder}/tmp PYTHONPYCACHEPREFIX={bytecode} PYTHONPATH={source}
DisableForwarding {is_closed}
"""

SSH = """\
IdentityFile {keys}/user
UserKnownHostsFile {keys}/known_hosts
HostKeyAlias all
KexAlgorithms curve25519-sha256
"""
"""The default key exchange takes 0.3 s of processor time for each login."""

BY_NODES = "--pack=always"
"""With this flag, even a few bytes on a fast link need nodes."""

ONLY_SSH = (
    "-A INPUT -i eth0 -m conntrack --ctstate ESTABLISHED -j ACCEPT",
    "-A INPUT -i eth0 -p tcp --dport 22 -j ACCEPT",
    "-A INPUT -i eth0 -j DROP",
)


@dataclass(frozen=True)
class Machine:
    """`folder` is the home folder of its user."""

    name: str
    namespace: str
    address: str
    folder: Path

    def wrapping(self, setup: str = ":") -> list[str]:
        """The words to put before a command, to run it there as root."""
        steps = [f"mount --bind {self.folder}.{name} /etc/{name}" for name in ("passwd", "shadow")]
        steps += _opening(self.folder.parent)
        script = "; ".join([*steps, setup, 'exec "$@"'])
        return ["ip", "netns", "exec", self.namespace, "sh", "-ec", script, "sh"]

    def as_user(self) -> list[str]:
        user = ("--reuid", str(OWNER), "--regid", str(OWNER), "--clear-groups")
        variables = (f"HOME={self.folder}", f"TMPDIR={self.folder}/tmp", "PATH=/usr/bin:/bin")
        variables += (f"PYTHONPYCACHEPREFIX={BYTECODE}", f"PYTHONPATH={SOURCE}")
        return [*self.wrapping(), "setpriv", *user, "env", "-i", *variables]

    def run(self, *words: str) -> Done:
        """Run a program as the user."""
        command = [*self.as_user(), *words]
        within_s = 2 * PATIENCE_S  # a copy that builds a bundle takes a minute beside other tests
        done = subprocess.run(
            command, cwd=self.folder, capture_output=True, text=True, timeout=within_s
        )
        return Done(done.returncode, done.stdout, done.stderr)

    def firewall(self, *rules: str, table: str = "filter") -> None:
        _firewall(self.namespace, table, *rules)

    def traffic(self) -> namespaces.Traffic:
        return namespaces.traffic(self.namespace)["eth0"]

    def processes(self) -> dict[int, str]:
        """The command lines of its processes."""
        found = {}
        for pid in namespaces.processes_in([self.namespace])[self.namespace]:
            with suppress(OSError):
                found[pid] = Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ")
        return found

    def leftovers(self, part: str = "") -> list[str]:
        """Its temporary files, and its processes with this in their command line, except sshd."""
        lines = filter(None, self.processes().values())
        left = {words for words in lines if part in words and "sshd" not in words}
        for folder, names, files in os.walk(self.folder):  # `rglob` fails if a folder vanishes
            left |= {f"{folder}/{name}" for name in names + files if name.startswith("strew-push-")}
        return sorted(left | set(map(str, self.folder.glob("tmp/*"))))

    def kill(self, part: str = "", number: int = signal.SIGKILL) -> None:
        """Signal the processes that have this in their command line."""
        for pid, words in self.processes().items():
            if part in words:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)


def check_clean(*machines: Machine, part: str = "") -> None:
    for machine in machines:
        left = machine.leftovers(part)
        assert not left, f"left on {machine.name}: {left}"


def _opening(scratch: Path) -> Iterator[str]:
    """The mounts after which the user can reach strew and `scratch`, if they are below folders that
    only root may enter. Such a folder is covered by one with only the entries on the way."""
    needed = [Path(path).resolve() for path in (sys.prefix, sys.base_prefix, SOURCE, scratch)]
    ways = {each for path in needed for each in (path, *path.parents)}
    for number, closed in enumerate(sorted({path.parent for path in ways})):
        if not closed.stat().st_mode & stat.S_IXOTH:
            cover = scratch / f"cover{number}"
            for entry in (path for path in ways if path.parent == closed):
                yield shlex.join(["mkdir", "-p", str(cover / entry.name)])
                yield shlex.join(["mount", "--bind", str(entry), str(cover / entry.name)])
            yield shlex.join(["mount", "--rbind", str(cover), str(closed)])


def _firewall(namespace: str, table: str, *rules: str) -> None:
    text = "".join(f"{line}\n" for line in (f"*{table}", *rules, "COMMIT"))
    namespaces.run(["ip", "netns", "exec", namespace, "iptables-restore"], text)


class Networks:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._router = f"strewtest{os.getpid()}"
        self._networks: set[int] = set()
        self._servers: list[subprocess.Popen[bytes]] = []
        self.machines: list[Machine] = []

    def open(self) -> None:
        namespaces.run(["ip", "netns", "add", self._router])
        with namespaces.within(self._router):
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
            Path("/proc/sys/net/ipv6/conf/all/forwarding").write_text("1")
            Path("/proc/sys/net/ipv6/conf/default/accept_dad").write_text("0")
        for name in ("host", "user"):
            path = str(self._folder / name)
            namespaces.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path])
        os.chown(self._folder / "user", OWNER, OWNER)
        (self._folder / "known_hosts").write_text(f"all {(self._folder / 'host.pub').read_text()}")
        os.makedirs("/run/sshd", exist_ok=True)

    def machine(
        self,
        name: str,
        network: int = 1,
        *,
        versions: str = "4",
        forwards: bool = False,
        setup: str = ":",
    ) -> Machine:
        """Start a machine with these `versions` of IP. `setup` is a command for its mounts."""
        number, bridge = len(self.machines) + 1, f"bridge{network}"
        v4, v6 = f"10.214.{network}.", f"fd14:{network}::"
        address = f"{v4 if '4' in versions else v6}{number}"
        machine = Machine(name, f"{self._router}-{name}", address, self._folder / name)
        namespaces.run(["ip", "netns", "add", machine.namespace])
        self.machines.append(machine)
        outer = [
            f"link add {bridge} up type bridge",
            f"address add {v4}254/24 dev {bridge}",
            f"address add {v6}fe/64 dev {bridge} nodad",
        ] * (network not in self._networks)
        self._networks.add(network)
        outer.append(f"link add port{number} type veth peer name eth0 netns {machine.namespace}")
        outer.append(f"link set port{number} master {bridge} up")
        namespaces.run_batch("ip", outer, self._router)
        inner = ["link set lo up", "link set eth0 up"]
        if "4" in versions:
            inner += [f"address add {v4}{number}/24 dev eth0", f"route add default via {v4}254"]
        if "6" in versions:
            inner += [f"address add {v6}{number}/64 dev eth0 nodad", f"route add ::/0 via {v6}fe"]
        namespaces.run_batch("ip", inner, machine.namespace)
        self._add_user(machine)
        self._start_sshd(machine, setup, forwards=forwards)
        return machine

    def _add_user(self, machine: Machine) -> None:
        folder = machine.folder
        for path in (folder, folder / "tmp", folder / ".ssh"):
            path.mkdir(mode=0o755)
            os.chown(path, OWNER, OWNER)
        Path(f"{folder}.shadow").write_text("root:*:::::::\n")  # the real one may list a `user`
        Path(f"{folder}.passwd").write_text(
            "root:x:0:0::/root:/bin/sh\nsshd:x:65534:65534::/run/sshd:/usr/sbin/nologin\n"
            f"user:*:{OWNER}:{OWNER}::{folder}:/bin/sh\n"
        )
        names = "".join(f"Host {each.name}\nHostName {each.address}\n" for each in self.machines)
        for each in self.machines:
            (each.folder / ".ssh/config").write_text(SSH.format(keys=self._folder) + names)

    def _start_sshd(self, machine: Machine, setup: str, *, forwards: bool) -> None:
        settings = Path(f"{machine.folder}.sshd")
        settings.write_text(
            SSHD.format(
                keys=self._folder,
                folder=machine.folder,
                source=SOURCE,
                bytecode=BYTECODE,
                is_closed="no" if forwards else "yes",
            )
        )
        sshd = [str(shutil.which("sshd")), "-D", "-f", str(settings)]
        server = subprocess.Popen([*machine.wrapping(setup), *sshd], cwd=machine.folder)
        self._servers.append(server)
        until(lambda: "[listener]" in machine.processes().get(server.pid, ""), "sshd")

    def nat(self, network: int, *more: str) -> None:
        """Put a network behind a home router. `more` are further rules for what the router
        forwards."""
        inside = f"bridge{network}"
        _firewall(self._router, "nat", f"-A POSTROUTING -s 10.214.{network}.0/24 -j MASQUERADE")
        self.forbid(f"! -i {inside} -o {inside} -m conntrack --ctstate NEW", *more)

    def forbid(self, *matches: str) -> None:
        """Have the router drop these packets."""
        _firewall(self._router, "filter", *(f"-A FORWARD {match} -j DROP" for match in matches))

    def close(self) -> None:
        for machine in self.machines:
            machine.kill()
        for server in self._servers:
            server.wait()
        for name in (self._router, *(machine.namespace for machine in self.machines)):
            subprocess.run(["ip", "netns", "delete", name], check=False)


@contextmanager
def open_networks() -> Iterator[Networks]:
    """Skips the test if this machine lacks something."""
    if os.geteuid() or not shutil.which("iptables-restore"):
        pytest.skip("needs root and iptables")
    if lacks := missing_ssh():
        pytest.skip(lacks)
    with tempfile.TemporaryDirectory() as folder:  # other users cannot enter that of pytest
        os.chmod(folder, 0o755)
        with closing(Networks(Path(folder))) as networks:
            networks.open()
            yield networks


def cp_words(source: str, hosts: str, *more: str) -> list[str]:
    return ["cp", source, f"{hosts}:in", "--remote-strew", shlex.join(STREW), *more]
