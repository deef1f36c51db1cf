"""Which tokens, signatures and CAs are announced. tests/end_to_end/access/test_lifetimes.py has
whole fleets."""

import datetime
from pathlib import Path

import msgspec

from strew.agent.observe.lifetimes import ending_signatures, ending_tokens
from strew.agent.observe.own_certificate import authority_ends_s
from strew.api.formats.lifetimes import DAY_S
from strew.cli.views.lifetimes import time_left
from strew.protocol.publication import Publication
from strew.security.access.tokens import Record, TokenRole
from strew.security.certificates.authority import Authority
from strew.security.certificates.pem import TlsBytes
from strew.telemetry.steps import at_once
from tests.discovery.announce.makers import publication

NOW_S = 1_800_000_000.0


def token(name: str, age: float, life: float, role: TokenRole = "publish", **more: float) -> Record:
    """`age` and `life` are days."""
    made_s = NOW_S - age * DAY_S
    ends_s = made_s + life * DAY_S if life else 0.0
    return Record(
        id="1" * 16, role=role, verifier=b"", made_s=made_s, name=name, expires_s=ends_s, **more
    )


def test_a_token_is_announced_unless_its_end_is_meant() -> None:
    announced = [
        token("ci", 1, 30, was_shown=True),
        token("successor unused", 25, 30),
        token("successor unused", 1, 30),
        token("web", 1, 30, "join", joined=1),
        token("ci", 25, 30, "read"),
        token("", 25, 30),
        token("", 1, 30),
        token("just ended", 36, 30),
        token("successor revoked", 25, 30),
        token("successor short", 25, 30),
        token("image", 25, 90, "join", used_s=NOW_S - DAY_S),
    ]
    silent = [
        token("ci", 25, 30),
        token("web", 25, 30, "join"),
        token("short", 1, 7),
        token("owner", 1, 0),
        token("long ended", 38, 30),
        token("successor revoked", 1, 30, revoked_s=NOW_S, was_shown=True),
        token("successor short", 0, 1, was_shown=True),
    ]
    found = ending_tokens([*silent, *announced], NOW_S)
    assert len(found) == len(announced) and set(found) == set(announced)


def test_a_signature_is_announced_if_a_new_machine_needs_it_and_nobody_renews_it() -> None:
    def name(reference: str, days: float) -> Publication:
        word, _, tag = reference.partition(":")
        record = publication(word, int(1000 * NOW_S), tag=tag)
        return msgspec.structs.replace(record, expires_s=NOW_S + days * DAY_S)

    names = [
        *(name("app:1", 10), name("app:2", 20), name("app:previous", 30), name("app:current", 40)),
        *(name("app:3", 50), name("short:1", 7), name("own:1", 10)),
    ]
    found = at_once(ending_signatures(names, {"app:1"}, lambda record: record.name == "own"))
    assert [record.reference for record in found] == ["app:1", "app:current", "app:3"]


def test_of_several_cas_only_the_issuer_counts(tmp_path: Path) -> None:
    now = datetime.datetime.fromtimestamp(NOW_S, datetime.UTC)
    Authority.make(tmp_path / "old", "old", now - datetime.timedelta(days=3649))
    new = Authority.make(tmp_path / "new", "new", now)
    own = new.issue("node", (), now).certificate
    both = b"".join((tmp_path / f"{ca}/ca.pem").read_bytes() for ca in ("old", "new"))
    ends_s = new.certificate.not_valid_after_utc.timestamp()
    assert authority_ends_s(TlsBytes(both, own, b"")) == ends_s


def test_times_are_rounded_down() -> None:
    assert list(map(time_left, (12.9 * DAY_S, 1.9 * DAY_S, 90.0, -3.5 * DAY_S))) == [
        *("expires in 12 days", "expires in 45 hours", "expires in 1 minute", "expired 3 days ago"),
    ]
