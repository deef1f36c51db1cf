"""Programs that copy over ssh, with a real sshd on each machine: `strew cp`, rsync and clush.

The clock starts with the command on the origin, so it includes logins and the start of programs.

They need Debian's packages openssh-server, rsync and clustershell.
"""

from __future__ import annotations

import asyncio
import json
import os
import shlex
import shutil
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from strew.errors import PartialError, UsageError
from strew.tasks import together
from strew_experiments.lab import namespaces
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.network import Bench, Host
from strew_experiments.lab.programs.race import listening, missing_program, succeeded

PORT = 22

FOLDER = "copy"
"""Where the file goes, below a machine's folder."""

STREW = (sys.executable, "-m", "strew")

_SSHD_NEEDS = "/run/sshd"
"""The empty folder in which Debian's sshd confines connections before their login."""

_SERVER = """\
ListenAddress {address}:{port}
HostKey {keys}/host
AuthorizedKeysFile {keys}/user.pub
PidFile none
StrictModes no
UsePAM no
PasswordAuthentication no
Subsystem sftp /usr/lib/openssh/sftp-server
SetEnv {variables}
ForceCommand cd {folder} && eval "$SSH_ORIGINAL_COMMAND"
"""

_CLIENT = """\
IdentityFile {keys}/user
IdentitiesOnly yes
UserKnownHostsFile {keys}/known_hosts
HostKeyAlias lab
BatchMode yes
"""


def missing_ssh() -> str | None:
    """The error if sshd or ssh is not installed."""
    return missing_program("sshd", "openssh-server") or missing_program("ssh", "openssh-client")


async def start_sshd(bench: Bench, hosts: Sequence[Host], hidden: Path | None = None) -> list[str]:
    """Start sshd on these hosts; a login begins in the host's folder, and finds the folder `hidden`
    empty. Returns the words to put before a command, with which its ssh and scp log in there."""
    keys = bench.folder / "ssh"
    keys.mkdir()
    os.makedirs(_SSHD_NEEDS, exist_ok=True)
    for name in ("host", "user"):
        namespaces.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(keys / name)])
    (keys / "known_hosts").write_text(f"lab {(keys / 'host.pub').read_text()}")
    (keys / "config").write_text(_CLIENT.format(keys=keys))
    for program in ("ssh", "scp"):
        words = shlex.join([str(shutil.which(program)), "-F", str(keys / "config")])
        (keys / program).write_text(f'#!/bin/sh\nexec {words} "$@"\n')
        (keys / program).chmod(0o755)

    async def serve(host: Host) -> None:
        variables = {name: text for name, text in os.environ.items() if name.startswith("PYTHON")}
        variables |= {"HOME": str(host.folder), "TMPDIR": str(host.folder)}
        configuration = keys / f"sshd-{host.number}"
        configuration.write_text(
            _SERVER.format(
                address=host.address,
                port=PORT,
                keys=keys,
                folder=shlex.quote(str(host.folder)),
                variables=" ".join(f'"{name}={text}"' for name, text in variables.items()),
            )
        )
        words = [str(shutil.which("sshd")), "-D", "-f", str(configuration)]
        if hidden is not None:  # each command on a host has mounts of its own
            words = ["sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', str(hidden), *words]
        process = await bench.spawn(host, words)
        await listening(process, PORT, f"sshd on host {host.number}")

    await together(map(serve, hosts))
    return ["env", f"PATH={keys}:{os.environ['PATH']}", f"HOME={bench.origin.folder}"]


async def _prepared(bench: Bench, source: Path) -> tuple[list[str], FinishedTransfer]:
    """Start sshd on all machines, and then the clock. Raises UsageError with late machines."""
    if bench.config.late is not None:
        raise UsageError("a copy over ssh has no late machines", hint="use --contender sharing")
    before = await start_sshd(bench, bench.machines)
    for host in bench.machines:
        (host.folder / FOLDER).mkdir()
    outputs = {host.number: host.folder / FOLDER / source.name for host in bench.machines}
    await bench.warm()
    bench.mark()
    now_s = asyncio.get_running_loop().time()
    return before, FinishedTransfer(
        started_s=now_s, chunks=0, outputs=outputs, is_from_command=True
    )


@dataclass(frozen=True, slots=True)
class StrewCp:
    """`strew cp`, with `--push-flags`. The last machine is done when the command has ended."""

    name: ClassVar[str] = "cp"
    restarts: ClassVar[bool] = False

    def missing(self) -> str | None:
        return missing_ssh()

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        before, transfer = await _prepared(bench, source)
        numbers = {host.address: host.number for host in bench.machines}
        words = [*STREW, "cp", str(source), f"{','.join(numbers)}:{FOLDER}", "--json"]
        words += ["--remote-strew", shlex.join(STREW), *bench.config.push_flags]
        process = await bench.spawn(bench.origin, [*before, *words], stdout=asyncio.subprocess.PIPE)
        assert process.stdout is not None
        now, last = asyncio.get_running_loop().time, 0
        async for line in process.stdout:
            event = json.loads(line)
            if event["type"] in ("failed", "error"):
                raise PartialError(f"strew cp failed: {event['message']}")
            if event["type"] == "copied":
                last = numbers[event["host"]]
                transfer.done_s[last] = now() - transfer.started_s
        if await process.wait():
            raise PartialError(f"strew cp ended with exit code {process.returncode}")
        transfer.done_s[last] = now() - transfer.started_s
        return transfer


@dataclass(frozen=True, slots=True)
class Rsync:
    """One rsync for each machine, all at once."""

    name: ClassVar[str] = "rsync"
    restarts: ClassVar[bool] = False

    def missing(self) -> str | None:
        return missing_ssh() or missing_program("rsync", "rsync")

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        before, transfer = await _prepared(bench, source)

        async def copy(host: Host) -> None:
            words = [*before, "rsync", "-a", str(source), f"{host.address}:{FOLDER}/"]
            process = await bench.spawn(bench.origin, words, stderr=asyncio.subprocess.PIPE)
            transfer.done_s[host.number] = await succeeded(process, "rsync") - transfer.started_s

        await together(map(copy, bench.machines))
        return transfer


@dataclass(frozen=True, slots=True)
class Clush:
    """`clush --copy` of ClusterShell, which runs one scp for each machine. It tells only when all
    are done."""

    name: ClassVar[str] = "clush"
    restarts: ClassVar[bool] = False

    def missing(self) -> str | None:
        return missing_ssh() or missing_program("clush", "clustershell")

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        before, transfer = await _prepared(bench, source)
        hosts = ",".join(host.address for host in bench.machines)
        words = [*before, "clush", "-S", "-w", hosts, "--copy", str(source), "--dest", f"{FOLDER}/"]
        process = await bench.spawn(bench.origin, words, stderr=asyncio.subprocess.PIPE)
        seconds = await succeeded(process, "clush") - transfer.started_s
        transfer.done_s = dict.fromkeys(transfer.outputs, seconds)
        return transfer
