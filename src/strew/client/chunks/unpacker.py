"""Says which records a reader takes (strew.packing), and turns them into chunks."""

from collections.abc import Callable

from strew.api.formats.values import Unpacking
from strew.content.manifest import Manifest
from strew.errors import IntegrityError
from strew.packing.bases import Base, RecentRanges
from strew.packing.compression import HAS_ZSTD
from strew.packing.records import BaseRange, Dictionary, decode
from strew.protocol.packing import REFUSED_MAX, PackMode, rate_to_tell

RECORDS_MAX = 2
"""A chunk whose patch does not fit is asked for compressed, and after that as it is."""


class Unpacker:
    """Unpacks the chunks of one artifact. `mode` is the setting of this machine."""

    def __init__(self, manifest: Manifest, mode: PackMode) -> None:
        self._manifest = manifest
        self._mode: PackMode = mode if HAS_ZSTD else "never"
        self._base: Base | None = None
        self._fits: Callable[[int], bool] = lambda _index: False
        self._dictionaries: RecentRanges[Dictionary] = RecentRanges()
        self._refused_count = 0
        self.has_patched = False
        """Whether any record was a patch."""

    def offer(self, base: Base, fits: Callable[[int], bool]) -> None:
        """Take patches against a version, for the chunks that it `fits`."""
        self._base, self._fits = base, fits

    @property
    def has_base(self) -> bool:
        return self._base is not None

    @property
    def takes_patches(self) -> bool:
        """Whether this reader has a base that has not failed too often."""
        return self.has_base and self._mode != "never" and self._refused_count < REFUSED_MAX

    def terms(self, index: int, rate: float | None, refusals: int) -> Unpacking | None:
        """What to tell a machine whose link has this rate, after `refusals` of its records of a
        chunk did not fit; None if no record is taken."""
        if self._mode == "never" or refusals >= RECORDS_MAX:
            return None
        told = rate_to_tell(self._mode, rate)
        has_failed = refusals or self._refused_count >= REFUSED_MAX
        if self._base is None or has_failed or not self._fits(index):
            return Unpacking(told)
        return Unpacking(told, self._base.manifest.id)

    def refuse(self) -> None:
        """Count a record that did not give its chunk. The base may be damaged, although its mark
        fits."""
        self._refused_count += 1

    def chunk_of(self, index: int, record: bytes) -> bytes:
        """The chunk that a record stands for, not verified. Any thread may call this. Raises
        IntegrityError."""
        return bytes(decode(record, self._manifest.length(index), self._read_base))

    def _read_base(self, source: BaseRange) -> Dictionary:
        if self._base is None:
            raise IntegrityError("its base was not offered")
        self.has_patched = True
        return self._base.dictionary(source, self._dictionaries)
