"""Tokens: their form, what is kept of them, their end."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import msgspec
import pytest

from strew.discovery.announce.patterns import follows
from strew.errors import DeniedError, NotFoundError, UsageError
from strew.security.access import tokens as tokens_module
from strew.security.access.tokens import (
    DAY_S,
    ENDED_KEPT_S,
    HOUR_S,
    LIFE_S,
    TOKENS_MAX,
    Fault,
    Grant,
    Tokens,
    id_of,
    is_token,
    parse_token,
    verifier_of,
)
from strew.security.fleet_key import Role
from strew.security.vault import parse_saved

NOW = 1_800_000_000.0


@pytest.fixture
def random_bytes() -> Callable[[], bytes]:
    numbers = itertools.count()
    return lambda: next(numbers).to_bytes(8, "big") + bytes(range(32))


def test_a_token_is_id_and_secret_and_only_an_hmac_of_it_is_kept(
    random_bytes: Callable[[], bytes],
) -> None:
    tokens = Tokens()
    record, text = tokens.make("publish", NOW, random_bytes())
    assert is_token(text) and id_of(text) == record.id
    assert text.partition(".")[2] not in repr(record)
    assert record.verifier == verifier_of(text) and len(record.verifier) == 32
    assert tokens.check(text, NOW) == Grant(
        frozenset((Role.READ, Role.PUBLISH)), "publish", record.id, downloads=True
    )


@pytest.mark.parametrize(
    "change",
    [
        lambda text: "",
        lambda text: text[:-1],
        lambda text: text + "A",
        lambda text: text.upper(),
        lambda text: text[:17] + "A" * 43,
        lambda text: "0" * 15 + "9" + text[16:],
        lambda text: "é" * 60,
        lambda text: text.replace(".", ":"),
    ],
)
def test_what_is_not_exactly_the_token_is_nothing(
    random_bytes: Callable[[], bytes], change: Callable[[str], str]
) -> None:
    tokens = Tokens()
    _, text = tokens.make("admin", NOW, random_bytes())
    assert tokens.check(change(text), NOW) is Fault.UNKNOWN


def test_a_saved_record_may_have_fields_that_mean_nothing() -> None:
    saved = {"id": "8" * 16, "role": "publish", "verifier": bytes(32), "made_s": 1.0}
    raw = msgspec.json.encode({"version": 3, "tokens": [saved | {"gets_key": True}]})
    assert parse_saved(raw, "tokens.json").tokens == (tokens_module.Record(**saved),)


@pytest.mark.parametrize("role", LIFE_S)
def test_a_token_ends_by_itself(
    random_bytes: Callable[[], bytes], role: tokens_module.TokenRole
) -> None:
    tokens = Tokens()
    record, text = tokens.make(role, NOW, random_bytes())
    assert record.state(NOW + LIFE_S[role] - 1) == "live"
    assert record.state(NOW + LIFE_S[role]) == "expired"
    if role != "join":
        assert tokens.check(text, NOW + LIFE_S[role]) is Fault.EXPIRED


def test_a_join_token_lives_an_hour_and_is_no_bearer(random_bytes: Callable[[], bytes]) -> None:
    assert LIFE_S["join"] == HOUR_S
    tokens = Tokens()
    _, text = tokens.make("join", NOW, random_bytes())
    assert tokens.check(text, NOW) is Fault.JOINS


def test_a_join_token_is_good_once(random_bytes: Callable[[], bytes]) -> None:
    tokens = Tokens()
    record, _ = tokens.make("join", NOW, random_bytes())
    tokens.use(record.id, NOW + 1, "10.0.0.9")
    used = tokens.record(record.id)
    assert used is not None
    assert (used.state(NOW + 1), used.used_from) == ("used", "10.0.0.9")
    with pytest.raises(AssertionError):
        tokens.use(record.id, NOW + 2, "10.0.0.9")


def test_a_revoked_token_ends_at_once_and_only_its_holder_learns_why(
    random_bytes: Callable[[], bytes],
) -> None:
    tokens = Tokens()
    record, text = tokens.make("publish", NOW, random_bytes())
    assert tokens.revoke(record.id, NOW + 5).revoked_s == NOW + 5
    assert tokens.revoke(record.id, NOW + 9).revoked_s == NOW + 5, "once more changes nothing"
    assert tokens.check(text, NOW + 9) is Fault.REVOKED
    assert tokens.check(text[:17] + "A" * 43, NOW + 9) is Fault.UNKNOWN
    with pytest.raises(NotFoundError, match="unknown token"):
        tokens.revoke("f" * 16, NOW)


@pytest.mark.parametrize(
    ("scope", "reference", "may"),
    [
        ("", "anything:1", True),
        ("app:*", "app:1", True),
        ("app", "app:1", True),
        ("app:*", "app2:1", False),
        ("app:*", "team/app:1", False),
        ("team/*:stable", "team/app:stable", True),
        ("team/*:stable", "team/app:beta", False),
        ("lib, app:*", "app:1", True),
        ("lib, app:*", "libs:1", False),
    ],
)
def test_a_scope_is_a_pattern_of_names(
    random_bytes: Callable[[], bytes], scope: str, reference: str, may: bool
) -> None:
    tokens = Tokens()
    _, text = tokens.make("publish", NOW, random_bytes(), scope=scope)
    grant = tokens.check(text, NOW)
    assert isinstance(grant, Grant) and grant.may_name(reference) is may
    _, text = tokens.make("read", NOW, random_bytes(), scope=scope)
    grant = tokens.check(text, NOW)
    assert (
        isinstance(grant, Grant) and (not grant.scope or follows(grant.patterns, reference)) is may
    )


def test_an_invalid_scope_or_lifetime_is_refused(random_bytes: Callable[[], bytes]) -> None:
    tokens = Tokens()
    with pytest.raises(UsageError, match="cannot have a scope"):
        tokens.make("admin", NOW, random_bytes(), scope="app:*")
    with pytest.raises(UsageError, match="pattern"):
        tokens.make("publish", NOW, random_bytes(), scope="a b")
    with pytest.raises(UsageError, match="the scope has"):
        tokens.make("read", NOW, random_bytes(), scope=",".join(["app:*"] * 50))
    with pytest.raises(UsageError, match="at most 7 days"):
        tokens.make("join", NOW, random_bytes(), life_s=8 * DAY_S)
    with pytest.raises(UsageError, match="at most 366 days"):
        tokens.make("read", NOW, random_bytes(), life_s=400 * DAY_S)
    assert tokens.records() == []


@pytest.mark.slow
def test_ended_ones_are_forgotten_after_a_week_and_make_room(
    random_bytes: Callable[[], bytes],
) -> None:
    tokens = Tokens()
    for _ in range(TOKENS_MAX):
        tokens.make("join", NOW, random_bytes())
    with pytest.raises(DeniedError, match="limit of"):
        tokens.make("read", NOW, random_bytes())
    later = NOW + HOUR_S + ENDED_KEPT_S + 1
    record, _ = tokens.make("read", later, random_bytes())
    assert tokens.listed(later) == [record]


def test_a_clock_that_is_ahead_costs_no_token(random_bytes: Callable[[], bytes]) -> None:
    tokens = Tokens()
    _, text = tokens.make("publish", NOW, random_bytes())
    revoked, _ = tokens.make("read", NOW, random_bytes())
    tokens.revoke(revoked.id, NOW)
    tokens.make("join", NOW + 400 * DAY_S, random_bytes())
    assert isinstance(tokens.check(text, NOW + 60), Grant) and tokens.record(revoked.id) is None
    other = Tokens()
    other.merge(tokens.records(), {}, NOW + 400 * DAY_S)
    assert isinstance(other.check(text, NOW + 60), Grant)


@pytest.mark.slow
def test_only_valid_tokens_count_for_the_limit(random_bytes: Callable[[], bytes]) -> None:
    tokens = Tokens()
    made = [tokens.make("read", NOW, random_bytes(), life_s=60.0)[0] for _ in range(TOKENS_MAX)]
    tokens.revoke(made[0].id, NOW)
    tokens.make("join", NOW, random_bytes())
    with pytest.raises(DeniedError, match="limit of 1000 valid tokens"):
        tokens.make("join", NOW, random_bytes())
    tokens.make("join", NOW + 60.0, random_bytes())


def test_a_full_table_drops_expired_tokens_first_and_makers_of_valid_ones_last(
    random_bytes: Callable[[], bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tokens_module, "ENDED_MAX", 5)
    tokens = Tokens()
    maker, _ = tokens.make("admin", NOW, random_bytes(), life_s=1.0)
    made, _ = tokens.make("read", NOW, random_bytes(), made_by=maker.id)
    revoked, text = tokens.make("read", NOW, random_bytes())
    tokens.revoke(revoked.id, NOW)
    jobs = [tokens.make("read", NOW + at, random_bytes(), life_s=1.0)[0] for at in range(20)]
    assert [record.id for record in tokens.records()] == [
        record.id for record in (maker, made, revoked, *jobs[-4:])
    ]
    assert tokens.check(text, NOW + 20) is Fault.REVOKED
    for at in range(20, 40):
        tokens.revoke(tokens.make("read", NOW + at, random_bytes())[0].id, NOW + at)
    assert tokens.check(text, NOW + 40) is Fault.UNKNOWN
    assert tokens.record(maker.id) == maker and len(tokens.records()) == 7


def test_a_token_without_end_is_never_forgotten(random_bytes: Callable[[], bytes]) -> None:
    tokens = Tokens()
    record, text = tokens.make("admin", NOW, random_bytes(), life_s=0.0)
    tokens.forget(NOW + 1e9)
    assert tokens.records() == [record]
    assert isinstance(tokens.check(text, NOW + 1e9), Grant)


def test_a_users_text_is_trimmed_and_never_repeated() -> None:
    text = "0" * 16 + "." + "A" * 43
    assert parse_token(f" {text}\n") == text
    with pytest.raises(UsageError) as caught:
        parse_token("my-secret-password")
    assert "password" not in str(caught.value)


def test_a_token_that_has_ended_makes_none(random_bytes: Callable[[], bytes]) -> None:
    tokens = Tokens()
    maker, _ = tokens.make("admin", NOW, random_bytes())
    tokens.revoke(maker.id, NOW)
    with pytest.raises(DeniedError, match="has expired"):
        tokens.make("admin", NOW, random_bytes(), made_by=maker.id)


def test_the_maker_of_what_lives_is_remembered(random_bytes: Callable[[], bytes]) -> None:
    """Whoever finds out a month later that a token was stolen can still revoke what it made."""
    tokens = Tokens()
    first, _ = tokens.make("admin", NOW, random_bytes())
    second, _ = tokens.make("admin", NOW, random_bytes(), made_by=first.id)
    alone, _ = tokens.make("admin", NOW, random_bytes())
    last, _ = tokens.make("publish", NOW, random_bytes(), made_by=second.id, life_s=100 * DAY_S)
    later = NOW + 50 * DAY_S
    tokens.forget(later)
    assert [record.id for record in tokens.listed(later)] == [first.id, second.id, last.id]
    assert tokens.record(alone.id).state(later) == "expired"
    assert [record.id for record in tokens.made_with(first.id, later)] == [last.id]
    tokens.forget(NOW + 200 * DAY_S)
    assert tokens.listed(NOW + 200 * DAY_S) == []
