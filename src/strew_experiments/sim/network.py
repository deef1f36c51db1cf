"""Network: hosts, their links, and how concurrent flows share them.

The model is fluid. Each host has an uplink and a downlink. A host divides its uplink evenly among
the flows that it sends; what a flow cannot use goes to the others (water-filling). A full downlink
is divided in the same way, and so is the trunk of a zone (sim.topology). A flow gets the least of
its shares. This is max-min fairness up to one step: a flow that is limited at its receiver returns
its share to the sender's other flows at once, and their gain is passed on when one of their ends
changes next.

The sender's queue: a kernel takes some payload of each connection in advance. So a chunk counts as
sent before its last byte leaves (`mark`), and a control message waits behind the payload that is
queued for all connections; the same at the receiver if its downlink is full. Without that queue a
simulation is wrong by tenths of the bound, in both directions.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from strew_experiments.sim.topology import Route, Topology, Trunk
from strew_experiments.sim.world import World

SEND_QUEUE_S = 0.002
SEND_QUEUE_FRAMES_BYTES = 16 << 10
SEND_QUEUE_BYTES_MIN = 24 << 10
SEND_QUEUE_BYTES_MAX = 4 << 20
"""The product's send window of a connection (strew.net.payload.window): rate x (round trip and
slack), within limits."""

FAST_BYTES_PER_S, FAST_AFTER_S = 64 << 20, 0.25
FAST_QUEUE_S, FAST_QUEUE_BYTES_MAX, FAST_SHARES = 0.03, 512 << 10, 24
"""The larger window of a node that has measured such a rate: there two dozen connections share an
uplink."""

KERNEL_RATIO = 1.5
"""Payload that the kernel takes over the window it is told: it doubles the value and counts its own
overhead."""

SHARES = 3
"""Connections that share a busy uplink, for the rate of one."""

RETRY_FIRST_S = 0.2
"""TCP's first retransmission timeout, which doubles each time (RFC 6298): after a partition a
connection resumes at its next retransmission."""

NEVER_S = 1e30
FULL_RATIO = 0.98
"""A link with this utilisation counts as full: messages queue for it."""

SLACK = 1.0 + 1e-6

TRUNK_FILLED_RATIO = 0.995
"""A trunk that limits flows is divided again when its utilisation falls below this."""

TRUNK_ROUNDS = 8
"""How often in a row trunks and uplinks are divided in turn. After that, shares only shrink."""


@dataclass(slots=True, eq=False)
class Flow:
    """Bytes that one host sends to another. Sizes and rates are payload times the route's `cost`.

    `marked` is called once, when no more than `mark_bytes` are left to send; below 0: never.
    `rate_max` is a limit that does not come from the links.
    """

    source: Host
    target: Host
    route: Route
    size_bytes: float
    at_s: float
    done: Callable[[Flow], None]
    rate_max: float = math.inf
    left_bytes: float = 0.0
    rate: float = 0.0
    end_s: float = NEVER_S
    mark_bytes: float = -1.0
    marked: Callable[[], None] | None = None

    def __post_init__(self) -> None:
        self.left_bytes = self.size_bytes


class Host:
    """One machine in the network. Rates are payload in bytes/s."""

    def __init__(self, number: int, up: float, down: float, rack: int, queue_bytes: float) -> None:
        self.number = number
        self.queue_bytes = queue_bytes
        self.up_bytes_per_s = up
        self.down_bytes_per_s = down
        self.rack = rack
        self.alive = True
        self.side = 0
        self.outgoing: list[Flow] = []
        self.incoming: list[Flow] = []
        self.receiving = 0.0
        self.sent_bytes = 0.0
        self.fast_after_bytes = FAST_AFTER_S * up if up >= FAST_BYTES_PER_S else math.inf
        deep_bytes = KERNEL_RATIO * min(up / FAST_SHARES * FAST_QUEUE_S, FAST_QUEUE_BYTES_MAX)
        self.deep_queue_bytes = max(queue_bytes, deep_bytes)
        self.received_bytes = 0.0
        self.imported_bytes = 0.0
        """Received from other sites."""
        self.wake_s = NEVER_S


class Network:
    """Hosts and flows on a world's clock. `latency_s` is one way, between two hosts of a rack."""

    def __init__(self, world: World, latency_s: float, topology: Topology | None = None) -> None:
        self.world = world
        self.latency_s = latency_s
        self.topology = topology or Topology(latency_s)
        self.hosts: list[Host] = []
        self.crossed_bytes = 0.0
        self._whole_s = 0.0
        self._busy = False
        self._senders: list[Host] = []
        self._receivers: list[Host] = []
        self._changed_trunks: dict[Trunk, None] = {}

    def host(self, up_bytes_per_s: float, down_bytes_per_s: float, rack: int = 0) -> Host:
        """Add a machine."""
        wanted = up_bytes_per_s / SHARES * (2.0 * self.latency_s + SEND_QUEUE_S)
        wanted += SEND_QUEUE_FRAMES_BYTES
        queue_bytes = KERNEL_RATIO * min(max(wanted, SEND_QUEUE_BYTES_MIN), SEND_QUEUE_BYTES_MAX)
        host = Host(len(self.hosts), up_bytes_per_s, down_bytes_per_s, rack, queue_bytes)
        self.hosts.append(host)
        return host

    def route(self, source: Host, target: Host) -> Route:
        """The route from one host to another."""
        return self.topology.route(source.rack, target.rack)

    def can_dial(self, source: Host, target: Host) -> bool:
        """Whether a connection can be opened now: no NAT or partition is in the way."""
        return self.route(source, target).is_open and self.severed_s(source, target) <= 0.0

    # --- partitions ------------------------------------------------------------------------------

    def cut(self, hosts: Sequence[Host], seconds: float) -> None:
        """Separate these hosts from all others for this long."""
        tries_s = RETRY_FIRST_S
        while tries_s < seconds:
            tries_s = 2.0 * tries_s + RETRY_FIRST_S
        self._whole_s = self.world.now + tries_s
        for host in hosts:
            host.side = 1
        self._divide_all()
        self.world.at(self._whole_s, self._heal)

    def _heal(self) -> None:
        for host in self.hosts:
            host.side = 0
        self._divide_all()

    def _divide_all(self) -> None:
        self._senders.extend(self.hosts)
        if not self._busy:
            self._settle()

    def severed_s(self, source: Host, target: Host) -> float:
        """How much longer two hosts are separated."""
        return 0.0 if source.side == target.side else self._whole_s - self.world.now

    # --- flows -----------------------------------------------------------------------------------

    def start(
        self,
        source: Host,
        target: Host,
        size_bytes: float,
        done: Callable[[Flow], None],
        rate_max: float = math.inf,
    ) -> Flow:
        """Start a flow; `done(flow)` when the last byte was sent (see `transit_s`)."""
        route = self.route(source, target)
        cost = route.cost
        flow = Flow(source, target, route, cost * size_bytes, self.world.now, done, cost * rate_max)
        source.outgoing.append(flow)
        target.incoming.append(flow)
        for trunk in flow.route.trunks:
            trunk.flows[flow] = None
            self._trunk_changed(trunk)
        self._senders.append(source)
        if not self._busy:
            self._settle()
        return flow

    def mark(self, flow: Flow, left_bytes: float, marked: Callable[[], None]) -> None:
        """Call `marked()` when no more than `left_bytes` of a flow are left; never at once."""
        self._advance(flow)
        flow.mark_bytes = min(flow.route.cost * left_bytes, flow.left_bytes)
        flow.marked = marked
        self._schedule_end(flow)
        self._schedule_wake(flow.source)

    def stop(self, flow: Flow) -> float:
        """Stop a flow; returns the bytes that were not sent. `done` is not called."""
        if flow not in flow.source.outgoing:
            return 0.0
        self._advance(flow)
        self._remove(flow)
        if not self._busy:
            self._settle()
        return flow.left_bytes / flow.route.cost

    def _remove(self, flow: Flow) -> None:
        source, target = flow.source, flow.target
        source.outgoing.remove(flow)
        target.incoming.remove(flow)
        target.receiving -= flow.rate
        moved = (flow.size_bytes - flow.left_bytes) / flow.route.cost
        source.sent_bytes += moved
        if source.sent_bytes >= source.fast_after_bytes:
            source.queue_bytes, source.fast_after_bytes = source.deep_queue_bytes, math.inf
        target.received_bytes += moved
        if source.rack != target.rack:
            self._leave_route(flow, moved)
        self._senders.append(source)
        if (target.receiving + flow.rate) * SLACK >= target.down_bytes_per_s:
            self._receivers.append(target)
        flow.rate = 0.0

    def _leave_route(self, flow: Flow, moved_bytes: float) -> None:
        route = flow.route
        self.crossed_bytes += moved_bytes
        for zone in route.leaves:
            zone.left_bytes += moved_bytes
        for zone in route.enters:
            zone.entered_bytes += moved_bytes
        if route.is_far:
            flow.target.imported_bytes += moved_bytes
        for trunk in route.trunks:
            del trunk.flows[flow]
            trunk.load = trunk.load - flow.rate if trunk.flows else 0.0
            self._trunk_changed(trunk)

    def _advance(self, flow: Flow) -> None:
        now = self.world.now
        if now > flow.at_s:
            left = flow.left_bytes - flow.rate * (now - flow.at_s)
            flow.left_bytes = left if left > 0.0 else 0.0
            flow.at_s = now

    # --- sharing ---------------------------------------------------------------------------------

    def _settle(self) -> None:
        """Divide the links again where a flow began or ended."""
        senders, receivers = self._senders, self._receivers
        if receivers:
            for receiver in receivers:
                for flow in receiver.incoming:
                    senders.append(flow.source)
            receivers.clear()
        self._divide_uplinks()
        rounds = 0
        while self._changed_trunks:
            rounds += 1
            trunks, self._changed_trunks = self._changed_trunks, {}
            for trunk in trunks:
                if trunk.load > trunk.bytes_per_s * SLACK:
                    self._divide_trunk(trunk, rounds <= TRUNK_ROUNDS)
                elif rounds <= TRUNK_ROUNDS and _has_spare_rate(trunk):
                    self._divide_trunk(trunk, True)
                self._divide_uplinks()

    def _divide_uplinks(self) -> None:
        for sender in dict.fromkeys(self._senders):
            if sender.outgoing:
                self._divide_up(sender)
        self._senders.clear()

    def _trunk_changed(self, trunk: Trunk) -> None:
        if trunk.even:
            trunk.share = trunk.bytes_per_s / max(1, len(trunk.flows))
        else:
            self._changed_trunks[trunk] = None

    def _divide_trunk(self, trunk: Trunk, may_grow: bool) -> None:
        """Set the share at which the flows fill a trunk. If it `may_grow`, the uplinks of their
        senders are divided again; otherwise flows are only slowed, so that dividing ends."""
        demands = sorted([_demand(flow, trunk) if may_grow else flow.rate for flow in trunk.flows])
        left, count, share = trunk.bytes_per_s, len(demands), math.inf
        for demand in demands:
            if demand > left / count:
                share = left / count
                break
            left -= demand
            count -= 1
        lower = min(share, trunk.share)
        trunk.share = share
        for flow in trunk.flows:
            if may_grow:
                if flow.rate * SLACK >= lower:
                    self._senders.append(flow.source)
            elif flow.rate > share:
                self._set_rate(flow, share)

    def _divide_up(self, sender: Host) -> None:
        """Divide the uplink among its flows, none more than its receiver can take."""
        caps: list[tuple[float, int]] = []
        outgoing = sender.outgoing
        for position in range(len(outgoing)):
            flow = outgoing[position]
            target = flow.target
            down = target.down_bytes_per_s
            count = len(target.incoming)
            cap = down if count == 1 else max(down / count, down - target.receiving + flow.rate)
            if cap > flow.rate_max:
                cap = flow.rate_max
            if sender.rack != target.rack:
                cap = min(cap, flow.route.bytes_per_s)
                for trunk in flow.route.trunks:
                    cap = min(cap, trunk.share)
            if sender.side != target.side:
                cap = 0.0
            caps.append((cap, position))
        caps.sort()
        left = sender.up_bytes_per_s
        count = len(caps)
        for cap, position in caps:
            share = left / count
            rate = cap if cap < share else share
            left -= rate
            count -= 1
            flow = outgoing[position]
            if rate != flow.rate:
                self._set_rate(flow, rate)
        for flow in outgoing:
            target = flow.target
            if target.receiving > target.down_bytes_per_s * SLACK:
                self._divide_down(target)
        self._schedule_wake(sender)

    def _divide_down(self, target: Host) -> None:
        """Limit the flows of a full downlink to a fair share."""
        incoming = sorted([(flow.rate, position) for position, flow in enumerate(target.incoming)])
        left = target.down_bytes_per_s
        count = len(incoming)
        for rate, position in incoming:
            share = left / count
            if rate > share:
                self._set_rate(target.incoming[position], share)
                rate = share
            left -= rate
            count -= 1

    def _set_rate(self, flow: Flow, rate: float) -> None:
        self._advance(flow)
        flow.target.receiving += rate - flow.rate
        for trunk in flow.route.trunks:
            trunk.load += rate - flow.rate
            self._trunk_changed(trunk)
        flow.rate = rate
        self._schedule_end(flow)

    def _schedule_end(self, flow: Flow) -> None:
        """Set when the flow reaches its mark, if it has one, or its end."""
        if flow.rate <= 0.0:
            flow.end_s = NEVER_S
            return
        left = flow.left_bytes
        if flow.mark_bytes >= 0.0:
            left -= flow.mark_bytes
        flow.end_s = flow.at_s + left / flow.rate

    # --- ends ------------------------------------------------------------------------------------

    def _schedule_wake(self, host: Host) -> None:
        """Plan a check of the host at the next end of a flow; an early one does nothing."""
        end_s = NEVER_S
        for flow in host.outgoing:
            if flow.end_s < end_s:
                end_s = flow.end_s
        if end_s < host.wake_s - 1e-12:
            host.wake_s = end_s
            self.world.at(end_s, self._wake, host, end_s)

    def _wake(self, host: Host, due_s: float) -> None:
        if host.wake_s != due_s:
            return
        host.wake_s = NEVER_S
        now = self.world.now
        limit_s = now + 1e-9
        ended = [flow for flow in host.outgoing if flow.end_s <= limit_s]
        if ended:
            outer, self._busy = self._busy, True
            for flow in ended:
                if flow.mark_bytes >= 0.0:
                    self._reach_mark(flow)
                    continue
                flow.left_bytes = 0.0
                flow.at_s = now
                self._remove(flow)
                flow.done(flow)
            self._busy = outer
            if not outer:
                self._settle()
        self._schedule_wake(host)

    def _reach_mark(self, flow: Flow) -> None:
        self._advance(flow)
        flow.mark_bytes = -1.0
        marked, flow.marked = flow.marked, None
        self._schedule_end(flow)
        assert marked is not None
        marked()

    # --- control ---------------------------------------------------------------------------------

    def transit_s(self, source: Host, target: Host) -> float:
        """How long a byte that leaves a host now is on its way: half of the round trip, and the
        wait at a full trunk."""
        route = self.route(source, target)
        wait_s = 0.0
        for trunk in route.trunks:
            if trunk.queue_s > wait_s and trunk.load >= FULL_RATIO * trunk.bytes_per_s:
                wait_s = trunk.queue_s
        return route.latency_s + wait_s

    def control_delay_s(self, source: Host, target: Host, size_bytes: int) -> float:
        """How long a control message of this size takes one way if it is sent now."""
        up, down = source.up_bytes_per_s, target.down_bytes_per_s
        delay_s = self.transit_s(source, target) + size_bytes / up + self.severed_s(source, target)
        if source.outgoing:
            delay_s += self.queue_bytes(source) / up
        if target.receiving >= FULL_RATIO * down:
            queued = 0.0
            for flow in target.incoming:
                queued += flow.source.queue_bytes
            delay_s += queued / down
        return delay_s

    def queue_bytes(self, source: Host) -> float:
        """Payload that the kernel sends before a new message. Without a full uplink there is none:
        what is queued then waits for its receiver."""
        sending = queued = 0.0
        queue_bytes = source.queue_bytes
        for flow in source.outgoing:
            sending += flow.rate
            queued += queue_bytes if flow.left_bytes > queue_bytes else flow.left_bytes
        return queued if sending >= FULL_RATIO * source.up_bytes_per_s else 0.0


def _has_spare_rate(trunk: Trunk) -> bool:
    """Whether a trunk limits its flows although it is not full."""
    return trunk.share < math.inf and trunk.load < TRUNK_FILLED_RATIO * trunk.bytes_per_s


def _demand(flow: Flow, trunk: Trunk) -> float:
    """The most that a flow could use of a trunk. One that stays below the shares of all its trunks
    is limited by a host or by loss."""
    elsewhere = math.inf
    for other in flow.route.trunks:
        if other is not trunk and other.share < elsewhere:
            elsewhere = other.share
    return flow.rate if flow.rate * SLACK < min(elsewhere, trunk.share) else elsewhere
