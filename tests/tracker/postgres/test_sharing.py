"""Trackers on one database, each with its own port: what one is told, all know."""

import asyncio
import json
import threading
import time
from contextlib import AbstractContextManager, AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from strew.content.reference import Name
from strew.errors import DatabaseAwayError
from strew.protocol.envelope import is_history
from strew.protocol.releases import Deployment, Pods
from strew.security.access.tokens import Grant
from strew.security.vault import Vault
from strew.tracker.recordings import recording_files
from strew.tracker.recordings.recording_files import FOLDER, RecordingFiles
from strew.tracker.state import clock
from tests.discovery.announce.makers import announce, peer_id
from tests.support.postgres import Server, server
from tests.tracker.recordings.makers import recording_at
from tests.tracker.served import APP, whole
from tests.tracker.shared import WITHIN_S, publish_once_it_answers, quick, sharing, until
from tests.tracker.sites import in_site

from strew.tracker.postgres.database import Database  # isort: skip
from strew.tracker.postgres import shared_files  # isort: skip

# isort: skip
from strew.tracker.postgres.shared_files import SharedAudit, SharedRecordings, SharedVault
from strew.tracker.sharing.messages import encode
from strew.tracker.sharing.shared_nodes import shared_node

pytestmark = pytest.mark.system


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    quick(monkeypatch)


@pytest.mark.slow
async def test_nodes_of_one_tracker_hear_what_is_published_at_another(
    database_url: str, tmp_path: Path
) -> None:
    async with (
        sharing(database_url, tmp_path / "a") as a,
        sharing(database_url, tmp_path / "b") as b,
    ):
        follower = announce(2, follows=("app:*",))
        first = await b.client.announce(follower)
        events = b.client.events(kinds=("publication",))
        await anext(events)
        began_s = time.monotonic()
        await a.publish()
        event = json.loads((await anext(events)).data)
        print(f"heard at the other tracker after {time.monotonic() - began_s:.3f} s")
        assert event["publication"]["reference"] == "app:v1"
        heard = await b.client.announce(announce(2, follows=("app:*",), seen=first.seen))
        references = [record.reference for record in heard.publications]
        assert [reference for reference in references if not is_history(reference)] == ["app:v1"]
        assert heard.manifests == {APP.id: APP.raw}
        await until(lambda: b.tracker.state.has_complete(APP.id))
        again = await b.client.announce(announce(3, wants=(APP.id,)))
        assert peer_id(1) in {peer.id for peer in again.peers[APP.id]}
        await events.aclose()


@pytest.mark.slow
@pytest.mark.parametrize("wrong_s", [-300.0, 300.0])
async def test_a_tracker_with_a_wrong_clock_does_not_confuse_the_others(
    wrong_s: float, database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with AsyncExitStack() as stack:
        b = await stack.enter_async_context(sharing(database_url, tmp_path / "b"))
        with monkeypatch.context() as wrong, capture_logs() as logs:
            real = time.time
            fake = SimpleNamespace(unix_s=lambda: real() + wrong_s, monotonic_s=time.monotonic)
            wrong.setattr(clock, "clocks", fake)
            a = await stack.enter_async_context(sharing(database_url, tmp_path / "a"))
        assert wrong_s in [log.get("seconds") for log in logs]
        for number, first, second in ((2, a, b), (3, b, a)):
            node = announce(number, follows=("app:*",))
            await first.client.announce(node)
            await until(lambda server=second, peer=node.node: server.tracker.state.node(peer))
            await second.client.announce(node)
            await until(
                lambda server=first, peer=node.node: server.tracker.state.node(peer).is_elsewhere
            )
        await a.publish()
        await until(lambda: b.tracker.state.publication("app:v1"))
        (name,) = await b.client.names()
        assert name.published_s == pytest.approx(time.time(), abs=60.0)


@pytest.mark.slow
async def test_each_tracker_knows_who_follows_and_what_becomes_of_it(
    database_url: str, tmp_path: Path
) -> None:
    async with (
        sharing(database_url, tmp_path / "a") as a,
        sharing(database_url, tmp_path / "b") as b,
    ):
        await b.client.announce(announce(2, follows=("app:*",)))
        await until(lambda: a.tracker.state.node(peer_id(2)))
        await a.publish()
        assert (await a.client.swarm(APP.id)).summary.following == 1
        await b.client.announce(announce(2, whole(), follows=("app:*",)))
        async with asyncio.timeout(WITHIN_S):
            while (await a.client.swarm(APP.id)).summary.following_done < 1:
                await asyncio.sleep(0.01)
        await until(lambda: a.tracker.state.node(peer_id(2)).is_elsewhere)  # type: ignore[union-attr]
        nodes = {node.id: node for node in await a.client.nodes()}
        assert nodes[peer_id(2)].complete == 1 and nodes[peer_id(2)].lease_s == 0.0
        await b.client.announce(announce(2, leaving=True))
        await until(lambda: a.tracker.state.node(peer_id(2)) is None)


@pytest.mark.slow
async def test_each_tracker_knows_what_pods_use_also_while_their_machine_is_away(
    database_url: str, tmp_path: Path
) -> None:
    async with (
        sharing(database_url, tmp_path / "a") as a,
        sharing(database_url, tmp_path / "b") as b,
    ):
        used = Deployment(volumes=(Pods(artifact=APP.id, mounted=1, waiting=0),))
        await b.client.announce(announce(2, deployment=used))
        await until(lambda: a.tracker.followers.used_by_pods() == {APP.id})
        await b.client.announce(announce(2, deployment=used, leaving=True))
        await until(lambda: a.tracker.state.node(peer_id(2)) is None)
        assert [node.deployment for node in await a.client.away()] == [used]


@pytest.mark.slow
async def test_what_a_tracker_writes_late_takes_no_node_from_another(
    database_url: str, tmp_path: Path
) -> None:
    """As when it had lost the database, and its nodes went to others."""
    database, node = Database(database_url), announce(2, follows=("app:*",))

    def tracker() -> str:
        with database.transaction() as cursor:
            cursor.execute("SELECT tracker FROM strew.nodes WHERE peer = %s", (node.node,))
            return str(cursor.fetchone()[0])

    async with (
        sharing(database_url, tmp_path / "a") as a,
        sharing(database_url, tmp_path / "b") as b,
    ):
        one, two = (server.tracker._sync.nodes for server in (a, b))  # type: ignore[union-attr]
        await a.client.announce(node)
        late = {node.node: encode(shared_node(a.tracker.state.node(node.node), "127.0.0.1"))}
        await until(lambda: b.tracker.state.node(node.node))
        await b.client.announce(node)
        await until(lambda: a.tracker.state.node(node.node).is_elsewhere)  # type: ignore[union-attr]
        await asyncio.to_thread(one.store, late)
        await until(lambda: tracker() == two.me)
    database.close()


@pytest.mark.slow
async def test_names_that_are_given_at_two_trackers_at_once_are_all_there_once(
    database_url: str, tmp_path: Path
) -> None:
    async with (
        sharing(database_url, tmp_path / "a") as a,
        sharing(database_url, tmp_path / "b") as b,
    ):
        for tracker in (a, b):
            await tracker.publish("first")
        names = [Name("app", f"v{number}") for number in range(20)]
        given = await asyncio.gather(
            *(tracker.client.publish(name, APP.id) for name in names for tracker in (a, b))
        )
        expected = {str(name): 1 for name in (*names, Name("app", "first"))}
        assert len({record.version for record in given}) == 2 * len(names)
        for tracker in (a, b):
            tracker.tracker.state.refresh()  # type: ignore[attr-defined]
            found = tracker.tracker.state.publications()
            assert {record.reference: 1 for record in found} == expected and len(found) == len(
                expected
            )


@pytest.mark.slow
async def test_sites_are_found_from_the_nodes_of_all_trackers(
    database_url: str, tmp_path: Path
) -> None:
    async with (
        sharing(database_url, tmp_path / "a") as a,
        sharing(database_url, tmp_path / "b") as b,
    ):
        await b.client.announce(in_site(1, far=False))
        await a.client.announce(in_site(2, far=False))
        await a.client.announce(in_site(3, far=False))
        await until(lambda: b.tracker.state.node(peer_id(3)))
        await a.client.announce(in_site(3))
        await until(lambda: b.tracker.fleet.sites.map.sites)
        sites = {node.id: node.site for node in await b.client.nodes()}
        assert [sites[peer_id(number)] for number in (1, 2, 3)] == ["eu/fra", "eu/fra", "us"]


@pytest.mark.slow
async def test_nodes_beside_a_tracker_are_known_by_the_address_of_its_machine(
    database_url: str, tmp_path: Path
) -> None:
    async with (
        sharing(database_url, tmp_path / "a", "10.0.0.9") as a,
        sharing(database_url, tmp_path / "b") as b,
    ):
        await a.client.announce(announce(2))
        await until(lambda: b.tracker.state.node(peer_id(2)))
        assert b.tracker.state.node(peer_id(2)).peer.host == "10.0.0.9"  # type: ignore[union-attr]
        async with asyncio.timeout(WITHIN_S):
            while "10.0.0.9" not in {address.host for address in await b.tracker.others()}:
                await asyncio.sleep(0.01)


@pytest.mark.slow
async def test_a_node_moves_to_another_tracker_when_its_own_dies(
    database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with sharing(database_url, tmp_path / "b") as b:
        async with sharing(database_url, tmp_path / "a") as a:
            await a.client.announce(announce(2, host="127.0.0.2"))
            await a.client.announce(announce(3))
            await until(
                lambda: b.tracker.state.node(peer_id(2)) and b.tracker.state.node(peer_id(3))
            )
        await b.client.announce(announce(2, host="127.0.0.3"))
        assert not b.tracker.state.node(peer_id(2)).is_elsewhere  # type: ignore[union-attr]
        here = b.tracker.state.node_count()
        await until(lambda: not b.tracker.state.node(peer_id(3)).is_elsewhere)  # type: ignore[union-attr]
        assert b.tracker.state.node_count() == here  # those of the dead one take no place here


@pytest.mark.slow
@pytest.mark.guard("security hole")
async def test_a_token_is_valid_at_all_trackers_and_a_join_token_once(
    database_url: str, tmp_path: Path
) -> None:
    async with (
        sharing(database_url, tmp_path / "a") as a,
        sharing(database_url, tmp_path / "b") as b,
    ):
        record, text = await asyncio.to_thread(a.vault.make, "publish")
        await until(lambda: isinstance(b.vault.check(text), Grant))
        await asyncio.to_thread(b.vault.revoke, record.id)
        await until(lambda: not isinstance(a.vault.check(text), Grant))
        join, _ = await asyncio.to_thread(a.vault.make, "join")
        used = await asyncio.gather(
            *(asyncio.to_thread(server.vault.use, join.id, "10.0.0.1") for server in (a, b, a, b))
        )
        assert list(filter(None, used)) == [1]


@pytest.mark.slow
async def test_while_the_database_is_away_all_is_read_and_a_push_says_why_it_waits(
    tmp_path: Path,
) -> None:
    with server() as own:
        async with AsyncExitStack() as stack:
            a = await stack.enter_async_context(sharing(own.url(), tmp_path / "a"))
            b = await stack.enter_async_context(sharing(own.url(), tmp_path / "b"))
            await a.publish()
            await until(lambda: b.tracker.state.publications())
            own.stop()
            for tracker in (a, b):
                assert (await tracker.client.resolve(Name("app", "v1"))).artifact == APP.id
                assert await tracker.client.manifest(APP.id) == APP.raw
                assert await tracker.client.announce(announce(5, whole()))
            with pytest.raises(DatabaseAwayError, match="does not answer"):
                await b.client.publish(Name("app", "v2"), APP.id)
            own.start()
            await publish_once_it_answers(b, Name("app", "v2"))
            await until(lambda: a.tracker.state.publication("app:v2"))


@pytest.mark.slow
async def test_a_database_that_lost_its_tables_gets_them_and_the_names_again(
    postgres: Server, database_url: str, tmp_path: Path
) -> None:
    async with sharing(database_url, tmp_path / "a") as a:
        await a.publish()
        await asyncio.to_thread(postgres.run, "DROP SCHEMA strew CASCADE")
        await publish_once_it_answers(a, Name("app", "v2"))
        names = await asyncio.to_thread(
            postgres.run, "SELECT reference FROM strew.names WHERE reference ~ ':v' ORDER BY 1"
        )
        assert names == [("app:v1",), ("app:v2",)]


def test_a_token_that_is_made_while_others_are_read_is_known(
    database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    database = Database(database_url)
    vault, changing = SharedVault(tmp_path, database), Vault._changing
    made = [vault.make("publish")[0].id]
    making = threading.Thread(target=lambda: made.append(vault.make("publish")[0].id))

    def changing_late(self: Vault) -> AbstractContextManager[None]:
        if threading.current_thread() is not making:
            making.start()
            making.join(0.3)
        return changing(self)

    monkeypatch.setattr(Vault, "_changing", changing_late)
    vault.refresh()
    making.join(WITHIN_S)
    assert [record.id for record in vault.records()] == made
    database.close()


def test_a_recording_that_is_gone_does_not_keep_others_from_being_read(
    database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    database = Database(database_url)
    one, two = SharedRecordings(tmp_path / "one", database), SharedRecordings(None, database)
    with monkeypatch.context() as away:
        away.setattr(one, "_share", Mock(side_effect=DatabaseAwayError("away")))
        lost, kept = one.keep(recording_at(1)), one.keep(recording_at(2))
    (tmp_path / "one" / FOLDER / lost.file_name).unlink()
    one.refresh()
    two.refresh()
    assert two.summaries() == (kept,)
    database.close()


def test_of_many_large_recordings_only_those_are_copied_that_stay(
    database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    database = Database(database_url)
    one, two = (SharedRecordings(tmp_path / name, database) for name in ("one", "two"))
    newest = [one.keep(recording_at(number)) for number in range(5)][:2:-1]
    limit_bytes = sum(summary.file_bytes for summary in newest)
    for module in (recording_files, shared_files):
        monkeypatch.setattr(module, "ALL_BYTES_MAX", limit_bytes)
    two.refresh()
    assert two.summaries() == tuple(newest)
    monkeypatch.setattr(RecordingFiles, "keep", Mock(side_effect=AssertionError))
    two.refresh()
    database.close()


def test_lines_of_the_audit_log_that_come_during_a_write_are_written_next(
    database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_files, "AUDIT_WAITING_MAX", 3)
    database = Database(database_url)
    audit = SharedAudit(tmp_path, database, "one")
    write = shared_files.write_audit

    def slow(cursor: object, tracker: str, lines: list[bytes]) -> None:
        write(cursor, tracker, lines)
        if b"0" in lines:
            audit._append(b"3")

    monkeypatch.setattr(shared_files, "write_audit", slow)
    for number in range(3):
        audit._append(b"%d" % number)
    audit.flush()
    audit.flush()
    with database.transaction() as cursor:
        cursor.execute("SELECT line FROM strew.audit ORDER BY id")
        assert [line for (line,) in cursor.fetchall()] == ["0", "1", "2", "3"]
    audit.close()
    database.close()


def test_the_oldest_lines_of_the_audit_log_go_when_too_many_wait(
    database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shared_files, "AUDIT_WAITING_MAX", 3)
    database = Database(database_url)
    audit = SharedAudit(tmp_path, database, "one")
    write = shared_files.write_audit

    def broken(_cursor: object, _tracker: str, _lines: list[bytes]) -> None:
        audit._append(b"3")
        raise DatabaseAwayError("away")

    monkeypatch.setattr(shared_files, "write_audit", broken)
    for number in range(3):
        audit._append(b"%d" % number)
    with pytest.raises(DatabaseAwayError):
        audit.flush()
    monkeypatch.setattr(shared_files, "write_audit", write)
    audit.flush()
    with database.transaction() as cursor:
        cursor.execute("SELECT line FROM strew.audit ORDER BY id")
        assert [line for (line,) in cursor.fetchall()] == ["1", "2", "3"]
    audit.close()
    database.close()
