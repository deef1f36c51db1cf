"""Makes a version that is already on the machines the active one, wave by wave."""

import asyncio
import contextlib
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from strew import clocks
from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport
from strew.client.connection import connected_to_signer
from strew.client.deadlines import Deadline, Reached
from strew.client.fleet import waiting
from strew.client.fleet.away import Demand, away_from, away_text, finish, give_result
from strew.client.fleet.patience import for_restart
from strew.client.fleet.roster import listed, tell_of
from strew.client.output.listener import Listener
from strew.client.output.text import counted
from strew.client.release.aborted import refuse_if_aborted, warn_if_rolled_back
from strew.client.release.history import CHANGED_PAUSE_S, version_text
from strew.client.release.pointing import require_files
from strew.client.release.readiness import Readiness, Wave
from strew.client.release.rollback import roll_back
from strew.client.release.rollback_choice import Rollback
from strew.client.release.rollout import Rollout, require_staging
from strew.client.release.wave_progress import (
    WaveProgress,
    hook_results,
    overtaken_error,
    releases_of,
)
from strew.client.release.waves import Share, WaveRule, is_in_wave, keeps_versions
from strew.content.digest import ArtifactId
from strew.content.reference import Name
from strew.discovery.announce.rate_limit import ANNOUNCE_EVERY_S
from strew.errors import DeniedError, InputChangedError, NotFoundError, PartialError, UsageError
from strew.protocol.history import History
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication, named_s
from strew.protocol.releases import CURRENT, Release, is_pointer
from strew.settings.quantity import format_duration
from strew.settings.settings import Settings

STAGED_WITHIN_S = 60.0
"""Machines that lack a version for longer after it was published do not fetch it by themselves.
Lower: a version that is just being staged is published again."""

REPORTED_WITHIN_S = ANNOUNCE_EVERY_S
"""How long a machine may take to report that it has the version: by gossip, or by an announce that
its rate limit holds back after the last one."""

REFETCH_PAUSE_S = 0.5


@dataclass(frozen=True, slots=True, kw_only=True)
class Activate:
    """The flags of `strew activate`. Raises UsageError if `name` is a pointer."""

    name: Name
    quorum: Share
    max_failed: Share
    waves: list[WaveRule]
    pause_s: float
    demand: Demand
    rollback_on_failure: bool = False
    force: bool = False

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
    code. Raises PartialError if the rollout cannot begin, or stops, and ConfigurationError if it
    was aborted before."""
    began_s = asyncio.get_running_loop().time()
    async with connected_to_signer(settings, waits=for_restart(out)) as process:
        published = await _published(process, request.name)
        return await _Waves(request, published, process, settings, out, limit).run(began_s)


async def _published(process: NodeClient, name: Name) -> Publication:
    """The record of a version. Raises NotFoundError if there is none."""
    # A tracker that is cut off would resolve the tag to an earlier build. This request leaves it.
    with contextlib.suppress(NotFoundError, DeniedError):
        await process.history(name.name, deciding=True)
    try:
        return await process.resolve(name)
    except NotFoundError as unknown:
        raise NotFoundError(
            unknown.message, hint="if it was deleted, push it again; 'strew ls' lists all versions"
        ) from None


class _Begun(NamedTuple):
    """A wave whose version is activated by `record`. `before` is the history until then, and `done`
    the number of its machines that had succeeded already."""

    record: Publication
    before: History
    done: int


class _Waves:
    """Takes one version through its waves."""

    def __init__(
        self,
        request: Activate,
        published: Publication,
        process: NodeClient,
        settings: Settings,
        out: Listener,
        limit: Deadline,
    ) -> None:
        self._request = request
        self._name = request.name
        self._published = published
        self._artifact = ArtifactId(published.artifact)
        self._process = process
        self._settings = settings
        self._out = out
        self._limit = limit
        self._rollout = Rollout(process, settings, self._name.name, self._artifact, self._name.tag)
        self._before = History()
        """The history before the first wave."""

    async def run(self, began_s: float) -> int:
        """Do the work of `run_activate`, which was called at `began_s` on the loop's clock."""
        request, name, out = self._request, self._name, self._out
        self._rollout.include_series(await waiting.retrying(self._process.names))
        try:
            readiness, pointing = await self._until_ready(began_s), self._rollout.pointing
        except UsageError:  # a wave may be empty because its machines are left out
            self._rollout.warn_of_unknown(out)
            raise
        waves = readiness.waves(request.waves)
        facts: dict[str, Any] = {"reference": str(name), "artifact": self._artifact}
        reports: list[dict[str, Any]] = []
        present, reached = readiness, set[PeerId]()
        for earlier, wave, following in zip(
            [None, *waves], waves, [*waves[1:], None], strict=False
        ):
            begun = await self._begin(wave, earlier, present)
            facts["left"] = self._left()
            if begun is None:
                overtaken = overtaken_error(str(name))
                give_result(out, facts | {"waves": reports, "complete": False}, overtaken)
                raise overtaken
            progress, present = await self._follow(wave, following, begun, readiness, present)
            reports.append({"wave": wave.rule.text, "tag": wave.tag, **progress.facts()})
            reached.update(peer for peer, one in progress.machines.items() if one.is_done)
            out.event("wave", **facts, **reports[-1])
            tell_of(progress.failed, out.warn, "failed")
            if progress.has_failed:
                self._rollout.warn_of_unknown(out)
                if away := await self._away_beside(readiness):
                    out.warn(away_text(away, str(name)))  # an earlier run may have lost them
                facts |= {"waves": reports, "complete": False}
                raise await self._stop(wave, progress, self._count(readiness.nodes), facts)
        self._rollout.warn_of_unknown(out)
        self._note_left_behind(present, waves)
        away = await self._away_beside(readiness)
        meant = [  # a refused machine that no wave reaches is merely away
            node
            if any(is_in_wave(node, wave.tag) for wave in waves)
            else replace(node, is_refused=False)
            for node in away
        ]
        failure = request.demand.failure(str(name), len(reached), meant)
        await pointing.save_result(out, has_succeeded=failure is None)
        facts |= {"waves": reports, "complete": waves[-1].tag == CURRENT and failure is None}
        return finish(out, facts, away, str(name), failure)

    async def _away_beside(self, readiness: Readiness) -> list[NodeReport]:
        """The machines that are away, and were not part of this rollout."""
        current, known = f"{self._name.name}:{CURRENT}", {node.id for node in readiness.nodes}
        return await waiting.retrying(
            lambda: away_from(self._process, current, known, returning=True)
        )

    @property
    def _build(self) -> tuple[ArtifactId, str]:
        return self._rollout.pointing.build

    def _count(self, nodes: Iterable[NodeReport]) -> int:
        """The number of these machines, without those that were retired meanwhile."""
        return sum(node.id not in self._rollout.retired for node in nodes)

    def _left(self) -> str:
        """The version that this rollout replaces; empty if there is none."""
        if self._before.is_released(*self._build):
            return ""
        everywhere = (entry for entry in reversed(self._before.activations) if not entry.partial)
        left = next((entry for entry in everywhere if not entry.is_of(*self._build)), None)
        return version_text(self._name.name, left) if left is not None else ""

    def _note_left_behind(self, present: Readiness, waves: list[Wave]) -> None:
        """Say how many machines the waves have not reached."""
        name = self._name
        active = self._before.active
        is_active = active is not None and active.is_of(*self._build)

        def has_it(release: Release) -> bool:
            return release.artifact == self._artifact and (is_active or release.tag == name.tag)

        left = sum(
            not any(is_in_wave(node, wave.tag) for wave in waves)
            and not any(map(has_it, releases_of(node, name.name)))
            for node in present.nodes
        )
        if left:
            self._out.note(
                f"{name} has not reached {counted(left, 'other machine')}; 'strew activate {name}' "
                "activates it on all"
            )

    # --- before the first wave -------------------------------------------------------------------

    async def _readiness(self) -> Readiness:
        report = await self._rollout.swarm(self._out)
        return Readiness(await self._rollout.machines(), report)

    def _refusal(self, readiness: Readiness) -> PartialError | None:
        return readiness.refusal(str(self._name), self._request.quorum, self._request.waves)

    async def _until_ready(self, began_s: float) -> Readiness:
        """Find out which machines have the version. Raises PartialError if too few have it."""
        while True:
            await self._rollout.pointing.state(self._out)  # it waits for machines that reconnect
            await self._rollout.away_at_start()
            readiness = await self._readiness()
            if not await self._rollout.misses_machines():
                break
        published, now_s = self._published, clocks.unix_s()
        if not all(wave.is_all for wave in self._request.waves):
            # a machine that installs at once would take part in the first wave
            current = Name(self._name.name, CURRENT)
            await require_staging(self._process, current, self._out, "activate without --waves")
        await self._require_labels(readiness)
        is_old = now_s - named_s(published.published_s, published.version, now_s) > STAGED_WITHIN_S
        is_gone = is_old or readiness.has_deleted(published)
        if readiness.lacking and self._refusal(readiness) and is_gone:
            readiness = await self._download(readiness)
        elif any(not n.lease_s or n.heard_s < REPORTED_WITHIN_S for n in readiness.lacking):
            readiness = await self._heard_again(readiness, began_s)
        if (refusal := self._refusal(readiness)) is not None:
            await self._refuse_if_aborted()  # else the exit code would invite another attempt
            raise refusal
        if readiness.lacking:
            self._out.warn(
                f"these machines do not have {self._name} yet, and activate it when they do: "
                f"{listed(readiness.lacking)}"
            )
        return readiness

    async def _heard_again(self, readiness: Readiness, began_s: float) -> Readiness:
        """Give machines the time to report that they have the version. The push may have seen
        that at another tracker. The wait ends halfway to the deadline at the latest, which leaves
        time to activate or to refuse."""
        now, within_s = asyncio.get_running_loop().time, self._limit.within_s
        until_s = now() + REPORTED_WITHIN_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(None if within_s is None else began_s + within_s / 2):
                while self._refusal(readiness) and now() < until_s:
                    await asyncio.sleep(REFETCH_PAUSE_S)
                    readiness = await self._readiness()
        return readiness

    async def _require_labels(self, readiness: Readiness) -> None:
        """Raises UsageError if no running machine has the label of a wave. It names the machines
        that are away, whose labels are not known."""
        current = f"{self._name.name}:{CURRENT}"
        for rule in (rule for rule in self._request.waves if rule.label):
            try:
                rule.select(readiness.nodes)
            except UsageError as error:
                if not (away := await away_from(self._process, current, returning=True)):
                    raise
                raise UsageError(
                    f"{error.message}; {away_text(away, current)}",
                    hint=f"start the machines of this wave again, or {error.hint}",
                ) from None

    async def _download(self, readiness: Readiness) -> Readiness:
        """Wait until enough machines have the version, or none makes progress. Machines that
        deleted it because newer ones are kept download it when it is published again."""
        name, now = self._name, asyncio.get_running_loop().time
        lacking = f"{len(readiness.lacking)} of {readiness.total} machines"
        if len(readiness.downloading) < len(readiness.lacking):
            self._out.note(f"{lacking} download {name} again")
            await self._publish_again()
        else:
            self._out.note(f"waiting for {lacking} that still download {name}")
        self._limit.reached = lambda: Reached(
            f"{len(readiness.lacking)} of {readiness.total} machines do not have {name}",
            f"not done: {listed(readiness.lacking)}",
        )
        timer = waiting.StallTimer(now())
        while readiness.lacking and self._refusal(readiness):
            chunks = [(node.id, node.have_chunks) for node in readiness.downloading]
            timer.update((chunks, len(readiness.lacking)), now())
            if timer.idle_s(now()) >= (waiting.STALLED_S if chunks else waiting.REFETCH_S):
                break
            await asyncio.sleep(REFETCH_PAUSE_S)
            readiness = await self._readiness()
        return readiness

    async def _publish_again(self) -> None:
        """Publish the version's own tag again. Machines with the layout flat then install it."""
        await self._refuse_if_aborted()
        name = self._name
        await require_files(self._process, name.name, self._published.artifact, str(name))
        await self._rollout.pointing.publish(name.tag)

    async def _refuse_if_aborted(self, history: History | None = None) -> None:
        if not self._request.force:
            history = history or (await self._rollout.pointing.state()).history
            await refuse_if_aborted(self._process, history, self._name, self._artifact)

    # --- one wave --------------------------------------------------------------------------------

    async def _begin(self, wave: Wave, earlier: Wave | None, present: Readiness) -> _Begun | None:
        """Activate the version on a wave. Returns None if the `earlier` wave was overtaken."""
        pointing, artifact, out = self._rollout.pointing, self._artifact, self._out
        members = [node for node in present.nodes if is_in_wave(node, wave.tag)]
        failed, done = hook_results(members, self._name.name, artifact)
        await self._repeat_flat_hooks(members)
        while True:
            state = await pointing.state(out)
            known, before = await pointing.pointers(), state.history
            if earlier is None:
                await self._refuse_if_aborted(before)
                self._before = before
            elif pointing.in_force(known, earlier.tag, state) is None:
                return None
            try:
                record = await pointing.activate(wave.tag, state, known, out, again=failed > 0)
                break
            except InputChangedError:
                await asyncio.sleep(CHANGED_PAUSE_S)
        warn_if_rolled_back(before, self._name, artifact, out)
        is_trial = not self._before.is_released(*self._build)
        if is_trial or before.active is not before.last:
            await pointing.save_activation(replace(before, trial=is_trial), out)
        return _Begun(record, before, done)

    async def _repeat_flat_hooks(self, members: list[NodeReport]) -> None:
        """Publish the version again if its hook has failed on a machine with the layout flat. Such
        a machine takes the first `current` of a version for a part of its push. So a hook that has
        failed there runs again only if the version is published again."""
        name, pointing = self._name, self._rollout.pointing
        flat = (node for node in members if not keeps_versions(node))
        if not hook_results(flat, name.name, self._artifact)[0]:
            return
        if not await pointing.is_in_force(CURRENT):
            await self._publish_again()

    async def _follow(
        self,
        wave: Wave,
        following: Wave | None,
        begun: _Begun,
        planned: Readiness,
        present: Readiness,
    ) -> tuple[WaveProgress, Readiness]:
        """Wait for the machines of a wave. Before a `following` one, pause and look at it again.
        The waves were `planned` earlier than the `present` state; returns the next state."""
        request, rollout, (record, before, done) = self._request, self._rollout, begun
        is_only = len(request.waves) == 1
        awaited, tolerance = planned.demands(
            wave, present.holders, request.quorum, request.max_failed
        )
        self._limit.reached = partial(rollout.reached, "" if is_only else wave.rule.text)
        progress = await rollout.wait(record, awaited, tolerance, tag=wave.tag, out=self._out)
        if not progress.has_failed:
            members = self._count(wave.members)
            self._out.line(_summary(self._name, wave, members, progress, is_only=is_only))
            if following is None:
                return progress, present
            was_done = not rollout.pointing.has_published(record) and done >= progress.done
            if was_done and await rollout.pointing.is_in_force(following.tag):
                has_paused = False  # an earlier run has gone on to the next wave
            else:
                has_paused = await self._pause(wave, record, before if was_done else History())
            present = await self._readiness()
            if has_paused and not await self._is_overtaken(wave):
                progress = await rollout.wait(
                    record, awaited, tolerance, tag=wave.tag, out=self._out
                )
        progress.overtaken |= await self._is_overtaken(wave)
        return progress, present

    async def _is_overtaken(self, wave: Wave) -> bool:
        """Whether somebody has rolled the wave back, or has activated another version."""
        return not await self._rollout.pointing.is_in_force(wave.tag)

    async def _pause(self, wave: Wave, record: Publication, history: History) -> bool:
        """Wait after a wave has succeeded, and return whether there was a pause. Its beginning is
        saved as the time of the activation, which is then later than the wave's `record`. A pause
        that has begun by `history` continues by the wall clock."""
        left_s, now_s = self._request.pause_s, clocks.unix_s()
        last = history.last
        if last and last.is_of(*self._build) and last.activated_s > record.published_s:
            left_s -= max(0.0, now_s - last.activated_s)
        elif left_s > 0:
            began_s = int(max(now_s, record.published_s)) + 1
            await self._rollout.pointing.save_wave_success(began_s, self._out)
        if left_s <= 0:
            return False
        text = wave.rule.text
        self._out.event("pause", wave=text, seconds=round(left_s, 1))
        self._out.note(f"wave {text} is done; the next one follows in {format_duration(left_s)}")
        await asyncio.sleep(left_s)
        return True

    async def _stop(
        self, wave: Wave, progress: WaveProgress, total: int, facts: dict[str, Any]
    ) -> PartialError:
        """End a rollout to `total` machines that has failed: roll it back on request, and give the
        result. Returns the error. The activation of somebody else is never rolled back."""
        name, out = self._name, self._out
        error = progress.error(str(name))
        if progress.overtaken:
            give_result(out, facts, error)
            return error
        message, hint = error.message, "correct the version or the machines, and activate again"
        if wave.tag != CURRENT:
            message = f"stopped at wave {wave.rule.text}: {message}"
            if (others := total - progress.total) > 0:
                message += f"; it has not reached {counted(others, 'other machine')}"
        undo = name.name if self._left() == str(name) else name  # a tag leaves all its builds
        if not self._request.rollback_on_failure:
            await self._rollout.pointing.save_result(out)
            hint += f", or undo it: strew rollback {undo}"
        elif self._before.is_released(*self._build):
            message += f"; not rolled back: {name} was active on all machines before this command"
            hint += f", or leave it: strew rollback {name}"
        else:
            message += await self._undo(progress, facts)
            if facts.get("rollback", {}).get("failed"):
                hint = f"'strew rollback {undo}' tries the failed machines again; then {hint}"
        error = PartialError(message, hint=hint)
        give_result(out, facts, error)
        return error

    async def _undo(self, failed: WaveProgress, facts: dict[str, Any]) -> str:
        """Roll a failed rollout back, and add that to the `facts`. Returns the end of the error's
        message."""
        name, out = self._name, self._out
        out.note(f"{name} has failed: rolling back")
        request = Rollback(name.name, *self._build, str(name), failed=failed)
        try:
            back = await roll_back(self._process, self._settings, request, out, self._limit)
        except NotFoundError as refusal:
            await self._rollout.pointing.save_result(out)
            return f"; not rolled back: {refusal.message}"
        if back is None:
            return "; another command has rolled it back"
        if back.failure() is None:
            await back.pointing.save_result(out, has_succeeded=True)
        facts["rollback"] = back.facts()
        return f"; rolled back: {back.summary}"


def _summary(name: Name, wave: Wave, members: int, progress: WaveProgress, *, is_only: bool) -> str:
    if not members and not progress.total:
        return f"{name} is the current version, and no running machine follows it"
    where = "" if is_only else f"wave {wave.rule.text}: "
    total = max(progress.total, members)
    return f"{where}{name} is active on {progress.done} of {total} machines"
