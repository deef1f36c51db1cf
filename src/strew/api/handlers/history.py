"""Reading and saving the history of a NAME (strew.protocol.history and .history_changes)."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from aiohttp import web

from strew import clocks
from strew.api.formats.problem import HttpRefusal
from strew.api.formats.values import (
    CHANGES,
    HELD,
    HistoryReport,
    HistoryRequest,
    NodeReport,
    PublishRequest,
    TagReport,
)
from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler, limit_of_caller, reference_of
from strew.api.server.responses import json_response
from strew.discovery.announce.patterns import follows, name_of
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX, decoded
from strew.errors import DeniedError, InputChangedError, StrewError, UnavailableError, UsageError
from strew.logs import Logger
from strew.protocol.current_history import history_of, state_of
from strew.protocol.envelope import TAGS_FORMAT, decode, envelope_of, is_name, reference_for
from strew.protocol.history import SavedHistory, short_id
from strew.protocol.history_changes import (
    NameChange,
    change_by,
    changes_of,
    former_tag,
    page_with,
    rollback_in,
    with_version,
)
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.protocol.records import Page, Unknown
from strew.protocol.releases import CURRENT, Deployment, is_active_name
from strew.protocol.tags import SavedTags, tag_in

if TYPE_CHECKING:
    from strew.api.client.client import Clients
    from strew.api.handlers.fleet import Fleet
    from strew.api.handlers.names import Publisher

CATCHES_UP_S: Final = 50.0
"""Time after its start, or after it was cut off, in which a process gets from the machines what its
data folder lacks: they return within 30 s. Later, a version that only a machine knows is one that
this process refuses."""

REPORTS_WITHIN_S: Final = 5.0
"""The time that a node has after its start to report its releases. A node that has just started
announces before it has read what it runs."""

GOSSIPS_WITHIN_S: Final = 2.0
"""The time that it has to gossip its saved names. They come in any order, so the active version may
arrive before the one to which a rollback leads."""


def history_report(
    name: str, names: NameIndex, nodes: Iterable[NodeReport], stored: Collection[str]
) -> HistoryReport:
    """The history of a NAME, with the results that `nodes` report."""
    changes, tags = tuple(changes_of(names.current_records(name))), names.tags(name)
    history = history_of(names, name, stored, partial(former_tag, changes))
    history = history.with_results(name, (node.deployment for node in nodes))
    way = history.next_rollback()
    return HistoryReport(
        history=history,
        rollback=way.artifact if way is not None else "",
        record=names.get(reference_for(SavedHistory, name)),
        changes=changes,
        state=state_of(names.current_tags(name)),
        tags=TagReport(
            pointers={tag_in(pointer): tags.meaning(pointer).tag for pointer in tags.pointers()},
            evident=tags.evident(),
            to_keep=tags.to_keep(),
            record=names.get(reference_for(SavedTags, name)),
        ),
    )


def _may_know_more(
    nodes: Iterable[NodeReport], name: str, records: Collection[Publication], is_inherited: bool
) -> bool:
    """Whether a node runs a version of a NAME by a later record than these, or may still report
    that. A report is awaited only if the NAME `is_inherited` from before this process began."""
    newest = max((record.version for record in records), default=0)
    # a staged version may arrive before the pointer
    newest_pointer = max((r.version for r in records if is_active_name(r.reference)), default=0)
    tags = {record.reference for record in records}
    for node in nodes:
        deployment = node.deployment or Deployment()
        own = [release for release in deployment.releases if release.name == name]
        known = newest_pointer if deployment.layout == "releases" else newest
        if is_inherited and node.up_s < (GOSSIPS_WITHIN_S if own else REPORTS_WITHIN_S):
            return True
        # a pointer may also arrive before its version
        lacks_tag = is_inherited and any(r.tag and f"{name}:{r.tag}" not in tags for r in own)
        if lacks_tag or any(release.version > known for release in own):
            return True
    return False


class HistoryHandlers:
    """Reads and saves histories. Without `clients` no node is asked what is active on it."""

    def __init__(
        self, fleet: Fleet, publisher: Publisher, gate: Gate, clients: Clients | None
    ) -> None:
        self._fleet = fleet
        self._publisher = publisher
        self._gate = gate
        self._clients = clients
        self._saving = asyncio.Lock()
        self._started_s, self._started_unix_s = clocks.monotonic_s(), clocks.unix_s()

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {"history": self._history, "save-history": self._save}

    async def _history(self, request: web.Request) -> web.Response:
        name = name_of(reference_of(request))
        if (limit := limit_of_caller()) is not None and not limit.publishes:
            limit.check("history", None, f"{name}:*")  # it tells of all tags
        nodes: Iterable[NodeReport] = ()
        stored: list[str] = []
        is_brief = CHANGES in request.query
        activations = () if is_brief else history_of(self._gate.names(), name).activations
        if activations and self._clients is not None:
            nodes = await self._fleet.deployments(self._clients)
        elif activations:
            nodes = self._fleet.nodes()
        if activations:  # a result does not leave with its machines
            nodes = {n.id: n for n in (*self._fleet.away(returning=True), *nodes)}.values()
        if HELD in request.query and any(entry.is_unnamed for entry in activations):
            stored = [report.artifact for report in await self._fleet.artifacts() if report.held]
        report = history_report(name, self._gate.names(), nodes, stored)
        if not is_brief:
            returning_s = round(self._returning_s(name), 1) if activations else 0.0
            report = msgspec.structs.replace(
                report, returning_s=returning_s, is_behind=self._is_behind(name)
            )
        return json_response(report)

    def require_state(self, name: str, state: int) -> None:
        """Raises InputChangedError unless a NAME is in this state, as far as anybody can know."""
        if state_of(self._gate.names().current_tags(name)) != state:
            raise InputChangedError(f"{name} has changed meanwhile", hint="read its history again")
        if self._is_behind(name):
            raise InputChangedError(
                f"this process has just started, and has not caught up with the machines of {name}",
                hint="read its history again",
            )

    def _returning_s(self, name: str) -> float:
        return self._fleet.returning_s(f"{name}:{CURRENT}")

    def _is_behind(self, name: str) -> bool:
        """Whether this process may lack later changes of a NAME; see HistoryReport.is_behind. A
        data folder does not tell whether it is a backup."""
        if clocks.monotonic_s() - max(self._started_s, self._fleet.reconnected_s) >= CATCHES_UP_S:
            return False
        fleet, current = self._fleet, f"{name}:{CURRENT}"
        records = self._gate.names().of_name(name)
        back = [node for node in fleet.nodes() if follows(node.follows, current)]
        is_inherited = any(record.published_s < self._started_unix_s for record in records)
        if _may_know_more(back, name, records, is_inherited):
            return True
        if any(node.deployment for node in back) or not (records and self._returning_s(name)):
            return False
        away = {node.id for node in fleet.away()}
        absent = (node for node in fleet.away(returning=True) if node.id not in away)
        return any(follows(node.follows, current) for node in absent)

    async def _save(self, request: web.Request) -> web.Response:
        reference = reference_of(request)
        body = await body_of(request, CONTROL_BODY_BYTES_MAX)
        asked = decoded(body, _decoder, "history")
        if asked.text.startswith(TAGS_FORMAT):
            reference = reference_for(SavedTags, name_of(reference))
        record = asked.record
        if record is not None and (
            is_name(record) or (record.reference, record.name) != (reference, asked.text)
        ):
            raise UsageError(f"the record is not this history of {name_of(reference)}")

        def note(_saved: Publication) -> None:
            self._gate.note(request, "history", reference=reference)

        async with self._saving:
            present = self._gate.names().get(reference)
            if self._gate.names().named(reference) is not None:
                raise DeniedError(
                    f"{reference} is a version, but that tag is kept for the history",
                    hint=f"strew rm {reference}",
                )
            if (present.version if present is not None else 0) != asked.after:
                raise UnavailableError(
                    f"the history of {name_of(reference)} has changed meanwhile",
                    hint="read it again",
                )
            if limit_of_caller() is not None:
                self._require_own_builds(Unknown(reference, asked.text))
            if record is not None:
                handed_in = PublishRequest(record.artifact, record=record)
                return json_response(await self._publisher.publish(reference, handed_in, note))
            old = self._gate.names().find(SavedHistory, name_of(reference))
            # the text is signed as it came, so that the command finds what it has saved
            as_given = Unknown(reference, asked.text)
            saved = await self._publisher.withdraw(as_given, note, draft=asked.draft)
        if isinstance(new := decode(saved), SavedHistory) and not asked.draft:
            before = old.record.history if old is not None else None
            if change := rollback_in(new.history, before, saved.published_s):
                names = self._gate.names()
                left = history_of(names, new.name).left
                change = with_version(change, left.tag if left else "", names, new.name)
                await self._note(request, new.name, change)
        return json_response(saved)

    def _require_own_builds(self, given: Unknown) -> None:
        """Raises UnavailableError if a history has an artifact that is not known as one of its
        NAME. A caller with a scope could read that afterwards (strew.security.access.reading)."""
        saved, names = decode(envelope_of(given, 1, 0.0)), self._gate.names()
        if not isinstance(saved, SavedHistory):
            return
        known = {short_id(entry.artifact) for entry in history_of(names, saved.name).activations}
        known |= {short_id(record.artifact) for record in names.of_name(saved.name)}
        if any(entry.artifact not in known for entry in saved.history.activations):
            raise UnavailableError(
                f"the history has a build that {saved.name} does not have", hint="read it again"
            )

    async def note_record(self, request: web.Request, record: Publication) -> None:
        """Add to the history who has asked for a record that this process has just signed."""
        if is_name(record):
            change = change_by(record, self._gate.names())
            await self._note(request, name_of(record.reference), change)

    async def _note(self, request: web.Request, name: str, change: NameChange | None) -> None:
        """Add a change to the history of a NAME. The change is made by now, so a failure is only
        logged. A process that runs for one transfer keeps no history."""
        if change is None or self._gate.guard.audit is None:
            return
        change = msgspec.structs.replace(change, by=self._gate.author_of(request))
        async with self._saving:
            page = page_with(change, name, self._gate.names())
            try:
                if page is None:
                    raise DeniedError(f"{reference_for(Page, name)}* are all taken by versions")
                await self._publisher.withdraw(page)
            except (StrewError, HttpRefusal) as error:
                _log.warning("cannot add a change to the history", name=name, reason=str(error))


_log = Logger(__name__)
_decoder = msgspec.json.Decoder(HistoryRequest)
