"""`strew ls`: lists the names and artifacts that a tracker knows."""

import sys
from typing import Any

from strew import clocks
from strew.api.formats.values import ArtifactReport
from strew.cli.call import command_app
from strew.cli.inputs.flags import ClientFlags, ConfigFlags
from strew.cli.inputs.own_node import configuration_beside_node
from strew.cli.terminal.output import Output
from strew.cli.terminal.tables import table
from strew.client.connection import connected
from strew.client.output.text import short_id
from strew.protocol.publication import Publication
from strew.settings.quantity import format_duration, format_size

app = command_app("ls", "List the versions and artifacts that the tracker knows.")


@app.default
async def ls(
    *,
    client: ClientFlags = ClientFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """List names in alphabetical order, then artifacts without a name."""
    settings = configuration_beside_node("client", file, client).settings
    async with connected(settings) as tracker:
        publications = await tracker.names()
        artifacts = await tracker.artifacts()
    publications.sort(key=lambda publication: publication.reference)
    named = {publication.artifact for publication in publications}
    unnamed = [report for report in artifacts if report.artifact not in named]
    rows: list[tuple[str, ...]] = [("REFERENCE", "SIZE", "CHUNKS", "AGE", "ARTIFACT")]
    rows += [_row(record.reference, record, record.published_s) for record in publications]
    rows += [_row("-", report, report.added_s) for report in unnamed]
    if len(rows) == 1:
        out.note("nothing published yet; use: strew push PATH NAME:TAG")
    else:
        out.lines(table(rows, right=("SIZE", "CHUNKS", "AGE")))
        if unnamed:
            out.note("rows with - are not published: uploads in progress, or old versions")
    stored = {report.artifact: report.held for report in artifacts}
    lost = [record.reference for record in publications if not stored.get(record.artifact, True)]
    if lost:
        out.note(
            f"no connected node has all of {', '.join(lost)}: push again, or remove the version "
            "with 'strew rm'"
        )
    out.result(
        names=[
            _named(record) | {"held": stored.get(record.artifact, True)} for record in publications
        ],
        unnamed=[_unnamed(report) for report in unnamed],
    )


def _row(reference: str, entry: Publication | ArtifactReport, since_s: float) -> tuple[str, ...]:
    """A line of the table. A terminal gets a shortened id. `since_s` is 0 if it is unknown."""
    artifact = short_id(entry.artifact) if sys.stdout.isatty() else entry.artifact
    return (
        reference,
        format_size(entry.size_bytes),
        str(entry.chunk_count),
        format_duration(max(0.0, clocks.unix_s() - since_s)) if since_s else "-",
        artifact,
    )


def _named(publication: Publication) -> dict[str, Any]:
    return {
        "reference": publication.reference,
        "artifact": publication.artifact,
        "name": publication.name,
        "size_bytes": publication.size_bytes,
        "chunks": publication.chunk_count,
        "published_unix_s": publication.published_s,
    }


def _unnamed(report: ArtifactReport) -> dict[str, Any]:
    return {
        "artifact": report.artifact,
        "name": report.name,
        "size_bytes": report.size_bytes,
        "chunks": report.chunk_count,
        "added_unix_s": report.added_s,
    }
