"""The seam for sockets: `socket.socket`, and the calls that take its descriptors, use the virtual
network. Machines have IPv4 only. No packet reaches a real network."""

import array
import errno
import fcntl
import ipaddress
import os
import select
import selectors
import socket
import socketserver
import ssl
import struct
import termios
from functools import cache, partial
from typing import Any, ClassVar

from tests.virtual.network import BUFFER_BYTES, PACKET_BYTES, RECEIVE_BUFFER, Endpoint, Network
from tests.virtual.scheduler import Condition, Scheduler
from tests.virtual.threads import Replacements

FIRST_DESCRIPTOR = 1 << 20
"""Those of sockets begin here, above all real ones."""

TURN_S = 0.00005
"""What one iteration of an event loop takes, so that a loop that spins lets time pass."""

_TCP_INFO = struct.Struct("=6xB113xQQ12xI8xQ")
"""From linux/tcp.h: window scales, bytes acknowledged and received, least round trip, rate."""

_DEFAULTS = {
    RECEIVE_BUFFER: BUFFER_BYTES,
    (socket.SOL_SOCKET, socket.SO_SNDBUF): BUFFER_BYTES,
    (socket.IPPROTO_TCP, socket.TCP_MAXSEG): PACKET_BYTES,
    (socket.IPPROTO_TCP, socket.TCP_CONGESTION): b"cubic",
}


_error_text = cache(os.strerror)


def _error(number: int) -> OSError:
    return OSError(number, _error_text(number))


class Descriptors:
    """The sockets that are open, in all processes."""

    def __init__(self) -> None:
        self.open: dict[int, tuple[Endpoint, object]] = {}
        self._next = FIRST_DESCRIPTOR

    def add(self, endpoint: Endpoint) -> int:
        self._next += 1
        self.open[self._next] = endpoint, endpoint.scheduler.current.process
        endpoint.descriptors += 1
        return self._next

    def __getitem__(self, fd: int) -> Endpoint:
        try:
            return self.open[fd][0]
        except KeyError:
            raise _error(errno.EBADF) from None

    def close(self, fd: int) -> None:
        endpoint, _ = self.open.pop(fd, (None, None))
        if endpoint is not None:
            endpoint.descriptors -= 1
            if not endpoint.descriptors:
                endpoint.close()

    def of(self, process: object) -> list[int]:
        return [fd for fd, (_, owner) in self.open.items() if owner is process]


class Socket:
    """Takes the place of `socket.socket`."""

    network: ClassVar[Network]
    descriptors: ClassVar[Descriptors]
    _fd = -1
    _io_refs = 0
    _is_closing = False
    makefile = socket.socket.makefile

    def __init__(
        self, family: int = -1, type: int = -1, proto: int = -1, fileno: int | None = None
    ) -> None:
        if fileno is None:
            if family == socket.AF_INET6:
                raise _error(errno.EAFNOSUPPORT)
            family = socket.AF_INET if family == -1 else family
            type = socket.SOCK_STREAM if type == -1 else type
            machine = self.network.scheduler.current.process.machine
            fileno = self.descriptors.add(Endpoint(self.network, machine, family, type))
        self._fd = self._number = fileno
        self._timeout_s: float | None = None
        self.family, self.type = self._end.family, self._end.kind
        self.proto = max(proto, 0)

    @property
    def _end(self) -> Endpoint:
        return self.descriptors[self._fd]

    def __hash__(self) -> int:
        return self._number

    def __enter__(self) -> "Socket":
        return self

    def fileno(self) -> int:
        return self._fd

    def dup(self) -> "Socket":
        twin = type(self)(fileno=self.descriptors.add(self._end))
        twin.settimeout(self._timeout_s)
        return twin

    def detach(self) -> int:
        fd, self._fd = self._fd, -1
        return fd

    def close(self, *_: object) -> None:
        self._is_closing = True
        if not self._io_refs:
            self.descriptors.close(self.detach())

    __exit__ = __del__ = close

    def _decref_socketios(self) -> None:
        self._io_refs -= 1
        if self._is_closing:
            self.close()

    def settimeout(self, timeout_s: float | None) -> None:
        self._timeout_s = timeout_s

    def gettimeout(self) -> float | None:
        return self._timeout_s

    def setblocking(self, blocks: bool) -> None:
        self._timeout_s = None if blocks else 0.0

    def setsockopt(self, level: int, name: int, value: Any) -> None:
        is_doubled = (level, name) == RECEIVE_BUFFER  # as Linux does
        self._end.options[level, name] = 2 * value if is_doubled else value

    def getsockopt(self, level: int, name: int, length: int = 0) -> Any:
        end, option = self._end, (level, name)
        if option == (socket.SOL_SOCKET, socket.SO_ERROR):
            error, end.error = end.error, 0
            return error
        if option == (socket.SOL_SOCKET, socket.SO_PEERCRED):
            return struct.pack("iII", 0, os.geteuid(), os.getegid())
        if option == (socket.IPPROTO_TCP, socket.TCP_INFO):
            other = end.peer.machine if end.peer else end.machine
            rtt_us = round(2e6 * self.network.delay_s(end.machine, other))
            links = [end.machine.up, other.down]
            links += [end.machine.site.up, other.site.down] * (other.site is not end.machine.site)
            rate = int(min(link.bytes_per_s for link in links))
            counts = end.acknowledged_bytes, end.received_bytes
            return _TCP_INFO.pack(0x77, *counts, rtt_us, rate)[:length]
        return end.options.get(option, _DEFAULTS.get(option, 0))

    def getsockname(self) -> Any:
        return self._end.address

    def getpeername(self) -> Any:
        if self._end.remote is None or self._end.is_broken:
            raise _error(errno.ENOTCONN)
        return self._end.remote

    def bind(self, address: Any) -> None:
        end = self._end
        bound = end.machine.bound
        if self.family == socket.AF_INET:
            host, port = _resolve(self.network, address[0] or "0.0.0.0"), address[1]
            if self.network.route(end.machine, host) is not end.machine:
                raise _error(errno.EADDRNOTAVAIL)

            def is_taken(port: int) -> bool:
                own = ("127.0.0.1", end.machine.host) if host == "0.0.0.0" else (host,)
                return any((end.kind, (rival, port)) in bound for rival in (*own, "0.0.0.0"))

            address = host, port or next(p for p in end.machine.ports if not is_taken(p))
            if is_taken(address[1]):
                raise _error(errno.EADDRINUSE)
        elif (end.kind, address) in bound:
            raise _error(errno.EADDRINUSE)
        end.address = address
        bound[end.kind, address] = end

    def listen(self, _backlog: int = 0) -> None:
        self._end.is_listening = True

    def accept(self) -> tuple["Socket", Any]:
        self._wait(self._end.is_readable)
        end = self._end.waiting.popleft()
        sock = type(self)(proto=self.proto, fileno=self.descriptors.add(end))
        return sock, end.remote

    def connect(self, address: Any) -> None:
        end = self._end
        if self.family == socket.AF_INET:
            address = _resolve(self.network, address[0]), address[1]
            end.address = end.host_towards(address[0]), end.address[1] or next(end.machine.ports)
        elif isinstance(address, str) and address.startswith("\0"):  # listeners bind bytes
            address = os.fsencode(address)
        if self.type == socket.SOCK_DGRAM:
            end.remote = address
            end.machine.bound.setdefault((end.kind, end.address), end)
            return
        end.connect(address)
        if self._timeout_s == 0:
            raise _error(errno.EINPROGRESS)
        self._wait(end.is_writable)
        self._report_error()

    def shutdown(self, how: int) -> None:
        end = self._end
        if end.peer is None or end.is_broken:
            raise _error(errno.ENOTCONN)
        if how != socket.SHUT_RD:
            end.shut()
        if how != socket.SHUT_WR:
            end.has_ended = True
            end.notify()

    def _wait(self, is_met: Any) -> None:
        if not is_met():
            if self._timeout_s == 0:
                raise _error(errno.EAGAIN)
            if not self._end.changed.wait(is_met, self._timeout_s):
                raise TimeoutError("timed out")

    def _report_error(self) -> None:
        if error := self.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise _error(error)

    def room_bytes(self) -> int:
        """How much `send` takes, once it takes anything."""
        end = self._end
        self._wait(end.is_writable)
        if end.is_broken or end.is_shut or end.peer is None:
            self._report_error()
            raise _error(errno.EPIPE)
        return BUFFER_BYTES - len(end.unsent)

    def send(self, data: Any, _flags: int = 0) -> int:
        if self.type == socket.SOCK_DGRAM:
            return self.sendto(data, self._end.remote)
        taken = memoryview(data).cast("B")[: self.room_bytes()]
        self._end.send(taken)
        return len(taken)

    def sendall(self, data: Any) -> None:
        left = memoryview(data).cast("B")
        while left:
            left = left[self.send(left) :]

    def sendto(self, data: Any, address: Any) -> int:
        if self.family == socket.AF_UNIX:
            raise _error(errno.ECONNREFUSED)
        if not self._end.address[1]:
            self.bind(("", 0))
        address = _resolve(self.network, address[0]), address[1]
        self.network.send_datagram(self._end, bytes(data), address)
        return len(data)

    def sendmsg(self, buffers: Any, _ancillary: Any = (), _flags: int = 0, to: Any = None) -> int:
        data = b"".join(buffers)
        return self.send(data) if to is None else self.sendto(data, to)

    def recv(self, count: int, flags: int = 0) -> bytes:
        end = self._end
        if self.type == socket.SOCK_DGRAM:
            return self.recvfrom(count)[0]
        if not end.unread:
            self._wait(end.is_readable)
            if not end.unread:
                self._report_error()
        return bytes(end.unread[:count]) if flags & socket.MSG_PEEK else end.take(count)

    def recv_into(self, buffer: Any, count: int = 0, flags: int = 0) -> int:
        data = self.recv(count or len(buffer), flags)
        buffer[: len(data)] = data
        return len(data)

    def recvfrom(self, count: int) -> tuple[bytes, Any]:
        self._wait(self._end.is_readable)
        data, sender = self._end.waiting.popleft()
        return data[:count], sender

    def recvmsg(self, count: int, _ancillary_bytes: int = 0) -> tuple[bytes, list[Any], int, Any]:
        data, sender = self.recvfrom(count)
        return data, [], 0, sender


class TlsSocket(Socket):
    """What `ssl.SSLContext.wrap_socket` makes of a connected socket that blocks."""

    def __init__(self, context: ssl.SSLContext, plain: Socket, **how: Any) -> None:
        self.network, self.descriptors = plain.network, plain.descriptors
        super().__init__(fileno=plain.detach())
        self.settimeout(plain.gettimeout())
        self._received, self._unsent = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._received, self._unsent, **how)
        self._exchange(self._tls.do_handshake)

    def _exchange(self, call: Any, *arguments: Any) -> Any:
        while True:
            try:
                return call(*arguments)
            except ssl.SSLWantReadError:
                pass
            finally:
                left = self._unsent.read()
                while left:
                    left = left[super().send(left) :]
            if data := super().recv(BUFFER_BYTES):
                self._received.write(data)
            else:
                self._received.write_eof()

    def getpeercert(self, binary_form: bool = False) -> Any:
        return self._tls.getpeercert(binary_form)

    def send(self, data: Any, _flags: int = 0) -> int:
        return self._exchange(self._tls.write, data)

    def recv(self, count: int, flags: int = 0) -> bytes:
        try:
            return self._exchange(self._tls.read, count)
        except ssl.SSLEOFError:
            return b""


def _resolve(network: Network, host: str) -> str:
    if host in network.machines or host in ("127.0.0.1", "0.0.0.0"):
        return host
    try:
        return str(ipaddress.ip_address(host))
    except ValueError:
        known = {machine.name: machine.host for machine in network.machines.values()}
        if found := (known | {"localhost": "127.0.0.1"}).get(host):
            return found
    raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


class Selector(selectors._BaseSelectorImpl):
    """Like epoll, it looks only at sockets that have changed or were ready the last time."""

    def __init__(self, scheduler: Scheduler, descriptors: Descriptors) -> None:
        super().__init__()
        self._scheduler, self._descriptors = scheduler, descriptors
        self._watched: dict[int, tuple[Endpoint, Any]] = {}
        self._candidates: dict[int, None] = {}
        self._changed = Condition(scheduler)

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        endpoint = self._descriptors[self._fileobj_lookup(fileobj)]
        key = super().register(fileobj, events, data)
        watcher = partial(self._look_at, key.fd)
        self._watched[key.fd] = endpoint, watcher
        endpoint.watchers.append(watcher)
        watcher()
        return key

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        key = super().unregister(fileobj)
        endpoint, watcher = self._watched.pop(key.fd)
        endpoint.watchers.remove(watcher)
        self._candidates.pop(key.fd, None)
        return key

    def _look_at(self, fd: int) -> None:
        self._candidates[fd] = None
        self._changed.notify()

    def _ready(self) -> list[tuple[selectors.SelectorKey, int]]:
        ready = []
        if not self._candidates:
            return ready
        for fd in list(self._candidates):
            key, endpoint, events = self._fd_to_key[fd], self._watched[fd][0], 0
            if key.events & selectors.EVENT_READ and endpoint.is_readable():
                events = selectors.EVENT_READ
            if key.events & selectors.EVENT_WRITE and endpoint.is_writable():
                events |= selectors.EVENT_WRITE
            if events and fd in self._descriptors.open:
                ready.append((key, events))
            else:
                del self._candidates[fd]
        return ready

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._scheduler.current.process.turns += 1
        if (timeout is not None and timeout <= 0) or self._ready():
            self._scheduler.sleep(TURN_S)
            return self._ready()
        return self._changed.wait(self._ready, None if timeout is None else timeout + TURN_S)


class Poll:
    """`select.poll`, for callers that do not wait."""

    def __init__(self, descriptors: Descriptors) -> None:
        self._descriptors = descriptors
        self._events: dict[int, int] = {}

    def register(self, fd: Any, events: int) -> None:
        self._events[_number(fd)] = events

    def poll(self, timeout_ms: float) -> list[tuple[int, int]]:
        assert timeout_ms == 0
        ready = []
        for fd, wanted in self._events.items():
            end = self._descriptors[fd]
            events = select.POLLIN * end.is_readable() | select.POLLOUT * end.is_writable()
            ready += [(fd, events & wanted)] * bool(events & wanted)
        return ready


def _number(file: Any) -> int:
    return file if isinstance(file, int) else file.fileno()


def replacements(network: Network, descriptors: Descriptors) -> Replacements:
    """They go on to the calls that were there before for descriptors that are no sockets."""
    scheduler = network.scheduler
    new = type("socket", (Socket,), {"network": network, "descriptors": descriptors})
    dup, close, sendfile, ioctl, pread = os.dup, os.close, os.sendfile, fcntl.ioctl, os.pread

    def socketpair() -> tuple[Socket, Socket]:
        one, other = new(socket.AF_UNIX), new(socket.AF_UNIX)
        one._end.remote = other._end.remote = ""
        one._end.join(other._end)
        return one, other

    def getaddrinfo(
        host: Any, port: Any, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0
    ) -> list[Any]:
        default = "0.0.0.0" if flags & socket.AI_PASSIVE else "127.0.0.1"
        found, kind = _resolve(network, os.fsdecode(host or default)), type or socket.SOCK_STREAM
        proto = socket.IPPROTO_TCP if kind == socket.SOCK_STREAM else socket.IPPROTO_UDP
        family = socket.AF_INET6 if ":" in found else socket.AF_INET
        return [(family, kind, proto, "", (found, int(port or 0)))]

    def dup_any(fd: int) -> int:
        return dup(fd) if fd < FIRST_DESCRIPTOR else descriptors.add(descriptors[fd])

    def close_any(fd: int) -> None:
        (close if fd < FIRST_DESCRIPTOR else descriptors.close)(fd)

    def sendfile_any(sink: int, source: int, offset: int, count: int) -> int:
        if sink < FIRST_DESCRIPTOR:
            return sendfile(sink, source, offset, count)
        sock = new(fileno=sink)
        sock.setblocking(False)
        try:
            return sock.send(pread(source, min(count, sock.room_bytes()), offset))
        finally:
            sock.detach()

    def ioctl_any(file: Any, request: int, *arguments: Any) -> Any:
        if _number(file) < FIRST_DESCRIPTOR:
            return ioctl(file, request, *arguments)
        end = descriptors[_number(file)]
        is_unread = request == termios.FIONREAD
        count = len(end.unread) if is_unread else len(end.unsent) + end.flying_bytes
        if isinstance(arguments[0], array.array):
            arguments[0][0] = count
        return struct.pack("i", count)

    selector = partial(Selector, scheduler, descriptors)
    return {
        (socket, "socket"): new,
        (socket, "socketpair"): socketpair,
        (socket, "getaddrinfo"): getaddrinfo,
        (socket, "gethostname"): lambda: scheduler.current.process.machine.name,
        (socket, "getfqdn"): lambda name="": name or scheduler.current.process.machine.name,
        (ssl.SSLContext, "wrap_socket"): lambda *both, **how: TlsSocket(*both, **how),
        (os, "dup"): dup_any,
        (os, "close"): close_any,
        (os, "sendfile"): sendfile_any,
        (fcntl, "ioctl"): ioctl_any,
        (select, "poll"): partial(Poll, descriptors),
        (selectors, "DefaultSelector"): selector,
        (socketserver, "_ServerSelector"): selector,
    }
