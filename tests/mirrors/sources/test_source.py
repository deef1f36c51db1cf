"""A content is read in order and as one version, whatever its server does."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from email.utils import formatdate
from pathlib import Path

import pytest
from multidict import CIMultiDict

from strew.content.manifest import READER_KEY_BYTES, Manifest
from strew.errors import InputChangedError, IntegrityError, UnavailableError, UsageError
from strew.limits.backoff import Backoff
from strew.mirrors.sources.http.signed_urls import without_signature
from strew.mirrors.sources.http.upstream import Allowed, Upstream, url_from
from strew.mirrors.sources.http.urls import file_name
from strew.mirrors.sources.http.web import Location
from strew.mirrors.sources.reading.description import Description, Expected
from strew.mirrors.sources.reading.remote import Inline, Remote, RemoteFile
from strew.mirrors.sources.reading.retries import BRIEF, SourceRefused
from strew.mirrors.sources.reading.source import NoRanges
from strew.mirrors.sources.reading.verifier import Verifier
from strew.store.ingest.scanning import scan
from tests.mirrors.sources.versions import (
    CUT,
    LATER,
    LONG_AGO,
    NEW,
    OLD,
    RANGE_BYTES,
    SIZE_BYTES,
    joined,
)
from tests.mirrors.web_server import Source as Server

both_ways = pytest.mark.parametrize("range_bytes", [0, RANGE_BYTES], ids=["one-get", "ranges"])


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setattr("strew.mirrors.sources.reading.retries.BACKOFF", Backoff(0.0, 0.0))
    with Server({"/file": OLD}) as server:
        yield server


@pytest.fixture
def counted() -> list[int]:
    return []


@pytest.fixture
async def file(server: Server, counted: list[int]) -> AsyncIterator[Location]:
    upstream = Upstream(Allowed(["127.0.0.1"]), on_bytes=counted.append)
    yield Location(upstream, url_from(server.url("/file")))
    await upstream.close()


@both_ways
async def test_each_byte_is_read_once(
    file: Location, server: Server, counted: list[int], range_bytes: int
) -> None:
    source = file.source()
    found = await source.describe(first_bytes=1000 if range_bytes else None)
    assert found.size_bytes == SIZE_BYTES
    assert await joined(source.read(range_bytes=range_bytes)) == OLD
    assert (sum(counted), len(server.requests)) == (SIZE_BYTES, 11 if range_bytes else 1)
    assert await joined(file.source(found).read(CUT, range_bytes=range_bytes)) == OLD[CUT:]
    assert await joined(file.source(found).read_range(CUT, CUT + 7)) == OLD[CUT : CUT + 7]
    assert sum(counted) == 2 * SIZE_BYTES - CUT + 7


VALIDATORS: dict[str, tuple[dict[str, str], dict[str, str]]] = {
    "etag": ({"ETag": '"1"'}, {"ETag": '"2"'}),
    "time": ({"Last-Modified": LONG_AGO}, {"Last-Modified": LATER}),
    "weak": ({"ETag": 'W/"1"'},) * 2,
    "recent": ({"Last-Modified": "Fri, 01 Jan 2100 00:00:00 GMT"},) * 2,
    "none": ({}, {}),
    "dropped": ({"ETag": '"1"'}, {}),
}
"""The headers of the first answer, and those after the content has changed."""


@both_ways
@pytest.mark.parametrize("has_ranges", [True, False])
@pytest.mark.parametrize("kind", VALIDATORS)
async def test_after_a_cut_it_is_one_version_or_an_error(
    file: Location, server: Server, kind: str, has_ranges: bool, range_bytes: int
) -> None:
    server.has_etag, server.has_ranges = False, has_ranges
    server.headers, server.cuts = VALIDATORS[kind][0], [CUT]
    assert await joined(file.source().read(range_bytes=range_bytes)) == OLD

    def change(_: object) -> None:
        if server.requests:
            server.files["/file"], server.headers = NEW, VALIDATORS[kind][1]

    server.requests, server.before, server.cuts = [], change, [CUT]
    given = b""
    with pytest.raises(InputChangedError):
        async for piece in file.source().read(range_bytes=range_bytes):
            given += piece
    assert OLD.startswith(given)


async def test_another_reader_without_a_validator_compares(file: Location, server: Server) -> None:
    server.has_etag = False
    known = await file.first_answer()
    before = Inline(OLD[:CUT]).read
    server.cuts = [CUT + 1000]
    assert await joined(file.source(known).read(CUT, before=before)) == OLD[CUT:]
    with pytest.raises(InputChangedError, match="does not say"):
        await joined(file.source(known).read(CUT))
    with pytest.raises(NoRanges):
        await joined(file.source(known).read_range(CUT, CUT + 1))
    server.files["/file"] = b"x" + OLD[1:]
    with pytest.raises(InputChangedError, match="changed"):
        await joined(file.source(known).read(CUT, before=before))


async def test_ranges_that_stop_working(file: Location, server: Server) -> None:
    server.before = lambda _: setattr(server, "has_ranges", len(server.requests) < 3)
    assert await joined(file.source().read(range_bytes=RANGE_BYTES)) == OLD


@both_ways
@pytest.mark.parametrize("content", [b"", OLD], ids=["empty", "cut"])
async def test_without_a_length(
    file: Location, server: Server, content: bytes, range_bytes: int
) -> None:
    server.files["/file"], server.has_length, server.cuts = content, False, [CUT]
    source = file.source()
    assert await joined(source.read(range_bytes=range_bytes)) == content
    assert source.size_bytes == len(content)


@pytest.mark.parametrize("has_etag", [True, False])
async def test_revalidation_reads_nothing(file: Location, server: Server, has_etag: bool) -> None:
    server.has_etag, server.headers = has_etag, {"Last-Modified": LATER}
    earlier = await file.first_answer()
    async with aclosing(file.source()) as source:
        assert await source.describe(earlier) is earlier
    assert server.sent_bytes <= 1
    server.files["/file"], server.headers = NEW, {"Last-Modified": LONG_AGO}  # put back
    source = file.source()
    assert (await source.describe(earlier)).version != earlier.version
    assert await joined(source.read()) == NEW


@pytest.mark.guard("false success")
@pytest.mark.parametrize(
    ("etag", "modified", "is_trusted"),
    [
        ('W/"1"', LONG_AGO, False),
        ('"5e0be100-f4240"', LATER, False),
        ('"5e0be100-f4240"', LONG_AGO, True),
        (f'"{"5e" * 16}"', LATER, True),
        ('"0x8D9953E36AF2607"', LATER, True),
    ],
    ids=["weak", "of this second", "settled", "digest", "azure"],
)
async def test_only_an_etag_that_names_one_version_confirms_a_copy(
    file: Location, server: Server, etag: str, modified: str, is_trusted: bool
) -> None:
    server.etag = etag
    earlier = Description.from_answer(
        SIZE_BYTES, CIMultiDict({"ETag": etag, "Last-Modified": modified, "Date": LATER})
    )
    async with aclosing(file.source()) as source:
        assert ((await source.describe(earlier)).version == earlier.version) == is_trusted


async def test_a_redirect_is_followed_again_only_when_it_has_expired(
    file: Location, server: Server
) -> None:
    server.redirects["/file"], server.files["/my%20file?sig=%2F1"] = "/my file?sig=%2F1", OLD
    source = file.source()
    assert await joined(source.read(range_bytes=RANGE_BYTES)) == OLD
    assert [path for _, path, _ in server.requests].count("/file") == 1
    server.redirects["/file"], server.files = "/my file?sig=2", {"/my%20file?sig=2": OLD}
    assert await joined(source.read(CUT)) == OLD[CUT:]


async def test_a_busy_source_is_waited_for(
    file: Location, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses: list[float] = []
    sleep = asyncio.sleep
    monkeypatch.setattr(asyncio, "sleep", lambda pause_s: sleep(pauses.append(pause_s) or 0))
    for limiting, pause_s in (
        ((503, {"Retry-After": "120"}), 120),
        ((429, {"RateLimit": '"pages";r=9;t=200, "resolvers";r=0;t=55'}), 55),
        ((503, {"Retry-After": formatdate(0, usegmt=True)}), 1),
        ((500, {"RateLimit": '"api";r=0;t=55'}), 0),
    ):
        server.limited, server.limiting = 2, limiting
        assert await joined(file.source().read()) == OLD
        assert pauses[-2:] == [pause_s] * 2
    server.limited, server.limiting = 99, (429, {"Retry-After": "60"})
    with pytest.raises(SourceRefused) as refused:
        await file.source().describe(patience=BRIEF)
    assert (refused.value.headers, server.limited) == ({"Retry-After": "60"}, 98)
    server.limiting = (502, {})
    with pytest.raises(UnavailableError, match="502"):
        await joined(file.source().read())


@pytest.mark.parametrize("odd", ["a-b", "a\\b", "A"], ids=["format-1", "backslash", "case"])
def test_a_folder_is_listed_as_a_push_of_its_files(tmp_path: Path, odd: str) -> None:
    contents = {"a/b": b"12", "a.txt": b"345", odd: b"6", "empty": b"", "z/y/x": b"78"}
    files = [RemoteFile(path, Expected(len(data)), Inline(data)) for path, data in contents.items()]
    remote = Remote.folder("", "tree", files, links={"z/link": "../a.txt"}, folders=["logs/old"])
    for folder in ("a", "z/y", "logs/old"):
        (tmp_path / folder).mkdir(parents=True)
    for path, data in contents.items():
        (tmp_path / path).write_bytes(data)
    for made in (tmp_path, *tmp_path.rglob("*")):
        made.chmod(0o755 if made.is_dir() else 0o644)
    (tmp_path / "z/link").symlink_to("../a.txt")
    pushed = scan(tmp_path, "tree")
    manifest = Manifest.provisional(remote.root, remote.entries, bytes(READER_KEY_BYTES))
    assert (remote.root, manifest.format) == (pushed.entry, pushed.format)
    assert remote.entries == list(pushed.entries)
    whole = b"".join(contents[entry.path] for entry in remote.entries if entry.kind == "file")
    for offset in range(len(whole) + 1):
        assert asyncio.run(joined(remote.read(offset))) == whole[offset:]


@pytest.mark.parametrize("path", ["../x", "/x", "a//b", "a\nb", "file/below"])
def test_paths_that_no_folder_can_have(path: str) -> None:
    files = [RemoteFile(name, Expected(0), Inline(b"")) for name in ("file", path)]
    with pytest.raises(UsageError, match="cannot send"):
        Remote.folder("", "tree", files)


@pytest.mark.parametrize("step", [1, 4, 99])
def test_the_verifier_compares_each_file(step: int) -> None:
    files = [
        ("one", Expected(3, git_blob=hashlib.sha1(b"blob 3\0abc").hexdigest())),
        ("empty", Expected(0, git_blob=hashlib.sha1(b"blob 0\0").hexdigest())),
        ("two", Expected(2, git_blob=hashlib.sha256(b"blob 2\0de").hexdigest())),
        ("three", Expected(sha256=hashlib.sha256(b"fgh").hexdigest())),
    ]

    def verify(data: bytes) -> None:
        verifier = Verifier(files)
        for offset in range(0, len(data), step):
            verifier.update(data[offset : offset + step])
        verifier.finish()

    verify(b"abcdefgh")
    wrong = {b"aBcdefgh": "one", b"abcdEfgh": "two", b"abcd": "two", b"abcdefghi": "three"}
    for data, name in wrong.items():
        with pytest.raises(IntegrityError, match=f"'{name}'"):
            verify(data)


@pytest.mark.parametrize(
    ("query", "rest"),
    [
        ("?versionId=3&X-Amz-Date=1&X-Amz-Signature=a", "?versionId=3"),
        ("?Expires=1&Signature=a&Key-Pair-Id=b", ""),
        ("?sv=1&sp=r&snapshot=2&sig=a", "?snapshot=2"),
        ("?Expires=1&sp=r", "?Expires=1&sp=r"),
    ],
)
def test_only_the_signature_is_left_out(query: str, rest: str) -> None:
    url = "https://example.org/a%20b"
    assert str(without_signature(url_from(url + query))) == url + rest


@pytest.mark.parametrize(
    ("path", "named", "name"),
    [
        ("/download", 'filename="app 1.tar"', "app 1.tar"),
        ("/get.php?id=1", "filename*=UTF-8''%C3%A9.tar", "é.tar"),
        ("/download", 'filename="../../app.tar"', "app.tar"),
        ("/download", 'filename=".profile"', "download"),
        ("/my%20app.tar?X-Amz-Signature=a", 'filename="other"', "my app.tar"),
    ],
)
def test_the_name_of_a_file(path: str, named: str, name: str) -> None:
    description = Description("1", 1, {"Content-Disposition": f"attachment; {named}"})
    assert file_name(url_from(f"https://example.org{path}"), description) == name
