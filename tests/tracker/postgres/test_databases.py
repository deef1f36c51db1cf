"""PostgreSQL as others run it: behind PgBouncer, with TLS, odd names and few rights."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import pytest
from structlog.testing import capture_logs

from strew.content.reference import Name
from strew.errors import ConfigurationError, DatabaseAwayError
from tests.discovery.announce.makers import announce, peer_id
from tests.support.ports import own_port
from tests.support.postgres import PASSWORD, Server, bouncer, server
from tests.support.processes import until
from tests.tracker.served import APP
from tests.tracker.shared import quick, sharing
from tests.tracker.shared import until as soon

from strew.tracker.postgres import sync as sync_module  # isort: skip
from strew.tracker.postgres.database import Database  # isort: skip

pytestmark = [pytest.mark.slow, pytest.mark.system]


def answers(url: str) -> bool:
    """Whether a tracker could use it."""
    database = Database(url)
    try:
        with database.transaction() as cursor:
            cursor.execute("SELECT version FROM strew.state")
            return bool(cursor.fetchone())
    finally:
        database.close()


async def test_behind_pgbouncer_trackers_look_for_changes(
    postgres: Server, database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert database_url
    quick(monkeypatch)
    monkeypatch.setattr(sync_module, "DEAF_S", 0.5)
    with bouncer(postgres) as url, capture_logs() as logs:
        async with (
            sharing(url, tmp_path / "a") as a,
            sharing(url, tmp_path / "b") as b,
        ):
            await a.publish()
            for number in range(20):  # more often than a driver prepares a statement
                await a.client.publish(Name("app", f"v{number}"), APP.id)
            await soon(lambda: len(b.tracker.state.publications()) == 20)
            await b.client.announce(announce(2))
            await soon(lambda: a.tracker.state.node(peer_id(2)))
            assert a.is_up and b.is_up
    logged = [line["event"] for line in logs if line["log_level"] in ("warning", "error")]
    assert logged == ["no notifications from the database, looking for changes every second"] * 2


def test_a_user_without_rights_is_told_what_to_ask_for(postgres: Server, database_url: str) -> None:
    assert database_url
    postgres.run("DROP ROLE IF EXISTS guest")
    postgres.run("CREATE ROLE guest LOGIN PASSWORD 'guest'")
    url = (
        postgres.url().replace("strew:", "guest:", 1).replace(":" + "secret-of-the-tests", ":guest")
    )
    with pytest.raises(ConfigurationError, match="does not let user 'guest'") as caught:
        answers(url)
    postgres.run(caught.value.hint.partition(": ")[2])
    assert answers(url)
    postgres.empty()


def test_names_and_passwords_may_have_any_characters(postgres: Server) -> None:
    user, password, name = "us er@/%:?", "p@ss/w%rd:#&", "da ta/base%"
    postgres.run(f'DROP DATABASE IF EXISTS "{name}"')
    postgres.run(f'DROP ROLE IF EXISTS "{user}"')
    postgres.run(f"CREATE ROLE \"{user}\" LOGIN PASSWORD '{password}'")
    postgres.run(f'CREATE DATABASE "{name}" OWNER "{user}"')
    place = f"{quote(name, '')}?host={postgres.folder}&port={postgres.port}"
    assert answers(f"postgresql://{quote(user, '')}:{quote(password, '')}@/{place}")
    with pytest.raises(DatabaseAwayError, match="authentication failed") as caught:
        answers(f"postgresql://{quote(user, '')}:{quote(password + '1', '')}@/{place}")
    assert "check user and password" in caught.value.hint
    assert password not in str(caught.value) and quote(password, "") not in str(caught.value)


def test_of_several_hosts_the_one_that_takes_changes_is_used(
    postgres: Server, database_url: str
) -> None:
    assert database_url
    with server() as other:
        hosts = f"{postgres.folder},{other.folder}&port={postgres.port},{other.port}"
        place = f"postgres?host={hosts}&target_session_attrs=read-write"
        database = Database(f"postgresql://strew:{PASSWORD}@/{place}")

        def write() -> bool:
            with suppress(DatabaseAwayError), database.transaction() as cursor:
                cursor.execute("UPDATE strew.state SET floor = 7")
                return True
            return False

        assert write()
        postgres.refuse_writes(True)
        try:
            until(lambda: not write(), "the first one to refuse")
            until(write, "the other one to be used")
            assert other.run("SELECT floor FROM strew.state") == [(7,)]
        finally:
            postgres.refuse_writes(False)
            database.close()


@pytest.fixture
def encrypted(tmp_path: Path) -> Iterator[tuple[Server, Path]]:
    """A server that listens on localhost with a certificate, which signed itself."""
    if shutil.which("openssl") is None:
        pytest.skip("openssl is not installed")
    with server() as own:
        own.stop()
        certificate, key = own.folder / "data/server.crt", own.folder / "data/server.key"
        command = [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
        ]
        names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
        files = ["-nodes", "-days", "2", "-keyout", str(key), "-out", str(certificate)]
        subprocess.run([*command, *names, *files], check=True, capture_output=True, **own.user)
        own.port = own_port()
        own.start("listen_addresses=127.0.0.1", "ssl=on")
        trusted = tmp_path / "trusted.crt"
        trusted.write_bytes(certificate.read_bytes())
        yield own, trusted


@pytest.mark.guard("security hole")
def test_the_certificate_of_the_server_is_checked(encrypted: tuple[Server, Path]) -> None:
    own, trusted = encrypted
    url = own.url().replace("@/", f"@localhost:{own.port}/").partition("?")[0]
    assert answers(f"{url}?sslmode=require")
    assert answers(f"{url}?sslmode=verify-full&sslrootcert={trusted}")
    with pytest.raises(DatabaseAwayError, match="certificate"):
        answers(
            f"{url.replace('localhost', '127.0.0.1')}?sslmode=verify-full&sslrootcert={trusted}"
        )
