"""A real Slurm with three nodes, in namespaces that end with it. It needs root.

`python -m tests.client.copy.slurm_cluster` unpacks Slurm from two releases of Debian into
build/slurm. Nothing is installed: the programs are laid over /usr only inside the namespaces.
"""

import os
import re
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.processes import PATIENCE_S, until
from tests.support.users import OWNER

ROOT = Path(__file__).parents[3]
UNPACKED = ROOT / "build/slurm"

SUITES = ("bookworm", "trixie")
"""They have Slurm 22.05 and 24.11."""
PACKAGES = ("slurmctld", "slurmd", "slurm-client", "munge")
NEEDED = re.compile(r"slurm|munge|lib(?!pam|perl)")
"""Of all that these packages depend on."""

NODES = ("n1", "n2", "n3")

SETTINGS = """
ClusterName=test
SlurmctldHost=login
SlurmUser=root
StateSaveLocation=/run/state
SlurmdSpoolDir=/run/spool-%n
SlurmdPidFile=/run/%n.pid
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
MailProg=/bin/true
GresTypes=gpu
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
DefMemPerCPU=500
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1,bf_interval=1
MessageTimeout=60
NodeName=n[1-3] CPUs=4 RealMemory=4000 Gres=gpu:2
PartitionName=all Nodes=ALL Default=YES
"""

BOOT = r"""
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs none /sys/fs/cgroup
cover() {
    mkdir -p "/run/upper$1" "/run/work$1"
    mount -t overlay none -o "lowerdir=$2$1,upperdir=/run/upper$1,workdir=/run/work$1" "$1"
}
cover /etc
cover /usr "$PROGRAMS/usr:"
for folder in $CLOSED; do cover "$folder"; done
for program in /usr/sbin/slurm*-wlm; do ln -sf "$program" "${program%-wlm}"; done

rm -f /etc/hosts /etc/nsswitch.conf
printf '%s: files\n' hosts passwd group > /etc/nsswitch.conf
printf '127.0.0.1 localhost\n10.0.0.100 login\n' > /etc/hosts
sed -i /^user:/d /etc/passwd /etc/group  # the machine may have an account of that name
echo "user:x:$USER_ID:$USER_ID::/run/home:/bin/sh" >> /etc/passwd
echo "user:x:$USER_ID:" >> /etc/group
mkdir -p /etc/slurm /run/munge /run/state /run/local /run/netns
install -d -o user /run/home
echo "$SETTINGS" > /etc/slurm/slurm.conf
echo "CgroupPlugin=$CGROUPS" > /etc/slurm/cgroup.conf
echo 'Name=gpu File=/run/gpu[0-1]' > /etc/slurm/gres.conf
mknod /run/gpu0 c 1 3
mknod /run/gpu1 c 1 5

hostname login
ip link set lo up
ip link add lan up type bridge
ip address add 10.0.0.100/24 dev lan
for node in $NODES; do echo "10.0.0.${node#n} $node" >> /etc/hosts; done
(umask 077; head -c 128 /dev/urandom > /run/munge/key)
munged --force --key-file /run/munge/key --seed-file /run/munge/seed --log-file /run/munge/log
slurmctld -D &
for node in $NODES; do
    ip netns add "$node"
    ip link add "$node" up master lan type veth peer name eth0 netns "$node"
    install -d -o user "/run/$node"
    nsenter "--net=/run/netns/$node" unshare --uts --mount sh -ec "
        hostname $node
        mount --bind /run/$node /run/local
        ip link set lo up
        ip link set eth0 up
        ip address add 10.0.0.${node#n}/24 dev eth0
        exec slurmd -D" &
done
until [ "$(sinfo -h -o '%D %t')" = '3 idle' ]; do sleep 0.2; done
touch /run/ready
wait
"""
"""The first process of the namespaces. Each node has two made-up GPUs, and its own /run/local."""


class Cluster:
    """The login machine, as a user without privileges. All nodes share the folder `home`."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._run = Path(f"/proc/{pid}", "root", "run")
        self.home = self._run / "home"

    def local(self, node: str) -> Path:
        """What is /run/local on that node."""
        return self._run / node

    def shell(self, script: str) -> list[str]:
        """The command that runs a script at home."""
        spaces = [f"--{kind}=/proc/{self._pid}/ns/{kind}" for kind in ("net", "uts")]
        spaces += [
            f"--mount=/proc/{self._pid}/ns/mnt",
            f"--pid=/proc/{self._pid}/ns/pid_for_children",
        ]
        variables = ["HOME=/run/home", f"PATH={Path(sys.executable).parent}:/usr/bin:/bin"]
        user = [f"--setuid={OWNER}", f"--setgid={OWNER}"]
        return ["nsenter", *spaces, *user, "env", "-i", *variables, "sh", "-c", f"cd; {script}"]

    def run(self, script: str) -> str:
        """The output of a script that succeeds."""
        done = subprocess.run(
            self.shell(script),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * PATIENCE_S,
            check=False,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def batch(self, flags: str, script: str) -> str:
        """The output of a batch job that succeeds. `sbatch --wait` would notice its end late."""
        (self.home / "job").write_text(f"#!/bin/sh\n(set -e; {script}) 2>&1; echo ended $?\n")
        output = self.home / f"slurm-{self.run(f'sbatch --parsable {flags} job').strip()}.out"
        until(lambda: output.exists() and "ended " in output.read_text(), f"the job {flags}")
        said, _, code = output.read_text().rpartition("ended ")
        assert int(code) == 0, said
        return said


@contextmanager
def cluster_of(suite: str, log: Path) -> Iterator[Cluster]:
    """Start the Slurm of a suite. The test is skipped without it, or without root."""
    if os.geteuid() != 0 or not (UNPACKED / suite).exists():
        pytest.skip("needs root, and Slurm (python -m tests.client.copy.slurm_cluster)")
    needed = (ROOT, Path(sys.prefix), Path(sys.base_prefix))
    above = sorted({folder for path in needed for folder in (path, *path.parents)})
    env = {
        "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
        "PROGRAMS": str(UNPACKED / suite),
        "CLOSED": " ".join(str(path) for path in above if not path.stat().st_mode & stat.S_IXOTH),
        "USER_ID": str(OWNER),
        "SETTINGS": SETTINGS,
        "CGROUPS": "cgroup/v1" if suite == "bookworm" else "disabled",
        "NODES": " ".join(NODES),
    }
    unshare = ["unshare", "--net", "--mount", "--uts", "--pid", "--kill-child", "--mount-proc"]
    with log.open("w") as file:
        process = subprocess.Popen(
            ["setpriv", "--pdeathsig=KILL", *unshare, "sh", "-ec", BOOT],
            env=env,
            umask=0o022,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
        )
    try:
        ready = Path(f"/proc/{process.pid}", "root", "run", "ready")
        until(lambda: process.poll() is not None or ready.exists(), f"Slurm, see {log}")
        assert process.poll() is None, log.read_text()
        yield Cluster(process.pid)
    finally:
        process.kill()
        process.wait()


def unpack(suite: str) -> None:
    """Fetch the packages from this machine's archive of Debian, with a state of apt of its own."""
    targets = ["apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)"]
    known = subprocess.check_output(targets, text=True).split()
    archive = next(address for address in known if address.endswith("/debian/"))
    with tempfile.TemporaryDirectory(dir=UNPACKED) as name:
        work = Path(name)
        for folder in ("lists/partial", "archives/partial", "root"):
            (work / folder).mkdir(parents=True)
        (work / "status").touch()
        key = "/usr/share/keyrings/debian-archive-keyring.gpg"
        (work / "sources.list").write_text(f"deb [signed-by={key}] {archive} {suite} main\n")
        options = {
            "Dir::Etc::sourcelist": work / "sources.list",
            "Dir::Etc::sourceparts": "-",
            "Dir::State": work,
            "Dir::State::status": work / "status",
            "Dir::Cache": work,
            "Acquire::Languages": "none",
            "APT::Sandbox::User": "root",
            "Debug::NoLocking": "true",
        }
        apt = ["apt-get", "-qq", *(f"-o{option}={value}" for option, value in options.items())]
        subprocess.run([*apt, "update", "--error-on=any"], check=True)
        download = ["install", "--download-only", "--no-install-recommends", *PACKAGES]
        subprocess.run([*apt, *download], check=True)
        for package in (work / "archives").glob("*.deb"):
            if NEEDED.match(package.name):
                subprocess.run(["dpkg-deb", "--extract", package, work / "root"], check=True)
        (work / "root").rename(UNPACKED / suite)


if __name__ == "__main__":
    if shutil.which("apt-get") is None:
        sys.exit("Slurm is taken from Debian's packages, and apt-get is not installed")
    UNPACKED.mkdir(parents=True, exist_ok=True)
    for missing in (suite for suite in SUITES if not (UNPACKED / suite).exists()):
        unpack(missing)
