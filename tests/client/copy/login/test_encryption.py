"""What somebody sees who reads a login that is not ssh."""

import base64
import re
import sys
from contextlib import suppress

import pytest

from strew.client.copy import copying, shells
from strew.client.copy.shells import shell_for
from strew.client.copy.slurm import Srun
from strew.client.copy.ssh import Ssh
from tests.client.copy.local_hosts import WEIGHTS
from tests.client.copy.local_hosts import hosts as hosts
from tests.support.processes import call

RECORDING = """#!/bin/sh
mkfifo input; exec 3<&0
tee sent <&3 >input &
rsh "$@" <input | tee said
"""

DAMAGING = """#!{python}
import os, subprocess, sys
shell, count = subprocess.Popen(["rsh", *sys.argv[1:]], stdin=subprocess.PIPE, bufsize=0), 0
while data := bytearray(os.read(0, 4096)):
    if count <= 100_000 < count + len(data):
        data[100_000 - count] ^= 1
    count += len(data)
    try:
        shell.stdin.write(data)
    except BrokenPipeError:
        break
shell.stdin.close()
shell.wait()
"""


def copy(hosts, rsh, *words):
    hosts.program("between", rsh)
    flags = ["--rsh", str(hosts.folder / "bin/between"), *hosts.flags[2:]]
    return call("cp", "m", *words, "--json", *flags, env=hosts.env, cwd=hosts.folder)


def recorded(hosts) -> bytes:
    """Both directions, also with base64 undone."""
    raw = (hosts.folder / "sent").read_bytes() + (hosts.folder / "said").read_bytes()
    decoded = [raw]
    for text in re.findall(rb"[A-Za-z0-9+/]{16,}=*", raw):
        with suppress(ValueError):
            decoded.append(base64.b64decode(text))
    return b"".join(decoded)


@pytest.mark.slow
@pytest.mark.guard("No file or ticket crosses a login in clear")
@pytest.mark.parametrize(
    ("host", "pack"), [("a", "never"), ("a", "always"), ("bare", "never"), ("terminal", "never")]
)
def test_files_names_and_the_ticket_cannot_be_read(hosts, monkeypatch, host, pack):
    if host == "bare":
        (hosts.folder / "bin/python3").symlink_to(sys.executable)
        monkeypatch.setattr(shells.Shell, "script", lambda self: shells.SAY_BARE)
    tickets, order_for = [], copying._order_for

    def noting(request, offer, ticket, *more):
        tickets.extend(filter(None, [ticket.encode()]))
        return order_for(request, offer, ticket, *more)

    monkeypatch.setattr(copying, "_order_for", noting)
    done = copy(hosts, RECORDING, f"{host}:confidential", "--pack", pack)
    assert done.code == 0
    assert (hosts.folder / "hosts" / host / "confidential/m/w.bin").read_bytes() == WEIGHTS
    seen = recorded(hosts)
    assert bool(tickets) == (pack == "always" or host == "terminal")
    assert tickets or len(seen) > len(WEIGHTS)
    for secret in (WEIGHTS[1000:1032], b"confidential", *tickets):
        assert secret not in seen
    said = re.findall(r'{"type":"(\w+)"', (hosts.folder / "said").read_text())
    assert set(said) <= {"shell", "bare", "python", "ready", "alive", "tls"}


@pytest.mark.slow
def test_a_changed_byte_fails_the_host_with_the_reason(hosts):
    done = copy(hosts, DAMAGING.format(python=sys.executable), "a:")
    (failed,) = [event for event in done.events if event["type"] == "failed"]
    assert done.code and "the remote shell has changed the data" in str(failed)
    assert not (hosts.folder / "hosts/a/m/w.bin").exists()


def test_only_ssh_is_known_to_encrypt():
    assert Ssh(None).encrypts and Ssh("/usr/bin/ssh -p 2222").encrypts
    assert not Srun({}).encrypts and not Ssh("ssh gateway rsh").encrypts
    assert not shell_for("env", None, is_job=True).launcher.encrypts
