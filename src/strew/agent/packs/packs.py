"""What this node knows about the packed chunks of each artifact, and what its peers take."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec import Struct, field

from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.agent.fallbacks import NO_SENDER, Fallbacks
from strew.api.formats.values import Fallback
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.links.peer import PeerLink
from strew.net.sockets.limits import ByteRate
from strew.packing.bases import Base, RecentRanges
from strew.packing.compression import HAS_ZSTD, WITHOUT_ZSTD, ZSTD_REMEDY
from strew.packing.packer import Earlier, Packer, WideCompressor
from strew.packing.records import Dictionary
from strew.protocol.messages import swarm_key_of
from strew.protocol.packing import (
    BASES_MAX,
    REFUSED_MAX,
    BasesKnown,
    OfferedBase,
    PackMode,
    Patching,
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

PATCHED_SHARE_MIN = 0.97
"""A node can pass an artifact on as patches if this share of what it has received was packed
against its base. It cannot make the others, because the new version usually replaces that base."""

CHANGED_BASE = Fallback(
    "patches",
    "the update comes without patches, as this machine's earlier version is changed or damaged",
    "do not edit installed files",
)


class RecordKey(NamedTuple):
    """The key of a kept record. `base` is 0 unless it is a patch."""

    swarm: int
    chunk: int
    base: int


class Pack(Struct, eq=False):
    """The packing of one artifact on this node."""

    manifest: Manifest
    used_s: float
    forms: bytearray
    """For each chunk, the bits of strew.protocol.packing.Form with which it arrived or was
    packed."""
    came_packed: set[int] = field(default_factory=set)
    """The chunks that arrived as records. They are passed on like that, whatever the link's
    rate."""
    no_patch: set[tuple[int, int]] = field(default_factory=set)
    """The chunks for which a patch is of no use, each with the key of the base that was tried."""
    first_patches: dict[int, int] = field(default_factory=dict)
    """By key of the base, the first chunk that arrived as a patch. Its record is deleted first."""
    patched_bytes: int = 0
    """The content that has arrived from senders that had a base in common with this node."""
    unpatched_bytes: int = 0
    """The content that senders have packed without a common base."""
    guessed_bytes: int = 0
    """The content that was patched for links whose rate was not known."""
    is_update: bool = False
    """See `BasesKnown`."""
    bases: dict[int, Base] = field(default_factory=dict)
    """The bases that its download offers, by key."""
    stored_keys: set[int] = field(default_factory=set)
    """The keys of the `bases` that were found in the store."""
    refused: set[int] = field(default_factory=set)
    """The chunks whose records did not fit."""
    takes_patches: bool = True
    has_changed_base: bool = False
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
        fallbacks: Fallbacks,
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
        self._answers: dict[PeerLink, BoundedMap[int, int]] = {}
        """The `Patching` that peers in other sites were told last, by swarm."""
        self.fallbacks = fallbacks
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
        if pack.bases:  # a gateway without a base is to wait for this node's Join
            swarm = swarm_key_of(manifest.id)
            pack.told.update(link for link, taken in self._taken.items() if swarm in taken)
        self._tell(pack, list(pack.told))

    def offer_stored(self, manifest: Manifest, bases: list[Base], *, is_update: bool) -> None:
        """Offer the bases that the store has now, in place of those that it had for an earlier
        download of this artifact. That download may have replaced them."""
        if self.mode != "never":
            pack = self.of(manifest)
            pack.bases = {key: b for key, b in pack.bases.items() if key not in pack.stored_keys}
            pack.stored_keys, pack.is_update = {base.key for base in bases}, is_update
            self.offer(manifest, bases)
            for fallback in (NO_SENDER, CHANGED_BASE):  # left from the last update
                self.fallbacks.end(fallback, manifest.name)

    def refuse(self, swarm: int, index: int, *, is_patch: bool) -> bool:
        """Ask for a chunk in a simpler form, because its record did not give it. Returns False if
        the sender is to blame. It never is for a patch: the cause may be this machine's base."""
        pack = self.by_swarm.get(swarm)
        if pack is None or (is_patch and not pack.takes_patches):
            return True
        if index in pack.refused or (len(pack.refused) == REFUSED_MAX and not is_patch):
            return is_patch
        if len(pack.refused) == REFUSED_MAX:
            pack.takes_patches, pack.refused = False, set()
            self.fallbacks.begin(CHANGED_BASE, pack.manifest.name)
        else:
            pack.refused.add(index)
        self._tell(pack, list(pack.told))
        return True

    def on_changed_base(self, manifest: Manifest) -> None:
        """Note that too much of a download's base was changed to offer it. That is worth a warning
        only if packed chunks come from another site."""
        self.of(manifest).has_changed_base = True

    def lacks_sender(self, swarm: int) -> bool:
        """Whether no peer has said that it could send this node patches. An origin expects none, as
        a publisher need not have the earlier version."""
        part = self._driver.participation(swarm)
        answers = {taken[swarm].patching for taken in self._taken.values() if swarm in taken}
        has_sender = bool(answers - {Patching.UNKNOWN, Patching.NO_BASE})
        return part is not None and not (part.origin or has_sender)

    def before_join(self, link: PeerLink, manifest: Manifest) -> None:
        """Tell a peer which records this node takes and gives, before this node sends it the
        `Join`."""
        self.answer(link, swarm_key_of(manifest.id))
        if manifest.id in self._running and self.mode != "never":
            pack = self.of(manifest)
            pack.told.add(link)
            self._tell(pack, [link])

    def _tell(self, pack: Pack, links: Iterable[PeerLink]) -> None:
        swarm = swarm_key_of(pack.manifest.id)
        for link in links:
            link.send(self._message(link, swarm))
            self._tell_swarm(link, swarm)

    def _message(self, link: PeerLink, swarm: int) -> Unpacks:
        rate = rate_to_tell(self.mode, self._downlink.rate_bytes_per_s)
        pack, patching = self.by_swarm.get(swarm), self.answer_to(link, swarm)
        if pack is None:
            return Unpacks(swarm, rate=rate, patching=patching)
        bases = pack.bases.values() if pack.takes_patches else ()
        offered = tuple(OfferedBase(base.key, base.manifest.id) for base in bases)
        return Unpacks(swarm, offered, frozenset(pack.refused), rate, patching)

    def _tell_swarm(self, link: PeerLink, swarm: int) -> None:
        pack, taken = self.by_swarm.get(swarm), self.taken_by(link, swarm) or Unpacks(swarm)
        if pack is not None and pack.manifest.id in self._running:
            own = bool(pack.bases) and pack.takes_patches, pack.is_update
            theirs = bool(taken.bases), taken.patching
            self._driver.tell(BasesKnown(swarm, link.peer, link.is_far, *own, *theirs))

    # --- what this node can send -----------------------------------------------------------------

    def answer(self, link: PeerLink, swarm: int, *, pays: bool | None = None) -> None:
        """Tell a peer in another site whether it gets patches here, if that has changed. `pays`
        says whether its link is worth packing for; None leaves that as it was."""
        taken = self.taken_by(link, swarm) if link.is_far and self.mode != "never" else None
        if taken is None or not taken.bases or self._driver.participation(swarm) is None:
            return
        before = self.answer_to(link, swarm)
        pays = before != Patching.NEEDLESS if pays is None else pays
        if any(self._can_patch(swarm, base) for base in taken.bases):
            patching = Patching.READY if pays else Patching.NEEDLESS
        elif self._downloads_with(swarm, taken.bases):
            patching = Patching.STREAMS if pays else Patching.NEEDLESS
        else:
            patching = Patching.NO_BASE
        if patching != before:
            self._answers.setdefault(link, BoundedMap(SWARMS_PER_LINK_MAX))[swarm] = patching
            link.send(self._message(link, swarm))

    def answer_to(self, link: PeerLink, swarm: int) -> int:
        """The `Patching` that a peer was told last."""
        answers = self._answers.get(link)
        return answers.get(swarm, Patching.UNKNOWN) if answers else Patching.UNKNOWN

    def _can_patch(self, swarm: int, base: OfferedBase) -> bool:
        """Whether this node keeps the patches against a base, or has that base and will keep it.
        Every complete artifact has a swarm, so this need not wait for the store."""
        pack, part = self.by_swarm.get(swarm), self._driver.participation(swarm)
        assert part is not None
        if pack is not None:
            received_bytes = max(1, part.swarm.traffic()["received_bytes"])
            is_patched = pack.patched_bytes >= PATCHED_SHARE_MIN * received_bytes
            if is_patched and self._keeps_patches(pack, swarm, base.key):
                return True
            if not pack.earlier.get(base.key, True):
                return False
        if part.artifact in self._running and not part.origin:
            return False
        return base.key in self.given or self._has_all(base.artifact)

    def _downloads_with(self, swarm: int, bases: Iterable[OfferedBase]) -> bool:
        pack = self.by_swarm.get(swarm)
        if pack is None or pack.manifest.id not in self._running or not pack.takes_patches:
            return False
        return any(base.key in pack.bases and pack.earlier.get(base.key, True) for base in bases)

    def _keeps_patches(self, pack: Pack, swarm: int, key: int) -> bool:
        if key in pack.first_patches:
            return self.records.find(RecordKey(swarm, pack.first_patches[key], key)) is not None
        return not pack.first_patches and key in pack.bases  # no patch was of use so far

    def _has_all(self, text: str) -> bool:
        try:
            part = self._driver.participation(swarm_key_of(parse_artifact_id(text)))
        except StrewError:
            return False
        return part is not None and part.swarm.have.complete

    # --- what peers take -------------------------------------------------------------------------

    def on_message(self, link: PeerLink, message: Unpacks) -> None:
        """Note which records a peer takes, and answer it."""
        if link not in self._taken:
            self._taken[link] = BoundedMap(SWARMS_PER_LINK_MAX)
        self._taken[link][message.swarm] = message
        self.answer(link, message.swarm)
        pack = self.by_swarm.get(message.swarm)
        if pack and pack.bases and link not in pack.told and pack.manifest.id in self._running:
            pack.told.add(link)  # see `offer`
            link.send(self._message(link, message.swarm))
        self._tell_swarm(link, message.swarm)

    def link_lost(self, link: PeerLink) -> None:
        """Forget what a peer took, and what it was told."""
        self._answers.pop(link, None)
        for swarm in self._taken.pop(link, None) or ():
            self._tell_swarm(link, swarm)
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
            pack.guessed_bytes = pack.unpatched_bytes = 0
            if now - pack.used_s >= KEPT_S or not any(pack.forms):
                del self.by_swarm[key]
        self.records.clear(KEPT_S)
        self.dictionaries.clear()
        self.compressors.clear()
        self.idle_packers.clear()
        self._sweep = None
        if self.by_swarm or not self.records.is_empty:
            self._sweep = asyncio.get_running_loop().call_later(SWEEP_EVERY_S, self._free_unused)
