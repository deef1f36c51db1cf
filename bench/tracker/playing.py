"""The announces and telemetry of each machine at a moment of a recorded transfer.

They are the product's own messages (strew.discovery.announce.protocol, strew.telemetry.protocol).
What a recording does not contain, such as what a link waited for, is made up.
"""

import random
from collections import deque
from collections.abc import Iterator

from bench.tracker.announce import host_of
from bench.tracker.spread import Spread
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.discovery.announce.protocol import Announce, Holding
from strew.protocol.messages import PeerId
from strew.protocol.publication import HoldingState
from strew.telemetry.protocol import (
    LINKS_MAX,
    LINKS_OVER_S,
    BanTelemetry,
    ChunkSource,
    Downlink,
    LinkTelemetry,
    NodeEvent,
    Telemetry,
    Uplink,
)
from strew.telemetry.timeline import LinkStates
from strew.telemetry.transfer_stats import TransferStats

FOLLOWS = ("crowd:*",)
PORT = 7301
BAN_S = 600.0
FULL = "no space left on the device"


class Player:
    """One machine: what it has got so far, and from whom."""

    def __init__(self, number: int, crowd: "Playing") -> None:
        recorded = crowd.spread.recorded
        self.number = number
        self.id = PeerId(f"{random.Random(f'{recorded.seed} {number}').getrandbits(128):032x}")
        self.host = host_of(number)
        self.rack = 0 if number == 0 else (number - 1) % recorded.racks
        self.zone = f"rack{self.rack}" if recorded.racks > 1 else ""
        self.kind = recorded.broken.kind(number) if number else ""
        self.have = Bitfield(crowd.chunk_count)
        if number == 0:
            self.have = Bitfield.full(crowd.chunk_count)
        self.stats = TransferStats(crowd.artifact, 0.0, fetches=number > 0)
        self.stats.origin = number == 0
        self.stats.neighbours = recorded.neighbours[number] or min(10, recorded.nodes)
        self.stats.found(self.have, recorded.lengths)
        self.arrived: deque[tuple[float, int, int]] = deque()
        self.left: deque[tuple[float, int, int]] = deque()
        """(moment, other machine, bytes) of chunks received and sent within LINKS_OVER_S."""
        self.reported_s = 0.0
        self.done = number == 0
        self.seen = 0
        self.stream = ""
        """The id of its open event stream."""


class Playing:
    """All machines at one moment of the recorded time, which `advance` moves on.

    `pace` is how many recorded seconds pass in one of the player's own, so that rates and windows
    are reported by a watcher's clock.
    """

    def __init__(self, spread: Spread, artifact: ArtifactId, pace: float = 1.0) -> None:
        recorded = spread.recorded
        self.spread = spread
        self.artifact = artifact
        self.pace = pace
        self.chunk_count = len(recorded.lengths)
        self.players = [Player(number, self) for number in range(recorded.nodes + 1)]
        self.breaks_s = recorded.size_bytes / recorded.rate_bytes_per_s / 3.0
        """When what is to break breaks (bench.tracker.spread.Broken)."""
        self.first_copies_s = _first_copies_s(spread)
        self.now_s = 0.0
        self._position = 0

    # --- time ------------------------------------------------------------------------------------

    def advance(self, now_s: float) -> None:
        """Let chunks arrive until `now_s` of the recorded time."""
        spread, players = self.spread, self.players
        times_s, end = spread.times_s, len(spread.times_s)
        lengths = spread.recorded.lengths
        position = self._position
        while position < end and times_s[position] <= now_s:
            target, source = players[spread.targets[position]], players[spread.sources[position]]
            chunk = spread.chunks[position]
            moment_s, length_bytes = times_s[position], lengths[chunk]
            position += 1
            way = ChunkSource.NEAR if source.rack == target.rack else ChunkSource.FAR
            target.have.add(chunk)
            target.stats.received(chunk, way if source.number else ChunkSource.ORIGIN, length_bytes)
            target.arrived.append((moment_s, source.number, length_bytes))
            source.stats.sent_bytes += length_bytes
            source.left.append((moment_s, target.number, length_bytes))
        self._position = position
        self.now_s = now_s

    def ends(self) -> Iterator[tuple[float, int]]:
        """(recorded time, machine) of all that are ever done, and of the full disks."""
        for number, done_s in enumerate(self.spread.recorded.done_s):
            if number and done_s >= 0.0:
                yield done_s, number
            elif number and self.players[number].kind == "paused":
                yield self.breaks_s, number

    def is_silent(self, player: Player) -> bool:
        """Whether a machine has stopped reporting."""
        return player.kind == "silent" and self.now_s >= self.breaks_s

    def is_paused(self, player: Player) -> bool:
        return player.kind == "paused" and self.now_s >= self.breaks_s

    # --- messages --------------------------------------------------------------------------------

    def joining(self, player: Player) -> Announce:
        """The announce of a machine before there is anything to fetch."""
        return Announce(
            node=player.id,
            host=player.host,
            port=PORT,
            zone=player.zone,
            follows=FOLLOWS,
            stream=player.stream,
        )

    def announce(self, player: Player) -> Announce:
        """The announce of a machine now."""
        state: HoldingState = "fetching"
        if self.is_paused(player):
            state = "paused"
        elif self._is_done(player):
            state = "seeding"
        holding = Holding(
            artifact=self.artifact,
            have_chunks=player.have.count,
            chunk_count=self.chunk_count,
            state=state,
            origin=player.number == 0,
            received_bytes=player.stats.received_bytes,
            received_origin_bytes=player.stats.by_source[ChunkSource.ORIGIN],
            duplicate_bytes=self._duplicates(player),
            sent_bytes=player.stats.sent_bytes,
            reason=FULL if state == "paused" else "",
        )
        return Announce(
            node=player.id,
            host=player.host,
            port=PORT,
            zone=player.zone,
            follows=FOLLOWS if player.number else (),
            holdings=(holding,),
            wants=(self.artifact,) if state == "fetching" else (),
            seen=player.seen,
            stream=player.stream,
        )

    def telemetry(self, player: Player, unix_s: float) -> Telemetry:
        """The telemetry of a machine now; begins a new interval."""
        self._forget_old(player)
        stats, at_s = player.stats, self.now_s / self.pace
        bad = player.kind == "bad" and self.now_s >= self.breaks_s
        stats.bad_chunks = 2 if bad else 0
        stats.duplicate_bytes = self._duplicates(player)
        stats.write_s = stats.received_bytes / 2e9
        stats.store_s = stats.write_s + stats.received_bytes / 1.5e9
        states = self._link_states(player)
        ends = not player.done and self._is_done(player)
        if ends:
            done_s = self.spread.recorded.done_s[player.number]
            stats.end(done_s / self.pace, states, failed=False)
        stats.sample(at_s, states)
        stats.update_fastest(at_s, stats.received_bytes, stats.sent_bytes)
        swarm = stats.telemetry(at_s, player.have, timeline=ends)
        player.reported_s = self.now_s
        liar = self.players[1 + player.number % (len(self.players) - 1)]
        return Telemetry(
            node=player.id,
            at_s=unix_s,
            swarms=(swarm,),
            links=self._links(player),
            bans=(BanTelemetry(liar.id, "2 chunks with wrong digests", BAN_S),) if bad else (),
            events=self._events(player),
        )

    # --- its parts -------------------------------------------------------------------------------

    def _is_done(self, player: Player) -> bool:
        done_s = self.spread.recorded.done_s[player.number]
        return player.number == 0 or 0.0 <= done_s <= self.now_s

    def _duplicates(self, player: Player) -> int:
        """Duplicate bytes so far: those of the whole run, spread evenly over its chunks."""
        total_bytes = self.spread.recorded.duplicates[player.number]
        return total_bytes * player.have.count // self.chunk_count if player.number else 0

    def _forget_old(self, player: Player) -> None:
        since_s = self.now_s - LINKS_OVER_S * self.pace
        for window in (player.arrived, player.left):
            while window and window[0][0] < since_s:
                window.popleft()

    def _links(self, player: Player) -> tuple[LinkTelemetry, ...]:
        totals: dict[int, list[int]] = {}
        for way, window in enumerate((player.left, player.arrived)):
            for _, other, length_bytes in window:
                totals.setdefault(other, [0, 0])[way] += length_bytes
        most = sorted(totals.items(), key=lambda total: -sum(total[1]))[:LINKS_MAX]
        return tuple(
            LinkTelemetry(self.players[other].id, sent, received)
            for other, (sent, received) in most
        )

    def _link_states(self, player: Player) -> LinkStates:
        """What its link did since its last message, as far as that shows."""
        receives, sends = (
            bool(window) and window[-1][0] > player.reported_s
            for window in (player.arrived, player.left)
        )
        lacks_first_copies = not player.have.complete and self.now_s < self.first_copies_s
        down = Downlink.NOWHERE if lacks_first_copies else Downlink.UNOFFERED
        if receives:
            down = Downlink.RECEIVING
        elif not player.have:
            down = Downlink.STARTING
        return LinkStates(
            down, Uplink.SENDING if sends else Uplink.UNWANTED, nowhere=int(lacks_first_copies)
        )

    def _events(self, player: Player) -> tuple[NodeEvent, ...]:
        if player.done or not self._is_done(player):
            return ()
        player.done = True
        ago_s = (self.now_s - self.spread.recorded.done_s[player.number]) / self.pace
        return (NodeEvent(ago_s, f"{self.artifact} is in place"),)


def _first_copies_s(spread: Spread) -> float:
    """When the machines together had every chunk."""
    left = set(range(len(spread.recorded.lengths)))
    for moment_s, chunk in zip(spread.times_s, spread.chunks, strict=True):
        left.discard(chunk)
        if not left:
            return moment_s
    return spread.end_s
