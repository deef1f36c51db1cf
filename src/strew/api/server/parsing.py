"""Parses the manifests that arrive over the network without delaying the event loop."""

import weakref

from strew.content.digest import ArtifactId, artifact_id_of
from strew.content.manifest import Manifest
from strew.tasks import in_thread

_PARSED_AT_ONCE_BYTES = 64 * 1024
"""Larger manifests are parsed in a thread: half a million files take 1.5 s of processor time."""


_parsed: weakref.WeakValueDictionary[ArtifactId, Manifest] = weakref.WeakValueDictionary()
"""Large manifests that somebody uses."""


async def parse_manifest(raw: bytes) -> Manifest:
    """Like `Manifest.parse`. A large manifest is parsed only once while it is in use."""
    if len(raw) <= _PARSED_AT_ONCE_BYTES:
        return Manifest.parse(raw)
    known = _parsed.get(artifact_id_of(raw))
    if known is None:
        known = await in_thread(Manifest.parse, raw)
        _parsed[known.id] = known
    return known
