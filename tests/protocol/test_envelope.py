"""The fleet's records, and the publications in which they are sent and stored."""

import json
import random
import tarfile

import msgspec
import pytest
from msgspec.structs import replace

from strew.content.digest import ArtifactId
from strew.protocol.envelope import decode, envelope_of, is_name, takes_access, text_of
from strew.protocol.history import Activation, History, SavedHistory
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.protocol.records import (
    Author,
    Eviction,
    Forgetting,
    Issuing,
    NameChange,
    Page,
    Revocation,
    Spent,
    Successor,
    Unknown,
    Withdrawal,
)
from tests.upgrade.released import HERE

PEER, TOKEN, ARTIFACT = "a" * 32, "b" * 16, ArtifactId("blake3:" + "c" * 64)
FAILED = Activation(artifact=ARTIFACT[:31], activated_s=5, result="failed", rolled_back=True)
BY = Author(token=TOKEN, token_name="ci", source="::1")
CHANGE = NameChange(action="removed", at_s=7, artifact=ARTIFACT[:19], tag="1.0", by=BY)

RECORDS = [
    Withdrawal("team/app:1", ARTIFACT, 10, 1),
    Withdrawal("team/app:2", ARTIFACT, 10, 1, Successor("3", 99)),
    SavedHistory("empty", History(staging=True)),
    SavedHistory("team/app", History(activations=(FAILED,) * 10, trial=True)),
    Page("team/app", 7, (CHANGE, replace(CHANGE, action="rolled back", tag="", by=Author()))),
    Revocation(TOKEN, Spent(is_revoked=True)),
    Revocation("d" * 16, Spent(joined=3)),
    Eviction(TOKEN),
    Eviction(PEER, for_good=True),
    Unknown("strew.fleet:locked-" + "e" * 64, "AAAQEAYE"),
    Forgetting(PEER, 1_800_000_000_000),
    Forgetting("1" * 32, 0),
    Forgetting("2" * 32),
    Unknown("strew.later:kind", "a text"),
    Unknown("strew.fleet:encrypted"),
]
each_record = pytest.mark.parametrize("record", RECORDS, ids=lambda record: type(record).__name__)


def sent(record, version=1):
    return msgspec.json.decode(
        msgspec.json.encode(envelope_of(record, version, 2.0)), type=Publication
    )


def damaged(text, rng):
    at, noise = rng.randint(0, len(text)), "".join(rng.choices("ah01 .,-=Zé٣", k=rng.randint(1, 4)))
    other = text_of(rng.choice(RECORDS))
    return rng.choice([text[:at], text[at:], text[:at] + noise + text[at + 1 :], noise, other])


@each_record
def test_a_record_arrives_as_it_was_sent(record):
    assert decode(sent(record)) == record


@each_record
def test_a_name_is_no_record_whatever_its_reference_and_file(record):
    name = replace(sent(record), expires_s=0.0)
    assert decode(name) is None and is_name(name) and not takes_access(name)


@each_record
def test_a_damaged_text_is_kept_and_never_makes_another_kind(record):
    rng, whole = random.Random(1), sent(record)
    takes_away = isinstance(record, Withdrawal | Eviction)
    for _ in range(300):
        envelope, names = replace(whole, name=damaged(whole.name, rng)), NameIndex()
        found = decode(envelope)
        assert type(found) is type(record) or (isinstance(found, Unknown) and not takes_away)
        assert envelope_of(found, 1, 2.0).reference == whole.reference
        assert takes_access(envelope) == takes_access(whole)
        assert names.put(envelope) and names.records() == [envelope] and not names.present()


@pytest.mark.parametrize("text", ["", "Revoked", "revoked ", "used", "used -1", "used ٣"])
def test_a_damaged_revocation_ends_no_token_but_is_handed_to_trackers(text):
    names = NameIndex()
    names.put(sent(Unknown(f"strew.revoked:{TOKEN}", text)))
    assert names.find(Revocation, TOKEN) is None and names.access_records() == names.records()


def test_an_eviction_counts_whatever_artifact_it_has():
    assert decode(sent(Withdrawal(f"strew.evicted:{PEER}", ARTIFACT, 1, 1))) == Eviction(PEER)


def test_a_version_with_the_tag_of_a_history_is_withdrawn_like_any_other():
    withdrawal = Withdrawal("app:strew.history", ARTIFACT, 1, 1)
    assert decode(sent(withdrawal)) == withdrawal


@pytest.mark.parametrize("is_loaded", [False, True])
def test_the_index_keeps_records_apart_from_names(is_loaded):
    names, envelopes = NameIndex(), [sent(record, n) for n, record in enumerate(RECORDS)]
    if is_loaded:
        names.load(envelopes)
    else:
        assert all(map(names.put, reversed(envelopes)))
    assert names.records() == names.withdrawn() == envelopes
    assert names.of_name("team/app") == names.withdrawals_of(ARTIFACT) == envelopes[:2]
    assert names.records("team/app") == [*envelopes[:2], *envelopes[3:5]]
    assert not names.of_name("strew.evicted") and not names.named("team/app:strew.history")
    assert names.find(SavedHistory, "team/app") == (RECORDS[3], envelopes[3])
    assert [page.record for page in names.of_kind(Page, "team/app")] == [RECORDS[4]]
    assert set(names.access_records()) == {*envelopes[5:10], envelopes[-1]}
    names.put(replace(envelopes[3], version=99, artifact=ARTIFACT, expires_s=0.0))
    assert names.find(SavedHistory, "team/app") is None and names.present("team/app")
    for envelope in envelopes:
        names.remove(envelope.reference)
    assert not (names.records("team/app") or names.access_records())


@pytest.mark.slow
@pytest.mark.guard("released usage")
def test_the_envelopes_of_released_versions_are_made_again_field_by_field():
    kinds = set()
    for version in ("753d1ef8", "567ffc8b", "4c2d005e"):
        with tarfile.open(HERE / f"data-{version}.tar.xz") as archive:
            files = (archive.extractfile(m) for m in archive if m.name.endswith("/names.json"))
            saved = [named[1] for file in files for named in json.load(file)]
        for envelope in msgspec.convert(saved, list[Publication]):
            if (record := decode(envelope)) is not None:
                made = envelope_of(record, envelope.version, envelope.published_s)
                assert made == replace(envelope, signatures=())
                kinds.add(type(record))
    assert kinds == {
        Withdrawal,
        SavedHistory,
        Page,
        Revocation,
        Eviction,
        Unknown,
        Forgetting,
        Issuing,
    }
