"""Activates the version of a NAME that was active before, by its history."""

from typing import Any, NamedTuple

from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.client.connection import Deadline, connected
from strew.client.fleet import waiting
from strew.client.fleet.away import away_from, finish
from strew.client.naming import until_accepted
from strew.client.output.listener import Listener
from strew.client.release.history import read_history, version_text
from strew.client.release.pointers import kept_by_waves, pointers_in
from strew.client.release.rollout import Rollout
from strew.client.release.wave_progress import WaveProgress, overtaken_error
from strew.client.release.waves import keeps_versions
from strew.content.digest import ArtifactId
from strew.content.reference import Name
from strew.discovery.announce.patterns import follower_of, follows, name_of
from strew.errors import ConfigurationError, NotFoundError, PartialError, UnavailableError
from strew.protocol.history import Activation, History
from strew.protocol.messages import PeerId
from strew.protocol.name_index import rank
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, is_pointer, version_in
from strew.settings.settings import Settings


class RolledBack(NamedTuple):
    """The version to which a rollback led, and what became of the machines `awaited`."""

    reference: str
    artifact: str
    progress: WaveProgress
    awaited: set[PeerId]

    @property
    def version(self) -> str:
        """The name of the version; its id if its tag was moved or removed."""
        return self.artifact if is_pointer(self.reference) else self.reference

    @property
    def summary(self) -> str:
        progress = self.progress
        return f"{self.version} is active on {progress.done} of {progress.total} machines"

    def failure(self) -> PartialError | None:
        """Why the rollback has failed, if it has."""
        progress = self.progress
        if progress.overtaken:
            return overtaken_error(self.reference)
        if not progress.failed:
            return None
        if is_pointer(self.reference):
            again = f"strew push {self.artifact} {name_of(self.reference)}:TAG"
        else:
            again = f"strew activate {self.reference}"
        return progress.error(self.version, f"'{again}' tries them again")

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return {"reference": self.reference, "artifact": self.artifact, **self.progress.facts()}


async def run_rollback(
    name: str,
    settings: Settings,
    out: Listener,
    limit: Deadline,
    *,
    fails_if_away: bool,
    further: bool = False,
) -> int:
    """Roll back, and give `out` the result. Returns the exit code. Raises as `roll_back`."""
    async with connected(settings) as process:
        back = await roll_back(process, settings, name, out, limit, further=further)
        out.line(back.summary)
        away = await away_from(process, f"{name}:{CURRENT}", back.awaited)
        facts, reference, failure = back.facts(), back.reference, back.failure()
        return finish(out, facts, away, reference, failure=failure, fails_if_away=fails_if_away)


def _no_way_back(name: str, history: History, problem: str) -> NotFoundError:
    message, hint = f"no earlier version of {name} is known", "choose one: strew activate NAME:TAG"
    if problem:
        message += f": {problem}"
    elif len({entry.artifact for entry in history.activations}) > 1:
        message += " that has not failed, been removed or been rolled back"
        hint = f"'strew show {name} --history' lists them; {hint}"
    return NotFoundError(message, hint=hint)


async def roll_back(
    process: NodeClient,
    settings: Settings,
    name: str,
    out: Listener,
    limit: Deadline,
    *,
    further: bool = False,
    failed: WaveProgress | None = None,
) -> RolledBack:
    """Go back, and wait until each machine has done so or has failed; for `further` see
    History.earlier. An activation that has `failed` is undone, and the machines that it gave up are
    not waited for again.

    Raises NotFoundError if the history has no way back or that version's files are gone, and
    ConfigurationError if no machine would follow. Nothing was changed then."""
    if failed is not None:
        limit.hint = f"the failed rollout is not undone yet: strew rollback {name}"
    history, problem = await read_history(process, name)
    if further and problem:
        # the pointers do not say which version a rollback has left
        raise _no_way_back(name, history, problem)
    names = await process.names()
    known = pointers_in(names, name)
    record = kept_by_waves(known)
    way = history.way_back(further=further) if failed is None else history.before_rollout()
    target = record or way
    if target is None:
        raise _no_way_back(name, history, problem)
    artifact = ArtifactId(target.artifact)
    rollout = Rollout(process, settings, name, artifact)
    limit.reached = rollout.reached
    nodes = {node.id: node for node in await rollout.machines()}
    left = _left(history, way, has_failed=failed is not None)
    if record is None:
        assert way is not None
        await _require_files(process, name, way)
        await _check_followers(process, name, history, artifact, names, out)
        record = await rollout.pointing.make_current(known, out, left)
    else:
        await rollout.pointing.withdraw_waves(known)
    limit.hint = "the rollback goes on, so do not run the command again; 'strew status' shows it"
    await rollout.pointing.save_activation(left, out)
    await rollout.swarm(out)  # only now: the machines that are connected go back at once
    nodes |= {node.id: node for node in await rollout.machines()}
    last = max((pointer.version for pointer in known.values()), default=0)
    given_up = failed.given_up if failed is not None else ()
    progress = await rollout.wait(
        record, nodes.values(), withdrawn=last, given_up=given_up, out=out
    )
    waiting.tell_of(progress.failed, out.warn, "failed")
    rollout.warn_of_unknown(out)
    named = sorted((other for other in names if other.artifact == artifact), key=rank)
    return RolledBack((version_in(name, named) or record).reference, artifact, progress, set(nodes))


def _left(history: History, way: Activation | None, *, has_failed: bool) -> History:
    """The history with the marks that a rollback to `way` gives its last activation. One that
    undoes another rollback goes forward, and marks nothing."""
    last = history.activations[-1].artifact if history.activations else ""
    is_back = has_failed or way is None or not way.rolled_back
    return replace(history.marking(last, rolled_back=is_back, failed=has_failed), trial=False)


async def _require_files(process: NodeClient, name: str, way: Activation) -> None:
    """Raises NotFoundError if the process cannot publish a version for lack of its files. Only a
    tracker's `keep` withdraws the names of what it deletes, so a published version may be gone."""
    artifact = ArtifactId(way.artifact)
    try:
        await until_accepted(lambda: process.draft(Name(name, CURRENT), artifact), None)
    except NoAnswerError:
        raise
    except (NotFoundError, UnavailableError):
        await process.names()  # raises if the process itself is unavailable
        raise NotFoundError(
            f"{process.address} no longer has the files of {version_text(name, way)}",
            hint="push it again, name a machine that has it with --at, or choose another version: "
            "strew activate NAME:TAG",
        ) from None


async def _check_followers(
    process: NodeClient,
    name: str,
    history: History,
    artifact: ArtifactId,
    names: list[Publication],
    out: Listener,
) -> None:
    """Warn of machines on which a rollback to an artifact replaces nothing. Raises
    ConfigurationError if the NAME was only ever pushed, and a rollback would reach no machine."""
    current, active = f"{name}:{CURRENT}", history.active
    left = [r for r in names if active is not None and active.is_of(r.artifact)]
    left = [record for record in left if name_of(record.reference) == name]
    is_follower = follower_of(record.reference for record in left)
    running = await process.nodes(deployments=True)
    nodes = [node for node in running if is_follower(node.follows)]
    unreached = [node for node in nodes if not follows(node.follows, current)]
    was_activated = any(record.reference == current for record in names)
    is_followed = bool(nodes) or any(follows(node.follows, current) for node in running)
    if not (is_followed or was_activated or await away_from(process, current)):
        raise ConfigurationError(
            f"no machine follows {current}, so a rollback would change nothing",
            hint=f"start nodes with --follow '{name}:*', or push the earlier version again",
        )
    if unreached:
        message = f"these machines do not follow {current}: {waiting.listed(unreached)}"
        hint = f"have them follow '{name}:*', or: strew push {artifact} {left[0].reference}"
        if len(unreached) == len(nodes) and all(record.reference != current for record in left):
            raise ConfigurationError(message, hint=hint)
        out.warn(f"{message}; they keep their version ({hint})")
    flat = [node for node in nodes if follows(node.follows, current) and not keeps_versions(node)]
    file = next((record.name for record in names if record.artifact == artifact), None)
    if flat and file not in (None, left[0].name):
        out.warn(
            f"{file!r} does not replace {left[0].name!r} on machines with the layout flat: "
            f"{waiting.listed(flat)}"
        )
