"""`strew demo`: distribute a file over real processes on this machine, and compare strategies."""

import os
from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from strew.cli.call import command_app
from strew.cli.inputs.flags import Text, flag, read_flag
from strew.cli.inputs.parameters import Parameter
from strew.cli.signals import interruptible, stop_signal
from strew.cli.terminal.output import Output
from strew.client.output.listener import TransferState
from strew.client.output.text import counted
from strew.errors import UsageError
from strew.settings.keys import RATE_BOTH
from strew.settings.quantity import format_rate_both, format_size, parse_size
from strew_experiments.cli.results import ALL, exit_code_of, print_table
from strew_experiments.demo import report
from strew_experiments.demo.fleet import DemoFleet
from strew_experiments.demo.measure import Result
from strew_experiments.demo.source import SourceFile
from strew_experiments.demo.strategies import STRATEGIES, Strategy
from strew_experiments.demo.trial import (
    DemoConfig,
    NodeProgress,
    default_rate,
    demo_source,
    measured,
)
from strew_experiments.sim.baselines.servers import SERVERS_DEFAULT

app = command_app(
    "demo",
    "Distribute a file between local processes, and measure how long it takes.\n\n"
    "Starts 'strew serve' and several 'strew node' processes on loopback, in a temporary folder, "
    "all with the same rate limit. 'all' runs each strategy in turn on the same file, for "
    "comparison. Times count from the start of the first download until a node has the whole file. "
    "--stay keeps the fleet running, and prints the address of its dashboard.",
)


@app.default
async def demo(
    *,
    nodes: Annotated[int, flag("--nodes", "Nodes beside the origin. [default: 8]")] = 8,
    size: Annotated[
        Text, flag("--size", "Size of the file. [default: 256M]"), Parameter(metavar="SIZE")
    ] = None,
    strategy: Annotated[
        Literal["strew", Strategy, "all"],
        flag(
            "--strategy",
            "strew, a simpler way (single, replicated, sharded, scatter), or all of them in turn. "
            "[default: strew]",
        ),
        Parameter(show_choices=False),
    ] = "strew",
    rate: Annotated[
        Text,
        flag(
            "--rate",
            "Rate limit of each node, each way, or unlimited. [default: 100M, less on few cores]",
        ),
        Parameter(metavar="RATE"),
    ] = None,
    trackerless: Annotated[
        bool, flag("--trackerless", "Run without a tracker: nodes find each other by gossip.")
    ] = False,
    servers: Annotated[
        int,
        flag("--servers", "Number of mirror servers for replicated and sharded. [default: 3]"),
    ] = SERVERS_DEFAULT,
    stay: Annotated[
        bool,
        flag(
            "--stay",
            "Keep the fleet running until Ctrl-C, and print how to connect to it.",
        ),
    ] = False,
    out: Output = Output(),
) -> int:
    """Measure one strategy, or all of them."""
    if stay and strategy == ALL:
        raise UsageError(
            "--stay works with a single strategy only", hint="choose one with --strategy"
        )
    config = msgspec.structs.replace(_config(nodes, size, rate, servers), trackerless=trackerless)
    is_list = strategy == ALL
    results: list[Result] = []
    async with interruptible(), demo_source(config) as source:
        out.note(
            f"{format_size(config.size_bytes)} to {counted(config.nodes, 'node')} on this machine, "
            f"each sends and receives {format_rate_both(config.rate_bytes_per_s)}"
            + (", no tracker" if trackerless else "")
        )
        out.note(f"each run first starts {config.nodes + 1} processes, which takes some seconds")
        for chosen in _strategies(strategy):
            results.append(await _measured(chosen, config, source, out, stay=stay))
    if not stay:
        _print_results(results, out)
    by_strategy = {result.strategy: msgspec.structs.asdict(result) for result in results}
    facts = [by_strategy[known] for known in STRATEGIES if known in by_strategy]
    if is_list:
        out.result(runs=facts)
    else:
        out.result(**facts[0])
    return exit_code_of(results, out)


def _strategies(chosen: str) -> Sequence[Strategy]:
    """The strategies to run, strew first."""
    if chosen == ALL:
        return ("swarm", *(strategy for strategy in STRATEGIES if strategy != "swarm"))
    return [strategy for strategy in STRATEGIES if chosen in (strategy, report.name_of(strategy))]


def _config(nodes: int, size: str | None, rate: str | None, servers: int) -> DemoConfig:
    """Parse the flags. UsageError names an invalid one."""
    cores = len(os.sched_getaffinity(0))
    config = DemoConfig(
        nodes=nodes,
        size_bytes=read_flag("--size", size, parse_size, DemoConfig().size_bytes),
        rate_bytes_per_s=read_flag("--rate", rate, RATE_BOTH.read, default_rate(nodes, cores)),
        servers=servers,
    )
    config.check()
    return config


async def _measured(
    strategy: Strategy, config: DemoConfig, source: SourceFile, out: Output, *, stay: bool
) -> Result:
    """Run one strategy and show its progress: one row for all nodes, with --json each node.
    `stay` keeps the fleet until Ctrl-C."""
    out.note(report.meaning(strategy, config))
    out.event("strategy", strategy=strategy)
    progress = out.progress()
    name, total_bytes = report.name_of(strategy), config.size_bytes * config.nodes
    done_bytes: dict[str, int] = {}

    def opened(fleet: DemoFleet) -> None:
        out.event("fleet", dashboard=fleet.dashboard, **fleet.joining)

    def show(node: NodeProgress) -> None:
        done_bytes[node.name] = node.done_bytes
        if out.json:
            progress.update(
                f"{strategy} {node.name}",
                TransferState(
                    node.done_bytes, node.total_bytes, node.neighbours, node.origin_ratio
                ),
            )
        else:
            progress.update(name, TransferState(sum(done_bytes.values()), total_bytes))

    async def keep(fleet: DemoFleet, result: Result) -> None:
        progress.close()
        _print_results([result], out)
        await _stay(fleet, result, out)

    try:
        return await measured(strategy, config, source, show, opened, keep if stay else None)
    finally:
        progress.close()


async def _stay(fleet: DemoFleet, result: Result, out: Output) -> None:
    """Print how to use the fleet, and wait for SIGINT or SIGTERM."""
    with stop_signal() as stopped:
        out.event("staying", **msgspec.structs.asdict(result))
        out.line()
        out.line("the fleet runs until Ctrl-C; in another terminal:")
        out.line("  export " + " ".join(f"{name}={text}" for name, text in fleet.joining.items()))
        out.line("  strew push PATH demo:more --wait      all nodes download demo:...")
        out.line("  strew node --follow '*' --into DIR    add a node")
        out.line("  strew status REF --watch, strew top   show progress, as does the dashboard:")
        out.line(f"  {fleet.dashboard}")
        await stopped


def _print_results(results: list[Result], out: Output) -> None:
    print_table(report.rows(results), out, report.NUMBERS)
    out.line()
    out.line(report.conclusion(results))
