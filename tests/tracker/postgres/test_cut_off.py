"""A tracker that alone loses the database which it shares with others."""

import asyncio
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.api.client.failover import FailoverClient, TrackerChoice
from strew.content.reference import Address, Name
from strew.errors import UnavailableError
from strew.tasks import Tasks
from strew.tracker.postgres import cut_off
from tests.discovery.announce.makers import announce
from tests.support.postgres import Server
from tests.tracker.served import APP, whole
from tests.tracker.shared import WITHIN_S, quick, sharing, until


class Cable:
    """A way to the database that can be cut, while others stay."""

    def __init__(self, database: Server, folder: Path) -> None:
        self._database = database
        self._end = folder / f".s.PGSQL.{database.port}"
        self._real = database.folder / self._end.name
        self.url = database.url().replace(str(database.folder), str(folder))
        self.url += "&application_name=cable"
        self.mend()

    def mend(self) -> None:
        self._end.symlink_to(self._real)

    def cut(self) -> None:
        self._end.unlink()
        self._database.run(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE application_name = 'cable'"
        )


@pytest.fixture
def cable(postgres: Server) -> Iterator[Cable]:
    postgres.empty()
    with tempfile.TemporaryDirectory(prefix="strew-") as folder:  # a short path, for a socket
        yield Cable(postgres, Path(folder))


async def answers(client: NodeClient) -> bool:
    """Whether a tracker says that it can be asked."""
    try:
        await client.greet()
    except NoAnswerError:
        raise
    except UnavailableError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.system
async def test_nodes_and_pushes_go_to_the_trackers_that_have_the_database(
    postgres: Server, cable: Cable, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    quick(monkeypatch)
    monkeypatch.setattr(cut_off, "LOOK_EVERY_S", 0.05)
    monkeypatch.setattr(cut_off, "SURE_AFTER_S", 0.0)
    async with (
        sharing(cable.url, tmp_path / "1") as one,
        sharing(postgres.url(), tmp_path / "2") as two,
    ):
        await two.publish()
        await until(lambda: one.tracker.state.last_version())
        async with asyncio.timeout(WITHIN_S):
            while not await one.tracker.others():
                await asyncio.sleep(0.01)
        stream = one.client.events(kinds=("publication",))
        await anext(stream)
        await asyncio.to_thread(cable.cut)
        with pytest.raises(UnavailableError):  # its end tells a node to announce
            while True:  # the event of the first publication may still come
                await anext(stream)
        assert (await answers(one.client), await answers(two.client)) == (False, True)

        node = announce(5, follows=("app:*",))
        with pytest.raises(UnavailableError, match="another"):
            await one.client.announce(node)
        assert (await two.client.announce(node)).publications
        assert (await one.client.announce(node)).publications  # it found no other

        push = FailoverClient(TrackerChoice([one.client, two.client]))
        await push.publish(Name("app", "v2"), APP.id)
        assert push.address == two.client.address

        await asyncio.to_thread(cable.mend)
        await until(lambda: one.is_up and not one.tracker.gate.lacking(False))
        await until(lambda: one.tracker.state.publication("app:v2"))
        await one.client.announce(announce(6, whole()))


@pytest.mark.slow
@pytest.mark.system
async def test_while_no_tracker_has_the_database_all_keep_their_nodes(
    postgres: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    quick(monkeypatch)
    monkeypatch.setattr(cut_off, "LOOK_EVERY_S", 0.05)
    monkeypatch.setattr(cut_off, "SURE_AFTER_S", 0.0)
    async with (
        sharing(postgres.url(), tmp_path / "1") as one,
        sharing(postgres.url(), tmp_path / "2") as two,
    ):
        await until(lambda: one.is_up and two.is_up)
        await asyncio.to_thread(postgres.stop)
        try:
            await until(lambda: not one.is_up and not two.is_up)
            await until(lambda: not one.tracker.gate.lacking(False))
            assert not await one.client.has_database()
            assert await answers(one.client)
            await one.client.announce(announce(5))
        finally:
            await asyncio.to_thread(postgres.start)


async def test_a_database_that_comes_and_goes_sends_no_node_away() -> None:
    """It was there between two looks, so this tracker has not lost it."""
    others = Mock(at=lambda _: Mock(has_database=AsyncMock(return_value=True)))
    away_s = cut_off.SURE_AFTER_S - 1.0
    watched = cut_off.CutOff(others, lambda: away_s, lambda: [Address("::1", 1)], lambda: 0.0)
    for _ in range(5):
        assert not await watched._others_have_it()
    away_s += 1.0
    assert await watched._others_have_it()


async def test_the_only_tracker_keeps_its_nodes() -> None:
    watched = cut_off.CutOff(Mock(), lambda: 2 * cut_off.SURE_AFTER_S, list, lambda: 0.0)
    assert not await watched._others_have_it() and not watched.sends_away(announce(5).node)


@pytest.mark.virtual
async def test_a_node_that_comes_back_stays_until_the_next_outage() -> None:
    other, end_streams = Mock(has_database=AsyncMock(return_value=True)), Mock()
    away_s, clock = Mock(), Mock(return_value=100.0)
    tracker = cut_off.CutOff(Mock(at=lambda _: other), away_s, lambda: [Address("b", 1)], clock)

    async def is_alone_at(seconds: float | None) -> bool:
        away_s.return_value, looks = seconds, away_s.call_count
        while away_s.call_count < looks + 6:
            await asyncio.sleep(cut_off.LOOK_EVERY_S)
        return tracker.is_alone

    async with Tasks() as tasks:
        tasks.start(tracker.watch(end_streams))
        for outage in (1, 2):
            assert not await is_alone_at(None)
            assert not await is_alone_at(cut_off.SURE_AFTER_S - 1) and not tracker.sends_away("a")
            assert await is_alone_at(cut_off.SURE_AFTER_S) and end_streams.call_count == outage
            assert [tracker.sends_away(node) for node in "aba"] == [True, True, False]
            clock.return_value += cut_off.COMES_BACK_S
            assert [tracker.sends_away(node) for node in "ab"] == [False, True]
