"""Reads and saves the history of a NAME for commands (strew.protocol.history)."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from msgspec.structs import replace

from strew import clocks
from strew.api.client.client import NodeClient
from strew.api.formats.values import HistoryReport, HistoryRequest
from strew.client.naming import until_accepted
from strew.client.output.listener import Listener
from strew.client.release.pointers import pointers_in
from strew.discovery.announce.naming import version_to_sign, withdrawal_of
from strew.errors import DeniedError, NotFoundError, UnavailableError
from strew.protocol.history import HISTORY, Activation, History, history_of
from strew.protocol.history_changes import NameChange
from strew.protocol.publication import stand_in_for
from strew.protocol.releases import CURRENT

if TYPE_CHECKING:
    from strew.security.trust.signing import Signatory

Change = Callable[[History], History]


def version_text(name: str, entry: Activation) -> str:
    """A version for messages: NAME:TAG, or its id if its tag was moved."""
    return f"{name}:{entry.tag}" if entry.tag else entry.artifact


async def read_history(client: NodeClient, name: str) -> tuple[History, str]:
    """The history of a NAME, and why only its pointers are known, if that is so. Raises
    UnavailableError."""
    try:
        return (await client.history(name, held=True)).history, ""
    except NotFoundError:
        problem = f"{client.address} is an earlier release, which keeps no history"
    except DeniedError as error:
        problem = error.message
    names = await client.names()
    pointers = pointers_in(names, name)
    if CURRENT not in pointers:
        return History(), problem  # nothing says which versions were only staged
    nodes = await client.nodes(deployments=True)
    history = history_of(record for record in names if record.reference.startswith(f"{name}:"))
    return history.with_results(name, (node.deployment for node in nodes)), problem


async def read_changes(client: NodeClient, name: str) -> tuple[NameChange, ...]:
    """Who has changed a NAME, the oldest change first. Nothing is known at an earlier release, or
    with a token for some of its tags. Raises UnavailableError."""
    try:
        return await client.changes(name)
    except (NotFoundError, DeniedError):
        return ()


async def save_history(
    client: NodeClient, name: str, change: Change, signatory: Signatory | None, out: Listener
) -> None:
    """Save the history of a NAME as it is now, with a change, which is made again if another
    command has saved it meanwhile. A process of an earlier release saves nothing. Raises
    UnavailableError."""

    async def attempt() -> None:
        report = await client.history(name)
        text = change(report.history).text()
        if text != (report.record.name if report.record is not None else History().text()):
            await _save(client, name, text, report, signatory)

    try:
        await until_accepted(attempt, out)
    except NotFoundError:
        return  # `read_history` says so when the history is needed
    except DeniedError as error:  # of a token or key that is limited to some tags
        out.warn(f"the history of {name} is not saved: {error}")


async def save_result(
    client: NodeClient, name: str, signatory: Signatory | None, out: Listener
) -> None:
    """Save how the last activation has ended. The command has its result by then, so an outage is
    only a warning."""
    try:
        await save_history(client, name, lambda now: replace(now, trial=False), signatory, out)
    except UnavailableError as error:
        out.warn(f"the history of {name} is not saved: {error}")


async def _save(
    client: NodeClient, name: str, text: str, read: HistoryReport, signatory: Signatory | None
) -> None:
    """Have the process sign the record, or sign it here. Only its version is taken from a draft."""
    request = HistoryRequest(text, read.record.version if read.record is not None else 0)
    if signatory is not None:
        draft, now_s = (
            await client.save_history(name, replace(request, draft=True)),
            clocks.unix_s(),
        )
        version = version_to_sign(draft, read.record, signatory, now_s)
        record = withdrawal_of(stand_in_for(f"{name}:{HISTORY}"), 0, now_s, text)
        request = replace(
            request, record=signatory.sign_withdrawal(replace(record, version=version))
        )
    await client.save_history(name, request)
