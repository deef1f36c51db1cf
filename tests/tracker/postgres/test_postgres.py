"""What is peculiar to a state that trackers share: they see each other's names, in one order."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import msgspec
import pytest

from strew.discovery.announce.records import PutPublication
from strew.errors import ConfigurationError, DatabaseAwayError
from strew.tracker.state.state import Overtaken
from tests.discovery.announce.makers import artifact_id, facts, publication
from tests.support.postgres import PASSWORD, Server, server

pytestmark = pytest.mark.system

database = pytest.importorskip("strew.tracker.postgres.database", exc_type=ConfigurationError)
postgres_state = pytest.importorskip("strew.tracker.postgres.state", exc_type=ConfigurationError)


class Trackers:
    """States on one database, each with a local copy of its own."""

    def __init__(self, url: str, folder: Path) -> None:
        self.url = url
        self.folder = folder
        self._open = ExitStack()

    def open(self, name: str):  # type: ignore[no-untyped-def]
        """The state of a tracker; the same name has the same copy."""
        shared = database.Database(self.url)
        self._open.callback(shared.close)
        state = postgres_state.PostgresState(shared, self.folder / f"{name}.sqlite")
        self._open.callback(state.close)
        return state

    def close(self) -> None:
        self._open.close()


@pytest.fixture
def trackers(database_url: str, tmp_path: Path) -> Iterator[Trackers]:
    opened = Trackers(database_url, tmp_path)
    yield opened
    opened.close()


def test_a_tracker_hears_what_another_one_publishes(trackers: Trackers) -> None:
    one, two = trackers.open("one"), trackers.open("two")
    one.put_manifest(facts("app"), b"app")
    one.apply([PutPublication(publication("app", 5))])
    two.refresh()
    assert two.publications() == two.take_news() == [publication("app", 5)]
    assert two.manifest(artifact_id("app")) == b"app" and two.facts(artifact_id("app"))
    assert two.take_news() == [] and two.last_version() == 5


def test_a_database_in_sql_ascii_gives_text(postgres: Server) -> None:
    postgres.run("CREATE DATABASE plain ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0")
    url = postgres.url().replace("/postgres?", "/plain?")
    with closing(database.Database(url)) as shared, shared.transaction() as cursor:
        cursor.execute("SELECT current_setting('server_encoding'), %s::text", ("caf\xe9",))
        assert cursor.fetchone() == ("SQL_ASCII", "caf\xe9")


def test_a_name_that_comes_while_others_are_read_is_told_to_nodes(
    trackers: Trackers, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two = trackers.open("one"), trackers.open("two")
    floor_of = postgres_state._floor

    def floor(cursor: object) -> int:
        found = floor_of(cursor)
        monkeypatch.undo()
        one.apply([PutPublication(publication("app", 5))])
        return int(found)

    monkeypatch.setattr(postgres_state, "_floor", floor)
    two.refresh()
    assert two.publications() == [publication("app", 5)]
    assert two.last_version() == 5  # nodes that know an earlier one are told


def test_a_version_that_follows_an_old_one_is_refused_once(trackers: Trackers) -> None:
    one, two = trackers.open("one"), trackers.open("two")
    one.apply([PutPublication(publication("app", 5))])
    late = PutPublication(publication("other", 4))
    with pytest.raises(Overtaken):
        two.apply([late])
    assert two.publications() == [publication("app", 5)]  # it has heard of it by now
    two.apply([PutPublication(publication("other", 6))])
    one.refresh()
    assert one.publications() == [publication("app", 5), publication("other", 6)]


def test_trackers_that_start_together_make_the_tables_once(trackers: Trackers) -> None:
    with ThreadPoolExecutor(4) as threads:
        states = list(threads.map(trackers.open, ("one", "two", "three", "four")))
    states[0].apply([PutPublication(publication("app", 1))])
    for state in states:
        state.refresh()
        assert state.last_version() == 1


@pytest.mark.slow
def test_without_the_database_a_tracker_answers_and_takes_no_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "AWAY_S", 0.0)
    with server() as own:
        trackers = Trackers(own.url(), tmp_path)
        state = trackers.open("one")
        state.put_manifest(facts("app"), b"app")
        state.apply([PutPublication(publication("app", 5))])
        own.stop()
        with pytest.raises(DatabaseAwayError):
            state.apply([PutPublication(publication("app", 6))])
        assert state.publications() == [publication("app", 5)]
        assert state.manifest(artifact_id("app")) == b"app"
        state.close()
        again = trackers.open("one")  # it has a copy to begin with
        assert again.publications() == [publication("app", 5)]
        with pytest.raises(DatabaseAwayError):
            trackers.open("new")
        own.start()
        trackers.open("new").apply([PutPublication(publication("app", 7))])
        again.refresh()
        assert again.last_version() == 7


def test_a_database_that_lost_names_gets_them_back(trackers: Trackers, postgres: Server) -> None:
    state = trackers.open("one")
    for number in (1, 2, 3):
        state.put_manifest(facts(f"app{number}"), f"app{number}".encode())
        state.apply([PutPublication(publication(f"app{number}", number))])
    postgres.run("DELETE FROM strew.names WHERE version > 1")
    postgres.run("DELETE FROM strew.manifests")
    postgres.run("UPDATE strew.state SET floor = 1")  # as an older backup has it
    state.refresh()
    other = trackers.open("two")
    assert [record.version for record in other.publications()] == [1, 2, 3]
    assert other.manifest(artifact_id("app3")) == b"app3"


def test_names_are_given_back_also_if_others_were_published_since(
    trackers: Trackers, postgres: Server
) -> None:
    late, state = trackers.open("late"), trackers.open("one")
    for number in (1, 2, 3):
        state.apply([PutPublication(publication(f"app{number}", number))])
        if number == 1:
            late.refresh()
    postgres.run("DELETE FROM strew.names WHERE version > 1")
    postgres.run("UPDATE strew.state SET floor = 1")
    for number in (4, 5):
        late.apply([PutPublication(publication(f"app{number}", number))])
    state.refresh(whole=True)
    late.refresh()
    names = {f"app{number}:v1" for number in range(1, 6)}
    for reader in (state, late, trackers.open("new")):
        assert {name.reference for name in reader.publications()} == names
    assert {name.reference for name in late.take_news()} == {"app1:v1", "app2:v1", "app3:v1"}


def test_no_message_has_the_password(postgres: Server, tmp_path: Path) -> None:
    wrong = postgres.url().replace(PASSWORD, "wrong-password")
    for url in (
        wrong,
        f"postgresql://strew:{PASSWORD}@[::1/x",
        f"postgresql://a:{PASSWORD}%zz@b/c",
    ):
        with pytest.raises((DatabaseAwayError, ConfigurationError)) as caught:
            Trackers(url, tmp_path).open("one")
        assert "wrong-password" not in str(caught.value) and PASSWORD not in str(caught.value)


def test_tables_of_a_newer_version_are_refused(trackers: Trackers, postgres: Server) -> None:
    trackers.open("one")
    postgres.run("UPDATE strew.state SET version = 99")
    with pytest.raises(ConfigurationError, match="newer strew: it has format 99"):
        trackers.open("two")


def test_a_running_tracker_changes_nothing_once_it_has_seen_newer_tables(
    database_url: str, postgres: Server
) -> None:
    with closing(database.Database(database_url)) as shared:
        shared.check_format()
        postgres.run("UPDATE strew.state SET version = 99")
        with pytest.raises(ConfigurationError, match="newer strew"):
            shared.check_format()
        with pytest.raises(ConfigurationError, match="newer strew"), shared.transaction():
            pass


def test_a_stored_name_that_breaks_the_rules_of_today_is_left_out(
    trackers: Trackers, postgres: Server
) -> None:
    trackers.open("one").apply([PutPublication(publication("app", 1))])
    odd = msgspec.json.encode(publication("x y", 2)).hex()
    postgres.run(f"INSERT INTO strew.names VALUES ('x y:v1', 2, 'x', '\\x{odd}')")
    assert trackers.open("two").publications() == [publication("app", 1)]
