"""The checksums that object stores define for the whole content of an object."""

from __future__ import annotations

import base64
import hashlib
import re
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

_MD5_ETAGS = {("AmazonS3", ""), ("AmazonS3", "AES256"), ("MinIO", "")}
"""The servers and kinds of encryption for which the ETag of a single upload is its MD5."""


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
    warning: str = ""


class _Crc:
    def __init__(self, algorithm: str) -> None:
        from anycrc import Model

        self._model = Model(_CRC_MODELS[algorithm])
        self._length_bytes, self._value = _DIGEST_BYTES[algorithm], 0

    def update(self, data: memoryview) -> None:
        self._value = self._model.calc(data, self._value)

    def hexdigest(self) -> str:
        return self._value.to_bytes(self._length_bytes).hex()


def checksum_in(headers: CIMultiDictProxy[str], scheme: str, bucket: str) -> Checksum | None:
    """The cheapest checksum in an answer about an object; None if it has none of the whole."""
    named = dict(_named_in(headers, scheme))
    for algorithm, length_bytes in _DIGEST_BYTES.items():
        with suppress(ValueError):  # that of parts ends with their number, as in "-3"
            digest = base64.b64decode(named.get(algorithm, ""), validate=True)
            if len(digest) == length_bytes:
                return Checksum(algorithm, digest.hex())
    etag = headers.get("ETag", "").strip('"')
    encryption = headers.get("x-amz-server-side-encryption", "")
    is_md5 = (headers.get("Server", ""), encryption) in _MD5_ETAGS and re.fullmatch(
        "[0-9a-f]{32}", etag
    )
    is_special = bucket.endswith(("-s3", "-s3alias"))  # such as a directory bucket
    return Checksum("md5", etag) if is_md5 and not is_special else None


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
    elif is_whole and headers.get("x-amz-checksum-type") != "COMPOSITE":
        for algorithm in _DIGEST_BYTES:
            if text := headers.get(f"x-amz-checksum-{algorithm}"):
                yield algorithm, text
