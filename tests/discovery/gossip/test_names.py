"""Versions of names, and conflicts."""

import itertools

import pytest

from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.gossip import names as names_module
from strew.discovery.gossip.names import (
    CONFLICT_MS,
    CONFLICTS_MAX,
    NAMES_MAX,
    TOKEN_RECORD_MS,
    Names,
)
from strew.discovery.gossip.protocol import Named
from strew.protocol.records import Eviction, Revocation, Spent
from strew.security.access.tokens import LIFE_MAX_S
from tests.discovery.gossip.makers import named_rumour

FIRST = named_rumour(version=1_000_000, artifact="one", by=1)
SAME_TIME = named_rumour(version=1_000_000 + CONFLICT_MS, artifact="two", by=2)
LATER = named_rumour(version=1_000_001 + CONFLICT_MS, artifact="three", by=3)


def test_the_highest_version_counts() -> None:
    names = Names()
    assert names.apply(FIRST)
    assert not names.apply(FIRST)
    assert names.apply(LATER)
    assert not names.apply(FIRST)
    assert names.by_reference == {"app:v1": LATER}


def test_of_equal_versions_the_greater_artifact_id_counts() -> None:
    two = [named_rumour(artifact=text, by=by) for by, text in enumerate(("one", "two"), 1)]
    winner = max(two, key=lambda one: one.publication.artifact)
    for order in (two, two[::-1]):
        names = Names()
        for one in order:
            if not names.apply(one):
                names.add_conflict(one, names.by_reference["app:v1"])
        assert names.by_reference["app:v1"] == winner
        assert [one for one in two if one != winner] == list(names.conflicts.values())


@pytest.mark.parametrize("order", list(itertools.permutations([FIRST, SAME_TIME])))
def test_two_publishers_at_the_same_time_conflict_in_any_order(
    order: tuple[Named, ...],
) -> None:
    names = Names()
    for one in order:
        if not names.apply(one):
            assert names.add_conflict(one, names.by_reference["app:v1"])
            assert not names.add_conflict(one, names.by_reference["app:v1"])
    assert names.by_reference["app:v1"] == SAME_TIME
    assert names.conflicts == {"app:v1": FIRST}


@pytest.mark.parametrize(
    "other",
    [
        LATER,
        named_rumour(version=1_000_001, artifact="two", by=1),
        named_rumour(version=1_000_001, artifact="one", by=2),
    ],
)
def test_only_different_artifacts_of_two_publishers_conflict(
    other: Named,
) -> None:
    names = Names()
    names.apply(FIRST)
    assert names.apply(other)
    assert names.conflicts == {}


def test_a_withdrawn_name_does_not_return_in_any_order() -> None:
    taken = Named(withdrawal_of(SAME_TIME.publication, SAME_TIME.publication.version, 0.0), ())
    for order in itertools.permutations([FIRST, SAME_TIME, taken]):
        names = Names()
        for one in order:
            names.apply(one)
        assert names.by_reference == {"app:v1": taken}
        assert not names.apply(FIRST) and not names.add_conflict(FIRST, taken)
        assert names.conflicts == {}, "nobody has to choose any more"


def test_a_conflict_ends_with_the_next_publication() -> None:
    names = Names()
    names.apply(FIRST)
    names.apply(SAME_TIME)
    assert names.conflicts
    names.apply(named_rumour(version=2_000_000, artifact="four", by=1))
    assert names.conflicts == {}


def test_the_oldest_of_too_many_conflicts_is_deleted() -> None:
    names = Names()
    for number in range(CONFLICTS_MAX + 1):
        names.apply(named_rumour(f"app:{number}", artifact="one", by=1))
        lost = named_rumour(f"app:{number}", 1_000_001, artifact="two", by=2)
        names.apply(lost)
    assert len(names.conflicts) == CONFLICTS_MAX
    assert "app:0" not in names.conflicts


@pytest.mark.slow
def test_the_lowest_version_of_too_many_names_is_deleted() -> None:
    names = Names()
    for number in range(NAMES_MAX):
        names.apply(named_rumour(f"app:{number}", 1000 + number))
    before = names.digests.sums()
    assert not names.apply(named_rumour("low:v1", 999))
    assert names.digests.sums() == before
    assert names.apply(named_rumour("high:v1", 1_000_000))
    assert "app:0" not in names.by_reference
    assert len(names.by_reference) == NAMES_MAX


def test_sums_do_not_depend_on_the_order() -> None:
    one, other = Names(), Names()
    for rumour in (FIRST, SAME_TIME, LATER):
        one.apply(rumour)
    other.apply(LATER)
    assert one.digests.sums() == other.digests.sums()


@pytest.mark.slow
def test_an_eviction_is_not_deleted_for_other_names() -> None:
    names = Names()
    for number in range(100):
        names.apply(Named(withdrawal_of(Eviction(f"{number:032x}"), number, 0.0), ()))
    names.apply(Named(withdrawal_of(Revocation(f"{0:016x}", Spent(True)), 0, 0.0), ()))
    for number in range(NAMES_MAX):
        names.apply(named_rumour(f"app:{number}", 1000 + number))
    assert len(names.by_reference) == NAMES_MAX
    assert sum(reference.startswith("strew.evicted:") for reference in names.by_reference) == 100
    assert f"strew.revoked:{0:016x}" in names.by_reference


def test_records_of_expired_tokens_give_way_and_an_old_eviction_gets_in(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert TOKEN_RECORD_MS > 1000 * LIFE_MAX_S
    monkeypatch.setattr(names_module, "NAMES_MAX", 10)
    names = Names()
    ended = [
        Named(withdrawal_of(Revocation(f"{n:016x}", Spent(True)), n, 0.0), ()) for n in range(10)
    ]
    assert all(map(names.apply, ended))
    assert not names.apply(named_rumour("app:early", 1000)), "these tokens may still be valid"
    for number in range(20):
        assert names.apply(named_rumour(f"app:{number}", TOKEN_RECORD_MS + 1000 + number))
    assert names.index.access_records() == [named.publication for named in ended[5:]]
    assert (names.index.access_count(revoked_since=9), names.index.present_count) == (2, 5)
    assert not any(map(names.apply, ended)), "other members do not bring them back"
    assert names.apply(Named(withdrawal_of(Eviction("e" * 32), 0, 0.0), ()))
