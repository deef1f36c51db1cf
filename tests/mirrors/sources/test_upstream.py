"""Which sources may be read. Only addresses of this machine are connected to."""

from __future__ import annotations

import pytest
from yarl import URL

from strew.errors import DeniedError, UsageError
from strew.mirrors.sources.http.upstream import Allowed, Upstream
from strew.mirrors.url import url_in
from tests.mirrors.web_server import Source


@pytest.mark.parametrize(
    ("listed", "host", "is_allowed"),
    [
        ("example.org", "EXAMPLE.org.", True),
        ("example.org", "a.example.org", False),
        ("*.example.org", "a.b.example.org", True),
        ("*.example.org", "example.org", False),
        ("*.example.org", "badexample.org", False),
        ("192.0.2.0/24", "192.0.2.7", True),
        ("192.0.2.0/24", "::ffff:192.0.2.7", True),
        ("192.0.2.0/24", "192.0.3.7", False),
        ("example.org", "2130706433", False),
    ],
)
def test_hosts_are_read_only_if_listed(listed: str, host: str, is_allowed: bool) -> None:
    allowed = Allowed([listed])
    if is_allowed:
        allowed.check_host(host)
    else:
        with pytest.raises(DeniedError, match="does not read from"):
            allowed.check_host(host)


@pytest.mark.parametrize(
    "address",
    [
        *("127.0.0.1", "::1", "0.0.0.0", "10.1.2.3", "169.254.1.1", "fe80::1%eth0", "fd00::1"),
        *("::ffff:10.1.2.3", "64:ff9b::a01:203", "2002:a01:203::", "100.64.0.1", "224.0.0.1"),
    ],
)
def test_a_listed_name_does_not_lead_into_closed_networks(address: str) -> None:
    with pytest.raises(DeniedError, match="not on the internet"):
        Allowed(["example.org"]).check_address("example.org", address)


def test_a_listed_network_may_be_closed() -> None:
    Allowed(["example.org", "10.0.0.0/8"]).check_address("example.org", "10.1.2.3")


async def test_every_redirect_and_resolved_name_is_checked() -> None:
    with Source({"/file": b"content"}) as source:
        source.redirects["/near"] = "/file"
        source.redirects["/far"] = f"http://localhost:{source.port}/file"
        for listed, path, is_read in (
            (["127.0.0.0/8"], "/near", True),
            (["127.0.0.0/8"], "/far", False),
            (["127.0.0.0/8", "localhost"], "/far", True),
        ):
            upstream = Upstream(Allowed(listed))
            try:
                if is_read:
                    async with upstream.open(URL(source.url(path)), {}) as answer:
                        assert await answer.read() == b"content"
                else:
                    with pytest.raises(DeniedError):
                        async with upstream.open(URL(source.url(path)), {}):
                            pass
            finally:
                await upstream.close()
        upstream = Upstream(Allowed(["localhost"]))
        try:
            with pytest.raises(DeniedError, match="not on the internet"):
                async with upstream.open(URL(f"http://localhost:{source.port}/file"), {}):
                    pass
        finally:
            await upstream.close()


async def test_credentials_stay_with_the_host_they_are_for() -> None:
    with Source({"/file": b"content"}) as other, Source({}) as source:
        source.redirects["/file"] = other.url("/file")
        upstream = Upstream(Allowed(["127.0.0.1"]))
        try:
            async with upstream.open(
                URL(source.url("/file")), {"Authorization": "Bearer secret"}
            ) as answer:
                assert await answer.read() == b"content"
        finally:
            await upstream.close()
        assert source.requests[0][2]["Authorization"] == "Bearer secret"
        assert "Authorization" not in other.requests[0][2]


@pytest.mark.parametrize(
    ("text", "url"),
    [
        ("https://example.org/a%20b?x=1%2F2", "https://example.org/a%20b?x=1%2F2"),
        ("https:/example.org/file", "https://example.org/file"),
        ("http%3A/example.org%3a8080/a%3Ab%2Fc", "http://example.org:8080/a%3Ab%2Fc"),
        ("http%3A//%5B%3A%3A1%5D%3A81/a", "http://[::1]:81/a"),
        ("https%3A%2F%2Fexample.org%2Fa%2520b%3Fx%3D1", "https://example.org/a%20b?x=1"),
        ("HTTP://example.org:8080/", "http://example.org:8080/"),
    ],
)
def test_urls_stay_as_they_were_asked_for(text: str, url: str) -> None:
    assert str(url_in(text)) == url


@pytest.mark.parametrize("text", ["example.org/file", "file:///etc/passwd", "ftp://example.org/"])
def test_other_addresses_are_refused(text: str) -> None:
    with pytest.raises(UsageError):
        url_in(text)
