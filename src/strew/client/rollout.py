"""Activates a version on the machines of a fleet, and waits until each has done it.

Everything is said by published names (strew.protocol.releases), so a rollout can be continued by
the same command, from any machine.
"""

import asyncio
import contextlib
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from strew.api.client import NodeClient
from strew.api.values import NodeReport
from strew.client import waiting
from strew.client.addresses import address_of, label_of
from strew.client.connection import Reached
from strew.client.listener import Listener
from strew.client.naming import keep_published, own_signatory, publish, withdraw
from strew.client.text import first_few
from strew.client.waiting import MachineFailure
from strew.client.waves import ALL, Share
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Name
from strew.discovery.announce.patterns import follows
from strew.errors import (
    ConfigurationError,
    DeniedError,
    NotFoundError,
    PartialError,
    UnavailableError,
)
from strew.limits.backoff import Backoff
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, PREVIOUS, Release, is_pointer
from strew.settings.settings import Settings

POLL_FIRST_S: Final = 0.01
POLL_S: Final = 0.25
POLL_S_PER_NODE: Final = 0.002
"""Interval between two reports of the machines: 500 bytes for each."""


@dataclass(slots=True)
class Machine:
    """A machine that is to activate the version. `listed_s` is the time of the last report with it,
    `progress_s` when it was last seen downloading, or first waited for."""

    node: NodeReport
    listed_s: float
    progress_s: float
    release: Release | None = None
    problem: str = ""

    @property
    def is_done(self) -> bool:
        return self.release is not None and self.release.state == "done"


@dataclass(slots=True)
class Result:
    """What became of the machines of one activation."""

    machines: list[Machine] = field(default_factory=list)
    overtaken: bool = False
    """Another version was activated meanwhile."""

    @property
    def done(self) -> int:
        return sum(machine.is_done for machine in self.machines)

    @property
    def failures(self) -> list[MachineFailure[NodeReport]]:
        return [
            MachineFailure(machine.node, machine.problem)
            for machine in self.machines
            if machine.problem
        ]

    def is_failure(self, allowed: Share, spare: float = 0.0) -> bool:
        """Whether it was overtaken, or more machines failed than are `allowed`. `spare` machines
        that have not activated the version, such as dead ones, do not count."""
        failed = [machine for machine in self.machines if machine.problem]
        unreached = sum(machine.release is None for machine in failed)
        return self.overtaken or len(failed) - min(unreached, spare) > allowed.among(
            len(self.machines)
        )

    def error(self, reference: str, hint: str = "") -> PartialError:
        """Why the activation of this version has failed. `hint` is for failed machines."""
        if self.overtaken:
            return PartialError(
                f"another version of {reference.rpartition(':')[0]} was activated meanwhile",
                hint=f"'strew status' shows what is active; 'strew activate {reference}' makes it "
                "this one",
            )
        failed, total = len(self.failures), len(self.machines)
        return PartialError(
            f"{failed} of {total} machines failed to activate {reference}", hint=hint
        )

    def warn(self, out: Listener) -> None:
        """Name the machines that failed."""
        waiting.warn_of(self.failures, out, more="failed")

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return {
            "machines": len(self.machines),
            "active": self.done,
            "failed": [
                {"node": node.id, "address": address_of(node), "why": why}
                for node, why, _ in self.failures
            ],
            "overtaken": self.overtaken,
        }


class Lacking(NamedTuple):
    """`nodes` lack a version, among `total` machines that keep versions side by side.
    `has_deleted`: at least one of them had it."""

    nodes: list[NodeReport]
    total: int
    has_deleted: bool


class Rollout:
    """Publishes the names that activate one version of a NAME, and waits for the machines."""

    def __init__(
        self, client: NodeClient, settings: Settings, name: str, artifact: ArtifactId
    ) -> None:
        self.client = client
        self._settings = settings
        self._signatory = own_signatory(settings)
        self._name = name
        self._artifact = artifact
        self._named: dict[str, tuple[Publication, Address]] = {}
        """What was published here by tag, and at which tracker."""
        self._result: Result | None = None
        """That of the last wait."""

    # --- names -----------------------------------------------------------------------------------

    async def pointers(self) -> dict[str, Publication]:
        """The names that say what is active, by tag."""
        return pointers_in(await self.client.names(), self._name)

    async def publish(self, tag: str, artifact: ArtifactId | None = None) -> Publication:
        """Publish NAME:TAG for this version, or for another artifact."""
        artifact = artifact or self._artifact
        record: Publication | None = None
        if self._signatory is None:
            with contextlib.suppress(UnavailableError):  # it may lack the manifest
                record = await self.client.publish(Name(self._name, tag), artifact)
        if record is None:
            name, raw = Name(self._name, tag), await self.client.manifest(artifact)
            record = (await publish(self.client, name, artifact, raw, self._signatory)).publication
        self._named[tag] = record, self.client.address
        return record

    def has_published(self, record: Publication) -> bool:
        """Whether a record is from this run."""
        return any(record == own for own, _ in self._named.values())

    async def _keep_names(self) -> None:
        """Have another tracker know what was published at one that died."""
        for tag, (record, address) in self._named.items():
            if address != self.client.address:
                raw = await self.client.manifest(ArtifactId(record.artifact))
                await keep_published(self.client, record, raw)
                self._named[tag] = record, self.client.address

    async def make_current(self, known: Mapping[str, Publication]) -> Publication:
        """Activate the version on all machines; `known` are the pointers until now. `previous`, to
        which a rollback leads, becomes the one that was active, unless its command failed."""
        before = known.get(CURRENT)
        if before is not None and before.artifact != self._artifact:
            failed, done = command_results(await self.machines(), self._name, before.artifact)
            if not failed or failed < done:
                # first: machines with one version of each file install what is published last
                await self.publish(PREVIOUS, ArtifactId(before.artifact))
        named = await self.publish(CURRENT)
        await self.withdraw_waves(known)
        return named

    async def withdraw_waves(self, known: Mapping[str, Publication]) -> None:
        """Withdraw the names of waves: what is current counts on all machines then."""
        for tag, record in known.items():
            if tag not in (CURRENT, PREVIOUS):
                with contextlib.suppress(NotFoundError):
                    await withdraw(self.client, record, self._settings, self._signatory)

    # --- machines --------------------------------------------------------------------------------

    async def machines(self) -> list[NodeReport]:
        """All machines that activate versions of this NAME."""
        return [
            node
            for node in await self.client.nodes(deployments=True)
            if node.deployment is not None and follows(node.follows, f"{self._name}:{CURRENT}")
        ]

    async def lacking(self) -> Lacking:
        """The machines that keep versions side by side, and do not have this one on disk."""
        nodes = [node for node in await self.machines() if keeps_versions(node)]
        report = await self.client.swarm(self._artifact)
        holders, former_holders = set(), set()
        for node in report.nodes:
            has_all = node.have_chunks == report.summary.chunk_count
            if has_all and node.state not in ("waiting", "paused"):
                holders.add(node.id)
            elif node.state == "waiting" and node.done_s is not None:
                former_holders.add(node.id)
        lacking = [node for node in nodes if node.id not in holders]
        return Lacking(lacking, len(nodes), any(node.id in former_holders for node in lacking))

    async def wait(
        self,
        version: int,
        nodes: Iterable[NodeReport],
        allowed: Share,
        *,
        spare: float = 0.0,
        withdrawn: int = 0,
    ) -> Result:
        """Wait until each machine has activated the version by a record of this version or a later
        one. Ends early on a failure, see Result.is_failure. `withdrawn` is the highest version of
        names that were withdrawn for this. UnavailableError if the tracker stays away."""
        loop = asyncio.get_running_loop()
        result = self._result = Result([Machine(node, loop.time(), loop.time()) for node in nodes])
        async for reports in waiting.poll(self._reports, _pauses, retried=waiting.FAILOVER):
            self._update(result, reports, version, withdrawn, loop.time())
            is_over = all(machine.is_done or machine.problem for machine in result.machines)
            if is_over or result.is_failure(allowed, spare):
                break
        return result

    def reached(self, wave: str = "") -> Reached:
        """How far the last wait has come, which was for this `wave` if there are several."""
        if self._result is None:
            return Reached()
        machines = self._result.machines
        pending = [machine.node for machine in machines if not machine.is_done]
        where = f" of wave {wave}" if wave else ""
        return Reached(
            f"{self._result.done} of {len(machines)} machines{where} have activated it",
            f"not done: {waiting.listed(pending)}" if pending else "",
        )

    async def _reports(self) -> dict[PeerId, NodeReport]:
        reports = {node.id: node for node in await self.client.nodes(deployments=True)}
        await self._keep_names()
        return reports

    def _update(
        self,
        result: Result,
        reports: Mapping[PeerId, NodeReport],
        version: int,
        withdrawn: int,
        now: float,
    ) -> None:
        """Apply the newest reports of all machines."""
        for machine in result.machines:
            node = reports.get(machine.node.id)
            machine.problem = ""
            if node is None or node.deployment is None:
                if now - machine.listed_s > waiting.RESTART_S:
                    machine.problem = "it does not answer; it activates the version when it is back"
                continue
            machine.listed_s = now
            if node.fetching:
                machine.progress_s = now
            releases = [
                release for release in node.deployment.releases if release.name == self._name
            ]
            machine.release = None
            for release in releases:
                if release.artifact == self._artifact and release.version >= version:
                    machine.release = release
            if machine.release is not None and machine.release.state == "failed":
                machine.problem = machine.release.line or "its command failed"
            elif machine.release is None:
                is_newer = any(release.version > max(version, withdrawn) for release in releases)
                result.overtaken |= is_newer and node.deployment.layout == "releases"
                if now - machine.progress_s > waiting.START_S:
                    why = f": {node.trouble}" if node.trouble else ""
                    machine.problem = f"it has not activated the version{why}"


def _pauses(reports: Collection[PeerId]) -> Backoff:
    return Backoff(POLL_FIRST_S, max(POLL_S, POLL_S_PER_NODE * len(reports)))


@dataclass(frozen=True, slots=True)
class Activation:
    """The activation of a version that was pushed without --stage."""

    rollout: Rollout
    version: int
    nodes: Collection[NodeReport]

    async def wait(self, without: Collection[PeerId]) -> Result:
        """Wait until each machine but those `without` it has activated it or failed to."""
        nodes = [node for node in self.nodes if node.id not in without]
        return await self.rollout.wait(self.version, nodes, ALL)


async def activate_pushed(
    client: NodeClient, settings: Settings, name: Name, artifact: ArtifactId, out: Listener
) -> Activation | None:
    """Activate a version that was just published, on machines that keep versions side by side. None
    if there are none: others install it without that."""
    rollout = Rollout(client, settings, name.name, artifact)
    nodes = [node for node in await rollout.machines() if keeps_versions(node)]
    if not nodes or is_pointer(str(name)):
        return None
    try:
        record = await rollout.make_current(await rollout.pointers())
    except DeniedError as error:  # of a token or key that is limited to some names
        out.warn(f"{name} is published, but not activated: {error}")
        return None
    return Activation(rollout, record.version, nodes)


async def require_staging(client: NodeClient, name: Name) -> None:
    """ConfigurationError if a machine would install a version as soon as it is published."""
    at_once = [
        label_of(node) + ("" if node.deployment else " (an older strew)")
        for node in await client.nodes(deployments=True)
        if follows(node.follows, str(name)) and not keeps_versions(node)
    ]
    if at_once:
        machines = first_few(at_once, waiting.NAMED_MAX)
        raise ConfigurationError(
            f"these machines would install {name} at once: {machines}",
            hint="start them with --layout releases, or push without --stage",
        )


def keeps_versions(node: NodeReport) -> bool:
    return node.deployment is not None and node.deployment.layout == "releases"


def command_results(nodes: Iterable[NodeReport], name: str, artifact: str) -> tuple[int, int]:
    """On how many machines the command of a version of NAME has failed, and on how many it has
    succeeded."""
    states = [
        release.state
        for node in nodes
        if node.deployment is not None
        for release in node.deployment.releases
        if (release.name, release.artifact) == (name, artifact)
    ]
    return states.count("failed"), states.count("done")


def pointers_in(names: Iterable[Publication], name: str) -> dict[str, Publication]:
    """The names that say which version of NAME is active, by tag."""
    start = f"{name}:"
    return {
        record.reference.removeprefix(start): record
        for record in names
        if record.reference.startswith(start) and is_pointer(record.reference)
    }
