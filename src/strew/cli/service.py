"""Shared by `strew node` and `strew serve`: output, reports of transfers, reloads, and the handover
at shutdown."""

import asyncio
import os
import signal
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any

from msgspec import structs

from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.member import MemberProcess
from strew.agent.reloading import Reloader
from strew.agent.supervision import is_restarting
from strew.cli.inputs.flags import FlagGroup, own_configuration
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.cli.terminal.streams import write_in_background
from strew.client.machine.systemd import record_settings, with_unit_folder
from strew.errors import StrewError
from strew.logs import Logger
from strew.settings.changes import refuse_emptied_file, refuse_misplaced_names, reloaded
from strew.settings.config import Configuration, Role, unknown_variables
from strew.settings.settings import Settings

_log = Logger(__name__)


def keep_writing(out: Output) -> None:
    """Write output in the background, so that errors and slow readers cannot stop this process."""

    def on_lost(stream: str, lines: int, reason: str) -> None:
        _log.error("lines of output were dropped", stream=stream, lines=lines, reason=reason)
        if stream != "stderr":
            out.event("warning", message=f"{lines} lines before this one were dropped: {reason}")

    write_in_background(on_lost)


class TransferReports:
    """Reports each finished transfer as an event of `out` and a line in the log.

    `done` counts the successful ones.
    """

    def __init__(self, out: Output) -> None:
        self._out = out
        self.done = 0

    def on_transfer(self, transfer: Transfer) -> None:
        """Watch a transfer. The agent calls this when the transfer starts."""
        transfer.finished.add_done_callback(lambda future: self._ended(transfer, future))

    def _ended(self, transfer: Transfer, future: "asyncio.Future[Path | None]") -> None:
        if future.cancelled():
            return
        error = future.exception()
        if error is None:
            self._report_success(transfer, future.result())
        elif isinstance(error, StrewError) and transfer.stage == "failed":
            self._out.event(
                "failed",
                artifact=transfer.artifact,
                reference=transfer.reference,
                code=error.code,
                message=error.message,
                hint=error.hint,
            )
        _write_log(transfer, error)

    def _report_success(self, transfer: Transfer, path: Path | None) -> None:
        self.done += 1
        size_bytes = _size_bytes(transfer)
        self._out.event(
            "transfer",
            artifact=transfer.artifact,
            reference=transfer.reference,
            path=str(path) if path is not None else None,
            size_bytes=size_bytes,
            seconds=_seconds(transfer),
            installing_seconds=transfer.installing_s,
            fetched_bytes=transfer.fetched_bytes,
            saved_bytes=transfer.saved_bytes,
            reused_bytes=size_bytes - transfer.fetched_bytes,
            from_origin_ratio=_from_origin_ratio(transfer),
        )


def start_log(found: Configuration) -> None:
    """Set up the log of a process, and name the variables that it ignores."""
    configure_logs(found)
    for variable in unknown_variables(os.environ):
        _log.warning(
            "ignoring a variable that is not a setting",
            variable=variable,
            remedy="'strew config explain' lists all settings",
        )


class SettingsSource:
    """The flags, variables and file of a process. `first` is what they said at its start, and
    `hangup` is set by SIGHUP."""

    def __init__(self, role: Role, groups: Sequence[FlagGroup], hangup: asyncio.Event) -> None:
        self._role = role
        self._groups = groups
        self._hangup = hangup
        self.first = self._load()

    def _load(self) -> Configuration:
        found = own_configuration(self._role, *self._groups)
        if self._role == "serve":  # a file that it shares with a node may have patterns
            return replace(found, settings=structs.replace(found.settings, follow=()))
        settings = with_unit_folder(found.settings)
        _ = settings.followed_folder  # raises if it is missing
        return replace(found, settings=settings)

    def reloading(
        self, agent: MemberProcess, prepare: Callable[[Settings], None] | None = None
    ) -> AbstractAsyncContextManager[None]:
        """A context in which reloads are applied to a process and the log. `prepare` is called in a
        thread before that, and may refuse the settings with a StrewError."""
        folder = agent.settings.data_folder
        applied = latest = self.first

        def read() -> Settings:
            nonlocal latest
            latest = self._load()
            refuse_emptied_file(applied, latest)
            refuse_misplaced_names(agent.settings, latest.settings)
            if prepare is not None:
                prepare(reloaded(agent.settings, latest.settings))
            return latest.settings

        def apply(settings: Settings) -> None:
            nonlocal applied
            agent.apply(settings)
            configure_logs(replace(self.first, settings=settings))
            applied = latest
            record_settings(folder, self.first, applied)

        record_settings(folder, self.first, applied)
        reloader = Reloader(self.first.settings, read, apply, lambda: applied.overridden)
        return reloader.running(folder, self._hangup)


async def stop_or_failure(
    stopped: asyncio.Future[signal.Signals], agent: MemberProcess
) -> signal.Signals:
    """Wait for a signal to stop. Raises DeniedError if the fleet rejects this machine. Raises
    StrewError if the process is of no use any more, so that a service manager starts another
    one."""
    refused, broken = agent.trackers.refused, agent.driver.broken
    await asyncio.wait((stopped, refused, broken), return_when=asyncio.FIRST_COMPLETED)
    if stopped.done():
        return stopped.result()
    if refused.done():
        agent.keeper.ask_soon()  # an issuer tells the reason, or takes the join token
        await agent.keeper.look()
        if is_restarting():
            return await stopped
        protection = agent.protection
        is_by_token = protection.key and not (protection.key_counts or protection.hand_made)
        if (obstacle := agent.keeper.obstacle()) or not is_by_token:
            raise obstacle or refused.result()
        await asyncio.wait((stopped, broken), return_when=asyncio.FIRST_COMPLETED)
        if stopped.done():
            return stopped.result()
    raise StrewError(
        f"this process stops: its task {broken.result()!r} keeps failing",
        hint="the log has the reason; start it again",
    )


async def hand_over(agent: MemberProcess, out: Output) -> None:
    """Upload the chunks that no other node has, with a time limit, before the process stops. A
    second signal ends the process in the meantime."""
    assert agent.node is not None
    owed = agent.node.owed
    if owed:
        out.event("leaving", chunks=owed)
        out.note(f"uploading {owed} chunks that no other node has; interrupt again to stop now")
    left = await agent.hand_over()
    if left:
        out.warn(f"{left} chunks exist only on this node: start it again to upload them")


def _write_log(transfer: Transfer, error: BaseException | None) -> None:
    """Log the transfer; docs/reference/metrics.md lists the fields."""
    fields: dict[str, Any] = {
        "artifact": transfer.artifact,
        "reference": transfer.reference,
        "result": transfer.outcome,
        "seconds": round(_seconds(transfer), 3),
        "size_bytes": _size_bytes(transfer),
        **{f"{source}_bytes": count for source, count in transfer.bytes_by_source.items()},
        "local_bytes": transfer.reused_bytes,
        "saved_bytes": transfer.saved_bytes,
        "from_origin_ratio": round(_from_origin_ratio(transfer), 4),
    }
    if transfer.outcome == "failed" and isinstance(error, StrewError):
        _log.warning("transfer", **fields, code=error.code, reason=str(error))
    else:
        _log.info("transfer", **fields)


def _seconds(transfer: Transfer) -> float:
    return (transfer.ended_s or transfer.started_s) - transfer.started_s


def _size_bytes(transfer: Transfer) -> int:
    return transfer.manifest.size_bytes if transfer.manifest is not None else 0


def _from_origin_ratio(transfer: Transfer) -> float:
    """Share of the downloaded bytes that came from the origin."""
    fetched_bytes = transfer.fetched_bytes
    return transfer.fetched_origin_bytes / fetched_bytes if fetched_bytes else 0.0
