"""The contenders without a fleet, and `strew cp` with a real sshd on each machine."""

import asyncio
import json
import os
import shlex
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from strew.settings.quantity import MIB
from strew_experiments.lab import namespaces
from strew_experiments.lab.config import LabConfig, Late
from strew_experiments.lab.contender import Contender
from strew_experiments.lab.network import Bench, open_bench
from strew_experiments.lab.programs.copies import (
    STREW,
    Clush,
    Rsync,
    StrewCp,
    missing_ssh,
    start_sshd,
)
from strew_experiments.lab.programs.sharing import Sharing
from tests.experiments.lab.programs.small import SMALL, run
from tests.experiments.lab.root import needs_nat, needs_root

pytestmark = [needs_root, pytest.mark.slow]


@pytest.mark.parametrize("contender", [StrewCp(), Rsync(), Clush()], ids=lambda each: each.name)
async def test_all_get_the_file(contender: Contender, temporary: Path) -> None:
    assert (await run(contender, SMALL, temporary)).clock == "command"


async def test_callers_that_come_one_by_one_spare_the_sharer(temporary: Path) -> None:
    late = Late(2 / 3, 4.0, in_turn=True)
    config = LabConfig(nodes=3, size_bytes=32 * MIB, rate_bytes_per_s=6_250_000, late=late)
    assert [config.late_s_of(number) for number in (1, 2, 3)] == [0, 4, 8]
    assert (await run(Sharing(), config, temporary)).origin_link_ratio < 1.3


@asynccontextmanager
async def machines(count: int, folder: Path) -> AsyncIterator[Bench]:
    """A bench whose origin has the file `w`."""
    if lacks := missing_ssh():
        pytest.skip(lacks)
    async with open_bench(LabConfig(nodes=count, rate_bytes_per_s=None), folder) as bench:
        (bench.origin.folder / "w").write_bytes(os.urandom(4 * MIB))
        yield bench


async def cp(bench: Bench, before: Sequence[str], *words: str) -> tuple[int, dict[str, Any]]:
    """The exit code and the result of a copy of `w`."""
    command = [*before, *STREW, "cp", "w", *words, "--json"]
    process = await bench.spawn(bench.origin, command, stdout=asyncio.subprocess.PIPE)
    printed, _ = await process.communicate()
    return await process.wait(), json.loads(printed.splitlines()[-1])


def firewall(namespace: str, *rules: str) -> None:
    text = "".join(f"{line}\n" for line in ("*filter", *rules, "COMMIT"))
    namespaces.run(["ip", "netns", "exec", namespace, "iptables-restore"], text)


@needs_nat
async def test_each_failing_host_is_named_with_its_remedy(temporary: Path) -> None:
    async with machines(5, temporary) as bench:
        good, closed, walled, full, dead = bench.machines
        before = await start_sshd(bench, [good, closed, walled, full])
        only_ssh = "-A INPUT -p tcp --syn ! --dport 22 -j DROP", "-A INPUT -p udp -j DROP"
        firewall(closed.namespace, *only_ssh)
        firewall(walled.namespace, "-A OUTPUT -o eth0 -p tcp --syn -j DROP")
        (full.folder / "small").touch()
        mount = "if [ -e small ]; then mkdir in; mount -t tmpfs -o size=1m none in; fi"
        remote = f"{mount}; exec {shlex.join(STREW)}"  # in the mounts of that host's sshd alone
        hosts = ",".join(host.address for host in bench.machines)
        code, result = await cp(bench, before, f"{hosts}:in", "--remote-strew", remote)
        assert code == 8
        copied = [host["host"] for host in result["copied"]]
        assert copied == [good.address, closed.address, walled.address]
        failed = {host["host"]: host for host in result["failed"]}
        assert "sshd runs there" in failed[dead.address]["hint"]
        assert failed[full.address]["code"] == "disk" and failed[full.address]["hint"]
        for host in (good, walled):
            assert [path.name for path in host.folder.rglob("*")] == ["in", "w"]


@needs_nat
async def test_one_open_port_is_enough(temporary: Path) -> None:
    async with machines(2, temporary) as bench:
        before = await start_sshd(bench, bench.machines)
        for host in bench.hosts:
            firewall(
                host.namespace,
                "-A INPUT -i eth0 -p tcp --syn -m multiport ! --dports 22,7311 -j DROP",
                "-A INPUT -i eth0 -p udp ! --dport 7311 -j DROP",
            )
        hosts = ",".join(host.address for host in bench.machines)
        words = (f"{hosts}:", "--listen", ":7311", "--remote-strew", shlex.join(STREW))
        code, result = await cp(bench, before, *words)
        assert code == 0 and len(result["copied"]) == 2


async def test_many_logins_pass_one_sshd(temporary: Path) -> None:
    """As through a jump host, with the default of MaxStartups. No login finds strew."""
    async with machines(1, temporary) as bench:
        before = await start_sshd(bench, bench.machines)
        rsh = f"ssh -o HostName={bench.machines[0].address}"
        _, result = await cp(bench, before, "n[1-60]:", "--rsh", rsh, "--remote-strew", "/missing")
        assert [host["code"] for host in result["failed"]] == 60 * ["configuration"]
