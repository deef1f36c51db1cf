"""The neighbours of one node in a fleet of 1000, for bench.cases.in_fleet.

    python -m bench.cases.neighbours PORT MANIFEST FILE

One neighbour for each stripe pushes that stripe's chunks to the node, which passes one stripe on to
as many others. All of them announce chunks as often as real nodes do.
"""

import json
import os
import secrets
import signal
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

from bench.cases.peers import Link
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.node.dialling import NEIGHBOURS_DEFAULT
from strew.protocol.messages import Have, Join, Plan, PlanMember, Role, Wire, swarm_key_of
from strew.swarm.layout import FANOUT
from strew.swarm.push.routes import Route
from strew.swarm.state.frontier import Frontier

MACHINES = 1000

PLACE = FANOUT
"""The node's place: the entry of the first stripe sends to it, and it sends to inner nodes."""

AHEAD_MAX = 32
"""The chunks by which one stripe may be ahead of another, as the origin keeps them together."""

QUIET_S = 0.3
"""The node has sent all that it will when nothing has come for this time."""


class Neighbours:
    """Links to a node, which it takes for its neighbours."""

    def __init__(self, port: int, manifest: Manifest, fd: int) -> None:
        self._manifest, self._fd, self._swarm = manifest, fd, swarm_key_of(manifest.id)
        self._joined = threading.Semaphore(0)
        self._links = [Link(port, self._on_message) for _ in range(NEIGHBOURS_DEFAULT)]
        ids = [secrets.token_hex(16) for _ in range(MACHINES)]
        ids[PLACE] = self._links[0].other
        for link, target in zip(self._links, self._route_of(ids, port).targets, strict=False):
            ids[ids.index(target.id)] = link.node
        self._route = self._route_of(ids, port)
        frontier = Frontier(manifest.chunk_count)
        frontier.on_plan(*self._route.course())
        self._period = frontier.least_lag
        self._moved = threading.Condition()
        self._next = [0] * self._route.stripes
        """By stripe: the chunk that is being pushed."""
        self._received: list[float] = []
        """When each chunk began that the node has passed on."""

    def _route_of(self, ids: list[str], port: int) -> Route:
        """The node dials no machine of the plan, as it has links to all of its targets."""
        members = [PlanMember(member, "127.0.0.1", port) for member in ids]
        plan = Plan(self._swarm, 1, "0" * 32, FANOUT, [members], 0, PLACE)
        return Route(plan, tuple(self._manifest.lengths))

    def _on_message(self, message: Wire) -> None:
        if isinstance(message, Join):
            self._joined.release()

    def transfer(self) -> dict[str, float]:
        """Wait until the node wants the artifact, and push it. Returns the seconds that this took,
        and the number of chunks that the node has passed on."""
        count, route = self._manifest.chunk_count, self._route
        for _ in self._links:
            self._joined.acquire()
        for link in self._links:
            link.send(Join(self._swarm, self._manifest.id, Bitfield(count).to_wire(), count))
        pushers = self._links[-route.stripes :]
        time.sleep(QUIET_S)  # the plan must not overtake the Joins of its targets
        pushers[0].send(route.plan)
        time.sleep(QUIET_S)
        for link in self._links[: len(route.targets)]:
            threading.Thread(target=self._receive, args=(link,), daemon=True).start()
        threads = [threading.Thread(target=self._push, args=pair) for pair in enumerate(pushers)]
        began_s = time.monotonic()
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        ended_s = time.monotonic()
        while time.monotonic() < max([ended_s, *self._received[-1:]]) + QUIET_S:
            time.sleep(QUIET_S / 10)
        ended_s = max([ended_s, *self._received[-1:]])
        return {"seconds": ended_s - began_s, "chunks": len(self._received)}

    def _receive(self, link: Link) -> None:
        with suppress(OSError):
            link.data.drop(sys.maxsize, lambda index: self._received.append(time.monotonic()))

    def _push(self, stripe: int, link: Link) -> None:
        count = self._manifest.chunk_count
        for index in (i for i in range(count) if self._route.stripe_of[i] == stripe):
            self._wait_for_turn(stripe, index)
            role = Role.OWNED if self._route.is_inner(index) else Role.COPIED
            link.data.push(self._fd, self._manifest, range(index, index + 1), role)
            self._announce(index)
        self._wait_for_turn(stripe, count)

    def _wait_for_turn(self, stripe: int, index: int) -> None:
        with self._moved:
            self._next[stripe] = index
            self._moved.notify_all()
            self._moved.wait_for(lambda: index <= min(self._next) + AHEAD_MAX)

    def _announce(self, index: int) -> None:
        """The neighbours whose turn it is announce the chunks since their last turn. They are a
        little behind, as else the node would not send these to its targets."""
        period, end = self._period, index - 4 * AHEAD_MAX
        for number, link in enumerate(self._links):
            if end > 0 and end % period == number * period // len(self._links):
                link.send(Have(self._swarm, list(range(max(0, end - period), end))))


def main() -> None:
    manifest = Manifest.parse(Path(sys.argv[2]).read_bytes())
    neighbours = Neighbours(int(sys.argv[1]), manifest, os.open(sys.argv[3], os.O_RDONLY))
    print(json.dumps({"type": "linked"}), flush=True)
    print(json.dumps({"type": "result", **neighbours.transfer()}), flush=True)
    signal.pause()  # the connections stay open until it is ended


if __name__ == "__main__":
    main()
