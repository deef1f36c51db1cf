"""Finds the versions that pods use, which the settings `keep` and `keep_for` spare.

A node goes by the pods of its own machine, and reports them to the fleet. A tracker removes
versions for all machines, so it goes by the reports of all (strew.tracker.view.followers).
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final

from strew.agent.artifacts.retention.versions import Outdated
from strew.agent.driver import Driver
from strew.api.client.client import Clients
from strew.api.formats.values import NodeReport
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Name, parse_reference
from strew.errors import StrewError, UsageError
from strew.logs import Logger
from strew.protocol.messages import PeerId
from strew.protocol.releases import VOLUMES_MAX, Pods, artifacts_of, urgency_of
from strew.tasks import together
from strew.tracker.view.fleet import FleetView
from strew.tracker.view.followers import COMES_BACK_S

if TYPE_CHECKING:
    from strew.agent.volumes.keeping import VolumeUse

ASK_AGAIN_S: Final = 20.0
"""The least pause before others are asked about the same versions again. Higher: a version is
removed later after its last pod."""

ANSWER_WITHIN_S: Final = 10.0
"""How long another tracker may take to list its machines."""

_log = Logger(__name__)


class OwnPods:
    """The pods of this machine. `report` passes them on to the fleet."""

    def __init__(
        self, on_change: Callable[[], None], report: Callable[[tuple[Pods, ...]], None]
    ) -> None:
        self._on_change = on_change
        self._report = report
        self._used: set[ArtifactId] = set()
        self.counts: list[Pods] = []
        """The counts of pods for each version. Versions with waiting pods come first."""

    def update(self, uses: Iterable[VolumeUse]) -> None:
        """Take over what the volumes of this machine use now."""
        mounted: Counter[tuple[str, str]] = Counter()
        waiting: Counter[tuple[str, str]] = Counter()
        for use in uses:
            key = _name_in(use.reference), use.artifact
            mounted[key] += use.mounted
            waiting[key] += use.waiting
        counts = [
            Pods(
                reference=reference or None,
                artifact=ArtifactId(artifact) or None,
                mounted=count,
                waiting=waiting[reference, artifact],
            )
            for (reference, artifact), count in mounted.items()
        ]
        self.counts = sorted(counts, key=urgency_of)
        # mistyped names must not displace what the tracker has to spare
        by_need = sorted(self.counts, key=lambda pods: pods.artifact is None)
        self._report(tuple(by_need[:VOLUMES_MAX]))
        if (used := artifacts_of(counts)) != self._used:
            self._used = used
            self._on_change()

    def may_use(self, version: Outdated) -> bool:
        return version.artifact in self._used

    def look_at(self, outdated: Collection[Outdated]) -> None:
        """Do nothing, because the pods of this machine are always known."""


def _name_in(reference: str) -> str:
    """NAME:TAG; empty for an id. A pod may have written anything, and no other text is reported."""
    try:
        parsed = parse_reference(reference)
    except UsageError:
        return ""
    return str(parsed) if isinstance(parsed, Name) else ""


class PodsOfFleet:
    """The pods of all machines, at a tracker. A version counts as used until this has found that it
    is not. `trackers` gives the addresses of the other trackers, and `clock` unix seconds."""

    def __init__(
        self,
        on_change: Callable[[], None],
        driver: Driver,
        fleet: FleetView,
        clock: Callable[[], float],
        clients: Clients,
        trackers: Callable[[], Iterable[Address]],
    ) -> None:
        self._on_change = on_change
        self._driver = driver
        self._fleet = fleet
        self._clients = clients
        self._trackers = trackers
        self._started_s, self._started_unix_s = driver.now(), clock()
        self._unused: set[Outdated] = set()
        self._logged: set[Outdated] = set()
        """The versions whose use was logged."""
        self._asking: asyncio.Task[None] | None = None
        self._asked: set[Outdated] = set()
        self._asked_s = -math.inf
        self._silent: set[Address] = set()
        """The trackers that did not answer last time."""

    def may_use(self, version: Outdated) -> bool:
        return version not in self._unused

    def look_at(self, outdated: Collection[Outdated]) -> None:
        """Find out which of the outdated versions pods use. Decide at once if all machines report
        to this tracker. Otherwise ask the others in a task, because a push waits for the caller."""
        used = self._fleet.followers.used_by_pods() if outdated else set()
        spared = {version for version in outdated if version.artifact in used}
        for version in spared - self._logged:
            _log.info("kept while pods use it", name=version.name, artifact=version.artifact)
        self._logged = spared
        known = set(filter(self._is_reported, outdated))
        self._unused &= known - spared
        if not (doubtful := known - self._unused):
            return
        trackers = set(self._trackers())
        if not trackers and not self._fleet.has_unheard():
            self._unused = known - spared
            return
        is_due = doubtful - self._asked or self._driver.now() - self._asked_s >= ASK_AGAIN_S
        if is_due and (self._asking is None or self._asking.done()):
            self._asked, self._asked_s = doubtful, self._driver.now()
            self._asking = self._driver.spawn(self._ask(doubtful, trackers))

    def _is_reported(self, version: Outdated) -> bool:
        """Whether nodes have had the time to report a version. They also mount what they know while
        the tracker is away, so what it has saved is not enough after its start."""
        is_starting = self._driver.now() - self._started_s < COMES_BACK_S
        return not is_starting or version.published_s >= self._started_unix_s

    async def _ask(self, doubtful: set[Outdated], trackers: set[Address]) -> None:
        """Ask the other trackers for their machines, and then the members that none has listed."""
        reports: list[NodeReport] = []
        await together(self._ask_tracker(address, reports) for address in sorted(trackers))
        followers, listed = self._fleet.followers, set[PeerId]()
        self._fleet.update_followers()
        for node in sorted(reports, key=lambda node: node.heard_s):
            if node.lease_s and node.id not in listed and self._fleet.is_unheard(node.id):
                listed.add(node.id)
                followers.set_deployment(node.id, node.deployment)
        await self._fleet.deployments(self._clients, known=listed)
        used = followers.used_by_pods()
        for node in reports:
            # gossip may not have brought a machine yet, and does not tell what an absent one had
            if node.deployment is not None and (node.id in listed or node.away_s):
                used |= artifacts_of(node.deployment.volumes)
        self._unused |= {version for version in doubtful if version.artifact not in used}
        self._asking, self._asked_s = None, self._driver.now()
        self._on_change()

    async def _ask_tracker(self, address: Address, reports: list[NodeReport]) -> None:
        """Add the machines of another tracker to `reports`. Those that announce there are needed
        only if no database has brought them."""
        client = self._clients.at(address, named=True)
        try:
            async with asyncio.timeout(ANSWER_WITHIN_S):
                if self._fleet.has_unheard():
                    reports.extend(await client.nodes())
                reports.extend(await client.away(returning=True))
        except (StrewError, TimeoutError) as error:
            if address not in self._silent:
                _log.warning(
                    "a tracker does not tell what pods use: only running nodes are asked",
                    tracker=str(address),
                    reason=str(error) or "no answer in time",
                )
            self._silent.add(address)
        else:
            self._silent.discard(address)
