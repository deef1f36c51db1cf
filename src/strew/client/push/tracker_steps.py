"""The steps of `strew push` at a tracker, which begin again at another one if it dies."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple, TypeVar

from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError, StoppingError
from strew.api.client.failover import MovedError, bound
from strew.api.formats.values import PriorityRequest, SwarmNode
from strew.client.fleet import waiting
from strew.client.naming import PublishedName, keep_published, publish
from strew.client.output.listener import Listener
from strew.client.output.text import counted
from strew.client.push.notice import UploadNotice
from strew.client.push.upload import check
from strew.client.release.history import save_history
from strew.client.release.rollout import PushActivation, activate_pushed
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Name
from strew.errors import DeniedError, UnavailableError
from strew.protocol.history import History
from strew.security.trust.signing import Signatory
from strew.settings.settings import Settings

RESTARTS_MAX = 2
"""Outages that one step of a push outlasts. Higher: a path that loses large requests is reported
later."""

STOPPING_PAUSE_S = 0.5
"""The pause before a tracker is asked again that has said that it is stopping."""

_T = TypeVar("_T")


class HandedOver(NamedTuple):
    """What a tracker stores now. `new_bytes` were sent to it, or read by it, and packing kept
    `saved_bytes` of them off the link."""

    artifact: ArtifactId
    raw: bytes
    """The bytes of the artifact's manifest."""
    new_bytes: int
    saved_bytes: int = 0


@dataclass(slots=True)
class Pushing:
    """One push. `hand_over` has a tracker store what is published, and may give notice."""

    tracker: NodeClient
    settings: Settings
    name: Name
    signatory: Signatory | None
    hand_over: Callable[[NodeClient, UploadNotice], Awaitable[HandedOver]]
    out: Listener
    activates: bool = True
    """Whether the version is still to be activated."""
    stages: bool = False
    """Whether the push is of a version that is not to be activated. An image is neither."""
    waits: bool = False
    """Whether the command also waits for nodes."""
    is_patient: bool = False
    """Whether a tracker that stops answering is waited for. The user's deadline ends that."""
    background: bool = False
    is_model: bool = False
    """Whether the artifact comes from a hub, where many owners use the same names."""
    second_name: Name | None = None
    """Another name for the same artifact, which is published first."""
    published: PublishedName | None = None
    activation: PushActivation | None = None
    new_bytes: int = 0
    saved_bytes: int = 0
    origin: Address | None = None
    """The tracker at which the name was first published."""
    earlier_bytes: int = 0
    """What the origin had sent of this artifact before this push."""
    begun_s: float | None = None
    """When the first notice was given, by the event loop's clock."""

    async def at_tracker(self, work: Callable[[NodeClient], Awaitable[_T]]) -> _T:
        """The result of `work` at a tracker that knows and stores what was published."""
        while True:
            try:
                return await self.patiently(work)
            except MovedError as moved:
                self._warn(moved)
                await self.run()

    async def sent_bytes(self, artifact: ArtifactId, nodes: Iterable[SwarmNode]) -> int:
        """Payload that the origin sent for this publication, by its own counter, as that is newest.
        If one died, by what these nodes have reported."""
        origin = bound(self.tracker)
        if origin.address == self.origin:
            with suppress(UnavailableError, MovedError):
                return max(0, await _sent_bytes(origin, artifact) - self.earlier_bytes)
        return sum(node.received_origin_bytes for node in nodes)

    async def run(self) -> PublishedName:
        """Hand over, publish and activate. A later call brings the present tracker to the same
        state."""
        run_once = partial(self.patiently, self._run_at)
        while True:
            try:
                return await outlasting(
                    run_once, self.tracker, self.name, self.out, lambda: self.published
                )
            except MovedError as moved:
                self._warn(moved)

    async def patiently(self, work: Callable[[NodeClient], Awaitable[_T]]) -> _T:
        """The result of `work`, which begins again after an outage if the push is patient."""
        if self.is_patient:
            return await waiting.until_answered(lambda: work(bound(self.tracker)), self.out)
        return await work(bound(self.tracker))

    async def _save_history(self, tracker: NodeClient) -> None:
        """Save the history, with the result of the version that is active now."""

        def change(history: History) -> History:
            if self.stages:
                return replace(history, staging=True)
            return replace(history, staging=False, trial=False)

        await save_history(tracker, self.name.name, change, self.signatory, self.out)

    def _warn(self, moved: MovedError) -> None:
        self.out.warn(f"{moved.message}: continuing at {self.tracker.address}")

    def _warn_of_namesake(self, other: str, machines: int) -> None:
        where = counted(machines, "machine") if machines else "machines that follow both"
        remedy = "with --file-name" if self.is_model else "it under another file name"
        self.out.warn(
            f"{self.name} has the same file name as {other}, and replaces it on {where} "
            f"(to keep both, push {remedy})"
        )

    def _warn_of_distrust(self, machines: int, tracker: Address) -> None:
        signer = "the key of --sign-with" if self.signatory else f"the signing key of {tracker}"
        self.out.warn(
            f"{signer} is not trusted on {counted(machines, 'machine')} that should get "
            f"{self.name} (push again with --sign-with and a key that is trusted there, or run "
            f"'strew key trust KEY' there; 'strew status {self.name}' names the machines)"
        )

    async def _run_at(self, tracker: NodeClient) -> PublishedName:
        priority = PriorityRequest(self.background, self.settings.pack)
        notice = UploadNotice(tracker, self.name, self.signatory, priority)
        try:
            artifact, raw, new_bytes, saved_bytes = await self.hand_over(tracker, notice)
        finally:
            self.begun_s = self.begun_s or notice.given_s
        await notice.before_sending(artifact)
        if self.background and notice.is_priority_refused:
            self.out.warn(f"{tracker.address} is an earlier release: --background has no effect")
        if self.published is not None:
            await keep_published(tracker, self.published.publication, raw, self.signatory)
        else:
            if self.waits and self.origin is None:
                self.origin = tracker.address
                if notice.given_s is None:
                    self.earlier_bytes = await _sent_bytes(tracker, artifact)
            if self.second_name is not None:
                await publish(tracker, self.second_name, artifact, raw, self.signatory, self.out)
            if self.activates or self.stages:
                await self._save_history(tracker)
            begun_s = self.begun_s if notice.given_s is not None else None
            published = await publish(
                tracker, self.name, artifact, raw, self.signatory, self.out, begun_s
            )
            self.published, self.new_bytes, self.saved_bytes = published, new_bytes, saved_bytes
        # machines have heard of the version, so the push must not end half-way
        await waiting.retrying(partial(self._conclude, tracker, notice, artifact), (NoAnswerError,))
        return self.published

    async def _conclude(
        self, tracker: NodeClient, notice: UploadNotice, artifact: ArtifactId
    ) -> None:
        """Do the steps after the publication, which can be repeated."""
        await notice.give_priority(artifact)  # it may have been pushed in the background before
        # asked again: a machine that came during the upload would activate no version by itself
        checked = await check(tracker, self.name, Path(self.name.name), 0, self.signatory)
        if checked.distrusting and not self.waits:  # waiting reports each machine that refuses
            self._warn_of_distrust(checked.distrusting, tracker.address)
        if checked.replacing or (checked.namesake and self.is_model):
            self._warn_of_namesake(checked.namesake, checked.replacing)
        if self.activates:
            if checked.may_activate:
                self.activation = await activate_pushed(
                    tracker, self.settings, self.name, artifact, self.out
                )
            if self.activation is not None:
                self.activation.rollout.pointing.client = self.tracker
            self.activates = False


async def outlasting(
    work: Callable[[], Awaitable[_T]],
    tracker: NodeClient,
    name: Name,
    out: Listener,
    has_waited: Callable[[], object] = bool,
) -> _T:
    """The result of a step of the push of `name`, which begins again after its tracker has
    restarted. Raises NoAnswerError if that stays away for TRACKER_S, or goes too often, or if
    the step `has_waited` for it already."""

    async def is_back() -> None:
        with suppress(DeniedError):  # that is an answer, and `work` may sign with another key
            await check(tracker, name, Path(name.name), 0, None)

    restarts, paused_s = 0, 0.0
    while True:
        try:
            return await work()
        except NoAnswerError as error:
            if has_waited() or restarts == RESTARTS_MAX or paused_s >= waiting.TRACKER_S:
                raise
            if isinstance(error, StoppingError):
                await asyncio.sleep(STOPPING_PAUSE_S)
                paused_s += STOPPING_PAUSE_S
            else:
                restarts += 1
            await waiting.until_answered(is_back, out, waiting.TRACKER_S)


async def _sent_bytes(origin: NodeClient, artifact: ArtifactId) -> int:
    return int((await origin.node()).swarms.get(artifact, {}).get("sent_bytes", 0))
