"""Tells the fleet, the log, the metrics and the command of this process how transfers go."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Container

from strew.agent.artifacts.disk.deleting import Deleter
from strew.agent.artifacts.downloads.store_steps import log_notes
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.artifacts.running.targets import FollowedFolder
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.agent.fleet.trackers import Trackers
from strew.agent.observe.counts import Counts
from strew.agent.observe.sampling import Sampler
from strew.agent.observe.tracing import Tracing
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.errors import StrewError
from strew.lifecycle.holds import FILLING_KINDS
from strew.lifecycle.states import LifeState
from strew.logs import Logger
from strew.protocol.messages import Declined, StateChanged
from strew.protocol.releases import AWAITS_NAME
from strew.security.members.manifest_signatures import fetch_signatures
from strew.security.members.trusting import Trusting
from strew.store.disk import DiskStore
from strew.store.values import StoredArtifact

NAME_WITHIN_S = 0.5
"""A name usually comes this soon after the last chunk. Lower: each machine announces itself once
more in most pushes; higher: a slow disk at the tracker delays the fleet for longer."""

_log = Logger(__name__)


class Reports:
    """The reporter of strew.agent.artifacts.running.runner.

    `on_transfer` is called once for each transfer that is not quiet, unless its artifact is among
    the `internal` ones, which mean nothing to users.
    """

    def __init__(
        self,
        driver: Driver,
        store: DiskStore,
        swarms: Swarms,
        *,
        folder: FollowedFolder,
        deleter: Deleter,
        trackers: Trackers,
        trusting: Trusting,
        sampler: Sampler,
        metrics: Counts,
        tracing: Tracing | None,
        on_transfer: Callable[[Transfer], None] | None,
        internal: Container[ArtifactId],
    ) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._folder = folder
        self._deleter = deleter
        self._trackers = trackers
        self._trusting = trusting
        self._sampler = sampler
        self._metrics = metrics
        self._tracing = tracing
        self._on_transfer = on_transfer
        self._internal = internal

    def began(self, transfer: Transfer) -> None:
        """Report that a transfer has begun."""
        self._sampler.on_begin(transfer)
        self.changed_demand(transfer, was_quiet=True)

    def changed_demand(self, transfer: Transfer, *, was_quiet: bool) -> None:
        """Report a transfer that is no longer quiet, such as an early download that has got its
        name."""
        is_news = was_quiet and not transfer.is_quiet and transfer.artifact not in self._internal
        if is_news and self._on_transfer is not None:
            self._on_transfer(transfer)

    def changed_stage(self, transfer: Transfer) -> None:
        """Record the new stage of a transfer, and report it if it is a pause."""
        self._sampler.on_stage(transfer)
        if transfer.stage != "paused":
            return
        self._report_stuck(transfer, "paused")
        # it is retried every few seconds, perhaps for days
        if transfer.stages[-1][0] == "paused" and _pauses(transfer) == 1:
            _log.warning("paused", artifact=transfer.artifact, reason=str(transfer.error))

    def resumed(self, transfer: Transfer, stored: StoredArtifact | None) -> None:
        """Report what an earlier run has left of a download, because verifying it takes a while."""
        if stored is not None and stored.state == "partial" and stored.have_chunks:
            counts = stored.have_chunks, stored.chunk_count
            reason = "verifying what an earlier run wrote"
            self._driver.tell(StateChanged(transfer.artifact, "fetching", reason, *counts))

    def converted(self, provisional: Transfer, final: Transfer) -> None:
        """Count what was recorded of a provisional artifact for its final artifact."""
        self._sampler.on_conversion(provisional.artifact, final.artifact)

    def has_chunks(self, transfer: Transfer, have: Bitfield) -> None:
        """Record the chunks that a transfer has before it asks peers."""
        assert transfer.manifest is not None
        self._sampler.on_found(transfer, have, transfer.manifest.lengths)

    def has_all_chunks(self, transfer: Transfer) -> None:
        """Keep reporting a transfer with all chunks as fetching. Its swarm would count as seeding,
        which is true only when the files are in place."""
        if transfer.demand.listed or transfer.artifact in self._swarms.unlisted:
            self._driver.tell(StateChanged(transfer.artifact, "fetching"))

    def flushed(self, transfer: Transfer) -> None:
        """Report that an early download is on the disk, unless its name comes soon. The name may
        then be published although the origin has not flushed its own copy."""

        async def report_later() -> None:
            await asyncio.sleep(NAME_WITHIN_S)
            is_waiting = transfer.is_running and transfer.state is LifeState.WAITING
            if is_waiting and transfer.demand.is_early:
                self._driver.tell(StateChanged(transfer.artifact, "fetching", AWAITS_NAME))

        self._driver.spawn(report_later())

    def cached(self, transfer: Transfer) -> None:
        """Report that an artifact is complete in the cache."""
        if transfer.artifact in self._swarms.unlisted:
            self._driver.tell(StateChanged(transfer.artifact, "seeding"))

    def placed(self, transfer: Transfer) -> None:
        """Report that an artifact is in its place."""
        followed, path = transfer.followed, transfer.path
        assert path is not None
        if followed is None or not self._folder.installed(followed.publication, path):
            self._driver.tell(StateChanged(transfer.artifact, "seeding"))
            report_notes(self._driver, self._store, transfer.artifact)

    def found(self, transfer: Transfer) -> None:
        """Report a finished transfer that stands for an artifact which was in its place already."""
        self.changed_demand(transfer, was_quiet=True)
        self._metrics.transfer_ended(transfer)

    def ended(self, transfer: Transfer) -> None:
        """Report that a transfer is done, has failed or was stopped."""
        artifact = transfer.artifact
        if transfer.outcome != "done":
            self._report_end(transfer)
        elif transfer.reference:
            self._driver.spawn(fetch_signatures(self._trusting, self._trackers, transfer))
        transfer.bytes_by_source = self._sampler.bytes_by_source(artifact)
        if transfer.outcome == "stopped":
            self._sampler.forget(artifact)
        else:
            self._sampler.on_end(transfer)
        if not (transfer.demand.is_early or transfer.is_provisional):
            self._metrics.transfer_ended(transfer)
        if self._tracing is not None and not transfer.is_quiet:
            self._tracing.transfer_ended(transfer, self._driver.now())

    def _report_end(self, transfer: Transfer) -> None:
        """Report or log a transfer that has ended without its artifact."""
        artifact, demand, has_failed = (
            transfer.artifact,
            transfer.demand,
            transfer.outcome == "failed",
        )
        if has_failed and not transfer.is_quiet and demand.kinds - FILLING_KINDS:
            self._report_stuck(transfer, "failed")
            return
        if has_failed and transfer.is_upload:  # only the publisher has to know, and it does
            _log.warning("upload ended", artifact=artifact, reason=str(transfer.error))
        if artifact not in self._swarms:
            self._swarms.withdraw_report(artifact)
        elif not transfer.is_quiet and self._swarms.has_all(artifact):
            self._driver.tell(StateChanged(artifact, "seeding"))  # another place has a copy
        if demand.is_early and transfer.successor is None:
            _log.info("early download ended", artifact=artifact, reason=str(transfer.error))
            self._driver.tell(Declined(artifact))
            self._deleter.remove_folders_of(transfer)

    def _report_stuck(self, transfer: Transfer, state: str) -> None:
        """Report to the fleet why a transfer is paused or has failed, also before it has joined its
        swarm."""
        count = transfer.followed.publication.chunk_count if transfer.followed is not None else None
        if transfer.manifest is not None:
            count = transfer.manifest.chunk_count
        have = 0
        with contextlib.suppress(StrewError):  # the store may not know it yet
            have = self._store.bitfield(transfer.artifact).count
        self._driver.tell(StateChanged(transfer.artifact, state, str(transfer.error), have, count))


def _pauses(transfer: Transfer) -> int:
    return sum(stage == "paused" for stage, _ in transfer.stages)


def report_notes(driver: Driver, store: DiskStore, artifact: ArtifactId) -> None:
    """Log and report the store's warnings about files that were put in place."""
    if notes := log_notes(store, artifact):
        driver.tell(StateChanged(artifact, "seeding", "; ".join(notes)))
