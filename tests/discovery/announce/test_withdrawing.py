"""Withdrawn names, versions after a wrong clock, and renewals."""

import random

import msgspec
import pytest

from strew.discovery.announce.naming import (
    AHEAD_MAX_S,
    PublishAsked,
    RecordGiven,
    WithdrawAsked,
    renewals,
    renewed,
    version_to_sign,
    withdrawal_of,
)
from strew.discovery.announce.protocol import Announce, Handout
from strew.discovery.announce.rate_limit import ANNOUNCE_BURST
from strew.discovery.announce.records import Refused
from strew.discovery.announce.registry import (
    WITHDRAWAL_SENT_S,
    AnnounceReceived,
    Registry,
    RegistryEvent,
)
from strew.errors import ProtocolError
from strew.protocol.name_index import CLOCK_MAX_S, NameIndex, newest_version
from strew.protocol.publication import Publication, is_renewal, is_withdrawn
from strew.security.trust.anchors import Anchor
from strew.security.trust.policy import Trust
from strew.security.trust.signing import Signatory
from strew.tracker.state.state import MemoryState
from tests.discovery.announce.makers import announce, artifact_id, facts, holding, publication
from tests.security.trust.makers import ALICE, BOB, YEAR_S

NOW_S = 1_800_000_000.0
DAY_S = 86_400.0
BOBS = Signatory((BOB,), YEAR_S)


class Office:
    """A tracker that signs as Bob, with the artifacts `app` and `new` at node 1."""

    def __init__(self) -> None:
        self.registry = Registry(random.Random(7), BOBS)
        self.state = MemoryState()
        self.now_s = NOW_S
        for text in ("app", "new"):
            self.state.put_manifest(facts(text), text.encode())
        self.hear(announce(1, holding("app", 4, origin=True), holding("new", 4, origin=True)))

    def do(self, event: RegistryEvent) -> object:
        decision = self.registry.handle(event, self.state, self.now_s)
        self.state.apply(decision.writes)
        return decision.reply

    def hear(self, message: Announce) -> Handout:
        handout = self.do(AnnounceReceived(message, "10.0.0.1"))
        assert isinstance(handout, Handout)
        return handout

    def give(self, event: RegistryEvent) -> Publication:
        reply = self.do(event)
        assert isinstance(reply, Publication), reply
        return reply


@pytest.fixture
def office() -> Office:
    return Office()


def test_a_withdrawn_name_is_sent_to_followers_and_can_be_published_again(
    office: Office,
) -> None:
    given = office.give(PublishAsked("app:1", artifact_id("app")))
    taken = office.give(WithdrawAsked(given))
    assert is_withdrawn(taken) and taken.version > given.version and BOBS.vouches(taken)
    assert office.state.publications() == office.state.names_of(given.artifact) == []
    handout = office.hear(announce(2, follows=("app:*",)))
    assert handout.publications == (taken,)
    assert handout.peers == {} and handout.manifests == {}, "there is nothing to fetch"
    again = office.give(PublishAsked("app:1", artifact_id("app")))
    assert not is_withdrawn(again) and again.version > taken.version
    assert office.state.publications() == [again]


def test_a_withdrawal_refills_the_rate_limit_on_both_sides(office: Office) -> None:
    follower = announce(2, follows=("app:*",))
    published = office.give(PublishAsked("app:1", artifact_id("app")))
    for _ in range(1 + ANNOUNCE_BURST):
        seen = office.hear(msgspec.structs.replace(follower, seen=published.version)).seen
    office.give(WithdrawAsked(published))
    for _ in range(1 + ANNOUNCE_BURST):  # a node refills its bucket when a response has names
        seen = office.hear(msgspec.structs.replace(follower, seen=seen)).seen


def test_a_name_withdrawn_long_ago_is_only_sent_to_holders(office: Office) -> None:
    """A new node in an old fleet would read through all of it first."""
    taken = office.give(WithdrawAsked(office.give(PublishAsked("app:1", artifact_id("app")))))
    office.now_s += WITHDRAWAL_SENT_S + 1.0
    assert office.hear(announce(2, follows=("app:*",))).publications == ()
    held = holding("app", 4)
    assert office.hear(announce(3, held, follows=("app:*",))).publications == (taken,)


def test_an_older_record_does_not_restore_a_withdrawn_name(office: Office) -> None:
    given = office.give(PublishAsked("app:1", artifact_id("app")))
    office.give(WithdrawAsked(given))
    refused = office.do(RecordGiven(given))
    assert isinstance(refused, Refused) and refused.kind == "conflict"


def test_withdrawn_names_are_not_renewed(office: Office) -> None:
    given = office.give(PublishAsked("app:1", artifact_id("app")))
    office.give(WithdrawAsked(given))
    for signatory in (BOBS, Signatory((ALICE, BOB), YEAR_S)):
        present = office.state.publications()
        assert renewals(present, NOW_S + 2 * YEAR_S, signatory, signatory.signed_first) == []


def test_a_changed_withdrawal_is_not_accepted() -> None:
    present = BOBS.sign(publication("app", 5), NOW_S)
    taken = BOBS.sign_withdrawal(withdrawal_of(present, 5, NOW_S))
    trust = Trust([Anchor(BOB.public)])
    assert trust.admits(taken)
    assert trust.expiry(taken, 1000.0) is not None, "whatever a clock says"
    forged = msgspec.structs.replace(taken, expires_s=0.0)
    assert not trust.admits(forged)


# --- clocks --------------------------------------------------------------------------------------


def sign_elsewhere(office: Office, reference: str, now_s: float) -> Publication:
    """What `push --sign-with` does, as Alice."""
    present = office.state.publication(reference)
    draft = office.give(PublishAsked(reference, artifact_id("new"), draft=True))
    alices = Signatory((ALICE,), YEAR_S)
    version = version_to_sign(draft, present, alices, now_s)
    return alices.sign(msgspec.structs.replace(draft, version=version, published_s=now_s), now_s)


@pytest.mark.parametrize("ahead_s", [3 * DAY_S, 100 * YEAR_S])
@pytest.mark.parametrize("reference", ["app:1", "other:1"])
def test_after_one_push_with_a_clock_ahead_names_can_be_signed_elsewhere(
    office: Office, ahead_s: float, reference: str
) -> None:
    office.now_s = NOW_S + ahead_s
    early = office.give(PublishAsked("app:1", artifact_id("app")))
    office.now_s = NOW_S
    for _ in range(3):
        record = sign_elsewhere(office, reference, NOW_S)
        assert record.version > early.version
        assert office.do(RecordGiven(record)) == record


def test_versions_continue_after_those_of_a_clock_that_is_ahead(office: Office) -> None:
    """A tracker that lost its state, or a second one."""
    above = int((NOW_S + 30 * DAY_S) * 1000)
    given = office.give(PublishAsked("app:1", artifact_id("app"), above=above))
    assert given.version == above + 1
    record = msgspec.structs.replace(given, reference="app:2", version=above + 9)
    assert isinstance(office.do(RecordGiven(record, above=above + 7)), Refused), "two ahead"
    assert office.do(RecordGiven(record, above=above + 8)) == record


def test_a_wrong_clock_is_reported() -> None:
    draft = publication("app", int((NOW_S + 3 * DAY_S) * 1000))
    with pytest.raises(ProtocolError, match=r"clocks .* differ by 72 hours"):
        version_to_sign(draft, None, BOBS, NOW_S)


def test_the_highest_possible_version_is_not_signed() -> None:
    last = int((CLOCK_MAX_S + AHEAD_MAX_S) * 1000)
    for version in (last + 1, 1 << 62):
        draft = msgspec.structs.replace(publication("app", version), published_s=NOW_S)
        with pytest.raises(ProtocolError, match="no clock"):
            version_to_sign(draft, None, BOBS, NOW_S)
    own = BOBS.sign(publication("app", last), NOW_S)
    draft = msgspec.structs.replace(publication("app", last + 1), published_s=NOW_S)
    assert version_to_sign(draft, own, BOBS, NOW_S) == last + 1, "an own one can be exceeded"
    names = NameIndex()
    assert newest_version(names) == 0
    names.put(publication("app", 7))
    names.put(publication("app", 1 << 62, tag="v2"))
    assert newest_version(names) == 7


# --- renewals ------------------------------------------------------------------------------------


ALICES = Signatory((ALICE,), YEAR_S)


def names(*signed: tuple[str, Signatory, float], apart: int = 1) -> list[Publication]:
    """Names of a file `app.tar`, each signed so many years ago, with versions this far apart."""
    return [
        signatory.sign(
            msgspec.structs.replace(publication("app", number * apart, tag=tag), name="app.tar"),
            NOW_S - years * YEAR_S,
        )
        for number, (tag, signatory, years) in enumerate(signed, 1)
    ]


def rounds(given: list[Publication]) -> list[list[str]]:
    """The tags that each call renews. The order of all names holds after each single record."""
    known, found = {name.reference: name for name in given}, []
    while due := renewals(list(known.values()), NOW_S, BOBS, BOBS.signed_first):
        found.append([name.reference.partition(":")[2] for name in due])
        for name in due:
            record = known[name.reference] = renewed(name, NOW_S, BOBS)
            assert is_renewal(record, name) or name.expires_s == record.expires_s
            versions = [record.version for record in known.values()]
            assert versions == sorted(set(versions))
    return found


def test_a_renewed_name_keeps_its_place_among_the_others() -> None:
    signed = (("1.0", BOBS, 0.6), ("1.1", ALICES, 0.6), ("1.2", BOBS, 0.6), ("1.3", BOBS, 0.4))
    assert rounds(names(*signed, apart=1000)) == [["1.2", "1.0"]]


def test_a_renewed_name_does_not_replace_a_later_one() -> None:
    """The newest goes ahead, as the others would reach its version on a node that lacks it."""
    given = names(("1.0", BOBS, 0.1), ("1.1", BOBS, 0.6), ("1.2", BOBS, 0.1), ("1.3", BOBS, 0.0))
    assert rounds(given) == [["1.3"], ["1.2", "1.1"]]
    assert rounds(names(("1.0", BOBS, 1.1), ("1.1", BOBS, 1.1))) == [["1.1", "1.0"]], "expired"


def test_a_renewed_name_does_not_replace_a_later_one_of_others() -> None:
    assert rounds(names(("1.0", BOBS, 0.6), ("1.1", ALICES, 0.6), ("1.2", BOBS, 0.6))) == [["1.2"]]


def test_a_name_that_was_only_countersigned_is_not_renewed() -> None:
    assert rounds([BOBS.countersign(name) for name in names(("1.0", ALICES, 0.6))]) == []
