"""A push reads what curl reads: with one request where ranges fail, and with a login."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import itertools
import math
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, nullcontext
from email.utils import formatdate
from functools import partial
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from strew.errors import DeniedError, InputChangedError, UnavailableError, UsageError
from strew.limits.backoff import Backoff
from strew.mirrors.sources.http.netrc import login_for
from strew.mirrors.sources.http.signed_urls import valid_for_s
from strew.mirrors.sources.http.upstream import Allowed, Upstream, url_from
from strew.mirrors.sources.http.urls import Urls
from strew.mirrors.sources.reading.remote import Remote
from strew.mirrors.sources.reading.retries import SourceRefused
from tests.mirrors.pulls import request
from tests.mirrors.sources.versions import LATER, LONG_AGO, NEW, OLD, joined
from tests.mirrors.urls import saved_by
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet
from tests.support.programs import program

LOGIN = "Basic " + base64.b64encode(b"me:secret").decode()


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Source]:
    for module in ("retries", "source"):
        monkeypatch.setattr(f"strew.mirrors.sources.reading.{module}.BACKOFF", Backoff(0.0, 0.0))
    with Source({"/file": OLD}) as server:
        yield server


@pytest.fixture
async def urls() -> AsyncIterator[Urls]:
    upstream = Upstream(Allowed(["127.0.0.1", "127.0.0.2"]))
    yield Urls(upstream)
    await upstream.close()


@pytest.fixture(autouse=True)
def netrc(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (path := tmp_path / "netrc").write_text("machine 127.0.0.1 login me password secret")
    monkeypatch.setenv("NETRC", str(path))
    return path


async def read(urls: Urls, url: str) -> tuple[bytes, Remote]:
    async with aclosing(await urls.remote(url_from(url))) as remote:
        return await joined(remote.read()), remote


def balance(server: Source, *copies: tuple[bytes, dict[str, str]]) -> None:
    """Answer each request with the next of these copies."""
    turns, server.has_etag = itertools.cycle(range(len(copies))), False
    for number, (content, headers) in enumerate(copies):
        server.files[f"/{number}"], server.more[f"/{number}"] = content, headers
    server.before = lambda asked: setattr(asked, "path", f"/{next(turns)}")


# --- one request ----------------------------------------------------------------------------------


async def test_one_strong_etag_with_two_times_is_one_version(server: Source, urls: Urls) -> None:
    balance(
        server, *((OLD, {"ETag": f'"{"1" * 32}"', "Last-Modified": at}) for at in (LONG_AGO, LATER))
    )
    content, remote = await read(urls, server.url("/file"))
    assert (content, remote.warnings_of_reading, server.sent_bytes) == (OLD, (), len(OLD))


@pytest.mark.parametrize("size_bytes", [100_000, len(OLD)])
async def test_servers_with_their_own_etags_are_read_with_one_request(
    server: Source, urls: Urls, size_bytes: int
) -> None:
    file = OLD[:size_bytes]
    balance(server, *((file, {"ETag": f'"{n}"', "Last-Modified": LATER}) for n in range(99)))
    content, remote = await read(urls, server.url("/file"))
    assert content == file
    assert "different ETags or times, so it was read with one" in remote.warnings_of_reading[0]


@pytest.mark.parametrize(
    "changed",
    [(NEW, LONG_AGO), (OLD[:-1], LONG_AGO), (OLD[:-1] + b"!", formatdate(4e9, usegmt=True))],
    ids=["beginning", "size", "written meanwhile"],
)
async def test_a_file_that_changes_is_still_refused(
    server: Source, urls: Urls, changed: tuple[bytes, str]
) -> None:
    later = (changed[0], {"ETag": '"2"', "Last-Modified": changed[1]})
    balance(server, (OLD, {"ETag": '"1"', "Last-Modified": LONG_AGO}), *[later] * 99)
    with pytest.raises(InputChangedError):
        await read(urls, server.url("/file"))


@pytest.mark.slow
@pytest.mark.guard("invariant 12")
def test_bytes_of_another_etag_are_not_kept_for_the_first(server: Source, tmp_path: Path) -> None:
    first, other = (OLD, {"ETag": '"1"'}), (OLD[:-1] + b"!", {"ETag": '"2"'})
    with Fleet(tmp_path, empty=True) as fleet:
        at, artifacts = fleet.tracker("serve", "--mirror-upstream", "127.0.0.1").at, set()
        for copies in ([first, *[other] * 99], [first]):
            balance(server, *copies)
            artifacts.add(
                fleet.call("push", server.url("/file"), "a:1", "--at", at).final["artifact"]
            )
    assert len(artifacts) == 2


@pytest.mark.slow
def test_a_push_says_that_it_has_read_with_one_request(server: Source, tmp_path: Path) -> None:
    balance(server, (OLD, {"ETag": '"1"'}), (OLD, {"ETag": '"2"'}))
    with Fleet(tmp_path, empty=True) as fleet:
        at = fleet.tracker("serve", "--mirror-upstream", "127.0.0.1").at
        done = fleet.call("push", server.url("/file"), "a:1", "--at", at)
    warnings = [event["message"] for event in done.events if event["type"] == "warning"]
    assert done.code == 0 and "so it was read with one request" in "".join(warnings)


@pytest.mark.guard("invariant 12")
@pytest.mark.parametrize("size_bytes", [100_000, len(OLD)])
@pytest.mark.parametrize("headers", [{"ETag": '"5e0be100-186a0"'}, {}], ids=["etag", "time"])
async def test_ranges_of_two_files_with_one_time_and_size_are_not_joined(
    server: Source, urls: Urls, headers: dict[str, str], size_bytes: int
) -> None:
    headers = headers | {"Last-Modified": LONG_AGO}
    balance(server, (OLD[:size_bytes], headers), *[(NEW[:size_bytes], headers)] * 99)
    with pytest.raises(InputChangedError):
        await read(urls, server.url("/file"))


async def test_a_server_that_cannot_answer_is_not_waited_for(server: Source, urls: Urls) -> None:
    server.refusing = lambda *_: 501
    with pytest.raises(SourceRefused, match="501") as refused:
        await read(urls, server.url("/file"))
    assert (refused.value.is_outage, len(server.requests)) == (False, 1)


async def test_a_source_that_refuses_later_ranges(server: Source, urls: Urls) -> None:
    def refuse(asked: BaseHTTPRequestHandler) -> None:
        if not asked.headers.get("Range", "bytes=0-").startswith("bytes=0-"):
            asked.path = "/guarded"

    server.before, server.guarded = refuse, {"/guarded": ()}
    content, remote = await read(urls, server.url("/file"))
    assert content == OLD
    assert "answered 401 to a range" in remote.warnings_of_reading[0]


@pytest.mark.parametrize(("lifetime_s", "is_soon"), [(60, True), (3600, False)])
async def test_the_rest_is_requested_at_once_before_a_link_expires(
    server: Source, urls: Urls, lifetime_s: int, is_soon: bool
) -> None:
    path = f"/file?X-Amz-Expires={lifetime_s}&X-Amz-Signature=1"
    server.files[path] = OLD
    content, remote = await read(urls, server.url(path))
    assert (content, server.sent_bytes, remote.is_unconfirmed) == (OLD, len(OLD), False)
    assert (len(server.requests) == 2) == bool(remote.warnings_of_reading) == is_soon


@pytest.mark.parametrize(
    ("query", "left_s"),
    [
        ("X-Amz-Date=19700101T000100Z&X-Amz-Expires=60", 20),
        ("X-Goog-Date=19700101T000100Z&X-Goog-Expires=60", 20),
        ("Expires=120&Signature=a", 20),
        ("se=1970-01-01T00%3A02%3A00Z&sig=a", 20),
        ("se=1970-01-01", math.inf),
        ("Expires=soon", math.inf),
    ],
)
def test_when_a_link_expires(query: str, left_s: float) -> None:
    assert valid_for_s(url_from(f"https://example.org/?{query}"), 100.0) == left_s


# --- failures -------------------------------------------------------------------------------------


async def test_a_body_that_ends_with_its_source_is_not_complete(server: Source, urls: Urls) -> None:
    server.has_length, server.has_ranges, server.cuts = False, False, [1000]
    server.limiting = (502, {})
    server.before = lambda _: setattr(server, "limited", len(server.requests))
    with pytest.raises(SourceRefused, match="502"):
        await read(urls, server.url("/file"))


async def test_a_failed_connection_has_the_reason_of_the_system(server: Source, urls: Urls) -> None:
    server.stop()
    with pytest.raises(UnavailableError, match="cannot be read: Connection refused"):
        await read(urls, server.url("/file"))


# --- logins ---------------------------------------------------------------------------------------


@pytest.mark.system
@pytest.mark.parametrize(
    "text",
    [
        "machine other login a password b\nmachine 127.0.0.1\n\tlogin me\n\tpassword secret\n",
        "machine 127.0.0.1 login first password 1\nmachine 127.0.0.1 login second password 2\n",
        "# machine 127.0.0.1 login no password no\nMACHINE 127.0.0.1 Password a#b Login me\n",
        "machine 127.0.0.1 login domain\\me password caf\u00e9\r\n",
        'machine 127.0.0.1 login me password "two \\"words\\""\n',
        "machine other login a password b\ndefault login any password one\n",
        "macdef init\nmachine 127.0.0.1 login no password no\n\ndefault login me password it\n",
        "machine other login a password b\n",
    ],
)
def test_the_file_is_read_as_curl_reads_it(server: Source, netrc: Path, text: str) -> None:
    netrc.write_bytes(text.encode())
    url = server.url("/file")
    curl = [program("curl"), "-q", "-sI", "--noproxy", "*", "--netrc-file", str(netrc), url]
    subprocess.run(curl, check=True, capture_output=True, timeout=60)
    sent = server.requests[0][2].get("Authorization", "")
    assert login_for(url_from(url), Allowed(["127.0.0.1"])).header == sent


@pytest.mark.parametrize(
    ("url", "listed", "is_sent"),
    [
        ("https://files.example.org/", "*.example.org", True),
        ("http://files.example.org/", "files.example.org", False),
        ("http://files.example.org:81/", "http://files.example.org:81", True),
        ("http://files.example.org:82/", "http://files.example.org:81", False),
        ("https://other.example.org/", "*.example.org", False),
        ("https://other.example.org/", "other.example.org", True),
    ],
)
def test_a_publisher_cannot_choose_who_gets_a_password(
    netrc: Path, url: str, listed: str, is_sent: bool
) -> None:
    netrc.write_text(
        "machine files.example.org login me password secret default login me password secret"
    )
    assert login_for(url_from(url), Allowed([listed])).header == (LOGIN if is_sent else "")


async def test_a_login_does_not_follow_a_redirect(server: Source, urls: Urls) -> None:
    with Source({"/stored": OLD}) as other:
        server.guarded, server.redirects["/file"] = {"/": (LOGIN,)}, other.url("/stored")
        assert (await read(urls, server.url("/file")))[0] == OLD
    assert len(other.requests) > 1
    assert not any("Authorization" in headers for *_, headers in other.requests)


@pytest.mark.parametrize(
    ("entry", "path", "sent"),
    [
        ("machine 127.0.0.2", "/stored", LOGIN),
        ("machine 127.0.0.2", "/stored?X-Amz-Signature=1", None),
        ("machine other", "/stored", None),
        ("default", "/stored", None),
    ],
    ids=["own entry", "signed", "no entry", "default"],
)
async def test_after_a_redirect_a_host_gets_only_its_own_login(
    server: Source, urls: Urls, netrc: Path, entry: str, path: str, sent: str | None
) -> None:
    text = f"machine 127.0.0.1 login first password 1\n{entry} login me password secret"
    await asyncio.to_thread(netrc.write_text, text)
    with Source({path: OLD}, host="127.0.0.2") as other:
        server.redirects["/file"] = f"http://127.0.0.2:{other.port}{path}"
        assert (await read(urls, server.url("/file")))[0] == OLD
    assert len(other.requests) > 1
    assert {headers.get("Authorization") for *_, headers in other.requests} == {sent}


@pytest.mark.guard("false success")
@pytest.mark.parametrize("is_redirected", [True, False])
async def test_a_login_form_is_not_the_file(
    server: Source, urls: Urls, is_redirected: bool
) -> None:
    with Source({"/login": b"<form>"}, host="127.0.0.2") as other:
        server.files["/file"], url = b"<form>", url_from(server.url("/file"))
        server.headers = other.headers = {"Content-Type": "text/html; charset=utf-8"}
        if is_redirected:
            server.redirects["/file"] = f"http://127.0.0.2:{other.port}/login"
        with pytest.raises(DeniedError, match="login form") as refused:
            await urls.remote(url)
        assert ("'machine 127.0.0.2'" if is_redirected else "for 127.0.0.1") in refused.value.hint
        async with aclosing(await urls.remote(url, hashlib.sha256(b"<form>").hexdigest())) as page:
            assert await joined(page.read()) == b"<form>"


@pytest.mark.parametrize(
    ("path", "target", "disposition"),
    [
        ("/report.html", "/new", "inline"),
        ("/login.html", "/v2/login.html", "inline"),
        ("/report", "/new", "attachment; filename=report.html"),
    ],
)
async def test_a_page_that_was_asked_for_may_redirect(
    server: Source, urls: Urls, path: str, target: str, disposition: str
) -> None:
    server.redirects[path], server.files[target] = target, b"<p>"
    server.headers = {"Content-Type": "text/html", "Content-Disposition": disposition}
    assert (await read(urls, server.url(path)))[0] == b"<p>"


@pytest.mark.guard("false success")
@pytest.mark.parametrize(
    ("path", "target", "name", "refusal"),
    [
        ("/app.tar.gz", "", "", DeniedError),
        ("/app.tar.gz", "", "app.tgz", DeniedError),
        ("/download?id=3", "", "", DeniedError),
        ("/docs/", "", "", UsageError),
        ("/docs", "/docs/", "", UsageError),
        ("/docs/", "/start", "", DeniedError),
        ("/report.html", "/users/sign_in", "", DeniedError),
        ("/report", "/oauth2/authorize", "report.html", DeniedError),
        ("/report.html", "", "", None),
        ("/report.html", "/design-index", "", None),
        ("/report", "", "report.html", None),
        ("/docs/", "", "index.html", None),
    ],
)
async def test_a_page_is_read_only_under_the_name_of_one(
    server: Source,
    urls: Urls,
    netrc: Path,
    path: str,
    target: str,
    name: str,
    refusal: type[Exception] | None,
) -> None:
    await asyncio.to_thread(netrc.write_text, "")
    server.files[target or path] = page = b"<!DOCTYPE html><html><form>Sign in</form></html>"
    server.headers = {"Content-Type": "text/html"}
    server.redirects = {path: target} if target else {}
    with pytest.raises(refusal, match="sent a web page") if refusal else nullcontext():
        async with aclosing(await urls.remote(url_from(server.url(path)), name=name)) as remote:
            assert await joined(remote.read()) == page


async def test_a_text_without_markup_is_no_page(server: Source, urls: Urls, netrc: Path) -> None:
    """Flask and PHP call every text HTML."""
    await asyncio.to_thread(netrc.write_text, "")
    server.files["/file"], server.headers = b"sort <in >out\n", {"Content-Type": "text/html"}
    assert (await read(urls, server.url("/file")))[0] == b"sort <in >out\n"


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_a_login_form_does_not_replace_a_version(server: Source, tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        at = ("--at", fleet.tracker("serve", "--mirror-upstream", "127.0.0.1").at)
        push = partial(fleet.call, "push", server.url("/file"), "app:latest", *at)
        assert push().code == 0
        server.files["/file"], server.headers = b"<form>", {"Content-Type": "text/html"}
        assert push().code == DeniedError.exit_code
        assert fleet.call("get", "app:latest", *at).code == 0
        assert (tmp_path / "file").read_bytes() == OLD
        assert push("--file-name", "form.html").code == 0


@pytest.mark.guard("false success")
@pytest.mark.parametrize(
    ("path", "media_type"),
    [("/file", ""), ("/file", "application/octet-stream"), ("/download/?id=3", "text/html")],
)
async def test_the_first_bytes_tell_a_form_from_a_file(
    server: Source, urls: Urls, path: str, media_type: str
) -> None:
    server.headers = {"Content-Type": media_type} if media_type else {}
    server.files |= {"/login.html": b"\n<!DOCTYPE html><form>", "/stored": OLD}
    server.redirects[path] = "/login.html"
    with pytest.raises(DeniedError, match="login form"):
        await read(urls, server.url(path))
    server.redirects[path] = "/stored"
    assert (await read(urls, server.url(path)))[0] == OLD


async def test_a_refusal_names_the_host_that_wants_a_login(server: Source, urls: Urls) -> None:
    with Source({"/stored": OLD}, host="127.0.0.2") as other:
        other.guarded = {"/": ()}
        server.redirects["/file"] = f"http://127.0.0.2:{other.port}/stored"
        with pytest.raises(SourceRefused, match=r"127\.0\.0\.2 answered 401"):
            await read(urls, server.url("/file"))


async def test_a_wrong_login_does_not_get_the_form(server: Source, urls: Urls, netrc: Path) -> None:
    def admit(asked: BaseHTTPRequestHandler) -> None:
        asked.path = "/guarded" if "Authorization" in asked.headers else "/form"

    server.before, server.guarded, server.files["/form"] = admit, {"/guarded": ()}, b"<form>"
    with pytest.raises(SourceRefused) as refused:
        await read(urls, server.url("/file"))
    assert refused.value.for_command().hint.startswith(f"the login was that in {netrc};")


async def test_a_file_that_cannot_be_read_is_named(server: Source, urls: Urls, netrc: Path) -> None:
    await asyncio.to_thread(netrc.unlink)
    reason = f"{netrc} cannot be read: No such file or directory"
    assert reason in (await read(urls, server.url("/file")))[1].warnings[0]
    server.guarded = {"/": (LOGIN,)}
    with pytest.raises(SourceRefused) as refused:
        await read(urls, server.url("/file"))
    assert reason in refused.value.for_command().hint


@pytest.mark.slow
@pytest.mark.guard("Secrets stay private")
def test_only_a_push_has_the_login(server: Source, netrc: Path, tmp_path: Path) -> None:
    server.guarded, url = {"/": (LOGIN,)}, server.url("/file")
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.env["NETRC"] = str(netrc)
        tracker = fleet.tracker("serve", "--mirror", "url", "--mirror-upstream", "127.0.0.1")
        assert fleet.call("push", url, "a:1", "--at", tracker.at).code == 0
        assert [request(tracker, f"/url/{url}", way).status for way in ("GET", "HEAD")] == [401] * 2
        assert LOGIN.split()[1] not in saved_by(tracker)
