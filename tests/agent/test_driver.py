"""Events reach the node at once and in order; what can wait is decided once a turn."""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from strew.agent.driver import Driver
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.node.node import Node
from strew.protocol.messages import (
    Action,
    ChunkArriving,
    Discard,
    Event,
    Join,
    LinkUp,
    MessageReceived,
    Offer,
    Opened,
    PeerId,
    Role,
    Send,
    Tick,
    swarm_key_of,
)

FILE = ArtifactId("blake3:" + "1" * 64)
CHUNKS = 8


class RecordingNode(Node):
    """A node that records its events, and counts its decisions."""

    def __init__(self) -> None:
        super().__init__(PeerId("5" * 32), random.Random(1), asyncio.get_running_loop().time())
        self.events: list[type[Event]] = []
        self.decisions = 0

    def handle(self, event: Event, now: float) -> list[Action]:
        self.events.append(type(event))
        return super().handle(event, now)

    def decide(self, now: float) -> list[Action]:
        self.decisions += 1
        return super().decide(now)


class Recorder:
    """A driver whose actions are recorded."""

    def __init__(self) -> None:
        self.done: list[Action] = []
        self.after_action: Callable[[Any], None] = lambda action: None
        self.driver = Driver(asyncio.get_running_loop())

    def drive(self, node: Node) -> None:
        self.driver.drive(node, defaultdict(lambda: self.do))

    def do(self, action: Action) -> None:
        self.done.append(action)
        self.after_action(action)

    def connect(self, name: str) -> None:
        peer = PeerId(name * 32)
        self.driver.tell(LinkUp(peer, f"10.0.0.{name}", 7301, "", False))
        lacks_all = Bitfield(CHUNKS, 0).to_wire()
        self.driver.tell(MessageReceived(peer, Join(swarm_key_of(FILE), FILE, lacks_all, CHUNKS)))

    @property
    def offered(self) -> list[PeerId]:
        return [a.peer for a in self.done if type(a) is Send and type(a.message) is Offer]


def opened(have: int) -> Opened:
    return Opened(FILE, [1000] * CHUNKS, Bitfield(CHUNKS, (1 << have) - 1))


async def test_the_node_decides_once_for_the_events_of_one_turn() -> None:
    recorder, node = Recorder(), RecordingNode()
    recorder.drive(node)
    recorder.driver.tell(opened(CHUNKS))
    recorder.connect("1")
    recorder.connect("2")
    assert node.events == [Opened, LinkUp, MessageReceived, LinkUp, MessageReceived]
    assert (node.decisions, recorder.offered) == (0, [])
    await asyncio.sleep(0)
    assert (node.decisions, sorted(recorder.offered)) == (1, [PeerId("1" * 32), PeerId("2" * 32)])
    await asyncio.sleep(0)
    assert node.decisions == 1
    recorder.driver.stop()


async def test_events_wait_until_there_is_a_node() -> None:
    recorder, node = Recorder(), RecordingNode()
    recorder.connect("1")
    recorder.drive(node)
    recorder.driver.tell(opened(CHUNKS))
    assert node.events == [LinkUp, MessageReceived, Opened]
    recorder.driver.stop()


async def test_an_event_that_an_action_causes_waits_for_the_other_actions() -> None:
    recorder, node = Recorder(), RecordingNode()
    recorder.drive(node)
    ticks_at_call: list[int] = []

    def tell_once(action: Action) -> None:
        if not ticks_at_call:
            recorder.driver.tell(Tick())
            ticks_at_call.append(node.events.count(Tick))

    recorder.after_action = tell_once
    recorder.driver.tell(opened(CHUNKS))
    recorder.connect("1")
    assert (ticks_at_call, node.events.count(Tick)) == ([0], 1)
    recorder.driver.stop()


@pytest.mark.parametrize("stopped", [False, True])
async def test_a_node_is_woken_when_it_is_due_and_not_after_the_end(stopped: bool) -> None:
    recorder, node = Recorder(), RecordingNode()
    recorder.drive(node)
    recorder.driver.tell(opened(0))
    recorder.connect("1")
    await asyncio.sleep(0)
    due_s = node.deadline()
    assert due_s is not None
    if stopped:
        recorder.driver.stop()
    after_it = asyncio.Event()
    asyncio.get_running_loop().call_at(due_s + 0.001, after_it.set)
    await after_it.wait()
    assert (Tick in node.events) is not stopped
    recorder.driver.stop()


async def test_a_node_without_events_is_woken_too() -> None:
    recorder, node = Recorder(), RecordingNode()
    now = asyncio.get_running_loop().time()
    peer = PeerId("1" * 32)
    lacks_all = Bitfield(CHUNKS, 0).to_wire()
    node.handle(opened(0), now)
    node.handle(LinkUp(peer, "10.0.0.1", 7301, "", False), now)
    node.handle(MessageReceived(peer, Join(swarm_key_of(FILE), FILE, lacks_all, CHUNKS)), now)
    recorder.drive(node)
    async with asyncio.timeout(90.0):
        while Tick not in node.events:
            await asyncio.sleep(0.005)
    recorder.driver.stop()


@pytest.mark.virtual
async def test_a_node_is_woken_after_a_decision_that_failed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    recorder, node = Recorder(), RecordingNode()
    with monkeypatch.context() as broken:
        broken.setattr(node, "decide", Mock(side_effect=ValueError()))
        recorder.drive(node)
        await asyncio.sleep(0)
    async with asyncio.timeout(10.0):
        while not node.decisions:
            await asyncio.sleep(0.005)
    assert Tick in node.events
    recorder.driver.stop()


async def test_a_chunk_that_is_here_is_not_wanted() -> None:
    recorder, node = Recorder(), RecordingNode()
    recorder.drive(node)
    recorder.driver.tell(opened(1))
    recorder.connect("1")
    key, peer = swarm_key_of(FILE), PeerId("1" * 32)
    assert not recorder.driver.wants(ChunkArriving(peer, key, 0, 0))
    assert recorder.driver.wants(ChunkArriving(peer, key, 1, 0))
    assert Discard not in map(type, recorder.done)
    recorder.driver.stop()


@pytest.mark.parametrize(("role", "decisions"), [(Role.STREAMED, 0), (Role.SERVED, 1)])
async def test_only_a_requested_chunk_needs_a_decision_when_it_begins(
    role: Role, decisions: int
) -> None:
    recorder, node = Recorder(), RecordingNode()
    recorder.drive(node)
    recorder.driver.tell(opened(1))
    recorder.connect("1")
    await asyncio.sleep(0)
    before = node.decisions
    assert recorder.driver.wants(ChunkArriving(PeerId("1" * 32), swarm_key_of(FILE), 1, role))
    await asyncio.sleep(0)
    assert node.decisions - before == decisions
    recorder.driver.stop()
