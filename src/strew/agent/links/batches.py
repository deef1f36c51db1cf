"""The batches of digests that travel before each chunk or run of a provisional artifact.

They take the same lane as their chunks, so they cannot be overtaken, and no state is kept of what a
peer knows. They add about 1 % to short chunks, and less than 0.1 % from 1 GiB on."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from strew.agent.artifacts.running.transfer import Transfer
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import ProtocolError
from strew.net.payload.lane import Lane
from strew.net.payload.receiving import SliceBuffer
from strew.protocol.codec import ChunkHeader, decode_batches, encode_batches
from strew.store.chunks.batches import accept_batches


class LinkBatches:
    """Sends and receives batches. `manifests` and `transfers` are live views."""

    def __init__(
        self, manifests: Mapping[int, Manifest], transfers: Mapping[ArtifactId, Transfer]
    ) -> None:
        self._manifests = manifests
        self._transfers = transfers
        self._refused: dict[Lane, ProtocolError | None] = {}
        """The lanes whose last batches were refused, with the error if the peer is at fault."""

    def frame_for(self, header: ChunkHeader) -> bytes:
        """The frame that must precede a chunk or run; empty unless its manifest grows."""
        manifest = self._manifests.get(header.swarm)
        if manifest is None or manifest.growing is None:
            return b""
        return encode_batches(header.swarm, manifest.growing.batches_of(header.indexes))

    def take(self, lane: Lane, header: ChunkHeader, buffer: SliceBuffer) -> None:
        """Add the batches of a frame to their manifest, on the lane's loop."""
        try:
            batches = decode_batches(buffer.view[: header.slice_bytes])
            if (manifest := self._manifests.get(header.swarm)) is None:
                return
            transfer = self._transfers.get(manifest.id)
            if not accept_batches(manifest, batches, transfer.reader_keys if transfer else ()):
                self._refused[lane] = None
                if transfer is not None:
                    transfer.refused_batches += 1
        except ProtocolError as error:
            self._refused[lane] = error
        finally:
            buffer.release()

    def allow(self, lane: Lane, header: ChunkHeader) -> bool:
        """Whether the digests of a chunk or run that begins are known, on the lane's loop. Raises
        ProtocolError if the batches before it were invalid."""
        if lane in self._refused:
            if error := self._refused.pop(lane, None):
                raise error
            return False
        manifest = self._manifests.get(header.swarm)
        return manifest is None or manifest.growing is None or manifest.growing.has(header.indexes)

    def forget(self, lanes: Iterable[Lane]) -> None:
        """Drop what is kept for the lanes of a link that is gone."""
        for lane in lanes:
            self._refused.pop(lane, None)
