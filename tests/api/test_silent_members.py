"""Machines that only gossip knows are asked one by one, while a command waits."""

import asyncio
from types import SimpleNamespace

from strew.api.client.connection import ANSWER_WITHIN_S
from strew.api.client.snapshots import with_snapshots
from strew.api.formats.values import NodeSnapshot
from strew.protocol.releases import Deployment
from tests.client.scripted import NEVER, Machine, SkippingSelector, VirtualLoop


def rounds(delays_s, count):
    """For each round, how many machines have answered and how long it took."""
    nodes = [Machine(number).report() for number in range(len(delays_s))]
    clock, silent_s = SkippingSelector(), {}

    async def answer(address):
        await asyncio.sleep(delays_s[int(address.host.rpartition(".")[2])])
        return NodeSnapshot(id="", deployment=Deployment())

    clients = SimpleNamespace(at=lambda address: SimpleNamespace(node=lambda: answer(address)))
    with asyncio.Runner(loop_factory=lambda: VirtualLoop(clock)) as runner:
        for _ in range(count):
            began_s = clock.now_s
            answers = runner.run(with_snapshots(nodes, clients, silent_s))
            assert len(answers) == len(nodes)
            yield sum(node.deployment is not None for node, _ in answers), clock.now_s - began_s


def test_silent_machines_neither_outlast_the_command_nor_hide_the_others():
    answered, took_s = zip(*rounds([NEVER] * 300 + [0.01] * 50, 6), strict=True)
    assert max(took_s) < ANSWER_WITHIN_S
    assert answered[-3:] == (50, 50, 50)


def test_a_large_fleet_with_a_few_silent_machines_is_asked_completely():
    [(answered, _)] = rounds(([0.12] * 99 + [NEVER]) * 20, 1)
    assert answered == 1980
