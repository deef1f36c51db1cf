"""The lab's file as a container image. Its layers are ranges of the file, so they cannot be
unpacked."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from itertools import accumulate, pairwise
from pathlib import Path

from strew.content.image import MANIFEST_TYPES, Descriptor, parse_manifest

LAYER_SHARES = (6000, 2000, 1, 13_000, 48_000, 2, 20_700, 287, 10, 10_000)
"""As in an image for machine learning: a base system, a few large libraries with small changes
between them, and the application."""

TAG, EARLIER_TAG = "2", "1"
"""The earlier version lacks the last layer."""

ARCHITECTURE = "amd64"

_INDEX, _MANIFEST = MANIFEST_TYPES[:2]
_CONFIG = "application/vnd.oci.image.config.v1+json"
_LAYER = "application/vnd.oci.image.layer.v1.tar"


def layer_ranges(size_bytes: int) -> list[tuple[int, int]]:
    """The start and the end of each layer in the file."""
    ends = accumulate(LAYER_SHARES, initial=0)
    return list(pairwise(size_bytes * end // sum(LAYER_SHARES) for end in ends))


class Documents:
    """Index, manifest and configuration of both versions. `layers` are SHA-256 and size."""

    def __init__(self, layers: Sequence[tuple[str, int]]) -> None:
        self.found: dict[str, tuple[str, bytes]] = {}
        """Media type and body, by digest and by tag."""
        self._add_version(TAG, layers)
        self._add_version(EARLIER_TAG, layers[:-1])

    def _add_version(self, tag: str, layers: Sequence[tuple[str, int]]) -> None:
        platform = {"os": "linux", "architecture": ARCHITECTURE}
        named = [_descriptor(_LAYER, f"sha256:{sha256}", size) for sha256, size in layers]
        rootfs = {"type": "layers", "diff_ids": [layer["digest"] for layer in named]}
        config = self._add(_CONFIG, {**platform, "rootfs": rootfs})
        manifest = self._add(_MANIFEST, _listing(_MANIFEST, config=config, layers=named))
        index = self._add(_INDEX, _listing(_INDEX, manifests=[{**manifest, "platform": platform}]))
        self.found[tag] = self.found[str(index["digest"])]

    def _add(self, media_type: str, fields: dict[str, object]) -> dict[str, object]:
        body = json.dumps(fields).encode()
        self.found[digest_of(body)] = media_type, body
        return _descriptor(media_type, digest_of(body), len(body))


def digest_of(body: bytes) -> str:
    """The name of a document in a registry."""
    return f"sha256:{hashlib.sha256(body).hexdigest()}"


def _descriptor(media_type: str, digest: str, size_bytes: int) -> dict[str, object]:
    return {"mediaType": media_type, "digest": digest, "size": size_bytes}


def _listing(media_type: str, **named: object) -> dict[str, object]:
    return {"schemaVersion": 2, "mediaType": media_type, **named}


def layers_in(folder: Path) -> list[Path]:
    """The layers of an image that skopeo has copied to a `dir:` or `oci:` folder, in order.
    OSError."""
    manifest, index = folder / "manifest.json", folder / "index.json"
    if index.exists():
        folder /= "blobs/sha256"
        manifest = _path_of(parse_manifest(index.read_bytes()).manifests[0], folder)
    _, *layers = parse_manifest(manifest.read_bytes()).blobs
    return [_path_of(layer, folder) for layer in layers]


def _path_of(descriptor: Descriptor, folder: Path) -> Path:
    return folder / descriptor.digest.removeprefix("sha256:")
