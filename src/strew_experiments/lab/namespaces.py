"""Network namespaces, with names as ip-netns(8) makes them, and the processes in them.

The lab changes nothing in the machine's own namespace: no interface, no address, no route.
"""

from __future__ import annotations

import ctypes
import os
import socket
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from strew.errors import ConfigurationError, DeniedError

FOLDER = Path("/run/netns")
"""Where ip-netns(8) keeps a file for each namespace."""

COMMAND_WITHIN_S = 30.0

_CLONE_NEWNET = 0x40000000
"""setns(2): the file must be a network namespace."""

_LIBC = ctypes.CDLL(None, use_errno=True)


class Traffic(NamedTuple):
    """The counters of one interface. Bytes include framing."""

    received_bytes: int
    received_frames: int
    sent_bytes: int
    sent_frames: int


def run_batch(tool: str, lines: Iterable[str], namespace: str = "") -> None:
    """Run these commands of ip, bridge or tc in one process. DeniedError, ConfigurationError."""
    within = ["-n", namespace] if namespace else []
    run([tool, *within, "-batch", "-"], "".join(f"{line}\n" for line in lines))


def run(argv: Sequence[str], text: str = "") -> str:
    """Run a system tool with `text` as its input; returns its output. DeniedError,
    ConfigurationError."""
    try:
        # in a session of its own, so that Ctrl-C does not end the tools that clean up
        done = subprocess.run(
            argv,
            input=text,
            capture_output=True,
            text=True,
            timeout=COMMAND_WITHIN_S,
            start_new_session=True,
            check=False,
        )
    except (FileNotFoundError, PermissionError):  # the PATH may have a folder that is closed
        raise ConfigurationError(
            f"'{argv[0]}' is not installed", hint="'make lab' installs what the lab needs"
        ) from None
    except subprocess.TimeoutExpired:
        raise ConfigurationError(f"'{' '.join(argv)}' did not end in time") from None
    if done.returncode:
        words = done.stderr.strip().splitlines() or [f"exit code {done.returncode}"]
        if "not permitted" in done.stderr:
            raise DeniedError(
                f"cannot make network namespaces: {words[0]}",
                hint="a container needs the capabilities SYS_ADMIN and NET_ADMIN",
            )
        raise ConfigurationError(f"'{' '.join(argv)}': {words[0]}")
    return done.stdout


def inode(name: str) -> int | None:
    """The inode that identifies a namespace; None if there is none with that name."""
    try:
        return (FOLDER / name).stat().st_ino
    except OSError:
        return None


def processes_in(names: Iterable[str]) -> dict[str, list[int]]:
    """The processes in each of these namespaces."""
    found: dict[str, list[int]] = {name: [] for name in names}
    by_inode = {inode(name): pids for name, pids in found.items()}
    for entry in os.scandir("/proc"):
        if entry.name.isdigit():
            try:
                namespace = os.stat(f"{entry.path}/ns/net").st_ino
            except OSError:
                continue  # it has ended or is a zombie
            if namespace in by_inode:
                by_inode[namespace].append(int(entry.name))
    return found


@contextmanager
def within(name: str) -> Iterator[None]:
    """Switch this thread to a namespace. Do not await inside.

    A socket stays in the namespace in which it was made (setns(2), network_namespaces(7)).
    """
    with open("/proc/thread-self/ns/net", "rb") as own, (FOLDER / name).open("rb") as other:
        _set_namespace(other.fileno())
        try:
            yield
        finally:
            _set_namespace(own.fileno())


def tcp_socket(name: str) -> socket.socket:
    """A TCP socket of a namespace."""
    return socket_in(name, socket.SOCK_STREAM)


def socket_in(name: str, kind: socket.SocketKind) -> socket.socket:
    """A non-blocking IPv4 socket of a namespace."""
    with within(name):
        made = socket.socket(socket.AF_INET, kind)
    made.setblocking(False)
    return made


def traffic(name: str) -> dict[str, Traffic]:
    """The counters of a namespace's interfaces, by their names."""
    with within(name):
        lines = Path("/proc/thread-self/net/dev").read_text().splitlines()[2:]
    counted = {}
    for line in lines:
        interface, _, numbers = line.partition(":")
        fields = numbers.split()
        counted[interface.strip()] = Traffic(*map(int, (*fields[0:2], *fields[8:10])))
    return counted


def _set_namespace(fd: int) -> None:
    if _LIBC.setns(fd, _CLONE_NEWNET):
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
