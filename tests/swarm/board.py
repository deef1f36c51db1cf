"""One swarm to test, with neighbours named by letters. Each method tells it one event.

It returns the swarm's actions, written as short lines:

    "a: Request 3"     send this message to a        "a << 3 probe"   send it the chunk, so
    "a: Have 1 2"                                    "unsend a 3"     take it out of a's queue
    "discard a 3"      throw away what arrives       "drop a"         disconnect, with a ban
    "recheck 3"        hash the stored chunk again   "meet b c"       be connected with these
    "completed"                                      "a << 3-5 streamed"   send it this run
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence

from msgspec import structs

from strew.content.bitfield import Bitfield
from strew.protocol.messages import (
    Action,
    BadChunk,
    Ban,
    Cancel,
    CancelSend,
    ChunkAborted,
    ChunkArriving,
    ChunkCorrupt,
    ChunkNotSent,
    ChunkRotten,
    ChunkSent,
    ChunkStored,
    Close,
    Completed,
    Discard,
    Drop,
    Event,
    Have,
    Leave,
    Meet,
    MembersNamed,
    MessageReceived,
    Nack,
    NeighbourJoined,
    NeighbourLeft,
    Offer,
    Passed,
    PeerId,
    PlanMember,
    Recheck,
    Renew,
    Request,
    Role,
    Send,
    SendChunk,
    Tick,
    Wire,
)
from strew.protocol.streams import SLICE_BYTES_MIN, Finding, Report, Route, Subscribe
from strew.swarm.push.planner import GATHER_S, PERIOD_S
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import UploadSlots
from strew.swarm.state.timing import TICK_S
from strew.swarm.swarm import STREAM_TICK_S, Swarm

KEY = 7
CHUNK_BYTES = 1000
ALL = "all"
PLAN = 5
PLANNED_S = max(GATHER_S, PERIOD_S) + 2 * TICK_S
FINDINGS = {number: name for name, number in vars(Finding).items() if name.isupper()}


def member(name: str) -> PlanMember:
    return PlanMember(name, "10.0.0.1", 7301)


def action_text(action: Action) -> str:
    match action:
        case Send(peer, message):
            return f"{peer}: {message_text(message)}"
        case SendChunk(peer, _, index, role, count):
            chunks = f"{index}-{index + count - 1}" if count > 1 else index
            return f"{peer} << {chunks} {Role(role).name.lower()}"
        case CancelSend(peer, _, index):
            return f"unsend {peer} {index}"
        case Discard(peer, _, index):
            return f"discard {peer} {index}"
        case Drop(peer):
            return f"drop {peer}"
        case Recheck(_, index):
            return f"recheck {index}"
        case Meet(_, members):
            return "meet " + " ".join(sorted(m.id for m in members))
        case Completed():
            return "completed"
    raise AssertionError(action)


def message_text(message: Wire) -> str:
    name = type(message).__name__
    match message:
        case Have(_, named):
            return " ".join([name, *map(str, named)])
        case Request() | Renew() | Nack() | Cancel() | BadChunk() | Passed():
            return f"{name} {message.index}"
        case Report():
            return " ".join([name, FINDINGS[message.finding], *message.peers])
    return name


def containing(lines: list[str], text: str) -> list[str]:
    return [line for line in lines if text in line]


class Board:
    """The swarm of node `m` with `chunks` chunks of 1000 bytes, at time 100 s. An origin has
    all chunks, unless it `fills`."""

    def __init__(
        self,
        chunks: int = 100,
        *,
        have: Iterable[int] | str = (),
        origin: bool = False,
        fills: bool = False,
        zone: str = "",
        fit: bool = True,
        slots: int = 3,
        credit: int = 3,
        me: str = "m",
        chunk_bytes: int = CHUNK_BYTES,
    ) -> None:
        self.now = 100.0
        self.chunks = chunks
        self.slots = UploadSlots(slots)
        self.swarm = Swarm(
            KEY,
            PeerId(me),
            [chunk_bytes] * chunks,
            self.bits(ALL if origin and not fills else have),
            self.slots,
            random.Random(1),
            zone=zone,
            origin=origin,
            fit=fit,
            credit=credit,
        )
        self.drops: list[tuple[str, Ban]] = []
        self.queued: dict[str, list[SendChunk]] = {}
        """The runs of streams that have not left yet, by subscriber."""
        self.targets: list[str] = []
        """The machines that it wanted to be connected with."""
        self.messages: list[tuple[str, Wire]] = []
        """All messages that it has sent, each with its receiver."""

    def bits(self, have: Iterable[int] | str) -> Bitfield:
        field = Bitfield.full(self.chunks) if have == ALL else Bitfield(self.chunks)
        if not isinstance(have, str):
            field.update(have)
        return field

    def neighbour(self, name: str) -> Neighbour:
        return self.swarm.neighbours[PeerId(name)]

    def requested(self, name: str) -> list[int]:
        """The chunks that are requested from a neighbour and not yet arriving."""
        return [request.index for request in self.swarm.incoming.requests(self.neighbour(name))]

    def last(self, name: str, kind: type[Wire]):
        """The last message of a type that a neighbour was sent."""
        return [m for peer, m in self.messages if peer == name and type(m) is kind][-1]

    # --- moves -----------------------------------------------------------------------------------

    def play(self, event: Event) -> list[str]:
        actions = [*self.swarm.handle(event, self.now), *self.swarm.decide(self.now)]
        self.messages += [(a.peer, a.message) for a in actions if isinstance(a, Send)]
        for action in actions:
            match action:
                case Drop():
                    self.drops.append((action.peer, action.ban))
                case SendChunk(role=Role.STREAMED):
                    self.queued.setdefault(action.peer, []).append(action)
                case Meet():
                    self.targets += [target.id for target in action.members]
        return [action_text(action) for action in actions]

    def receives(self, name: str, message: Wire) -> list[str]:
        return self.play(MessageReceived(PeerId(name), message))

    def joins(
        self,
        name: str,
        have: Iterable[int] | str = (),
        *,
        zone: str = "",
        origin: bool = False,
        fit: bool = True,
    ) -> list[str]:
        terms = (PeerId(name), self.bits(ALL if origin else have), zone, origin, fit)
        return self.play(NeighbourJoined(*terms, host="10.0.0.1", port=7301))

    def routes(self, name: str, tree: int = 0, below: Sequence[str] = (), **fields) -> list[str]:
        """A neighbour becomes the parent for the even chunks, or in tree 1 for the odd ones."""
        chunks = self.bits(range(tree, self.chunks, 2)).to_wire()
        members = [member(each) for each in below]
        route = Route(
            KEY, tree, PLAN, 1, "origin", False, chunks, SLICE_BYTES_MIN, members, [1] * len(below)
        )
        return self.receives(name, structs.replace(route, **fields))

    def subscribes(
        self, name: str, chunks: Iterable[int] | str = ALL, first: Iterable[int] = ()
    ) -> list[str]:
        return self.receives(
            name, Subscribe(KEY, self.bits(chunks).to_wire(), self.bits(first).to_wire())
        )

    def streams(self, name: str, index: int, count: int = 1) -> list[str]:
        return self.brings(name, index, Role.STREAMED, count)

    def takes(self, name: str) -> list[str]:
        """The oldest run that is queued for a subscriber leaves."""
        run = self.queued[name].pop(0)
        return self.play(ChunkSent(run.peer, KEY, run.index, 0, run.count, run.role))

    def leaves(self, name: str) -> list[str]:
        return self.play(NeighbourLeft(PeerId(name), "gone"))

    def says_leave(self, name: str) -> list[str]:
        return self.receives(name, Leave(KEY))

    def has(self, name: str, *indexes: int) -> list[str]:
        return self.receives(name, Have(KEY, list(indexes)))

    def offers(self, name: str) -> list[str]:
        return self.receives(name, Offer(KEY))

    def closes(self, name: str) -> list[str]:
        return self.receives(name, Close(KEY))

    def requests(self, name: str, index: int) -> list[str]:
        return self.receives(name, Request(KEY, index))

    def renews(self, name: str, index: int) -> list[str]:
        return self.receives(name, Renew(KEY, index))

    def refuses(self, name: str, index: int) -> list[str]:
        return self.receives(name, Nack(KEY, index))

    def cancels(self, name: str, index: int) -> list[str]:
        return self.receives(name, Cancel(KEY, index))

    def passed(self, name: str, index: int) -> list[str]:
        return self.receives(name, Passed(KEY, index))

    def complains(self, name: str, index: int) -> list[str]:
        return self.receives(name, BadChunk(KEY, index))

    def begins(self, name: str, index: int, role: Role = Role.SERVED, count: int = 1) -> list[str]:
        return self.play(ChunkArriving(PeerId(name), KEY, index, role, count))

    def stores(self, name: str, index: int, count: int = 1, role: Role = Role.SERVED) -> list[str]:
        return self.play(ChunkStored(PeerId(name), KEY, index, 0, count, role))

    def brings(self, name: str, index: int, role: Role = Role.SERVED, count: int = 1) -> list[str]:
        """A chunk's header comes, and all of it at once."""
        begun = self.begins(name, index, role, count)
        assert f"discard {name} {index}" not in begun
        return begun + self.stores(name, index, count, role)

    def corrupts(self, name: str, index: int) -> list[str]:
        return self.play(ChunkCorrupt(PeerId(name), KEY, index))

    def aborts(self, name: str, index: int) -> list[str]:
        return self.play(ChunkAborted(PeerId(name), KEY, index))

    def rots(self, index: int) -> list[str]:
        return self.play(ChunkRotten(KEY, index))

    def sent(self, name: str, index: int) -> list[str]:
        return self.play(ChunkSent(PeerId(name), KEY, index))

    def not_sent(self, name: str, index: int) -> list[str]:
        return self.play(ChunkNotSent(PeerId(name), KEY, index))

    def names(self, *members: str, zone: str = "") -> list[str]:
        return self.play(MembersNamed(tuple((member(m), zone) for m in members)))

    def wait(self, seconds: float) -> list[str]:
        """Time passes; the swarm gets the ticks it asked for."""
        until_s = self.now + seconds
        lines: list[str] = []
        rounds = 0
        while (due_s := self.swarm.deadline()) is not None and due_s <= until_s:
            self.now = max(self.now, due_s)
            lines += self.play(Tick())
            rounds += 1
            assert rounds < 2 + seconds * 100, "the swarm asks for ticks without end"
        self.now = until_s
        return lines


def pulling(chunks: int = 100, **terms) -> Board:
    """A node that waits for no plan, because an origin has made it an offer."""
    board = Board(chunks, **terms)
    board.joins("first origin", origin=True)
    board.offers("first origin")
    board.leaves("first origin")
    board.wait(STREAM_TICK_S)
    board.messages.clear()
    return board


def fed(chunks: int = 100, below: Sequence[str] = (), **terms) -> Board:
    """A node that gets the even chunks from p and the odd ones from q. Those `below` have
    subscribed to the even ones."""
    board = Board(chunks, **terms)
    for name in ("p", "q", *below):
        board.joins(name)
    board.routes("p", 0, below)
    board.routes("q", 1)
    for name in below:
        board.subscribes(name)
    return board


def planning(names: Sequence[str], board: Board | None = None) -> Board:
    """An origin that has made its first plan, for these neighbours."""
    board = board or Board(origin=True)
    board.names(*names)
    for name in names:
        board.joins(name)
    board.wait(PLANNED_S)
    return board


def planned(board: Board) -> set[str]:
    """The machines of an origin's plan, once the version that is due was made."""
    board.wait(PLANNED_S)
    root, route = [each for each in board.messages if isinstance(each[1], Route)][-1]
    return {root, *(each.id for each in route.below)}
