"""Notices, invitations, named peers and unlisted swarms, at one node."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId, artifact_id_of
from strew.discovery.announce.announcer import SendAnnounce
from strew.node import PeersNamed, SourceNamed
from strew.node.discovery import EARLY_JOINS_MAX
from strew.node.invitations import ANSWER_S, DECLINED_S, PER_LINK_MAX, PER_LINK_PER_S
from strew.node.participation import STARVED_AFTER_S
from strew.protocol.messages import (
    NOTICE_BYTES_MAX,
    Action,
    BecameOrigin,
    Closed,
    Declined,
    DialFailed,
    Invited,
    Join,
    Leave,
    MessageReceived,
    NoticeChanged,
    Send,
    StateChanged,
    swarm_key_of,
)
from strew.protocol.streams import (
    Subscribe,
)
from tests.node.play import (
    CHUNKS,
    FILE,
    HIGHER,
    KEY,
    LOWER,
    Play,
    dialled,
    of_type,
    peer,
    planned,
    receivers,
)

NOTICE = b"signed"
SOURCE = ("10.0.0.1", 7301)
"""The address of `LOWER`."""


def linked(**settings: Any) -> Play:
    play = Play(**settings)
    play.links(LOWER)
    play.links(HIGHER)
    return play


def joins_of(actions: list[Action]) -> dict[str, Join]:
    return {a.peer: a.message for a in of_type(Send, actions) if isinstance(a.message, Join)}


def invitation(artifact: ArtifactId) -> MessageReceived:
    join = Join(swarm_key_of(artifact), artifact, Bitfield(1).to_wire(), 1, listed=False)
    return MessageReceived(LOWER, join)


# --- invitations ----------------------------------------------------------------------------------


def test_peers_that_invite_wait_for_the_agent_and_are_neighbours_when_it_opens() -> None:
    play = linked()
    assert play.joins(LOWER, notice=NOTICE) == [Invited(FILE, SOURCE, NOTICE)]
    assert play.joins(HIGHER, notice=NOTICE) == []
    joins = joins_of(play.opens(notice=NOTICE))
    assert [join.notice for join in joins.values()] == [NOTICE] * 2
    assert play.neighbours == {LOWER, HIGHER}
    assert not receivers(play.wait(ANSWER_S + 1), Leave)


def test_a_declined_invitation_is_answered_and_not_repeated_for_a_while() -> None:
    play = linked()
    play.joins(LOWER, notice=NOTICE)
    assert play.do(Declined(FILE)) == [Send(LOWER, Leave(KEY))]
    assert play.joins(HIGHER, notice=NOTICE) == [Send(HIGHER, Leave(KEY))]
    play.wait(DECLINED_S + 1)
    assert of_type(Invited, play.joins(HIGHER, notice=NOTICE))


def test_an_invitation_without_an_answer_ends() -> None:
    play = linked()
    play.joins(LOWER, listed=False)
    assert not receivers(play.wait(ANSWER_S - 1), Leave)
    assert receivers(play.wait(2), Leave) == [LOWER]


def test_a_forged_notice_does_not_keep_the_real_one_out() -> None:
    play = linked()
    play.joins(HIGHER, notice=b"forged")
    play.joins(LOWER, notice=NOTICE)
    actions = play.do(Declined(FILE))
    assert receivers(actions, Leave) == [HIGHER]
    assert of_type(Invited, actions) == [Invited(FILE, SOURCE, NOTICE)]


@pytest.mark.parametrize(
    "wrong",
    [{"notice": bytes(NOTICE_BYTES_MAX + 1)}, {"artifact": "../x"}, {"swarm": KEY + 1}],
)
def test_a_malformed_invitation_is_refused(wrong: dict[str, Any]) -> None:
    join = msgspec.structs.replace(invitation(FILE).message, **wrong)
    assert linked().do(MessageReceived(LOWER, join)) == [Send(LOWER, Leave(join.swarm))]


@pytest.mark.parametrize(
    ("declines", "limit"), [(False, EARLY_JOINS_MAX + PER_LINK_MAX), (True, PER_LINK_PER_S)]
)
def test_invitations_of_one_peer_are_limited(declines: bool, limit: int) -> None:
    play, count = linked(), 0
    for number in range(300):
        artifact = artifact_id_of(b"%d" % number)
        count += len(of_type(Invited, play.do(invitation(artifact))))
        if declines:
            play.do(Declined(artifact))
    assert count == limit


# --- notices --------------------------------------------------------------------------------------


@pytest.mark.parametrize("origin", [False, True])
def test_only_the_origin_is_reported_as_done_before_the_name_comes(origin: bool) -> None:
    play = Play()
    play.opens(CHUNKS, notice=NOTICE, origin=origin)
    holding = play.node.participations[KEY].holding()
    assert (holding.state == "seeding", holding.have_chunks == CHUNKS) == (origin, origin)
    play.do(NoticeChanged(FILE))
    assert play.node.participations[KEY].holding().complete


def test_a_notice_that_is_set_later_reaches_peers_that_had_refused() -> None:
    play = linked()
    play.opens(CHUNKS, origin=True)
    play.do(PeersNamed(FILE, (peer(1),)))
    play.wait(0.5)
    play.do(MessageReceived(LOWER, Leave(KEY)))
    assert joins_of(play.do(NoticeChanged(FILE, NOTICE, "app:v1")))[LOWER].notice == NOTICE


@pytest.mark.parametrize("notice", [b"", NOTICE])
def test_chunks_that_are_still_to_enter_the_fleet_are_no_reason_to_report(notice: bytes) -> None:
    play = linked()
    play.opens(notice=notice)
    play.joins(LOWER)
    play.wait(STARVED_AFTER_S + 2)
    assert bool(play.node.participations[KEY].reason) == (not notice)


# --- a filling origin -----------------------------------------------------------------------------


def test_an_origin_dials_named_peers_at_once_and_plans_without_its_source() -> None:
    play = Play()
    assert dialled(play.opens(origin=True, sources=(SOURCE,), notice=NOTICE)) == [SOURCE[0]]
    named = PeersNamed(FILE, (peer(1), peer(2), peer(3, complete=True), peer(9)))
    assert sorted(dialled(play.do(named))) == ["10.0.0.2", "10.0.0.3", "10.0.0.9"]
    to_source = joins_of(play.links(LOWER))[LOWER]
    assert (to_source.origin, to_source.fit, to_source.notice) == (False, False, b"")
    assert set(receivers(play.joins(LOWER, CHUNKS), Subscribe)) == {LOWER}
    play.links(HIGHER)
    assert planned(play.joins(HIGHER) + play.wait(0.2)) == {peer(2).id, HIGHER}


def test_a_neighbour_becomes_a_source_when_it_is_named() -> None:
    play = linked()
    play.opens(origin=True)
    assert not receivers(play.joins(LOWER, CHUNKS), Subscribe)
    assert set(receivers(play.do(SourceNamed(FILE, SOURCE)), Subscribe)) == {LOWER}


def test_a_source_is_dialled_however_often_that_fails() -> None:
    play = Play()
    play.opens(origin=True, sources=(SOURCE,))
    play.links(HIGHER)
    play.joins(HIGHER)
    for _ in range(8):
        play.do(DialFailed(*SOURCE, "refused"))
        assert dialled(play.wait(10.0)) == [SOURCE[0]]


def test_an_upload_that_becomes_the_origin_joins_its_source_only_once() -> None:
    play = linked()
    play.opens(sources=(SOURCE,), only_sources=True, traffic={"sent_bytes": 5})
    play.joins(LOWER, CHUNKS)
    actions = play.do(BecameOrigin(FILE)) + play.do(PeersNamed(FILE, (peer(9),))) + play.wait(0.5)
    assert {name: join.origin for name, join in joins_of(actions).items()} == {HIGHER: True}
    assert play.node.participations[KEY].holding().sent_bytes == 5


# --- unlisted swarms ------------------------------------------------------------------------------


def test_an_unlisted_swarm_is_joined_with_named_peers_only() -> None:
    play = linked()
    assert play.opens(listed=False) == []
    joins = joins_of(play.do(PeersNamed(FILE, (peer(1),))))
    assert {name: join.listed for name, join in joins.items()} == {LOWER: False}
    assert not joins_of(play.links(peer(2).id))


def test_an_unlisted_swarm_is_in_no_announce_and_causes_none() -> None:
    play = Play()
    play.handed()
    assert play.opens(listed=False, origin=True) == []
    assert play.do(StateChanged(FILE, "paused", "disk is full", 0, CHUNKS)) == []
    announces = [action.announce for action in of_type(SendAnnounce, play.wait(15.0))]
    assert [(announce.holdings, announce.wants) for announce in announces] == [((), ())]
    assert play.do(Closed(FILE)) == []
