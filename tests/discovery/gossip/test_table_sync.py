"""Two nodes synchronise their tables, and each gets only what it lacks."""

import random

import pytest

from strew.discovery.gossip import exchange, membership
from strew.discovery.gossip.digests import distance
from strew.discovery.gossip.exchange import ENTRIES_BYTES_MAX, TableSync
from strew.discovery.gossip.holdings import Holdings
from strew.discovery.gossip.membership import Membership
from strew.discovery.gossip.names import Names
from strew.discovery.gossip.protocol import (
    DIGEST_BYTES,
    EXCHANGE_BYTES_MAX,
    Entries,
    Member,
    Named,
    Rumour,
    encode,
)
from tests.discovery.gossip.makers import dead, held, member, named_rumour, publication, suspect

CROWD = [member(number) for number in range(10, 110)]


class Side:
    """One node's tables."""

    def __init__(self, number: int, *rumours: Rumour) -> None:
        self.membership = Membership(member(number), random.Random(number))
        self.names = Names()
        self.holdings = Holdings()
        self.table_sync = TableSync(self.membership, self.names, self.holdings)
        self.learn(rumours)

    def learn(self, rumours: tuple[Rumour, ...]) -> None:
        for rumour in rumours:
            if isinstance(rumour, Member):
                self.membership.apply(rumour, 0.0)
            elif isinstance(rumour, Named):
                self.names.apply(rumour)
            else:
                self.holdings.apply(rumour)


def compare(initiator: Side, responder: Side) -> tuple[Entries, Entries] | None:
    """An exchange; returns the entries sent in both directions, or None if the tables are equal."""
    differences = responder.table_sync.differences(initiator.table_sync.summary())
    if differences.none:
        return None
    given = initiator.table_sync.entries(differences)
    received = responder.table_sync.wanted(given.wanted)
    responder.learn(given.rumours)
    initiator.learn(received.rumours)
    return given, received


def acquainted(*rumours: Rumour) -> tuple[Side, Side]:
    """Two nodes that know each other and the same other members."""
    return Side(1, member(2), *CROWD, *rumours), Side(2, member(1), *CROWD, *rumours)


def test_an_exchange_of_equal_tables_ends_with_a_small_response() -> None:
    one, other = acquainted(named_rumour(), held(10))
    assert compare(one, other) is None
    assert len(encode(one.table_sync.summary())) < 1024


def test_each_node_gets_only_the_entries_that_it_lacks() -> None:
    one, other = acquainted(named_rumour(), held(10))
    ours: tuple[Rumour, ...] = (member(200), named_rumour("mine:v1"), held(11))
    theirs: tuple[Rumour, ...] = (member(300), named_rumour("yours:v1"), held(12))
    one.learn(ours)
    other.learn(theirs)
    exchanged = compare(one, other)
    assert exchanged is not None
    given, received = exchanged
    assert set(given.rumours) == set(ours)
    assert set(received.rumours) == set(theirs)
    assert compare(one, other) is None


def test_a_newcomer_gets_everything_at_once() -> None:
    newcomer, old = Side(1), Side(2, *CROWD, named_rumour(), held(10))
    assert compare(newcomer, old) is not None
    assert newcomer.membership.living == len(CROWD) + 1
    assert list(newcomer.names.by_reference) == ["app:v1"]
    assert newcomer.holdings.count == 1
    assert compare(newcomer, old) is None


def test_newer_versions_replace_older_ones_on_both_sides() -> None:
    one, other = acquainted(named_rumour(), held(10))
    one.learn((member(10, 2000), held(10, have=3, sequence=5)))
    other.learn((member(11, 2000), named_rumour(version=2_000_000, artifact="two")))
    compare(one, other)
    for side in (one, other):
        assert side.membership.table[CROWD[0].id].incarnation == 2000
        assert side.membership.table[CROWD[1].id].incarnation == 2000
        assert side.names.by_reference["app:v1"].publication.version == 2_000_000
        assert side.holdings.in_swarm(7) == [held(10, have=3, sequence=5)]


def test_a_suspicion_makes_no_difference() -> None:
    one, other = acquainted()
    one.learn((suspect(10, 2),))
    assert compare(one, other) is None


def test_a_death_is_sent_although_sums_have_only_living_members() -> None:
    one, other = acquainted()
    one.learn((dead(10),))
    exchanged = compare(one, other)
    assert exchanged is not None
    assert exchanged[0].rumours == (dead(10),)
    assert compare(one, other) is None


def test_a_forgotten_tombstone_makes_no_difference() -> None:
    one, other = acquainted(dead(10))
    one.membership.forget_old(1e9)
    assert CROWD[0].id not in one.membership.table
    assert compare(one, other) is None


@pytest.mark.slow
def test_entries_beyond_the_limit_follow_in_the_next_exchange() -> None:
    one, other = Side(1), Side(2)
    long = "f" * 200
    for number in range(9000):
        named = Named(publication(f"app:{number}", name=long))
        other.names.apply(named)
    rounds = 0
    while (exchanged := compare(one, other)) is not None:
        assert len(encode(exchanged[1])) <= ENTRIES_BYTES_MAX + 1024 < EXCHANGE_BYTES_MAX
        rounds += 1
    assert rounds > 1
    assert len(one.names.by_reference) == 9000


def test_unknown_digests_get_no_entries() -> None:
    assert Side(1).table_sync.wanted(b"12345678").rumours == ()
    assert Side(1).table_sync.wanted(b"").rumours == ()


def test_full_tables_offer_the_nearest_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "MEMBERS_MAX", len(CROWD))
    monkeypatch.setattr(exchange, "OFFERED_MAX", 10)
    one, other, newcomer = Side(1, *CROWD), Side(2, *CROWD), Side(3)
    differences = other.table_sync.differences(one.table_sync.summary())
    assert [len(digests) for digests in differences.members.values()] == [10 * DIGEST_BYTES]
    given = one.table_sync.entries(differences)
    assert given.rumours == () and given.wanted == b""
    assert compare(newcomer, one) is not None
    nearest = sorted(CROWD, key=lambda candidate: distance(candidate.id, newcomer.membership.me.id))
    assert set(newcomer.membership.alive()) == set(nearest[:10])
