"""`strew lab`: distribute a file with strew or other programs over shaped links on this machine."""

import os
import shlex
from dataclasses import asdict, dataclass
from typing import Annotated

import msgspec

from strew.cli.call import command_app
from strew.cli.inputs.flags import Text, flag, read_flag
from strew.cli.inputs.parameters import Parameter
from strew.cli.signals import interruptible
from strew.cli.terminal.output import Output
from strew.cli.views.report import report_lines
from strew.errors import UnavailableError, UsageError
from strew.settings.keys import RATE_BOTH
from strew.settings.quantity import (
    format_duration,
    format_rate_both,
    format_size,
    parse_duration,
    parse_size,
)
from strew_experiments.cli.results import (
    ALL,
    exit_code_of,
    parse_names,
    print_table,
    write_picture,
)
from strew_experiments.demo.source import SIZE_MIN_BYTES, SourceFile
from strew_experiments.lab import report
from strew_experiments.lab.builds import RUNNING, THIS, find_build
from strew_experiments.lab.config import (
    CORE_CARRIES_BYTES_PER_S,
    DELAY_LINE_CARRIES_BYTES_PER_S,
    Kill,
    LabConfig,
    Late,
    Slow,
)
from strew_experiments.lab.contender import Contender
from strew_experiments.lab.contenders import CONTENDERS, DEFAULT, OVER_SSH
from strew_experiments.lab.disks import copies_bytes, fits_in_memory
from strew_experiments.lab.links import TOLERANCE, LinksCheck, check_links
from strew_experiments.lab.result import LabResult
from strew_experiments.lab.run import TOOLS, lab_source, measured, require, takes_part, unsupported
from strew_experiments.lab.sites import Sites, parse_shape
from strew_experiments.lab.strew_contender import Strew
from strew_experiments.lab.strips import LinkSamples, strips_svg
from strew_experiments.lab.ways import PUBLISHED, WAYS

app = command_app(
    "lab",
    "Spread a file over shaped links on this machine, and measure it. Needs root.\n\n"
    "Each machine is a network namespace with real processes, behind a link that is limited both "
    "ways. Other programs run in the same way, for comparison; 'make lab' installs them.",
)

REPEAT_MAX = 100

READER = "reader"


@Parameter(name="*", group="Machines")
@dataclass(frozen=True, slots=True, kw_only=True)
class LabFlags:
    """Unequal machines and failures, parsed by `_terms`."""

    slow: Annotated[
        Text,
        flag("--slow", "Another rate for a share of the nodes, such as 0.25:25Mbit."),
        Parameter(metavar="SHARE:RATE"),
    ] = None
    late: Annotated[
        Text,
        flag(
            "--late", "Start a share of the nodes later, such as 0.5:4 for half of them after 4 s."
        ),
        Parameter(metavar="SHARE:TIME"),
    ] = None
    apart: Annotated[
        Text,
        flag("--apart", "Start the nodes one by one, this long after each other."),
        Parameter(metavar="TIME"),
    ] = None
    kill: Annotated[
        Text,
        flag(
            "--kill",
            "Kill and restart a node, such as 3@2.5 for node 3 after 2.5 s; or 'reader': kill the "
            "node that reads for the mirrors, at half of the file.",
        ),
        Parameter(metavar="NODE@TIME"),
    ] = None
    neighbours: Annotated[
        int | None,
        flag("--neighbours", "Most neighbours of each node. [default: the contender's own]"),
    ] = None
    unshaped: Annotated[
        bool, flag("--unshaped", "Links without limits: measures the processors.")
    ] = False
    on_disk: Annotated[
        bool, flag("--on-disk", "Write all copies to this machine's disk, not to memory.")
    ] = False
    node_flags: Annotated[
        Text,
        flag("--node-flags", "Further flags of 'strew node', such as '--rate-up 10Mbit'."),
        Parameter(metavar="FLAGS", allow_leading_hyphen=True),
    ] = None
    push_flags: Annotated[
        Text,
        flag("--push-flags", "Further flags of 'strew push', or of 'strew cp'."),
        Parameter(metavar="FLAGS", allow_leading_hyphen=True),
    ] = None


@Parameter(name="*", group="Sites")
@dataclass(frozen=True, slots=True, kw_only=True)
class SiteFlags:
    """A network of several sites, parsed by `_sites`."""

    sites: Annotated[
        Text,
        flag(
            "--sites",
            "Divide the nodes among sites: 3, or 3x2 for three sites of two racks. The origin and "
            "any source are in the first. Links inside a site have no limit without --rate.",
        ),
        Parameter(metavar="SHAPE"),
    ] = None
    site_rate: Annotated[
        Text,
        flag(
            "--site-rate",
            "Rate of each site's link, both ways; several with commas, and the last one repeats. "
            "[default: 100Mbit]",
        ),
        Parameter(metavar="RATE"),
    ] = None
    site_rtt: Annotated[
        Text,
        flag("--site-rtt", "Round trip between two sites. [default: 60ms]"),
        Parameter(metavar="TIME"),
    ] = None
    site_loss: Annotated[
        Text,
        flag("--site-loss", "Share of packets lost between sites, such as 0.005. [default: 0]"),
        Parameter(metavar="SHARE"),
    ] = None
    nat: Annotated[
        bool, flag("--nat", "All sites but the first masquerade and accept no connection.")
    ] = False
    no_zones: Annotated[bool, flag("--no-zones", "Do not tell the machines their zones.")] = False
    cc: Annotated[
        Text,
        flag("--cc", "Congestion control between sites, such as cubic. [default: the kernel's]"),
        Parameter(metavar="NAME"),
    ] = None
    competing: Annotated[
        bool,
        flag(
            "--competing",
            "Run a plain download from the first site to the second meanwhile, and show the share "
            "of the link that it keeps.",
        ),
    ] = False


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class ResultFlags:
    """What is shown besides the table."""

    plot: Annotated[
        Text, flag("--plot", "Write the completion curves to an SVG."), Parameter(metavar="FILE")
    ] = None
    strips: Annotated[
        Text,
        flag("--strips", "Write each link's utilisation in the last round to an SVG."),
        Parameter(metavar="FILE"),
    ] = None
    reports: Annotated[bool, flag("--report", "Show where the time of each run of strew went.")] = (
        False
    )


@app.default
async def lab(
    *,
    nodes: Annotated[int, flag("--nodes", "Nodes beside the origin. [default: 8]")] = 8,
    size: Annotated[
        Text, flag("--size", "Size of the file. [default: 128M]"), Parameter(metavar="SIZE")
    ] = None,
    rate: Annotated[
        Text,
        flag("--rate", "Rate of each machine's link, both ways. [default: 100Mbit]"),
        Parameter(metavar="RATE"),
    ] = None,
    contender: Annotated[
        str,
        flag(
            "--contender",
            f"{', '.join(CONTENDERS)}; several with commas, or all. [default: strew]",
        ),
        Parameter(metavar="NAME"),
    ] = "strew",
    way: Annotated[
        str,
        flag(
            "--way",
            f"How the file gets into the fleet: {', '.join(WAYS)}. The clock starts with the "
            "command, but for published with the publication. [default: published]",
        ),
        Parameter(metavar="NAME"),
    ] = PUBLISHED.name,
    build: Annotated[
        str,
        flag(
            "--build",
            "Builds of strew to run in turn, with commas: this, or the path of another strew "
            "program. [default: this]",
        ),
        Parameter(metavar="PROGRAM"),
    ] = THIS,
    repeat: Annotated[
        int, flag("--repeat", "Rounds; in each, the contenders run in turn. [default: 1]")
    ] = 1,
    machines: LabFlags = LabFlags(),
    network: SiteFlags = SiteFlags(),
    check: Annotated[
        bool, flag("--check-links", "Only check the rate of all links, with iperf3.")
    ] = False,
    shown: ResultFlags = ResultFlags(),
    out: Output = Output(),
) -> int:
    """Measure one contender, or several in turn."""
    config = _config(nodes, size, rate, way, machines, _sites(network))
    config = msgspec.structs.replace(config, recorded=shown.reports)
    if not 1 <= repeat <= REPEAT_MAX:
        raise UsageError(f"--repeat {repeat}: must be from 1 to {REPEAT_MAX}")
    config = _for_check(config) if check else config
    require([*TOOLS, "iperf3"] if check else TOOLS)
    contenders = _with_builds(_contenders(contender, config, out), build)
    _warn_of_overload(config, out)
    config = _with_disks(config, out)
    results: list[LabResult] = []
    records: dict[str, LinkSamples] = {}
    async with interruptible(), lab_source(config) as source:
        if check:
            return _print_links(await check_links(config, source.path.parent / "links"), out)
        out.note(report.words_of(config))
        if over_ssh := [entry.name for entry in contenders if entry in OVER_SSH]:
            out.note(f"for {', '.join(over_ssh)} it starts with the command")
        for number in range(1, repeat + 1):
            for entry in contenders:
                if shown.strips is not None:
                    records[entry.name] = LinkSamples(entry.name)
                record = records.get(entry.name)
                results.append(await _measured(entry, number, config, source, record, out))
    if shown.plot is not None:
        write_picture("--plot", shown.plot, report.picture(results, config), out)
    if shown.strips is not None:
        picture = strips_svg(report.words_of(config), list(records.values()))
        write_picture("--strips", shown.strips, picture, out)
    return _print_results(results, out)


def _config(
    nodes: int,
    size: str | None,
    rate: str | None,
    way: str,
    machines: LabFlags,
    sites: Sites | None,
) -> LabConfig:
    """Parse the flags. UsageError names an invalid one."""
    if machines.unshaped and rate is not None:
        raise UsageError("--unshaped and --rate exclude each other", hint="leave one out")
    ways = parse_names("way", way.lower(), WAYS)
    if len(ways) > 1:
        raise UsageError("--way takes one name", hint="run a lab for each")
    kills_reader = (machines.kill or "").lower() == READER
    config = LabConfig() if sites is None else LabConfig(rate_bytes_per_s=None)
    config = LabConfig(
        nodes=nodes,
        size_bytes=read_flag("--size", size, parse_size, config.size_bytes),
        rate_bytes_per_s=None
        if machines.unshaped
        else read_flag("--rate", rate, RATE_BOTH.read, config.rate_bytes_per_s),
        slow=read_flag("--slow", machines.slow, _slow, None),
        late=_lateness(machines, nodes),
        kill=None if kills_reader else read_flag("--kill", machines.kill, _kill, None),
        kills_reader=kills_reader,
        way=WAYS[ways[0]],
        neighbours=machines.neighbours,
        on_disk=machines.on_disk,
        sites=sites,
        node_flags=read_flag("--node-flags", machines.node_flags, _words, ()),
        push_flags=read_flag("--push-flags", machines.push_flags, _words, ()),
    )
    config.check()
    return config


def _lateness(machines: LabFlags, nodes: int) -> Late | None:
    """Parse --late or --apart. UsageError names an invalid one."""
    if machines.apart is None:
        return read_flag("--late", machines.late, _late, None)
    if machines.late is not None or nodes < 2:
        raise UsageError("--apart needs two nodes or more, and no --late")
    return Late(1 - 1 / nodes, read_flag("--apart", machines.apart, parse_duration, 0.0), True)


def _for_check(config: LabConfig) -> LabConfig:
    """The configuration for --check-links, which transfers no file. UsageError with sites."""
    if config.sites is not None:
        raise UsageError(
            "--check-links checks the links of machines, not of --sites",
            hint="--sites 2 --nodes 1 --contender curl measures the link between two sites",
        )
    return msgspec.structs.replace(config, size_bytes=SIZE_MIN_BYTES)


def _sites(flags: SiteFlags) -> Sites | None:
    """Parse the flags of sites; None without --sites. UsageError names an invalid one."""
    if flags.sites is None:
        for name, value in asdict(flags).items():
            if value:
                given = "--" + name.replace("_", "-")
                raise UsageError(f"{given} needs --sites", hint="add --sites 2")
        return None
    usual = Sites(shape=read_flag("--sites", flags.sites, parse_shape, ()))
    return Sites(
        shape=usual.shape,
        rates_bytes_per_s=read_flag(
            "--site-rate", flags.site_rate, _site_rates, usual.rates_bytes_per_s
        ),
        rtt_s=read_flag("--site-rtt", flags.site_rtt, parse_duration, usual.rtt_s),
        loss=read_flag("--site-loss", flags.site_loss, _number, usual.loss),
        nat=flags.nat,
        zoned=not flags.no_zones,
        congestion_control=flags.cc or "",
        competing=flags.competing,
    )


def _site_rates(text: str) -> tuple[int, ...]:
    rates = [RATE_BOTH.read(word.strip()) for word in text.split(",")]
    if None in rates:
        raise UsageError("a site's link needs a limit", hint="such as 100Mbit,20Mbit")
    return tuple(filter(None, rates))


def _words(text: str) -> tuple[str, ...]:
    try:
        return tuple(shlex.split(text))
    except ValueError as error:
        raise UsageError(f"{text[:40]!r}: {str(error).lower()}") from None


def _slow(text: str) -> Slow:
    share, rate = _halves(text, ":", "0.25:25Mbit")
    rate_bytes_per_s = RATE_BOTH.read(rate)
    if rate_bytes_per_s is None:
        raise UsageError(f"{text!r}: a slow link needs a limit", hint="such as 0.25:25Mbit")
    return Slow(_number(share), rate_bytes_per_s)


def _late(text: str) -> Late:
    share, after = _halves(text, ":", "0.5:4")
    return Late(_number(share), parse_duration(after))


def _kill(text: str) -> Kill:
    number, after = _halves(text, "@", "3@2.5")
    if not number.isdecimal():
        raise UsageError(f"{number!r}: not the number of a node", hint="such as 3@2.5")
    return Kill(int(number), parse_duration(after))


def _halves(text: str, sign: str, example: str) -> tuple[str, str]:
    first, found, second = text.partition(sign)
    if not found:
        raise UsageError(f"{text[:40]!r}: must be two values with {sign!r}, such as {example}")
    return first, second


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise UsageError(f"{text[:40]!r}: not a number") from None


def _contenders(words: str, config: LabConfig, out: Output) -> list[Contender]:
    """The contenders to run. `all` skips those that are not installed, with a warning."""
    if words == ALL:
        contenders = []
        for entry in (CONTENDERS[name] for name in DEFAULT):
            lacks = entry.missing()
            if lacks is not None:
                out.warn(f"skipped {entry.name}: {lacks}")
            elif not unsupported(entry, config):
                contenders.append(entry)
    else:
        contenders = [CONTENDERS[name] for name in parse_names("contender", words, CONTENDERS)]
    for entry in contenders:
        takes_part(entry, config)
    return contenders


def _with_builds(contenders: list[Contender], programs: str) -> list[Contender]:
    """Each contender that is strew once for each build, and the others as they are."""
    names = dict.fromkeys(program.strip() for program in programs.split(","))
    builds = [read_flag("--build", name, find_build, RUNNING) for name in names]
    found: list[Contender] = []
    for entry in contenders:
        found += map(entry.with_build, builds) if isinstance(entry, Strew) else [entry]
    return found


def _warn_of_overload(config: LabConfig, out: Output) -> None:
    cores = len(os.sched_getaffinity(0))
    overload = config.overload(cores)
    if overload is not None and overload > 1:
        carried = format_rate_both(CORE_CARRIES_BYTES_PER_S * cores)
        out.warn(
            f"all links together need {overload:.2f} times what {cores} cores can serve "
            f"({carried}), so the processors limit the result: use fewer --nodes or a lower --rate"
        )
    sites = config.sites
    far_rates = [] if sites is None else [sites.rate_of(site) for site in range(1, sites.count)]
    if sum(far_rates) > DELAY_LINE_CARRIES_BYTES_PER_S:
        out.warn(
            f"the lab carries about {format_rate_both(DELAY_LINE_CARRIES_BYTES_PER_S)} between all "
            "sites, so a processor limits the result: use fewer --sites or a lower --site-rate"
        )


def _with_disks(config: LabConfig, out: Output) -> LabConfig:
    """Keep copies on disk if they do not fit in memory, with a warning."""
    if config.on_disk or fits_in_memory(config):
        return config
    out.warn(
        f"{format_size(copies_bytes(config))} of copies do not fit in memory and go to the disk, "
        "where machines wait for each other: use a smaller --size"
    )
    return msgspec.structs.replace(config, on_disk=True)


async def _measured(
    entry: Contender,
    number: int,
    config: LabConfig,
    source: SourceFile,
    record: LinkSamples | None,
    out: Output,
) -> LabResult:
    """One run; prints a line when it is done."""
    out.event("run", contender=entry.name, round=number)
    result = await measured(entry, number, config, source, record)
    ratio = result.ratio_to_line
    times = "" if ratio is None else f", {ratio:.3f} F/B"
    last = format_duration(result.seconds_last)
    full = "; the cores were full" if result.cores_full else ""
    out.note(f"{entry.name}, round {number}: last after {last}{times}{full}")
    return result


def _print_links(found: LinksCheck, out: Output) -> int:
    """Print the goodput of each link. Exit code 5 if the rate of one is wrong."""
    for link in found.links:
        goodput = format_rate_both(round(link.goodput_bytes_per_s))
        ratio = "" if link.ratio is None else f"  {link.ratio:.4f} of its rate"
        out.line(f"host {link.source} to host {link.target}  {goodput}{ratio}")
    out.line(f"{found.dropped_packets} packets dropped by full queues")
    out.result(**msgspec.to_builtins(found), worst_ratio=found.worst)
    if found.worst is not None and abs(found.worst - 1) > TOLERANCE:
        out.error(
            UnavailableError.code,
            f"a link carries {found.worst:.3f} of its rate",
            "this machine is busy, or --nodes x --rate is more than its cores can serve",
        )
        return UnavailableError.exit_code
    return 0


def _print_results(results: list[LabResult], out: Output) -> int:
    """Print tables or the final object; returns the exit code."""
    print_table(report.rows(results), out, report.NUMBERS)
    if way := report.way_rows(results):
        print_table(way, out, report.NUMBERS)
    if kinds := report.kind_rows(results):
        print_table(kinds, out, report.KINDS_NUMBERS)
    if sites := report.site_rows(results):
        print_table(sites, out, report.SITE_NUMBERS)
        print_table(report.between_rows(results), out, report.NUMBERS)
    out.line()
    for line in report.against(results[0]):
        out.line(line)
    for result in results:
        if result.report is not None:
            out.line()
            for line in report_lines(result.report):
                out.line(line)
    facts = [msgspec.to_builtins(result) for result in results]
    if len(facts) == 1:
        out.result(**facts[0])
    else:
        out.result(runs=facts)
    return exit_code_of(results, out)
