"""One node to test, and views of the actions that it returns."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.discovery.announce.announcer import AnnounceAnswered
from strew.discovery.announce.protocol import Handout, Peer
from strew.node.node import Node
from strew.protocol.messages import (
    Action,
    Dial,
    Event,
    Join,
    LinkUp,
    MessageReceived,
    Opened,
    PeerId,
    PlanMember,
    Send,
    Tick,
    swarm_key_of,
)
from strew.protocol.publication import Publication
from strew.protocol.streams import SLICE_BYTES_MIN, Route

FILE = ArtifactId("blake3:" + "1" * 64)
KEY = swarm_key_of(FILE)
ME = PeerId("5" * 32)
LOWER = PeerId("1" * 32)
HIGHER = PeerId("9" * 32)
CHUNKS = 40


def peer(number: int, *, complete: bool = False) -> Peer:
    return Peer(PeerId(f"{number:x}" * 32), f"10.0.0.{number}", 7301, complete=complete)


class Play:
    """One node, and a clock that the test moves. Methods return the node's actions."""

    def __init__(self, trackers: Sequence[str] = ("tracker",), **settings: Any) -> None:
        self.now = 100.0
        self.node = Node(ME, random.Random(1), self.now, port=7301, trackers=trackers, **settings)
        self.node.join_fleet(self.now)

    def do(self, event: Event) -> list[Action]:
        return [*self.node.handle(event, self.now), *self.node.decide(self.now)]

    def opens(self, have: int = 0, **fields: Any) -> list[Action]:
        field = Bitfield(CHUNKS, (1 << have) - 1)
        return self.do(Opened(FILE, [1000] * CHUNKS, field, **fields))

    def links(self, name: PeerId, *, dialled: bool = False, port: int = 7301) -> list[Action]:
        return self.do(LinkUp(name, f"10.0.0.{int(name[0], 16)}", port, "", dialled))

    def joins(self, name: PeerId, have: int = 0, **fields: Any) -> list[Action]:
        field = Bitfield(CHUNKS, (1 << have) - 1)
        message = Join(KEY, FILE, field.to_wire(), CHUNKS, **fields)
        return self.do(MessageReceived(name, message))

    def handed(self, *peers: Peer, publications: tuple[Publication, ...] = ()) -> list[Action]:
        out = Handout(
            lease_s=30.0,
            interval_s=10.0,
            seen=1,
            peers={FILE: peers} if peers else {},
            publications=publications,
        )
        return self.do(AnnounceAnswered("tracker", out))

    def wait(self, seconds: float) -> list[Action]:
        until_s, rounds = self.now + seconds, 0
        actions: list[Action] = []
        while (due_s := self.node.deadline()) is not None and due_s <= until_s:
            self.now = max(self.now, due_s)
            actions += self.do(Tick())
            rounds += 1
            assert rounds < 10 + 60 * seconds, "the node spins"
        self.now = until_s
        return actions

    @property
    def neighbours(self) -> set[PeerId]:
        return set(self.node.participations[KEY].swarm.neighbours)


def of_type(kind: type, actions: list[Action]) -> list[Any]:
    return [action for action in actions if isinstance(action, kind)]


def dialled(actions: list[Action]) -> list[str]:
    return [action.host for action in of_type(Dial, actions)]


def receivers(actions: list[Action], kind: type) -> list[PeerId]:
    return [action.peer for action in of_type(Send, actions) if isinstance(action.message, kind)]


def route_to(*children: Peer) -> Route:
    below = [PlanMember(p.id, p.host, p.port) for p in children]
    chunks = Bitfield.full(CHUNKS).to_wire()
    return Route(KEY, 0, 1, 1, HIGHER, False, chunks, SLICE_BYTES_MIN, below, [1] * len(below))


def planned(actions: list[Action]) -> set[str]:
    """The machines of the last route, with its receiver."""
    last = [send for send in of_type(Send, actions) if isinstance(send.message, Route)][-1]
    return {last.peer, *(member.id for member in last.message.below)}
