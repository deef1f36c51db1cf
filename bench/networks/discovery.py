"""Simulates gossip and the hash table without payload: `python -m bench.networks.discovery`.

    python -m bench.networks.discovery [--nodes 1000] [--case idle ...] [--minutes 10] [--profile]

The product's gossip and hash table (strew.node.sources) of N machines run over the simulated
network. Traffic includes all headers. Cases:

* `idle`: traffic of an idle machine in each direction, and separately that of the seed of all;
* `publication`: time until 99 % of the machines know a new publication;
* `death`: time until 95 % of the machines know that one was switched off;
* `loss`: living machines that are declared dead while 5 % and 20 % of all datagrams are lost;
* `lookup`: the hash table with links of 5 ms, while a tenth of the machines is replaced in ten
  minutes by new ones that know one address;
* `cold`: a new machine that knows one address and lacks an artifact that 3 others have.

Times are virtual, except how long a case took.
"""

import argparse
import cProfile
import math
import pstats
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from bench.harness.figures import Figure, number, surroundings
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId, artifact_id_of
from strew.discovery.dht.contact import key_of
from strew.discovery.dht.messages import ProvidersFound
from strew.discovery.gossip.exchange import AnswerExchange, Exchange
from strew.discovery.gossip.membership import MemberGone
from strew.discovery.gossip.names import NameUpdated
from strew.discovery.gossip.protocol import Member, MemberState
from strew.node.participation import Participation
from strew.node.sources import PeerSources
from strew.protocol.messages import Action, Event, Opened, PeerId, SendDatagram, Tick, swarm_key_of
from strew.protocol.publication import Publication
from strew.swarm.state.slots import UploadSlots
from strew.swarm.swarm import Swarm
from strew_experiments.sim.datagrams import Datagrams, Traffic
from strew_experiments.sim.fleet import ARTIFACT, SimConfig, SimFleet
from strew_experiments.sim.fleet import Machine as FleetMachine
from strew_experiments.sim.network import Host, Network
from strew_experiments.sim.tracker import EPOCH_S
from strew_experiments.sim.world import World

PORT = 7301
RATE_BYTES_PER_S = 125e6
EPOCH_MS = round(1000 * EPOCH_S)

GATHER_S = 25.0
"""Time until machines that started together have joined and are idle."""

REFRESHED_S = 70.0
"""Time until a new hash table has refreshed each of its buckets once."""

IDLE_S, IDLE_LARGE_S = 60.0, 30.0
"""Time for two exchanges of each machine, and for one in a fleet of more than `LARGE`."""

LARGE = 1000

PUBLICATIONS, PUBLICATION_EVERY_S = 5, 4.0
DEATHS, DEATH_EVERY_S, DEATH_KNOWN_S = 3, 5.0, 30.0

KEYS, HOLDERS = 40, 3
LOOKUPS_PER_S = 2
CHURN_RATIO, CHURN_S = 0.1, 600.0

KB = 1e3


class Machine:
    """One process: its sources of peers, whose actions it carries out."""

    def __init__(
        self,
        fleet: "DiscoveryFleet",
        host: Host,
        me: Member,
        seeds: Sequence[tuple[str, int]],
        known: Sequence[Member],
    ) -> None:
        rng = random.Random(fleet.world.rng.getrandbits(64))
        self.sources = PeerSources(
            me,
            rng,
            fleet.world.now,
            host=me.host,
            trackers=(),
            limited=True,
            seeds=seeds,
            known=known,
        )
        self.me = me
        self.host = host
        self.address = (me.host, me.port)
        self.alive = True
        self.parts: list[Participation] = []
        self._fleet = fleet
        self._tick_s: float | None = None
        fleet.datagrams.listen(self)

    def handle(self, event: Event) -> None:
        if self.alive:
            self.carry_out(self.sources.handle(event, self._fleet.world.now))

    def carry_out(self, actions: Iterable[Action]) -> None:
        fleet = self._fleet
        for action in actions:
            match action:
                case SendDatagram():
                    fleet.datagrams.send(self, action)
                case Exchange():
                    fleet.datagrams.exchange(self, action)
                case AnswerExchange():
                    fleet.datagrams.answer(self, action)
                case NameUpdated():
                    fleet.known_s.setdefault(action.publication.artifact, []).append(
                        fleet.world.now
                    )
                case MemberGone(state=MemberState.DEAD):
                    fleet.gone_s.setdefault(action.id, []).append(fleet.world.now)
                case ProvidersFound():
                    fleet.found.setdefault((self.me.id, action.key), set()).update(action.addresses)
        due_s = self.sources.deadline()
        if due_s is not None and due_s != self._tick_s:
            self._tick_s = due_s
            fleet.world.at(due_s, self._tick, due_s)

    def _tick(self, due_s: float) -> None:
        if self._tick_s == due_s:
            self._tick_s = None
            self.handle(Tick())

    def hold(self, artifact: ArtifactId) -> None:
        """From now on it has all of an artifact."""
        now = self._fleet.world.now
        opened = Opened(artifact, [1000], Bitfield.full(1))
        swarm = Swarm(
            swarm_key_of(artifact),
            self.me.id,
            opened.lengths,
            opened.have,
            UploadSlots(2),
            random.Random(1),
        )
        self.parts.append(Participation(swarm, opened, now))
        self.carry_out(self.sources.report(self.parts, (), now))


@dataclass
class DiscoveryFleet:
    """N machines that know each other, and what they reported."""

    nodes: int
    seed: int
    latency_s: float = 0.001
    loss: float = 0.0
    known_s: dict[ArtifactId, list[float]] = field(default_factory=dict)
    gone_s: dict[PeerId, list[float]] = field(default_factory=dict)
    found: dict[tuple[PeerId, int], set[tuple[str, int]]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.world = World(self.seed)
        self.network = Network(self.world, self.latency_s)
        self.datagrams = Datagrams(self.world, self.network, self.loss)
        hosts = [self._member() for _ in range(self.nodes)]
        known = [member for _, member in hosts]
        seeds = [(known[0].host, PORT)]
        self.machines = [Machine(self, host, member, seeds, known) for host, member in hosts]
        for machine in self.machines:
            machine.carry_out(())
        self.run(GATHER_S)

    def _member(self) -> tuple[Host, Member]:
        host = self.network.host(RATE_BYTES_PER_S, RATE_BYTES_PER_S)
        number = host.number
        address = f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}"
        peer = PeerId(f"{self.world.rng.getrandbits(128):032x}")
        return host, Member(peer, address, PORT, "", ("*",), EPOCH_MS + number)

    def run(self, seconds: float) -> None:
        """Let virtual time pass."""
        ended: list[bool] = []
        self.world.at(self.world.now + seconds, ended.append, True)
        self.world.run(lambda: bool(ended), math.inf)

    def random_machine(self) -> Machine:
        """A random machine that is running."""
        while not (machine := self.world.rng.choice(self.machines)).alive:
            pass
        return machine

    def kill(self, machine: Machine) -> None:
        """Switch a machine off."""
        machine.alive = machine.host.alive = False

    def start(self) -> Machine:
        """Add a machine that knows one address."""
        machine = Machine(self, *self._member(), [self.random_machine().address], ())
        machine.carry_out(())
        self.machines.append(machine)
        return machine

    @property
    def false_deaths(self) -> int:
        """How often a machine declared a running one dead."""
        living = {machine.me.id for machine in self.machines if machine.alive}
        return sum(len(times) for peer, times in self.gone_s.items() if peer in living)


# --- cases ---------------------------------------------------------------------------------------


def idle(options: argparse.Namespace) -> Iterator[Figure]:
    yield from _idle(DiscoveryFleet(options.nodes, options.seed))


def _idle(fleet: DiscoveryFleet) -> Iterator[Figure]:
    seconds = IDLE_S if fleet.nodes <= LARGE else IDLE_LARGE_S
    fleet.run(REFRESHED_S)
    traffic = fleet.datagrams.traffic
    before = {n: Traffic(total.sent_bytes, total.received_bytes) for n, total in traffic.items()}
    fleet.run(seconds)
    sent = [
        (total.sent_bytes - before[n].sent_bytes) / seconds / KB for n, total in traffic.items()
    ]
    received = [
        (total.received_bytes - before[n].received_bytes) / seconds / KB
        for n, total in traffic.items()
    ]
    mark = 2.0 if fleet.nodes <= LARGE else 3.0
    for way, rates in (("sent", sent), ("received", received)):
        yield _figure("idle", f"{way} by a machine, median", "kB/s", statistics.median(rates), mark)
        yield _figure(
            "idle", f"{way} by a machine, maximum without the seed", "kB/s", max(rates[1:]), mark
        )
        yield _figure("idle", f"{way} by the seed of all", "kB/s", rates[0], mark)


def publication(options: argparse.Namespace) -> Iterator[Figure]:
    yield from _publication(DiscoveryFleet(options.nodes, options.seed))


def _publication(fleet: DiscoveryFleet) -> Iterator[Figure]:
    last_s, most_s = [], []
    for count in range(PUBLICATIONS):
        artifact = artifact_id_of(b"published %d" % count)
        named = Publication(
            reference=f"app:{count}",
            artifact=artifact,
            version=EPOCH_MS + count,
            size_bytes=10**9,
            chunk_count=1000,
            published_s=EPOCH_S,
            name="app",
        )
        began_s, publisher = fleet.world.now, fleet.random_machine()
        holders = (publisher.sources.own_holder,)
        publisher.carry_out(publisher.sources.spread(named, began_s, holders))
        fleet.run(PUBLICATION_EVERY_S)
        times_s = sorted(known_s - began_s for known_s in fleet.known_s.get(artifact, ()))
        most_s.append(_reached(times_s, 0.99 * (fleet.nodes - 1)))
        last_s.append(_reached(times_s, fleet.nodes - 1))
    yield _figure("publication", "99 % of the machines know it", "s", most_s, 3.0)
    yield _figure("publication", "all machines know it", "s", last_s)


def death(options: argparse.Namespace) -> Iterator[Figure]:
    yield from _death(DiscoveryFleet(options.nodes, options.seed))


def _death(fleet: DiscoveryFleet) -> Iterator[Figure]:
    deaths: list[tuple[Machine, float]] = []
    for _ in range(DEATHS):
        deaths.append((fleet.random_machine(), fleet.world.now))
        fleet.kill(deaths[-1][0])
        fleet.run(DEATH_EVERY_S)
    fleet.run(DEATH_KNOWN_S)
    most_s = []
    for machine, died_s in deaths:
        times_s = sorted(known_s - died_s for known_s in fleet.gone_s.get(machine.me.id, ()))
        most_s.append(_reached(times_s, 0.95 * (fleet.nodes - DEATHS)))
    yield _figure("death", "95 % of the machines know", "s", most_s, 15.0)
    yield _figure("death", "false deaths", "times", fleet.false_deaths)


def together(options: argparse.Namespace) -> Iterator[Figure]:
    """`idle`, `publication` and `death` in one fleet, as starting a large one takes longest."""
    fleet = DiscoveryFleet(options.nodes, options.seed)
    yield from _idle(fleet)
    yield from _publication(fleet)
    yield from _death(fleet)


def loss(options: argparse.Namespace) -> Iterator[Figure]:
    for ratio in options.loss:
        fleet = DiscoveryFleet(options.nodes, options.seed, loss=ratio)
        fleet.run(60.0 * options.minutes)
        label = f"false deaths in {options.minutes:g} min at {ratio:.0%} loss"
        mark = 0.0 if ratio <= 0.05 else None
        yield _figure("loss", label, "times", fleet.false_deaths, mark)
        affected = {machine.me.id for machine in fleet.machines} & fleet.gone_s.keys()
        yield _figure("loss", f"machines affected at {ratio:.0%} loss", "machines", len(affected))


def lookup(options: argparse.Namespace) -> Iterator[Figure]:
    fleet = DiscoveryFleet(options.nodes, options.seed, latency_s=0.005)
    held: dict[ArtifactId, list[Machine]] = {}
    for count in range(KEYS):
        artifact = artifact_id_of(b"held %d" % count)
        held[artifact] = [fleet.random_machine() for _ in range(HOLDERS)]
        for machine in held[artifact]:
            machine.hold(artifact)
    fleet.run(10.0 + fleet.nodes / 30.0)
    every_s = CHURN_S / (CHURN_RATIO * fleet.nodes)
    fleet.world.at(fleet.world.now + every_s, _replace, fleet, every_s)
    records: list[dict[str, Any]] = []
    lookups = found = 0
    for _ in range(round(60.0 * options.minutes * LOOKUPS_PER_S)):
        artifact = fleet.world.rng.choice(list(held))
        holders = [machine.address for machine in held[artifact] if machine.alive]
        searcher = fleet.random_machine()
        if not holders or searcher.address in holders:
            continue
        searcher.carry_out(searcher.sources.find(artifact, fleet.world.now))
        fleet.run(1.0 / LOOKUPS_PER_S)
        if not searcher.alive:
            continue
        lookups += 1
        key = key_of(artifact)
        found += not fleet.found.get((searcher.me.id, key), set()).isdisjoint(holders)
        dht = searcher.sources.snapshot(fleet.world.now)["dht"]
        this_search = ("find", f"{key:040x}")
        ended = [r for r in dht["records"] if (r["purpose"], r["target"]) == this_search]
        records += ended[-1:]
    first_s = [record["first_s"] for record in records if record["first_s"] is not None]
    yield _figure(
        "lookup", "lookups that found a holder", "%", 100 * found / lookups, 99.0, up=True
    )
    hops = [record["hops"] for record in records]
    yield _figure("lookup", "hops, median", "hops", statistics.median(hops), 6.0)
    yield _figure("lookup", "hops, maximum", "hops", max(hops), 6.0)
    yield _figure(
        "lookup", "first holder found, median", "ms", 1e3 * statistics.median(first_s), 250
    )
    yield _figure("lookup", "first holder found, maximum", "ms", 1e3 * max(first_s))
    whole_s = [record["seconds"] for record in records]
    yield _figure("lookup", "lookup finished, median", "ms", 1e3 * statistics.median(whole_s))
    queries = [record["queries"] for record in records]
    yield _figure("lookup", "queries of a lookup, median", "queries", statistics.median(queries))


def _replace(fleet: DiscoveryFleet, every_s: float) -> None:
    """Switch one machine off and start another one."""
    fleet.kill(fleet.random_machine())
    fleet.start()
    fleet.world.at(fleet.world.now + every_s, _replace, fleet, every_s)


def cold(options: argparse.Namespace) -> Iterator[Figure]:
    arrives_s = 40.0 + options.nodes / 30.0
    machines = [FleetMachine() for _ in range(options.nodes)]
    machines.append(FleetMachine(cold=True, starts_s=arrives_s))
    config = SimConfig(nodes=len(machines), seed=options.seed, latency_s=0.001, trackerless=True)
    fleet = SimFleet(config, machines)
    world, newcomer = fleet.world, fleet.peers[-1]
    fleet.gather()
    count = len(fleet.lengths)
    for peer in fleet.peers[:HOLDERS]:
        world.at(0.0, peer.handle, Opened(ARTIFACT, fleet.lengths, Bitfield.full(count)))
    lacks = Opened(ARTIFACT, fleet.lengths, Bitfield(count))
    world.at(arrives_s, newcomer.handle, lacks)
    known = newcomer.node.book.known
    world.run(lambda: bool(known.get(swarm_key_of(ARTIFACT))), arrives_s + 60.0)
    yield _figure("cold", "first holder found", "s", world.now - arrives_s, 2.0)
    world.run(lambda: newcomer.received_bytes > 0, arrives_s + 60.0)
    yield _figure("cold", "first chunk stored", "s", world.now - arrives_s, 2.0)


def _reached(times_s: list[float], count: float) -> float:
    """The time at which `count` machines knew it; infinite if they never did."""
    place = math.ceil(count) - 1
    return times_s[place] if place < len(times_s) else math.inf


def _figure(
    case: str,
    label: str,
    unit: str,
    measured: float | Sequence[float],
    mark: float | None = None,
    *,
    up: bool = False,
) -> Figure:
    samples = tuple(measured) if isinstance(measured, Sequence) else (float(measured),)
    return Figure(case=case, what=label, unit=unit, samples=samples, mark=mark, at_least=up)


CASES: dict[str, Callable[[argparse.Namespace], Iterator[Figure]]] = {
    "idle": idle,
    "publication": publication,
    "death": death,
    "together": together,
    "loss": loss,
    "lookup": lookup,
    "cold": cold,
}


def main() -> int:
    options = parse()
    for name, value in surroundings().items():
        print(f"{name:9} {value}")
    print(f"{'nodes':9} {options.nodes}, seed {options.seed}\n")
    print("| case | what | worst | mark | |")
    print("|---|---|---|---|---|", flush=True)
    profile = cProfile.Profile() if options.profile else None
    for name in options.case or ("together", "loss", "lookup", "cold"):
        began_s = time.perf_counter()
        if profile is not None:
            profile.enable()
        for figure in CASES[name](options):
            print(row(figure), flush=True)
        if profile is not None:
            profile.disable()
        print(f"| {name} | took | {time.perf_counter() - began_s:.0f} s | | |", flush=True)
    if profile is not None:
        pstats.Stats(profile).sort_stats("tottime").print_stats(30)
    return 0


def row(figure: Figure) -> str:
    """A row of the table, with the worst sample."""
    worst = min(figure.samples) if figure.at_least else max(figure.samples)
    mark = verdict = ""
    if figure.mark is not None:
        mark = f"{'≥' if figure.at_least else '≤'} {number(figure.mark)}"
        passed = worst >= figure.mark if figure.at_least else worst <= figure.mark
        verdict = "passed" if passed else "missed"
    return f"| {figure.case} | {figure.what} | {number(worst)} {figure.unit} | {mark} | {verdict} |"


def parse() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.networks.discovery",
        description="Simulate gossip and the hash table, and measure them.",
    )
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--case", action="append", choices=CASES, help="which (default: all)")
    parser.add_argument("--minutes", type=float, default=10.0, help="virtual, of loss and lookup")
    parser.add_argument("--loss", type=float, nargs="+", default=[0.05, 0.2])
    parser.add_argument("--profile", action="store_true", help="print where CPU time went")
    return parser.parse_args()


if __name__ == "__main__":
    sys.exit(main())
