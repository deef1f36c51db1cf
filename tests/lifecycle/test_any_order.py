"""An artifact's state machine keeps its rules whatever the order of events."""

import random

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from strew.lifecycle import messages as m
from strew.lifecycle.holds import WISHES, HoldKind, Inside
from strew.lifecycle.life import IDLE_S
from strew.lifecycle.states import TRANSITIONS, LifeState
from tests.lifecycle.world import DELETIONS, FULL, OTHER, PASSING, PUBLISHER, REFUSED, World

pytestmark = pytest.mark.slow

NOTICE = object()

HOLDS = [
    (HoldKind.NAME, "folder", {}),
    (HoldKind.NAME, "other folder", {"has_manifest": True}),
    (HoldKind.NAME, "folder", {"converts": True}),
    (HoldKind.PATH, "path", {"sources": (OTHER,), "only_sources": True}),
    (HoldKind.UPLOAD, Inside.STORE, {"sources": (PUBLISHER,), "only_sources": True}),
    (HoldKind.UPLOAD, Inside.STORE, {"sources": (OTHER,), "only_sources": True}),
    (HoldKind.REPAIR, Inside.STORE, {}),
    (HoldKind.REQUEST, Inside.STORE, {"sources": (OTHER,), "only_sources": True}),
    (HoldKind.READING, Inside.STORE, {"has_manifest": True, "converts": True}),
    (HoldKind.READING, Inside.CACHE, {"has_manifest": True}),
    (HoldKind.CACHE, Inside.CACHE, {"has_manifest": True}),
    (HoldKind.NOTICE, "folder", {"notice": NOTICE}),
    (HoldKind.NOTICE, "folder", {"notice": NOTICE, "sources": (PUBLISHER,), "only_sources": True}),
    (HoldKind.PUSH, Inside.STORE, {}),
    (HoldKind.PROGRAM, Inside.STORE, {}),
    (HoldKind.CONVERSION, Inside.STORE, {}),
]


class AnyOrder(RuleBasedStateMachine):
    @initialize(is_provisional=st.sampled_from([False, False, False, True]))
    def begin(self, is_provisional):
        self.world, self.listed_s = World(is_provisional=is_provisional), 0.5

    @rule(hold=st.sampled_from(HOLDS))
    def take(self, hold):
        kind, place, fields = hold
        others = self.world.wishes
        self.world.take(kind, place, **fields)
        assert not set(others) & set(self.world.ended), "a second wish never cancels the first"

    @precondition(lambda self: self.world.holds)
    @rule(number=st.integers(0, 7))
    def release(self, number):
        self.world.release(self.world.holds[number % len(self.world.holds)])

    @rule(kinds=st.sampled_from([(HoldKind.NOTICE,), (HoldKind.CACHE, HoldKind.PROGRAM), WISHES]))
    def revoke(self, kinds):
        self.world.revoke(kinds)

    @precondition(lambda self: self.world.work)
    @rule(count=st.integers(1, 3))
    def succeed(self, count):
        for _ in range(count):
            if self.world.work is not None:
                self.world.end_work()
                self.check()

    @precondition(lambda self: self.world.work)
    @rule(failure=st.sampled_from([PASSING, FULL, REFUSED]))
    def fail(self, failure):
        self.world.end_work(failure)

    @precondition(lambda self: self.world.lacks_chunks)
    @rule(failure=st.sampled_from([None, None, None, PASSING, FULL]))
    def receive(self, failure):
        if failure is None:
            self.world.fill()
        else:
            self.world.tell(m.WriteFailed(failure.error))

    @precondition(lambda self: self.world.life.deadline() is not None)
    @rule(seconds=st.sampled_from([0.0, IDLE_S + 1]), linked=st.sampled_from([(), (PUBLISHER,)]))
    def wait(self, seconds, linked):
        self.world.wait(seconds, linked)

    @rule(notice=st.sampled_from([NOTICE, None]))
    def give_notice(self, notice):
        self.world.tell(m.NoticeGiven(notice))

    @precondition(lambda self: not self.world.is_provisional)
    @rule(origin=st.booleans())
    def find(self, origin):
        if not isinstance(self.world.work, DELETIONS):  # whoever finds a copy has secured it
            self.world.find(origin=origin)

    @precondition(lambda self: self.world.complete)
    @rule()
    def lose(self):
        if self.world.work is None and not self.world.wishes:
            self.world.lose()

    @rule()
    def list_the_store(self):
        self.listed_s = self.world.now + 0.0005

    @rule(standing=st.sampled_from([(), (), (HoldKind.NAME,), (HoldKind.PEER,)]))
    def delete(self, standing):
        self.world.delete(self.listed_s, standing)

    @rule()
    def miss_it_in_an_old_listing(self):
        if self.listed_s <= self.world.changed_s:
            self.world.tell(m.CopyLost(self.listed_s))

    @rule()
    def abandon(self):
        self.world.tell(m.Abandoned())

    @invariant()
    def check(self):
        world = self.world
        assert set(world.holds) == world.life.holds
        assert world.swarm == world.life.swarm
        self.check_that_a_complete_artifact_is_served()
        self.check_that_every_wait_can_end()
        if isinstance(world.work, m.Finish) and not world.is_cancelled:
            assert world.may_finish

    def check_that_a_complete_artifact_is_served(self):
        world, swarm = self.world, self.world.swarm
        is_deleted = world.work == m.Delete(only_incomplete=False)
        if world.complete in (None, Inside.CACHE) or is_deleted:
            return
        assert swarm is not None and swarm.listed and swarm.chunks is m.Chunks.ALL

    def check_that_every_wait_can_end(self):
        world, swarm = self.world, self.world.swarm
        if world.work is not None or not world.wishes:
            return
        if world.life.state is not LifeState.FILLING:
            is_read = any(wish.kind in (HoldKind.PATH, HoldKind.READING) for wish in world.wishes)
            assert world.life.deadline() is not None or (world.is_provisional and is_read)
            return
        assert world.lacks_chunks and world.complete is None
        for wish in world.wishes:
            assert not wish.converts or wish in world.converted, "it waits for chunks that it has"
            if wish.kind is not HoldKind.NOTICE:
                assert set(wish.sources) <= set(swarm.sources)
                assert wish.only_sources or not swarm.only_sources
                assert swarm.listed or wish.place is Inside.CACHE

    def teardown(self):
        """When nothing fails any more, every wish is fulfilled. Then nothing is left behind."""
        if not hasattr(self, "world"):
            return
        world, waiting = self.world, self.world.wishes
        world.settle_down()
        if not world.is_provisional:
            assert all(world.ended.get(wish) == "done" for wish in waiting if wish.rank)
        for hold in list(world.holds):
            world.release(hold)
        world.settle_down()
        assert world.delete()
        world.settle_down()
        assert world.life.is_over and world.swarm is None and not world.is_transfer_running


TestAnyOrder = AnyOrder.TestCase
TestAnyOrder.settings = settings(stateful_step_count=40)


@pytest.mark.guard("invariant 13")
def test_random_walks_keep_the_rules_and_take_every_transition(monkeypatch: pytest.MonkeyPatch):
    """Hypothesis finds short orders and shrinks them. Plain walks are far quicker, and go deep."""
    taken, enter = set(), type(World().life)._enter

    def record(life, state, *more):
        taken.add((life.state, state))
        enter(life, state, *more)

    monkeypatch.setattr("strew.lifecycle.life.Life._enter", record)
    for seed in range(500):
        walk(random.Random(seed))
    assert taken == {(state, after) for state, afters in TRANSITIONS.items() for after in afters}


def walk(rng):
    """Each walk has only a few kinds of hold, so that it gets far with them."""
    machine = AnyOrder.__new__(AnyOrder)
    machine.begin(rng.random() < 0.2)
    world, holds = machine.world, [HOLDS[0], *rng.sample(HOLDS, rng.randint(1, 5))]
    for _ in range(60):
        steps = [
            (2, machine.take, rng.choice(holds)),
            (2 * bool(world.holds), machine.release, rng.randrange(8)),
            (0.3, machine.revoke, rng.choice([(HoldKind.NOTICE,), WISHES])),
            (6 * bool(world.work), machine.succeed, 1),
            (bool(world.work), machine.fail, rng.choice([PASSING, FULL, REFUSED])),
            (4 * world.lacks_chunks, machine.receive, rng.choice([None, None, PASSING, FULL])),
            (world.life.deadline() is not None, machine.wait, rng.choice([0.0, IDLE_S + 1]), ()),
            (0.5, machine.give_notice, rng.choice([NOTICE, None])),
            (0.2 * (not world.is_provisional), machine.find, rng.random() < 0.5),
            (bool(world.complete), machine.lose),
            (1, machine.list_the_store),
            (1, machine.delete, rng.choice([(), (), (HoldKind.NAME,)])),
            (0.5, machine.miss_it_in_an_old_listing),
            (0.2, machine.abandon),
        ]
        _, step, *arguments = rng.choices(steps, [step[0] for step in steps])[0]
        step(*arguments)
        machine.check()
    machine.teardown()
