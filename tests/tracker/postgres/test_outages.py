"""Trackers whose database is away, in each way in which that happens."""

import asyncio
import secrets
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from strew.content.reference import Name
from strew.errors import DatabaseAwayError
from strew.security.access.tokens import Grant
from strew.tracker.postgres import database as database_module
from strew.tracker.postgres.database import Database
from tests.discovery.announce.makers import announce
from tests.support.postgres import OUTAGES, PASSWORD, Server, server
from tests.tracker.served import APP, manifest, whole
from tests.tracker.shared import WITHIN_S, Shared, publish_once_it_answers, quick, sharing, until

PUSHES = 40
"""More than a process has threads for what blocks."""

NAMES = 5


@contextmanager
def short_timeouts() -> Iterator[None]:
    """Only while the server is meant to be silent: on a busy machine a healthy one exceeds them."""
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(database_module, "SILENT_S", 0.5)
        patched.setattr(database_module, "QUIET_S", 0.2)
        yield


@asynccontextmanager
async def away(kind: str, database: Server) -> AsyncIterator[None]:
    """The database is away until the end of the block."""
    outage = OUTAGES[kind](database)
    await asyncio.to_thread(outage.__enter__)
    try:
        with short_timeouts() if kind == "frozen" else nullcontext():
            yield
    finally:
        await asyncio.to_thread(outage.__exit__, None, None, None)


async def put(tracker: Shared) -> None:
    """What a push does first: store a manifest, here one that nobody has."""
    new = manifest(secrets.token_hex(8))
    await tracker.client.put_manifest(new.id, new.raw)


@pytest.fixture(scope="module")
def own() -> Iterator[Server]:
    with server() as running:
        yield running


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    quick(monkeypatch)


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize("kind", OUTAGES)
async def test_trackers_answer_during_an_outage_and_take_names_after_it(
    kind: str, own: Server, tmp_path: Path
) -> None:
    own.empty()
    async with AsyncExitStack() as stack:
        a = await stack.enter_async_context(sharing(own.url(), tmp_path / "a"))
        b = await stack.enter_async_context(sharing(own.url(), tmp_path / "b"))
        await a.publish()
        await until(lambda: b.tracker.state.publications())
        with capture_logs() as logs:
            names = [Name("app", f"late{number}") for number in range(NAMES)]
            async with away(kind, own):
                pushes = [asyncio.create_task(put(peer)) for peer in (a, b) for _ in range(PUSHES)]
                await asyncio.wait(pushes, return_when=asyncio.FIRST_COMPLETED)
                for peer in (a, b):
                    async with asyncio.timeout(WITHIN_S):
                        await asyncio.to_thread(threading.get_ident)  # a thread is free
                        assert (await peer.client.resolve(Name("app", "v1"))).artifact == APP.id
                        assert await peer.client.manifest(APP.id) == APP.raw
                        assert await peer.client.announce(announce(5, whole()))
                for failed in await asyncio.gather(*pushes, return_exceptions=True):
                    # that it is read-only it hears a little later
                    if failed is not None or kind != "read-only":
                        assert isinstance(failed, DatabaseAwayError), failed
                await until(lambda: not (a.is_up or b.is_up))
            for name in names:
                await publish_once_it_answers(a, name)
            await until(lambda: a.is_up and b.is_up)
        expected = sorted(["app:v1", *map(str, names)])
        for peer in (a, b):
            await until(lambda peer=peer: len(peer.tracker.state.publications()) == len(expected))
            assert sorted(p.reference for p in peer.tracker.state.publications()) == expected
        logged = [line["event"] for line in logs if line["log_level"] in ("warning", "error")]
        lost = "the database has lost names, writing them again"  # killed, and FAST
        assert [event for event in logged if event != lost] == [
            "pushes wait until the database answers"
        ] * 2


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.guard("lost data")
async def test_a_replica_that_was_behind_gets_what_was_acknowledged(
    own: Server, tmp_path: Path
) -> None:
    own.empty()
    async with AsyncExitStack() as stack:
        a = await stack.enter_async_context(sharing(own.url(), tmp_path / "a"))
        b = await stack.enter_async_context(sharing(own.url(), tmp_path / "b"))
        await a.publish()
        record, token = await asyncio.to_thread(a.vault.make, "publish")
        await until(lambda: isinstance(b.vault.check(token), Grant))
        await asyncio.to_thread(own.back_up)
        await publish_once_it_answers(a, Name("app", "v2"))
        await asyncio.to_thread(a.vault.revoke, record.id)
        await until(lambda: not isinstance(b.vault.check(token), Grant))
        await asyncio.to_thread(own.fail_over)
        await until(lambda: b.tracker.state.has_complete(APP.id))
        await publish_once_it_answers(b, Name("app", "v3"))
        c = await stack.enter_async_context(sharing(own.url(), tmp_path / "c"))
        for peer in (a, b, c):
            await until(lambda peer=peer: len(peer.tracker.state.publications()) == 3)
            await until(lambda peer=peer: not isinstance(peer.vault.check(token), Grant))


@pytest.mark.slow
@pytest.mark.system
async def test_a_tracker_that_froze_in_a_transaction_does_not_hold_up_the_others(
    own: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    own.empty()
    frozen, other = Database(own.url()), Database(own.url())
    lock = "SELECT floor FROM strew.state FOR UPDATE"

    def ask() -> bool:
        with other.transaction() as cursor:
            cursor.execute(lock)
            return True

    with frozen.transaction() as cursor:
        cursor.execute(lock)
        with short_timeouts(), pytest.raises(DatabaseAwayError, match="no answer"):
            await asyncio.to_thread(ask)
    monkeypatch.setattr(database_module, "IDLE_TRANSACTION_S", 1)
    with pytest.raises(DatabaseAwayError), frozen.transaction() as cursor:
        cursor.execute(lock)
        async with asyncio.timeout(WITHIN_S):
            while True:
                try:
                    assert await asyncio.to_thread(ask)
                    break
                except DatabaseAwayError:
                    await asyncio.sleep(0.05)
        cursor.execute(lock)
    frozen.close()
    other.close()


@pytest.mark.slow
@pytest.mark.system
async def test_one_thread_at_most_waits_for_a_silent_server(
    own: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database_module, "SILENT_S", 600.0)
    monkeypatch.setattr(database_module, "QUIET_S", 0.2)
    database = Database(own.url())

    def ask(statement: str) -> None:
        with database.transaction() as cursor:
            cursor.execute(statement)

    await asyncio.to_thread(ask, "SELECT 1")
    waiting = asyncio.create_task(asyncio.to_thread(ask, "SELECT pg_sleep(600)"))
    await until(lambda: own.run("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
    with pytest.raises(DatabaseAwayError, match="has been silent"):
        await asyncio.to_thread(ask, "SELECT 1")
    assert not waiting.done()
    await asyncio.to_thread(own.empty)
    with pytest.raises(DatabaseAwayError, match="terminating connection"):
        await waiting
    await asyncio.to_thread(ask, "SELECT 1")
    database.close()


def test_a_server_may_answer_while_another_thread_looks_how_long_it_was_silent(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    turns = database_module.ConnectionLock()
    held, done = threading.Event(), threading.Event()

    def hold() -> None:
        with turns:
            turns.silent_since_s = 0.0
            held.set()
            done.wait(WITHIN_S)

    def answered() -> float:
        turns.silent_since_s = None
        done.set()
        return 0.0

    monkeypatch.setattr(database_module, "QUIET_S", 0.01)
    monkeypatch.setattr(database_module, "clocks", SimpleNamespace(monotonic_s=answered))
    holder = threading.Thread(target=hold)
    holder.start()
    held.wait(WITHIN_S)
    with turns:
        assert done.is_set()
    holder.join()


@pytest.mark.slow
@pytest.mark.system
async def test_of_several_hosts_the_one_that_takes_changes_is_used(
    own: Server, tmp_path: Path
) -> None:
    """Also after they have changed places, while the old one goes on answering."""
    own.empty()
    with server() as other:
        hosts, ports = f"{own.folder},{other.folder}", f"{own.port},{other.port}"
        url = f"postgresql://strew:{PASSWORD}@/postgres?host={hosts}&port={ports}"
        own.refuse_writes(True)
        try:
            async with AsyncExitStack() as stack:
                a = await stack.enter_async_context(sharing(url, tmp_path / "a"))
                b = await stack.enter_async_context(sharing(url, tmp_path / "b"))
                await a.publish()
                await until(lambda: b.tracker.state.publications())
                await asyncio.to_thread(own.refuse_writes, False)
                await asyncio.to_thread(other.refuse_writes, True)
                await publish_once_it_answers(a, Name("app", "v2"))
                await until(lambda: len(b.tracker.state.publications()) == 2)
                assert len(own.run("SELECT 1 FROM strew.names WHERE reference ~ ':v'")) == 2
        finally:
            own.refuse_writes(False)


def test_a_choice_of_the_operator_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    two = "postgresql://strew@a,b/strew"
    assert Database(two).arguments["target_session_attrs"] == "read-write"
    assert Database(f"{two}?target_session_attrs=any").arguments["target_session_attrs"] == "any"
    assert "target_session_attrs" not in Database("postgresql://strew@a/strew").arguments
    monkeypatch.setenv("PGTARGETSESSIONATTRS", "primary")
    assert "target_session_attrs" not in Database(two).arguments
