"""Real stores are read through a relay, which can change or break each of their answers."""

from __future__ import annotations

import base64
import gzip
import hashlib
import os
import random
import re
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, aclosing, nullcontext
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from multidict import CIMultiDict
from yarl import URL

from strew.content.digest import ArtifactId
from strew.content.selection import EVERYTHING, Selection
from strew.errors import (
    DeniedError,
    InputChangedError,
    IntegrityError,
    NotFoundError,
    StrewError,
    UsageError,
)
from strew.limits.backoff import Backoff
from strew.mirrors.sources.buckets import buckets, object_stores
from strew.mirrors.sources.buckets.buckets import Buckets
from strew.mirrors.sources.http.upstream import Allowed
from strew.mirrors.sources.reading import retries
from strew.mirrors.sources.reading.checksums import Checksum
from strew.mirrors.sources.reading.kept import SAMPLED_ONE_IN
from strew.mirrors.sources.reading.remote import Remote
from tests.agent import gossiping_fleet
from tests.mirrors.sources.buckets import KEYS, az, endpoint, gs, put_at
from tests.mirrors.sources.clouds import own_environment
from tests.mirrors.sources.readings import node_in

pytestmark = pytest.mark.system

__all__ = ["az", "endpoint", "gs", "own_environment"]

LARGE = random.Random(1).randbytes(400_000)
FILES = {"a b+%41é": b"odd", "empty": b"", "sub/c": b"c" * 2000, "w.bin": LARGE}

Real = tuple[Any, dict[str, str]]

Tree = dict[str, bytes | str | None]
"""The bytes of a file or the target of a link by its path; None for a folder without files."""


@dataclass
class Answer:
    status: int
    headers: CIMultiDict[str] = field(default_factory=CIMultiDict)
    body: bytes = b""
    is_cut: bool = False


Change = Callable[[web.BaseRequest, Answer], Answer]


def refusal(status: int, code: str) -> Answer:
    return Answer(status, body=f"<Error><Code>{code}</Code><Message>Why</Message></Error>".encode())


class Relay:
    """Answers with what `change` makes of the answer of the store."""

    def __init__(self, session: aiohttp.ClientSession) -> None:
        self.store = URL()
        self.seen: list[tuple[str, str, str]] = []
        self.change: Change = lambda _, answer: answer
        self._session = session

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self.seen.append(self.name_of(request))
        url = URL(f"{self.store.origin()}{request.raw_path}", encoded=True)
        async with self._session.request(request.method, url, headers=request.headers) as real:
            answer = Answer(real.status, CIMultiDict(real.headers), await real.read())
        answer = self.change(request, answer)
        answer.headers.popall("Transfer-Encoding", None)
        response = web.StreamResponse(status=answer.status, headers=answer.headers)
        if request.method == "HEAD":
            answer.body = b""
        else:
            response.content_length = len(answer.body)
        assert request.transport is not None
        if answer.body or not answer.is_cut:
            await response.prepare(request)
            await response.write(answer.body[: len(answer.body) // (2 if answer.is_cut else 1)])
        if answer.is_cut:
            request.transport.close()
        return response

    @staticmethod
    def name_of(request: web.BaseRequest) -> tuple[str, str, str]:
        return request.method, request.raw_path, request.headers.get("Range", "")


class Bucket(NamedTuple):
    """`prefix` is this test's own. `store` writes to the bucket."""

    scheme: str
    prefix: str
    store: Any
    relay: Relay

    def put(self, files: dict[str, bytes], **more: Any) -> None:
        for path, content in files.items():
            self.store.put(f"{self.prefix}/{path}", content, **more)

    def put_with_checksums(self, files: dict[str, bytes]) -> None:
        """Azure stores the MD5 of a small upload by itself."""
        for path, content in files.items():
            if self.scheme == "az":
                self.put({path: content})
            else:
                put_with_checksum(self, path, content, "crc32")

    def address(self, below: str = "") -> str:
        return f"{self.scheme}://data/{self.prefix}{below}"

    async def read(self, below: str = "", selection: Selection = EVERYTHING) -> tuple[Tree, Remote]:
        async with aclosing(Buckets(Allowed(["127.0.0.1"]))) as reader:
            remote = await reader.remote(self.address(below), selection)
            async with aclosing(remote), aclosing(remote.read()) as pieces:
                content = b"".join([piece async for piece in pieces])
        verifier = remote.verifier()
        verifier.update(content)
        verifier.finish()
        tree: Tree = {}
        for entry in remote.entries:
            if entry.kind == "link":
                tree[entry.path] = entry.target
            elif entry.kind == "file":
                tree[entry.path], content = content[: entry.size_bytes], content[entry.size_bytes :]
            elif not any(other.path.startswith(f"{entry.path}/") for other in remote.entries):
                tree[entry.path] = None
        assert not content
        return tree, remote

    def list_also(self, keys: dict[str, int]) -> None:
        """Add keys with these sizes to the list of S3, as MinIO does not store them."""
        rows = "".join(
            f"<Contents><Key>{self.prefix}/{key}</Key><Size>{size_bytes}</Size></Contents>"
            for key, size_bytes in keys.items()
        )

        def change(_request: web.BaseRequest, answer: Answer) -> Answer:
            end = b"</ListBucketResult>"
            answer.body = answer.body.replace(end, rows.encode() + end)
            return answer

        self.relay.change = change


@pytest.fixture
def real(request: pytest.FixtureRequest, gs: Real, az: Real) -> tuple[str, Any, dict[str, str]]:
    """MinIO stands for both S3 and Google."""
    scheme = getattr(request, "param", "s3")
    return scheme, *(az if scheme == "az" else gs)


@pytest.fixture
async def bucket(
    real: tuple[str, Any, dict[str, str]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Bucket]:
    scheme, store, variables = real
    monkeypatch.setattr(retries, "BACKOFF", Backoff(first_s=0.001, max_s=0.001))
    async with aiohttp.ClientSession(auto_decompress=False) as session:
        relay = Relay(session)
        async with RawTestServer(relay.handle) as server:
            [(name, text)] = variables.items()
            relay.store = URL(re.findall("http://[^/;]+", text)[0])
            url = f"http://127.0.0.1:{server.port}"
            os.environ[name] = text.replace(str(relay.store), url)
            os.environ.update({f"AWS_{key.upper()}": value for key, value in KEYS.items()})
            os.environ["AWS_ENDPOINT_URL"] = url
            yield Bucket(scheme, tmp_path.name, store, relay)


def page_for(real: Answer) -> Answer:
    """The login page of a proxy, which happens to be as long as the real answer."""
    length = real.headers.get("Content-Length", "6")
    headers = CIMultiDict({"Content-Type": "text/html", "ETag": '"5f-6"', "Content-Length": length})
    return Answer(200, headers, b"<html>".ljust(int(length)))


each_store = pytest.mark.parametrize("real", ["s3", "gs", "az"], indirect=True)

FAULTS: dict[str, tuple[Callable[[Answer], Answer], str]] = {
    "refused": (lambda _: refusal(403, "AccessDenied"), "answered 403"),
    "expired": (lambda _: refusal(400, "ExpiredToken"), "answered 400"),
    "busy": (lambda _: refusal(503, "SlowDown"), "answered 503"),
    "failed": (lambda _: Answer(500, body=b"<html>"), "answered 500"),
    "page": (page_for, "is not valid"),
    "cut": (lambda real: replace(real, is_cut=True), "broke off|ServerDisconnected"),
}
"""What becomes of an answer, and how a message names that."""


@dataclass
class Fault:
    """Breaks the answer to one request. If it `lasts`, all later ones for that URL break too."""

    request: tuple[str, str, str]
    broken: Callable[[Answer], Answer]
    lasts: bool
    has_begun: bool = False

    def change(self, request: web.BaseRequest, answer: Answer) -> Answer:
        name = Relay.name_of(request)
        if self.has_begun:
            return self.broken(answer) if self.lasts and name[:2] == self.request[:2] else answer
        self.has_begun = name == self.request
        return self.broken(answer) if self.has_begun else answer


@pytest.mark.slow
@each_store
async def test_each_request_fails_in_turn(bucket: Bucket, monkeypatch: pytest.MonkeyPatch) -> None:
    """The folder has an empty object of its own name, and its list has several pages."""
    monkeypatch.setattr(object_stores, "PAGE_KEYS", 2)
    monkeypatch.setattr(buckets, "access_to", cache(buckets.access_to))  # botocore starts slowly
    bucket.put(FILES)
    relay, failures = bucket.relay, 0

    def with_marker(
        request: web.BaseRequest, answer: Answer, then: Change = lambda _, answer: answer
    ) -> Answer:
        if request.method == "HEAD":
            answer = Answer(200, CIMultiDict({"Content-Length": "0", "ETag": '"0"'}))
        return then(request, answer)

    relay.change = with_marker
    assert (await bucket.read())[0] == FILES
    requests = list(relay.seen)
    assert len(requests) >= 7
    for (name, (broken, cause)), failing, lasts in product(FAULTS.items(), requests, (False, True)):
        fault = Fault(failing, broken, lasts)
        relay.change = partial(with_marker, then=fault.change)
        try:
            assert (await bucket.read())[0] == FILES, (name, failing)
        except StrewError as error:
            failures += 1
            assert re.search(cause, error.message), (name, failing, error)
            assert bucket.address() in error.message and "127.0.0.1" in error.message
            assert lasts or name in ("refused", "expired"), (name, failing, error)
        assert fault.has_begun
    assert failures >= len(FAULTS) * (len(requests) - 1)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"<html><body>Please log in</body></html>",
        b"<Error><Code>InternalError</Code></Error>",
        b"<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
        b"<ListBucketResult><NextContinuationToken>1</NextContinuationToken></ListBucketResult>",
        b"<ListBucketResult><Contents><Key>other</Key><Size>1</Size></Contents></ListBucketResult>",
    ],
)
async def test_what_is_no_whole_list_does_not_make_a_marker_a_file(
    bucket: Bucket, body: bytes
) -> None:
    bucket.put({"m": b""})
    assert (await bucket.read("/m"))[0] == {"m": b""}
    bucket.relay.change = lambda request, answer: (
        Answer(200, body=body) if request.query else answer
    )
    with pytest.raises(StrewError, match=r"cannot list.*not valid|does not end"):
        await bucket.read("/m")


@each_store
async def test_marks_are_those_under_which_released_versions_have_stored_files(
    bucket: Bucket,
) -> None:
    """They were made of what obstore gives."""

    def digest(objects: list[Any]) -> str:
        marks = ((o["path"], o["size"], o["e_tag"], str(o["last_modified"])) for o in objects)
        return hashlib.sha256("".join(map(repr, marks)).encode()).hexdigest()

    bucket.put(FILES)
    listed = bucket.store.list(bucket.prefix).collect()
    assert (await bucket.read("/"))[1].mark.endswith(digest(listed))
    single = bucket.store.head(f"{bucket.prefix}/w.bin")
    assert (await bucket.read("/w.bin"))[1].mark.endswith(digest([single]))


async def test_headers_that_strew_does_not_need_may_be_anything(bucket: Bucket) -> None:
    bucket.put({"a": b"1"}, attributes={"Content-Disposition": 'attachment; filename="Ü.txt"'})
    assert (await bucket.read())[0] == (await bucket.read("/a"))[0] == {"a": b"1"}


async def test_a_key_that_ends_with_a_slash_is_a_folder_whatever_its_size(bucket: Bucket) -> None:
    bucket.put({"sub/a": b"1"})
    bucket.list_also({"": 0, "sub/": 5, "alone/": 5})
    tree, remote = await bucket.read("/")
    assert tree == {"sub/a": b"1", "alone": None}
    assert "alone/' (and 1 more) stands for a folder" in remote.warnings[0]


@pytest.mark.parametrize("real", ["az"], indirect=True)
async def test_a_folder_of_data_lake_is_never_a_file(bucket: Bucket) -> None:
    bucket.put({"full": b"", "void": b""}, attributes={"hdi_isfolder": "true"})
    bucket.put({"full/a": b"1"})
    assert (await bucket.read())[0] == {"full/a": b"1", "void": None}
    assert (await bucket.read("/full"))[0] == {"a": b"1"}
    with pytest.raises(NotFoundError, match="nothing is at"):
        await bucket.read("/void")


@pytest.mark.parametrize(
    ("key", "pattern"), [("logs//a", "logs/"), ("logs/../a", "logs"), ("a/b", "a/"), ("b%0A", "b*")]
)
async def test_a_bad_key_counts_only_if_it_is_selected(
    bucket: Bucket, key: str, pattern: str
) -> None:
    bucket.put({"a": b"1"})
    bucket.list_also({key: 1})
    with pytest.raises(UsageError, match="cannot send") as refused:
        await bucket.read()
    assert "--exclude" in refused.value.hint
    tree, remote = await bucket.read("", Selection.of(None, pattern))
    assert tree == {"a": b"1"} and not remote.warnings


async def test_a_selection_has_a_mark_and_warnings_of_its_own(bucket: Bucket) -> None:
    bucket.put({"a": b"1", "b": b"2"})
    bucket.list_also({"logs//a": 1})
    (first, one), (second, two) = [
        await bucket.read("", Selection.of((pattern, "typo"), "logs")) for pattern in "ab"
    ]
    assert (first, second) == ({"a": b"1"}, {"b": b"2"}) and one.mark != two.mark
    assert [warning[:24] for warning in one.warnings] == ["--include 'typo' matches"]
    with pytest.raises(NotFoundError, match="is selected"):
        await bucket.read("", Selection.of("typo", None))


@pytest.mark.parametrize("below", ["/../other", "/./a", "/.."])
async def test_an_address_cannot_lead_out_of_its_bucket(bucket: Bucket, below: str) -> None:
    with pytest.raises(UsageError, match="a key must be"):
        await bucket.read(below)
    assert not bucket.relay.seen


async def test_credentials_for_one_folder_need_no_slash(bucket: Bucket) -> None:
    def change(request: web.BaseRequest, answer: Answer) -> Answer:
        is_inside = f"{bucket.prefix}/m/" in request.query.get("prefix", request.path)
        return answer if is_inside else refusal(403, "AccessDenied")

    bucket.relay.change = change
    with pytest.raises(DeniedError, match=r"cannot read .* 403"):  # not "nothing is at"
        await bucket.read("/m")
    with pytest.raises(DeniedError, match=r"cannot read .* 403; cannot list .*AccessDenied: Why"):
        await bucket.read("/other")
    bucket.put({"m/a": b"1"})
    tree, remote = await bucket.read("/m")
    assert tree == {"a": b"1"} and "answered 403; the folder" in remote.warnings[0]


@pytest.mark.parametrize("real", ["az"], indirect=True)
async def test_a_folder_does_not_replace_an_object_that_may_not_be_read(bucket: Bucket) -> None:
    bucket.put({"m": b"file", "m/a": b"1"})
    assert (await bucket.read("/m"))[0] == {"m": b"file"}
    bucket.relay.change = lambda request, answer: (
        Answer(403) if request.method == "HEAD" else answer
    )
    with pytest.raises(DeniedError, match="answered 403"):
        await bucket.read("/m")


@pytest.mark.parametrize("has_ranges", [False, True])
async def test_a_store_that_answers_a_range_with_200(bucket: Bucket, has_ranges: bool) -> None:
    def change(_request: web.BaseRequest, answer: Answer) -> Answer:
        if answer.status == 206:
            answer.status = 200
            if not has_ranges:
                del answer.headers["Content-Range"]
                answer.body = LARGE
        return answer

    bucket.put({"w": LARGE})
    bucket.relay.change = change
    assert (await bucket.read("/"))[0] == {"w": LARGE}
    assert (sum(bool(span) for *_, span in bucket.relay.seen) > 1) == has_ranges


@pytest.mark.parametrize("real", ["gs"], indirect=True)
async def test_an_object_that_google_would_unpack_arrives_as_it_is_stored(bucket: Bucket) -> None:
    packed = gzip.compress(LARGE)

    def change(request: web.BaseRequest, answer: Answer) -> Answer:
        if request.query:
            return answer
        answer.headers["x-goog-stored-content-encoding"] = "gzip"
        if "gzip" not in request.headers["Accept-Encoding"]:
            return Answer(200, body=LARGE)
        answer.headers["Content-Encoding"] = "gzip"
        if request.method == "HEAD":
            answer.headers["x-goog-stored-content-length"] = answer.headers.pop("Content-Length")
        return answer

    bucket.put({"w": packed})
    bucket.relay.change = change
    assert (await bucket.read("/"))[0] == (await bucket.read("/w"))[0] == {"w": packed}


@pytest.mark.parametrize("sign", [{"ETag": 'W/"1"'}, {"x-goog-stored-content-encoding": "gzip"}])
async def test_an_object_that_the_s3_api_would_unpack_arrives_as_it_is_stored(
    bucket: Bucket, sign: dict[str, str]
) -> None:
    packed = gzip.compress(LARGE)

    def change(request: web.BaseRequest, answer: Answer) -> Answer:
        assert "accept-encoding" not in request.headers["Authorization"]
        if not request.path.endswith("/w"):
            assert request.headers["Accept-Encoding"] == "identity"
        elif "gzip" not in request.headers["Accept-Encoding"]:
            return Answer(200, CIMultiDict(sign), LARGE)
        else:
            answer.headers["Content-Encoding"] = "gzip"
        return answer

    bucket.put({"plain": b"1", "w": packed})
    bucket.relay.change = change
    assert (await bucket.read("/"))[0] == {"plain": b"1", "w": packed}
    assert (await bucket.read("/w"))[0] == {"w": packed}


async def test_an_object_that_is_replaced_after_the_listing_is_refused(bucket: Bucket) -> None:
    def change(request: web.BaseRequest, answer: Answer) -> Answer:
        if request.query:
            bucket.put({"a": b"2"})
        return answer

    bucket.put({"a": b"1"})
    bucket.relay.change = change
    with pytest.raises(StrewError, match="changed while it was read"):
        await bucket.read("/")


@each_store
async def test_the_page_of_a_proxy_is_no_object(bucket: Bucket) -> None:
    bucket.put(FILES)
    bucket.relay.change = lambda _, real: page_for(real)
    with pytest.raises(StrewError, match="without the headers of an object store"):
        await bucket.read()


async def test_an_empty_object_becomes_a_file_with_a_warning(bucket: Bucket) -> None:
    bucket.put({"empty": b""})
    [warning] = (await bucket.read("/empty"))[1].warnings
    assert "so it becomes an empty file" in warning


@pytest.mark.slow
@each_store
async def test_the_next_push_reads_only_unfinished_and_changed_objects(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = {name: random.Random(name).randbytes(128 << 10) for name in "abcd"}
    bucket.put(files)
    busy = refusal(500, "InternalError")
    bucket.relay.change = lambda request, real: busy if request.path.endswith("/d") else real
    async with node_in(tmp_path / "data", monkeypatch) as node:
        assert "answered 500" in (await node.push(bucket.address("/"))).reason
    bucket.put(changed := {"b": b"changed"})
    bucket.relay.change, bucket.relay.seen = lambda _, real: real, []
    async with node_in(tmp_path / "data", monkeypatch) as node:
        assert await node.published(bucket.address("/")) == b"".join((files | changed).values())
    read = bytes_asked_for(bucket.relay, 128 << 10)
    assert read.keys() == set("abcd") and read["a"] == read["c"] == (128 << 10) // SAMPLED_ONE_IN


@pytest.mark.slow
@pytest.mark.guard("false success")
async def test_an_object_that_changes_during_a_push_costs_no_other_one(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(request: web.BaseRequest, real: Answer) -> Answer:
        return refusal(500, "InternalError") if request.path.endswith("/e") else real

    def change(request: web.BaseRequest, real: Answer) -> Answer:
        if request.path.endswith("/b"):
            real.headers["ETag"] = '"another"'
            real.headers["Last-Modified"] = "Thu, 01 Jan 2099 00:00:00 GMT"
        return real

    files = {name: random.Random(name).randbytes(200_000) for name in "abcde"}
    bucket.put(files)
    async with node_in(tmp_path / "data", monkeypatch) as node:
        for bucket.relay.change, reason in ((fail, "answered 500"), (change, "changed")):
            assert reason in (await node.push(bucket.address("/"))).reason
        bucket.relay.change, bucket.relay.seen = lambda _, real: real, []
        assert await node.published(bucket.address("/")) == b"".join(files.values())
    read = bytes_asked_for(bucket.relay, 200_000)
    assert read["a"] == read["c"] == 200_000 // SAMPLED_ONE_IN


# --- versions and checksums ----------------------------------------------------------------------


def damaging(name: str, offset: int) -> Change:
    """Changes one byte of an object."""

    def change(request: web.BaseRequest, answer: Answer) -> Answer:
        at = offset - (request.http_range.start or 0)
        if request.path.endswith(f"/{name}") and 0 <= at < len(answer.body):
            answer.body = answer.body[:at] + bytes([answer.body[at] ^ 1]) + answer.body[at + 1 :]
        return answer

    return change


def put_with_checksum(bucket: Bucket, path: str, content: bytes, algorithm: str) -> None:
    """Upload as the tools of AWS do. MinIO refuses a checksum that is wrong."""
    hasher = Checksum(algorithm, "").hasher()
    hasher.update(memoryview(content))
    digest = base64.b64encode(bytes.fromhex(hasher.hexdigest())).decode()
    url = f"{bucket.relay.store}/data/{bucket.prefix}/{path}"
    put_at(url, content, f"x-amz-checksum-{algorithm}: {digest}")


@each_store
@pytest.mark.guard("false success")
@pytest.mark.parametrize("content", [b"small", LARGE], ids=["whole", "ranges"])
async def test_a_damaged_object_is_refused(bucket: Bucket, content: bytes) -> None:
    def change(request: web.BaseRequest, answer: Answer) -> Answer:
        if bucket.scheme == "gs" and request.path.endswith("/w"):
            md5 = base64.b64encode(hashlib.md5(content).digest()).decode()
            answer.headers["x-goog-hash"] = f"md5={md5}"
        return damaging("w", len(content) - 1)(request, answer)

    bucket.put_with_checksums({"a": b"1", "w": content})
    bucket.relay.change = change
    for below in ("/", "/w"):
        with pytest.raises(IntegrityError, match=r"'w' is (md5|crc32):"):
            await bucket.read(below)


@pytest.mark.parametrize("algorithm", ["crc32", "crc32c", "crc64nvme", "sha1", "sha256"])
async def test_the_checksum_of_an_upload_is_compared(bucket: Bucket, algorithm: str) -> None:
    put_with_checksum(bucket, "w", LARGE, algorithm)
    assert (await bucket.read("/"))[0] == {"w": LARGE}
    bucket.relay.change = damaging("w", 300_000)
    with pytest.raises(IntegrityError, match=f"'w' is {algorithm}:"):
        await bucket.read("/")


async def test_only_an_object_in_ranges_costs_a_request_for_its_checksum(bucket: Bucket) -> None:
    bucket.put_with_checksums({"large": LARGE, "small": b"small"})
    _, remote = await bucket.read("/")
    assert [file.expected.stated.checksum.algorithm for file in remote.files] == ["crc32"] * 2
    assert [path[-5:] for method, path, _ in bucket.relay.seen if method == "HEAD"] == ["large"]


async def test_an_etag_that_looks_like_an_md5_may_be_random(bucket: Bucket) -> None:
    def change(_request: web.BaseRequest, answer: Answer) -> Answer:
        if "ETag" in answer.headers:
            answer.headers["ETag"] = f'"{"5c" * 16}"'
        md5 = hashlib.md5(LARGE).hexdigest().encode()
        return replace(answer, body=answer.body.replace(md5, b"5c" * 16))

    bucket.put({"w": LARGE})
    bucket.relay.change = change
    assert (await bucket.read("/"))[0] == (await bucket.read("/w"))[0] == {"w": LARGE}


@pytest.mark.slow
@pytest.mark.guard("false success")
async def test_an_object_without_an_etag_is_read_by_each_push(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bucket.relay.change = lambda _, real: replace(
        real, body=re.sub(rb"<(ETag|LastModified)>.*?</\1>", b"", real.body)
    )
    async with node_in(tmp_path / "data", monkeypatch) as node:
        for content in (b"old", b"new"):
            bucket.put({"w": content})
            assert await node.published(bucket.address("/")) == content


@pytest.mark.slow
@pytest.mark.guard("false success")
async def test_an_object_is_not_completed_from_the_store_without_its_checksum(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reading begins in the copy of an earlier push, which turns out to be damaged."""
    bucket.put_with_checksums({"w": (content := random.Random(2).randbytes(3_000_000))})
    async with node_in(tmp_path / "data", monkeypatch) as node:
        assert (await node.push(bucket.address("/"))).stage == "done"
        [copy] = gossiping_fleet.matching(node.store.folder, "held/*/*/w")
        copy.chmod(0o644)
        copy.write_bytes(content[:2_000_000] + bytes(1_000_000))
        bucket.put({"x": b"x"})
        bucket.relay.change = damaging("w", len(content) - 1)
        report = await node.push(bucket.address("/"))
        assert (report.code, report.artifact) == (IntegrityError.code, None)
        bucket.relay.change = lambda _, real: real
        report = await node.push(bucket.address("/"))
        assert report.artifact is not None, report
        stored = node.store.read_range(ArtifactId(report.artifact), 0, report.size_bytes)
        assert hash(stored) == hash(content + b"x")


@pytest.mark.slow
@each_store
async def test_an_object_that_was_uploaded_in_parts_is_read(bucket: Bucket) -> None:
    bucket.put({"w": (content := LARGE * 15)}, use_multipart=True)
    tree, remote = await bucket.read("/")
    assert tree == {"w": content} and remote.files[0].expected.stated.checksum is None


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.parametrize("ends_first", ["", "/b", "/c"], ids=["at once", "within", "behind"])
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_damaged_object_is_neither_published_nor_remembered(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, ends_first: str, restarts: bool
) -> None:
    """The reading that got the wrong byte may have ended before it could compare the checksum."""

    def change(request: web.BaseRequest, answer: Answer) -> Answer:
        is_late = (request.http_range.start or 0) > 2_000_000
        if ends_first and request.path.endswith(ends_first) and is_late:
            return refusal(500, "InternalError")
        return damaging("b", 100_001)(request, answer)

    files = {name: random.Random(name).randbytes(3_000_000) for name in "abc"}
    bucket.put_with_checksums(files)
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(node_in(tmp_path / "data", monkeypatch))
        bucket.relay.change = change
        report = await node.push(bucket.address("/"))
        assert report.stage == "failed"
        if restarts:
            await stack.aclose()
            node = await stack.enter_async_context(node_in(tmp_path / "data", monkeypatch))
        bucket.relay.change = lambda _, real: real
        if ends_first == "/b":
            assert "answered 500" in report.reason
            report = await node.push(bucket.address("/"))
        assert (report.code, "'b' is crc32:" in report.reason) == (IntegrityError.code, True)
        is_same = await node.published(bucket.address("/")) == b"".join(files.values())
        assert is_same


@pytest.mark.parametrize("may_name_versions", [True, False])
async def test_the_version_that_was_looked_up_is_read(
    bucket: Bucket, may_name_versions: bool
) -> None:
    def change(request: web.BaseRequest, answer: Answer) -> Answer:
        if request.method == "HEAD":
            store.put("w", LARGE[::-1])
        is_refused = "versionId" in request.query and not may_name_versions
        return refusal(403, "AccessDenied") if is_refused else answer

    name, stores = f"versions-{may_name_versions:d}", pytest.importorskip("obstore.store")
    put_at(url := f"{bucket.relay.store}/{name}")
    enabled = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    put_at(f"{url}?versioning=", enabled.encode())
    options = {"endpoint": str(bucket.relay.store), "client_options": {"allow_http": True}}
    store = stores.S3Store(name, **options, **KEYS)
    store.put("w", LARGE)
    bucket.relay.change = change
    async with aclosing(Buckets(Allowed(["127.0.0.1"]))) as reader:
        remote = await reader.remote(f"s3://{name}/w")
        with nullcontext() if may_name_versions else pytest.raises(InputChangedError):
            assert b"".join([piece async for piece in remote.read()]) == LARGE


@pytest.mark.parametrize("real", ["gs"], indirect=True)
async def test_the_cache_of_google_does_not_give_an_old_object(bucket: Bucket) -> None:
    """Google's cache may ignore what a request says about caching."""
    cached: dict[str, Answer] = {}

    def change(request: web.BaseRequest, answer: Answer) -> Answer:
        if "prefix" in request.query:
            generation = b"<Generation>%d</Generation><Size>" % len(bucket.relay.seen)
            return replace(answer, body=answer.body.replace(b"<Size>", generation))
        if (name := f"{request.method} {request.raw_path}") in cached:
            cached[name].headers["Age"] = "600"
        return replace(cached.setdefault(name, answer))

    bucket.relay.change = change
    for content in (b"old", b"new", b"newer"):
        bucket.put({"w": content})
        assert (await bucket.read("/w"))[0] == (await bucket.read("/"))[0] == {"w": content}
        assert "?generation=" in bucket.relay.seen[-1][1]


@pytest.mark.parametrize("content", [b"small", LARGE], ids=["whole", "ranges"])
async def test_a_gateway_may_have_other_etags_in_its_lists(bucket: Bucket, content: bytes) -> None:
    def change(request: web.BaseRequest, answer: Answer, replaces: bool = False) -> Answer:
        if not request.query:
            answer.headers["ETag"] = answer.headers["ETag"].replace('"', '"0x', 1)
        elif replaces:
            bucket.put({"w": content[::-1]})
        return answer

    bucket.put({"w": content})
    bucket.relay.change = change
    assert (await bucket.read("/"))[0] == {"w": content}
    bucket.relay.change = partial(change, replaces=True)
    with pytest.raises(InputChangedError):
        await bucket.read("/")


async def test_only_selected_objects_count_for_the_limit(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("buckets.buckets", "reading.remote"):
        monkeypatch.setattr(f"strew.mirrors.sources.{module}.FILES_MAX", 2)
    bucket.put(dict.fromkeys("abcd", b"1"))
    assert (await bucket.read("/", Selection.of("d", None)))[0] == {"d": b"1"}
    with pytest.raises(UsageError, match="more than 2 files"):
        await bucket.read("/")


# --- links ---------------------------------------------------------------------------------------


def put_link(bucket: Bucket, path: str, target: str) -> None:
    """Write a link as blobfuse or gcsfuse does. MinIO gives metadata the prefix of S3."""

    def change(_request: web.BaseRequest, answer: Answer) -> Answer:
        headers = answer.headers.items()
        renamed = ((name.lower().replace("amz-meta", "goog-meta"), text) for name, text in headers)
        return replace(answer, headers=CIMultiDict(renamed))

    if bucket.scheme == "az":
        bucket.put({path: target.encode()}, attributes={"is_symlink": "true"})
    else:
        bucket.put({path: b""}, attributes={"gcsfuse_symlink_target": target})
        bucket.relay.change = change


@pytest.mark.parametrize("real", ["gs", "az"], indirect=True)
async def test_a_link_stays_a_link(bucket: Bucket) -> None:
    files, marks = {"blobs/a": b"1", "empty": b""}, set()
    bucket.put(files)
    for target in ("../blobs/a", "../blobs/b"):
        put_link(bucket, "new/w", target)
        tree, remote = await bucket.read("/")
        assert tree == files | {"new/w": target}
        marks.add(remote.mark)
    assert len(marks) == 2
    with pytest.raises(UsageError, match=r"is a link to '\.\./blobs/b'"):
        await bucket.read("/new/w")
    with pytest.raises(UsageError, match="links out of the folder"):
        await bucket.read("/new/")
    put_link(bucket, "out", "..")
    assert "out" not in (await bucket.read("/", Selection.of(None, "out")))[0]


@pytest.mark.parametrize("real", ["az"], indirect=True)
async def test_a_link_that_the_list_hides_does_not_become_a_file(bucket: Bucket) -> None:
    put_link(bucket, "w", "real")
    bucket.relay.change = lambda _, real: replace(real, body=real.body.replace(b"is_symlink", b"a"))
    with pytest.raises(UsageError, match="is a link, but"):
        await bucket.read("/")


@pytest.mark.parametrize("real", ["az"], indirect=True)
async def test_a_damaged_link_is_refused(bucket: Bucket) -> None:
    put_link(bucket, "w", "real")
    bucket.relay.change = damaging("w", 2)
    with pytest.raises(IntegrityError, match="is md5:"):
        await bucket.read("/")


@pytest.mark.parametrize("real", ["az"], indirect=True)
@pytest.mark.parametrize("target", [b"", b"a\0b", b"\xff", b"a" * 5000], ids=range(4))
async def test_a_link_needs_a_valid_target(bucket: Bucket, target: bytes) -> None:
    bucket.put({"w": target}, attributes={"is_symlink": "true"})
    with pytest.raises(UsageError, match="without a valid target"):
        await bucket.read("/")


def bytes_asked_for(relay: Relay, size_bytes: int) -> Counter[str]:
    """How much was requested of each object, if all have this size."""
    asked = Counter[str]()
    for method, path, span in relay.seen:
        if method == "GET" and "prefix=" not in path:
            first, _, last = span.removeprefix("bytes=").partition("-")
            asked[path.rpartition("/")[2]] += int(last or size_bytes - 1) + 1 - int(first or 0)
    return asked
