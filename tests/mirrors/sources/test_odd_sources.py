"""Odd or oversized answers of a source end in an answer or a message, and cost little."""

from __future__ import annotations

import json
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from dataclasses import replace
from http.server import BaseHTTPRequestHandler
from typing import Any

import pytest

from strew.content.image import MANIFEST_BYTES_MAX, parse_manifest
from strew.errors import ProtocolError, UnavailableError
from strew.mirrors.sources.http.upstream import Allowed, Upstream, url_from
from strew.mirrors.sources.http.web import DESCRIBING, REFUSING, Location
from strew.mirrors.sources.reading.retries import ONCE
from tests.mirrors.pulls import request
from tests.mirrors.registry import digest_of
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet, Machine

CONTENT = bytes(range(256)) * 4000
DIGEST = digest_of(b"{}")
ODD = {"control": "a\x1b[0m\x7f", "latin": "caf\xe9\x85", "long": "a" * 20_000}


@pytest.fixture(scope="module")
def mirrored(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Source, Machine]]:
    with (
        Source({"/v2/": b"{}"}) as source,
        Fleet(tmp_path_factory.mktemp("odd"), empty=True) as fleet,
    ):
        flags = ("--hf-upstream", source.url(""), "--mirror-upstream", source.url(""))
        yield source, fleet.member("node", "--mirror", "hf,url,oci", *flags, by=[])


@pytest.fixture
async def served() -> AsyncIterator[tuple[Source, Location]]:
    with Source({"/file": CONTENT}) as source:
        upstream = Upstream(Allowed(["127.0.0.1", "localhost"], ["localhost"]))
        yield source, Location(upstream, url_from(source.url("/file")))
        await upstream.close()


@pytest.mark.parametrize("kind", ["control", "latin"])
def test_odd_bytes_in_headers_are_passed_on_as_text(
    mirrored: tuple[Source, Machine], kind: str
) -> None:
    (source, node), odd = mirrored, ODD[kind]
    names = (*DESCRIBING, *REFUSING, "OCI-Filters-Applied")
    headers = dict.fromkeys(map(str, names), odd) | {"Link": f'</?a={odd}>; rel="next"'}
    source.headers = source.headers_of_missing = headers | {"Docker-Content-Digest": DIGEST}
    source.has_etag, namespace = False, f"?ns=127.0.0.1:{source.port}"
    found = [f"/v2/{kind}/{below}" for below in ("manifests/1", f"referrers/{DIGEST}")]
    source.files |= dict.fromkeys([*found, f"/v2/{kind}/manifests/{DIGEST}", f"/{kind}"], b"{}")
    for path, status in {
        **{path + namespace: 200 for path in found},
        f"/url/{source.url(f'/{kind}')}": 200,
        f"/url/{source.url(f'/{kind}/missing')}": 404,
        f"/hf/org/{kind}/resolve/main/file": 404,
    }.items():
        answer = request(node, path)
        assert answer.status == status, (path, answer.body)
        assert "\x1b" not in str(answer.headers.items())


async def test_a_header_that_is_too_long_is_named(served: tuple[Source, Location]) -> None:
    source, location = served
    source.headers = {"Content-Type": ODD["long"]}
    with pytest.raises(UnavailableError, match="too long"):
        await location.source().describe(patience=ONCE)


def test_a_manifest_without_a_length_is_not_read_beyond_its_limit(
    mirrored: tuple[Source, Machine],
) -> None:
    (source, node), size_bytes = mirrored, 2 * MANIFEST_BYTES_MAX
    source.headers, source.has_length = {"Docker-Content-Digest": DIGEST[:-1] + "0"}, False
    paths = (f"/v2/endless/manifests/{name}" for name in ("1", DIGEST[:-1] + "0"))
    source.files |= dict.fromkeys(paths, bytes(size_bytes))
    answer = request(node, f"/v2/endless/manifests/1?ns=127.0.0.1:{source.port}")
    source.has_length = True
    assert answer.status == 503
    ended_by_reader = f"the answer of 127.0.0.1 has more than {MANIFEST_BYTES_MAX} bytes"
    assert ended_by_reader in answer.body.decode()


@pytest.mark.parametrize("has_length", [True, False])
async def test_a_reading_ends_at_its_limit(
    served: tuple[Source, Location], has_length: bool
) -> None:
    (source, location), read = served, bytearray()
    source.has_length = has_length
    with pytest.raises(ProtocolError, match="more than 1000 bytes"):
        async for piece in replace(location, bytes_max=1000).source().read():
            read += piece
    assert len(read) <= 1000


@pytest.mark.parametrize(
    "fields",
    [
        {"mediaType": ODD["long"]},
        {"platform": {"architecture": ODD["long"]}},
        {"size": 10**30},
        {"size": 1 << 53},
    ],
)
@pytest.mark.parametrize("list_name", ["layers", "manifests"])
def test_fields_of_manifests_have_limits(list_name: str, fields: dict[str, Any]) -> None:
    with pytest.raises(ProtocolError, match="more than"):
        parse_manifest(json.dumps({list_name: [{"digest": DIGEST, **fields}] * 2}).encode())


async def test_a_link_that_is_signed_for_one_range_is_replaced_once(
    served: tuple[Source, Location],
) -> None:
    """Hugging Face counts each request for a link against the rate limit."""
    (source, location), signed_for = served, list[str | None]()

    def sign(asked: BaseHTTPRequestHandler) -> None:
        span = asked.headers.get("Range")
        if asked.path == "/resolve":
            link = f"/blob?Signature={len(signed_for)}"
            source.redirects["/resolve"] = f"http://localhost:{source.port}{link}"
            signed_for.append(span)
        elif signed_for[int(asked.path.partition("=")[2])] in (None, span):
            asked.path = "/file"

    source.before = sign
    reading = replace(location, url=url_from(source.url("/resolve"))).source()
    assert b"".join([piece async for piece in reading.read(range_bytes=50_000)]) == CONTENT
    assert signed_for == ["bytes=0-65535", None]


async def test_a_reading_whose_process_stops_is_unavailable(
    served: tuple[Source, Location],
) -> None:
    source, location = served
    source.pauses[1] = threading.Event()
    async with aclosing(location.source().read_range(0, len(CONTENT), ONCE)) as pieces:
        await anext(pieces)
        assert isinstance(location.upstream, Upstream)
        await location.upstream.close()
        with pytest.raises(UnavailableError):
            await anext(pieces)
