"""The steps of `strew push` at a tracker, which begin again at another one if it dies."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import NamedTuple, TypeVar

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.api.formats.values import CheckReport, PriorityRequest
from strew.client.fleet import waiting
from strew.client.naming import PublishedName, keep_published, publish
from strew.client.push.destination import PushDestination, check_name
from strew.client.push.flushing import is_flushed
from strew.client.push.notice import UploadNotice
from strew.content.digest import ArtifactId
from strew.content.reference import Name
from strew.errors import NotFoundError, PartialError

PUSH_AGAIN = "push again to make this version the current one"

_WITHDRAWN = "was withdrawn"

_T = TypeVar("_T")


class Delivered(NamedTuple):
    """What a tracker stores now. `new_bytes` were sent to it, or read by it, and packing kept
    `saved_bytes` of them off the link."""

    artifact: ArtifactId
    raw: bytes
    """The bytes of the artifact's manifest."""
    new_bytes: int
    saved_bytes: int = 0
    is_by_id: bool = False
    """Whether no files were offered, so that none of their bytes count as reused."""
    is_flushing: bool = False
    """Whether the tracker's copy is not on its disk yet (strew.client.push.flushing)."""


Deliver = Callable[[NodeClient, UploadNotice], Awaitable[Delivered]]
"""Has a tracker store the artifact of a push. It may give the notice meanwhile."""


class Pushed(NamedTuple):
    """A published name, and what was delivered for it."""

    name: PublishedName
    delivered: Delivered


class PushStep:
    """Work that a push does before or after it publishes its name. Both methods may be called
    again after an outage, also with another tracker."""

    async def before_name(
        self, tracker: NodeClient, delivered: Delivered, notice: UploadNotice
    ) -> None:
        """Act when the tracker stores the artifact, and the name is not yet published."""

    async def after_name(
        self, tracker: NodeClient, artifact: ArtifactId, checked: CheckReport
    ) -> None:
        """Act when the name is published. `checked` describes the machines that follow it."""


class Pushing:
    """Delivers an artifact to a tracker and publishes its name, with `steps` in their order."""

    def __init__(
        self,
        destination: PushDestination,
        deliver: Deliver,
        priority: PriorityRequest,
        steps: Sequence[PushStep] = (),
    ) -> None:
        self.destination = destination
        self._deliver = deliver
        self._priority = priority
        self._steps = steps
        self._pushed: Pushed | None = None
        self._begun_s: float | None = None
        """When the first notice was given, by the event loop's clock."""

    async def run(self) -> Pushed:
        """Deliver the artifact and publish its name. A later call brings the present tracker to
        the same state."""
        to = self.destination
        attempt = partial(to.at_one_tracker, self._run_at)
        restarts = to.restarts(has_waited=lambda: self._pushed is not None)
        return await waiting.retrying(attempt, to.failovers(), *restarts)

    async def at_tracker(self, work: Callable[[NodeClient], Awaitable[_T]]) -> _T:
        """Run `work` at a tracker that knows and stores what was published."""
        is_repeated = False

        async def attempt() -> _T:
            nonlocal is_repeated
            if is_repeated:  # another tracker has taken over
                await self.run()
            is_repeated = True
            return await self.destination.at_one_tracker(work)

        return await waiting.retrying(attempt, self.destination.failovers())

    @asynccontextmanager
    async def noticing_replacement(self) -> AsyncIterator[None]:
        """An origin may delete the artifact as soon as its name has gone to another one. Raises
        PartialError then, in place of the NotFoundError of whichever request came next."""
        try:
            yield
        except NotFoundError:
            to, pushed = self.destination, self._pushed
            fate = await fate_of(to.tracker, to.name, pushed.delivered.artifact) if pushed else ""
            if fate not in ("", _WITHDRAWN):  # the error of a removed version has its own remedy
                raise PartialError(f"{to.name} {fate}", hint=PUSH_AGAIN) from None
            raise

    async def _run_at(self, tracker: NodeClient) -> Pushed:
        to = self.destination
        notice = UploadNotice(tracker, to.name, to.signatory, self._priority)
        try:
            delivered = await self._deliver(tracker, notice)
        finally:
            self._begun_s = self._begun_s or notice.given_s
        artifact, raw = delivered.artifact, delivered.raw
        await notice.before_sending(artifact)
        if self._pushed is not None:
            await keep_published(tracker, self._pushed.name.publication, raw, to.signatory)
        else:
            for step in self._steps:
                await step.before_name(tracker, delivered, notice)
            begun_s = self._begun_s if notice.given_s is not None else None
            name = await publish(tracker, to.name, artifact, raw, to.signatory, to.out, begun_s)
            self._pushed = Pushed(name, delivered)
        # machines have heard of the version, so the push must not end unfinished
        patiently = waiting.Retry((NoAnswerError,))
        await waiting.retrying(partial(self._conclude, tracker, notice, artifact), patiently)
        while delivered.is_flushing:
            delivered = await waiting.retrying(
                partial(self._complete_copy, tracker, notice, self._pushed), patiently
            )
        return self._pushed

    async def _complete_copy(
        self, tracker: NodeClient, notice: UploadNotice, pushed: Pushed
    ) -> Delivered:
        """Wait until the tracker has flushed its copy, or else deliver the artifact again."""
        to, record = self.destination, pushed.name.publication
        if await is_flushed(tracker, record.artifact, record.size_bytes, to.name, to.out):
            return pushed.delivered._replace(is_flushing=False)
        to.out.warn(
            f"{to.name} is published, but origin {tracker.address} has not stored its copy: "
            "uploading what it lacks"
        )
        return await self._deliver(tracker, notice)

    async def _conclude(
        self, tracker: NodeClient, notice: UploadNotice, artifact: ArtifactId
    ) -> None:
        """Do the steps after the publication, which can be repeated."""
        await notice.give_priority(artifact)  # it may have been pushed in the background before
        # asked again: a machine that came during the upload would activate no version by itself
        checked = await check_name(tracker, self.destination.name, self.destination.signatory)
        for step in self._steps:
            await step.after_name(tracker, artifact, checked)


async def fate_of(client: NodeClient, name: Name, artifact: ArtifactId) -> str:
    """What happened to a name if it no longer means the artifact; empty if it does."""
    try:
        present = await client.resolve(name)
    except NotFoundError:
        return _WITHDRAWN
    if present.artifact == artifact:
        return ""
    return f"was replaced by another push: nodes download {present.artifact} instead"
