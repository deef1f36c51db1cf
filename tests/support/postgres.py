"""A real PostgreSQL for tests: one server for all tests of a worker, emptied for each."""

import os
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import until

PASSWORD = "secret-of-the-tests"

CONNECTIONS_MAX = 40

FAST = (
    *("fsync=off", "synchronous_commit=off", "full_page_writes=off"),
    f"max_connections={CONNECTIONS_MAX}",
)
"""Nothing has to outlive the tests."""


def programs() -> Path | None:
    """The folder of the server's programs. Debian keeps them off PATH, by version."""
    folders = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda folder: len(str(folder)))
    found = shutil.which("initdb")
    return folders[-1] if folders else Path(found).resolve().parent if found else None


class Server:
    """A server on a Unix socket in a folder of its own, as user postgres if root runs the tests:
    it refuses root."""

    def __init__(self, folder: Path, programs: Path) -> None:
        self.folder = folder
        self._programs = programs
        self.user: dict[str, Any] = {}
        if os.geteuid() == 0:
            self.user = {"user": "postgres", "group": "postgres", "extra_groups": ()}
            shutil.chown(folder, "postgres", "postgres")
        word = folder / "password"
        word.write_text(PASSWORD)
        word.chmod(0o644)
        self._data = folder / "data"
        subprocess.run(
            [
                *(programs / "initdb", "-D", self._data, "-U", "strew", "-A", "scram-sha-256"),
                *("--pwfile", word, "--no-sync", "-E", "UTF8", "--no-locale"),
            ],
            check=True,
            capture_output=True,
            cwd=folder,
            **self.user,
        )
        self._process: subprocess.Popen[bytes] | None = None
        self.port = 5432
        self.start()

    @property
    def pid(self) -> int:
        """Of its first process."""
        assert self._process is not None
        return self._process.pid

    def start(self, *settings: str) -> None:
        """Begin to answer."""
        settings = (*FAST, f"port={self.port}", *settings)
        options = [word for setting in settings for word in ("-c", setting)]
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                [
                    *(self._programs / "postgres", "-D", self._data, "-k", self.folder, "-h", ""),
                    *options,
                ],
                stdout=log,
                stderr=log,
                cwd=self.folder,
                **self.user,
            )
        until(self._answers, "PostgreSQL to start")

    def stop(self, number: signal.Signals = signal.SIGQUIT) -> None:
        """End it at once, without a checkpoint: all connections break."""
        assert self._process is not None
        children = self._children()
        self._process.send_signal(number)
        self._process.wait(20.0)
        until(lambda: not any(map(_lives, children)), "PostgreSQL's processes to end")

    def back_up(self) -> None:
        """Keep a copy of what it has now."""
        self.stop(signal.SIGINT)  # with a checkpoint
        subprocess.run(["cp", "-a", self._data, self.folder / "copy"], check=True)
        self.start()

    def fail_over(self) -> None:
        """The copy takes its place, as a replica that was behind."""
        self.stop()
        shutil.rmtree(self._data)
        (self.folder / "copy").rename(self._data)
        self.start()

    def freeze(self) -> None:
        """Stop all its processes: connections are open and can be made, but nothing answers."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Let them go on."""
        self._signal(signal.SIGCONT)

    def _signal(self, number: signal.Signals) -> None:
        _send(self.pid, number)  # first: until it has stopped, it starts others
        for child in self._children():
            with suppress(ProcessLookupError, FileNotFoundError):
                _send(child, number)

    def _children(self) -> list[int]:
        children = Path(f"/proc/{self.pid}/task/{self.pid}/children")
        return [int(child) for child in children.read_text().split()]

    def refuse_writes(self, refuses: bool) -> None:
        """Take no change, as a replica does, or a server whose provider found it full."""
        setting, value = "default_transaction_read_only", "on" if refuses else "off"
        self.run(f"ALTER SYSTEM SET {setting} = {value}")
        self.run("SELECT pg_reload_conf()")
        # when a new connection has the value, the server has signalled all that are open
        query = f"SELECT reset_val FROM pg_settings WHERE name = '{setting}'"
        until(lambda: self.run(query) == [(value,)], "PostgreSQL to reload its settings")

    @contextmanager
    def crowded(self) -> Iterator[None]:
        """All connections are taken by others, until the end of the block."""
        import psycopg

        with ExitStack() as taken:
            own = taken.enter_context(psycopg.connect(self.url(), autocommit=True))
            pids = [own.info.backend_pid]
            while len(pids) < CONNECTIONS_MAX:  # whoever was ended may come back at once
                own.execute(
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
                    " WHERE backend_type = 'client backend' AND NOT pid = ANY(%s)",
                    (pids,),
                )
                with suppress(psycopg.OperationalError):
                    while True:
                        more = taken.enter_context(psycopg.connect(self.url()))
                        pids.append(more.info.backend_pid)
            yield

    def url(self, password: str = PASSWORD) -> str:
        """The URL of its database."""
        word = f":{password}" if password else ""
        return f"postgresql://strew{word}@/postgres?host={self.folder}&port={self.port}"

    def empty(self) -> None:
        """End all other connections, and drop what strew has made."""
        self.run(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
        )
        self.run("DROP SCHEMA IF EXISTS strew CASCADE")

    def run(self, statement: str) -> list[tuple[Any, ...]]:
        """Execute one statement."""
        import psycopg

        with psycopg.connect(self.url(), autocommit=True) as connection:
            connection.execute("SET default_transaction_read_only = off")
            cursor = connection.execute(statement.encode())
            return cursor.fetchall() if cursor.description else []

    def _answers(self) -> bool:
        import psycopg

        try:
            self.run("SELECT 1")
        except psycopg.OperationalError:
            return False
        return True


@contextmanager
def bouncer(database: Server) -> Iterator[str]:
    """The URL of the database through PgBouncer in transaction mode."""
    program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip("PgBouncer is not installed (make test-tools)")
    with tempfile.TemporaryDirectory(prefix="strew-pb-") as name:
        folder = Path(name)
        folder.chmod(0o755)
        (folder / "users").write_text(f'"strew" "{PASSWORD}"')
        settings = folder / "settings"
        settings.write_text(
            f"[databases]\npostgres = host={database.folder} port={database.port}\n[pgbouncer]\n"
            f"pool_mode = transaction\nunix_socket_dir = {folder}\nlisten_port = 6432\n"
            f"auth_type = plain\nauth_file = {folder / 'users'}\n"
        )
        for path in folder.iterdir():
            path.chmod(0o644)
        if os.geteuid() == 0:
            shutil.chown(folder, "postgres", "postgres")
        with (
            (folder / "log").open("wb") as log,
            subprocess.Popen(
                [program, settings], stdout=log, stderr=log, **database.user
            ) as running,
        ):
            try:
                until((folder / ".s.PGSQL.6432").exists, "PgBouncer to start")
                yield f"postgresql://strew:{PASSWORD}@/postgres?host={folder}&port=6432"
            finally:
                running.terminate()


@contextmanager
def _stopped(database: Server, number: signal.Signals = signal.SIGQUIT) -> Iterator[None]:
    database.stop(number)
    try:
        yield
    finally:
        database.start()


@contextmanager
def _frozen(database: Server) -> Iterator[None]:
    database.freeze()
    try:
        yield
    finally:  # else it cannot be ended
        database.thaw()


@contextmanager
def _read_only(database: Server) -> Iterator[None]:
    database.refuse_writes(True)
    try:
        yield
    finally:
        database.refuse_writes(False)


OUTAGES: dict[str, Callable[[Server], AbstractContextManager[None]]] = {
    "stopped": _stopped,
    "killed": partial(_stopped, number=signal.SIGKILL),
    "frozen": _frozen,
    "read-only": _read_only,
    "crowded": Server.crowded,
}
"""Ways in which a database is away, until the end of the block."""


def _lives(pid: int) -> bool:
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


@contextmanager
def server() -> Iterator[Server]:
    """A server until the end of the block."""
    found = programs()
    if found is None:
        pytest.skip("PostgreSQL is not installed (make test-tools)")
    # a short path: that of a socket has 107 characters at most
    folder = Path(tempfile.gettempdir()) / f"strew-pg-{secrets.token_hex(4)}"
    folder.mkdir(mode=0o755)
    running: Server | None = None
    try:
        running = Server(folder, found)
        yield running
    finally:
        if running is not None:
            running.stop()
        shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture(scope="session")
def postgres() -> Iterator[Server]:
    """The server of this worker."""
    pytest.importorskip("psycopg")
    with server() as running:
        yield running


@pytest.fixture
def database_url(postgres: Server) -> str:
    """The URL of an empty database."""
    postgres.empty()
    return postgres.url()


def _send(pid: int, number: signal.Signals) -> None:
    """Send a signal; after SIGSTOP, wait until the process has stopped or ended."""
    os.kill(pid, number)
    stat = Path(f"/proc/{pid}/stat")
    while number == signal.SIGSTOP and stat.read_text().rpartition(") ")[2][0] not in "TZX":
        os.sched_yield()
