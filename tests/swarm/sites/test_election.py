"""The rules by which one machine claims, follows and replaces the gateway of its site."""

import random

import pytest

from strew.content.bitfield import Bitfield
from strew.protocol.gateways import Enrol, Gateway
from strew.protocol.messages import PlanMember
from strew.swarm.sites.election import (
    BEAT_S,
    ENROL_EVERY_S,
    ENROL_MAX,
    ENROL_TRIES,
    LISTEN_S,
    SILENT_S,
    SPREAD_S,
    STARVED_BYTES_PER_S,
    STARVED_CHUNKS,
    STARVED_S,
    TERM_MAX,
    Election,
)
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import UploadSlots
from strew.swarm.state.state import SwarmState
from tests.swarm.board import CHUNK_BYTES, KEY, member

STEP_S = 0.01


class Machine:
    """The election of `m`, with the neighbours `a` and `b` in its site and `x` in another."""

    def __init__(self, near="ab", *, publishes=False, seed=1):
        self.now, self.elected, self.enrolled = 100.0, [], []
        self.state = SwarmState(
            *(KEY, "m", "rack", [CHUNK_BYTES] * 10, Bitfield(10), UploadSlots(3)),
            *(random.Random(seed), publishes),
        )
        self.election = Election(
            self.state, self._on_elected, lambda members, now: self.enrolled.extend(members)
        )
        for name in near:
            self.state.add_neighbour(self.neighbour(name))
        self.state.far["x"] = self.neighbour("x", is_far=True)

    def _on_elected(self, gateway, now):
        self.elected.append(gateway)
        self.state.origin = self.state.publishes or gateway == "m"

    def neighbour(self, name, *, is_far=False, fit=True):
        address = {"host": "10.0.0.1", "port": 7301, "is_far": is_far}
        return Neighbour(name, Bitfield(10), "rack", not is_far, False, fit, self.now, **address)

    def sent(self):
        """The messages since the last call, by receiver."""
        actions = self.state.take_actions()
        sent = {action.peer: action.message for action in actions}
        assert len(sent) == len(actions)
        return sent

    def hears(self, name, claim):
        self.election.on_claim(self.state.neighbours[name], claim, self.now)
        return self.sent()

    def seconds_until_it_sends(self, within_s=10.0, *, is_needed=True, knows_origin=False):
        """None if it sends nothing in that time."""
        for step in range(round(within_s / STEP_S)):
            self.election.step(self.now, is_needed=is_needed, knows_origin=knows_origin)
            if self.state.actions:
                return step * STEP_S
            self.now += STEP_S
        return None


def claim_of(node, term=1, beat=0, *, is_origin=False):
    return Gateway(KEY, term, is_origin, node, beat)


def gateway():
    machine = Machine()
    machine.seconds_until_it_sends()
    assert machine.sent() == dict.fromkeys("abx", claim_of("m"))
    return machine


# --- claims --------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(10))
def test_the_highest_claim_holds_in_any_order_and_each_is_passed_on_once(seed):
    rng, machine, best = random.Random(seed), Machine(), (0, False, "", 0)
    for step in range(200):
        term, sender = 1 + step // 20 + rng.randrange(2), rng.choice("ab")
        rank = (term, rng.random() < 0.2, rng.choice("fgh"), rng.randrange(4))
        claim, elected = claim_of(rank[2], term, rank[3], is_origin=rank[1]), len(machine.elected)
        is_better = rank > best
        is_new = is_better and (rank[0], rank[2]) != (best[0], best[2])
        receivers = {"a", "b"} - {sender} | ({"x"} if is_new else set()) if is_better else ()
        assert machine.hears(sender, claim) == dict.fromkeys(receivers, claim)
        assert machine.elected[elected:] == [claim.node] * is_new
        if is_better:
            best = rank
            assert (machine.election.gateway, machine.election.towards.id) == (claim, sender)


def test_machines_wait_for_different_times_before_they_claim():
    waits = [Machine(seed=seed).seconds_until_it_sends() for seed in range(20)]
    assert LISTEN_S <= min(waits) < max(waits) - SPREAD_S / 2
    assert max(waits) <= LISTEN_S + SPREAD_S + STEP_S


def test_a_machine_that_is_alone_in_its_site_only_listens():
    assert LISTEN_S <= Machine(near="").seconds_until_it_sends() <= LISTEN_S + STEP_S


def test_the_wait_begins_again_when_the_site_has_needed_nothing():
    machine = Machine()
    assert machine.seconds_until_it_sends(LISTEN_S) is None
    assert machine.seconds_until_it_sends(is_needed=False) is None
    assert machine.seconds_until_it_sends() >= LISTEN_S


def test_an_origin_in_the_site_gets_as_much_time_as_a_gateway():
    assert Machine().seconds_until_it_sends(knows_origin=True) > SILENT_S


@pytest.mark.parametrize("sign", ["heartbeat", "near chunk", "far chunk", "own pause"])
def test_a_gateway_is_replaced_when_it_has_given_no_sign_of_life(sign):
    machine = Machine()
    machine.hears("a", claim_of("g", 4))
    assert machine.seconds_until_it_sends(2.0) is None
    if sign == "heartbeat":
        machine.hears("a", claim_of("g", 4, 1))
    elif sign == "own pause":
        machine.election.shift_times(2.0)
    else:
        machine.election.on_stored(machine.now, from_far=sign == "far chunk")
    left_s = SILENT_S - 2.0 if sign == "far chunk" else SILENT_S
    assert left_s < machine.seconds_until_it_sends() < left_s + 0.3
    assert machine.sent() == dict.fromkeys("abx", claim_of("m", 5))


def test_claims_become_rare_in_a_site_whose_origin_always_seems_silent():
    machine, waits_s = Machine(), []
    for term in range(1, 11, 2):
        machine.hears("a", claim_of("o", term, is_origin=True))
        waits_s.append(int(machine.seconds_until_it_sends(60.0)))
        machine.sent()
    assert waits_s == [3, 6, 24, 48, 48]


def test_the_successor_of_a_gateway_that_has_left_has_a_higher_term():
    machine = Machine()
    machine.hears("a", claim_of("a", 4))
    assert machine.seconds_until_it_sends(1.0) is None
    machine.election.on_left(machine.state.neighbours["b"], machine.now)
    assert machine.elected == ["a"]
    machine.election.on_left(machine.state.neighbours["a"], machine.now)
    assert machine.elected == ["a", ""] and machine.election.towards is None
    assert not machine.hears("b", claim_of("a", 4))
    assert LISTEN_S <= machine.seconds_until_it_sends() < 0.3
    assert machine.sent()["b"] == claim_of("m", 5)


def test_the_claim_of_an_earlier_run_is_not_followed_but_outbid():
    machine = Machine()
    assert not machine.hears("a", claim_of("m", 6)) and not machine.elected
    machine.seconds_until_it_sends()
    assert machine.sent()["a"] == claim_of("m", 7)
    assert machine.hears("a", claim_of("m", 9))["a"] == claim_of("m", 10)


def test_the_highest_term_is_the_last_that_is_followed():
    machine = Machine()
    assert not machine.hears("a", claim_of("g", TERM_MAX + 1))
    assert machine.hears("a", claim_of("g", TERM_MAX))


def test_an_origin_claims_once_and_only_gives_way_to_another_origin():
    machine = Machine(publishes=True)
    assert machine.seconds_until_it_sends() is None
    for expected in (dict.fromkeys("abx", claim_of("m", is_origin=True)), {}):
        machine.election.announce_origin(machine.now)
        assert machine.sent() == expected
    assert machine.hears("a", claim_of("g", 2))["a"] == claim_of("m", 3, is_origin=True)
    machine.hears("a", claim_of("o", 4, is_origin=True))
    assert machine.election.gateway.node == "o"


@pytest.mark.parametrize("publishes", [False, True])
@pytest.mark.parametrize("is_far", [False, True])
@pytest.mark.parametrize("fit", [False, True])
def test_an_origin_claims_when_it_meets_another_site(publishes, is_far, fit):
    machine = Machine(publishes=publishes)
    machine.election.on_joined(machine.neighbour("n", is_far=is_far, fit=fit), machine.now)
    assert machine.elected == ["m"] * (publishes and is_far and fit)


def test_a_new_neighbour_is_told_the_gateway():
    machine = gateway()
    machine.election.on_joined(machine.neighbour("n"), machine.now)
    assert machine.sent() == {"n": claim_of("m")}


def test_a_slow_gateway_is_replaced_once_and_an_origin_never():
    machine = Machine()
    for term, is_origin, expected in ((1, True, "g"), (3, False, "m"), (5, False, "g")):
        machine.hears("a", claim_of("g", term, is_origin=is_origin))
        machine.election.replace_slow(machine.now)
        assert machine.election.gateway.node == expected
        machine.sent()


# --- heartbeats ----------------------------------------------------------------------------------


def test_a_gateway_that_waits_for_chunks_is_not_replaced():
    ours, theirs = gateway(), Machine()
    ours.state.imports.request(ours.state.far["x"], 0, ours.now)
    for _ in range(10):
        waited_s = ours.seconds_until_it_sends()
        assert waited_s == pytest.approx(BEAT_S, abs=2 * STEP_S)
        sent = ours.sent()
        assert set(sent) == {"a", "b"}
        theirs.hears("a", claim_of("g", sent["a"].term, sent["a"].beat))
        assert theirs.seconds_until_it_sends(waited_s) is None
    assert (ours.elected, theirs.elected) == (["m"], ["g"])


def test_a_gateway_sends_no_heartbeat_while_it_stores_chunks_or_has_requested_none():
    machine = gateway()
    assert machine.seconds_until_it_sends() is None
    machine.state.imports.request(machine.state.far["x"], 0, machine.now)
    for _ in range(5):
        machine.election.on_stored(machine.now, from_far=True)
        assert machine.seconds_until_it_sends(0.9 * BEAT_S) is None


def test_a_machine_is_starved_only_if_its_site_brings_it_nothing_that_others_have():
    machine = Machine()
    limit_s = STARVED_S + STARVED_CHUNKS * CHUNK_BYTES / STARVED_BYTES_PER_S
    assert not machine.election.is_starved(1e9)
    machine.election.step(100.0, is_needed=True, knows_origin=True)
    for since_s in (100.0, 120.0):
        assert not machine.election.is_starved(since_s + limit_s - 0.1)
        assert machine.election.is_starved(since_s + limit_s + 0.1)
        machine.election.on_stored(120.0, from_far=False)


# --- enrolment -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("node", "wants_place", "tries"), [("g", True, ENROL_TRIES), ("g", False, 0), ("b", True, 0)]
)
def test_a_machine_enrols_a_few_times_with_each_gateway_that_is_no_neighbour(
    node, wants_place, tries
):
    machine = Machine()
    for term in (1, 2):
        machine.hears("a", claim_of(node, term))
        steps = []
        for step in range(20):
            machine.election.enrol(machine.now, wants_place=wants_place)
            machine.now += ENROL_EVERY_S / 2
            if sent := machine.sent():
                assert sent == {"a": Enrol(KEY, [(PlanMember("m", "", 0), "rack")])}
                steps.append(step)
        assert steps == list(range(0, 2 * tries, 2))


def test_enrolments_go_to_the_gateway_itself_and_fit_into_one_message():
    machine = Machine()
    machine.hears("a", claim_of("b"))
    many = Enrol(KEY, [(member(str(number)), "") for number in range(ENROL_MAX // 2 + 1)])
    for _ in range(3):
        machine.election.on_enrol(machine.state.neighbours["a"], many, machine.now)
    assert machine.election.is_busy and not machine.enrolled
    machine.election.enrol(machine.now, wants_place=False)
    assert len(machine.sent()["b"].members) == ENROL_MAX - 1 and not machine.election.is_busy


def test_a_gateway_takes_a_limited_number_of_machines_and_only_those_with_an_address():
    machine = gateway()
    named = [PlanMember("a", "", 0), PlanMember("c", "", 0), *[member("d")] * ENROL_MAX]
    message = Enrol(KEY, [(one, "") for one in named])
    machine.election.on_enrol(machine.state.neighbours["a"], message, machine.now)
    assert [one for one, _ in machine.enrolled] == [member("a"), *[member("d")] * (ENROL_MAX - 2)]
