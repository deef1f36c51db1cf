"""`strew get`: downloads an artifact."""

import shutil
import sys
from contextlib import AsyncExitStack
from typing import Annotated

from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ALL_FILES,
    ClientFlags,
    ConfigFlags,
    DataFlags,
    DiskFlags,
    RateFlags,
    SelectionFlags,
    SiteFlags,
    Text,
    Texts,
    configuration,
    deadline_in,
    flag,
    read_flag,
    setting,
)
from strew.cli.inputs.merging import CAREFULLY, MergeFlags
from strew.cli.inputs.parameters import Parameter
from strew.cli.signals import EXIT_BY_SIGNAL, interruptible, stop_signal
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.client.deadlines import deadline
from strew.client.get.downloaded import Downloaded
from strew.client.get.get import Got, getting
from strew.client.get.procedures import AND_SERVE, DOWNLOAD
from strew.client.get.request import STANDARD_OUTPUT, Get
from strew.client.output.merge_lines import deletion_note, dry_run_lines
from strew.client.output.text import clean, travelled
from strew.client.tickets.ticket import read_reference
from strew.content.reference import NODE_PORT, Address, parse_address
from strew.errors import UsageError, quoted
from strew.settings.quantity import format_duration
from strew.tasks import in_detached_thread

app = command_app(
    "get",
    "Download an artifact from all nodes that have parts of it, or a model from Hugging Face: "
    "hf://ORG/MODEL@REVISION, which the tracker (--at) reads once for all.\n\n"
    "Run the same command again to resume an interrupted download, or to repair damaged files: "
    "only missing chunks are downloaded. Files appear at the target once all of them are verified. "
    "In a folder that exists, your other files stay. Unedited files that this version lacks are "
    "deleted if they came with another version of the same name, and are moved to .before-strew "
    "if strew brought them in another way. A source without files deletes nothing, unless you give "
    "--delete.",
)


_REFERENCE = Parameter(
    help="NAME:TAG, blake3:<64 hex digits>, strew://HOST:PORT/NAME:TAG, a ticket of 'strew share', "
    "or - to read one of these from standard input.",
    allow_leading_hyphen=True,
)

_ITS_FILES = ("/dev/stdout", "/dev/fd/1", "/proc/self/fd/1")
"""Other names of standard output."""

SOURCES_MAX = 64
"""Nodes given by --from; use a tracker for more."""


@app.default
async def get(
    reference: Annotated[str, _REFERENCE],
    /,
    *,
    output: Annotated[
        Text,
        flag(
            "--output",
            "Target path; with a slash at its end, the folder to put it in. '-' is standard "
            "output. [default: the published file name, in the current folder]",
            short="-o",
        ),
    ] = None,
    files: SelectionFlags = ALL_FILES,
    stay: Annotated[bool, flag("--stay", "Keep serving it to other nodes until stopped.")] = False,
    merge: MergeFlags = CAREFULLY,
    hf_cache: Annotated[
        bool,
        flag("--hf-cache", "Arrange a model (hf://) as Hugging Face's clients keep it."),
    ] = False,
    sources: Annotated[
        Texts, flag("--from", "Download only from this HOST:PORT. Can be repeated.")
    ] = None,
    within: Annotated[Text, flag("--deadline", "Give up after this long, such as 10m.")] = None,
    store: DataFlags = DataFlags(),
    keep_free: Annotated[Text, setting("keep-free")] = None,
    client: ClientFlags = ClientFlags(),
    rates: RateFlags = RateFlags(),
    background: Annotated[bool | None, setting("background")] = None,
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Download what the reference names."""
    disks = DiskFlags(data=store.data, keep_free=keep_free)
    site = SiteFlags(background=background)
    found = configuration("client", file, client, rates, disks, site, transfers=True)
    configure_logs(found, quiet=True)
    named = _addresses(sources or [])
    output = STANDARD_OUTPUT if output in _ITS_FILES else output
    rules = merge.rules(reads_all=True)  # so that a second run repairs
    other = "--json" if out.json else "--stay" if stay else rules.flag
    if output == STANDARD_OUTPUT and other:
        raise UsageError(
            f"--output - does not go with {other}", hint="the file is written to standard output"
        )
    if stay and rules.is_dry_run:
        raise UsageError("--dry-run does not go with --stay", hint="it downloads nothing")
    request = Get(
        reference=_reference_in(reference, out),
        output=output,
        replace=merge.replace,
        rules=rules,
        hf_cache=hf_cache,
        selection=files.selection(),
        sources=named,
        procedure=AND_SERVE if stay else DOWNLOAD,
        has_deadline=within is not None,
        waits_for_restart=True,
    )
    async with interruptible(), AsyncExitStack() as running:
        async with deadline(deadline_in(within)):
            got = await running.enter_async_context(getting(request, found.settings, out))
        facts = got.facts()
        _report(request, got, out)
        if output == STANDARD_OUTPUT:
            await _copy_out(got.outcome)
        if stay:
            with stop_signal() as stopped:
                out.event("fetched", **facts)
                out.note("serving it until stopped")
                number = await stopped
    out.result(**facts)
    return EXIT_BY_SIGNAL[number] if stay else 0


def _reference_in(argument: str, out: Output) -> str:
    """The reference that an argument gives."""
    if argument == "-":
        if sys.stdin.isatty():
            out.note("paste the ticket or the name, and press Enter")
        return read_reference(sys.stdin.buffer)
    if argument.startswith("-"):
        raise UsageError(f"unknown flag {quoted(argument)}", hint="'strew get --help' lists all")
    return argument


def _addresses(texts: list[str]) -> tuple[Address, ...]:
    parts = [part.strip() for text in texts for part in text.split(",") if part.strip()]
    if texts and not parts:  # without the flag, any machine would be asked
        raise UsageError("--from is empty", hint="give HOST:PORT, or leave the flag out")
    if len(parts) > SOURCES_MAX:
        raise UsageError(f"--from: {len(parts)} addresses, at most {SOURCES_MAX} are allowed")
    return read_flag("--from", ",".join(parts) or None, _parse_addresses, ())


def _parse_addresses(text: str) -> tuple[Address, ...]:
    return tuple(parse_address(part, port=NODE_PORT) for part in text.split(","))


async def _copy_out(outcome: Downloaded) -> None:
    """Copy the file to standard output."""
    sys.stdout.flush()

    def copy() -> None:
        with open(outcome.path, "rb") as source:
            shutil.copyfileobj(source, sys.stdout.buffer, 1 << 20)
        sys.stdout.buffer.flush()

    await in_detached_thread(copy)  # a pipe that nobody reads must not delay the cleanup


def _report(request: Get, got: Got, out: Output) -> None:
    outcome, has_target = got.outcome, request.output != STANDARD_OUTPUT
    if not request.rules.is_dry_run:
        out.note(_summary(got, outcome.path if has_target else "standard output"))
        if deleted := deletion_note(outcome.merged):
            out.note(deleted)
    for note in outcome.notes:
        out.warn(note)
    if request.rules.is_dry_run:
        out.lines(dry_run_lines(outcome.path, outcome.merged))
    elif has_target:
        out.line(clean(outcome.path))


def _summary(got: Got, path: str) -> str:
    outcome = got.outcome
    origin = f", {100 * outcome.from_origin_ratio:.0f} % from the origin"
    fetched = travelled(outcome.fetched_bytes, outcome.saved_bytes, outcome.reused_bytes)
    return (
        f"{clean(got.shown)} -> {clean(path)}: fetched {fetched} "
        f"in {format_duration(outcome.seconds)}{origin if outcome.fetched_bytes else ''}"
    )
