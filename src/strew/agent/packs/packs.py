"""What this node knows about the packed chunks of each artifact, and what its peers take."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from strew.agent.artifacts.transfer import Transfer
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.limits import ByteRate
from strew.net.peer import PeerLink
from strew.packing.bases import Base, RecentRanges
from strew.packing.compression import HAS_ZSTD, WITHOUT_ZSTD, ZSTD_REMEDY
from strew.packing.packer import Earlier, Packer, WideCompressor
from strew.packing.records import Dictionary
from strew.protocol.messages import swarm_key_of
from strew.protocol.packing import (
    BASES_MAX,
    REFUSED_MAX,
    OfferedBase,
    PackMode,
    Unpacks,
    rate_to_tell,
)
from strew.store.cache.records import RecordFiles

_log = Logger(__name__)

KEPT_S = 600.0
"""How long records are kept. Lower: more of them are made again for machines that come late, and
only a machine that still has the base can make a patch; higher: they take space for longer."""

SWEEP_EVERY_S = 30.0

SWARMS_PER_LINK_MAX = 256
"""The downloads of one peer that get records. Its older ones get chunks as they are."""


class RecordKey(NamedTuple):
    """The key of a kept record. `base` is 0 unless it is a patch."""

    swarm: int
    chunk: int
    base: int


@dataclass(slots=True, eq=False)
class Pack:
    """The packing of one artifact on this node."""

    manifest: Manifest
    used_s: float
    forms: bytearray
    """For each chunk, the bits of strew.protocol.packing.Form with which it arrived or was
    packed."""
    came_packed: set[int] = field(default_factory=set)
    """The chunks that arrived as records. They are passed on like that, whatever the link's
    rate."""
    bases: dict[int, Base] = field(default_factory=dict)
    """The bases that its download offers, by key."""
    refused: set[int] = field(default_factory=set)
    """The chunks whose records did not fit."""
    takes_patches: bool = True
    told: set[PeerLink] = field(default_factory=set)
    """The links that got its `Unpacks`."""
    earlier: BoundedMap[int, Earlier | None] = field(
        default_factory=lambda: BoundedMap(4 * BASES_MAX)
    )
    """What patches are made against, by key; None for a base that is not on this machine."""
    keys: BoundedMap[ArtifactId, int] = field(default_factory=lambda: BoundedMap(4 * BASES_MAX))
    """The keys of the bases that readers over HTTP have named; 0 for one that is not here."""


class Packs:
    """Negotiates with peers, and frees what is no longer used. `mode` is this node's setting, and
    `running` is a live view of its transfers."""

    def __init__(
        self,
        mode: PackMode,
        driver: Driver,
        records: RecordFiles,
        running: Mapping[ArtifactId, Transfer],
        downlink: ByteRate,
    ) -> None:
        self.mode: PackMode = mode if HAS_ZSTD else "never"
        if self.mode != mode:
            _log.warning(WITHOUT_ZSTD, hint=ZSTD_REMEDY)
        self._driver = driver
        self.records = records
        self._running = running
        self._downlink = downlink
        self.dictionaries: RecentRanges[Dictionary] = RecentRanges()
        self.compressors: RecentRanges[WideCompressor] = RecentRanges()
        self.idle_packers: list[Packer] = []
        self.given: dict[int, Base] = {}
        """Bases outside the store, by key. A publisher adds its earlier version."""
        self.has_packed = asyncio.Event()
        """Set when this node has made its first record."""
        self.by_swarm: dict[int, Pack] = {}
        self._taken: dict[PeerLink, BoundedMap[int, Unpacks]] = {}
        self._sweep: asyncio.TimerHandle | None = None

    def close(self) -> None:
        """Stop the timer."""
        if self._sweep is not None:
            self._sweep.cancel()

    def of(self, manifest: Manifest) -> Pack:
        """The pack of an artifact, which counts as used now."""
        key, now = swarm_key_of(manifest.id), self._driver.now()
        pack = self.by_swarm.get(key)
        if pack is None:
            pack = self.by_swarm[key] = Pack(manifest, now, bytearray(manifest.chunk_count))
        pack.used_s = now
        if self._sweep is None:
            self._sweep = asyncio.get_running_loop().call_later(SWEEP_EVERY_S, self._free_unused)
        return pack

    # --- what this node takes --------------------------------------------------------------------

    def offer(self, manifest: Manifest, bases: Iterable[Base]) -> None:
        """Take the chunks of a download as records, and patches against these bases, the best
        first. They go before those that were offered earlier."""
        if self.mode == "never":
            return
        pack = self.of(manifest)
        found = {base.key: base for base in (*bases, *pack.bases.values())}
        pack.bases = dict(list(found.items())[:BASES_MAX])
        self._tell(pack, list(pack.told))

    def refuse(self, swarm: int, index: int, *, is_patch: bool) -> bool:
        """A record did not give its chunk, so ask for it in a simpler form. Returns False if the
        sender is to blame. It never is for a patch: the cause may be this machine's base."""
        pack = self.by_swarm.get(swarm)
        if pack is None or (is_patch and not pack.takes_patches):
            return True
        if index in pack.refused or (len(pack.refused) == REFUSED_MAX and not is_patch):
            return is_patch
        if len(pack.refused) == REFUSED_MAX:
            pack.takes_patches, pack.refused = False, set()
        else:
            pack.refused.add(index)
        self._tell(pack, list(pack.told))
        return True

    def before_join(self, link: PeerLink, manifest: Manifest) -> None:
        """This node is about to tell a peer that it takes part in the swarm of an artifact."""
        if manifest.id in self._running and self.mode != "never":
            pack = self.of(manifest)
            pack.told.add(link)
            self._tell(pack, [link])

    def _tell(self, pack: Pack, links: Iterable[PeerLink]) -> None:
        swarm = swarm_key_of(pack.manifest.id)
        rate = rate_to_tell(self.mode, self._downlink.rate_bytes_per_s)
        bases = pack.bases.values() if pack.takes_patches else ()
        offered = tuple(OfferedBase(base.key, base.manifest.id) for base in bases)
        message = Unpacks(swarm, offered, frozenset(pack.refused), rate)
        for link in links:
            link.send(message)

    # --- what peers take -------------------------------------------------------------------------

    def on_message(self, link: PeerLink, message: Unpacks) -> None:
        """A peer says which records it takes."""
        if link not in self._taken:
            self._taken[link] = BoundedMap(SWARMS_PER_LINK_MAX)
        self._taken[link][message.swarm] = message

    def link_lost(self, link: PeerLink) -> None:
        """Forget what a peer took, and what it was told."""
        self._taken.pop(link, None)
        for pack in self.by_swarm.values():
            pack.told.discard(link)

    def taken_by(self, link: PeerLink, swarm: int) -> Unpacks | None:
        """Which records of a swarm a peer takes; None if it takes none."""
        taken = self._taken.get(link)
        return taken.get(swarm) if taken is not None else None

    def most_common_first(self, swarm: int, bases: Iterable[OfferedBase]) -> list[OfferedBase]:
        """Order bases by the number of peers that can use a patch against each."""
        taken = (by_swarm[swarm] for by_swarm in self._taken.values() if swarm in by_swarm)
        counts = Counter(base.key for message in taken for base in message.bases)
        return sorted(bases, key=lambda base: -counts[base.key])

    def lacks_base(self, artifact: ArtifactId) -> bool:
        """Whether this node has made records of an artifact, but had no base in common with their
        receivers."""
        pack = self.by_swarm.get(swarm_key_of(artifact))
        return self.has_packed.is_set() and pack is not None and not any(pack.earlier.values())

    # --- freeing ---------------------------------------------------------------------------------

    def _free_unused(self) -> None:
        now = self._driver.now()
        for key, pack in list(self.by_swarm.items()):
            if pack.manifest.id in self._running or now - pack.used_s < SWEEP_EVERY_S:
                continue
            pack.bases, pack.refused, pack.takes_patches = {}, set(), True
            pack.earlier.clear()
            pack.keys.clear()
            if now - pack.used_s >= KEPT_S or not any(pack.forms):
                del self.by_swarm[key]
        self.records.clear(KEPT_S)
        self.dictionaries.clear()
        self.compressors.clear()
        self.idle_packers.clear()
        self._sweep = None
        if self.by_swarm or not self.records.is_empty:
            self._sweep = asyncio.get_running_loop().call_later(SWEEP_EVERY_S, self._free_unused)
