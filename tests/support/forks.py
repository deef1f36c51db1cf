"""Starts `strew` commands as forks of a process that has imported them already.

Imports take a second of processor time, more than most tests need for the rest. What depends on the
start or the end of an interpreter is tested with new ones: commands after a wrapper, with another
environment, by the README's words, in `strew demo`.

The process that forks ends with the test run, however that ends, and the kernel kills its forks.
"""

import atexit
import contextlib
import ctypes
import gc
import importlib.util
import itertools
import json
import marshal
import os
import select
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import NoReturn, Self

READ_ONCE = ("PYTHON", "FAKE", "LANG", "LC_", "LD_", "MALLOC_", "NO_FAKE", "OPENSSL_", "SSL_", "TZ")
"""Variables that an interpreter and its libraries look at when they start."""

COMMON = ("serve", "node", "push", "get")
"""The commands that tests start most often."""

FREQUENT = (*COMMON, "activate", "cp", "ls", "rm", "rollback", "share", "show", "status")
"""The commands whose arguments are derived before forking. Some releases lack some of them."""

IMPORTED_LATER = (
    "cryptography.hazmat.backends.openssl.backend",
    "cryptography.x509",
    "encodings.idna",
    "pyfastcdc",
    "strew.security.members.enrolment",
    "strew.api.client.enrolling",
    "strew.cli.parser",
    "strew.cli.receiving",
    "strew.client.copy.receiver",
    "strew.mirrors.parts",
    "strew.store.merge.store",
    "strew.tracker.service",
)
"""Large modules that the common commands import while they run."""

REQUEST_BYTES_MAX = 1 << 20
CODE_BYTES = 4
PR_SET_PDEATHSIG = 1
"""prctl(2): the signal that a process gets when its parent ends."""
PR_SET_PTRACER = 0x59616D61
"""prctl(2): which processes may trace this one."""

Variables = frozenset[tuple[str, str]]

_allowed: set[Variables] = set()
_turns = itertools.cycle(range(2))


class Tracer(list[str]):
    """A wrapper, strace with its options, that needs no new interpreter: it is attached to a fork.
    It sees no imports, which take most of the time of a traced start."""


class Release(tuple[str, ...]):
    """A wrapper with which a command runs the strew in a folder. That strew has forks too."""

    folder: Path

    def __new__(cls, folder: Path) -> Self:
        words = super().__new__(cls, ("env", f"PYTHONPATH={folder}"))
        words.folder = folder
        return words


class Process:
    """What tests use of `subprocess.Popen`, for a process that another one has started."""

    def __init__(
        self,
        server: socket.socket,
        words: Sequence[str],
        env: dict[str, str],
        cwd: Path,
        tracer: Sequence[str] = (),
    ) -> None:
        out, out_end = os.pipe()
        errors, errors_end = os.pipe()
        self._status, status_end = socket.socketpair()
        request = json.dumps([words, env, cwd, tracer], default=os.fspath).encode()
        try:
            ends = [out_end, errors_end, status_end.fileno()]
            socket.send_fds(server, [request], ends)
        finally:
            status_end.close()
            os.close(out_end)
            os.close(errors_end)
        self.stdout = os.fdopen(out)
        self.stderr = os.fdopen(errors)
        self.returncode: int | None = None
        self.pid = self._number(self._status.recv(CODE_BYTES))

    @staticmethod
    def _number(raw: bytes) -> int:
        assert raw, "the process that starts others has ended"
        return int.from_bytes(raw, "little", signed=True)

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            ended = select.poll()
            ended.register(self._status, select.POLLIN)
            if not ended.poll(None if timeout is None else 1000 * timeout):
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0.0)
            # not consumed: another thread may wait too
            self.returncode = self._number(self._status.recv(CODE_BYTES, socket.MSG_PEEK))
        return self.returncode

    def poll(self) -> int | None:
        try:
            return self.wait(0.0)
        except subprocess.TimeoutExpired:
            return None

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):  # its exit code is on the way
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def start(words: Sequence[str], env: dict[str, str], cwd: Path, wrapped: Sequence[str]) -> Process:
    """Start a command of strew whose variables and wrapper fit a fork."""
    server = _server_for(env, wrapped).requests
    if isinstance(wrapped, Release):
        return Process(server, words, env | {"PYTHONPATH": str(wrapped.folder)}, cwd)
    return Process(server, words, env, cwd, [word for word in wrapped if word != "-D"])


def in_shell(release: Sequence[str] = ()) -> str:
    """What a shell script runs in place of `strew`, to start a fork. See
    tests/support/stand_in.py."""
    program, server = Path(__file__).with_name("stand_in.py"), _server_for(_environment(), release)
    return shlex.join([*release, sys.executable, "-IS", str(program), server.path])


def allow(env: dict[str, str]) -> None:
    """Have these variables fit too. That costs one more process that forks."""
    _allowed.add(_read_once(env))


def fits(env: dict[str, str], wrapped: Sequence[str]) -> bool:
    """Whether an interpreter with these variables, after this wrapper, would begin like a fork."""
    needs_interpreter = wrapped and not isinstance(wrapped, Tracer | Release)
    return not needs_interpreter and _read_once(env) in (_read_once(_environment()), *_allowed)


def _read_once(env: dict[str, str]) -> Variables:
    return frozenset(pair for pair in env.items() if pair[0].startswith(READ_ONCE))


@cache
def _environment() -> dict[str, str]:
    from tests.support.processes import environment

    return environment(Path("/"))


class _Server:
    """A process that forks. Tests ask it through `requests`, and stand-ins at `path`."""

    def __init__(self, env: dict[str, str], *words: str) -> None:
        folder = tempfile.mkdtemp(dir="/tmp")  # the path of a socket must be short
        atexit.register(shutil.rmtree, folder, ignore_errors=True)
        self.path = f"{folder}/forks"
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as stand_ins:
            stand_ins.bind(self.path)
            fd = stand_ins.fileno()
            self.requests = start_server(__name__, env, str(fd), *words, fds=[fd])


def _server_for(env: dict[str, str], wrapped: Sequence[str]) -> _Server:
    """Usually two processes fork in turn. Their hashes of strings differ, as on two machines."""
    variables = _read_once(env)
    if isinstance(wrapped, Release):
        return _server(variables, (wrapped.folder / "strew").resolve().parent, 0)
    return _server(variables, None, 0 if variables in _allowed else next(_turns))


@cache
def _server(variables: Variables, release: Path | None, _turn: int) -> _Server:
    env = _environment() | dict(variables)
    if release is None:
        return _Server(env)
    paths = os.pathsep.join([str(release), str(Path(__file__).parents[2])])
    return _Server(env | {"PYTHONPATH": paths}, "released")


def start_server(
    module: str, env: dict[str, str], *words: str, fds: Sequence[int] = ()
) -> socket.socket:
    """Run a module that forks on request, until this process ends."""
    near, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with far:
        subprocess.Popen(
            [sys.executable, "-m", module, str(far.fileno()), *words],
            stdin=subprocess.DEVNULL,
            env=env,
            pass_fds=[far.fileno(), *fds],
        )
    return near


# --- in the process that forks --------------------------------------------------------------------


def forked(requests: socket.socket, *stand_ins: socket.socket) -> list[str] | None:
    """Returns in each new process, with its command; None once nobody asks for more."""
    asking = {each.fileno(): each for each in (requests, *stand_ins)}
    living: dict[int, tuple[int, int]] = {}
    tied: dict[int, int] = {}  # the forks of stand-ins, by the socket that ends with the stand-in
    while True:
        ready = select.select([*living, *tied, *asking], [], [])[0][0]
        if ready in living:
            pid, status = living.pop(ready)
            tied.pop(status, None)
            _report(status, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
            os.close(status)
            os.close(ready)
            continue
        if ready in tied:
            os.kill(tied.pop(ready), signal.SIGKILL)
            continue
        request, fds, _, _ = socket.recv_fds(asking[ready], REQUEST_BYTES_MAX, 4)
        if not request:
            return None
        status, is_stand_in = fds.pop(2), asking[ready] is not requests
        pid = os.fork()
        if not pid:
            ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
            for each in asking.values():
                each.detach()
            if not is_stand_in:
                return _become(*json.loads(request), *fds)
            words, env, cwd, stand_in = marshal.loads(request)
            os.dup2(fds.pop(), 0)
            sys.stdin = os.fdopen(0, closefd=False)
            _enter_namespaces(stand_in)
            return _become(words, env, cwd, [], *fds)
        for fd in fds:
            os.close(fd)
        _report(status, pid)
        living[os.pidfd_open(pid)] = pid, status
        if is_stand_in:
            tied[status] = pid


def _enter_namespaces(pid: int) -> None:
    """Join those of another process. That needs root, if they differ."""
    for kind in ("net", "uts", "mnt"):
        if not os.path.samefile(path := f"/proc/{pid}/ns/{kind}", f"/proc/self/ns/{kind}"):
            with open(path) as namespace:
                assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0, path


def _report(status: int, number: int) -> None:
    try:
        os.write(status, number.to_bytes(CODE_BYTES, "little", signed=True))
    except OSError:
        pass  # the test is over


def _become(
    words: list[str], env: dict[str, str], cwd: str, tracer: list[str], out: int, errors: int
) -> list[str]:
    """Take over what a new process is given; none of the open files of this one."""
    os.dup2(out, 1)
    os.dup2(errors, 2)
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))
    sys.stdout = os.fdopen(1, "w", closefd=False)  # the old ones know whether they could seek
    sys.stderr = os.fdopen(2, "w", buffering=1, closefd=False)
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.argv[1:] = words
    sys.orig_argv[1:] = ["-m", "strew", *words]  # with which it may start itself again
    if tracer:
        attach(tracer)
    return words


def attach(tracer: list[str]) -> None:
    """Start a tracer of this process, and wait until it sees every call."""
    ctypes.CDLL(None).prctl(PR_SET_PTRACER, ctypes.c_long(-1))
    pid = os.posix_spawnp(tracer[0], [*tracer, "-p", str(os.getpid())], os.environ)
    while "TracerPid:\t0\n" in Path("/proc/self/status").read_text():
        assert not os.waitpid(pid, os.WNOHANG)[0], f"{tracer[0]} has ended"
        time.sleep(0.005)
    signal.raise_signal(signal.SIGURG)  # it is ignored, but only after the tracer has taken over


def use_libraries() -> None:
    """Have libraries do what they put off until their first use, which each fork would repeat."""
    import ssl

    from cryptography.hazmat.primitives.asymmetric import ec, ed25519

    ed25519.Ed25519PrivateKey.generate().sign(b"")
    ec.generate_private_key(ec.SECP256R1())
    ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


def compile_routes() -> None:
    """Fill the cache of `re` with the patterns that aiohttp compiles for each server."""
    from aiohttp import web

    from strew.security.access.routes import ROUTES

    for row in ROUTES:
        web.UrlDispatcher().add_resource(row.path)


def _leave(code: int) -> NoReturn:
    """End as an interpreter does, but without freeing the modules. That writes to all their pages,
    which a fork would have to copy first."""
    threading._shutdown()  # type: ignore[attr-defined]
    atexit._run_exitfuncs()
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    except (OSError, ValueError):
        sys.exit(code)  # the interpreter reports it
    os._exit(code)


def _import_present_version() -> None:
    from strew.cli.main import COMMANDS
    from strew.dashboard.assets import assets
    from tests.support.arguments import derive_arguments_once

    for command in COMMANDS.values():
        importlib.import_module(command.module)
    for name in IMPORTED_LATER:
        importlib.import_module(name)
    derive_arguments_once(*FREQUENT)
    assets()
    compile_routes()


def _import_release() -> None:
    has_package = importlib.util.find_spec("strew.cli.commands") is not None
    for name in COMMON:
        importlib.import_module(
            f"strew.cli.commands.{name}" if has_package else f"strew.cli.{name}"
        )
    for name in ("structlog", *IMPORTED_LATER):
        with contextlib.suppress(ModuleNotFoundError):
            importlib.import_module(name)


if __name__ == "__main__":
    from strew.cli.main import main

    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.disable()
    (_import_release if "released" in sys.argv else _import_present_version)()
    use_libraries()
    gc.freeze()
    if forked(*(socket.socket(fileno=int(fd)) for fd in sys.argv[1:3])) is not None:
        gc.enable()
        _leave(main())
