"""The steps of a push that only inform its user: warnings, and the traffic of the origin."""

from collections.abc import Iterable
from contextlib import suppress

from strew.api.client.client import NodeClient
from strew.api.client.failover import MovedError, bound
from strew.api.formats.values import CheckReport, SwarmNode
from strew.client.output.text import counted
from strew.client.push.destination import PushDestination
from strew.client.push.notice import UploadNotice
from strew.client.push.tracker_steps import Delivered, PushStep
from strew.content.digest import ArtifactId
from strew.content.reference import Address
from strew.errors import UnavailableError


class DistrustWarning(PushStep):
    """Warns of machines that do not trust the key that has signed the name."""

    def __init__(self, destination: PushDestination) -> None:
        self._to = destination

    async def after_name(
        self, tracker: NodeClient, artifact: ArtifactId, checked: CheckReport
    ) -> None:
        to = self._to
        if not checked.distrusting:
            return
        signer = (
            "the key of --sign-with" if to.signatory else f"the signing key of {tracker.address}"
        )
        to.out.warn(
            f"{signer} is not trusted on {counted(checked.distrusting, 'machine')} that should get "
            f"{to.name} (push again with --sign-with and a key that is trusted there, or run "
            f"'strew key trust KEY' there; 'strew status {to.name}' names the machines)"
        )


class NamesakeWarning(PushStep):
    """Warns if machines replace the files of another name, which has the same file name."""

    def __init__(self, destination: PushDestination) -> None:
        self._to = destination

    async def after_name(
        self, tracker: NodeClient, artifact: ArtifactId, checked: CheckReport
    ) -> None:
        if checked.replacing:
            self._warn(checked, "push it under another file name")

    def _warn(self, checked: CheckReport, remedy: str) -> None:
        to, machines = self._to, checked.replacing
        where = counted(machines, "machine") if machines else "machines that follow both"
        to.out.warn(
            f"{to.name} has the same file name as {checked.namesake}, and replaces it on {where} "
            f"(to keep both, {remedy})"
        )


class ModelNamesakeWarning(NamesakeWarning):
    """Warns of an equal file name even if no machine follows both names yet, because many owners
    on a hub use the same names for their models."""

    async def after_name(
        self, tracker: NodeClient, artifact: ArtifactId, checked: CheckReport
    ) -> None:
        if checked.replacing or checked.namesake:
            self._warn(checked, "push with --file-name")


class OriginTraffic(PushStep):
    """Measures the payload that the origin sends for one push."""

    def __init__(self, tracker: NodeClient) -> None:
        self._tracker = tracker
        self._origin: Address | None = None
        """The tracker at which the name was first published."""
        self._earlier_bytes = 0
        """What the origin had sent of this artifact before this push."""

    async def before_name(
        self, tracker: NodeClient, delivered: Delivered, notice: UploadNotice
    ) -> None:
        if self._origin is None:
            self._origin = tracker.address
            if notice.given_s is None:
                self._earlier_bytes = await _sent_bytes(tracker, delivered.artifact)

    async def sent_bytes(self, artifact: ArtifactId, nodes: Iterable[SwarmNode]) -> int:
        """Read the payload from the origin's own counter, which is the newest. If the origin has
        died, add up what these nodes have reported."""
        origin = bound(self._tracker)
        if origin.address == self._origin:
            with suppress(UnavailableError, MovedError):
                return max(0, await _sent_bytes(origin, artifact) - self._earlier_bytes)
        return sum(node.received_origin_bytes for node in nodes)


async def _sent_bytes(origin: NodeClient, artifact: ArtifactId) -> int:
    return int((await origin.node(artifact)).swarms.get(artifact, {}).get("sent_bytes", 0))
