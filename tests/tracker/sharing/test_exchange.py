"""Which messages of another tracker count, and what a tracker makes of their rows."""

import random
from dataclasses import replace

import pytest

from strew import clocks
from strew.protocol.releases import Deployment
from strew.tracker.service import Tracker
from strew.tracker.sharing.messages import Absence, Rows
from strew.tracker.sharing.shared_nodes import shared_node
from strew.tracker.state.state import MemoryState
from strew.tracker.view.known_follower import KnownFollower
from tests.discovery.announce.makers import peer_id, record
from tests.tracker.served import tracker_keyring

NODE, SENDER = peer_id(1), peer_id(8)
NOW_S, THEIR_NOW_S = 5000.0, 1000.0


class Receiver(Tracker):
    def __init__(self):
        super().__init__(MemoryState(), tracker_keyring(), lambda: NOW_S, random.Random(1))
        self.adopt(peer_id(9))
        self.exchange.may_be_tracker = {SENDER: True}.get
        self.session, self.number = "", 0
        self.session = self.gets()

    def gets(self, *nodes, delay_s=0.0, **fields):
        self.number += 1
        usual = {"sender": SENDER, "run": "a", "number": self.number, "session": self.session}
        times = {"date_s": THEIR_NOW_S, "steady_s": clocks.monotonic_s() - delay_s}
        return self.exchange.receive(
            Rows(port=7300, nodes=nodes, **usual | times | fields), "10.0.0.8"
        )


def row(age_s=0.0, host="10.0.0.1", layout="flat"):
    announced = record(1, follows=("app:*",), heard_s=THEIR_NOW_S - age_s)
    return shared_node(replace(announced, deployment=Deployment(layout=layout)), host)


def absence(age_s, *, said_goodbye=False, layout="releases"):
    last = KnownFollower("10.0.0.1", 7301, ("app:*",), heard_s=THEIR_NOW_S - age_s)
    return (Absence(NODE, last.reporting(Deployment(layout=layout), last.heard_s), said_goodbye),)


@pytest.fixture
def tracker(monkeypatch):
    monkeypatch.setattr(clocks, "monotonic_s", lambda: 100.0)
    return Receiver()


def test_a_row_has_its_age_whatever_the_clocks_and_the_delay(tracker):
    tracker.gets(row(age_s=7.0, host="127.0.0.1"), delay_s=10.0)
    (node,) = tracker.fleet.nodes()
    assert (node.heard_s, node.host) == (17.0, "10.0.0.8")


@pytest.mark.parametrize(
    "wrong", [{"sender": peer_id(7)}, {"session": ""}, {"run": "b"}, {"number": 1}]
)
def test_a_stranger_and_an_outdated_message_change_no_row(tracker, wrong):
    tracker.gets()
    tracker.gets(row(), **wrong)
    assert not list(tracker.fleet.nodes())


def test_a_member_that_has_sent_rows_before_the_lock_is_not_believed_after_it(tracker):
    tracker.exchange.may_be_tracker = lambda _: False
    assert tracker.gets(row()) == "" and not list(tracker.fleet.nodes())


def test_the_rows_of_a_restarted_tracker_end_unless_they_come_again(tracker):
    tracker.gets(row())
    session = tracker.gets(run="b")
    assert not tracker.state.node(NODE).is_elsewhere
    tracker.gets(row(), run="b", session=session)
    assert tracker.state.node(NODE).is_elsewhere


def test_the_last_report_of_an_absent_machine_outlasts_older_ones(tracker):
    tracker.gets(absent=absence(10.0))
    tracker.gets(absent=absence(20.0, layout="flat"))
    tracker.gets(row(age_s=30.0))
    assert [(n.deployment.layout, n.away_s) for n in tracker.fleet.away()] == [("releases", 10.0)]
    tracker.gets(row(age_s=5.0))
    assert not tracker.fleet.away()


@pytest.mark.parametrize("is_ephemeral", [False, True])
@pytest.mark.parametrize("said_goodbye", [False, True])
def test_only_the_goodbye_of_an_ephemeral_machine_retires_it(tracker, is_ephemeral, said_goodbye):
    tracker.followers.set_ephemeral({NODE} if is_ephemeral else ())
    tracker.gets(row(age_s=5.0))
    tracker.gets(absent=absence(1.0, said_goodbye=said_goodbye))
    departures = tracker.fleet.departures()
    assert (NODE in departures.retired) == (said_goodbye and is_ephemeral)
    assert (NODE in departures.stopped) == (said_goodbye and not is_ephemeral)
    assert bool(tracker.fleet.away()) != is_ephemeral
