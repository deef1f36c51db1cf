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
from strew.client.release.history import read_changes
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import UnavailableError, quoted

GZIP_BYTES_MIN, WHOLE_RATIO = 1 << 20, 0.9
"""A gzip file is worth a note from this size on, if this share of it was sent."""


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


class GzipNote(PushStep):
    """Says why an update has travelled whole, if its gzip files are the reason."""

    def __init__(self, destination: PushDestination) -> None:
        self._to = destination

    async def before_name(
        self, tracker: NodeClient, delivered: Delivered, notice: UploadNotice
    ) -> None:
        sent_bytes = delivered.new_bytes - delivered.saved_bytes
        if sent_bytes < GZIP_BYTES_MIN or not await read_changes(tracker, self._to.name.name):
            return
        manifest = Manifest.parse(delivered.raw, is_checked=True)
        if path := gzip_sent_whole(manifest, sent_bytes):
            self._to.out.note(
                f"{quoted(path)} was sent whole, because a small change alters all of a gzip file: "
                "push it uncompressed, and an update sends only what has changed"
            )


def gzip_sent_whole(manifest: Manifest, sent_bytes: int) -> str:
    """The path of the largest gzip file, if `sent_bytes` must include nearly all of it."""
    unsent_bytes = manifest.size_bytes - sent_bytes
    if unsent_bytes > (1 - WHOLE_RATIO) * manifest.size_bytes:  # spares reading the entries
        return ""
    sizes = [(manifest.size_bytes, manifest.name)]
    if manifest.is_tree:
        sizes = [(entry.data_bytes, entry.path) for entry in manifest.entries]
    size_bytes, path = max(
        (each for each in sizes if each[1].lower().endswith((".gz", ".tgz"))), default=(0, "")
    )
    is_whole = size_bytes >= GZIP_BYTES_MIN and unsent_bytes <= (1 - WHOLE_RATIO) * size_bytes
    return path if is_whole else ""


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
