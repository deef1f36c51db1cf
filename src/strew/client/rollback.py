"""Activates the version of a NAME that was active before."""

from typing import Any, NamedTuple

from strew.api.client import NodeClient
from strew.client.away import away_from, finish
from strew.client.connection import Deadline, connected
from strew.client.listener import Listener
from strew.client.pointers import pointers_in, way_back
from strew.client.rollout import Rollout, warn_of_failures
from strew.client.wave_progress import WaveProgress, overtaken_error
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import name_of
from strew.errors import NotFoundError, PartialError
from strew.protocol.messages import PeerId
from strew.protocol.name_index import rank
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
        if not progress.failures:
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
    name: str, settings: Settings, out: Listener, limit: Deadline, *, fails_if_away: bool
) -> int:
    """Roll back, and give `out` the result. Returns the exit code. Raises NotFoundError if no
    earlier version is known."""
    async with connected(settings) as process:
        back = await roll_back(process, settings, name, out, limit)
        if back is None:
            raise NotFoundError(
                f"no earlier version of {name} is known", hint="choose one: strew activate NAME:TAG"
            )
        out.line(back.summary)
        away = await away_from(process, f"{name}:{CURRENT}", back.awaited)
        facts, reference, failure = back.facts(), back.reference, back.failure()
        return finish(out, facts, away, reference, failure=failure, fails_if_away=fails_if_away)


async def roll_back(
    process: NodeClient,
    settings: Settings,
    name: str,
    out: Listener,
    limit: Deadline,
    *,
    failed: WaveProgress | None = None,
) -> RolledBack | None:
    """Go back, and wait until each machine has done so or has failed. None if no earlier version is
    known. After an activation that has `failed`, the machines that it gave up are not waited for
    again, and another rollback does not return to its version."""
    names = await process.names()
    known = pointers_in(names, name)
    way = way_back(known)
    if way is None:
        return None
    record, artifact = way.target, ArtifactId(way.target.artifact)
    rollout = Rollout(process, settings, name, artifact)
    limit.reached = rollout.reached
    nodes = {node.id: node for node in await rollout.machines()}
    if way.is_partial:
        await rollout.withdraw_waves(known)
    else:
        record = await rollout.make_current(known, with_previous=failed is None)
    await rollout.swarm(out)  # only now: the machines that are connected go back at once
    nodes |= {node.id: node for node in await rollout.machines()}
    last = max(pointer.version for pointer in known.values())
    given_up = failed.given_up if failed is not None else ()
    progress = await rollout.wait(
        record, nodes.values(), withdrawn=last, given_up=given_up, out=out
    )
    warn_of_failures(progress, out)
    named = sorted((other for other in names if other.artifact == artifact), key=rank)
    return RolledBack((version_in(name, named) or record).reference, artifact, progress, set(nodes))
