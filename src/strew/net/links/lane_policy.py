"""Gives further lanes to the links for which one connection is too little.

A sender finds that its link is fast, that it keeps a main loop busy, that it is so long that the
kernel's buffers limit it, or that lost packets slow it down. It asks with `LanesWanted`, and the
peer answers with `LanesGranted`. The end that dialled the link dials the lanes, because the other
may not reach it through NAT. The sender closes them when they are idle.

Each lane holds a run at each hop, which delays the last machine. So a fast link gets no more lanes
than its rate needs.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from functools import cached_property

from msgspec import Struct

from strew.logs import Logger
from strew.net.links.handshaking import HANDSHAKE_S
from strew.net.links.peer import PeerLink
from strew.net.payload.payload_loops import PayloadLoops
from strew.net.payload.window import FAST_BYTES_PER_S
from strew.net.sockets.congestion import is_slowed_by_loss, unacknowledged_bytes
from strew.net.sockets.limits import RateBuckets
from strew.protocol.codec import CHUNK_BYTES_MAX
from strew.protocol.lanes import FROM_DIALLER, LANES_MAX, TO_DIALLER, LanesGranted, LanesWanted
from strew.store.system.cores import available_memory_bytes

LANE_BYTES_PER_S = 256 << 20
"""A link gets a lane for each multiple of this rate, and one more. A connection in a cloud can
carry twice as much, so the rate can rise until the next look."""

BUSY_BYTES_PER_S = 16 << 20
"""Below LANE_BYTES_PER_S, threads cost up to a third more processor time than the main loop. A link
with this rate gets them only if its node moves FAST_BYTES_PER_S, and one of its ends is busy."""

OFFER_AGAIN_S = 0.2
"""The pause after which a receiver that was not busy is asked again."""

FLIGHT_BYTES = 2 << 20
"""A lane that delivers this much in a round trip is close to the default buffers of Linux."""

LOOK_S, LOOK_ROUND_TRIPS = 0.05, 2
"""The rate of a link is measured over the longer of these times."""

SLOWED_CHECKS = 2
"""A link gets lanes when this many checks in a row have found it slowed down by losses."""

NODE_LANES_MAX = 128
"""The further lanes of a node. Higher: more descriptors, and more connections against other
traffic."""

FAST_LANE_BYTES, MEMORY_RATIO = 5 * CHUNK_BYTES_MAX, 1 / 4
"""The most memory of a lane on a thread, with the buffers of that thread, and the share of the
available memory that all such lanes may take."""

IDLE_S = 10.0
"""Lanes that have sent nothing for this long are closed."""

AGAIN_S, AFTER_FAILURE_S = 2 * HANDSHAKE_S, 600.0
"""The pause before a link asks again if it has not got all lanes, and if one has failed."""

_log = Logger(__name__)


class _Granted(Struct):
    """Lanes of one direction that are agreed on, and have not come yet."""

    count: int = 0
    has_thread: bool = False
    sends_long: bool = False
    until_s: float = 0.0

    def left(self, now: float) -> int:
        return self.count if now < self.until_s else 0


class _Link:
    """What the policy knows of a link that is far, has sent chunks, or was asked for lanes."""

    def __init__(self) -> None:
        self.looked = (-math.inf, 0)
        """The time of the last look, and the bytes that had been delivered."""
        self.slowed_checks = 0
        self.asked: LanesWanted | None = None
        self.may_ask_s = self.may_offer_s = self.failed_until_s = -math.inf
        self.outgoing, self.incoming = _Granted(), _Granted()


class LanePolicy:
    """Decides which links of a port get lanes. `dial` opens a lane of a link with a channel, which
    then comes to `add`."""

    def __init__(
        self, loops: PayloadLoops, buckets: RateBuckets, dial: Callable[[PeerLink, str], object]
    ) -> None:
        self._loops = loops
        self._buckets = buckets
        self._dial = dial
        self._clock = asyncio.get_running_loop().time
        self._links: dict[PeerLink, _Link] = {}
        self._full_until_s = -math.inf
        """This node has lacked a thread or a descriptor. A lane that it closes for that may have
        been given chunks, which costs the link, so the next link must not try again."""

    def _state_of(self, link: PeerLink) -> _Link:
        return self._links.get(link) or self._links.setdefault(link, _Link())

    def forget(self, link: PeerLink) -> None:
        """Forget a link that is closed."""
        self._links.pop(link, None)

    # --- the sender ------------------------------------------------------------------------------

    def on_sent(self, link: PeerLink) -> None:
        """Ask for the lanes that a link's rate needs. To be called after each chunk."""
        state, now = self._state_of(link), self._clock()
        looked_s, before_bytes = state.looked
        if now - looked_s < max(LOOK_S, LOOK_ROUND_TRIPS * link.rtt_s):
            return
        lanes = link.lanes
        delivered_bytes = lanes.sent_bytes - sum(unacknowledged_bytes(x.socket) for x in lanes.all)
        state.looked = now, delivered_bytes
        rate = (delivered_bytes - before_bytes) / (now - looked_s)
        count, node_rate = self._loops.lanes_min, max(rate, self._buckets.pace_bytes_per_s)
        if rate * link.rtt_s >= FLIGHT_BYTES * len(lanes.in_use):
            count = LANES_MAX
        elif rate >= LANE_BYTES_PER_S:
            count = max(count, 1 + int(rate / LANE_BYTES_PER_S))
        if count:
            self.ask(link, count, are_fast=True)
        elif rate >= BUSY_BYTES_PER_S and node_rate >= FAST_BYTES_PER_S:
            count = 1 + (rate >= 2 * FAST_BYTES_PER_S)  # one slow core may be its limit
            self.ask(link, count, are_fast=True, only_if_busy=not self._loops.is_busy())

    def check(self, link: PeerLink) -> None:
        """Close idle lanes, and ask for lanes on a far link that lost packets keep slowing down. To
        be called each second for each link."""
        if not (link.is_far or link in self._links):  # a first chunk may take long there
            return
        state, lanes = self._state_of(link), link.lanes
        is_idle = self._clock() > lanes.used_s + IDLE_S
        if is_idle and not any(x.queued or unacknowledged_bytes(x.socket) for x in lanes.sending):
            for lane in list(lanes.sending):
                lanes.remove(lane)
        is_slowed = link.is_far and any(is_slowed_by_loss(x.socket) for x in lanes.in_use)
        state.slowed_checks = state.slowed_checks + 1 if is_slowed else 0
        if state.slowed_checks >= SLOWED_CHECKS and self.ask(link, LANES_MAX, are_fast=False):
            _log.info("a link without BBR loses packets: using more connections", host=link.host)

    def ask(
        self, link: PeerLink, count: int, *, are_fast: bool, only_if_busy: bool = False
    ) -> bool:
        """Ask for what a link lacks of `count` lanes, if it may have more. Returns whether it did
        so. A tunnel is one connection anyway."""
        state, now = self._state_of(link), self._clock()
        more = min(count, LANES_MAX) - len(link.lanes.sending)
        is_early = now < max(state.may_ask_s, state.failed_until_s)
        is_early |= only_if_busy and now < state.may_offer_s
        if more <= 0 or is_early or link.tunnel_rtt_s is not None:
            return False
        state.may_ask_s = now + AGAIN_S
        more = min(more, self._room(has_thread=are_fast and self._loops.has_threads))
        if more > 0:
            state.asked = LanesWanted(0, more, are_fast, only_if_busy)
            link.send(state.asked)
        return more > 0

    # --- both ends -------------------------------------------------------------------------------

    def on_message(self, link: PeerLink, message: LanesWanted | LanesGranted) -> None:
        """Agree on lanes, and dial them if this node has dialled the link."""
        state, now = self._state_of(link), self._clock()
        until_s = now + AGAIN_S
        if isinstance(message, LanesWanted):
            has_thread = message.are_fast and self._loops.has_threads
            room = min(LANES_MAX - len(link.lanes.receiving), self._room(has_thread=has_thread))
            count = max(0, min(message.count, room))
            is_needless = message.only_if_busy and not self._loops.is_busy()
            if is_needless or state.incoming.left(now) or now < state.failed_until_s:
                count = 0
            else:
                state.incoming = _Granted(count, has_thread, False, until_s)
            link.send(LanesGranted(0, count, has_thread))
        elif state.asked is not None:
            asked, state.asked = state.asked, None
            count = min(message.count, asked.count)
            if asked.only_if_busy and not count:
                state.may_offer_s, state.may_ask_s = now + OFFER_AGAIN_S, -math.inf
            has_thread = asked.are_fast and self._loops.has_threads
            state.outgoing = _Granted(count, has_thread, has_thread and message.take_long, until_s)
        else:
            return
        for _ in range(count if link.dialled else 0):
            self._dial(link, TO_DIALLER if isinstance(message, LanesWanted) else FROM_DIALLER)

    def _room(self, *, has_thread: bool) -> int:
        """How many more lanes this node may have."""
        now, count, threaded = self._clock(), 0, self._loops.lanes_on_threads
        for link, state in self._links.items():
            count += len(link.lanes.all) - 1
            for granted in (state.outgoing, state.incoming):
                count += granted.left(now)
                threaded += granted.left(now) * granted.has_thread
        room = NODE_LANES_MAX - count if now >= self._full_until_s else 0
        return min(room, self._threaded_max - threaded) if has_thread else room

    @cached_property
    def _threaded_max(self) -> int:
        return int(MEMORY_RATIO * available_memory_bytes() / FAST_LANE_BYTES)

    def add(self, link: PeerLink, channel: str, transport: asyncio.Transport, rest: bytes) -> bool:
        """Give a link a lane that has finished its handshake. Returns False if it is refused."""
        state, sends = self._links.get(link), (channel == FROM_DIALLER) == link.dialled
        if state is None or transport.get_write_buffer_size():
            return False
        granted = state.outgoing if sends else state.incoming
        if not granted.left(self._clock()):
            return False
        granted.count -= 1
        if sends and not granted.count:
            state.may_ask_s = -math.inf
        try:
            link.lanes.add(
                *(transport, rest, link.rtt_s),
                sends=sends,
                has_thread=granted.has_thread,
                sends_long=granted.sends_long,
            )
        except (OSError, RuntimeError) as error:
            self._full_until_s = self._clock() + AFTER_FAILURE_S
            self.on_failure(link, error)
            return False
        return True

    def on_failure(self, link: PeerLink, error: Exception) -> None:
        """A lane could not be opened. The link does without it."""
        state, now = self._links.get(link), self._clock()
        if state is not None and now >= state.failed_until_s:
            state.failed_until_s = now + AFTER_FAILURE_S
            reason = str(error) or "no answer"
            _log.warning("cannot add a connection to a link", host=link.host, reason=reason)
