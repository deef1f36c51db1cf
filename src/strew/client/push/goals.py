"""What a push is to achieve on the machines: an active version, a staged version, or an image in
their mirrors. A goal does its part of publishing, and tells `FleetWait` what to wait for."""

from functools import partial

from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.formats.values import CheckReport, SwarmReport
from strew.client.fleet.of_name import with_failed_hooks, without_hooks
from strew.client.naming import publish
from strew.client.push.destination import PushDestination
from strew.client.push.notice import UploadNotice
from strew.client.push.tracker_steps import Delivered, PushStep
from strew.client.release.aborted import aborted_in, refuse_if_aborted, warn_if_rolled_back
from strew.client.release.history import read_history, save_history, save_result
from strew.client.release.rollout import PushActivation, activate_pushed
from strew.client.release.wave_progress import WAIT_FOR_ALL, WaveProgress
from strew.content.digest import ArtifactId
from strew.content.reference import Name
from strew.errors import DeniedError, NotFoundError, UnavailableError
from strew.protocol.history import History
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, is_active_name
from strew.settings.settings import Settings


class PushGoal(PushStep):
    """The goal that all followers of a name have its artifact. Subclasses add to it."""

    is_staging = False

    def __init__(self, destination: PushDestination) -> None:
        self._to = destination
        self.activation: PushActivation | None = None
        """The activation that the push has made, if it has made one."""

    def wave_progress(self, pushed: Publication, now: float, away_s: float) -> WaveProgress | None:
        """Build the judge of the machines' activations, which waits `away_s` for a machine that is
        away. Returns None if no machine is to run the version."""
        return None

    async def swarm_report(self, tracker: NodeClient, artifact: ArtifactId) -> SwarmReport:
        """Ask for the report by which the downloads are judged."""
        return await tracker.swarm(artifact)

    async def after_wait(self, *, has_failed: bool) -> None:
        """Act on the end of a wait, if the name still means the artifact."""

    async def after_failure(self, artifact: ArtifactId) -> None:
        """Act on a wait that has not reached the goal, for whatever reason."""

    def note_summary(self, summary: str, traffic: str) -> None:
        """Tell the user how many machines have the artifact, and what has travelled."""
        self._to.out.note(summary + traffic)


class ActivationGoal(PushGoal):
    """The machines install the version and run it."""

    def __init__(self, destination: PushDestination, settings: Settings) -> None:
        super().__init__(destination)
        self._settings = settings
        self._is_due = True
        """Whether the version is still to be activated."""
        self._ends_staging = False

    async def before_name(
        self, tracker: NodeClient, delivered: Delivered, notice: UploadNotice
    ) -> None:
        """Save the history, with the result of the version that is active now. Raises
        ConfigurationError if a rollout of this version was aborted."""
        to, history = self._to, History()

        def change(now: History) -> History:
            nonlocal history
            history = now
            is_refused = aborted_in(now, to.name, delivered.artifact) is not None
            return now if is_refused else replace(now, trial=False)

        await save_history(tracker, to.name.name, change, to.signatory, to.out)
        await refuse_if_aborted(tracker, history, to.name, delivered.artifact)
        warn_if_rolled_back(history, to.name, delivered.artifact, to.out)
        self._ends_staging = history.staging

    async def after_name(
        self, tracker: NodeClient, artifact: ArtifactId, checked: CheckReport
    ) -> None:
        """Activate the version, once. Raises DeniedError if the token or key may not."""
        to = self._to
        if self._ends_staging:  # before the name, the staged version would have counted as active
            change = partial(replace, staging=False)
            await save_history(tracker, to.name.name, change, to.signatory, to.out)
            self._ends_staging = False
        if self._is_due and checked.may_activate:
            try:
                self.activation = await activate_pushed(
                    tracker, self._settings, to.name, artifact, to.out
                )
            except DeniedError as error:
                raise DeniedError(
                    f"{to.name} is published, but not activated: {error.message}",
                    hint=f"use a token or key for '{to.name.name}:*', or push with --stage",
                ) from None
            if self.activation is not None:  # the wait may go on at another tracker
                self.activation.rollout.pointing.client = to.tracker
        self._is_due = False

    def wave_progress(self, pushed: Publication, now: float, away_s: float) -> WaveProgress:
        tolerance = WAIT_FOR_ALL._replace(away_s=away_s, may_leave=True)
        record = self.activation.record if self.activation is not None else pushed
        tag = record.reference.rpartition(":")[2] if is_active_name(record.reference) else CURRENT
        return WaveProgress(record, (), now, tolerance, tag=tag, pushed=pushed)

    async def after_wait(self, *, has_failed: bool) -> None:
        """Save a failure in the history now: machines may be away when the next version comes."""
        to = self._to
        if has_failed:
            await save_result(to.tracker, to.name.name, to.signatory, to.out)

    async def after_failure(self, artifact: ArtifactId) -> None:
        """If a rollback has overtaken the push, save that its rollout was aborted."""
        to = self._to
        change = partial(History.aborting, artifact=artifact, tag=to.name.tag)
        try:
            history = (await read_history(to.tracker, to.name.name)).history
            if change(history) != history:
                await save_history(to.tracker, to.name.name, change, to.signatory, to.out)
        except (UnavailableError, DeniedError) as error:
            to.out.warn(f"the history of {to.name.name} is not saved: {error}")


class StagingGoal(PushGoal):
    """The machines put the version on their disks, for a later `strew activate`."""

    is_staging = True

    async def before_name(
        self, tracker: NodeClient, delivered: Delivered, notice: UploadNotice
    ) -> None:
        """Save the history, which says from now on that versions are staged. Without
        NAME:current nothing else keeps followers from the version."""
        to, change, needed_for = self._to, partial(replace, staging=True), ""
        try:
            await tracker.resolve(Name(to.name.name, CURRENT))
        except NotFoundError:
            needed_for = "--stage"
        await save_history(
            tracker, to.name.name, change, to.signatory, to.out, needed_for=needed_for
        )

    async def swarm_report(self, tracker: NodeClient, artifact: ArtifactId) -> SwarmReport:
        """Ask for a report without hooks: an earlier activation may have run them on the files."""
        return without_hooks(await with_failed_hooks(await tracker.swarm(artifact), tracker))


class ImageGoal(PushGoal):
    """The mirrors fetch the layers of a container image. `second_name` is the user's own name for
    the image."""

    def __init__(self, destination: PushDestination, second_name: Name | None) -> None:
        super().__init__(destination)
        self._second_name = second_name

    async def before_name(
        self, tracker: NodeClient, delivered: Delivered, notice: UploadNotice
    ) -> None:
        """Publish the user's own name for the image."""
        to, name = self._to, self._second_name
        if name is not None:
            await publish(tracker, name, delivered.artifact, delivered.raw, to.signatory, to.out)

    def note_summary(self, summary: str, traffic: str) -> None:
        """Give the summary without the traffic, which does not include the image's layers."""
        self._to.out.note(summary)
