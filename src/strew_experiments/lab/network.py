"""The machines of a lab: network namespaces, connected to a switch by links shaped both ways.

Host 0 is the origin. The switch is a bridge in a namespace of its own, from which the lab connects
to the hosts. A token bucket (tc-tbf(8)) at the host's end of a link limits what the host sends, and
one at the switch's end what it receives. So packets queue as on real networks: at the sender, and
at the switch if several hosts send to one.

The MAC addresses of all hosts and ports are configured. So there is no ARP and no flooding. The
kernel's neighbour table (1024 entries for all namespaces) cannot overflow either, because permanent
entries do not count.

With sites, each has a bridge and a subnet of its own, and a router (routers.py). The router's two
interfaces have the buckets of the site's link. The lab has an address on each bridge, so its own
requests never cross a site's link, and reach hosts behind NAT too.

    hosts -- bridge -- router -- delay line -- router -- bridge -- hosts
"""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from strew.store.system.cores import available_cores
from strew.tasks import stoppable, together
from strew_experiments.lab import namespaces, routers
from strew_experiments.lab.config import (
    ETHERNET_BYTES,
    HEADERS_BYTES,
    MTU_BYTES,
    SITE_MTU_BYTES,
    LabConfig,
    goodput,
)
from strew_experiments.lab.cores import Load
from strew_experiments.lab.memory import warmed
from strew_experiments.lab.processes import Account

Value = TypeVar("Value")

PREFIX = "strewlab"
"""Start of the names of namespaces and control groups; the lab's process id follows."""

WITH_PRIORITY = ("sh", "-c", '{ echo $0 >/proc/$$/autogroup; } 2>&-; exec nice -n $0 "$@"', "-15")
"""Runs a command of the origin. On full cores it would get the share of one machine, although all
others wait for it. Linux may share the cores among sessions first (sched(7), "autogroup")."""

SWITCH = "switch"
SWITCH_ADDRESS = "10.213.255.254"
BRIDGE = "bridge"
CARD = "eth0"

FRAME_BYTES = MTU_BYTES + ETHERNET_BYTES

BURST_S = 0.002
BURST_FRAMES = 2
"""Burst of a bucket: seconds of its rate, and minimum number of frames. Lower: tokens are lost when
the kernel refills the bucket late; higher: an idle link exceeds its rate for longer."""

QUEUE_S = 0.05
QUEUE_FRAMES = 32
"""Queue of a bucket, in the same units. Lower: packets are dropped when several hosts send to one;
higher: latency rises."""

SITE_QUEUE_S = 0.1
"""Queue of a site's link in each direction, in seconds of its rate."""

FIREWALL_SETTINGS = Path("/proc/sys/net/bridge")

TURNS_PER_CORE = 4
"""Hosts that start at a time. Higher: all become ready at once, and their first requests time out
on the origin's link; lower: cores are idle while a process waits."""

KILLED_WITHIN_S = 5.0
LOOK_EVERY_S = 0.01


@dataclass(frozen=True, slots=True)
class Host:
    """One machine. `folder` is its disk. `late_s`: see LabConfig.late_s_of."""

    number: int
    namespace: str
    address: str
    folder: Path
    rate_bytes_per_s: int | None
    late_s: float = 0.0
    site: int = 0

    @property
    def port(self) -> str:
        """Its port on the switch."""
        return f"port{self.number}"

    @property
    def goodput_bytes_per_s(self) -> float | None:
        """Rate of TCP payload on its link, in each direction."""
        return None if self.rate_bytes_per_s is None else goodput(self.rate_bytes_per_s)


class Crossed(NamedTuple):
    """TCP payload on a site's link, retransmissions included."""

    entered_bytes: int
    left_bytes: int


class Totals(NamedTuple):
    """The counters of a bench when its clock stopped. Bytes include framing."""

    cpu_s: float
    load: Load
    origin_sent_bytes: int
    origin_received_bytes: int


@dataclass(frozen=True, slots=True)
class _Segment:
    """A bridge with its hosts. `address` is the lab's own on it."""

    bridge: str
    address: str
    prefix_bits: int
    hosts: Sequence[Host]


class Bench:
    """The hosts and their network; made by `open_bench`. Counters and CPU time count from the last
    `mark`."""

    def __init__(self, config: LabConfig, folder: Path) -> None:
        self.config = config
        self.folder = folder
        self.name = f"{PREFIX}{os.getpid()}"
        self.until_closed = AsyncExitStack()
        """Closes the contender's resources together with the bench."""
        self._switch = f"{self.name}-{SWITCH}"
        self.hosts = [self._host(number) for number in range(config.nodes + 1)]
        self.outside = self._host(config.nodes + 1) if config.way.has_outside else None
        """A machine that is not in the fleet: a publisher or a source."""
        self._linked = [*self.hosts] if self.outside is None else [*self.hosts, self.outside]
        self._account = Account(self.name, [host.namespace for host in self._linked])
        self._routers: list[Host] = []
        self.bystanders: list[Host] = []
        """With sites, a host in each of the first two that is not in the fleet (bystanders.py)."""
        if config.sites is not None:
            self._routers = [self._further_host(site) for site in range(config.sites.count)]
            self.bystanders = [self._further_host(site) for site in (0, 1)]
        self._counted: dict[str, tuple[int, int]] = {}
        self._crossed: list[Crossed] = []
        self.counts_traffic = asyncio.Event()
        """Set when the contender's payload may flow."""
        self.is_marked = False
        """Whether the contender's clock has started."""
        self._totals: Totals | None = None
        self._processes: list[asyncio.subprocess.Process] = []

    def _host(self, number: int) -> Host:
        config = self.config
        return self._placed(
            number, config.site_of(number), config.rate_of(number), config.late_s_of(number)
        )

    def _further_host(self, site: int) -> Host:
        """Add a host with the next number, and without a limit on its link."""
        self._linked.append(self._placed(len(self._linked), site, None, 0.0))
        return self._linked[-1]

    def _placed(self, number: int, site: int, rate_bytes_per_s: int | None, late_s: float) -> Host:
        subnet, last = divmod((site << 8) + number + 1, 256)
        address, folder = f"10.213.{subnet}.{last}", self.folder / f"host-{number}"
        return Host(
            number, f"{self.name}-{number}", address, folder, rate_bytes_per_s, late_s, site
        )

    @property
    def origin(self) -> Host:
        return self.hosts[0]

    @property
    def machines(self) -> list[Host]:
        """All hosts but the origin."""
        return self.hosts[1:]

    @property
    def goodput_bytes_per_s(self) -> float | None:
        """B: rate of TCP payload on the origin's link; None if links are not shaped."""
        return self.origin.goodput_bytes_per_s

    def wrapping(self, host: Host) -> list[str]:
        """The command to put before another one, to run that on a host and count its CPU time.

        The process keeps its id, and needs a session of its own. It is ended with the bench.
        """
        enter = ["ip", "netns", "exec", host.namespace]
        if host is self.origin:
            enter = [*WITH_PRIORITY, *enter]
        group = self._account.group
        if group is None:
            return enter
        join = 'echo $$ >"$0" && exec "$@"'
        return ["sh", "-c", join, str(group), *enter]

    async def spawn(
        self,
        host: Host,
        argv: Sequence[str],
        *,
        stdout: int | Any = asyncio.subprocess.DEVNULL,
        stderr: int | Any = asyncio.subprocess.DEVNULL,
    ) -> asyncio.subprocess.Process:
        """Start a program on a host, in the host's folder; it is ended with the bench."""
        process = await asyncio.create_subprocess_exec(
            *self.wrapping(host),
            *argv,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            cwd=host.folder,
            start_new_session=True,  # Ctrl-C reaches this process alone, which ends the others
        )
        self._processes.append(process)
        return process

    def socket(self, address: Any = None) -> socket.socket:
        """A socket that can reach the hosts, for aiohttp.TCPConnector(socket_factory=...)."""
        return namespaces.tcp_socket(self._switch)

    def confine(self, host: Host, target: Host, port: int) -> None:
        """Let a host send to one TCP port of another, and nowhere else, as behind a firewall. So it
        cannot accept connections either."""
        rules = [
            f"rule add priority 1 to {target.address} ipproto tcp dport {port} lookup main",
            "rule add priority 2 unreachable",
        ]
        namespaces.run_batch("ip", rules, host.namespace)

    def count_traffic(self) -> None:
        """Count traffic from here, if payload may flow before `mark` can be called."""
        self._counted, self._crossed = self.counters(), self._crossed_so_far()
        self.counts_traffic.set()

    async def warm(self) -> None:
        """Warm the memory that the copies will take. Processes that start later take some of it."""
        config = self.config
        size_bytes = len(self.hosts) * config.way.copies * config.size_bytes
        self.until_closed.enter_context(await stoppable(lambda step: warmed(size_bytes, step)))

    def mark(self) -> None:
        """The clock starts: count CPU time from here, and traffic unless it is counted already."""
        if not self.counts_traffic.is_set():
            self.count_traffic()
        self._account.mark()
        self.is_marked = True

    def stop_clock(self) -> Totals:
        """Return the counters as they were at the first call. A contender calls this before it asks
        its processes for results, which costs them CPU time and traffic."""
        if self._totals is None:
            self._totals = Totals(self.cpu_s(), self._account.load(), *self._since(self.origin))
        return self._totals

    def sent_bytes(self, host: Host) -> int:
        """What a host's interface sent, framing included."""
        return self._since(host)[0]

    def received_bytes(self, host: Host) -> int:
        """What a host's interface received, framing included."""
        return self._since(host)[1]

    def _since(self, host: Host) -> tuple[int, int]:
        sent, received = self.counters()[host.port]
        before = self._counted.get(host.port, (0, 0))
        return sent - before[0], received - before[1]

    def counters(self) -> dict[str, tuple[int, int]]:
        """Bytes from and to each host so far, by port of the switch."""
        ports = namespaces.traffic(self._switch)
        return {name: (port.received_bytes, port.sent_bytes) for name, port in ports.items()}

    def crossed(self) -> list[Crossed]:
        """What crossed the link of each site, without the bystanders' traffic."""
        return [
            Crossed(
                max(0, now.entered_bytes - before.entered_bytes),
                max(0, now.left_bytes - before.left_bytes),
            )
            for now, before in zip(self._crossed_so_far(), self._crossed, strict=True)
        ]

    def _crossed_so_far(self) -> list[Crossed]:
        """A router's interfaces count what they send behind their buckets, so not what a full queue
        of this site has dropped."""
        received = {host.site: self.bystander_bytes(host) for host in self.bystanders}
        sent = dict(zip(received, reversed(received.values()), strict=True))
        found = []
        for router in self._routers:
            cards = namespaces.traffic(router.namespace)
            entered_bytes = _sent_payload(cards[CARD]) - received.get(router.site, 0)
            left_bytes = _sent_payload(cards[routers.UPLINK]) - sent.get(router.site, 0)
            found.append(Crossed(entered_bytes, left_bytes))
        return found

    def bystander_bytes(self, host: Host) -> int:
        """TCP payload that a bystander has received so far."""
        return _sent_payload(namespaces.traffic(self._switch)[host.port])

    def dropped_packets(self) -> int:
        """Packets that full queues dropped since the bench was opened, on all links."""
        texts = [
            namespaces.run(["tc", "-n", name, "-s", "qdisc", "show"])
            for name in (self._switch, *(host.namespace for host in self._linked))
        ]
        words = [text.split("(dropped ")[1:] for text in texts]
        return sum(int(word.split(",")[0]) for found in words for word in found)

    def cpu_s(self) -> float:
        """User and system time of all processes on the hosts."""
        return self._account.cpu_s()

    def rss_peak_bytes(self) -> int:
        """Peak memory of the largest process of a machine other than the origin."""
        return self._account.rss_peak_bytes([host.namespace for host in self.machines])

    async def start(self) -> None:
        """Create the namespaces, the switch and the shaped links."""
        self._account.open()
        names = [self._switch, *(host.namespace for host in self._linked)]
        namespaces.run_batch("ip", (f"netns add {name}" for name in names))
        await asyncio.sleep(0)  # lets a signal end this between two steps
        segments = self._segments()
        for segment in segments:
            namespaces.run_batch("ip", _switch_lines(segment), self._switch)
        namespaces.run_batch("bridge", _port_lines(self._linked), self._switch)
        _bypass_firewall(self._switch)
        shaped = [host for host in self._linked if host.rate_bytes_per_s is not None]
        namespaces.run_batch("tc", (_bucket(host.port, host) for host in shaped), self._switch)
        for host in self._linked:
            await asyncio.sleep(0)
            host.folder.mkdir(parents=True)
            namespaces.run_batch("ip", _host_lines(host, segments[host.site]), host.namespace)
            if host.rate_bytes_per_s is not None:
                namespaces.run_batch("tc", [_bucket(CARD, host)], host.namespace)
        await self._join_sites()
        self._counted, self._crossed = self.counters(), self._crossed_so_far()
        self._account.mark()
        self._account.watch()

    def _segments(self) -> list[_Segment]:
        """The bridge of each site."""
        if self.config.sites is None:
            return [_Segment(BRIDGE, SWITCH_ADDRESS, 16, self._linked)]
        return [
            _Segment(
                f"{BRIDGE}{site}",
                f"10.213.{site}.254",
                24,
                [host for host in self._linked if host.site == site],
            )
            for site in range(self.config.sites.count)
        ]

    async def _join_sites(self) -> None:
        """Connect the routers, shape their links, and give all other hosts a route to them."""
        sites = self.config.sites
        if sites is None:
            return
        names = [router.namespace for router in self._routers]
        await self.until_closed.enter_async_context(routers.joined(names, sites))
        for host in self._linked:
            await asyncio.sleep(0)
            router = self._routers[host.site]
            if host is not router:
                route = routers.route_line(router.address, sites)
                namespaces.run_batch("ip", [route], host.namespace)
                continue
            masquerades = sites.is_behind_nat(host.site)
            routers.start_routing(host.namespace, host.address, masquerades=masquerades)
            rate = sites.rate_of(host.site)
            lines = [_tbf(card, rate, *site_bucket_bytes(rate)) for card in (CARD, routers.UPLINK)]
            namespaces.run_batch("tc", lines, host.namespace)

    async def close(self) -> None:
        """End all processes, then remove everything."""
        names = [self._switch, *(host.namespace for host in self._linked)]
        try:
            await self._account.unwatch()
            # contenders end and reap their own processes first
            await self.until_closed.aclose()
            for process in self._processes:
                with suppress(ProcessLookupError):
                    process.kill()  # one that has just started is not in its namespace yet
                await process.wait()
            await end_processes_in(names)
        finally:
            remove(names)
            await self._account.close()
            for host in self._linked:
                shutil.rmtree(host.folder, ignore_errors=True)


@asynccontextmanager
async def open_bench(config: LabConfig, folder: Path) -> AsyncIterator[Bench]:
    """Make the hosts, with their disks below `folder`, and remove everything at the end.

    Needs root. DeniedError, ConfigurationError.
    """
    bench = Bench(config, folder)
    try:
        await bench.start()
        yield bench
    finally:
        await bench.close()


async def in_turns(work: Callable[[Host], Awaitable[Value]], hosts: Iterable[Host]) -> list[Value]:
    """Do some work for each host, for only a few at a time. Returns the results in order."""
    turns = asyncio.Semaphore(TURNS_PER_CORE * available_cores())

    async def in_turn(host: Host) -> Value:
        async with turns:
            return await work(host)

    return await together(in_turn(host) for host in hosts)


async def end_processes_in(names: Sequence[str]) -> None:
    """Kill all processes in these namespaces, and those that they start meanwhile."""
    loop = asyncio.get_running_loop()
    end_s = loop.time() + KILLED_WITHIN_S
    while pids := [pid for some in namespaces.processes_in(names).values() for pid in some]:
        if loop.time() > end_s:
            return  # the next lab kills what is left
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        await asyncio.sleep(LOOK_EVERY_S)


def remove(names: Sequence[str]) -> None:
    """Remove namespaces, with their interfaces and bridges."""
    existing = [name for name in names if namespaces.inode(name) is not None]
    if existing:
        namespaces.run_batch("ip", (f"netns delete {name}" for name in existing))


def _sent_payload(card: namespaces.Traffic) -> int:
    """TCP payload in what an interface sent. Acknowledgements count as nothing."""
    return card.sent_bytes - card.sent_frames * (ETHERNET_BYTES + HEADERS_BYTES)


def _hardware(number: int) -> str:
    """A host's MAC address, which is a locally administered one."""
    return f"02:d5:00:00:{number >> 8:02x}:{number & 255:02x}"


_SWITCH_HARDWARE = "02:d5:00:01:00:00"


def _switch_lines(segment: _Segment) -> list[str]:
    """The bridge, the lab's address on it, and a link to each host."""
    bridge, hosts = segment.bridge, segment.hosts
    lines = [
        f"link add {bridge} mtu {MTU_BYTES} address {_SWITCH_HARDWARE} type bridge "
        "stp_state 0 mcast_snooping 0",
        f"address add {segment.address}/{segment.prefix_bits} dev {bridge}",
        f"link set {bridge} up",
    ]
    for host in hosts:
        lines += [
            f"link add {host.port} mtu {MTU_BYTES} type veth peer name {CARD} mtu {MTU_BYTES} "
            f"address {_hardware(host.number)} netns {host.namespace}",
            f"link set {host.port} master {bridge} up",
        ]
    return lines + _neighbour_lines(hosts, bridge)


def _port_lines(hosts: Sequence[Host]) -> list[str]:
    lines = [f"link set dev {host.port} learning off flood off" for host in hosts]
    return lines + [
        f"fdb replace {_hardware(host.number)} dev {host.port} master static" for host in hosts
    ]


def _bypass_firewall(switch: str) -> None:
    """Switch off the firewall that br_netfilter applies to every frame on the bridge."""
    with namespaces.within(switch):
        for setting in FIREWALL_SETTINGS.glob("bridge-nf-call-*"):
            with suppress(OSError):  # in old kernels they are not settings of a namespace
                setting.write_text("0")


def _host_lines(host: Host, segment: _Segment) -> list[str]:
    others = [other for other in segment.hosts if other is not host]
    return [
        f"address add {host.address}/{segment.prefix_bits} dev {CARD}",
        "link set lo up",
        f"link set {CARD} up",
        f"neighbour replace {segment.address} lladdr {_SWITCH_HARDWARE} dev {CARD} nud permanent",
        *_neighbour_lines(others, CARD),
    ]


def _neighbour_lines(hosts: Sequence[Host], card: str) -> list[str]:
    return [
        f"neighbour replace {host.address} lladdr {_hardware(host.number)} dev {card} nud permanent"
        for host in hosts
    ]


def _bucket(card: str, host: Host) -> str:
    """The tc command that shapes one end of a host's link."""
    rate = host.rate_bytes_per_s
    assert rate is not None
    return _tbf(card, rate, *bucket_bytes(rate))


def _tbf(card: str, rate: int, burst: int, limit: int) -> str:
    return f"qdisc replace dev {card} root tbf rate {rate * 8}bit burst {burst} limit {limit}"


def bucket_bytes(rate_bytes_per_s: int) -> tuple[int, int]:
    """Burst and queue limit of a link's bucket, in bytes."""
    burst = max(BURST_FRAMES * FRAME_BYTES, round(rate_bytes_per_s * BURST_S))
    limit = max(QUEUE_FRAMES * FRAME_BYTES, round(rate_bytes_per_s * QUEUE_S))
    return burst, limit


def site_bucket_bytes(rate_bytes_per_s: int) -> tuple[int, int]:
    """Burst and queue limit of the bucket of a site's link, in bytes."""
    frames_bytes = BURST_FRAMES * (SITE_MTU_BYTES + ETHERNET_BYTES)
    burst = max(frames_bytes, round(rate_bytes_per_s * BURST_S))
    return burst, round(rate_bytes_per_s * SITE_QUEUE_S)
