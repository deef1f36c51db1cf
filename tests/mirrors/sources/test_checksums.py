"""Which headers of a store are a checksum of the whole object, and how it is compared."""

from __future__ import annotations

import base64
import hashlib

import pytest
from multidict import CIMultiDict, CIMultiDictProxy

from strew.errors import IntegrityError
from strew.mirrors.sources.reading.checksums import Checksum, Stated, checksum_in
from strew.mirrors.sources.reading.description import Expected
from strew.mirrors.sources.reading.verifier import Verifier

CONTENT = b"123456789"
DIGESTS = {"crc32": "cbf43926", "crc32c": "e3069283", "crc64nvme": "ae8b14860a799888"}
"""The check values that define these CRCs are those of CONTENT."""
DIGESTS |= {name: hashlib.new(name, CONTENT).hexdigest() for name in ("md5", "sha1", "sha256")}
IN_BASE64 = {name: base64.b64encode(bytes.fromhex(text)).decode() for name, text in DIGESTS.items()}

AT_AWS = {"Server": "AmazonS3", "ETag": f'"{DIGESTS["md5"]}"'}
RANGE = {"Content-Range": "bytes 0-1/9"}
IN_PARTS = {"ETag": f'"{DIGESTS["md5"]}-2"'}
OF_GOOGLE = {"x-goog-hash": f"md5={IN_BASE64['md5']}, crc32c={IN_BASE64['crc32c']}"}
PACKED = {"x-goog-stored-content-encoding": "gzip"}
OF_S3 = {"x-amz-checksum-crc32": IN_BASE64["crc32"]}


@pytest.mark.parametrize(
    ("address", "headers", "algorithm"),
    [
        *(("s3://b", {f"x-amz-checksum-{name}": text}, name) for name, text in IN_BASE64.items()),
        ("s3://b", AT_AWS | OF_S3, "crc32"),
        ("s3://b", OF_S3 | RANGE, ""),
        ("s3://b", OF_S3 | {"x-amz-checksum-type": "COMPOSITE"}, ""),
        ("s3://b", {"x-amz-checksum-crc32": f"{IN_BASE64['crc32']}-3"}, ""),
        ("s3://b", {"x-amz-checksum-crc32": IN_BASE64["md5"]}, ""),
        ("s3://b", {"x-amz-checksum-crc32": "é"}, ""),
        ("s3://b", AT_AWS, ""),
        ("s3://b", AT_AWS | {"Server": "MinIO"}, ""),
        ("s3://b", IN_PARTS | OF_S3, ""),
        ("s3://b", IN_PARTS | OF_S3 | {"x-amz-checksum-type": "FULL_OBJECT"}, "crc32"),
        ("s3://b", IN_PARTS | {"x-amz-checksum-crc64nvme": IN_BASE64["crc64nvme"]}, "crc64nvme"),
        ("gs://b", OF_GOOGLE | RANGE, "crc32c"),
        ("s3://b", OF_GOOGLE, "crc32c"),
        ("gs://b", OF_GOOGLE | PACKED | {"Content-Encoding": "gzip"}, "crc32c"),
        ("gs://b", OF_GOOGLE | PACKED, ""),
        ("az://b", {"Content-MD5": IN_BASE64["md5"]}, "md5"),
        ("az://b", {"Content-MD5": IN_BASE64["md5"]} | RANGE, ""),
        ("az://b", {"x-ms-blob-content-md5": IN_BASE64["md5"]} | RANGE, "md5"),
        ("az://b", {"ETag": AT_AWS["ETag"]}, ""),
    ],
)
def test_only_a_checksum_of_the_whole_content_counts(
    address: str, headers: dict[str, str], algorithm: str
) -> None:
    found = checksum_in(CIMultiDictProxy(CIMultiDict(headers)), address.partition(":")[0])
    assert found == (Checksum(algorithm, DIGESTS[algorithm]) if algorithm else None)


@pytest.mark.parametrize("algorithm", DIGESTS)
def test_a_checksum_that_comes_with_the_first_answer_is_compared(algorithm: str) -> None:
    stated = Stated(), Stated()
    verifier = Verifier(
        (name, Expected(9, stated=one)) for name, one in zip("ab", stated, strict=True)
    )
    stated[0].checksum = stated[1].checksum = Checksum(algorithm, DIGESTS[algorithm])
    for piece in (CONTENT[:4], b"", CONTENT[4:] + CONTENT[:8]):
        verifier.update(piece)
    with pytest.raises(IntegrityError, match=f"'b' is {algorithm}:"):
        verifier.update(b"0")


def test_a_checksum_that_comes_too_late_is_an_error() -> None:
    verifier = Verifier([("a", Expected(9, stated=(stated := Stated())))])
    verifier.update(CONTENT[:4])
    stated.checksum = Checksum("md5", DIGESTS["md5"])
    with pytest.raises(IntegrityError, match="'a' came too late to be compared"):
        verifier.update(CONTENT[4:])
