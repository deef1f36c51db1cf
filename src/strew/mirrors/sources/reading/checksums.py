"""The checksums that object stores define for the whole content of an object."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from multidict import CIMultiDictProxy

_DIGEST_BYTES = {
    "crc64nvme": 8,
    "crc32c": 4,
    "crc32": 4,
    "sha1": 20,
    "md5": 16,
    "sha256": 32,
    "sha512": 64,
}
"""The algorithms, the cheapest first."""

_CRC_MODELS = {"crc64nvme": "CRC64-NVME", "crc32c": "CRC32-ISCSI", "crc32": "CRC32-ISO-HDLC"}


class Hasher(Protocol):
    def update(self, data: memoryview, /) -> None: ...

    def hexdigest(self) -> str: ...


class Checksum(NamedTuple):
    """A digest in hexadecimal digits."""

    algorithm: str
    digest: str

    def hasher(self) -> Hasher:
        if self.algorithm.startswith("crc"):
            return _Crc(self.algorithm)
        return hashlib.new(self.algorithm, usedforsecurity=False)


@dataclass(slots=True, eq=False)
class Stated:
    """What a store says of an object in its first answer, and not in its lists."""

    checksum: Checksum | None = None


class _Crc:
    def __init__(self, algorithm: str) -> None:
        from anycrc import Model

        self._model = Model(_CRC_MODELS[algorithm])
        self._length_bytes, self._value = _DIGEST_BYTES[algorithm], 0

    def update(self, data: memoryview) -> None:
        self._value = self._model.calc(data, self._value)

    def hexdigest(self) -> str:
        return self._value.to_bytes(self._length_bytes).hex()


def checksum_in(headers: CIMultiDictProxy[str], scheme: str) -> Checksum | None:
    """The cheapest checksum in an answer about an object; None if it has none of the whole. An
    ETag is never one: it may look like an MD5 and be random."""
    named = dict(_named_in(headers, scheme))
    for algorithm, length_bytes in _DIGEST_BYTES.items():
        with suppress(ValueError):  # that of parts ends with their number, as in "-3"
            digest = base64.b64decode(named.get(algorithm, ""), validate=True)
            if len(digest) == length_bytes:
                return Checksum(algorithm, digest.hex())
    return None


def _named_in(headers: CIMultiDictProxy[str], scheme: str) -> Iterator[tuple[str, str]]:
    """Algorithms with their digests in base64. Some headers are about the range that was sent."""
    is_whole = "Content-Range" not in headers
    stored = headers.get("x-goog-stored-content-encoding", "identity")
    if stored == headers.get("Content-Encoding", "identity"):  # or Google has unpacked it
        for pair in ",".join(headers.getall("x-goog-hash", ())).split(","):
            yield pair.strip().partition("=")[::2]
    if scheme == "az":
        of_body = headers.get("Content-MD5", "") if is_whole else ""
        yield "md5", headers.get("x-ms-blob-content-md5", of_body)
    elif is_whole:
        # Some stores omit the number of parts in a checksum, but not in the ETag.
        has_parts = headers.get("ETag", "").strip('"').partition("-")[2].isdecimal()
        kind = headers.get("x-amz-checksum-type", "COMPOSITE" if has_parts else "FULL_OBJECT")
        for algorithm in _DIGEST_BYTES if kind == "FULL_OBJECT" else ("crc64nvme",):
            if text := headers.get(f"x-amz-checksum-{algorithm}"):
                yield algorithm, text
