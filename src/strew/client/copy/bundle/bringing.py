"""Brings a bundle to hosts. Each part crosses this machine's link once: a host that has it serves
it to one other host after another, and so do these. A host that is slow to take it does not hold up
the next."""

import asyncio
import itertools
import os
import re
import secrets
import shlex
import sys
from bisect import insort
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.util import MAGIC_NUMBER
from typing import Any, Final, TypeVar

import msgspec

from strew.client.copy.bundle.parts import CODE, LIBC, PYTHON, Part, make_parts
from strew.client.copy.bundle.script import FUNCTIONS
from strew.client.copy.bundle.serving import FANOUT
from strew.client.copy.shells import RECEIVE, Session
from strew.client.fleet.waiting import SILENT_S
from strew.client.output.listener import Listener, TransferListener, TransferState
from strew.client.output.text import counted, first_few
from strew.errors import ConfigurationError, ProtocolError, UnavailableError
from strew.settings.quantity import format_size
from strew.settings.timetable import Rate, rate_now
from strew.store.system.temporary import PREFIX

_T = TypeVar("_T")

PIECE_BYTES: Final = 64 << 10

ADDRESSES_MAX: Final = 3
"""How many addresses of a holder are tried. Each one that does not answer costs a host some
seconds."""

SLOW_RATIO, SLOW_S = 2.0, 1.0
"""A host is slow if it takes this many times as long for a part as the median host, and this many
seconds. The quickest host is no measure: all others may be slow beside it, and must still serve."""

PADDING_BYTES, PADDING_S, PASSED_MAX = 256 << 10, 0.2, 3
"""All hosts wait for the first one. If its login needs more than `PADDING_S` for the padding,
another host goes first. After `PASSED_MAX` such hosts, this machine's link is probably the slow
one."""

SPARE_BYTES: Final = 8 << 20
"""Disk space that the bundle leaves for the temporary files of strew."""

_FITS: Final = f"""\
import _ctypes, _sqlite3, _ssl, zlib{", _zstd" if sys.version_info >= (3, 14) else ""}
from importlib import machinery, util
assert util.MAGIC_NUMBER.hex() == "{MAGIC_NUMBER.hex()}"
assert machinery.EXTENSION_SUFFIXES[0] == "{EXTENSION_SUFFIXES[0]}"
"""
"""A script that succeeds only on a Python that can load this one's modules, and has the optional
ones that strew needs."""


class UnfitError(ConfigurationError):
    """A host cannot run the bundle."""


class _Host(msgspec.Struct):
    """The event of `look`."""

    system: str
    libc: str
    python: str
    lacks: str


class _Serving(msgspec.Struct):
    """The event of strew.client.copy.bundle.serving."""

    addresses: list[str]
    ports: list[int]


@dataclass(frozen=True, slots=True)
class _Holder:
    """A host that serves a part."""

    session: Session
    addresses: Sequence[str]
    ports: Sequence[int]


class _Seats:
    """The machines that have one part. A host waits for a seat at a holder. If there is
    none, nor one in use, a single host gets the seat None, which stands for this machine."""

    def __init__(self) -> None:
        self._free: asyncio.Queue[_Holder | None] = asyncio.Queue()
        self._count = 0
        self._copies_s: list[float] = []
        """The times of the copies so far, in ascending order."""
        self._waiting = self._passed = 0
        self._add(None)

    def _add(self, seat: _Holder | None) -> None:
        self._count += 1
        self._free.put_nowait(seat)

    def offer(self, holder: _Holder, copied_s: float) -> None:
        """Add a holder, unless its own copy has shown that it is slow."""
        for _ in range(FANOUT if copied_s <= self._slow_s else 0):
            self._add(holder)

    @property
    def _slow_s(self) -> float:
        return max(SLOW_S, SLOW_RATIO * self._copies_s[len(self._copies_s) // 2])

    async def take(self, is_slow: Callable[[], Awaitable[bool]]) -> _Holder | None:
        """Wait for a seat. It must be given back or dropped. `is_slow` times the host's login."""
        while (seat := await self._next()) is None and self._passed < PASSED_MAX:
            try:
                if not (await is_slow() and self._waiting):
                    break
            except BaseException:
                self.drop()
                raise
            self._passed += 1
            self._free.put_nowait(None)
            await asyncio.sleep(0)  # the next host takes it
        return seat

    async def _next(self) -> _Holder | None:
        self._waiting += 1
        try:
            while (seat := await self._free.get()) is not None and seat.session.has_ended:
                self.drop()
        finally:
            self._waiting -= 1
        return seat

    async def time(self, seat: _Holder | None, copy: Awaitable[bool]) -> float | None:
        """Await a copy from a seat. Returns its time in seconds, or None if it has failed. If the
        copy is slow, its holder gets another seat."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        with ExitStack() as stack:
            if seat is not None:
                stack.callback(loop.call_later(self._slow_s, self._add, seat).cancel)
            if not await copy:
                return None
        insort(self._copies_s, seconds := loop.time() - began_s)
        return seconds

    def give_back(self, seat: _Holder) -> None:
        self._free.put_nowait(seat)

    def drop(self) -> None:
        self._count -= 1
        if not self._count:
            self._add(None)


class Bringing:
    """The bundle of one copy. It is made when the first host needs it. `rate` limits what this
    machine sends. `port` is the one that the user has opened between the hosts, or 0."""

    def __init__(self, rate: Rate, port: int) -> None:
        self._rate = rate
        self._port = port
        self._parts: dict[str, Part | ConfigurationError] = {}
        self._making = asyncio.Lock()
        self._sending = asyncio.Lock()
        self._seats = {name: _Seats() for name in (CODE, PYTHON, LIBC)}
        self._sent: set[str] = set()
        self._sent_bytes = 0
        self._hosts = self._begun = 0
        self._needed_bytes = self._arrived_bytes = 0
        """The bytes that all hosts together need, and that have arrived."""
        self._alone: dict[str, None] = {}
        """The hosts to which a part was sent that another host had got before."""

    async def start(self, host: str, session: Session) -> None:
        """Start strew by a shell that waits for commands. Raises UnfitError if the host cannot run
        it, and another StrewError if the connection fails."""
        session.send(FUNCTIONS.encode())
        name = f"python{sys.version_info.major}.{sys.version_info.minor}"
        found = _read(await _call(session, "look", name, _FITS), _Host)
        names = _parts_for(found)
        self._begun += 1
        parts = await self._made(names)
        self._needed_bytes += sum(len(part.archive) for part in parts)
        disk_bytes = SPARE_BYTES + sum(part.disk_bytes for part in parts)
        seeded: list[_Seats] = []
        copied_s: dict[str, float] = {}
        try:
            for part in parts:
                seats = self._seats[part.name]
                if (seat := await seats.take(partial(self._is_slow, session))) is None:
                    seeded.append(seats)  # the others wait until this host serves it
                is_missed = False
                try:
                    if part is parts[0]:  # late, so that a host has no folder while it waits
                        await _settle(session, disk_bytes)
                    seconds = await seats.time(seat, self._copy(host, session, part, seat))
                    is_missed, copied_s[part.name] = seconds is None, seconds or 0.0
                finally:
                    if is_missed:
                        seats.drop()
                    elif seat is not None:
                        seats.give_back(seat)
                if is_missed:
                    await self._send(host, session, part)
            serving = _read(await _call(session, "start", self._port, *RECEIVE), _Serving)
            addresses = serving.addresses[:ADDRESSES_MAX]
            addresses = [each for each in addresses if re.fullmatch(r"[\w:][\w:.-]*", each)]
            for part in parts if serving.ports else ():
                holder = _Holder(session, addresses, serving.ports[:2])
                self._seats[part.name].offer(holder, copied_s[part.name])
        finally:
            for seats in seeded:
                seats.drop()
        self._hosts += 1

    async def _made(self, names: Sequence[str]) -> list[Part]:
        async with self._making:
            if missing := [name for name in names if name not in self._parts]:
                try:
                    self._parts.update((part.name, part) for part in await make_parts(missing))
                except ConfigurationError as error:
                    self._parts.update(dict.fromkeys(missing, error))
        parts = []
        for name in names:
            if not isinstance(part := self._parts[name], Part):
                raise UnfitError(part.message)
            parts.append(part)
        return parts

    async def _copy(self, host: str, session: Session, part: Part, seat: _Holder | None) -> bool:
        """Returns False if the host has not got the part from the holder."""
        if seat is None:
            await self._send(host, session, part)
        elif await _fetch(session, part, seat):
            self._arrived_bytes += len(part.archive)
        else:
            return False
        return True

    async def _is_slow(self, session: Session) -> bool:
        """Whether a login is slow, if other hosts may have to wait for it."""
        if self._begun == 1:
            return False
        await _call(session, "skip", PADDING_BYTES)
        began_s = asyncio.get_running_loop().time()
        await self._write(session, secrets.token_bytes(PADDING_BYTES), is_counted=False)
        return asyncio.get_running_loop().time() - began_s > PADDING_S

    async def _send(self, host: str, session: Session, part: Part) -> None:
        """Send a part through the host's own login."""
        await _call(session, "take", part.name, part.sha256, len(part.archive))
        await self._write(session, part.archive, is_counted=True)
        if part.name in self._sent:
            self._alone[host] = None
        self._sent.add(part.name)

    async def _write(self, session: Session, data: bytes, *, is_counted: bool) -> None:
        """Send what a function of the script waits for, and await its answer."""
        try:
            for start in range(0, len(data), PIECE_BYTES):
                piece = data[start : start + PIECE_BYTES]
                if bytes_per_s := rate_now(self._rate):
                    async with self._sending:
                        await asyncio.sleep(len(piece) / bytes_per_s)
                async with asyncio.timeout(SILENT_S):
                    await session.write(piece)
                if is_counted:
                    self._sent_bytes += len(piece)
                    self._arrived_bytes += len(piece)
        except TimeoutError:
            raise UnavailableError(
                f"it has taken no data for {SILENT_S:.0f} s", hint="check that the host is up"
            ) from None
        except UnavailableError:
            pass  # its last event tells why
        await _answer(session)

    def show(self, progress: TransferListener) -> None:
        """Show a row for the bundle, once a host needs it."""
        if self._begun:
            note = f"bringing it along to {counted(self._begun, 'host')}"
            state = TransferState(
                self._arrived_bytes, self._needed_bytes, note=note, stage="spreading"
            )
            progress.update("strew", state)

    def report(self, out: Listener) -> None:
        """Say what was brought along, if anything was."""
        if not self._hosts:
            return
        size_bytes = sum(len(p.archive) for p in self._parts.values() if isinstance(p, Part))
        out.event("brought", hosts=self._hosts, size_bytes=size_bytes, sent_bytes=self._sent_bytes)
        hosts = counted(self._hosts, "host")
        out.note(f"strew ({format_size(size_bytes)}) was brought along to {hosts} for this copy")
        if self._alone:
            out.warn(
                f"{first_few(list(self._alone), 5)} could not take strew from another host, so "
                f"this machine sent {format_size(self._sent_bytes)} of it (install strew there, or "
                "open a port between the hosts, and give --listen :PORT)"
            )


def _parts_for(host: _Host) -> list[str]:
    """The parts of the bundle that a host needs. Raises UnfitError if no parts will do."""
    system = f"{os.uname().sysname} {os.uname().machine}"
    if host.system != system:
        raise UnfitError(f"the host runs {host.system}, and this machine {system}")
    if host.lacks:
        raise UnfitError(f"the host lacks {host.lacks}", hint=f"install {host.lacks} there")
    try:
        own = _glibc(os.confstr("CS_GNU_LIBC_VERSION") or "")
    except (OSError, ValueError):
        own = ()
    if not own or _glibc(host.libc) < own:
        return [CODE, PYTHON, LIBC]
    return [CODE] if host.python else [CODE, PYTHON]


def _glibc(text: str) -> tuple[int, ...]:
    """Parse the version of glibc; empty for another C library."""
    found = re.match(r"glibc (\d+)\.(\d+)", text)
    return tuple(map(int, found.groups())) if found else ()


async def _settle(session: Session, disk_bytes: int) -> None:
    try:
        await _call(session, "settle", PREFIX + secrets.token_hex(4), disk_bytes >> 10)
    except UnfitError:
        raise UnfitError(
            f"no temporary folder there has {format_size(disk_bytes)} free, lets programs run, and "
            "is safe from other users",
            hint="set TMPDIR there to such a folder",
        ) from None


async def _fetch(session: Session, part: Part, holder: _Holder) -> bool:
    """Whether the host has got the part from the holder."""
    for port, address in itertools.product(holder.ports, holder.addresses):
        words = (part.name, part.sha256, len(part.archive), address, port)
        if (await _call(session, "fetch", *words))["type"] == "unpacked":
            return True
    return False


async def _call(session: Session, *words: str | int) -> dict[str, Any]:
    """Call a function of the script, and return its event."""
    session.send(shlex.join(map(str, words)).encode() + b"\n")
    return await _answer(session)


async def _answer(session: Session) -> dict[str, Any]:
    match event := await session.event():
        case {"type": "unfit", "reason": "digest"}:
            raise UnfitError("it has arrived damaged", hint="perhaps --rsh changes binary data")
        case {"type": "unfit", "reason": "start"}:
            raise UnfitError(f"it does not start there: {session.last_words() or 'no message'}")
        case {"type": "unfit"}:
            raise UnfitError(
                f"the host cannot unpack it: {session.last_words()}",
                hint="if it lacks disk space, set TMPDIR there to another folder",
            )
    return event


def _read(event: dict[str, Any], kind: type[_T]) -> _T:
    try:
        return msgspec.convert(event, kind)
    except msgspec.ValidationError as error:
        raise ProtocolError(
            f"cannot read what its shell says: {error}", hint="install strew there"
        ) from None
