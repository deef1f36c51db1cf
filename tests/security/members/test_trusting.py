"""Whom a process believes: its settings, its file, its memory, and how it notices changes."""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from strew.agent.data_folder import open_tracker
from strew.content.digest import artifact_id_of
from strew.discovery.announce.records import PutPublication
from strew.errors import ConfigurationError, DiskError, IntegrityError
from strew.protocol.publication import Publication
from strew.security.fleet_key import FleetKey
from strew.security.key_files import new_signing_key, publisher_key
from strew.security.members.trusting import LOOK_EVERY_S, Trusting, open_trusting, trusting_of
from strew.security.trust import dsse
from strew.security.trust.anchors import Anchor
from strew.security.trust.keys import member_key
from strew.security.trust.signing import UNSIGNED, Signatory
from strew.security.trust_file import TRUST_FILE, TrustFile
from strew.settings.config import load
from strew.settings.settings import Settings
from strew.tracker.state.sqlite import SqliteState
from tests.discovery.announce.makers import facts
from tests.security.trust.makers import ALICE, BOB, MALLORY, record
from tests.support.keyrings import keyring_of

FLEET = FleetKey(bytes(32))
MEMBER = member_key(FLEET)
NOW_S = 2_000.0
"""Within the life of every record here."""


def settings_in(folder: Path, **flags: str) -> Settings:
    given = {"data": str(folder), "fleet-key": FLEET.text}
    given |= {key.replace("_", "-"): text for key, text in flags.items()}
    return load(given, environ={}, role="node").settings


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Trusting]:
    """A node that trusts Alice by its settings."""
    with open_trusting(settings_in(tmp_path, trust=ALICE.public.text), tmp_path) as trusting:
        yield trusting


# --- settings ------------------------------------------------------------------------------------


def test_a_node_without_anchors_trusts_the_fleet_key_while_it_counts(tmp_path: Path) -> None:
    keyed = trusting_of(settings_in(tmp_path))
    assert keyed.admits(record(by=(MEMBER,))) and not keyed.admits(record(by=(ALICE,)))
    assert keyed.signatory.keys == (MEMBER.public,)
    keyed.set_member(None)
    assert not keyed.admits(record(by=(MEMBER,)))


def test_the_date_of_a_tracker_counts_only_where_the_fleet_key_may_sign(
    node: Trusting, tmp_path: Path
) -> None:
    keyed = trusting_of(settings_in(tmp_path / "lab"))
    name = msgspec.structs.replace(record(), expires_s=NOW_S + 1000)
    far_ahead_s = NOW_S + 1e8
    assert keyed.expiry(name, far_ahead_s)
    for trusting in (keyed, node):
        trusting.set_tracker_date(NOW_S)
    assert not keyed.expiry(name, far_ahead_s) and node.expiry(name, far_ahead_s)
    keyed.set_tracker_date(far_ahead_s)
    assert keyed.expiry(name, far_ahead_s) and not keyed.expiry(name, NOW_S)


def test_settings_and_file_are_trusted_alike(tmp_path: Path) -> None:
    TrustFile(tmp_path).change(lambda policy: policy.trusting(Anchor(BOB.public, "lib:*")))
    node = trusting_of(settings_in(tmp_path, trust=f"{ALICE.public.text}=app"))
    assert node.admits(record("app:1")) and node.admits(record("lib:1", by=(BOB,)))
    assert not node.admits(record("lib:1")) and not node.admits(record(by=(MEMBER,)))


def test_a_hand_made_certificate_needs_a_trusted_key_and_the_fleet_key_is_none(
    tmp_path: Path,
) -> None:
    settings = settings_in(tmp_path, tls_cert="own.pem")
    with pytest.raises(ConfigurationError, match="needs a trusted key"):
        trusting_of(settings).require_key(settings)
    serve = trusting_of(settings, publisher=ALICE)
    serve.require_key(settings)
    assert not serve.admits(record(by=(MEMBER,))) and serve.signatory.keys == (ALICE.public,)


def test_serve_has_a_key_of_its_own_unless_it_is_given_one(tmp_path: Path) -> None:
    with open_trusting(settings_in(tmp_path), tmp_path, publishes=True) as serve:
        assert serve.signatory.keys == (publisher_key(tmp_path).public, MEMBER.public)
    given = new_signing_key(tmp_path / "given")
    settings = settings_in(tmp_path / "other", sign_with=str(tmp_path / "given"))
    with open_trusting(settings, tmp_path / "other", publishes=True) as serve:
        assert serve.signatory.keys == (given.public, MEMBER.public)
    assert not (tmp_path / "other/publisher.key").exists()


def trusted(node: Trusting) -> list[bool]:
    return [node.admits(record(by=(key,))) for key in (MEMBER, ALICE, BOB)]


@pytest.mark.guard("Signed versions")
def test_an_issuer_adds_keys_only_while_the_fleet_key_counts_or_there_are_none(
    tmp_path: Path,
) -> None:
    node = trusting_of(settings_in(tmp_path))
    node.inherit([Anchor(ALICE.public)])
    assert trusted(node) == trusted(trusting_of(settings_in(tmp_path))) == [True, True, False]
    node.set_member(None)
    node.inherit([Anchor(BOB.public)])
    assert trusted(node) == [False, True, False]
    bare = trusting_of(settings_in(tmp_path / "bare"))
    bare.set_member(None)
    bare.inherit([Anchor(BOB.public)])
    assert trusted(bare) == [False, False, True]


@pytest.mark.guard("Signed versions")
def test_an_issuer_brings_back_no_revoked_key_and_a_chosen_key_ends_the_fleet_keys(
    tmp_path: Path,
) -> None:
    file = TrustFile(tmp_path)
    file.change(lambda policy: policy.revoking(ALICE.public.id))
    trusting_of(settings_in(tmp_path)).inherit([Anchor(ALICE.public)], is_welcome=True)
    assert trusted(trusting_of(settings_in(tmp_path))) == [True, False, False]
    file.change(lambda policy: policy.trusting(Anchor(BOB.public)))
    assert trusted(trusting_of(settings_in(tmp_path))) == [False, False, True]


@pytest.mark.guard("Signed versions")
def test_a_node_with_keys_of_its_own_takes_the_issuers_only_for_evictions(node: Trusting) -> None:
    node.inherit([Anchor(BOB.public), Anchor(MALLORY.public)])
    assert trusted(node) == [False, True, False]
    assert node.trust.trusts(BOB.public.id, "strew.evicted:any")
    assert MALLORY.public.id not in node.trust.key_ids


def test_a_file_that_is_not_understood_stops_the_start(tmp_path: Path) -> None:
    (tmp_path / TRUST_FILE).write_text("{")
    with pytest.raises(ConfigurationError, match=r"trust\.json"):
        trusting_of(settings_in(tmp_path))


# --- beginning a fetch ---------------------------------------------------------------------------


async def test_minimum_versions_outlast_a_restart(tmp_path: Path, node: Trusting) -> None:
    old, new = record(version=1_000_000), record(version=1_000_001)
    assert await node.begin([new], NOW_S) == [new]
    assert not node.admits(old)
    settings = settings_in(tmp_path, trust=ALICE.public.text)
    with open_trusting(settings, tmp_path) as later:
        assert not later.admits(old) and later.admits(new)
        with pytest.raises(IntegrityError, match="older than 1000001"):
            later.require(old, NOW_S)


@pytest.mark.guard("invariant 6")
async def test_only_trusted_names_that_have_not_expired_are_fetched(node: Trusting) -> None:
    good, forged, spent = record("app:1"), record("app:2", by=(MALLORY,)), record("app:3")
    altered = msgspec.structs.replace(good, reference="app:4")
    assert await node.begin([good, forged, altered], NOW_S) == [good]
    assert await node.begin([spent], spent.expires_s) == []
    with pytest.raises(IntegrityError, match="expired on") as caught:
        node.require(spent, spent.expires_s)
    assert "check the clock" in caught.value.hint


@pytest.mark.guard("invariant 6")
async def test_nothing_begins_whose_floor_cannot_be_kept(node: Trusting) -> None:
    assert node.records is not None
    node.records.close()
    with pytest.raises(DiskError):
        await node.begin([record(version=5_000_000)], NOW_S)
    assert node.admits(record(version=1_000_000)), "nothing was taken"


def test_each_refusal_is_reported_once(node: Trusting) -> None:
    refusals: list[str] = []
    node.on_refusal = refusals.append
    forged = record(by=(MALLORY,))
    for _ in range(3):
        assert not node.admits(forged)
    node.admits(msgspec.structs.replace(forged, signatures=()))
    assert refusals == ["untrusted", "unsigned"]


# --- manifests -----------------------------------------------------------------------------------


def test_signatures_over_a_manifest_are_kept_if_one_is_by_a_trusted_key(node: Trusting) -> None:
    artifact, records = artifact_id_of(b"raw"), node.records
    assert records is not None
    by = tuple(dsse.sign(key, dsse.MANIFEST_TYPE, b"raw") for key in (MALLORY, ALICE))
    with pytest.raises(IntegrityError, match="no signature by a trusted key"):
        node.witness(artifact, b"raw", by[:1])
    with pytest.raises(IntegrityError):
        node.witness(artifact, b"other", by)
    assert records.signatures(artifact) == ()
    node.witness(artifact, b"raw", by)
    assert records.signatures(artifact) == by


# --- changes -------------------------------------------------------------------------------------


@pytest.mark.guard("Signed versions")
@pytest.mark.virtual
async def test_a_running_process_takes_up_changes_and_survives_bad_ones(
    tmp_path: Path, node: Trusting
) -> None:
    assert LOOK_EVERY_S <= 1.0, "changes count within 2 s"
    changes: list[int] = []
    node.on_change = lambda: changes.append(1)
    watching = asyncio.create_task(node.watch())
    file = TrustFile(tmp_path)

    async def until(count: int) -> None:
        async with asyncio.timeout(90.0):
            while len(changes) < count:
                await asyncio.sleep(0.01)

    file.change(lambda policy: policy.trusting(Anchor(BOB.public)))
    await until(1)
    assert node.admits(record(by=(BOB,))) and node.admits(record())
    file.change(lambda policy: policy.revoking(ALICE.public.id))
    await until(2)
    assert not node.admits(record())
    for spoil in (lambda: file.path.write_text("{"), file.path.unlink):
        spoil()
        async with asyncio.timeout(90.0):
            while node._stamp != file.stamp():
                await asyncio.sleep(0.01)
        assert not node.admits(record()) and node.admits(record(by=(BOB,)))
    assert len(changes) == 2
    file.change(lambda policy: policy.trusting(Anchor(ALICE.public)))
    await until(3)
    assert node.admits(record()) and not node.admits(record(by=(BOB,)))
    watching.cancel()


# --- names that need new signatures --------------------------------------------------------------

NOW_MS = int(time.time() * 1000)


def named(text: str, number: int, signatory: Signatory, at_s: float) -> Publication:
    known = facts(text)
    bare = Publication(
        reference=f"{known.name}:1",
        artifact=known.artifact,
        version=NOW_MS + number,
        size_bytes=known.size_bytes,
        chunk_count=known.chunk_count,
        published_s=NOW_MS / 1000 + 0.0001234,
        name=known.name,
    )
    return signatory.sign(bare, at_s)


async def test_a_tracker_signs_anew_at_its_start_what_it_gave_and_nothing_else(
    tmp_path: Path,
) -> None:
    """What an older version gave unsigned, what it signed long ago, and what lacks the member key
    of today."""
    settings, now_s = settings_in(tmp_path), NOW_MS / 1000
    life_s = settings.name_life_s
    own, former = publisher_key(tmp_path), MEMBER.public
    given = {
        "bare": named("bare", 1, UNSIGNED, 0.0),
        "late": named("late", 2, Signatory((own, MEMBER), life_s), now_s - 0.6 * life_s),
        "rekeyed": named("rekeyed", 3, Signatory((own, BOB), life_s), now_s),
        "good": named("good", 4, Signatory((own, MEMBER), life_s), now_s - 0.4 * life_s),
        "theirs": named("theirs", 5, Signatory((ALICE,), life_s), now_s - 2 * life_s),
        "too": named("too", 6, Signatory((ALICE, MEMBER), life_s), now_s - life_s),
    }
    state = SqliteState(tmp_path / "tracker.sqlite")
    for text, published in given.items():
        state.put_manifest(facts(text), text.encode())
        state.apply([PutPublication(published)])
    state.close()
    with open_trusting(settings, tmp_path, publishes=True) as serve:
        assert serve.signatory.keys == (own.public, former)
        async with open_tracker(tmp_path, keyring_of(), trusting=serve) as tracker:
            names = {found.name: found for found in tracker.state.publications()}
        assert [name for name in names if names[name] == given[name]] == ["good", "theirs", "too"]
        for text in ("bare", "late", "rekeyed"):
            assert names[text].version == given[text].version + 1
            assert serve.signatory.is_current(names[text], now_s) and serve.admits(names[text])
            assert names[text].artifact == given[text].artifact
            assert names[text].published_s == pytest.approx(given[text].published_s, abs=0.001)
        async with open_tracker(tmp_path, keyring_of(), trusting=serve) as tracker:
            assert {found.name: found for found in tracker.state.publications()} == names, (
                "once is enough"
            )
        assert serve.records is not None
        for text in ("bare", "late"):
            kept = serve.records.signatures(facts(text).artifact)
            assert serve.trust.manifest_signers(kept, text.encode()) == (own.public.id, former.id)


def test_what_a_node_of_an_older_version_remembered_counts_where_any_member_does(
    tmp_path: Path, node: Trusting
) -> None:
    keyed = trusting_of(settings_in(tmp_path / "lab"))
    other = trusting_of(settings_in(tmp_path / "other"))
    bare = named("app", 1, UNSIGNED, 0.0)
    assert keyed.admits(keyed.adopt(bare)) and keyed.adopt(bare) == other.adopt(bare)
    assert node.adopt(bare) == bare and not node.admits(bare), "it trusts by name"
    signed = record(by=(MALLORY,))
    assert keyed.adopt(signed) == signed and not keyed.admits(signed)
