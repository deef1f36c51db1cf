"""Debian machines that boot systemd in containers, on a network that leads nowhere else.

All their processes are in one PID namespace, and end with it.
"""

import contextlib
import os
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.deploy import debian
from tests.support.processes import until
from tests.support.programs import program

PACKAGES = (
    *("systemd", "systemd-sysv", "libpam-systemd", "dbus", "polkitd", "openssh-server", "sudo"),
    *("iproute2", "python3", "python3-apt", "dnf", "rpm", "openssl"),
)
"""A server, and what the role would fetch from Debian, which these machines cannot reach."""

WORKSTATION = "10.0.0.100"
"""The address of the machine that runs Ansible and serves the packages."""

BOOT_WITHIN_S = 180

NETWORK = f"""
mount -t tmpfs tmpfs /run
ip link set lo up
ip link add lan type bridge
ip addr add {WORKSTATION}/24 dev lan
ip link set lan up
echo ready
exec sh -c 'while sleep 3600; do :; done'
"""
"""The shell is the first process of the namespace, and collects the orphans."""

PREPARE = """
useradd --create-home admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/admin
install -D -o admin -m 600 /dev/null /home/admin/.ssh/authorized_keys
echo '{key}' > /home/admin/.ssh/authorized_keys
echo {name} > /etc/hostname
echo '127.0.0.1 localhost {name}' > /etc/hosts
: > /etc/machine-id
: > /etc/apt/sources.list
: > /etc/resolv.conf
printf '[Match]\\nName=host0\\n[Network]\\nAddress={address}/24\\nGateway={gateway}\\n' \\
  > /etc/systemd/network/10-lan.network
systemctl --quiet enable systemd-networkd
"""

SSH = """
User admin
IdentityFile {folder}/ssh-key
IdentitiesOnly yes
UserKnownHostsFile {folder}/known-hosts
StrictHostKeyChecking accept-new
LogLevel ERROR
ControlMaster auto
ControlPath /run/ssh-%C
ControlPersist 10m
"""


class Network:
    """A workstation and the machines that it reaches by ssh, as the user admin."""

    def __init__(self, folder: Path, system: Path, holder: int, cgroups: list[Path]) -> None:
        self.folder = folder
        self.ssh_settings = folder / "ssh-settings"
        self._system = system
        self._cgroups = cgroups
        spaces = f"/proc/{holder}/ns"
        self._enter = ["nsenter", f"--net={spaces}/net", f"--mount={spaces}/mnt"]
        self._enter += [f"--pid={spaces}/pid_for_children", "env", f"--chdir={folder}"]
        self.ssh_settings.write_text(SSH.format(folder=folder))
        self.run("ssh-keygen -q -t ed25519 -N '' -f ssh-key")

    def attempt(self, script: str, *, within_s: float = 900) -> subprocess.CompletedProcess[str]:
        """Run commands of bash on the workstation. Errors are part of the output."""
        path = f"{os.environ['PATH']}:/usr/sbin:/sbin"
        return subprocess.run(
            [*self._enter, "bash", "-euo", "pipefail", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=within_s,
            env={"PATH": path, "LANG": "C.UTF-8", "HOME": str(self.folder)},
        )

    def run(self, script: str) -> str:
        """Run commands on the workstation that must succeed, and return their output."""
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}\n{done.stdout[-6000:]}"
        return done.stdout

    def on(self, address: str, script: str) -> str:
        """Run commands as root on a machine that must succeed, and return their output."""
        ssh = f"ssh -F {self.ssh_settings} {address} sudo -i bash -euo pipefail"
        return self.run(f"{ssh} <<'END OF SCRIPT'\n{script}\nEND OF SCRIPT")

    def boot(self, addresses: Mapping[str, str]) -> None:
        """Start new machines of these names, and wait until ssh reaches them."""
        key = (self.folder / "ssh-key.pub").read_text().strip()
        for name, address in addresses.items():
            root = debian.copy_of(self._system, self.folder / name)
            script = PREPARE.format(key=key, name=name, address=address, gateway=WORKSTATION)
            debian.run(root, script, within_s=BOOT_WITHIN_S)
            own = [cgroup / name for cgroup in self._cgroups]
            move = "".join(f"mkdir {path}; echo 0 > {path}/cgroup.procs; " for path in own)
            self.run(
                f"({move} SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn --boot"
                f" --directory={root} --register=no --keep-unit --network-bridge=lan"
                f" --resolv-conf=off --link-journal=no --console=read-only) > {name}.log 2>&1 &"
            )
        for name, address in addresses.items():
            self._wait_for(name, address)

    def _wait_for(self, name: str, address: str) -> None:
        ask = f"ssh -F {self.ssh_settings} {address} systemctl is-system-running --wait"

        def is_up() -> bool:
            return self.attempt(ask).stdout.strip() in ("running", "degraded")

        until(is_up, f"{name} to boot (see {self.folder}/{name}.log)", BOOT_WITHIN_S)


@contextlib.contextmanager
def network(cache: pytest.Cache, folder: Path) -> Iterator[Network]:
    """A network without machines yet. Skips the test where containers cannot boot."""
    for name in ("systemd-nspawn", "ssh", "ip", "nsenter"):
        program(name)
    system = debian.pristine(cache, PACKAGES)
    apart = [*debian.OWN_MOUNTS, "--net"]
    if subprocess.run([*apart, "true"], capture_output=True).returncode:
        pytest.skip("no program may have namespaces of its own here")
    with (
        _cgroups() as cgroups,
        subprocess.Popen([*apart, "sh", "-ec", NETWORK], stdout=subprocess.PIPE) as holder,
    ):
        try:
            assert holder.stdout is not None and holder.stdout.readline() == b"ready\n"
            yield Network(folder, system, holder.pid, cgroups)
        finally:
            holder.kill()


@contextlib.contextmanager
def _cgroups() -> Iterator[list[Path]]:
    """New control groups below those of this process, in the hierarchies that systemd manages."""
    is_unified = Path("/sys/fs/cgroup/cgroup.procs").exists()
    mounts = {"": "."} if is_unified else {"": "unified", "name=systemd": "systemd"}
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().split())
    made: list[Path] = []
    try:
        for hierarchy, mount in mounts.items():
            try:
                # one name in both hierarchies, since systemd-nspawn copies it from one to the other
                cgroup = Path(f"/sys/fs/cgroup/{mount}{own[hierarchy]}/strew-test-{os.getpid()}")
                cgroup.mkdir()
                made.append(cgroup)
            except (KeyError, OSError):
                pytest.skip("systemd cannot boot here: no control group of version 2 can be made")
        yield made
    finally:
        until(lambda: all(map(_remove, made)), "the machines' processes to end", BOOT_WITHIN_S)


def _remove(cgroup: Path) -> bool:
    """Remove a control group and those below it. False while one still has processes."""
    with contextlib.suppress(OSError):
        for path, _, _ in os.walk(cgroup, topdown=False):
            os.rmdir(path)
    return not cgroup.exists()
