"""Activates the version of a NAME that was active before, or continues to do so."""

import asyncio
from typing import Any, NamedTuple

from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport
from strew.client.connection import connected_to_signer
from strew.client.deadlines import Deadline
from strew.client.fleet import waiting
from strew.client.fleet.addresses import address_of
from strew.client.fleet.away import Demand, away_from, finish
from strew.client.fleet.patience import for_restart
from strew.client.fleet.roster import listed, tell_of
from strew.client.output.listener import Listener
from strew.client.release.history import CHANGED_PAUSE_S, NameState, read_history, version_text
from strew.client.release.pointers import pointers_in
from strew.client.release.pointing import Pointing, require_files
from strew.client.release.rollback_choice import Rollback, RollbackChoice, choose_rollback
from strew.client.release.rollout import Rollout
from strew.client.release.wave_progress import (
    WaveProgress,
    hook_results,
    overtaken_error,
)
from strew.client.release.waves import keeps_versions
from strew.content.digest import ArtifactId
from strew.content.reference import Name
from strew.discovery.announce.patterns import follower_of, follows, name_of
from strew.errors import (
    ConfigurationError,
    InputChangedError,
    NotFoundError,
    PartialError,
)
from strew.protocol.history import Activation, History
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, is_pointer
from strew.settings.settings import Settings

_PUSH_FOR_THEM = (
    "push a good version under a tag that they follow; the other machines may get it too"
)


class RolledBack(NamedTuple):
    """The version to which a rollback led, the one that it has `left`, and what became of the
    machines `awaited`. `was_away` also has the ephemeral machines that the version has killed,
    which are not listed once the name has moved. The machines `staying` do not follow the
    rollback, and still run the version that it has left."""

    reference: str
    artifact: str
    progress: WaveProgress
    awaited: set[PeerId]
    left: str
    pointing: Pointing
    was_away: list[NodeReport]
    staying: list[NodeReport]

    @property
    def version(self) -> str:
        """The name of the version; its id if its tag is not known."""
        return self.artifact if is_pointer(self.reference) else self.reference

    @property
    def summary(self) -> str:
        total = self.progress.total + len(self.staying)
        return f"{self.version} is active on {self.progress.done} of {total} machines"

    def failure(self) -> PartialError | None:
        """Why the rollback has failed, if it has."""
        progress = self.progress
        if progress.overtaken:
            return overtaken_error(self.reference)
        name = name_of(self.reference)
        if progress.failed or progress.has_failed:
            again = f"strew rollback {_repeatable(self.left, self.version, name)}"
            return progress.error(self.version, f"'{again}' tries them again")
        if self.staying:
            return PartialError(
                f"these machines do not follow {name}:{CURRENT}, and still run {self.left}: "
                f"{listed(self.staying)}",
                hint=_PUSH_FOR_THEM,
            )
        return None

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        facts: dict[str, Any] = {"reference": self.reference, "artifact": self.artifact}
        facts |= {"left": self.left, **self.progress.facts()}
        why = f"it does not follow {name_of(self.reference)}:{CURRENT}"
        failed = [{"node": n.id, "address": address_of(n), "why": why} for n in self.staying]
        return facts | {
            "machines": self.progress.total + len(failed),
            "failed": [*facts["failed"], *failed],
        }


def _repeatable(left: str, target: str, name: str) -> str:
    """The argument with which `strew rollback` continues to leave a version for a target."""
    return left if left.startswith(f"{name}:") and left != target else name


async def run_rollback(
    name: str,
    settings: Settings,
    out: Listener,
    limit: Deadline,
    *,
    demand: Demand,
    further: bool = False,
    tag: str = "",
) -> int:
    """Leave the version with this `tag`, or the active one, and give `out` the result. Returns the
    exit code. Raises as `roll_back`."""
    async with connected_to_signer(settings, waits=for_restart(out)) as process:
        request = Rollback(name, further=further)
        if tag:
            request = await _request_to_leave(process, Name(name, tag), out)
        back = await roll_back(process, settings, request, out, limit)
        if back is None:
            return await _left_already(process, request, out)
        reached = back.progress.done
        away = await away_from(process, f"{name}:{CURRENT}", back.awaited, returning=True)
        if not (reached or away):
            away = [machine for machine in back.was_away if machine.id not in back.awaited]
        shortfall = demand.failure(back.reference, reached, away)
        # a repetition cannot reach the machines that stay, so they do not keep the rollback open
        if not (shortfall or back.progress.failed or back.progress.has_failed):
            await back.pointing.save_result(out, has_succeeded=True)
        out.line(back.summary)
        return finish(out, back.facts(), away, back.reference, back.failure() or shortfall)


async def _state(process: NodeClient, name: str, out: Listener) -> NameState:
    return await waiting.retrying(lambda: read_history(process, name, out))


async def _request_to_leave(process: NodeClient, version: Name, out: Listener) -> Rollback:
    """The request to leave a tag. An activation whose tag was not saved may be of any tag that had
    its files by then. Raises NotFoundError if the version is unknown."""
    history = (await _state(process, version.name, out)).history
    by_tag = Rollback(version.name, tag=version.tag, version=str(version))
    try:
        record = await waiting.retrying(lambda: process.resolve(version))
    except NotFoundError as unknown:
        if history.last_of("", version.tag) is not None:
            return by_tag
        hint = f"'strew show {version.name} --history' lists the versions that were active"
        raise NotFoundError(unknown.message, hint=hint) from None
    for entry in reversed(history.activations):
        if entry.tag == version.tag:
            break
        had_files = entry.is_of(record.artifact) and int(record.published_s) <= entry.activated_s
        if had_files and not entry.is_exact:
            return Rollback(version.name, *entry.build, str(version))
    return by_tag


async def _left_already(process: NodeClient, request: Rollback, out: Listener) -> int:
    """End a rollback whose work an earlier one has done, and which later changes have overtaken."""
    active = (await _state(process, request.name, out)).history.active
    assert active is not None
    version = version_text(request.name, active)
    out.line(f"{request.version} was rolled back already, and {version} stays active")
    facts = {"reference": version, "artifact": active.artifact, "left": request.version}
    return finish(
        out, facts | {"machines": 0, "active": 0, "failed": [], "overtaken": True}, [], version
    )


async def roll_back(
    process: NodeClient, settings: Settings, request: Rollback, out: Listener, limit: Deadline
) -> RolledBack | None:
    """Go back, and wait until each machine has done so or has failed. The machines that a failed
    activation gave up are not waited for again. Returns None if there is nothing left to do.

    Raises NotFoundError as `choose_rollback` and if the files of the earlier version are gone, and
    ConfigurationError if no machine would follow. Nothing was changed then."""
    name, choice = request.name, None
    if request.failed is not None:
        limit.hint = f"the failed rollout is not undone yet: strew rollback {request.version}"
    while True:
        state = await _state(process, name, out)
        if (choice := choose_rollback(request, state, choice)) is None:
            return None
        if request.failed is not None and choice.target.tag == choice.left.tag:
            limit.hint = f"the failed rollout is not undone yet: strew rollback {name}"
        names = await waiting.retrying(process.names)
        rollout = Rollout(
            process, settings, name, ArtifactId(choice.target.artifact), choice.target.tag
        )
        rollout.include_series(names)
        limit.reached = rollout.reached
        was_away = await rollout.away_at_start()
        nodes = {node.id: node for node in await rollout.machines()}
        if await rollout.misses_machines():
            continue  # reading the state waits for them
        has_failed = hook_results(nodes.values(), name, choice.target.artifact)[0] > 0
        try:
            record = await _point(rollout, request, state, choice, names, out, again=has_failed)
            break
        except InputChangedError:
            await asyncio.sleep(CHANGED_PAUSE_S)
    left = request.version or version_text(name, choice.left)
    _tell_of_choice(name, left, choice, out)
    target = version_text(name, choice.target)
    again = f"'strew rollback {_repeatable(left, target, name)}' waits for it"
    limit.hint = (
        f"the rollback goes on{', so do not activate again' * bool(request.failed)}; {again}"
    )
    if not choice.has_begun:
        before = state.history.leaving(*choice.left.build, failed=request.failed is not None)
        await rollout.pointing.save_activation(replace(before, trial=False), out)
    elif choice.left.undone and not request.version:
        await rollout.pointing.save_continuation(out)
    nodes |= {node.id: node for node in await rollout.machines()}
    last = max((pointer.version for pointer in pointers_in(names, name).values()), default=0)
    given_up = request.failed.given_up if request.failed is not None else ()
    progress = await rollout.wait(
        record, nodes.values(), withdrawn=last, given_up=given_up, out=out
    )
    tell_of(progress.failed, out.warn, "failed")
    rollout.warn_of_unknown(out)
    reference = f"{name}:{choice.target.tag or CURRENT}"
    awaited = {*nodes, *progress.machines}
    staying = rollout.staying_on(choice.left)
    return RolledBack(
        reference, record.artifact, progress, awaited, left, rollout.pointing, was_away, staying
    )


def _tell_of_choice(name: str, left: str, choice: RollbackChoice, out: Listener) -> None:
    """Say so if the command does something else than to go one step back."""
    target = version_text(name, choice.target)
    if not choice.has_begun:
        if target == left:
            out.note(
                f"going to an earlier build of {left}; 'strew rollback {left}' leaves them all"
            )
    elif choice.left.leaving:
        out.note(f"continuing the rollback from {left} to {target}")
    else:
        further = f"'strew rollback {name} --further' leaves that too"
        out.note(f"{left} was rolled back already, to {target}; {further}")


async def _point(
    rollout: Rollout,
    request: Rollback,
    state: NameState,
    choice: RollbackChoice,
    names: list[Publication],
    out: Listener,
    *,
    again: bool,
) -> Publication:
    """Have the names lead to the target; for `again` see Pointing.activate. Returns the record that
    activates it. Raises InputChangedError if the `state` was replaced meanwhile."""
    pointing = rollout.pointing
    process, name, history = pointing.client, request.name, state.history
    known, has_failed = pointers_in(names, name), request.failed is not None
    if choice.has_begun:
        return await pointing.activate(CURRENT, state, known, out, again=again)
    current = known.get(CURRENT) if choice.target is history.active else None
    try:
        await require_files(
            process, name, choice.target.artifact, version_text(name, choice.target)
        )
    except NotFoundError as lack:
        if current is None:
            raise
        out.warn(f"{lack.message}, so machines with the layout flat keep their version")
        await pointing.withdraw_waves(known)
        return current
    if current is None:
        await _check_followers(rollout, name, history, choice.target, names, out)
    return await pointing.roll_back(choice.left, known, state, out, failed=has_failed)


async def _check_followers(
    rollout: Rollout,
    name: str,
    history: History,
    target: Activation,
    names: list[Publication],
    out: Listener,
) -> None:
    """Warn of machines on which a rollback to `target` replaces nothing. Raises
    ConfigurationError if the NAME was only ever pushed, and none of its machines would follow."""
    process, current, active = rollout.client, f"{name}:{CURRENT}", history.active
    left = [r for r in names if active is not None and active.is_of(r.artifact)]
    left = [record for record in left if name_of(record.reference) == name]
    is_follower = follower_of(record.reference for record in left)
    running = await process.nodes(deployments=True)
    nodes = [node for node in running if is_follower(node.follows)]
    unreached = [node for node in nodes if not follows(node.follows, current)]
    if nodes and len(unreached) == len(nodes) and all(r.reference != current for r in left):
        # under another tag than its own, the target could reach machines of another series
        version = f"{name}:{target.tag}"
        is_rebuilt = any(record.reference == version for record in left)
        raise ConfigurationError(
            f"these machines do not follow {current}: {listed(unreached)}",
            hint=f"to go back: strew push {target.artifact} {version}"
            if is_rebuilt
            else _PUSH_FOR_THEM,
        )
    flat = [node for node in nodes if follows(node.follows, current) and not keeps_versions(node)]
    file = next((record.name for record in names if record.artifact == target.artifact), None)
    if flat and file not in (None, left[0].name):
        out.warn(
            f"{file!r} does not replace {left[0].name!r} on machines with the layout flat: "
            f"{listed(flat)}"
        )
