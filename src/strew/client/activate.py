"""Makes a version that is already on the machines the active one, wave by wave."""

import asyncio
import time
from collections.abc import Collection
from dataclasses import dataclass
from functools import partial
from typing import Any

from strew.api.client import NodeClient
from strew.client import waiting
from strew.client.away import away_from, finish
from strew.client.connection import Deadline, connected
from strew.client.listener import Listener
from strew.client.rollout import Result, Rollout, command_results, keeps_versions, require_staging
from strew.client.text import counted
from strew.client.waves import Share, WaveRule
from strew.content.digest import ArtifactId
from strew.content.reference import Name, parse_name
from strew.errors import NotFoundError, PartialError, UsageError
from strew.limits.backoff import Backoff
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication, named_s
from strew.protocol.releases import CURRENT, is_pointer
from strew.settings.quantity import format_duration
from strew.settings.settings import Settings

STAGED_WITHIN_S = 60.0
"""Machines that lack a version for longer after it was published do not fetch it by themselves.
Lower: a version that is just being staged is published again."""

REFETCH_PAUSES = Backoff(0.25, 0.5)


@dataclass(frozen=True, slots=True, kw_only=True)
class Activate:
    """The flags of `strew activate`. UsageError."""

    name: Name
    quorum: Share
    max_failed: Share
    waves: list[WaveRule]
    pause_s: float
    fail_if_away: bool

    def __post_init__(self) -> None:
        if is_pointer(str(self.name)):
            raise UsageError(
                f"{self.name} is not a version: it points to the active one",
                hint="name the version: strew activate NAME:TAG",
            )


async def run_activate(
    request: Activate, settings: Settings, out: Listener, limit: Deadline
) -> int:
    """Activate, wait until each machine has done so, and give `out` the result. Returns the exit
    code. StrewError."""
    name, planned, pause_s = request.name, request.waves, request.pause_s
    needed, allowed = request.quorum, request.max_failed
    async with connected(settings) as process:
        published = await _published(process, name)
        artifact = ArtifactId(published.artifact)
        rollout = Rollout(process, settings, name.name, artifact)
        if len(planned) > 1:  # a machine that installs at once would take part in the first wave
            await require_staging(process, Name(name.name, CURRENT))
        late = await _late_machines(rollout, published, needed, out)
        nodes = await rollout.machines()
        staging = sum(map(keeps_versions, nodes))
        spare = max(0.0, staging - len(late) - needed.least(staging))
        selected = [wave.select(nodes) for wave in planned]
        facts: dict[str, Any] = {"reference": str(name), "artifact": artifact}
        reports: list[dict[str, Any]] = []
        for number, (wave, (tag, chosen)) in enumerate(zip(planned, selected, strict=True)):
            machines = [node for node in chosen if node.id not in late]
            failed, _ = command_results(machines, name.name, artifact)
            record = await _wave_record(rollout, tag, artifact, again=failed > 0)
            limit.reached = partial(rollout.reached, wave.text if len(planned) > 1 else "")
            result = await rollout.wait(record.version, machines, allowed, spare=spare)
            if not result.is_failure(allowed, spare):
                out.line(_summary(name, wave, result, is_only=len(planned) == 1))
                if number + 1 < len(planned) and await _pause(rollout, record, pause_s, wave, out):
                    result = await rollout.wait(record.version, machines, allowed, spare=spare)
            reports.append({"wave": wave.text, "tag": tag, **result.facts()})
            out.event("wave", **facts, **reports[-1])
            result.warn(out)
            if result.is_failure(allowed, spare):
                out.result(**facts, waves=reports, complete=False)
                raise _error(name, wave, result, len(nodes))
        away = await away_from(process, f"{name.name}:{CURRENT}", {node.id for node in nodes})
        facts |= {"waves": reports, "complete": selected[-1][0] == CURRENT}
        return finish(out, facts, away, str(name), fails_if_away=request.fail_if_away)


async def _published(process: NodeClient, name: Name) -> Publication:
    """The record of a version. NotFoundError."""
    try:
        return await process.resolve(name)
    except NotFoundError as unknown:
        raise NotFoundError(
            unknown.message, hint="if it was deleted, push it again; 'strew ls' lists all names"
        ) from None


async def _late_machines(
    rollout: Rollout, published: Publication, needed: Share, out: Listener
) -> Collection[PeerId]:
    """The machines that do not have the version, and activate it by themselves once they have it.
    PartialError if they are more than `needed` allows.

    Machines that deleted it because newer ones are kept, or that were off, fetch it again."""
    loop, name = asyncio.get_running_loop(), parse_name(published.reference)
    lacking = await rollout.lacking()
    now_s = time.time()
    is_old = now_s - named_s(published.published_s, published.version, now_s) > STAGED_WITHIN_S
    if lacking.nodes and (lacking.has_deleted or is_old):
        out.note(f"{len(lacking.nodes)} of {lacking.total} machines download {name} again")
        await rollout.publish(name.tag)
        progress_s, before = loop.time(), len(lacking.nodes)
        async for lacking in waiting.poll(rollout.lacking, lambda _: REFETCH_PAUSES):
            if len(lacking.nodes) < before or any(node.fetching for node in lacking.nodes):
                progress_s = loop.time()
            before = len(lacking.nodes)
            if not lacking.nodes or loop.time() - progress_s >= waiting.REFETCH_S:
                break
    count, total, which = len(lacking.nodes), lacking.total, waiting.listed(lacking.nodes)
    if total - count < needed.least(total):
        raise PartialError(
            f"{count} of {total} machines do not have {name} yet: {which}",
            hint="wait until they have it, or accept fewer with --quorum: the others activate it "
            "once they have it",
        )
    if count:
        out.warn(f"these machines do not have {name} yet, and activate it when they do: {which}")
    return {node.id for node in lacking.nodes}


async def _wave_record(
    rollout: Rollout, tag: str, artifact: ArtifactId, *, again: bool
) -> Publication:
    """The record that activates the version on a wave: that of an earlier run if it still counts,
    else a new one. With `again` it is always new: machines whose command failed run it again."""
    known = await rollout.pointers()
    current, present = known.get(CURRENT), known.get(tag)
    if current is not None and current.artifact == artifact:
        newer = [pointer for pointer in known.values() if pointer.version > current.version]
        if all(pointer.artifact == artifact for pointer in newer):
            await rollout.withdraw_waves(known)  # an earlier run may have ended before this
            return await rollout.publish(CURRENT) if again else current
    if tag == CURRENT:
        return await rollout.make_current(known)
    is_newest = current is None or (present is not None and present.version > current.version)
    if present is not None and present.artifact == artifact and is_newest and not again:
        return present
    return await rollout.publish(tag)


async def _pause(
    rollout: Rollout, record: Publication, pause_s: float, wave: WaveRule, out: Listener
) -> bool:
    """Wait after a wave. Only a pause that an earlier run began continues by the wall clock, which
    may differ from that of the tracker. Returns whether it waited."""
    left_s = pause_s
    if not rollout.has_published(record):
        left_s = min(pause_s, record.published_s + pause_s - time.time())
    if left_s <= 0:
        return False
    out.event("pause", wave=wave.text, seconds=round(left_s, 1))
    out.note(f"wave {wave.text} is done; the next one follows in {format_duration(left_s)}")
    await asyncio.sleep(left_s)
    return True


def _summary(name: Name, wave: WaveRule, result: Result, *, is_only: bool) -> str:
    if not result.machines:
        return f"{name} is the current version; no machine follows it with --layout releases"
    where = "" if is_only else f"wave {wave.text}: "
    return f"{where}{name} is active on {result.done} of {len(result.machines)} machines"


def _error(name: Name, wave: WaveRule, result: Result, total: int) -> PartialError:
    """Why a rollout to `total` machines ended early."""
    hint = f"repair them and run the same command again, or undo it: strew rollback {name.name}"
    error = result.error(str(name), hint)
    others = total - len(result.machines)
    if result.overtaken or not others:
        return error
    return PartialError(
        f"stopped at wave {wave.text}: {error.message}; it has not reached "
        f"{counted(others, 'other machine')}",
        hint=hint,
    )
