"""A validator counts only for the resource to which the redirects have led."""

from __future__ import annotations

import hashlib
import random
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest
from aiohttp import hdrs

from strew.errors import InputChangedError
from strew.limits.backoff import Backoff
from strew.mirrors.sources.http.signed_urls import resource_at
from strew.mirrors.sources.http.upstream import Allowed, Upstream, url_from
from strew.mirrors.sources.http.urls import Urls
from strew.mirrors.sources.http.web import Location
from strew.mirrors.sources.reading.description import Description
from strew.mirrors.sources.reading.source import OneRequest
from tests.mirrors.pulls import request
from tests.mirrors.sources.versions import LONG_AGO, joined
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet

ONE, TWO = (random.Random(seed).randbytes(600_000) for seed in (1, 2))
ETAG = f'"{hashlib.sha256(ONE).hexdigest()[:32]}"'


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Source]:
    """Two files with one size, time and ETag, as nginx serves those of a reproducible build."""
    monkeypatch.setattr("strew.mirrors.sources.reading.retries.BACKOFF", Backoff(0.0, 0.0))

    def answer_conditions(asked: BaseHTTPRequestHandler) -> None:
        server.has_etag = asked.headers.get("If-None-Match") == ETAG
        if server.has_etag and asked.path in server.files:
            asked.path = "/v1"  # which is answered with 304

    with Source({"/v1": ONE, "/v2": TWO}) as server:
        server.headers = {"ETag": ETAG, "Last-Modified": LONG_AGO}
        server.redirects["/latest"], server.before = "/v1", answer_conditions
        yield server


@pytest.fixture
async def upstream() -> AsyncIterator[Upstream]:
    upstream = Upstream(Allowed(["127.0.0.1"]))
    yield upstream
    await upstream.close()


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_push_and_mirror_follow_a_redirect_that_has_moved(server: Source, tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        tracker = fleet.tracker("serve", "--mirror", "url", "--mirror-upstream", "127.0.0.1")
        url, artifacts = server.url("/latest"), []
        for target in ("/v1", "/v2", "/v1"):
            server.redirects["/latest"] = target
            answer = request(tracker, f"/url/{url}", **{"Cache-Control": "max-age=0"})
            assert answer.body == server.files[target]
            artifacts.append(fleet.call("push", url, "w:1", "--at", tracker.at).final["artifact"])
        assert artifacts[0] == artifacts[2] != artifacts[1]


async def test_only_another_signature_is_the_same_content(
    server: Source, upstream: Upstream
) -> None:
    urls, marks = Urls(upstream), []
    for target in ("/v1?X-Amz-Signature=1", "/v1?X-Amz-Signature=2", "/v2?X-Amz-Signature=2"):
        server.redirects["/latest"], server.files[target] = target, server.files[target[:3]]
        async with aclosing(await urls.remote(url_from(server.url("/latest")))) as remote:
            assert await joined(remote.read()) == server.files[target]
            marks.append(remote.mark)
    assert marks[0] == marks[1] != marks[2]


@pytest.mark.parametrize(
    ("one", "two", "is_same"),
    [
        ("/f?sv=1&se=1&sig=a&jwt=a", "/f?sv=1&se=2&sig=b&jwt=b", True),
        ("/f?md5=a&expires=1", "/f?md5=b&expires=2", True),
        ("/f?v=1&Expires=1&Signature=a", "/f?v=2&Expires=1&Signature=a", False),
        ("/f?token=a", "/f?token=b", False),
        ("/f", "//other.example.org/f", False),
    ],
)
def test_which_links_name_one_resource(one: str, two: str, is_same: bool) -> None:
    latest = url_from("https://example.org/latest")
    found = {resource_at(latest.join(url_from(link)), latest) for link in (one, two)}
    assert (len(found) == 1) is is_same


@pytest.mark.parametrize("range_bytes", [0, 100_000])
@pytest.mark.parametrize("moved", [ONE, TWO], ids=["same", "other"])
async def test_bytes_of_two_resources_are_joined_only_if_they_are_equal(
    server: Source, upstream: Upstream, moved: bytes, range_bytes: int
) -> None:
    source = Location(upstream, url_from(server.url("/latest"))).source(one_request=OneRequest())
    await source.describe(first_bytes=1000)
    server.redirects["/latest"], server.files = "/v2", {"/v2": moved}
    if moved is ONE:
        assert await joined(source.read(range_bytes=range_bytes)) == ONE
    else:
        with pytest.raises(InputChangedError):
            await joined(source.read(range_bytes=range_bytes))


async def test_a_released_record_stays_current_unless_a_redirect_may_have_moved(
    server: Source, upstream: Upstream
) -> None:
    version = hashlib.sha256(f"{ETAG} {LONG_AGO} {len(ONE)}".encode()).hexdigest()[:32]
    released = Description(version, len(ONE), {hdrs.ETAG: ETAG, hdrs.LAST_MODIFIED: LONG_AGO})
    direct, latest = (Location(upstream, url_from(server.url(path))) for path in ("/v1", "/latest"))
    assert await direct.source().describe(released) is released
    assert (server.sent_bytes, (await direct.first_answer()).version) == (0, version)
    server.redirects["/latest"], source = "/v2", latest.source()
    assert (await source.describe(released)).version != version
    assert await joined(source.read()) == TWO
