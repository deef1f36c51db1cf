"""Waits for the reports of the machines that activate a version.

`pointing` publishes the names that they follow. The decisions are in `readiness` and
`wave_progress`.
"""

import asyncio
import contextlib
from collections.abc import Collection, Iterable
from functools import partial
from typing import Final

import msgspec

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport, SwarmNode, SwarmReport
from strew.client.deadlines import Reached
from strew.client.fleet import waiting
from strew.client.fleet.addresses import label_of
from strew.client.fleet.away import away_from
from strew.client.fleet.retirements import Retirements
from strew.client.fleet.roster import NAMED_MAX, listed
from strew.client.output.listener import Listener
from strew.client.output.text import first_few
from strew.client.release.history import returning_text
from strew.client.release.pointing import Pointing
from strew.client.release.wave_progress import WAIT_FOR_ALL, Tolerance, WaveProgress, releases_of
from strew.client.release.waves import is_in_wave, keeps_versions
from strew.content.digest import ArtifactId
from strew.content.reference import Name
from strew.discovery.announce.patterns import follower_of, follows, name_of
from strew.errors import ConfigurationError, DeniedError, NotFoundError
from strew.limits.backoff import Backoff
from strew.protocol.history import Activation
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, is_pointer
from strew.settings.settings import Settings

POLL_FIRST_S: Final = 0.01
POLL_S: Final = 0.25
POLL_S_PER_NODE: Final = 0.002
"""Interval between two reports of the machines: 500 bytes for each."""

UNKNOWN_LAYOUT: Final = "the machine cannot be asked"
"""Why a machine's layout is unknown. One that only gossip knows is asked directly, which NAT
prevents."""


class Rollout:
    """Publishes the names that activate one version of a NAME, and waits for the machines."""

    def __init__(
        self, client: NodeClient, settings: Settings, name: str, artifact: ArtifactId, tag: str = ""
    ) -> None:
        self.pointing = Pointing(client, settings, name, artifact, tag)
        self._name = name
        self._artifact = artifact
        self._progress: WaveProgress | None = None
        """The progress of the last wait."""
        self._unknown: list[NodeReport] = []
        """The followers that the last call of `machines` has left out."""
        self._others: list[NodeReport] = []
        """The machines of that call for which the activation is not meant."""
        self._absent: set[PeerId] = set()
        """The followers that were away or left out before the first wait. One that returns is no
        longer named as away, so it has to be waited for."""
        self._gets_pointer = follower_of([f"{name}:{CURRENT}"])
        self._gets_version = follower_of(())
        self._retirements = Retirements()

    @property
    def client(self) -> NodeClient:
        return self.pointing.client

    @property
    def retired(self) -> Collection[PeerId]:
        """The machines that the waits have found to be retired. They are in no count."""
        return self._retirements.retired

    def include_series(self, names: Iterable[Publication]) -> None:
        """Include the machines that follow the version by one of these names, as with app:1.*."""
        own = (r.reference for r in names if r.artifact == self._artifact)
        self._gets_version = follower_of(
            version for version in own if name_of(version) == self._name and not is_pointer(version)
        )

    def reaches(self, node: NodeReport) -> bool:
        """Whether the activation is meant for a machine."""
        patterns = node.follows
        return self._gets_pointer(patterns) or (
            keeps_versions(node) and self._gets_version(patterns)
        )

    def _is_counted(self, node: NodeReport) -> bool:
        """Whether a machine will report the activation."""
        return self.reaches(node) and node.deployment is not None

    async def away_at_start(self) -> list[NodeReport]:
        """The followers that are away before the first call of `machines`."""
        ask = partial(away_from, self.client, f"{self._name}:{CURRENT}", returning=True)
        away = await waiting.retrying(ask)
        self._absent.update(machine.id for machine in away)
        return away

    async def misses_machines(self) -> bool:
        """Whether a tracker that has just started waits for followers. To be asked after
        `machines`: while those are listed, gossip may give up a busy one that seemed to be back."""
        try:
            report = await waiting.retrying(partial(self.client.history, self._name, held=True))
        except DeniedError:  # a token for some tags
            return False
        return report.returning_s > 0.0

    async def machines(self) -> list[NodeReport]:
        """All machines that activate versions of this NAME, and report it."""
        nodes = await waiting.retrying(lambda: self.client.nodes(deployments=True))
        followers = self.followers_among(nodes)
        self._others = [node for node in nodes if not self.reaches(node)]
        self._retirements.on_listed(followers)
        return followers

    def staying_on(self, left: Activation) -> list[NodeReport]:
        """The machines that run the files of `left`, and that the activation does not reach."""
        if left.is_of(self._artifact):
            return []
        return [
            node
            for node in self._others
            if any(left.is_of(release.artifact) for release in releases_of(node, self._name))
        ]

    def followers_among(self, nodes: Iterable[NodeReport]) -> list[NodeReport]:
        """Like `machines`, for a caller that has the list of all nodes."""
        nodes = [node for node in nodes if self.reaches(node)]
        self._unknown = [node for node in nodes if not self._is_counted(node)]
        counted = [node for node in nodes if self._is_counted(node)]
        self._absent.update(node.id for node in self._unknown)
        if self._progress is None:
            self._absent.difference_update(node.id for node in counted)
        return counted

    def warn_of_unknown(self, out: Listener) -> None:
        """Name the followers that `machines` has left out the last time."""
        if nodes := self._unknown:
            out.warn(
                f"not waited for: {listed(nodes)} ({UNKNOWN_LAYOUT}; check there what is active)"
            )

    async def swarm(self, out: Listener) -> SwarmReport:
        """Which machines have the version. A tracker that has just started knows only some of
        them, so this waits for the others to reconnect."""
        reports = waiting.poll(self._swarm, lambda last: pauses_for(last.nodes), waiting.FAILOVER)
        report = await anext(reports)
        if report.returning_s:
            out.note(returning_text(report.returning_s))
        while report.returning_s:
            report = await anext(reports)
        return report

    async def wait(
        self,
        record: Publication,
        nodes: Iterable[NodeReport],
        tolerance: Tolerance = WAIT_FOR_ALL,
        *,
        tag: str = CURRENT,
        withdrawn: int = 0,
        given_up: Collection[PeerId] = (),
        out: Listener | None = None,
    ) -> WaveProgress:
        """Wait until an activation is over; WaveProgress explains the arguments. If that takes
        long, `out` is told once for whom. Raises UnavailableError if the tracker stays away."""
        now = asyncio.get_running_loop().time
        began_s = now()
        progress = WaveProgress(
            record, nodes, began_s, tolerance, tag=tag, withdrawn=withdrawn, given_up=given_up
        )
        if self._progress is not None:
            progress.continue_after(self._progress)
        self._progress = progress
        async for reports in waiting.poll(self._reports, pauses_for, waiting.FAILOVER):
            for node in self._answering(reports):
                if node.id not in progress.machines and is_in_wave(node, tag):
                    progress.add(node, now())
            is_slow = now() - began_s >= waiting.QUIET_S and any(node.fetching for node in reports)
            needs_downloads = is_slow and any(machine.row is None for machine in progress.awaited)
            progress.update(reports, await self._downloads() if needs_downloads else (), now())
            heard = [node for node in reports if node.follows and not node.is_silent]
            look = partial(self._retirements.update, self.client, heard, at_once=progress.is_over)
            await waiting.retrying(look, waiting.FAILOVER)
            self._retirements.on_given_up(progress.given_up)
            progress.retire(self.retired, self._retirements.stopped)
            if progress.given_up and progress.is_over and await self._is_returning():
                progress.restart_timeouts(now())
            elif progress.is_over:
                break
            elif out is not None and now() - began_s >= waiting.QUIET_S:
                out.note(progress.waiting_note)
                out = None
        return progress

    def _answering(self, reports: Iterable[NodeReport]) -> list[NodeReport]:
        """The followers that were away or left out, and that count by now."""
        found = {n.id: n for n in reports if n.id in self._absent and self._is_counted(n)}
        self._unknown = [node for node in self._unknown if node.id not in found]
        return list(found.values())

    def reached(self, wave: str = "") -> Reached:
        """How far the last wait has come, which was for this `wave` if there are several."""
        return self._progress.reached(wave) if self._progress is not None else Reached()

    async def _is_returning(self) -> bool:
        report = await waiting.retrying(self._swarm, waiting.FAILOVER)
        return report.returning_s > 0.0

    async def _swarm(self) -> SwarmReport:
        return await self.client.swarm(self._artifact)

    async def _downloads(self) -> Collection[SwarmNode]:
        with contextlib.suppress(*waiting.FAILOVER.errors):  # the next report has them
            return (await self._swarm()).nodes
        return ()

    async def _reports(self) -> list[NodeReport]:
        """All machines. WaveProgress knows only the pointer, so those that follow the version are
        given as followers of the pointer."""
        reports = await self.client.nodes(deployments=True)
        await self.pointing.keep_names()
        return [
            msgspec.structs.replace(node, follows=(f"{self._name}:{CURRENT}",))
            if not self._gets_pointer(node.follows) and self._is_counted(node)
            else node
            for node in reports
        ]


def pauses_for(reports: Collection[object]) -> Backoff:
    """The pauses between two lists of these machines."""
    return Backoff(POLL_FIRST_S, max(POLL_S, POLL_S_PER_NODE * len(reports)))


class PushActivation(msgspec.Struct, frozen=True):
    """The activation of a version that was pushed without --stage. `nodes` were running then."""

    rollout: Rollout
    record: Publication
    nodes: Collection[NodeReport]


async def activate_pushed(
    client: NodeClient, settings: Settings, name: Name, artifact: ArtifactId, out: Listener
) -> PushActivation | None:
    """Activate a version that was just published, for machines that keep versions side by side or
    follow only the pointer. None if there are none, and no earlier version was activated either:
    other machines install it without that. Raises DeniedError if the token or key is limited to
    other names."""
    if is_pointer(str(name)):
        return None
    rollout = Rollout(client, settings, name.name, artifact, name.tag)
    gets_name = follower_of([str(name)])
    nodes = [n for n in await rollout.machines() if keeps_versions(n) or not gets_name(n.follows)]
    if not nodes:
        try:  # they may all be away, or about to reconnect
            await client.resolve(Name(name.name, CURRENT))
        except (NotFoundError, DeniedError):
            return None
    record = await rollout.pointing.make_current(await rollout.pointing.pointers(), out)
    return PushActivation(rollout, record, nodes)


async def require_staging(client: NodeClient, name: Name, out: Listener, otherwise: str) -> None:
    """Raises ConfigurationError if a machine would install a version as soon as it is published, or
    as soon as the machine returns. `otherwise` says how to run the command without staging.

    Machines that are away and whose layout is unknown only cause a warning."""
    nodes = await client.nodes(deployments=True)
    _require_releases(nodes, name, otherwise)
    here = {node.id for node in nodes}
    away = await away_from(client, str(name), here, returning=True)
    if flat := [node for node in away if node.deployment and not keeps_versions(node)]:
        raise ConfigurationError(
            f"these machines are away and have the layout flat, so they would install {name} as "
            f"soon as they return: {listed(flat)}",
            hint="start them with --layout releases, run 'strew forget HOST' for those that will "
            f"not return, or {otherwise}",
        )
    if unknown := [node for node in away if node.deployment is None]:
        out.warn(
            f"these machines are away and their layout is unknown: {listed(unknown)}; "
            f"unless they run with --layout releases, they will install {name} as soon as they "
            "return, without waiting for its activation"
        )


def _require_releases(nodes: Iterable[NodeReport], name: Name, otherwise: str) -> None:
    """Raises ConfigurationError unless all running followers of a name keep versions."""
    at_once = [
        node for node in nodes if follows(node.follows, str(name)) and not keeps_versions(node)
    ]
    if not at_once:
        return
    labels = [label_of(n) + ("" if n.deployment else f" ({UNKNOWN_LAYOUT})") for n in at_once]
    remedy = "start them with --layout releases"
    if not all(node.deployment for node in at_once):
        remedy = f"{remedy}, name a tracker of the unknown ones with --at"
    raise ConfigurationError(
        f"these machines would install {name} at once: {first_few(labels, NAMED_MAX)}",
        hint=f"{remedy}, or {otherwise}",
    )
