"""strew brings itself along to hosts that lack it. They have a real sshd, and cannot see this
installation."""

import ast
import io
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import tarfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from strew.client.copy.bundle.elf import portable
from strew.client.copy.bundle.making import LEFT_OUT
from strew.client.copy.bundle.parts import CODE, make_parts
from strew.client.copy.bundle.script import FUNCTIONS
from tests.client.copy.bare_hosts import NO_STREW, SOURCE, WEIGHTS, hiding
from tests.client.copy.bare_hosts import networks as networks
from tests.client.copy.bare_hosts import sender as sender
from tests.client.copy.networks import (
    BY_NODES,
    ONLY_SSH,
    STREW,
    Machine,
    Networks,
    check_clean,
)
from tests.client.copy.slurm_cluster import SUITES, cluster_of
from tests.support.processes import PATIENCE_S, Done, until
from tests.support.programs import program
from tests.support.users import OTHER, OWNER, ROOT_ONLY
from tests.upgrade.released import released

NO_PYTHON = hiding(sys.executable, "/usr/bin/python3", sysconfig.get_path("stdlib"))
ASYNCIO = Path(os.path.realpath(sysconfig.get_path("stdlib")), "asyncio/__init__.py")
"""A Python without this module still seems to fit."""


def cp(sender: Machine, hosts: str, *more: str) -> Done:
    return sender.run(*STREW, "cp", "weights", f"{hosts}:in", BY_NODES, *more)


def events_in(done: Done, kind: str) -> list[dict[str, Any]]:
    return [event for event in done.events if event["type"] == kind]


def check_only_the_files(*hosts: Machine) -> None:
    check_clean(*hosts)
    wrong = [host.name for host in hosts if (host.folder / "in/weights").read_bytes() != WEIGHTS]
    assert not wrong


def write_program(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.guard("`strew cp` runs only the code that it has sent")
def test_each_part_is_sent_once(networks: Networks, sender: Machine) -> None:
    """The hosts fetch it by bash, by Python and by nc. The sender is behind NAT."""
    lacks = (NO_PYTHON, ":", hiding("/bin/bash"), f"{NO_PYTHON}; {hiding('/bin/bash')}")
    hosts = [networks.machine(f"h{n}", setup=f"{NO_STREW}; {lack}") for n, lack in enumerate(lacks)]
    program("nc")
    networks.nat(2)
    done = cp(sender, "h[0-3]", "--json")
    assert done.code == 0 and not events_in(done, "warning"), done.out
    (brought,) = events_in(done, "brought")
    assert brought["hosts"] == 4 and brought["sent_bytes"] == brought["size_bytes"]
    assert sender.traffic().sent_bytes < 1.1 * brought["size_bytes"] + len(hosts) * len(WEIGHTS)
    check_only_the_files(*hosts)


@pytest.mark.slow
def test_hosts_that_cannot_share_get_it_through_their_login(
    networks: Networks, sender: Machine
) -> None:
    hosts = [networks.machine(name, setup=NO_STREW) for name in ("a", "b")]
    for host in hosts:
        host.firewall(*ONLY_SSH)
    done = cp(sender, "a,b")
    assert done.code == 0, done.err
    assert len(re.findall(r"strew \(\S+ MiB\) was brought along to 2 hosts", done.err)) == 1
    assert re.search("warning: [ab] could not take strew from another host", done.err)
    check_only_the_files(*hosts)


@pytest.mark.slow
def test_it_passes_through_the_port_that_the_user_has_opened(
    networks: Networks, sender: Machine
) -> None:
    opened = [f"-A INPUT -p {kind} --dport 7311 -j ACCEPT" for kind in ("tcp", "udp")]
    hosts = [networks.machine(name, setup=NO_STREW) for name in ("a", "b")]
    for host in hosts:
        host.firewall(*opened, *ONLY_SSH)
    done = cp(sender, "a,b", "--listen", ":7311", "--json")
    assert done.code == 0 and not events_in(done, "warning")
    (brought,) = events_in(done, "brought")
    assert brought["sent_bytes"] == brought["size_bytes"]
    check_only_the_files(*hosts)


@pytest.mark.slow
def test_a_host_with_nothing_but_busybox(networks: Networks, sender: Machine) -> None:
    """It has no C library that it could name, so that is brought too."""
    busybox, root = program("busybox"), sender.folder.with_name("root")
    loaded = subprocess.run(["ldd", busybox], capture_output=True, text=True).stdout
    for path in (busybox, *re.findall(r"/\S+", loaded)):
        (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, root / path[1:])
    for name in ("bin", "dev", "proc", "tmp"):
        (root / name).mkdir(exist_ok=True)
    for name in subprocess.check_output([busybox, "--list"], text=True).split():
        (root / "bin" / name).symlink_to(busybox)
    (root / "tmp").chmod(0o1777)
    mounts = "; ".join(f"mount --rbind /{name} {root}/{name}" for name in ("dev", "proc"))
    jail = f'mount --rbind {root} /mnt; set -- "$@" '
    networks.machine("jail", setup=f"{mounts}; {jail} -oChrootDirectory=/mnt")
    done = sender.run(*STREW, "cp", "weights", "jail:/tmp/in")
    assert done.code == 0, done.err
    assert os.listdir(root / "tmp") == ["in"] and (root / "tmp/in/weights").read_bytes() == WEIGHTS


@pytest.mark.slow
def test_a_strew_that_is_older_or_broken_is_passed_over(
    networks: Networks, sender: Machine
) -> None:
    script = hiding(Path(sysconfig.get_path("scripts"), "strew"))
    names = ("old", "broken", "foreign")
    old, broken, foreign = (networks.machine(name, setup=script) for name in names)
    own, odd = networks.machine("own"), networks.machine("odd", setup=NO_STREW)
    version = shlex.join([*released(old.folder / "version"), *STREW])
    for host in (old, foreign):
        write_program(host.folder / ".local/bin/strew", f'exec {version} "$@"')
    write_program(own.folder / ".local/bin/strew", f'exec {shlex.join(STREW)} "$@"')
    write_program(broken.folder / ".local/bin/strew", 'exec /nowhere/python -m strew "$@"')
    write_program(sender.folder / "other/uname", "echo Linux s390x")
    other = f"case $1 in foreign|odd) set -- $1 PATH={sender.folder}/other:/usr/bin:/bin sh;; esac"
    write_program(sender.folder / "rsh", f'{other}; exec ssh "$@"')
    done = cp(sender, "old,broken,foreign,own,odd", "--rsh", "./rsh", "--json")
    assert events_in(done, "brought")[0]["hosts"] == 2
    check_only_the_files(old, broken, foreign, own, odd)
    warnings = "\n".join(event["message"] for event in events_in(done, "warning"))
    assert "strew on broken does not start" in warnings
    assert re.search("foreign, odd: all went through its login.*runs Linux s390x", warnings)


@pytest.mark.slow
def test_a_host_that_cannot_run_it_gets_the_remedy(networks: Networks, sender: Machine) -> None:
    """The next host takes its place as the first to get the bundle."""
    places = ("/tmp", "/var/tmp", "/dev/shm")
    noexec = "; ".join(f"mount --bind {p} {p}; mount -o remount,bind,noexec {p}" for p in places)
    locked = networks.machine("locked", setup=f"{NO_STREW}; {NO_PYTHON}; {noexec}")
    crashing = networks.machine("crashing", setup=f"{NO_STREW}; {hiding(ASYNCIO)}")
    good = networks.machine("good", setup=NO_STREW)
    done = cp(sender, "locked,crashing,good", "--json")
    check_only_the_files(good, crashing)
    check_clean(locked)
    (failed,) = done.final["failed"]
    assert "lets programs run" in failed["message"] and "set TMPDIR there" in failed["hint"]
    assert "does not start there: " in done.final["copied"][0]["notes"][0]


@pytest.mark.slow
@pytest.mark.parametrize("end", ["Ctrl-C on the way", "lost in the copy"])
def test_nothing_remains(networks: Networks, sender: Machine, end: str) -> None:
    host = networks.machine("a", setup=NO_STREW)
    (sender.folder / "weights").write_bytes(random.Random(2).randbytes(64 << 20))
    words = [*sender.as_user(), *STREW, "cp", "weights", "a:in", "--rate", "40Mbit", "-q"]
    with subprocess.Popen(words, cwd=sender.folder) as copy:
        sign = "tmp/*/code.tgz" if end.endswith("way") else "tmp/*/lock"
        until(lambda: list(host.folder.glob(sign)), "the bundle")
        (folder,) = {path.parent for path in host.folder.glob("tmp/*/code.tgz")}
        assert folder.stat().st_mode & 0o777 == 0o700
        if end.startswith("Ctrl-C"):
            copy.send_signal(signal.SIGINT)
            assert copy.wait(PATIENCE_S) == 130
        else:
            sender.kill("-oControlMaster=no")
            assert copy.wait(PATIENCE_S) == 8
            with suppress(AssertionError):  # the check below names what is left
                until(lambda: not host.leftovers(), "the host to clean up", every_s=0.2)
        check_clean(host)


@pytest.mark.slow
def test_the_nodes_of_a_slurm_job_get_it(tmp_path: Path) -> None:
    """They have no router, and the variables of the login at which the job was submitted."""
    with cluster_of(SUITES[0], tmp_path / "log") as cluster:
        write_program(cluster.home / "bin/strew", "exit 1")
        (cluster.home / "weights").write_bytes(WEIGHTS)
        variables = "PATH=$HOME/bin:$PATH TMPDIR=/run/local SSH_CONNECTION='a 1 10.0.0.100 22'"
        said = cluster.batch(
            "-N2", f"{variables} {shlex.join(STREW)} cp weights :/run/local {BY_NODES}"
        )
        assert "brought along to 2 hosts" in said and "could not take" not in said
        assert os.listdir(cluster.local("n1")) == os.listdir(cluster.local("n2")) == ["weights"]


@pytest.mark.slow
async def test_the_code_has_all_that_a_host_may_import() -> None:
    """Also what strew imports only inside a function, and nothing that only tests use."""
    (part,) = await make_parts([CODE])
    with tarfile.open(fileobj=io.BytesIO(part.archive)) as tar:
        tops = {name.split("/")[1].partition(".")[0] for name in tar.getnames()}
    imported = set()
    for path in SOURCE.rglob("*.py"):
        if not ".".join(path.relative_to(SOURCE.parent).parts).startswith(LEFT_OUT):
            for node in ast.walk(ast.parse(path.read_text())):
                if isinstance(node, ast.Import):
                    imported |= {alias.name.partition(".")[0] for alias in node.names}
                elif isinstance(node, ast.ImportFrom):
                    imported.add(str(node.module).partition(".")[0])
    optional = {"cyclopts", "rich", "opentelemetry", "psycopg", "backports", "compression"}
    optional.add("prometheus_client")  # a host serves no metrics
    assert imported - sys.stdlib_module_names - optional <= tops
    assert not tops & {
        "cyclopts",
        "pytest",
        "numpy",
        "rich",
        "psycopg",
        "obstore",
        *("anycrc", "azure", "botocore", "google", "msal", "requests"),
        "strew_experiments",
    }


@pytest.mark.system
@pytest.mark.parametrize("tags", ["--enable-new-dtags", "--disable-new-dtags"])
def test_a_binary_loses_its_search_paths_and_still_runs(tmp_path: Path, tags: str) -> None:
    built = tmp_path / "program"
    flags = ["-g", f"-Wl,{tags},-rpath,/tmp/planted", "-o", str(built), "-xc", "-"]
    subprocess.run([program("gcc"), *flags], input=b"int main() { return 7; }", check=True)
    showing = [program("readelf"), "--dynamic", str(built)]
    assert b"planted" in subprocess.check_output(showing)
    binary = portable(built)
    assert len(binary.content) < built.stat().st_size and binary.needed[0].startswith("libc.")
    built.write_bytes(binary.content)
    shown = subprocess.check_output(showing)
    assert b"NEEDED" in shown and b"PATH)" not in shown
    assert subprocess.run([built]).returncode == 7


SHELLS = pytest.mark.parametrize("shell", ["dash", "bash --posix", "busybox sh"])


def in_shell(shell: str, calls: str, setup: str = ":", **variables: str) -> str:
    """The output of the script's functions, with the usual temporary folders read-only."""
    name, *options = shell.split()
    usual = "; ".join(f"mount -t tmpfs -o ro none {path}" for path in ("/var/tmp", "/dev/shm"))
    wrapping = ["unshare", "-m", "sh", "-ec", f'{usual}; {setup}; exec "$@"', "sh"]
    user = ["setpriv", f"--reuid={OWNER}", f"--regid={OWNER}", "--clear-groups"]
    done = subprocess.run(
        [*wrapping, *user, program(name), *options],
        input=f"{FUNCTIONS}\n{calls}\n",
        capture_output=True,
        text=True,
        env={"PATH": "/usr/bin:/bin", **variables},
        cwd="/",
    )
    return done.stdout.removesuffix('{"type":"deleting"}\n')


@pytest.mark.system
@ROOT_ONLY
@SHELLS
@pytest.mark.parametrize(
    ("mount", "is_used"),
    [
        ("mode=1777", True),
        (f"mode=700,uid={OWNER}", True),
        ("mode=1777,noexec", False),
        ("mode=1777,size=1m", False),
        ("mode=777", False),
        (f"mode=770,uid={OWNER}", False),
        (f"mode=1777,uid={OTHER}", False),
    ],
)
def test_the_folder_has_room_runs_programs_and_is_safe(
    shell: str, mount: str, is_used: bool
) -> None:
    """Each rule also holds for the folders above."""
    setup = f"mount -t tmpfs -o {mount} none /mnt; mkdir -m 1777 '/mnt/a b'"
    setup += "; mount -t tmpfs -o ro none /tmp"
    calls = '(settle own 2048; ls -ld "$own"; exit)'
    said = in_shell(shell, calls, setup, TMPDIR="/mnt/a b")
    assert said.startswith('{"type":"settled"}\ndrwx------' if is_used else '{"type":"unfit"')


@pytest.mark.system
@pytest.mark.guard("`strew cp` runs only the code that it has sent")
@ROOT_ONLY
@SHELLS
def test_a_folder_that_another_user_has_made_is_not_used(shell: str) -> None:
    setup = "mount -t tmpfs none /tmp; mount -t tmpfs none /mnt; mkdir -m 777 /tmp/own"
    said = in_shell(shell, 'settle own 1; echo "$own"', setup, HOME="/mnt")
    assert said.splitlines()[-1] == "/mnt/own"


@pytest.mark.system
@SHELLS
def test_the_folder_is_deleted_if_nobody_reads(shell: str, tmp_path: Path) -> None:
    name, *options = shell.split()
    (own := tmp_path / "bundle").mkdir()
    words = [program(name), *options]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdin is not None and process.stdout is not None
        process.stdout.close()
        process.stdin.write(f"{FUNCTIONS}\nown={own}; exit 7\n".encode())
    assert process.returncode == 7 and not own.exists()


@pytest.mark.system
@pytest.mark.guard("`strew cp` runs only the code that it has sent")
@ROOT_ONLY
@SHELLS
def test_a_part_with_another_digest_is_not_unpacked(shell: str) -> None:
    calls = f"settle own 1; echo other | take code {'0' * 64} 6"
    said = in_shell(shell, calls, "mount -t tmpfs none /tmp")
    assert said.splitlines()[-1] == '{"type":"unfit","reason":"digest"}'
