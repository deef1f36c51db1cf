"""The seam for disks. Files are real, but each call that changes one takes virtual time, may fail,
and may be the last of its process. The times and inode numbers of what is created are virtual,
and folders are listed in sorted order, so that nothing depends on the real file system."""

import builtins
import contextlib
import ctypes
import errno
import io
import itertools
import os
import posix
import random
import re
import sqlite3
import stat
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from strew.store.system.linux import memfd_create
from strew.store.system.posix import libc
from tests.virtual.machines import Machine
from tests.virtual.scheduler import Killed, Scheduler
from tests.virtual.threads import Replacements

BLOCK_BYTES = 4096
LARGE_DISK_BYTES = 1 << 40
EXT4_MAGIC = 0xEF53

_OF_PROCESS = re.compile(r"/proc/(\d+)/(.+)")
_WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT
_CHANGES_ROWS = ("INSERT", "UPDATE", "DELETE", "REPLACE")

with open(memfd_create("probe"), "rb") as _probe:
    _IN_MEMORY = posix.stat(_probe.fileno()).st_dev
    """The device of anonymous files in memory, which no fault of a disk touches."""


@dataclass(slots=True)
class Inode:
    number: int
    changed_ns: int
    modified_ns: int | None
    """None after the time was set: the real file has it."""


def used_bytes(machine: Machine) -> int:
    """What the files of a machine occupy."""
    blocks, folders = {}, [str(machine.folder)]
    for folder in folders:
        for entry in posix.scandir(folder):
            status = entry.stat(follow_symlinks=False)
            blocks[status.st_ino] = status.st_blocks * stat.S_ISREG(status.st_mode)
            folders += [entry.path] * stat.S_ISDIR(status.st_mode)
    return 512 * sum(blocks.values())


def free_bytes(machine: Machine) -> int:
    size_bytes = machine.disk.size_bytes
    return LARGE_DISK_BYTES if size_bytes is None else max(0, size_bytes - used_bytes(machine))


class Disks:
    """The open files and databases of all processes."""

    def __init__(self, scheduler: Scheduler, rng: random.Random, processes: dict[int, Any]) -> None:
        self._scheduler, self._rng, self._processes = scheduler, rng, processes
        self.on_change: Callable[[Machine], None] | None = None
        """Called after each change of a name, the moment at which a program could see it."""
        self.owners: dict[int, object] = {}
        """The process of each descriptor."""
        self.databases: dict[sqlite3.Connection, object] = {}
        self._inodes: dict[tuple[int, int], Inode] = {}
        self._numbers = itertools.count(1 << 40)

    def release(self, process: object) -> None:
        """Close what a dead process had open. Its descriptors keep their numbers, as objects of the
        process may still close them."""
        null = posix.open(os.devnull, os.O_RDWR)
        for fd in self.of(process):
            os.dup2(null, fd, inheritable=False)
        posix.close(null)
        for database in [d for d, owner in self.databases.items() if owner is process]:
            database.close()

    def of(self, process: object) -> list[int]:
        return [fd for fd, owner in self.owners.items() if owner is process]

    # --- faults ----------------------------------------------------------------------------------

    def _may_fail(self) -> None:
        process = self._scheduler.current.process
        if not process.is_alive:
            raise Killed
        failing = process.machine.disk.failing
        if failing and self._rng.random() < failing:
            raise OSError(errno.EIO, os.strerror(errno.EIO))

    def _step(self, need_bytes: int = 0, *, waits: bool = True) -> None:
        """What comes before each change."""
        scheduler = self._scheduler
        process = scheduler.current.process
        if process is scheduler.first.process:
            return
        if waits:
            process.count_disk_call()
            scheduler.sleep(self._rng.expovariate(1 / process.machine.disk.call_s))
        self._may_fail()
        if need_bytes > 0 and need_bytes > free_bytes(process.machine):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    # --- times and numbers -----------------------------------------------------------------------

    def _stamp(self, file: Any, folder_fd: int | None = None, how: str = "changed") -> None:
        """Note that a file was "created", "modified" or "changed" now, or had its times "set"."""
        try:
            real = (
                posix.stat(file) if isinstance(file, int) else posix.lstat(file, dir_fd=folder_fd)
            )
        except OSError:
            return
        key, now_ns = (real.st_dev, real.st_ino), time.time_ns()
        inode = self._inodes.get(key)
        if how == "created":
            inode = self._inodes[key] = Inode(next(self._numbers), now_ns, now_ns)
        elif inode is None:
            inode = self._inodes[key] = Inode(real.st_ino, now_ns, None)
        inode.changed_ns = max(now_ns, inode.changed_ns + 1 if how != "created" else 0)
        if how in ("modified", "set"):
            inode.modified_ns = inode.changed_ns if how == "modified" else None

    def _stamp_entry(self, path: Any, folder_fd: int | None, how: str = "changed") -> None:
        self._stamp(path, folder_fd, how)
        self._stamp(os.path.dirname(os.fspath(path)) or ".", folder_fd, "modified")

    def virtual(self, real: os.stat_result) -> os.stat_result:
        inode = self._inodes.get((real.st_dev, real.st_ino))
        if inode is None:
            return real
        changed_ns = inode.changed_ns
        modified_ns = real.st_mtime_ns if inode.modified_ns is None else inode.modified_ns
        return os.stat_result(
            (
                *(real.st_mode, inode.number, *real[2:7]),
                *(modified_ns // 10**9, modified_ns // 10**9, changed_ns // 10**9),
                *(modified_ns / 1e9, modified_ns / 1e9, changed_ns / 1e9),
                *(modified_ns, modified_ns, changed_ns),
                *(BLOCK_BYTES, real.st_blocks, real.st_rdev),
            )
        )

    # --- calls -----------------------------------------------------------------------------------

    def _own(self, fd: int) -> int:
        self.owners[fd] = self._scheduler.current.process
        return fd

    def _open(self, path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
        path = self._in_proc(path)
        is_new = flags & os.O_TMPFILE == os.O_TMPFILE
        if flags & _WRITES:
            self._step()
            is_new |= not posix.access(path, os.F_OK, dir_fd=dir_fd)
        fd = self._own(posix.open(path, flags, mode, dir_fd=dir_fd))
        if is_new:
            self._stamp(fd, how="created")
            self._stamp_entry(path, dir_fd)
        elif flags & os.O_TRUNC:
            self._stamp(fd, how="modified")
        return fd

    def _close(self, fd: int) -> None:
        """A finalizer may call this after the end of the world, which has closed the file."""
        if self.owners.pop(fd, None) is not None or not self._scheduler.is_over:
            posix.close(fd)

    def _writing(self, fd: int, length_bytes: int, end_bytes: int | None, waits: bool) -> None:
        status = posix.stat(fd)
        if stat.S_ISREG(status.st_mode) and status.st_dev != _IN_MEMORY:
            is_inside = end_bytes is not None and end_bytes <= status.st_size
            is_allocated = is_inside and 512 * status.st_blocks >= status.st_size
            self._step(0 if is_allocated else length_bytes, waits=waits)
            self._stamp(fd, how="modified")

    def _write(self, fd: int, data: Any) -> int:
        self._writing(fd, len(data), None, True)
        return posix.write(fd, data)

    def _pwrite(self, fd: int, data: Any, offset: int) -> int:
        self._writing(fd, len(data), offset + len(data), True)
        return posix.pwrite(fd, data, offset)

    def _copy_range(self, source: int, sink: int, count: int, start: int, offset: int) -> int:
        return self._pwrite(sink, self._reading(posix.pread, source, count, start), offset)

    def _sendfile(self, sink: int, source: int, offset: int, count: int) -> int:
        return self._write(sink, self._reading(posix.pread, source, count, offset))

    def _reading(self, call: Callable[..., Any], *arguments: Any) -> Any:
        self._may_fail()
        return call(*arguments)

    def _changing(self, call: Callable[..., Any], how: str, file: Any, *rest: Any, **named: Any):
        self._step()
        call(file, *rest, **named)
        follows = named.get("follow_symlinks", True) and not isinstance(file, int)
        if follows and os.fsdecode(file).startswith("/proc/self/fd/"):
            file = int(os.path.basename(file))
        self._stamp(file, named.get("dir_fd"), how)

    def _utime(self, file: Any, times: Any = None, **named: Any) -> None:
        if times is None and "ns" not in named:
            named["ns"] = (time.time_ns(),) * 2
        self._changing(posix.utime, "set", file, times, **named)

    def _mkdir(self, path: Any, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
        if not posix.access(path, os.F_OK, dir_fd=dir_fd):
            self._step(BLOCK_BYTES)
        posix.mkdir(path, mode, dir_fd=dir_fd)
        self._stamp_entry(path, dir_fd, "created")

    def _symlink(self, target: Any, path: Any, *rest: Any, dir_fd: int | None = None) -> None:
        self._step()
        posix.symlink(target, path, *rest, dir_fd=dir_fd)
        self._stamp_entry(path, dir_fd, "created")

    def _removing(self, call: Callable[..., Any], path: Any, *, dir_fd: int | None = None) -> None:
        self._step()
        self._stamp_entry(path, dir_fd)
        call(path, dir_fd=dir_fd)
        self._tell()

    def _naming(self, call: Callable[..., Any], source: Any, target: Any, **named: Any) -> None:
        self._step()
        call(source, target, **named)
        self._stamp_entry(source, named.get("src_dir_fd"))
        self._stamp_entry(target, named.get("dst_dir_fd"))
        self._tell()

    def _tell(self) -> None:
        if self.on_change is not None:
            self.on_change(self._scheduler.current.process.machine)

    def _stat(self, file: Any, **named: Any) -> os.stat_result:
        return self.virtual(posix.stat(self._in_proc(file), **named))

    def _readlink(self, path: Any, **named: Any) -> Any:
        real = self._in_proc(path)
        return real if real is not path and path.endswith("/cwd") else posix.readlink(real, **named)

    def _in_proc(self, path: Any) -> Any:
        """The real path for one below /proc/PID of a virtual process. Others stay."""
        found = _OF_PROCESS.fullmatch(path) if isinstance(path, str) else None
        if found is None or int(found[1]) not in self._processes:
            return path
        special = {"cwd": self._processes[int(found[1])].cwd, "maps": os.devnull}
        return special.get(found[2], f"/proc/self/{found[2]}")

    def _statvfs(self, file: Any) -> os.statvfs_result:
        real, machine = posix.statvfs(file), self._scheduler.current.process.machine
        blocks = (machine.disk.size_bytes or LARGE_DISK_BYTES) // BLOCK_BYTES
        free, inodes = free_bytes(machine) // BLOCK_BYTES, (1 << 30,) * 3
        return os.statvfs_result((BLOCK_BYTES, BLOCK_BYTES, blocks, free, free, *inodes, *real[8:]))

    def _listdir(self, path: Any = ".") -> list[Any]:
        own = self._scheduler.current.process
        if path == "/proc":
            return [str(pid) for pid, it in self._processes.items() if it.machine is own.machine]
        if self._in_proc(path) == "/proc/self/fd":
            process = own if "self" in path else self._processes[int(path.split("/")[2])]
            return [str(fd) for fd in self.of(process)]
        return sorted(posix.listdir(path))

    def _scandir(self, path: Any = ".") -> "_Entries":
        with posix.scandir(path) as entries:
            found = sorted(entries, key=lambda entry: entry.name)
        return _Entries([_Entry(entry, self.virtual) for entry in found])

    def _of_libc(self, call: Callable[..., int]) -> Callable[..., int]:
        """A function of the C library, which reports errors in errno."""

        def function(*arguments: Any) -> int:
            try:
                return call(*arguments)
            except OSError as error:
                ctypes.set_errno(error.errno)
                return -1

        return function

    def _file_type(self) -> type:
        disks = self

        class File(io.FileIO):
            def write(self, data: Any) -> int:
                # without waiting: the buffer above it is locked for the real thread
                disks._writing(self.fileno(), len(data), self.tell() + len(data), False)
                return super().write(data)

            def close(self) -> None:
                if not self.closed and self.closefd:
                    disks.owners.pop(self.fileno(), None)
                super().close()

        return File

    def _open_file(
        self,
        raw_type: type,
        file: Any,
        mode: str = "r",
        buffering: int = -1,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
        closefd: bool = True,
        opener: Any = None,
    ) -> Any:
        """`open`, with a raw file of that type."""
        if self._scheduler.is_over and self._scheduler.current is self._scheduler.first:
            raw_type = io.FileIO
        file = file if isinstance(file, int) else os.fspath(file)
        opener = opener or (lambda path, flags: os.open(path, flags, 0o666))
        raw = raw_type(file, mode.replace("t", ""), closefd, opener)
        if buffering == 0:
            return raw
        writes = io.BufferedRandom if "+" in mode else io.BufferedWriter
        buffered = (writes if raw.writable() else io.BufferedReader)(raw)
        if "b" in mode:
            return buffered
        text = io.TextIOWrapper(buffered, encoding, errors, newline, buffering == 1)
        text.mode = mode
        return text

    def _connection_type(self) -> type:
        disks = self

        class Connection(sqlite3.Connection):
            def __init__(self, *arguments: Any, **named: Any) -> None:
                super().__init__(*arguments, **named)
                disks.databases[self] = disks._scheduler.current.process

            def execute(self, statement: str, values: Any = ()) -> sqlite3.Cursor:
                # SQLite waits for its locks in real time, so no thread waits with one
                if statement.lstrip().startswith(_CHANGES_ROWS):
                    with _as_errors_of_sqlite():
                        disks._step(1, waits=not self.in_transaction)
                elif statement.startswith("BEGIN"):
                    with _as_errors_of_sqlite():
                        disks._step()
                elif statement.startswith("PRAGMA synchronous="):
                    statement = "PRAGMA synchronous=OFF"  # like fsync, it spares the real disk
                return super().execute(statement, values)

            def executemany(self, statement: str, rows: Any) -> sqlite3.Cursor:
                with _as_errors_of_sqlite():
                    disks._step(1, waits=not self.in_transaction)
                return super().executemany(statement, rows)

            def close(self) -> None:
                disks.databases.pop(self, None)
                super().close()

        return Connection

    def replacements(self) -> Replacements:
        exchange, allocate = libc.renameat2, libc.fallocate

        def exchanging(*arguments: Any) -> int:
            self._step()
            result = exchange(*arguments)
            self._stamp_entry(arguments[1], arguments[0])
            self._stamp_entry(arguments[3], arguments[2])
            self._tell()
            return result

        def allocating(fd: int, mode: int, offset: Any, length: Any) -> int:
            self._step(length.value - 512 * posix.stat(fd).st_blocks)
            return allocate(fd, mode, offset, length)

        def tell_ext4(_: Any, buffer: Any) -> int:
            ctypes.c_long.from_buffer(buffer).value = EXT4_MAGIC
            return 0

        calls: dict[str, Any] = {
            "open": self._open,
            "close": self._close,
            "dup": lambda fd: self._own(posix.dup(fd)),
            "write": self._write,
            "pwrite": self._pwrite,
            "copy_file_range": self._copy_range,
            "sendfile": self._sendfile,
            "fsync": lambda _: self._step(),
            "mkdir": self._mkdir,
            "symlink": self._symlink,
            "utime": self._utime,
            "stat": self._stat,
            "fstat": self._stat,
            "lstat": partial(self._stat, follow_symlinks=False),
            "statvfs": self._statvfs,
            "readlink": self._readlink,
            "listdir": self._listdir,
            "scandir": self._scandir,
        }
        for names, call, arguments in (
            (("pread", "preadv"), self._reading, ()),
            (("truncate", "ftruncate"), self._changing, ("modified",)),
            (("chmod", "fchmod", "chown", "fchown", "setxattr"), self._changing, ("changed",)),
            (("unlink", "remove", "rmdir"), self._removing, ()),
            (("rename", "replace", "link"), self._naming, ()),
        ):
            calls |= {name: partial(call, getattr(posix, name), *arguments) for name in names}
        open_file = partial(self._open_file, self._file_type())
        return {
            **{(os, name): call for name, call in calls.items()},
            (io, "open"): open_file,
            (builtins, "open"): open_file,
            (sqlite3, "connect"): partial(sqlite3.connect, factory=self._connection_type()),
            (libc, "renameat2"): self._of_libc(exchanging),
            (libc, "fallocate"): self._of_libc(allocating),
            (libc, "syncfs"): self._of_libc(lambda _: self._step() or 0),
            (libc, "sync_file_range"): lambda *_: 0,
            (libc, "statfs"): tell_ext4,
            (libc, "fstatfs"): tell_ext4,
        }


@contextlib.contextmanager
def _as_errors_of_sqlite() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        is_full = error.errno == errno.ENOSPC
        text = "database or disk is full" if is_full else "disk I/O error"
        failure = sqlite3.OperationalError(text)
        failure.sqlite_errorname = "SQLITE_FULL" if is_full else "SQLITE_IOERR"
        failure.sqlite_errorcode = getattr(sqlite3, failure.sqlite_errorname)
        raise failure from None


class _Entry:
    """`os.DirEntry`, with a virtual status."""

    def __init__(self, real: Any, virtual: Callable[[Any], os.stat_result]) -> None:
        self._real, self._virtual = real, virtual

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)

    def __fspath__(self) -> Any:
        return self._real.path

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return self._virtual(self._real.stat(follow_symlinks=follow_symlinks))

    def inode(self) -> int:
        with contextlib.suppress(OSError):
            return self.stat(follow_symlinks=False).st_ino
        return 0


class _Entries(contextlib.AbstractContextManager):
    """The result of `os.scandir`."""

    def __init__(self, entries: list[_Entry]) -> None:
        self._entries = iter(entries)

    def __iter__(self) -> "_Entries":
        return self

    def __next__(self) -> _Entry:
        return next(self._entries)

    def close(self, *_: object) -> None:
        pass

    __exit__ = close
