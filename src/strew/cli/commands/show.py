"""`strew show`: shows the files of an artifact, their URLs, and the report of its transfer."""

import shlex
import stat
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from urllib.parse import quote

import msgspec

from strew import clocks
from strew.api.client.client import NodeClient
from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ClientFlags,
    ConfigFlags,
    ReferenceArgument,
    Text,
    flag,
)
from strew.cli.inputs.own_node import configuration_beside_node
from strew.cli.terminal.output import Output
from strew.cli.terminal.tables import table
from strew.cli.views.history import (
    change_facts,
    change_lines,
    change_text,
    history_facts,
    history_lines,
)
from strew.cli.views.report import report_lines
from strew.cli.views.signers import (
    ShownSignature,
    facts_of,
    manifest_signers,
    name_signers,
    shown,
    stored_signatures,
)
from strew.client.connection import Found, connected, display_trust, resolve
from strew.client.fleet.status import reference_in
from strew.client.machine.data_folders import is_loopback
from strew.client.output.text import counted
from strew.client.release.history import read_changes, read_history
from strew.content.listing import Entry, encoded
from strew.content.manifest import Manifest
from strew.content.paths import printable
from strew.content.reference import Address, Link, Name, Reference
from strew.discovery.announce.patterns import name_of
from strew.errors import DiskError, NotFoundError, UsageError
from strew.protocol.history_changes import NameChange, has_made
from strew.protocol.prefetches import image_size_in
from strew.protocol.publication import Publication
from strew.settings.quantity import format_size
from strew.settings.settings import Settings
from strew.tasks import in_thread
from strew.telemetry.recording import encode_recording
from strew.telemetry.report import report_of

app = command_app("show", "Show the files of an artifact, with sizes and modes, and its chunks.")

_TYPE = {"file": stat.S_IFREG, "dir": stat.S_IFDIR, "link": stat.S_IFLNK, "hard": stat.S_IFREG}

_DOWNLOADERS = {
    "curl -C -": ("--cacert ", "--cert ", "--key "),
    "aria2c -x 2": ("--ca-certificate=", "--certificate=", "--private-key="),
}
"""Commands that fetch a URL, with their flags for the CA, a certificate and its key."""


@app.default
async def show(
    reference: ReferenceArgument,
    /,
    *,
    url: Annotated[
        bool,
        flag("--url", "Print URLs of its files for curl and aria2. They end with your access."),
    ] = False,
    report: Annotated[
        bool, flag("--report", "Show what slowed down its last transfer to the fleet.")
    ] = False,
    history: Annotated[
        bool,
        flag(
            "--history",
            "List who changed a NAME, its last activations, and where a rollback leads.",
        ),
    ] = False,
    recording: Annotated[
        Text,
        flag(
            "--recording",
            "Write the recorded transfer to a file, which 'strew sim --like' can simulate.",
        ),
    ] = None,
    client: ClientFlags = ClientFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Show the artifact, its files' URLs, the report of its transfer, or a NAME's history."""
    settings = configuration_beside_node("client", file, client, reference=reference).settings
    wanted = await reference_in(reference, settings)
    if history:
        if url or report or recording is not None:
            raise UsageError("--history does not go with --url, --report or --recording")
        await _show_history(settings, wanted, out)
        return
    if report or recording is not None:
        await _show_report(settings, wanted, recording, out)
        return
    async with connected(settings, wanted) as tracker:
        found = await resolve(tracker, wanted)
        manifest = Manifest.parse(await tracker.manifest(found.artifact))
        signatures = await stored_signatures(tracker, found.artifact)
        change = await _change_behind(tracker, found.publication)
        token = await tracker.address_token(found.artifact) if url else ""
        addresses = _addresses(manifest, _base(settings, tracker.address), token) if url else []
    trusting = display_trust(settings)
    signed = _Signed(
        name_signers(found.publication, trusting),
        manifest_signers(signatures, manifest.raw, trusting),
        change,
    )
    if url:
        _print_addresses(settings, addresses, out)
    else:
        _print(found, manifest, signed, out)
    out.result(
        **_facts(found, manifest),
        signers=facts_of(signed.name),
        manifest_signers=facts_of(signed.manifest),
        published=change_facts(name_of(found.reference), change) if change is not None else None,
        **({"urls": addresses} if url else {}),
    )


async def _show_history(settings: Settings, wanted: Reference, out: Output) -> None:
    if not isinstance(wanted, Name | Link):
        raise UsageError("an artifact has no history", hint="strew show NAME --history")
    name = (wanted.name if isinstance(wanted, Link) else wanted).name
    async with connected(settings, wanted) as tracker:
        history, _, problem, _ = await read_history(tracker, name)
        changes = await read_changes(tracker, name)
    if problem:
        out.warn(f"only the active version and the one before are known: {problem}")
    if not (history.activations or changes):
        raise NotFoundError(f"no activation of {name} is known", hint="see 'strew ls'")
    if history.activations:
        out.lines(history_lines(name, history, clocks.unix_s()))
    if changes:
        out.lines([*([""] if history.activations else []), *change_lines(name, changes)])
    facts = [change_facts(name, change) for change in reversed(changes)]
    out.result(**history_facts(name, history), changes=facts)


async def _change_behind(tracker: NodeClient, record: Publication | None) -> NameChange | None:
    """The change that gave a name, if the history has it."""
    if record is None:
        return None
    changes = await read_changes(tracker, name_of(record.reference))
    return next((change for change in reversed(changes) if has_made(change, record)), None)


async def _show_report(
    settings: Settings, wanted: Reference, into: str | None, out: Output
) -> None:
    async with connected(settings, wanted) as tracker:
        found = await resolve(tracker, wanted)
        recording = await tracker.recording(found.artifact)
    if into is not None:
        try:
            await in_thread(Path(into).write_bytes, encode_recording(recording))
        except OSError as error:
            raise DiskError(
                f"--recording {into!r}: {error.strerror}", hint="choose a writable file"
            ) from None
    report = report_of(recording)
    out.lines(report_lines(report))
    out.result(**msgspec.to_builtins(report))


class _Signed(NamedTuple):
    """Signers of the name and of the manifest, and who gave the name."""

    name: tuple[ShownSignature, ...]
    manifest: tuple[ShownSignature, ...]
    change: NameChange | None


def _print(found: Found, manifest: Manifest, signed: _Signed, out: Output) -> None:
    params = manifest.params
    facts: list[tuple[str, ...]] = [
        ("reference", found.reference or "-"),
        ("artifact", manifest.id),
        ("name", manifest.name + ("/" if manifest.is_tree else "")),
        ("size", f"{format_size(manifest.size_bytes)} ({counted(manifest.size_bytes, 'byte')})"),
        (
            "chunks",
            f"{manifest.chunk_count}, cut to {format_size(params.min_bytes)} to "
            f"{format_size(params.max_bytes)}, about {format_size(params.average_bytes)}",
        ),
        ("manifest", format_size(len(manifest.raw))),
        ("signed by", shown(signed.manifest)),
    ]
    image_bytes = image_size_in(manifest.name)
    if image_bytes is not None:
        facts[2:-1] = [("name", "container image"), ("size", format_size(image_bytes))]
    if found.publication is not None:
        facts.insert(1, ("named by", shown(signed.name)))
    if signed.change is not None:
        facts.insert(1, (signed.change.action, change_text(signed.change)))
    out.lines(table(facts))
    if image_bytes is not None:
        return
    out.line()
    rows = [
        (_mode(entry), format_size(entry.size_bytes), _path(entry)) for entry in manifest.entries
    ]
    out.lines(table([("MODE", "SIZE", "PATH"), *rows], right=("SIZE",)))


def _print_addresses(settings: Settings, addresses: list[str], out: Output) -> None:
    if not addresses:
        return
    out.lines(addresses)
    out.note("these URLs give read access to the files of this artifact only")
    out.note("they stop working when the token or the machine that asked for them is shut out")
    needs_ca = addresses[0].startswith("https") and settings.tls_ca is None
    files = ("CA.pem" if needs_ca else settings.tls_ca, settings.tls_cert, settings.tls_key)
    for command, flags in _DOWNLOADERS.items():
        given = (
            f"{flag}{shlex.quote(str(path))} "
            for flag, path in zip(flags, files, strict=True)
            if path
        )
        out.note(f"  {command} {''.join(given)}-o FILE {shlex.quote(addresses[0])}")
    if needs_ca:
        out.note("CA.pem is a copy of tls/ca.pem in the data folder of any machine of the fleet")


def _base(settings: Settings, address: Address) -> str:
    """The start of a URL. A process takes plain HTTP from its own machine, which spares a program
    the CA, unless it has a hand-made certificate."""
    is_plain = is_loopback(address) and settings.tls_cert is None
    return f"{'http' if is_plain else 'https'}://{address}"


def _addresses(manifest: Manifest, base: str, token: str) -> list[str]:
    """URLs of all regular files, with a token that only reads this artifact."""
    return [
        f"{base}/files/{manifest.id}/{quote(encoded(entry.path))}?token={token}"
        for entry in manifest.entries
        if entry.kind == "file"
    ]


def _facts(found: Found, manifest: Manifest) -> dict[str, Any]:
    params = manifest.params
    return {
        "reference": found.reference,
        "artifact": manifest.id,
        "name": manifest.name,
        "is_tree": manifest.is_tree,
        "size_bytes": image_size_in(manifest.name) or manifest.size_bytes,
        "chunks": manifest.chunk_count,
        "chunk_average_bytes": params.average_bytes,
        "chunk_min_bytes": params.min_bytes,
        "chunk_max_bytes": params.max_bytes,
        "manifest_bytes": len(manifest.raw),
        "entries": [
            {
                "path": printable(entry.path),
                "kind": entry.kind,
                "mode": f"{entry.mode:04o}",
                "size_bytes": entry.size_bytes,
                "target": printable(entry.target),
            }
            for entry in manifest.entries
        ],
    }


def _mode(entry: Entry) -> str:
    """The mode as in `ls -l`."""
    return stat.filemode(_TYPE[entry.kind] | entry.mode)


def _path(entry: Entry) -> str:
    path = printable(entry.path)
    return f"{path} -> {printable(entry.target)}" if entry.target else path
