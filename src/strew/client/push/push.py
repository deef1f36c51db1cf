"""Assembles a push from what a user asks for, and runs it.

    destination   the name, the tracker, and the policy for outages
    source        a path, standard input, an address, a stored artifact or an image
    goal          an active version, a staged version, or an image in the mirrors
    ending        give the result at once, or wait for the machines first

`Pushing` and `FleetWait` use these parts without asking which ones they have.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Any

import msgspec

from strew.api.client.client import NodeClient
from strew.api.client.failover import FailoverClient
from strew.api.formats.values import PriorityRequest
from strew.client.connection import connected_to_signer
from strew.client.deadlines import Deadline
from strew.client.fleet.patience import for_restart, no_answer
from strew.client.fleet.waiting import ONCE, Retry, retrying
from strew.client.naming import own_signatory
from strew.client.output.listener import Listener
from strew.client.output.text import counted, one_line, savings
from strew.client.push.destination import PushDestination, check_name
from strew.client.push.empty_source import EmptySourceCheck
from strew.client.push.goals import ActivationGoal, ImageGoal, PushGoal, StagingGoal
from strew.client.push.images import name_for, withdraw_outdated
from strew.client.push.reporting import DistrustWarning, GzipNote, OriginTraffic
from strew.client.push.request import Push, is_id, name_to_publish
from strew.client.push.sources import ImageSource, deliver_address, deliver_stored, local_source
from strew.client.push.tracker_steps import Deliver, Pushed, Pushing, PushStep
from strew.client.release.rollout import require_staging
from strew.client.release.waves import WaveRule
from strew.client.source_addresses import check_scheme, is_address
from strew.content.digest import ArtifactId
from strew.content.image import Image, is_image_address, parse_image
from strew.content.reference import LATEST, parse_name, parse_reference
from strew.errors import UsageError
from strew.protocol.prefetches import is_image_name
from strew.protocol.releases import is_pointer
from strew.protocol.zones import canonical
from strew.settings.quantity import format_size
from strew.settings.setting import parse_zone
from strew.settings.settings import Settings


async def run_push(request: Push, settings: Settings, out: Listener, limit: Deadline) -> int:
    """Publish a source, wait if that is requested, and give `out` the result. Returns the exit
    code. Raises StrewError."""
    source = request.source
    if isinstance(source, str):
        if is_image_address(source):
            return await _push_image(parse_image(source), request, settings, out, limit)
        check_scheme(source)
    return await _push_files(request, settings, out, limit)


async def _push_files(request: Push, settings: Settings, out: Listener, limit: Deadline) -> int:
    """Assemble and run the push of a file or a folder."""
    name = name_to_publish(request.source, request.name)
    if is_image_name(str(name)):
        raise UsageError(f"{name} is reserved for images", hint="choose another name")
    signatory = own_signatory(settings)  # first, as the key file may be missing
    ask = partial(check_name, name=name, signatory=signatory)
    async with (
        _connected(request, settings, ask, out, limit) as (tracker, outage),
        AsyncExitStack() as stack,
    ):
        to = PushDestination(tracker, name, signatory, out, outage)
        goal = await _staging_goal(to) if request.stage else ActivationGoal(to, settings)
        source, advice = await _open_source(request, settings, to, limit, stack)
        ending = _ending(request, to, goal, limit)
        priority = PriorityRequest(request.background, settings.pack)
        check = EmptySourceCheck(name, expects_empty=request.size_bytes == 0)
        pushing = Pushing(to, source, priority, (check, ending.step, *advice, goal))
        async with pushing.noticing_replacement():
            pushed = await pushing.run()
            facts = _report_published(pushed, out)
            if request.waits and not isinstance(tracker, FailoverClient):  # nothing is sent again
                await stack.aclose()
            return await ending.finish(pushing, pushed, facts)


async def _push_image(
    image: Image, request: Push, settings: Settings, out: Listener, limit: Deadline
) -> int:
    """Assemble and run the push of a container image."""
    given = parse_name(request.name, LATEST) if request.name is not None else None
    if given is not None and (is_pointer(str(given)) or is_image_name(str(given))):
        raise UsageError(f"an image cannot be named {given}", hint="choose another name, or none")
    zone = canonical(parse_zone(request.zone.strip())) if request.zone is not None else ""
    if request.zone is not None and not zone:
        raise UsageError("--zone is empty", hint="leave it out to reach all zones")
    wave = WaveRule.parse(request.wave) if request.wave is not None else None
    signatory = own_signatory(settings)
    connecting = _connected(request, settings, NodeClient.nodes, out, limit)
    async with connecting as (tracker, outage):
        name = await name_for(tracker, image, zone, wave, out)
        to = PushDestination(tracker, name, signatory, out, outage)
        source, goal = ImageSource(image, given, to, limit), ImageGoal(to, given)
        ending = _ending(request, to, goal, limit)
        priority = PriorityRequest(background=False, pack=settings.pack)
        pushing = Pushing(to, source, priority, (ending.step, goal))
        pushed = await pushing.run()
        record, digest = pushed.name.publication, source.digest
        facts = _facts_of(pushed) | {"image": str(image), "digest": digest}
        facts["reference"] = str(given or name)
        out.event("published", **facts)
        out.line(f"{facts['reference']} {record.artifact}")
        out.note(f"published {image}: {format_size(record.size_bytes)}, {one_line(digest)}")
        await withdraw_outdated(tracker, record, settings, out)
        return await ending.finish(pushing, pushed, facts)


@asynccontextmanager
async def _connected(
    request: Push,
    settings: Settings,
    ask: Callable[[NodeClient], Awaitable[object]],
    out: Listener,
    limit: Deadline,
) -> AsyncIterator[tuple[NodeClient, Retry]]:
    """Connect to a tracker, and choose the rule for its outages. A push that waits for machines
    until a deadline also waits that long until a tracker answers `ask`. Any other push waits for
    the time of a restart."""
    if not request.waits or limit.within_s is None:
        async with connected_to_signer(settings, waits=for_restart(out)) as tracker:
            yield tracker, ONCE
        return
    async with AsyncExitStack() as stack:

        async def connect() -> NodeClient:
            await stack.aclose()  # the session of the last attempt
            tracker = await stack.enter_async_context(connected_to_signer(settings))
            await ask(tracker)
            return tracker

        yield await retrying(connect, no_answer(out)), no_answer(out)


async def _staging_goal(to: PushDestination) -> StagingGoal:
    """Build the goal of --stage. Raises ConfigurationError if a machine cannot stage a version."""
    require = partial(require_staging, to.tracker, to.name, to.out, "push without --stage")
    await retrying(require, *to.restarts())
    return StagingGoal(to)


async def _open_source(
    request: Push, settings: Settings, to: PushDestination, limit: Deadline, stack: AsyncExitStack
) -> tuple[Deliver, list[PushStep]]:
    """Open the source of a request in `stack`, and choose the warnings that fit it."""
    source = request.source
    if isinstance(source, str) and is_id(source):
        return partial(deliver_stored, _artifact(source), to.out), []
    if isinstance(source, str) and is_address(source):
        return partial(deliver_address, source, request, to.signatory, limit, to.out), []
    deliver = await stack.enter_async_context(local_source(request, settings, to))
    return deliver, [GzipNote(to)]


class _ImmediateEnding(msgspec.Struct, frozen=True):
    """Gives the result as soon as the name is published."""

    step: DistrustWarning
    """A wait needs no such warning, as it reports each machine that refuses the name."""

    async def finish(self, pushing: Pushing, pushed: Pushed, facts: dict[str, Any]) -> int:
        pushing.destination.out.result(**facts)
        return 0


class _WaitingEnding(msgspec.Struct, frozen=True):
    """Gives the result when the machines have reached the goal, or have failed."""

    step: OriginTraffic
    goal: PushGoal
    request: Push
    limit: Deadline

    async def finish(self, pushing: Pushing, pushed: Pushed, facts: dict[str, Any]) -> int:
        from strew.client.push.fleet_wait import FleetWait  # only now: the upload would begin later

        request, has_deadline = self.request, self.limit.within_s is not None
        wait = FleetWait(
            pushing, pushed.name, self.goal, self.step, request.expect, has_deadline=has_deadline
        )
        self.limit.reached = wait.reached
        code = await wait.run(facts, fails_if_away=request.fail_if_away)
        if code:
            await self.goal.after_failure(pushed.delivered.artifact)
        return code


def _ending(
    request: Push, to: PushDestination, goal: PushGoal, limit: Deadline
) -> _ImmediateEnding | _WaitingEnding:
    """Choose how a push ends. The `step` of the ending must be among the steps of the push."""
    if request.waits:
        return _WaitingEnding(OriginTraffic(to.tracker), goal, request, limit)
    return _ImmediateEnding(DistrustWarning(to))


def _artifact(text: str) -> ArtifactId:
    reference = parse_reference(text)
    assert isinstance(reference, str)  # it starts with the prefix of an id
    return ArtifactId(reference)


def _facts_of(pushed: Pushed) -> dict[str, Any]:
    """The fields for --json."""
    publication, delivered = pushed.name.publication, pushed.delivered
    return {
        "artifact": publication.artifact,
        "reference": publication.reference,
        "size_bytes": publication.size_bytes,
        "chunks": publication.chunk_count,
        "new_bytes": delivered.new_bytes,
        "saved_bytes": delivered.saved_bytes,
    }


def _report_published(pushed: Pushed, out: Listener) -> dict[str, Any]:
    """Print the publication. Returns the fields of the result."""
    publication, delivered, facts = pushed.name.publication, pushed.delivered, _facts_of(pushed)
    out.event("published", **facts)
    out.line(f"{publication.reference} {publication.artifact}")
    sent = format_size(delivered.new_bytes - delivered.saved_bytes)
    reused_bytes = 0 if delivered.is_by_id else publication.size_bytes - delivered.new_bytes
    out.note(
        f"published {format_size(publication.size_bytes)} in "
        f"{counted(publication.chunk_count, 'chunk')}, {sent} uploaded"
        f"{savings(reused_bytes, delivered.saved_bytes)}"
    )
    return facts
