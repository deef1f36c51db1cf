"""The tracker's decisions, with the state in memory."""

import random

import pytest
from msgspec.structs import replace

from strew.discovery.announce import peer_selection, registry
from strew.discovery.announce.naming import PublishAsked
from strew.discovery.announce.protocol import (
    IDLE_INTERVAL_S,
    Announce,
    Handout,
    Holding,
    MachineFacts,
)
from strew.discovery.announce.records import Decision, Refused
from strew.discovery.announce.registry import (
    FETCHING_INTERVAL_S,
    AnnounceReceived,
    LeasesDue,
    Registry,
    RegistryEvent,
)
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.security.trust.signing import UNSIGNED
from strew.telemetry.site_map import SiteLinks
from strew.tracker.state.state import MemoryState
from tests.discovery.announce.makers import announce, artifact_id, facts, holding, peer_id

APP = artifact_id("app")


class Board:
    """A registry, its state, and a clock that moves when told."""

    def __init__(self) -> None:
        self.registry = Registry(random.Random(7), UNSIGNED)
        self.state = MemoryState()
        self.now = 1000.0
        self.last: Decision | None = None

    def do(self, event: RegistryEvent) -> Handout | Publication | Refused | None:
        self.last = self.registry.handle(event, self.state, self.now)
        self.state.apply(self.last.writes)
        return self.last.reply

    def announce(self, message: Announce, source: str = "", reached: str = "") -> Handout:
        reply = self.do(AnnounceReceived(message, source or source_of(message), reached))
        assert isinstance(reply, Handout), reply
        return reply

    def refused(self, message: Announce, source: str = "") -> Refused:
        reply = self.do(AnnounceReceived(message, source or source_of(message)))
        assert isinstance(reply, Refused), reply
        return reply

    def publish(self, text: str = "app", tag: str = "v1") -> Publication:
        reply = self.do(PublishAsked(f"{text}:{tag}", artifact_id(text)))
        assert isinstance(reply, Publication), reply
        return reply

    def with_origin(self, text: str = "app", number: int = 1) -> None:
        """The manifest is here, and node `number` holds all of it."""
        self.state.put_manifest(facts(text), text.encode())
        self.announce(announce(number, holding(text, 4, origin=True)))


def source_of(message: Announce) -> str:
    return f"10.0.0.{message.port - 7000}"


@pytest.fixture
def board() -> Board:
    return Board()


def ids(handout: Handout, text: str = "app") -> set[PeerId]:
    return {peer.id for peer in handout.peers[artifact_id(text)]}


def test_an_idle_node_gets_a_lease_and_nothing_else(board: Board) -> None:
    handout = board.announce(announce(1))
    assert handout == Handout(lease_s=3 * IDLE_INTERVAL_S, interval_s=IDLE_INTERVAL_S, seen=0)


@pytest.mark.parametrize(
    ("nodes", "interval_s", "fetching_s"),
    [(500, 30.0, 10.0), (1000, 60.0, 10.0), (5000, 120.0, 10.0), (15_000, 120.0, 30.0)],
)
def test_nodes_of_a_large_fleet_announce_less_often(
    board: Board, monkeypatch: pytest.MonkeyPatch, nodes: int, interval_s: float, fetching_s: float
) -> None:
    monkeypatch.setattr(board.state, "node_count", lambda: nodes)
    assert board.announce(announce(1)).interval_s == interval_s
    board.with_origin()
    assert board.announce(announce(2, wants=(APP,))).interval_s == fetching_s


@pytest.mark.parametrize(
    ("have", "wants", "interval_s"),
    [(0, (), 30.0), (1, (), 30.0), (1, (APP,), 30.0), (0, (APP,), FETCHING_INTERVAL_S)],
)
def test_announces_give_way_to_payload_unless_a_node_waits_for_its_first_peers(
    board: Board, have: int, wants: tuple[str, ...], interval_s: float
) -> None:
    board.with_origin()
    message = announce(2, holding("app", have), wants=wants)
    handout = board.do(AnnounceReceived(message, "10.0.0.2", least_interval_s=30.0))
    assert handout.interval_s == interval_s


def test_a_downloading_node_gets_holders_and_other_downloading_nodes(board: Board) -> None:
    board.with_origin()
    board.announce(announce(2, holding("app", 1), wants=(APP,)))
    handout = board.announce(announce(3, wants=(APP,)))
    assert ids(handout) == {peer_id(1), peer_id(2)}
    assert handout.interval_s == FETCHING_INTERVAL_S
    assert {p.host for p in handout.peers[APP]} == {"10.0.0.1", "10.0.0.2"}


@pytest.mark.parametrize(("links", "have", "nearby"), [(4, 1, 0), (1, 1, 1), (4, 4, 1)])
def test_a_download_with_links_in_its_site_gets_no_nearby_machines(board, links, have, nearby):
    for number in (1, 2):
        machine = MachineFacts(addresses=(f"10.0.0.{number}",))
        site_links = SiteLinks(near=tuple(peer_id(10 + n) for n in range(links)))
        message = announce(number, holding("app", have), follows=("*",))
        handout = board.announce(replace(message, machine=machine, site_links=site_links))
    assert len(handout.nearby) == nearby


def test_followers_get_a_publication_once_with_manifest_and_peers(board: Board) -> None:
    board.announce(announce(2, follows=("app:*",)))
    board.announce(announce(3, follows=("other:*",)))
    board.with_origin()
    published = board.publish()
    heard = board.announce(announce(2, follows=("app:*",)))
    assert heard.publications == (published,)
    assert heard.manifests == {APP: b"app"}
    assert ids(heard) == {peer_id(1)}
    assert heard.seen == published.version
    again = board.announce(announce(2, follows=("app:*",), seen=heard.seen))
    assert again.publications == () and again.manifests == {}
    other = board.announce(announce(3, follows=("other:*",)))
    assert other.publications == () and other.seen == published.version


def test_followers_count_as_members_before_they_get_the_publication(board: Board) -> None:
    for number in (2, 3, 4):
        board.announce(announce(number, follows=("app",)))
    board.with_origin()
    board.publish()
    origin = board.announce(announce(1, holding("app", 4, origin=True), wants=(APP,)))
    assert ids(origin) == {peer_id(2), peer_id(3), peer_id(4)}
    heard = board.announce(announce(2, follows=("app",)))
    assert ids(heard) == {peer_id(1), peer_id(3), peer_id(4)}


def test_a_follower_that_does_not_download_is_no_member(board: Board) -> None:
    board.announce(announce(2, follows=("app",)))
    board.with_origin()
    version = board.publish().version
    board.announce(announce(2, follows=("app",), seen=version))
    assert ids(board.announce(announce(3, wants=(APP,)))) == {peer_id(1)}


def test_an_origin_gets_the_whole_fleet_and_others_24_peers(board: Board) -> None:
    for number in range(2, 102):
        board.announce(announce(number, follows=("app",)))
    board.with_origin()
    board.publish()
    origin = board.announce(announce(1, holding("app", 4, origin=True), wants=(APP,)))
    assert len(origin.peers[APP]) == 100
    assert len(board.announce(announce(2, follows=("app",))).peers[APP]) == 24


@pytest.mark.parametrize("followers", [100, 101, 150])
def test_an_origin_takes_no_place_in_its_own_list(
    board: Board, monkeypatch: pytest.MonkeyPatch, followers: int
) -> None:
    for module in (registry, peer_selection):
        monkeypatch.setattr(module, "PEERS_MAX", 100)
    for number in range(followers):
        board.announce(announce(2 + number, follows=("app",)))
    board.with_origin()
    board.publish()
    origin = board.announce(announce(1, holding("app", 4, origin=True), wants=(APP,)))
    assert len(origin.peers[APP]) == 100


def test_a_large_manifest_is_not_sent_along(board: Board) -> None:
    raw = "x" * (16 * 1024 + 1)
    board.with_origin(raw)
    board.do(PublishAsked("app:v1", artifact_id(raw)))
    assert board.announce(announce(2, follows=("app",))).manifests == {}


@pytest.mark.parametrize(
    ("nodes", "kib", "is_sent"), [(7, 16, True), (64, 13, False), (200, 1, True)]
)
def test_a_large_fleet_gets_only_tiny_manifests_along(board: Board, nodes, kib, is_sent) -> None:
    raw = "x" * (kib * 1024)
    for number in range(2, nodes + 1):
        board.announce(announce(number, follows=("app",)))
    board.with_origin(raw)
    board.do(PublishAsked("app:v1", artifact_id(raw)))
    assert bool(board.announce(announce(2, follows=("app",))).manifests) == is_sent


def test_leases_end(board: Board) -> None:
    board.with_origin()
    board.announce(announce(2, holding("app", 1)))
    board.now += 3 * FETCHING_INTERVAL_S + 1
    board.do(LeasesDue())
    assert board.last is not None and board.last.changed == {APP}
    assert ids(board.announce(announce(3, wants=(APP,)))) == {peer_id(1)}
    board.now += 3 * IDLE_INTERVAL_S + 1
    board.do(LeasesDue())
    assert board.state.node_count() == 0


def test_a_node_that_leaves_is_removed_at_once(board: Board) -> None:
    board.with_origin()
    handout = board.announce(announce(1, leaving=True))
    assert handout.lease_s == 0.0
    assert board.state.node_count() == 0
    assert not board.state.has_complete(APP)


def test_a_node_may_move_once_it_is_overdue_at_its_old_address(board: Board) -> None:
    board.announce(announce(1))
    refused = board.refused(announce(1), "10.6.6.6")
    assert refused.kind == "limited" and refused.retry_after_s < 1.5 * IDLE_INTERVAL_S
    assert board.refused(announce(1, leaving=True), "10.6.6.6").kind == "denied"
    board.now += refused.retry_after_s
    board.announce(announce(1), "10.6.6.6")
    record = board.state.node(peer_id(1))
    assert record is not None and record.peer.host == "10.6.6.6"


def test_a_node_whose_old_address_is_dead_moves_at_once(board: Board) -> None:
    board.announce(announce(1))
    assert isinstance(board.do(AnnounceReceived(announce(1), "10.6.6.6", is_gone=True)), Handout)


def test_a_copied_data_folder_is_noticed_while_both_nodes_run(board: Board) -> None:
    board.announce(announce(1))
    assert board.refused(announce(1), "10.6.6.6").kind == "limited"
    board.now += 0.9 * IDLE_INTERVAL_S
    board.announce(announce(1))
    for _ in range(3):
        refused = board.refused(announce(1), "10.6.6.6")
        assert refused.kind == "denied" and "copied" in refused.hint


def test_of_two_copies_the_replaced_one_gets_the_error(board: Board) -> None:
    """It was stopped for a while, or its announces were lost."""
    board.announce(announce(1))
    board.now += 1.5 * IDLE_INTERVAL_S
    board.announce(announce(1), "10.6.6.6")
    assert board.refused(announce(1)).kind == "limited"
    board.now += 0.9 * IDLE_INTERVAL_S
    board.announce(announce(1), "10.6.6.6")
    assert board.refused(announce(1)).kind == "denied"


def test_a_restarted_node_may_have_another_port(board: Board) -> None:
    board.with_origin()
    board.announce(announce(2, wants=(APP,)))
    board.announce(announce(2, wants=(APP,), port=9999), "10.0.0.2")
    (_, peer) = board.announce(announce(3, wants=(APP,))).peers[APP]
    assert 9999 in {p.port for p in board.announce(announce(3, wants=(APP,))).peers[APP]}
    assert peer.id in {peer_id(1), peer_id(2)}


def test_too_many_announces_are_refused_with_a_time_to_return(board: Board) -> None:
    for _ in range(7):
        board.announce(announce(1))
    refused = board.refused(announce(1))
    assert refused.kind == "limited" and 0 < refused.retry_after_s <= 5.0
    board.now += refused.retry_after_s
    board.announce(announce(1))


@pytest.mark.parametrize("have", [5, 1 << 40])
def test_more_chunks_than_the_artifact_has_are_refused(board: Board, have: int) -> None:
    wrong = Holding(artifact=APP, have_chunks=have, chunk_count=4, state="fetching")
    assert board.refused(announce(1, wrong)).kind == "invalid"
    assert board.state.node_count() == 0


def test_an_invalid_source_address_is_refused(board: Board) -> None:
    reply = board.do(AnnounceReceived(announce(1), "unix"))
    assert isinstance(reply, Refused) and reply.kind == "invalid"


def test_a_node_on_the_trackers_machine_is_reachable_from_others(board: Board) -> None:
    board.announce(announce(1, holding("app", 4)), "127.0.0.1")
    far = board.announce(announce(2, wants=(APP,)), "10.0.0.2", reached="10.0.0.99")
    assert far.peers[APP][0].host == "10.0.0.99"
    assert far.peers[APP][0].complete
    near = board.announce(announce(3, wants=(APP,)), "127.0.0.1", reached="127.0.0.1")
    assert "127.0.0.1" in {p.host for p in near.peers[APP]}


def test_a_name_needs_a_manifest_and_a_holder(board: Board) -> None:
    reply = board.do(PublishAsked("app:v1", APP))
    assert isinstance(reply, Refused) and reply.kind == "conflict" and "manifest" in reply.message
    board.state.put_manifest(facts("app"), b"app")
    board.announce(announce(1, holding("app", 3)))
    reply = board.do(PublishAsked("app:v1", APP))
    assert isinstance(reply, Refused) and reply.kind == "conflict" and "holds" in reply.message
    board.announce(announce(1, holding("app", 4)))
    assert board.publish().artifact == APP


def test_versions_increase_also_if_a_name_is_published_again(board: Board) -> None:
    board.with_origin("app")
    board.with_origin("new", number=2)
    first = board.publish("app")
    again = board.publish("app")
    assert again.artifact == first.artifact and again.version > first.version
    second = board.do(PublishAsked("app:v1", artifact_id("new")))
    assert isinstance(second, Publication)
    assert second.version > again.version > 1000 * 1000
    heard = board.announce(announce(3, follows=("app",)))
    assert heard.publications == (second,)


def test_a_seen_value_of_an_earlier_tracker_process_is_ignored(board: Board) -> None:
    board.with_origin()
    published = board.publish()
    heard = board.announce(announce(2, follows=("app",), seen=published.version + 10**9))
    assert heard.publications == (published,) and heard.seen == published.version


def test_many_publications_come_in_parts(board: Board) -> None:
    board.with_origin()
    published = [board.publish("app", tag=f"v{n}") for n in range(300)]
    first = board.announce(announce(2, follows=("app",)))
    assert list(first.publications) == [*published[:255], published[-1]]
    assert first.interval_s == 5.0
    rest = board.announce(announce(2, follows=("app",), seen=first.seen))
    assert list(rest.publications) == published[255:]


@pytest.mark.parametrize("unfollowed", [0, registry.SCAN_MAX])
def test_each_part_has_the_current_versions_of_its_names(board: Board, unfollowed: int) -> None:
    board.with_origin()
    published = [board.publish("app", tag=f"1.{n}") for n in range(300)]
    for number in range(unfollowed):
        board.publish("app", tag=f"2.{number}")
    latest = [board.publish("app", tag=tag) for tag in ("current", "1.staged")]
    told, seen = set(), 0
    while seen < latest[-1].version:
        part = board.announce(announce(2, follows=("app:1.*", "app:current"), seen=seen))
        assert list(part.publications[-2:]) == latest and part.seen > seen
        told, seen = told.union(part.publications), part.seen
    assert told == {*published, *latest}


def test_progress_shows_rates_and_when_it_was_done(board: Board) -> None:
    board.with_origin()
    board.announce(announce(2, holding("app", 0)))
    board.now += 10.0
    board.announce(announce(2, holding("app", 3)))
    record = board.state.node(peer_id(2))
    assert record is not None
    assert record.holdings[APP].received_bytes_per_s == 30.0
    assert record.holdings[APP].done_at_s is None
    board.now += 0.5
    board.announce(announce(2, holding("app", 4)))
    done_at = board.now
    board.now += 30.0
    board.announce(announce(2, holding("app", 4)))
    record = board.state.node(peer_id(2))
    assert record is not None
    assert record.holdings[APP].done_at_s == done_at
    assert record.holdings[APP].received_bytes_per_s == 0.0


def test_only_changed_artifacts_are_reported(board: Board) -> None:
    board.with_origin()
    board.announce(announce(1, holding("app", 4, origin=True)))
    assert board.last is not None and board.last.changed == frozenset()
    board.announce(announce(1, holding("app", 4, origin=True, sent=100)))
    assert board.last.changed == {APP}
