"""Checks of `strew doctor` on this machine: system, libraries, clock, disks, port, keys, trackers.

Each check is a function that yields findings. Checks change nothing (the file that times the disk
is deleted), need no running node, and take a few seconds each at most."""

import contextlib
import ctypes
import errno
import http.client
import importlib
import importlib.metadata
import os
import platform
import resource
import shutil
import socket
import stat
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Literal

from strew import __version__, clocks
from strew.client.machine.data_folders import folders_listening_at, is_loopback
from strew.content.reference import Address
from strew.errors import ConfigurationError, DeniedError
from strew.net.sockets.hosts import ONLY_IPV4, misses_ipv6
from strew.packing.compression import HAS_ZSTD, WITHOUT_ZSTD, ZSTD_REMEDY
from strew.security.certificates.own import has_enrolled
from strew.security.certificates.refusals import refusal
from strew.security.members.hand_made import HandMade
from strew.security.members.protection import hand_made_for
from strew.security.vault import ADMIN_FILE
from strew.settings.quantity import GIB, MIB, format_size
from strew.settings.settings import Settings
from strew.settings.timetable import rate_now

Level = Literal["ok", "warning", "failed"]

DESCRIPTORS_NEEDED = 1024
"""The file descriptors that a node needs: 512 inbound connections, neighbours, 64 open files of the
store, and those of Python."""

DISK_FREE_SENSIBLE_BYTES = GIB
"""Less free space than this gives a warning, as most artifacts need more."""

DISK_FREE_NEEDED_BYTES = 64 * MIB
"""Less free space than this fails the check, as the index needs this much."""

CLOCK_SKEW_MAX_S = 30.0
"""The largest difference between two clocks that passes. Names and leases contain times; a larger
difference makes reports misleading."""

CLOCK_EARLIEST_S = 1_735_689_600.0
"""2025-01-01, before the first release: an earlier time means that the clock was never set."""

DISK_SAMPLE_BYTES = 32 * MIB
"""Written and flushed to measure the disk. Less would fit into the cache of most drives."""

DISK_SAMPLE_S = 3.0
"""Time limit of that measurement."""

DISK_SPEED_SENSIBLE_BYTES_PER_S = 25 * MIB
"""Minimum without a configured download rate: half of a 500 Mbit/s link."""

TIME_ERROR = 5
"""Returned by adjtimex(2) while the clock is not synchronised."""

TIMEX_BYTES = 256
"""At least the size of struct timex (adjtimex(2)) on any platform."""

CONNECT_TIMEOUT_S = 3.0

ANSWER_WITHIN_S = 1.0
"""The timeout for processes on this machine, which answer in milliseconds."""

REASON_BYTES_MAX = 2048

CREDENTIAL = "credential"
NEW_TOKEN = "make a token at the tracker with 'strew token new'"

LIBRARIES = ("aiohttp", "blake3", "cryptography", "msgspec", "pyfastcdc")
"""Libraries with compiled parts, which can be missing although pip succeeded."""


@dataclass(frozen=True, slots=True)
class Finding:
    """A line of the report; `remedy` is empty if the check passed."""

    check: str
    level: Level
    detail: str
    remedy: str = ""


def check_machine(settings: Settings) -> Iterator[Finding]:
    """Run all checks, in the order in which problems should be solved."""
    checks: tuple[Callable[[Settings], Iterator[Finding]], ...] = (
        _runtime,
        _form,
        _libraries,
        _descriptors,
        _clock,
        _time_sync,
        _store_folder,
        _target_folder,
        _disk_speed,
        _port,
        _credential,
        _certificate,
        _trackers,
    )
    for check in checks:
        yield from check(settings)


def _runtime(_: Settings) -> Iterator[Finding]:
    system = f"{platform.system()} {platform.release()}"
    detail = f"strew {__version__}, Python {platform.python_version()}, {system}"
    if not sys.platform.startswith("linux"):
        yield Finding("system", "warning", detail, "strew is tested on Linux only")
    elif not hasattr(os, "sendfile"):
        yield Finding("system", "failed", detail, "use a Python that has os.sendfile")
    else:
        yield Finding("system", "ok", detail)


def _form(_: Settings) -> Iterator[Finding]:
    """Always the same line, which scripts may look up in the output of --json."""
    yield Finding("modules", "ok", "Python source")


def _libraries(_: Settings) -> Iterator[Finding]:
    versions: list[str] = []
    for name in LIBRARIES:
        try:
            importlib.import_module(name)
            versions.append(f"{name} {importlib.metadata.version(name)}")
        except (ImportError, importlib.metadata.PackageNotFoundError) as error:
            remedy = "install strew again, in its checkout: pip install --force-reinstall ."
            yield Finding("libraries", "failed", f"{name}: {error}", remedy)
    if len(versions) == len(LIBRARIES):
        yield Finding("libraries", "ok", ", ".join(versions))
        if sys.modules.get("pyfastcdc.cy") is None:
            remedy = "install a C compiler, then pip install --force-reinstall pyfastcdc"
            detail = "pyfastcdc is not compiled: 'strew push' reads a few MB/s"
            yield Finding("libraries", "warning", detail, remedy)
    if not HAS_ZSTD:
        yield Finding("libraries", "warning", WITHOUT_ZSTD, ZSTD_REMEDY)


def _certificate(settings: Settings) -> Iterator[Finding]:
    """Check the files of a hand-made certificate, and whether renewal works."""
    try:
        security = hand_made_for(settings)
    except ConfigurationError as error:
        yield Finding("certificate", "failed", error.message, error.hint)
        return
    if security is None:
        return
    detail = f"peer {security.certified.digits}, valid until {security.until:%F %T} UTC"
    if security.is_late:
        remedy = "renew it: strew key issue, or start 'strew serve' with --tls-issuer DIR"
        yield Finding("certificate", "warning", f"{detail}; not renewed in time", remedy)
    else:
        yield Finding("certificate", "ok", detail)


def _descriptors(_: Settings) -> Iterator[Finding]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    unlimited = soft == resource.RLIM_INFINITY
    detail = f"{'any number of' if unlimited else soft} open files"
    if unlimited or soft >= DESCRIPTORS_NEEDED:
        yield Finding("open files", "ok", detail)
        return
    can_raise = hard == resource.RLIM_INFINITY or hard >= DESCRIPTORS_NEEDED
    remedy = f"ulimit -n {DESCRIPTORS_NEEDED}" if can_raise else "raise the hard limit (nofile)"
    yield Finding("open files", "warning", f"{detail}, {DESCRIPTORS_NEEDED} may be needed", remedy)


def _clock(_: Settings) -> Iterator[Finding]:
    now_s = clocks.unix_s()
    text = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(now_s))
    if now_s < CLOCK_EARLIEST_S:
        yield Finding("clock", "failed", text, "set the clock, for example with NTP")
    else:
        yield Finding("clock", "ok", text)


def _time_sync(_: Settings) -> Iterator[Finding]:
    """Whether the kernel considers its clock synchronised."""
    try:
        state = ctypes.CDLL(None, use_errno=True).adjtimex(ctypes.create_string_buffer(TIMEX_BYTES))
    except (AttributeError, OSError):
        return  # not available on this system
    if state < 0:
        return  # not permitted in some containers
    if state == TIME_ERROR:
        remedy = "run an NTP client, such as chrony or systemd-timesyncd"
        yield Finding("time sync", "warning", "the clock is not synchronised", remedy)
    else:
        yield Finding("time sync", "ok", "the clock is synchronised")


def _store_folder(settings: Settings) -> Iterator[Finding]:
    if settings.data is None:
        yield Finding("store", "failed", "no home folder and no --data", "give --data DIR")
    else:
        yield _folder("store", settings.data)


def _target_folder(settings: Settings) -> Iterator[Finding]:
    try:
        into = settings.followed_folder
    except ConfigurationError as error:
        yield Finding("target", "failed", error.message, error.hint)
        return
    if into is not None:
        yield _folder("target", into)
        yield from _group(into)


def _group(folder: Path) -> Iterator[Finding]:
    """Whether folders below one with the setgid bit keep it: Linux takes it from those that a user
    outside their group makes and changes."""
    with contextlib.suppress(OSError):
        status = folder.stat()
        if os.geteuid() == 0 or not status.st_mode & stat.S_ISGID:
            return
        if status.st_gid not in (os.getegid(), *os.getgroups()):
            detail = f"{folder}: files in folders do not get its group {status.st_gid}"
            remedy = "add the user of strew to that group (usermod -aG), and restart strew"
            yield Finding("target", "warning", detail, remedy)


def _nearest(folder: Path) -> Path:
    """The folder, or its nearest parent that exists."""
    existing = folder.absolute()
    while not existing.exists() and existing != existing.parent:
        existing = existing.parent
    return existing


def _disk_speed(settings: Settings) -> Iterator[Finding]:
    """Write speed of the disk for installed artifacts, including fsync."""
    folder = settings.into if settings.follow else settings.data
    if folder is None:
        return  # reported by _store_folder or _target_folder
    try:
        speed_bytes_per_s = _timed_write(_nearest(folder))
    except OSError as error:
        if _folder("disk speed", folder).level != "failed":  # else it is reported already
            detail = f"{folder}: cannot write a file: {error.strerror}"
            yield Finding("disk speed", "failed", detail, "choose another folder")
        return
    needed_bytes_per_s = rate_now(settings.rate_down_bytes_per_s) or DISK_SPEED_SENSIBLE_BYTES_PER_S
    detail = f"{folder}: {format_size(int(speed_bytes_per_s))}/s written and flushed"
    if speed_bytes_per_s >= needed_bytes_per_s:
        yield Finding("disk speed", "ok", detail)
    else:
        remedy = "use a folder on a faster disk: a slow one delays this node and others"
        yield Finding("disk speed", "warning", detail, remedy)


def _timed_write(folder: Path) -> float:
    """Write an unnamed temporary file, and return the bytes per second. Raises OSError if it cannot
    be written."""
    piece = os.urandom(MIB)
    free_bytes = shutil.disk_usage(folder).free
    wanted_bytes = min(DISK_SAMPLE_BYTES, max(MIB, free_bytes // 4))
    written_bytes = 0
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        started_s = clocks.monotonic_s()
        while written_bytes < wanted_bytes and clocks.monotonic_s() - started_s < DISK_SAMPLE_S:
            written_bytes += file.write(piece)
        os.fsync(file.fileno())
        return written_bytes / max(clocks.monotonic_s() - started_s, 1e-6)


def _folder(check: str, folder: Path) -> Finding:
    """Whether files can be created in the folder, or in its nearest parent that exists."""
    existing = folder.absolute()
    try:
        existing = _nearest(folder)
        if not existing.is_dir():
            return Finding(check, "failed", f"{existing} is not a folder", "choose another folder")
        if not os.access(existing, os.W_OK | os.X_OK):
            remedy = "choose another folder, or change its owner or mode"
            return Finding(check, "failed", f"{existing} is not writable", remedy)
        free_bytes = shutil.disk_usage(existing).free
    except OSError as error:
        return Finding(check, "failed", f"{folder}: {error.strerror}", "choose another folder")
    detail = f"{folder}: {format_size(free_bytes)} free"
    if free_bytes < DISK_FREE_NEEDED_BYTES:
        return Finding(check, "failed", detail, "free some space, or choose another folder")
    if free_bytes < DISK_FREE_SENSIBLE_BYTES:
        return Finding(check, "warning", detail, "most artifacts need more: free some space")
    return Finding(check, "ok", detail)


def _port(settings: Settings) -> Iterator[Finding]:
    """Whether the listen address is free for TCP and UDP, or used by strew."""
    address = settings.listen
    if misses_ipv6(address):
        yield Finding("addresses", "warning", *ONLY_IPV4)
    for kind, name in ((socket.SOCK_STREAM, "TCP"), (socket.SOCK_DGRAM, "UDP")):
        trouble = _trouble(address, kind, name)
        if trouble is not None:
            if trouble.level == "warning" and answers(settings, address):
                trouble = Finding("port", "ok", f"strew listens at {address}")
            yield trouble
            return
    detail = f"{address} is free, TCP and UDP"
    if not is_loopback(address):
        yield Finding("port", "ok", detail)
    elif all(map(is_loopback, settings.join)):
        yield Finding("port", "ok", f"{detail}; only this machine can reach it")
    else:
        remedy = "for a fleet, set --listen to an address that other machines can reach"
        yield Finding("port", "warning", f"{detail}; only this machine can reach it", remedy)


def _trouble(address: Address, kind: socket.SocketKind, name: str) -> Finding | None:
    """The problem of binding a socket to the address, if any."""
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    try:
        with socket.socket(family, kind) as probe:
            if kind == socket.SOCK_STREAM:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(tuple(address))
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            remedy = "if strew does not run here, choose another port with --listen"
            return Finding("port", "warning", f"{address} is in use ({name})", remedy)
        remedy = "give --listen an address of this machine"
        return Finding("port", "failed", f"{address}: {error.strerror or error}", remedy)
    return None


def _credential(settings: Settings) -> Iterator[Finding]:
    """How a node with these settings gets into its fleet. `_certificate` checks a hand-made one."""
    trackers = (folder for address in settings.join for folder in folders_listening_at(address))
    if settings.tls_cert is not None:
        return
    if settings.data is not None and has_enrolled(settings.data):
        detail = "this machine has joined, and has its certificate"
    elif settings.join_token is not None:
        detail = "the node joins with its join token at its first start"
    elif settings.fleet_key is not None:
        detail = "the fleet key is set"
    elif not settings.join:
        detail = "none is needed without --join"
    elif any(os.access(folder / ADMIN_FILE, os.R_OK) for folder in trackers):
        detail = "the node makes its own join token, as its tracker runs on this machine"
    else:
        remedy = "run 'strew token new --role join' at the tracker; it prints the command to join"
        yield Finding(CREDENTIAL, "warning", "no join token: this node cannot join", remedy)
        return
    yield Finding(CREDENTIAL, "ok", detail)


def _trackers(settings: Settings) -> Iterator[Finding]:
    if not settings.join:
        remedy = "give --join HOST:PORT to check a tracker"
        yield Finding("tracker", "warning", "none given", remedy)
    try:
        security = hand_made_for(settings)
    except ConfigurationError:
        return  # reported by _certificate
    for address in settings.join:
        yield _tracker(address, security)


def answers(settings: Settings, address: Address) -> bool:
    """Whether the process at a local address is strew."""
    try:
        security = hand_made_for(settings)
    except ConfigurationError:
        return False  # reported by _certificate
    return _tracker(address, security, ANSWER_WITHIN_S).level != "failed"


def why_not_ready(settings: Settings, address: Address) -> str:
    """Ask a process why it cannot take part in its fleet, which needs no credentials. Empty if it
    can, or does not answer: other checks report that. Raises DeniedError if it drops the hand-made
    certificate of these settings."""
    with (
        contextlib.suppress(ConfigurationError, OSError, http.client.HTTPException),
        contextlib.closing(
            _connection(address, hand_made_for(settings), ANSWER_WITHIN_S)
        ) as connection,
    ):
        connection.connect()
        try:
            reply = _get(connection, "/readyz")
        except ConnectionError:
            if settings.tls_cert is None:
                raise
            raise DeniedError(
                f"{address} closes the connection after the TLS handshake",
                hint="the certificate in tls-cert may have been evicted: issue a new one",
            ) from None
        if reply.status == http.client.SERVICE_UNAVAILABLE:
            return reply.read(REASON_BYTES_MAX).decode(errors="replace")
    return ""


def _connection(
    address: Address, security: HandMade | None, within_s: float
) -> http.client.HTTPConnection:
    if security is None:
        return http.client.HTTPConnection(*address, timeout=within_s)
    context = security.keyring.checking_client
    return http.client.HTTPSConnection(*address, timeout=within_s, context=context)


def _get(connection: http.client.HTTPConnection, path: str) -> http.client.HTTPResponse:
    connection.request("GET", path)
    reply = connection.getresponse()
    if reply.status == http.client.MISDIRECTED_REQUEST:  # a name without --allow-host
        connection.close()
        connection.request("GET", path, headers={"Host": "localhost"})
        reply = connection.getresponse()
    return reply


def _tracker(
    address: Address, security: HandMade | None, within_s: float = CONNECT_TIMEOUT_S
) -> Finding:
    """Whether a tracker answers over HTTP, its latency, and the difference between the clocks."""
    started_s = clocks.monotonic_s()
    connection = _connection(address, security, within_s)
    try:
        connection.connect()
        connected_s = clocks.monotonic_s() - started_s
        reply = _get(connection, "/healthz")
        status, date_text = reply.status, reply.headers.get("Date", "")
    except (OSError, http.client.HTTPException) as error:
        refused = refusal(error, str(address))
        if refused is not None:
            return Finding("tracker", "failed", refused.message, refused.hint)
        reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
        remedy = "check that 'strew serve' is running there and its port is open in the firewall"
        return Finding("tracker", "failed", f"{address}: {reason}", remedy)
    finally:
        connection.close()
    if status != http.client.OK:
        remedy = "check that this is the address of a strew tracker, and not of an HTTP proxy"
        return Finding("tracker", "failed", f"{address} answered {status}", remedy)
    detail = f"{address} answers, connected in {connected_s * 1000:.1f} ms"
    skew_s = _skew_s(date_text)
    if skew_s is not None and skew_s > CLOCK_SKEW_MAX_S:
        remedy = "set both clocks, for example with NTP"
        return Finding("tracker", "warning", f"{detail}; clocks differ by {skew_s:.0f} s", remedy)
    return Finding("tracker", "ok", detail)


def _skew_s(date_text: str) -> float | None:
    """Difference between an HTTP date (RFC 9110, section 5.6.7) and this machine's clock."""
    try:
        return abs(parsedate_to_datetime(date_text).timestamp() - clocks.unix_s())
    except (ValueError, TypeError):
        return None
