"""A swarm that gets any sequence of the messages of push, while neighbours come and go."""

import random

from strew.content.bitfield import Bitfield
from strew.protocol import codec, messages
from strew.protocol.messages import Event, PeerId, PlanMember, Role, SendChunk, Wire
from strew.protocol.streams import (
    SLICE_BYTES_MIN,
    TREES,
    Report,
    Route,
    Subscribe,
    Unroute,
    Unsubscribe,
)
from strew.swarm.push.children import ABSENT_MAX_S
from strew.swarm.state.slots import UploadSlots
from strew.swarm.swarm import Swarm

KEY, CHUNKS = 7, 8
ME, *PEERS = NAMES = [PeerId(name) for name in "mabcde"]
ACTIONS_MAX = CHUNKS * len(NAMES)
"""What one event may cause."""


class _Play:
    """Reads events from bytes, and checks the actions that follow."""

    def __init__(self, data: bytes) -> None:
        self.left = list(reversed(data))
        self.now, self.plan = 0.0, 1
        self.queued: list[SendChunk] = []
        origin, have = bool(self.number(2)), Bitfield(CHUNKS, self.number())
        self.swarm = Swarm(
            KEY, ME, [1000] * CHUNKS, have, UploadSlots(), random.Random(0), origin=origin
        )

    def number(self, limit: int = 256) -> int:
        return self.left.pop() % limit if self.left else 0

    def name(self) -> PeerId:
        return NAMES[self.number(len(NAMES))]

    def chunks(self) -> bytes:
        return Bitfield(CHUNKS, self.number()).to_wire()

    def message(self) -> Wire:
        head = KEY, self.number(TREES), self.plan if self.number(8) else self.number()
        match self.number(8):
            case 0 | 1:
                below = [PlanMember(self.name(), "h", 1) for _ in range(self.number(4))]
                sizes = [(1, 1, 1, 1, 2, 2, 3, 0)[self.number(8)] for _ in below]
                terms = self.number(4), self.name(), False, self.chunks(), SLICE_BYTES_MIN
                return Route(*head, *terms, below, sizes)
            case 2:
                return Unroute(*head[:2])
            case 3 | 4:
                return Subscribe(KEY, self.chunks(), self.chunks() if self.number(8) else b"")
            case 5:
                return Unsubscribe(*head, self.number(4))
        return Report(*head, self.name(), self.number(6), (self.name(), self.name()))

    def event(self) -> Event:
        peer = PEERS[self.number(len(PEERS))]
        match self.number(16):
            case 0:
                return messages.NeighbourLeft(peer)
            case 1 | 2:
                return _joined(peer, fit=bool(self.number(4)))
            case 3 | 4:
                self.now += self.number() / 256
                return messages.Tick()
            case 5:
                return messages.ChunkArriving(
                    peer, KEY, self.number(CHUNKS), Role.STREAMED, 1, True
                )
            case 6:
                return messages.ChunkStored(peer, KEY, self.number(CHUNKS), role=Role.STREAMED)
            case 7 if self.queued:
                run = self.queued.pop(0)
                sent = messages.ChunkSent(run.peer, KEY, run.index, 0, run.count, run.role)
                return sent if self.number(4) else run.not_sent()
        return messages.MessageReceived(peer, self.message())

    def do(self, event: Event) -> None:
        actions = self.swarm.handle(event, self.now) + self.swarm.decide(self.now)
        assert len(actions) <= ACTIONS_MAX and len(self.swarm.awaited) <= TREES * TREES
        for action in actions:
            if isinstance(action, SendChunk):
                self.queued.append(action)
            elif isinstance(action, messages.Send):
                frame = codec.encode(action.message)
                assert codec.decode(frame[4], frame[5:]) == action.message
                self.plan = action.message.plan if isinstance(action.message, Route) else self.plan


def _joined(peer: PeerId, *, fit: bool) -> Event:
    return messages.NeighbourJoined(peer, Bitfield(CHUNKS), fit=fit, host="h", port=1)


def streams(data: bytes) -> None:
    """The swarm never raises. When all neighbours have left, it keeps no stream and sleeps."""
    play = _Play(data)
    for peer in PEERS:
        play.do(_joined(peer, fit=True))
    while play.left:
        play.do(play.event())
    for peer in PEERS:
        play.do(messages.NeighbourLeft(peer))
    end_s = play.now + len(NAMES) * ABSENT_MAX_S
    while (due_s := play.swarm.deadline()) is not None:
        play.now = max(play.now, due_s)
        assert play.now < end_s
        play.do(messages.Tick())
    assert not (play.swarm.subscribed or play.swarm.awaited)
