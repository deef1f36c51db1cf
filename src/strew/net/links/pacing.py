"""Sets the rates of single links, for the limit of a site and for background transfers.

Senders keep the rates (strew.net.payload.sending), on whichever thread they run. A receiver tells
each sender its rate in a `Pace` message. strew.node.site_rate and strew.node.yielding decide the
rates; this module measures the links for them and divides the results.

Background chunks yield on links with a round trip beyond that of a LAN. Within a LAN the receive
windows keep queues short already (strew.net.payload.window), and a busy process delays a probe more
than a switch does. There background chunks only let other chunks go first.

While a small transfer passes (strew.node.passing), senders on slow far links treat large transfers
as background transfers. Their receivers do not, so the rate stays at FIRST_RATE.
"""

from __future__ import annotations

import asyncio
import ipaddress
import math
from collections import deque
from collections.abc import Callable, Container, Hashable
from typing import Protocol

from strew import clocks
from strew.limits.shares import Demand, fair_shares
from strew.net.payload.progress import PROGRESS_BYTES_MIN, PROGRESS_S
from strew.net.payload.sending import ConnectionRates
from strew.net.sockets.limits import PACED_QUANTUM_BYTES_MIN
from strew.node.passing import SLOW_BYTES_PER_S, IsAwaited, Passing
from strew.node.site_rate import SiteRate
from strew.node.yielding import RATE_START, STEPS, BaseDelay, Yielding
from strew.protocol.messages import Wire
from strew.protocol.pacing import Claims, Echo, Pace, Priority
from strew.protocol.sites import NEAR_S
from strew.protocol.zones import parent_of

BUSY_EVERY_S, IDLE_EVERY_S = 0.1, 1.0
"""How often a site's limit is divided while chunks cross far links, and otherwise."""

LINGER_S, LINGER_ROUND_TRIPS = 0.1, 2
"""A link counts as busy for this long after a chunk: the next request may be on its way."""

DEMAND_OVER_S, DEMAND_ROUND_TRIPS = 0.5, 4
"""A link's demand is measured over this time. A new rate shows only after a round trip."""

YIELDING_KEPT_S = 2.0
"""After a longer pause, background transfers start slowly again."""

FIRST_RATE = RATE_START // 4
"""Bytes/s with which a sender may begin background chunks, until the receiver has seen them."""

LINK_RATE_MIN = 1 << 10
"""Bytes/s. A link that stood still could not show that it wants more."""

HELD_BACK_BELOW = 4 * PROGRESS_BYTES_MIN / PROGRESS_S
"""A link with a lower rate, in bytes/s, is not judged by strew.net.payload.progress."""

NEWS_RATIO = 1.03
"""A rate is set anew when it has changed by this factor."""

SAME_PATH_RATIO = 1.5
"""Round trips that differ by more than this factor are not those of one path."""


class PacedLink(Protocol):
    """See strew.net.links.peer.PeerLink."""

    zone: str
    host: str
    rtt_s: float

    @property
    def is_far(self) -> bool: ...
    @property
    def is_sending(self) -> bool: ...
    @property
    def sending_rate(self) -> float: ...
    @property
    def is_receiving(self) -> bool: ...
    @property
    def packets_rtt_s(self) -> float: ...
    @property
    def sent_bytes(self) -> int: ...
    @property
    def arrived_bytes(self) -> int: ...
    def send(self, message: Wire) -> None: ...
    def set_background(self, swarms: Container[int]) -> None: ...
    def set_distant(self) -> None: ...
    def set_rates(self, rates: ConnectionRates) -> None: ...
    def hold_back(self, until_s: float) -> None: ...


class _Swarms:
    """The keys of the swarms that pass a test."""

    def __init__(self, test: Callable[[int], bool]) -> None:
        self._test = test

    def __contains__(self, swarm: object) -> bool:
        return isinstance(swarm, int) and self._test(swarm)


class _Flow:
    """One direction of a link."""

    def __init__(self) -> None:
        self.site_rate = math.inf
        """The flow's part of the site's limit."""
        self.demand: Demand | None = None
        """The rate that the flow could use; None while it is idle."""
        self._moved_bytes = 0
        self._busy_s = -math.inf

    def mark_as_busy(self, now: float) -> None:
        self._busy_s = now

    def measure(self, moved_bytes: int, is_in_chunk: bool, rtt_s: float, now: float) -> None:
        if is_in_chunk or (self.demand is not None and moved_bytes != self._moved_bytes):
            self._busy_s = now
        self._moved_bytes = moved_bytes
        if now - self._busy_s > LINGER_S + LINGER_ROUND_TRIPS * rtt_s:
            self.demand = None
        elif self.demand is None:
            self.demand = Demand(moved_bytes, now)
        elif self.site_rate < math.inf:
            over_s = DEMAND_OVER_S + DEMAND_ROUND_TRIPS * rtt_s
            self.demand.measure(moved_bytes, self.site_rate, over_s, now)


class _Link:
    """What the pacer knows of a link."""

    def __init__(self, link: PacedLink, is_background: bool) -> None:
        self.link = link
        self.is_background = is_background
        """Whether all its chunks yield, by the setting of one of its ends."""
        self.swarm = 0
        """The swarm of the last slice that arrived."""
        self.up, self.down = _Flow(), _Flow()
        self.base_delay = BaseDelay(link.rtt_s)
        self.bottleneck: _Bottleneck | None = None
        """The link's bottleneck, while background chunks arrive."""
        self.arrivals: deque[tuple[float, int]] = deque(maxlen=STEPS + 1)
        self.background_rate = FIRST_RATE
        self.is_greeted = False
        """Whether the peer's first `Priority` has come, before which it says whether it is far."""
        self.sent_pace = self.received_pace = Pace(0)
        self.rates = ConnectionRates()
        self.is_held_back = False

    @property
    def is_distant(self) -> bool:
        return self.link.is_far or self.link.rtt_s > NEAR_S

    @property
    def is_near(self) -> bool:
        return self.is_greeted and not self.link.is_far

    def arriving_per_s(self, now: float) -> float:
        """The rate since STEPS calls ago. One quantum more may be about to arrive."""
        arrived_bytes = self.link.arrived_bytes
        self.arrivals.append((now, arrived_bytes))
        since_s, before = self.arrivals[0]
        count = arrived_bytes - before + PACED_QUANTUM_BYTES_MIN
        return count / (now - since_s) if now > since_s else 0.0


class _Bottleneck:
    """The links on which background chunks come from one site, and their controller."""

    def __init__(self, rtt_s: float, now: float) -> None:
        self.rtt_s = rtt_s
        self.yielding = Yielding(rtt_s, now)
        self.links: deque[_Link] = deque()
        self.due_s = self.used_s = now


class Pacer:
    """Sets the rates of a node's links, on its main loop. `site_rate` and `is_background` are its
    settings."""

    def __init__(
        self,
        me: str,
        site_rate: int | None = None,
        is_background: bool = False,
        clock: Callable[[], float] | None = None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._clock = clock or self._loop.time
        self._site = SiteRate(me, site_rate, clocks.unix_ns() // 1_000_000)
        self.is_background = is_background
        self.background: set[int] = set()
        """The keys of the swarms that were pushed in the background."""
        self.is_small: Callable[[int], bool] = lambda swarm: False
        """Whether the swarm with this key is of a small artifact. Any thread may ask."""
        self._passing = Passing(self._clock())
        self._gives_way = self._asks_for_way = False
        self._links: dict[PacedLink, _Link] = {}
        self._busy: dict[_Link, None] = {}
        """The distant links that have chunks under way which a rate applies to."""
        self._bottlenecks: dict[Hashable, list[_Bottleneck]] = {}
        self._divide_at_s = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._is_stopped = False
        if site_rate is not None:
            self._divide_soon()

    def stop(self) -> None:
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()

    @property
    def has_site_rate(self) -> bool:
        """Whether any machine of this site has set `site-rate`."""
        return self._site.limit is not None

    # --- events ----------------------------------------------------------------------------------

    def set_site_rate(self, site_rate: int | None) -> None:
        """Change this node's setting `site-rate`."""
        self._site.set_limit(site_rate)
        self._divide_soon()

    def link_up(self, link: PacedLink) -> None:
        """Begin to pace a link. To be called after the node has sent its `Distance`."""
        state = self._links[link] = _Link(link, self.is_background)
        link.set_background(self.background)
        link.send(Priority(0, self.is_background))
        self._apply(state)

    def link_lost(self, link: PacedLink) -> None:
        state = self._links.pop(link, None)
        if state is not None:
            self._busy.pop(state, None)
            self._leave_bottleneck(state)

    def distance_changed(self, link: PacedLink) -> None:
        """Set the rates again for a link that has become far or near, or whose round trip is
        shorter than it seemed."""
        state, now = self._links.get(link), self._clock()
        if state is None:
            return
        if not link.is_far:
            state.up.site_rate = state.down.site_rate = math.inf
        elif self._site.limit is not None:
            self._divide_site_rate(now)
            self._wake_at(self._divide_at_s)
        if state.is_near and (claims := self._site.known(now)):
            link.send(Claims(0, claims))
        self._apply(state)

    def chunk_queued(self, link: PacedLink) -> None:
        """Count a far link as busy for the site's limit, as a chunk is about to be sent."""
        if self._site.limit is not None and link.is_far and link in self._links:
            self._mark_as_busy(self._links[link], self._links[link].up)

    def swarm_crosses(self, swarm: int, is_awaited: IsAwaited) -> None:
        """Let a small foreground transfer pass when this node joins its swarm on a far link."""
        if self.is_small(swarm) and not (self.is_background or swarm in self.background):
            self._let_pass(swarm, is_awaited)

    def slice_arrives(self, link: PacedLink, swarm: int) -> None:
        """Note that a slice of a chunk begins or ends on a distant link."""
        state = self._links.get(link)
        if state is None:
            return
        state.swarm = swarm
        if self._yields(state) or (self._site.limit is not None and link.is_far):
            self._mark_as_busy(state, state.down)

    def on_message(self, link: PacedLink, message: Wire) -> None:
        """Handle a message of strew.protocol.pacing; of `Priority` only that for the whole link."""
        state, now = self._links.get(link), self._clock()
        if state is None:
            return
        match message:
            case Pace():
                if message.probe:
                    link.send(Echo(0, message.probe, int(1e6 * link.packets_rtt_s)))
                if message.is_passing and not (state.received_pace.is_passing or link.is_far):
                    self._let_pass(state, lambda: state.received_pace.is_passing)
                state.received_pace = message
            case Echo() if state.bottleneck is not None and 0 < 1e-6 * message.probe <= now:
                yielding, rtt_s = state.bottleneck.yielding, now - 1e-6 * message.probe
                queued_s = state.base_delay.queued_s(
                    rtt_s, now, is_starved=yielding.is_starved, packets_rtt_s=1e-6 * message.rtt_us
                )
                yielding.add_sample(queued_s)
            case Priority():
                state.is_background = self.is_background or message.is_background
                if state.is_distant and not state.is_greeted:
                    link.set_distant()
                state.is_greeted = True
                self.distance_changed(link)
            case Claims() if not link.is_far:
                self._site.on_claims(message.claims, now)
                if self._site.has_news:
                    self._divide_soon()
        self._apply(state)

    def _mark_as_busy(self, state: _Link, flow: _Flow) -> None:
        now = self._clock()
        flow.mark_as_busy(now)
        self._busy[state] = None
        if flow.demand is None and self._site.limit is not None:
            self._divide_soon()
        if flow.demand is None or (state.bottleneck is None and self._yields(state)):
            self._wake_at(now)

    # --- time ------------------------------------------------------------------------------------

    def _divide_soon(self) -> None:
        """Schedule a division of the site's limit. News within a short time is passed on
        together."""
        self._divide_at_s = min(self._divide_at_s, self._clock() + BUSY_EVERY_S / 4)
        self._wake_at(self._divide_at_s)

    def _wake_at(self, due_s: float) -> None:
        if self._is_stopped or due_s == math.inf:
            return
        if self._timer is not None:
            if self._timer.when() <= due_s:
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(due_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self.tick(self._clock())

    def tick(self, now: float) -> None:
        """Measure the busy links, and set the rates that are due."""
        for state in list(self._busy):
            self._measure(state, now)
        if self._divide_at_s <= now:
            self._divide_site_rate(now)
        if self._passing.transfers:
            self._give_way(now)
        is_busy = self._busy or self._passing.transfers
        due_s = min(self._divide_at_s, now + BUSY_EVERY_S if is_busy else math.inf)
        for bottlenecks in self._bottlenecks.values():
            for bottleneck in bottlenecks:
                if bottleneck.links:
                    if bottleneck.due_s <= now:
                        self._yield(bottleneck, now)
                    due_s = min(due_s, bottleneck.due_s)
        self._wake_at(due_s)

    def _measure(self, state: _Link, now: float) -> None:
        link = state.link
        state.up.measure(link.sent_bytes, link.is_sending, link.rtt_s, now)
        state.down.measure(link.arrived_bytes, link.is_receiving, link.rtt_s, now)
        if state.down.demand is not None and self._yields(state):
            if state.bottleneck is None:
                state.bottleneck = self._bottleneck_of(link, now)
                state.bottleneck.links.append(state)
        elif state.bottleneck is not None:
            self._leave_bottleneck(state)
            self._apply(state)
        if state.up.demand is None and state.down.demand is None:
            del self._busy[state]

    # --- the limit of the site -------------------------------------------------------------------

    def _divide_site_rate(self, now: float) -> None:
        far = [state for state in self._links.values() if state.link.is_far]
        ups, downs = [state.up for state in far], [state.down for state in far]
        claims = self._site.update(_demand_of(ups), _demand_of(downs), now)
        for share, flows in zip(self._site.shares(), (ups, downs), strict=True):
            _divide(share, flows)
        for state in far:
            if self._site.limit is not None and (state.link.is_sending or state.link.is_receiving):
                self._busy[state] = None  # its chunk may have begun before the limit was known
            self._apply(state)
        if claims:
            message = Claims(0, claims)
            for state in self._links.values():
                if state.is_near:
                    state.link.send(message)
        self._divide_at_s = math.inf
        if self._site.limit is not None:
            self._divide_at_s = now + (BUSY_EVERY_S if self._busy else IDLE_EVERY_S)

    # --- small transfers -------------------------------------------------------------------------

    def _let_pass(self, transfer: int | _Link, is_awaited: IsAwaited) -> None:
        """Make large transfers give way to a small one. `transfer` is a swarm of this node, or the
        link to a near peer that has asked."""
        now = self._clock()
        self._passing.begin(transfer, is_awaited, now)
        self._wake_at(now + BUSY_EVERY_S if self._gives_way else now)

    def _give_way(self, now: float) -> None:
        """Begin or cease to slow large transfers down, and to ask that of near peers, which may not
        follow the small one."""
        self._passing.review(now)
        transfers = self._passing.transfers
        if self._gives_way != bool(transfers):
            self._gives_way = bool(transfers)
            large = _Swarms(lambda swarm: swarm in self.background or not self.is_small(swarm))
            for link in self._links:
                is_slow = link.is_far and link.sending_rate < SLOW_BYTES_PER_S
                link.set_background(large if transfers and is_slow else self.background)
        if self._asks_for_way != any(isinstance(transfer, int) for transfer in transfers):
            self._asks_for_way = not self._asks_for_way
            for state in self._links.values():
                self._apply(state)

    # --- background transfers --------------------------------------------------------------------

    def _yields(self, state: _Link) -> bool:
        """Whether the chunks that arrive on a link are to yield."""
        return state.is_distant and (state.is_background or state.swarm in self.background)

    def _bottleneck_of(self, link: PacedLink, now: float) -> _Bottleneck:
        """Find or create the bottleneck of a link. Links from one site share a path. Those from
        different sites have controllers of their own, as the queue may be at the sender's end."""
        self._bottlenecks = {
            site: kept
            for site, known in self._bottlenecks.items()
            if (kept := [b for b in known if b.links or now - b.used_s < YIELDING_KEPT_S])
        }
        known = self._bottlenecks.setdefault(_site_of(link), [])
        for bottleneck in known:
            shorter_s, longer_s = sorted((bottleneck.rtt_s, link.rtt_s))
            if longer_s <= SAME_PATH_RATIO * shorter_s + NEAR_S:
                return bottleneck
        known.append(_Bottleneck(link.rtt_s, now))
        return known[-1]

    def _leave_bottleneck(self, state: _Link) -> None:
        if state.bottleneck is not None:
            state.bottleneck.links.remove(state)
            state.bottleneck, state.background_rate = None, FIRST_RATE
            state.arrivals.clear()

    def _yield(self, bottleneck: _Bottleneck, now: float) -> None:
        """Give all links the same rate, and probe one of them. If some cannot use theirs, the rate
        of the others rises until the queue shows."""
        links, yielding = bottleneck.links, bottleneck.yielding
        yielding.step(len(links) * max(state.arriving_per_s(now) for state in links), now)
        links.rotate()
        for state in links:
            state.background_rate = max(int(yielding.bytes_per_s / len(links)), LINK_RATE_MIN)
            self._apply(state, probe=int(1e6 * now) if state is links[0] else 0)
        bottleneck.used_s, bottleneck.due_s = now, now + yielding.step_s

    # --- rates in force --------------------------------------------------------------------------

    def _apply(self, state: _Link, probe: int = 0) -> None:
        """Bring the link's sender, its receiver and its peer up to date."""
        link, received_pace, sent_pace = state.link, state.received_pace, state.sent_pace
        rate = min(state.up.site_rate, received_pace.rate or math.inf)
        background = received_pace.background_rate or math.inf
        rates = ConnectionRates(_limit(rate), _limit(background))
        if state.is_background:
            rates = ConnectionRates(_limit(min(rate, background)))
        if rates != state.rates:
            state.rates = rates
            link.set_rates(rates)
        down = int(_limit(state.down.site_rate) or 0)
        background_down = state.background_rate if state.is_distant else 0
        is_slow = state.up.site_rate < HELD_BACK_BELOW
        is_passing = self._asks_for_way and state.is_near
        if (
            probe
            or is_passing != sent_pace.is_passing
            or is_slow != sent_pace.is_held_back
            or _is_news(down, sent_pace.rate)
            or _is_news(background_down, sent_pace.background_rate)
        ):
            state.sent_pace = Pace(0, down, background_down, is_slow, probe, is_passing)
            link.send(state.sent_pace)
        lowest = min(down or math.inf, state.background_rate if state.bottleneck else math.inf)
        is_held_back = received_pace.is_held_back or lowest < HELD_BACK_BELOW
        if is_held_back != state.is_held_back:
            state.is_held_back = is_held_back
            link.hold_back(math.inf if is_held_back else self._clock() + PROGRESS_S)


def _demand_of(flows: list[_Flow]) -> float:
    demands = (flow.demand.bytes_per_s for flow in flows if flow.demand is not None)
    return sum(max(demand, LINK_RATE_MIN) for demand in demands)


def _divide(share: float, flows: list[_Flow]) -> None:
    """Divide a machine's share among the busy flows. An idle one gets a rate to begin with, so low
    that all could begin at once."""
    demands = {flow: flow.demand.bytes_per_s for flow in flows if flow.demand is not None}
    shares = fair_shares(share, demands) if share < math.inf else {}
    for flow in flows:
        flow.site_rate = max(shares.get(flow, share / len(flows)), LINK_RATE_MIN)


def _limit(rate: float) -> float | None:
    return None if rate == math.inf else max(rate, LINK_RATE_MIN)


def _is_news(rate: int, before: int) -> bool:
    return max(rate, before) > NEWS_RATIO * min(rate, before)


def _site_of(link: PacedLink) -> Hashable:
    """What peers of one site usually have in common: their zone, or else their network."""
    if link.zone:
        return parent_of(link.zone) or link.zone
    try:
        packed = ipaddress.ip_address(link.host).packed
    except ValueError:
        return link.host
    return packed[:2] if len(packed) == 4 else packed[:6]
