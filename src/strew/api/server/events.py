"""The event feed: server-sent events with ids, resumable, with a limited queue for each subscriber.

Format: https://html.spec.whatwg.org/multipage/server-sent-events.html. Ids are unix milliseconds
that only increase, also over restarts. The first event of a stream is always `open`; its data say
whether the stream continues right after the id that the subscriber gave.

Names and summaries share one ring of past events. Each board has its own, since its events would
fill a common one in moments.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

import msgspec
from aiohttp import HttpVersion11, hdrs, web

from strew.api.formats.values import HEARTBEAT_S
from strew.content.digest import parse_artifact_id
from strew.errors import UnavailableError, UsageError
from strew.net.sockets.linux import TCP_USER_TIMEOUT

RING_EVENTS_MAX = 1024
"""Events kept for subscribers that return: some minutes of a busy fleet, about 500 kB."""

BOARD_EVENTS_MAX = 64
"""Events kept of one board: 16 s at four events a second, some 300 kB. A client that was away for
longer loads the whole board, which costs as much as some seconds of its events."""

BOARDS_MAX = 32
"""Boards whose events are kept, those with the latest events."""

QUEUE_EVENTS_MAX = 256
"""Events waiting for one subscriber; one that is slower is disconnected and may resume."""

SUBSCRIBERS_MAX = 20_000
"""Open streams: one for each node, and some dashboards. Each takes a descriptor and about 20 kB."""

AT_ONCE: Final = 1000
"""Subscribers that are sent an event before others may have the event loop: 10 ms."""

LOOK_EVERY_S: Final = 1.0
"""Interval of the search for streams whose connection was lost, or that need a heartbeat."""

HEARTBEAT: Final = b": still here\n\n"

BOARD: Final = "board"

KINDS: Final = frozenset(("publication", "swarm", BOARD))
"""The kinds of events. publication: a name was given, sent at once. swarm: a SwarmSummary, board: a
BoardChange; both are sent at most four times a second for each artifact, and only to
subscribers."""

READERS: Final = "readers"
"""The kind of ReadersChanged. Only nodes need it, so it is sent only if `kinds` names it."""


class Opened(msgspec.Struct, frozen=True, omit_defaults=True):
    """The first event of a stream. Streams with the same `group` send the same names. A node
    names its `stream` when it announces itself. `readers` is as in ReadersChanged."""

    resumed: bool
    stream: str = ""
    group: str = ""
    readers: str = ""


class ReadersChanged(msgspec.Struct, frozen=True):
    """The new version of a tracker's read tokens (strew.security.access.node_tokens), and the time
    over which nodes should spread their requests for them."""

    version: str
    spread_s: float


class StreamEvent(msgspec.Struct, frozen=True):
    """One event in its wire form. `artifact` is empty for what concerns everybody."""

    id: int
    kind: str
    frame: bytes
    artifact: str = ""

    @property
    def data(self) -> bytes:
        return self.frame.partition(b"\ndata: ")[2].rstrip()


MayRead = Callable[[str, bytes], bool]
"""Whether a subscriber may read an event, by its artifact and data."""


class Ring:
    """Past events, the oldest of which are forgotten."""

    def __init__(self, events_max: int, floor: int) -> None:
        self._events: deque[StreamEvent] = deque(maxlen=events_max)
        self.floor = floor
        """Events up to this id are gone."""

    def add(self, event: StreamEvent) -> None:
        """Keep an event; in a full ring it replaces the oldest."""
        if len(self._events) == self._events.maxlen:
            self.floor = self._events[0].id
        self._events.append(event)

    def after(self, event_id: int) -> Iterator[StreamEvent]:
        """The events that came after this one."""
        return (event for event in self._events if event.id > event_id)


class Subscriber:
    """One stream's queue. Made by Feed.subscribed."""

    def __init__(
        self,
        kinds: frozenset[str],
        artifact: str,
        backlog: list[StreamEvent],
        opening: bytes,
        may_read: MayRead | None = None,
    ) -> None:
        self.kinds = kinds
        self.artifact = artifact
        self._opening = opening
        self._may_read = may_read
        self._backlog = [event for event in backlog if self._shows(event)]
        self._queue: asyncio.Queue[bytes | None] = asyncio.Queue(QUEUE_EVENTS_MAX)
        self._ended = False
        self._is_waiting = False
        """Whether all frames so far were written."""
        self._beat_due_s = 0.0
        self.on_end: Callable[[], None] | None = None
        self.transport: asyncio.Transport | None = None
        """If the frames are chunks of an HTTP response: its connection. Then a frame is written at
        once if it can be. A publication is news to all nodes, and waking a task for each takes five
        times as long."""

    def wants(self, kind: str, artifact: str) -> bool:
        """Whether the subscriber asked for events of this kind about this artifact."""
        return kind in self.kinds and _is_about(artifact, self.artifact)

    def put(self, event: StreamEvent) -> None:
        """Queue an event if it was asked for; end the stream if it does not keep up."""
        if self._ended or not self.wants(event.kind, event.artifact) or not self._shows(event):
            return
        self._put(event.frame)

    def look(self, now: float) -> None:
        """Send a heartbeat when it is due, by the time of the event loop; end the stream if its
        connection was lost."""
        if self.transport is not None and self.transport.is_closing():
            self.end()
        elif now >= self._beat_due_s and not self._ended:
            if self._beat_due_s:
                self._put(HEARTBEAT)
            self._beat_due_s = now + 2 * HEARTBEAT_S

    def _put(self, frame: bytes) -> None:
        if self._is_waiting and self._queue.empty() and self._write(frame):
            return
        try:
            self._queue.put_nowait(frame)
        except asyncio.QueueFull:
            self.end()

    def _write(self, frame: bytes) -> bool:
        """Write a frame as a chunk of the body (RFC 9112, section 7.1); False if earlier bytes
        wait."""
        transport = self.transport
        if transport is None or transport.is_closing() or transport.get_write_buffer_size():
            return False
        transport.write(b"%x\r\n%b\r\n" % (len(frame), frame))
        return True

    def _shows(self, event: StreamEvent) -> bool:
        if self._may_read is None or event.kind == READERS:  # which has no name
            return True
        return self._may_read(event.artifact, event.data)

    def end(self) -> None:
        """End the stream after what is being sent now; what is queued is dropped."""
        if self._ended:
            return
        self._ended = True
        while not self._queue.empty():
            self._queue.get_nowait()
        self._queue.put_nowait(None)

    async def frames(self) -> AsyncIterator[bytes]:
        """Byte pieces to send, until the stream is ended."""
        yield self._opening
        for event in self._backlog:
            yield event.frame
        self._backlog.clear()
        while True:
            self._is_waiting = True
            frame = await self._queue.get()
            self._is_waiting = False
            if frame is None:
                return
            yield frame


class EventFeed:
    """Hands events to all subscribers; belongs to one event loop."""

    def __init__(self) -> None:
        self._ring = Ring(RING_EVENTS_MAX, 0)
        self._boards: dict[str, Ring] = {}
        self._boards_floor = 0
        """The floor of boards without a ring."""
        self._first_id = 0
        """The first event id of this process. Lower ids are of another process."""
        self._last_id = 0
        self._subscribers: dict[str, Subscriber] = {}
        self._by_kind: dict[str, set[Subscriber]] = {kind: set() for kind in (*KINDS, READERS)}
        """The subscribers of each kind of event. All nodes of a fleet subscribe to names; few
        clients subscribe to boards, whose events are frequent."""
        self._sending: deque[tuple[StreamEvent, list[Subscriber]]] = deque()
        """Events and those to whom they have not been sent yet."""
        self._looking: asyncio.TimerHandle | None = None
        self._subscribed = asyncio.Event()
        self._closed = False
        self.group = ""
        """An id shared by trackers that send the same names: a node needs the stream of only
        one."""
        self.readers = ""
        """The present version in ReadersChanged."""

    def __len__(self) -> int:
        return len(self._subscribers)

    @property
    def full(self) -> bool:
        """Whether no more subscribers are taken."""
        return self._closed or len(self._subscribers) >= SUBSCRIBERS_MAX

    def stream(self, stream_id: str) -> Subscriber | None:
        """An open stream by its id."""
        return self._subscribers.get(stream_id)

    def wanted(self, kind: str, artifact: str = "") -> bool:
        """Whether there is a subscriber to events of `kind`, about this artifact or any."""
        return any(subscriber.wants(kind, artifact) for subscriber in self._by_kind[kind])

    async def until_wanted(self, *kinds: str) -> None:
        """Wait until there is a subscriber to any of these kinds."""
        while not any(self._by_kind[kind] for kind in kinds):
            self._subscribed.clear()
            await self._subscribed.wait()

    def publish(self, kind: str, data: bytes, now: float, artifact: str = "") -> int:
        """Send an event to the subscribers of its kind, and of `artifact` if they named one;
        returns its id. `data` is one line. Many subscribers get it in turn: see `is_sending`."""
        assert kind in self._by_kind
        assert b"\n" not in data
        self._next_id(now)
        frame = b"id: %d\nevent: %s\ndata: %s\n\n" % (self._last_id, kind.encode(), data)
        event = StreamEvent(self._last_id, kind, frame, artifact)
        (self._ring_of(artifact) if kind == BOARD else self._ring).add(event)
        self._sending.append((event, list(self._by_kind[kind])))
        if len(self._sending) == 1:
            self._send()
        return self._last_id

    @property
    def is_sending(self) -> bool:
        """Whether there are subscribers to whom the last event has not been sent yet."""
        return bool(self._sending)

    def _send(self) -> None:
        """Send to the next subscribers. All get events in the order of their ids."""
        left = AT_ONCE
        try:
            while self._sending and left > 0:
                event, subscribers = self._sending[0]
                next_ones = subscribers[-left:]
                del subscribers[-left:]
                if not subscribers:
                    self._sending.popleft()
                for subscriber in next_ones:
                    subscriber.put(event)
                left -= len(next_ones) or 1
        finally:
            if self._sending:
                asyncio.get_running_loop().call_soon(self._send)

    def mark(self, now: float) -> int:
        """The id after which all further events are sent."""
        if not self._last_id:
            self._next_id(now)
        return self._last_id

    def renew(self, artifact: str, now: float) -> int:
        """As `mark`, but streams of this board cannot be resumed from before: they end, and clients
        load the board again."""
        for subscriber in self._by_kind[BOARD]:
            if subscriber.wants(BOARD, artifact):
                subscriber.end()
        before = self._last_id
        self._next_id(now)
        self._boards.pop(artifact, None)
        self._ring_of(artifact).floor = before
        return self._last_id

    @contextmanager
    def subscribed(
        self,
        kinds: frozenset[str],
        after_id: int | None,
        artifact: str = "",
        may_read: MayRead | None = None,
    ) -> Iterator[Subscriber]:
        """A subscriber for the time of the block, of one artifact's boards and summaries or of all.
        With `after_id` it first gets what came after that event, if that is still known."""
        rings = list(self._rings_for(kinds, artifact))
        resumed = after_id is not None and self._goes_back_to(after_id, rings)
        backlog: list[StreamEvent] = []
        if resumed and after_id is not None:
            backlog = [
                event
                for ring in rings
                for event in ring.after(after_id)
                if event.kind in kinds and _is_about(event.artifact, artifact)
            ]
            backlog.sort(key=lambda event: event.id)
        stream_id = secrets.token_hex(8)
        readers = self.readers if READERS in kinds else ""
        opened = msgspec.json.encode(Opened(resumed, stream_id, self.group, readers))
        first_id = after_id if resumed and after_id is not None else self._last_id
        opening = b"retry: 1000\nid: %d\nevent: open\ndata: %s\n\n" % (first_id, opened)
        subscriber = Subscriber(kinds, artifact, backlog, opening, may_read)
        self._subscribers[stream_id] = subscriber
        for kind in kinds:
            self._by_kind[kind].add(subscriber)
        self._subscribed.set()
        try:
            self._keep_looking()
            yield subscriber
        finally:
            del self._subscribers[stream_id]
            for kind in kinds:
                self._by_kind[kind].discard(subscriber)
            if subscriber.on_end is not None:
                subscriber.on_end()

    def _keep_looking(self) -> None:
        """Look at all subscribers once a second while there are any."""
        if self._looking is None:
            self._looking = asyncio.get_running_loop().call_later(LOOK_EVERY_S, self._look)

    def _look(self) -> None:
        self._looking = None
        now = asyncio.get_running_loop().time()
        for subscriber in self._subscribers.values():
            subscriber.look(now)
        if self._subscribers:
            self._keep_looking()

    def end_nodes(self) -> None:
        """End the streams that are for names alone, as those of nodes are."""
        for subscriber in self._subscribers.values():
            if subscriber.kinds - {READERS} == {"publication"}:
                subscriber.end()

    def close(self) -> None:
        """End all streams and take no more."""
        self._closed = True
        for subscriber in self._subscribers.values():
            subscriber.end()

    def _next_id(self, now: float) -> None:
        self._last_id = max(self._last_id + 1, int(now * 1000))
        self._first_id = self._first_id or self._last_id

    def _ring_of(self, artifact: str) -> Ring:
        ring = self._boards.pop(artifact, None)
        if ring is None:
            if len(self._boards) >= BOARDS_MAX:
                del self._boards[next(iter(self._boards))]
                self._boards_floor = self._last_id
            ring = Ring(BOARD_EVENTS_MAX, self._boards_floor)
        self._boards[artifact] = ring  # the one told of last is the last to go
        return ring

    def _rings_for(self, kinds: frozenset[str], artifact: str) -> Iterator[Ring]:
        if kinds != {BOARD}:
            yield self._ring
        if BOARD in kinds:
            yield Ring(1, self._boards_floor)
            for other, ring in self._boards.items():
                if _is_about(other, artifact):
                    yield ring

    def _goes_back_to(self, event_id: int, rings: Iterable[Ring]) -> bool:
        """Whether everything after `event_id` is still there."""
        if event_id == self._last_id:
            return True
        is_ours = self._first_id <= event_id < self._last_id
        return is_ours and all(ring.floor < event_id for ring in rings)


def _is_about(artifact: str, wanted: str) -> bool:
    return not wanted or not artifact or artifact == wanted


FRAME_WITHIN_S = 30.0
"""A subscriber that does not take one event in this time is cut off: it takes a place."""

ACKNOWLEDGED_WITHIN_S: Final = 60
"""Timeout for a machine that does not acknowledge what it was sent, as without power. Linux would
try for 15 minutes."""


async def stream(
    feed: EventFeed, request: web.Request, may_read: MayRead | None = None
) -> web.StreamResponse:
    """Answer GET /api/v1/events. Query: `kinds`, `artifact`; header: Last-Event-ID."""
    kinds = kinds_of(request)
    artifact = parse_artifact_id(request.query["artifact"]) if "artifact" in request.query else ""
    after_id = _event_id_of(request.headers.get("Last-Event-ID", ""))
    if feed.full:
        raise UnavailableError("too many open event streams")
    response = web.StreamResponse(headers={hdrs.CACHE_CONTROL: "no-store"})
    response.content_type = "text/event-stream"
    if request.version >= HttpVersion11:
        response.enable_chunked_encoding()
    await response.prepare(request)
    if request.method == hdrs.METH_HEAD:
        return response
    connected = request.transport.get_extra_info("socket") if request.transport else None
    if connected is not None:
        wait_ms = 1000 * ACKNOWLEDGED_WITHIN_S
        connected.setsockopt(socket.IPPROTO_TCP, TCP_USER_TIMEOUT, wait_ms)
    with feed.subscribed(kinds, after_id, artifact, may_read) as subscriber:
        if response.chunked:
            subscriber.transport = request.transport
        try:
            async for frame in subscriber.frames():
                async with asyncio.timeout(FRAME_WITHIN_S):
                    await response.write(frame)
        except ConnectionError:
            pass  # the subscriber has gone, as they do
        except TimeoutError:
            if request.transport is not None:
                request.transport.abort()
    return response


def kinds_of(request: web.Request) -> frozenset[str]:
    """The kinds of events that are asked for; KINDS without the parameter. Raises UsageError."""
    if (text := request.query.get("kinds")) is None:
        return KINDS
    kinds = frozenset(filter(None, text.split(",")))
    if not kinds or not kinds <= KINDS | {READERS}:
        raise UsageError(
            f"kinds={ascii(text[:100])[1:-1]}: unknown kind",
            hint=f"one of {', '.join(sorted(KINDS))}",
        )
    return kinds


def _event_id_of(text: str) -> int | None:
    """A Last-Event-ID; None if there is none or it is not valid."""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= 19 else None
