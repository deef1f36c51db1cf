"""Who is in the fleet, who has what, and what names there are.

The same handlers answer on every process, from its view of the fleet (strew.tracker.view.fleet).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol

import msgspec
from aiohttp import web

from strew.api.client.client import Clients
from strew.api.formats.current import deciding_records, patterns_by_name
from strew.api.formats.releases import ReleaseReport, releases_of
from strew.api.formats.rows import (
    ROWS_MAX,
    NameRecords,
    ReleaseRows,
    alike_rows_of,
    most_urgent,
    records_by_name,
)
from strew.api.formats.values import (
    ACCESS,
    ALL_NAMES,
    AS_ROWS,
    AWAY,
    DEPLOYMENTS,
    OF_MACHINE,
    OF_NAME,
    RECORDING,
    RETURNING,
    ArtifactReport,
    Departures,
    NodeReport,
    SwarmReport,
    TargetGroup,
)
from strew.api.handlers.manifests import ManifestHandlers, ManifestSource
from strew.api.handlers.targets import Caller, caller_of
from strew.api.server.gate import Handler, limit_of_caller, reference_of
from strew.api.server.loop_turns import LongWorkQueue, encoding, encoding_with, send_json
from strew.api.server.responses import json_response
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.content.name_patterns import parse_pattern
from strew.content.paths import printable
from strew.discovery.announce.patterns import name_of
from strew.errors import NotFoundError
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.store.disk import DiskStore
from strew.store.values import StoredArtifact
from strew.tasks import in_thread
from strew.telemetry.recording import Recording, encode_recording
from strew.telemetry.report import report_of
from strew.telemetry.steps import Steps

REASON_ROUNDS = 3
"""How often a report is made again for the reasons of members that have failed meanwhile."""


class Fleet(ManifestSource, Protocol):
    """One process's view of the fleet. Methods about one artifact or name raise NotFoundError if it
    is unknown."""

    reconnected_s: float
    """When this process last began to hear another tracker or its fleet, by the monotonic clock."""
    find_refused: Callable[[], Awaitable[None]] | None
    """Asks the machines that are away whether they run another protocol."""

    def nodes(self) -> Iterable[NodeReport]:
        """All living nodes."""

    async def deployments(self, clients: Clients) -> list[NodeReport]:
        """All living nodes, with what is installed on each. Those that no tracker hears are
        asked."""

    async def followers_of_names(self, clients: Clients | None) -> list[NodeReport]:
        """The machines that have rows: those that follow names or have pods, here or away, each
        with its last report. With `clients`, those that do not announce it are asked."""

    async def ask_reasons(self, artifact: ArtifactId, clients: Clients) -> bool:
        """Ask some members that have failed with a container image why, for the next report.
        Returns whether there were any that had not been asked."""

    def away(self, *, returning: bool = False) -> list[NodeReport]:
        """The machines that follow names or had pods, and are away. With `returning`, also those
        that have not reconnected to a tracker that has just started, and the ephemeral ones that
        fell silent during their activation."""

    def lost(self) -> list[NodeReport]:
        """The ephemeral machines that have fallen silent in an activation that is in force."""

    def departures(self) -> Departures:
        """The machines that are gone on purpose."""

    def returning_s(self, reference: str) -> float:
        """For how long followers of a name may still reconnect to a tracker that has just
        started."""

    def targets(self, caller: Caller) -> Steps[list[TargetGroup]]:
        """Addresses for Prometheus to scrape."""

    async def artifacts(self) -> list[ArtifactReport]:
        """Artifacts that have a name, or that a node has or is downloading."""

    def artifact(self, artifact: ArtifactId) -> ArtifactReport: ...

    async def recording(self, artifact: ArtifactId) -> Recording:
        """The recording of an artifact's last transfer."""

    @property
    def index(self) -> NameIndex:
        """The newest record of each name, withdrawn ones included."""

    def names(self) -> list[Publication]:
        """All names, lowest version first."""

    def resolve(self, reference: str) -> Publication:
        """What NAME:TAG names."""


class FleetHandlers:
    """Answers from a Fleet. `swarm` reports which nodes have, lack or follow an artifact. With
    `store`, artifacts are listed with what this machine has of them. Without `clients` no node is
    asked what is installed on it."""

    def __init__(
        self,
        fleet: Fleet,
        swarm: Callable[[ArtifactId], Awaitable[SwarmReport]],
        *,
        store: DiskStore | None = None,
        clients: Clients | None = None,
    ) -> None:
        self._fleet = fleet
        self._swarm_report = swarm
        self._store = store
        self._clients = clients
        self._long_work = LongWorkQueue()

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {
            "artifacts": self._artifacts,
            "artifact": self._artifact,
            **ManifestHandlers(self._fleet).handlers(),
            "names": self._names,
            "resolve": self._resolve,
            "nodes": self._nodes,
            "departures": self._departures,
            "releases": self._releases,
            "targets": self._targets,
            "swarm": self._swarm,
            "report": self._report,
        }

    def gossip_handlers(self) -> dict[str, Handler]:
        """The routes below /api/v1/gossip: on a tracker, what its node knows by gossip."""
        return {
            "gossip-names": self._gossip_names,
            "gossip-nodes": self._nodes,
            "gossip-swarm": self._swarm,
        }

    # --- artifacts -------------------------------------------------------------------------------

    async def _artifacts(self, _request: web.Request) -> web.Response:
        reports = await self._fleet.artifacts()
        if self._store is None:
            return json_response(reports)
        return json_response(list(_with_stored(reports, await self._stored()).values()))

    async def _artifact(self, request: web.Request) -> web.Response:
        artifact = parse_artifact_id(request.match_info["id"])
        known: dict[str, Any] | None
        if self._store is None:
            known = msgspec.structs.asdict(self._fleet.artifact(artifact))
        else:
            known = _with_stored(await self._fleet.artifacts(), await self._stored()).get(artifact)
        if known is None:
            raise NotFoundError(f"nothing is known of {artifact}")
        return json_response(known)

    async def _stored(self) -> list[StoredArtifact]:
        assert self._store is not None
        return await in_thread(self._store.artifacts)

    # --- names -----------------------------------------------------------------------------------

    async def _names(self, request: web.Request) -> web.Response:
        if OF_NAME not in request.query:
            return json_response(self._fleet.names())
        index = self._fleet.index
        records: list[Publication] = []
        for pattern in patterns_by_name(index, parse_pattern(request.query[OF_NAME])):
            has_all_tags = may_read_all_tags(name_of(pattern))
            records += deciding_records(index, pattern, has_all_tags=has_all_tags)
        return json_response(records)

    async def _gossip_names(self, request: web.Request) -> web.Response:
        if ACCESS in request.query:
            return json_response(self._fleet.index.access_records())
        return await self._names(request)

    async def _resolve(self, request: web.Request) -> web.Response:
        return json_response(self._fleet.resolve(reference_of(request)))

    # --- nodes -----------------------------------------------------------------------------------

    async def _nodes(self, request: web.Request) -> web.StreamResponse:
        if AWAY in request.query:
            if self._fleet.find_refused is not None:
                await self._fleet.find_refused()
            nodes: Iterable[NodeReport] = self._fleet.away(returning=RETURNING in request.query)
        elif DEPLOYMENTS in request.query:
            nodes = await self._with_deployments()
        else:
            nodes = self._fleet.nodes()
        return await send_json(request, await self._long_work.take(encoding(nodes)))

    async def _departures(self, _request: web.Request) -> web.Response:
        return json_response(self._fleet.departures())

    async def _with_deployments(self) -> Iterable[NodeReport]:
        if self._clients is None:
            return self._fleet.nodes()
        return await self._fleet.deployments(self._clients)

    async def _releases(self, request: web.Request) -> web.StreamResponse:
        if AS_ROWS in request.query:
            return await self._rows(request)
        nodes = await self._fleet.followers_of_names(self._clients)
        names, with_pushed = self._fleet.index.records(), ALL_NAMES in request.query
        reports = await self._long_work.take(releases_of(names, nodes, with_pushed=with_pushed))
        return await send_json(
            request, await self._long_work.take(encoding(map(_readable, reports)))
        )

    async def _rows(self, request: web.Request) -> web.StreamResponse:
        name, peer = request.query.get(OF_NAME), request.query.get(OF_MACHINE)
        nodes = await self._fleet.followers_of_names(self._clients)
        index = self._fleet.index
        if name is None:
            names = [*(await self._long_work.take(records_by_name(index.records()))).values()]
        else:
            names = [NameRecords(name, index.records(name))]
        asked = (node for node in nodes if peer in (None, node.id))
        rows = await self._long_work.take(_readable_rows(names, asked))
        return await send_json(request, await self._long_work.take(encoding_with(rows, "rows")))

    async def _targets(self, request: web.Request) -> web.Response:
        return json_response(await self._long_work.take(self._fleet.targets(caller_of(request))))

    async def _swarm(self, request: web.Request) -> web.StreamResponse:
        artifact = parse_artifact_id(request.match_info["id"])
        report = await self._swarm_report(artifact)
        for _ in range(REASON_ROUNDS):
            if self._clients is None or not await self._fleet.ask_reasons(artifact, self._clients):
                break
            report = await self._swarm_report(artifact)
        return await send_json(request, await self._long_work.take(encoding_with(report, "nodes")))

    async def _report(self, request: web.Request) -> web.Response:
        """Where the time of a transfer went, or the recording that says so."""
        recording = await self._fleet.recording(parse_artifact_id(request.match_info["id"]))
        make = encode_recording if RECORDING in request.query else _encode_report
        body = await in_thread(make, recording)
        return web.Response(body=body, content_type="application/json")


def _readable_rows(names: Iterable[NameRecords], nodes: Iterable[NodeReport]) -> Steps[ReleaseRows]:
    rows = yield from alike_rows_of((n for n in names if may_read_all_tags(n.name)), nodes)
    return (yield from most_urgent((g for name in sorted(rows) for g in rows[name]), ROWS_MAX))


def _readable(report: ReleaseReport) -> ReleaseReport:
    """A report with only the name, references and waves, unless the caller may read all tags. The
    gate cuts out the waves that the caller may not read."""
    if may_read_all_tags(report.name):
        return report
    return ReleaseReport(name=report.name, references=report.references, waves=report.waves)


def may_read_all_tags(name: str) -> bool:
    """Whether the caller may read the rows of a NAME, which tell of all its tags."""
    limit = limit_of_caller()
    return limit is None or limit.has(f"{name}:*")


def _encode_report(recording: Recording) -> bytes:
    return msgspec.json.encode(report_of(recording))


def _with_stored(
    reports: list[ArtifactReport], stored: list[StoredArtifact]
) -> dict[ArtifactId, dict[str, Any]]:
    """Reports of artifacts, joined with what the store of this machine has."""
    known = {ArtifactId(report.artifact): msgspec.structs.asdict(report) for report in reports}
    for here in stored:
        fields = known.setdefault(here.artifact, {"manifest_bytes": 0, "references": ()})
        fields["added_s"] = fields.get("added_s") or here.added_unix_s
        fields |= msgspec.structs.asdict(here)
        is_shown = here.path is not None and limit_of_caller() is None  # it may have another name
        fields["path"] = printable(str(here.path)) if is_shown else None
    return known
