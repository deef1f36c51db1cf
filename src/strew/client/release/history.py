"""Reads and saves the history of a NAME for commands (strew.protocol.history)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from strew import clocks
from strew.api.client.client import NodeClient
from strew.api.formats.values import HistoryReport, HistoryRequest, TagReport
from strew.client.fleet.waiting import retrying
from strew.client.naming import publishing
from strew.client.output.listener import Listener
from strew.client.release.pointers import pointers_in
from strew.discovery.announce.naming import version_to_sign
from strew.errors import DeniedError, UnavailableError
from strew.protocol.current_history import history_of
from strew.protocol.envelope import envelope_of, text_of
from strew.protocol.history import Activation, History, SavedHistory
from strew.protocol.history_changes import NameChange
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT
from strew.protocol.tags import SavedTags
from strew.settings.quantity import format_duration

if TYPE_CHECKING:
    from strew.security.trust.signing import Signatory

Change = Callable[[History], History]

CATCHING_UP_PAUSE_S: Final = 0.25

CHANGED_PAUSE_S: Final = 0.05
"""Time after a refused change until the command reads the history again."""


class NameState(NamedTuple):
    """The history of a NAME as a command has read it. `number` is what a change that follows from
    it `replaces`. Without one, the process checks nothing. A token that is limited to some tags
    may read only the pointers, as `problem` then says. It has no `tags`, so versions are told
    apart by their files."""

    history: History
    number: int | None = None
    problem: str = ""
    tags: TagReport | None = None


def returning_text(returning_s: float) -> str:
    """Why a command waits after the start of a tracker."""
    time = f" {format_duration(returning_s)}" if returning_s else ""
    return f"the tracker has just started: waiting{time} for its machines to reconnect"


def version_text(name: str, entry: Activation) -> str:
    """A version for messages: NAME:TAG, or its id if its tag is not known."""
    return f"{name}:{entry.tag}" if entry.tag else entry.artifact


async def read_history(client: NodeClient, name: str, out: Listener | None = None) -> NameState:
    """The history of a NAME. For a command that decides by it, give `out`: a tracker that has just
    started may have been restored, so this then waits for its machines. Raises UnavailableError."""
    try:
        if out is None:
            report = await client.history(name, held=True)
        else:
            report = await _caught_up(client, name, out, with_all=True)
        return NameState(report.history, report.state, tags=report.tags)
    except DeniedError as error:
        problem = error.message
    names = await client.names()
    pointers = pointers_in(names, name)
    if CURRENT not in pointers:
        return NameState(History(), None, problem)  # nothing says which versions were only staged
    nodes = await client.nodes(deployments=True)
    index = NameIndex()
    index.load(record for record in names if record.reference.startswith(f"{name}:"))
    history = history_of(index, name)
    return NameState(history.with_results(name, (node.deployment for node in nodes)), None, problem)


async def _caught_up(
    client: NodeClient, name: str, out: Listener, *, with_all: bool = False
) -> HistoryReport:
    """The history once the process is not behind its machines; `with_all`, once all have returned
    or had their time. The process ends both waits within a minute of its start."""
    has_told = False
    while True:
        report = await client.history(name, held=with_all, deciding=True)
        if not (report.is_behind or (with_all and report.returning_s)):
            return report
        if not has_told:
            out.note(returning_text(report.returning_s))
        has_told = True
        await asyncio.sleep(CATCHING_UP_PAUSE_S)


async def read_changes(client: NodeClient, name: str) -> tuple[NameChange, ...]:
    """Who has changed a NAME, the oldest change first. A read token for some of its tags learns
    nothing. Raises UnavailableError."""
    try:
        return await client.changes(name)
    except DeniedError:
        return ()


async def save_history(
    client: NodeClient,
    name: str,
    change: Change,
    signatory: Signatory | None,
    out: Listener,
    next_build: tuple[str, str] | None = None,
    *,
    needed_for: str = "",
) -> None:
    """Save the history of a NAME as it is now, with a change, which is made again if another
    command has saved it meanwhile. `next_build` is the artifact and the tag that the next pointer
    will mean. Raises UnavailableError, and DeniedError if the change is `needed_for` something and
    is refused."""

    async def attempt() -> None:
        report = await _caught_up(client, name, out)
        history = change(report.history)
        kept = report.tags.to_keep
        if next_build is not None:
            kept = kept.with_next(*next_build, after=report.state)
        tags = SavedTags(name, (*history.marks(), *kept.marks), kept.after)
        # first, so that no activation is saved without its tag
        await _save(client, tags, report.tags.record, signatory)
        await _save(client, SavedHistory(name, history), report.record, signatory)

    try:
        await retrying(attempt, *publishing(out))
    except DeniedError as error:  # the token or key is limited to some tags
        if needed_for:
            raise DeniedError(
                f"nothing was changed, as {needed_for} must save the history: {error.message}",
                hint=f"use a token or key for '{name}:*'",
            ) from None
        out.warn(f"the history of {name} is not saved: {error}")


async def save_result(
    client: NodeClient,
    name: str,
    signatory: Signatory | None,
    out: Listener,
    arrived: str = "",
    tag: str = "",
) -> None:
    """Save how the last activation has ended. `arrived` and `tag` are its build if it has
    succeeded. The command has its result by then, so an outage is only a warning."""

    def change(now: History) -> History:
        if arrived and not (now.last is not None and now.last.is_of(arrived, tag)):
            return now  # another rollout has begun
        return replace(now.arrived(arrived) if arrived else now, trial=False)

    try:
        await save_history(client, name, change, signatory, out)
    except UnavailableError as error:
        out.warn(f"the history of {name} is not saved: {error}")


async def _save(
    client: NodeClient,
    new: SavedHistory | SavedTags,
    old: Publication | None,
    signatory: Signatory | None,
) -> None:
    """Replace the `old` record if the new one differs. Have the process sign it, or sign it here.
    Only its version is taken from a draft."""
    name, after = new.name, old.version if old is not None else 0
    empty = SavedHistory(name, History()), SavedTags(name)
    is_saved = (text_of(new) == old.name) if old is not None else (new in empty)
    if is_saved:
        return
    request = HistoryRequest(text_of(new), after)
    if signatory is not None:
        draft, now_s = (
            await client.save_history(name, replace(request, draft=True)),
            clocks.unix_s(),
        )
        version = version_to_sign(draft, old, signatory, now_s)
        signed = signatory.sign_withdrawal(envelope_of(new, version, now_s))
        request = replace(request, record=signed)
    await client.save_history(name, request)
