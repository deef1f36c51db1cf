"""`strew sim`: simulates transfers with the code of a node, or with other strategies."""

import asyncio
import math
import shlex
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Annotated

import msgspec

from strew.cli.call import command_app
from strew.cli.inputs.flags import ClientFlags, Text, configuration, flag, read_flag
from strew.cli.inputs.parameters import Parameter
from strew.cli.terminal.output import Output
from strew.cli.terminal.screen import TERMINAL_INTERVAL_S
from strew.cli.views.report import comparison, report_lines
from strew.client.connection import connected, resolve
from strew.client.output.listener import TransferState
from strew.content.reference import parse_reference
from strew.errors import StrewError, UsageError
from strew.settings.quantity import (
    exact_rate,
    exact_size,
    format_rate_both,
    format_size,
    parse_duration,
    parse_rate,
    parse_size,
)
from strew.telemetry.recording import RECORDING_BYTES_MAX, Recording, decode_recording
from strew.telemetry.report import report_of
from strew_experiments.cli.results import ALL, parse_names, print_table, write_picture
from strew_experiments.lab.sites import parse_shape
from strew_experiments.sim import report
from strew_experiments.sim.fleet import SimConfig, chunks_of
from strew_experiments.sim.like import LIKE
from strew_experiments.sim.like import like as like_recorded
from strew_experiments.sim.network import Network
from strew_experiments.sim.plot import duration
from strew_experiments.sim.processor import Costs
from strew_experiments.sim.run import STRATEGIES, SWARM, Outcome, admitted, simulate, why_not
from strew_experiments.sim.scenarios import SCENARIOS, Scenario, line_s
from strew_experiments.sim.topology import Sites
from strew_experiments.sim.world import World

DEFAULTS = SimConfig()

_SCENARIOS = "\n".join(f"* {name}: {scenario.meaning}" for name, scenario in SCENARIOS.items())

app = command_app(
    "sim",
    "Simulate a transfer to thousands of nodes, with failures.\n\n"
    "Runs the code of 'strew node' on a virtual clock and network. 200 machines with 1000 chunks "
    "take a core about a minute, and the time grows with both numbers. The same seed and "
    "options give the same result, event for event.\n\n"
    "Scenarios, whose values override options other than those of sites (F/B: the time that one "
    "machine alone needs):\n\n" + _SCENARIOS,
)


@Parameter(name="*", group="Network")
@dataclass(frozen=True, slots=True, kw_only=True)
class SimFlags:
    """Links and limits, parsed by `_terms`."""

    rate: Annotated[
        Text,
        flag("--rate", "Rate of each link, both ways. [default: 1Gbit]"),
        Parameter(metavar="RATE"),
    ] = None
    latency: Annotated[
        Text,
        flag("--latency", "One-way latency between machines. [default: 0.1ms]"),
        Parameter(metavar="TIME"),
    ] = None
    origin_ratio: Annotated[
        float, flag("--origin-ratio", "The origin's rate over a machine's. [default: 1]")
    ] = DEFAULTS.origin_ratio
    racks: Annotated[
        int, flag("--racks", "Racks, with uplinks oversubscribed 4 to 1. [default: 1]")
    ] = DEFAULTS.racks
    trackerless: Annotated[
        bool, flag("--trackerless", "No tracker: machines find each other by gossip.")
    ] = DEFAULTS.trackerless
    gossip: Annotated[
        bool, flag("--gossip", "Gossip in addition to the tracker, as 'strew node' does.")
    ] = DEFAULTS.gossip
    loss: Annotated[float, flag("--loss", "Share of UDP datagrams that is lost. [default: 0]")] = (
        DEFAULTS.loss
    )
    slots: Annotated[
        int, flag("--slots", f"Upload slots of a node. [default: {DEFAULTS.slots}]")
    ] = DEFAULTS.slots
    neighbours: Annotated[
        int, flag("--neighbours", f"Most neighbours of a node. [default: {DEFAULTS.neighbours}]")
    ] = DEFAULTS.neighbours


@Parameter(name="*", group="Sites")
@dataclass(frozen=True, slots=True, kw_only=True)
class SiteFlags:
    """A network of sites, parsed by `_sites`."""

    sites: Annotated[
        Text,
        flag("--sites", "Divide the machines among sites: 3, or 3x10 for 3 regions of 10 racks."),
        Parameter(metavar="SHAPE"),
    ] = None
    site_rate: Annotated[
        Text,
        flag(
            "--site-rate",
            "Rate of each site's link, with commas; the last one repeats. "
            "[default: a tenth of --rate]",
        ),
        Parameter(metavar="RATE"),
    ] = None
    site_rtt: Annotated[
        Text,
        flag("--site-rtt", "Round trip between sites. [default: 60ms]"),
        Parameter(metavar="TIME"),
    ] = None
    site_loss: Annotated[
        float,
        flag(
            "--site-loss",
            "Share of packets lost between sites, modelled as a cap on each connection's rate "
            "(Mathis et al.). [default: 0]",
        ),
        Parameter(metavar="SHARE"),
    ] = 0.0
    rack_rate: Annotated[
        Text,
        flag("--rack-rate", "Rate of each rack's link within a site. [default: unlimited]"),
        Parameter(metavar="RATE"),
    ] = None
    nat: Annotated[bool, flag("--nat", "All sites but the first are behind NAT.")] = False
    no_zones: Annotated[bool, flag("--no-zones", "Do not tell machines their zones.")] = False


@Parameter(name="*", group="Processor")
@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessorFlags:
    """What each machine's processor is charged, parsed by `_costs`."""

    cpu_chunk: Annotated[
        Text,
        flag("--cpu-chunk", "Time of the main thread to receive or send a run. [default: 0]"),
        Parameter(metavar="TIME"),
    ] = None
    cpu_gib: Annotated[
        Text,
        flag("--cpu-gib", "Time of a payload core for a GiB, received or sent. [default: 0]"),
        Parameter(metavar="TIME"),
    ] = None
    cpu_cores: Annotated[
        int,
        flag(
            "--cpu-cores",
            f"Cores for payload, beside the main thread. [default: {DEFAULTS.processor.cores}]",
        ),
    ] = DEFAULTS.processor.cores


@app.default
def sim(
    *,
    nodes: Annotated[
        int, flag("--nodes", f"Machines beside the origin. [default: {DEFAULTS.nodes}]")
    ] = DEFAULTS.nodes,
    size: Annotated[
        Text, flag("--size", "Size of the file. [default: 1GB]"), Parameter(metavar="SIZE")
    ] = None,
    chunks: Annotated[
        int | None, flag("--chunks", "Number of chunks. [default: as many as 'strew push' makes]")
    ] = None,
    strategy: Annotated[
        str,
        flag(
            "--strategy",
            f"{', '.join(STRATEGIES)}; several with commas, or all. [default: {SWARM}]",
        ),
        Parameter(metavar="NAME"),
    ] = SWARM,
    scenario: Annotated[
        str,
        flag("--scenario", "From the list above; several with commas, or all. [default: flash]"),
        Parameter(metavar="NAME"),
    ] = "flash",
    network: SimFlags = SimFlags(),
    sites: SiteFlags = SiteFlags(),
    processor: ProcessorFlags = ProcessorFlags(),
    seed: Annotated[
        int, flag("--seed", "Seed of the random generator. [default: 1]")
    ] = DEFAULTS.seed,
    limit: Annotated[
        Text,
        flag("--limit", "Timeout of a run, in virtual time. [default: the time of one server]"),
        Parameter(metavar="TIME"),
    ] = None,
    plot: Annotated[
        Text, flag("--plot", "Write the completion curves to an SVG."), Parameter(metavar="FILE")
    ] = None,
    reports: Annotated[
        bool, flag("--report", "Show where the time of each run of swarm went.")
    ] = False,
    like: Annotated[
        Text,
        flag(
            "--like",
            "Simulate a recorded transfer: a reference that the tracker knows, or a file written "
            "by 'strew show REF --recording FILE'.",
        ),
        Parameter(metavar="REF|FILE"),
    ] = None,
    client: ClientFlags = ClientFlags(),
    out: Output = Output(),
) -> int:
    """Simulate one transfer, or several in turn."""
    if like is not None:
        return _simulate_like(like, client, seed, out)
    config = _config(nodes, size, chunks, network, seed, limit)
    config = replace(config, sites=_sites(sites), processor=_costs(processor))
    pairs = _pairs(strategy, scenario, config, out)
    if plot is not None:
        _check_plot(Path(plot), pairs)
    _print_options(config, strategy, scenario, out)
    outcomes, failed = _simulated(pairs, config, out, record=reports)
    if plot is not None:
        write_picture("--plot", plot, report.picture(outcomes, _heading(config)), out)
    _print_results(outcomes, out, is_list=len(pairs) > 1)
    if failed is not None:
        out.failure(failed)
        return failed.exit_code
    return 0


# --- options -------------------------------------------------------------------------------------


def _config(
    nodes: int,
    size: str | None,
    chunks: int | None,
    network: SimFlags,
    seed: int,
    limit: str | None,
) -> SimConfig:
    """The configuration, without the changes of a scenario. UsageError names an invalid flag."""
    size_bytes = read_flag("--size", size, parse_size, DEFAULTS.size_bytes)
    limit_s = read_flag("--limit", limit, parse_duration, 0.0)
    if limit is not None and limit_s <= 0.0:
        raise UsageError(f"--limit {limit}: must be greater than 0", hint="such as 60s")
    return SimConfig(
        nodes=nodes,
        size_bytes=size_bytes,
        chunks=chunks_of(size_bytes) if chunks is None else chunks,
        rate_bytes_per_s=read_flag("--rate", network.rate, _rate, DEFAULTS.rate_bytes_per_s),
        origin_ratio=network.origin_ratio,
        latency_s=read_flag("--latency", network.latency, parse_duration, DEFAULTS.latency_s),
        seed=seed,
        racks=network.racks,
        slots=network.slots,
        neighbours=network.neighbours,
        limit_s=limit_s,
        trackerless=network.trackerless,
        gossip=network.gossip,
        loss=network.loss,
    )


def _sites(flags: SiteFlags) -> Sites:
    """The network of sites. UsageError names an invalid flag."""
    return Sites(
        shape=read_flag("--sites", flags.sites, parse_shape, ()),
        rates_bytes_per_s=read_flag("--site-rate", flags.site_rate, _link_rates, ()),
        rtt_s=read_flag("--site-rtt", flags.site_rtt, parse_duration, None),
        inner_rates_bytes_per_s=read_flag("--rack-rate", flags.rack_rate, _link_rates, ()),
        loss=flags.site_loss,
        nat=flags.nat,
        zones="none" if flags.no_zones else "all",
    )


def _costs(flags: ProcessorFlags) -> Costs:
    """The costs of a processor. Raises UsageError, which names an invalid flag."""
    return Costs(
        chunk_s=read_flag("--cpu-chunk", flags.cpu_chunk, parse_duration, 0.0),
        gib_s=read_flag("--cpu-gib", flags.cpu_gib, parse_duration, 0.0),
        cores=flags.cpu_cores,
    )


def _link_rates(text: str) -> tuple[float, ...]:
    rates = [parse_rate(part) for part in text.split(",")]
    return tuple(math.inf if rate is None else float(rate) for rate in rates)


def _rate(text: str) -> float:
    rate = parse_rate(text)
    if rate is None:
        raise UsageError(f"{text}: a simulated link needs a limit", hint="such as 1Gbit")
    return float(rate)


def _pairs(strategy: str, scenario: str, config: SimConfig, out: Output) -> list[tuple[str, str]]:
    """(strategy, scenario) of each run. With `all`, impossible pairs are skipped."""
    strategies = (
        list(STRATEGIES) if strategy == ALL else parse_names("strategy", strategy, STRATEGIES)
    )
    scenarios = list(SCENARIOS) if scenario == ALL else parse_names("scenario", scenario, SCENARIOS)
    pairs = [(way, place) for place in scenarios for way in strategies]
    if ALL in (strategy, scenario):
        skipped: dict[str, list[str]] = {}
        for way, place in pairs:
            if why_not(way, place, config):
                skipped.setdefault(way, []).append(place)
        pairs = [(way, place) for way, place in pairs if place not in skipped.get(way, ())]
        for places in dict.fromkeys(map(tuple, skipped.values())):
            ways = [way for way in skipped if tuple(skipped[way]) == places]
            out.note(f"not simulated in {', '.join(places)}: {', '.join(ways)}")
    for way, place in pairs:
        admitted(way, place, config)
    if not pairs:
        raise UsageError("no scenario selected", hint="name a --scenario")
    return pairs


def _check_plot(path: Path, pairs: list[tuple[str, str]]) -> None:
    """Check before the runs that the picture can be drawn and written. UsageError."""
    if len({way for way, _ in pairs}) > 1 and len({place for _, place in pairs}) > 1:
        raise UsageError(
            "--plot: cannot draw several strategies in several scenarios",
            hint="name one --scenario or one --strategy",
        )
    if path.is_dir() or not path.parent.is_dir():
        raise UsageError(f"--plot {str(path)!r}: cannot write a file there")


# --- the runs ------------------------------------------------------------------------------------


def _simulated(
    pairs: list[tuple[str, str]],
    config: SimConfig,
    out: Output,
    *,
    record: bool = False,
    scenarios: Mapping[str, Scenario] = SCENARIOS,
) -> tuple[list[Outcome], StrewError | None]:
    """Run all simulations. Returns the results and the last error, which is raised if all
    failed."""
    outcomes: list[Outcome] = []
    failed: StrewError | None = None
    for way, place in pairs:
        name = way if len(pairs) == 1 else f"{way} in {place}"
        out.event("run", strategy=way, scenario=place)
        try:
            with _progress(name, config, out) as began:
                outcome = simulate(
                    way, place, config, began=began, record=record, scenarios=scenarios
                )
        except StrewError as error:
            failed = type(error)(f"{name}: {error.message}", hint=error.hint)
            if len(pairs) > 1:
                out.warn(failed.message)
            continue
        outcomes.append(outcome)
        result = outcome.result
        last = f"last after {duration(result.seconds_last)}, {result.ratio_to_line:.3f} F/B"
        out.note(f"{name}: {last}, simulated in {duration(result.wall_seconds)}")
    if failed is not None and not outcomes:
        raise failed
    return outcomes, failed


@contextmanager
def _progress(
    name: str, config: SimConfig, out: Output
) -> Iterator[Callable[[World, Network], None]]:
    """Show the progress of a run from a thread, which only reads the simulated network."""
    progress = out.progress()
    ended = threading.Event()
    threads: list[threading.Thread] = []
    total_bytes = config.size_bytes * config.nodes

    def show_progress(world: World, network: Network) -> None:
        machines = network.hosts[1:]
        with suppress(BrokenPipeError):  # the command ends at its next output
            while not ended.wait(TERMINAL_INTERVAL_S):
                here_bytes = int(sum(host.received_bytes for host in machines))
                note = f"{world.now:.2f} s of virtual time"
                shown = TransferState(min(here_bytes, total_bytes), total_bytes, note=note)
                progress.update(name, shown)

    def began(world: World, network: Network) -> None:
        threads.append(threading.Thread(target=show_progress, args=(world, network), daemon=True))
        threads[0].start()

    try:
        yield began
    finally:
        ended.set()
        for thread in threads:
            if thread.is_alive():  # Ctrl-C may come before it has started
                thread.join()
        progress.close()


def _simulate_like(text: str, client: ClientFlags, seed: int, out: Output) -> int:
    """Simulate a recorded transfer and compare the reports."""
    recording = _recording(text, client)
    config, scenario = like_recorded(recording, seed)
    command = f"strew sim --like {shlex.quote(text)} --seed {seed}"
    out.event("options", command=command, **asdict(config))
    out.line(f"seed {seed}")
    out.line(f"{_title(config)}: F/B = {duration(line_s(config))}")
    scenarios = {LIKE: scenario}
    [outcome], _ = _simulated([(SWARM, LIKE)], config, out, record=True, scenarios=scenarios)
    assert outcome.recording is not None
    was, made = report_of(recording), report_of(outcome.recording)
    out.line()
    for line in report_lines(made):
        out.line(line)
    print_table(comparison(was, made), out, right=frozenset((1, 2)))
    facts = msgspec.to_builtins(outcome.result)
    out.result(**facts, report=msgspec.to_builtins(made), recorded=msgspec.to_builtins(was))
    return 0


# --- output --------------------------------------------------------------------------------------


def _print_options(config: SimConfig, strategy: str, scenario: str, out: Output) -> None:
    """Print the seed, and a command line that repeats these runs."""
    options = {
        "seed": str(config.seed),
        "nodes": str(config.nodes),
        "size": exact_size(config.size_bytes),
        "chunks": str(config.chunks),
        "rate": exact_rate(round(config.rate_bytes_per_s)),
        "latency": f"{1000 * config.latency_s:g}ms",
        "origin-ratio": f"{config.origin_ratio:g}",
        "racks": str(config.racks),
        "slots": str(config.slots),
        "neighbours": str(config.neighbours),
        "strategy": strategy,
        "scenario": scenario,
    }
    if config.loss:
        options["loss"] = f"{config.loss:g}"
    if config.limit_s:
        options["limit"] = f"{config.limit_s:g}"
    if not config.processor.is_free:
        options["cpu-chunk"] = f"{1000 * config.processor.chunk_s:g}ms"
        options["cpu-gib"] = f"{config.processor.gib_s:g}s"
        options["cpu-cores"] = str(config.processor.cores)
    words = " ".join(f"--{name} {value}" for name, value in options.items())
    if config.trackerless:
        words += " --trackerless"
    if config.gossip:
        words += " --gossip"
    words += "".join(f" {word}" for word in _site_words(config.sites))
    facts = {"strategy": strategy, "scenario": scenario, **asdict(config)}
    out.event("options", command=f"strew sim {words}", **facts)
    out.line(f"seed {config.seed}")
    out.line(f"strew sim {words}")
    out.line(f"{_title(config)}: F/B = {duration(line_s(config))}")


def _site_words(sites: Sites) -> Iterator[str]:
    """The flags that give this network of sites."""
    if sites.shape:
        yield f"--sites {'x'.join(map(str, sites.shape))}"
    for name, rates in (("site", sites.rates_bytes_per_s), ("rack", sites.inner_rates_bytes_per_s)):
        if rates:
            texts = [exact_rate(round(rate)) if rate < math.inf else "unlimited" for rate in rates]
            yield f"--{name}-rate {','.join(texts)}"
    if sites.rtt_s is not None:
        yield f"--site-rtt {1000 * sites.rtt_s:g}ms"
    if sites.loss:
        yield f"--site-loss {sites.loss:g}"
    if sites.nat:
        yield "--nat"
    if sites.zones == "none":
        yield "--no-zones"


def _title(config: SimConfig) -> str:
    return f"{_fleet(config)}, {format_rate_both(round(config.rate_bytes_per_s))} each way"


def _fleet(config: SimConfig) -> str:
    size = format_size(config.size_bytes)
    for unit, scale in (("MB", 10**6), ("GB", 10**9)):
        if config.size_bytes >= scale and config.size_bytes % (scale // 10) == 0:
            size = f"{config.size_bytes / scale:g} {unit}"
    return f"{config.nodes} machines and an origin, {size} in {config.chunks} chunks"


def _heading(config: SimConfig) -> str:
    """Title of the picture, with the rate in bits."""
    bits = format_rate_both(round(config.rate_bytes_per_s)).rpartition(" = ")[2]
    return f"{_fleet(config)}, links of {bits}"


def _print_results(outcomes: list[Outcome], out: Output, *, is_list: bool) -> None:
    """Print tables or the final object, with the trace digests last."""
    results = [outcome.result for outcome in outcomes]
    print_table(report.rows(results), out, report.NUMBERS)
    if classes := report.class_rows(results):
        print_table(classes, out, report.CLASS_NUMBERS)
    if sites := report.site_rows(results):
        print_table(sites, out, report.SITE_NUMBERS)
        print_table(report.level_rows(results), out, report.LEVEL_NUMBERS)
    if processors := report.processor_rows(results):
        print_table(processors, out, report.PROCESSOR_NUMBERS)
    print_table(report.bound_rows(outcomes), out)
    print_table(report.digest_rows(results), out)
    facts = [msgspec.to_builtins(result) for result in results]
    for outcome, shown in zip(outcomes, facts, strict=True):
        if outcome.recording is not None:
            made = report_of(outcome.recording)
            shown["report"] = msgspec.to_builtins(made)
            out.line()
            for line in report_lines(made):
                out.line(line)
    if is_list:
        out.result(runs=facts)
    else:
        out.result(**facts[0])


def _recording(text: str, client: ClientFlags) -> Recording:
    """The recording in a file or, if there is no such file, that of a reference. UsageError if it
    is neither."""
    path = Path(text)
    if path.is_file():
        return _read_recording(path)
    try:
        wanted = parse_reference(text)
    except UsageError as error:
        raise UsageError(
            f"--like {text[:80]!r}: neither a file nor a reference",
            hint="give a file that 'strew show REF --recording FILE' wrote, or NAME:TAG",
        ) from error

    async def ask() -> Recording:
        settings = configuration("client", client).settings
        async with connected(settings, wanted) as tracker:
            found = await resolve(tracker, wanted)
            return await tracker.recording(found.artifact)

    return asyncio.run(ask())


def _read_recording(path: Path) -> Recording:
    try:
        with path.open("rb") as file:
            return decode_recording(file.read(RECORDING_BYTES_MAX + 1))
    except OSError as error:
        raise UsageError(f"--like {str(path)!r}: {error.strerror}", hint="give a file") from None
