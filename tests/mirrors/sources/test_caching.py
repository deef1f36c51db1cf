"""The URL mirror is a shared cache for files, and real installers use it."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import io
import json
import sys
import time
import zipfile
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest
from msgspec import structs

from strew.api.formats.mirror_values import (
    REPLY_BYTES_MAX,
    CompleteContent,
    ContentState,
    SourceRecord,
    SourceReply,
)
from strew.errors import ProtocolError
from strew.mirrors.engine.intake import Intake
from strew.mirrors.serving.indexes import rewritten
from strew.mirrors.sources.http import passing
from strew.mirrors.sources.http.caching import fresh_for_s, with_max_age
from tests.mirrors.coordination.leases import COMPLETE, FINAL, KEY, Table
from tests.mirrors.pulls import Answer, request
from tests.mirrors.urls import (
    CUT,
    MIRROR,
    content,
    read_by_all,
    run_client,
    saved_by,
    through,
)
from tests.mirrors.urls import own_nodes as own_nodes
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet, Machine
from tests.support.processes import until

FILE = content(1, 400_000)
HTML = {"Content-Type": "text/html"}
JSON = {"Content-Type": "application/vnd.pypi.simple.v1+json"}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Machine]]:
    with Fleet(tmp_path_factory.mktemp("caching"), empty=True) as fleet:
        one = fleet.member("one", *MIRROR)
        two = fleet.member("two", *MIRROR, by=[one.at])
        fleet.all_know()
        yield [one, two]


@pytest.fixture(scope="module")
def used_ports() -> set[int]:
    return set()


@pytest.fixture
def source(used_ports: set[int]) -> Iterator[Source]:
    """A source at a port of which the nodes have cached nothing."""
    while (source := Source({"/file": FILE})).port in used_ports:
        source.stop()
    used_ports.add(source.port)
    with source:
        yield source


def ask(
    node: Machine, source: Source, method: str = "GET", path: str = "/file", **headers: str
) -> Answer:
    named = {name.replace("_", "-"): text for name, text in headers.items()}
    return request(node, f"/url/{source.url(path)}", method, **{"Accept": "*/*"} | named)


def fail(source: Source) -> None:
    source.limited, source.limiting = 1000, (503, {})


@pytest.mark.guard("false success")
@pytest.mark.parametrize(("size_bytes", "changed"), [(5, 2), (400_000, 7), (400_000, 399_990)])
def test_a_time_and_a_size_do_not_keep_an_old_copy(
    nodes: list[Machine], source: Source, size_bytes: int, changed: int
) -> None:
    source.etag = f'"3a4fc880-{size_bytes:x}"'
    source.headers = {"Last-Modified": "Mon, 01 Jan 2001 00:00:00 GMT"}
    old = FILE[:size_bytes]
    for file in (old, old[:changed] + b"!" + old[changed + 1 :], old):
        source.files["/file"], sent_bytes = file, source.sent_bytes
        for node in nodes:
            until(lambda: ask(node, source, Cache_Control="max-age=0").body == file, "the file")  # noqa: B023
        assert source.sent_bytes - sent_bytes < size_bytes + 200_000


# --- Vary -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["Accept", "Accept-Language", "User-Agent", "X-Platform"])
def test_each_variant_is_read_once(nodes: list[Machine], source: Source, name: str) -> None:
    def select(asked: BaseHTTPRequestHandler) -> None:
        asked.path = {"a": "/a", "b": "/b"}.get(asked.headers.get(name, ""), "/file")

    source.files |= {"/a": b"a", "/b": b"b"}
    source.before, source.headers = select, {"Vary": f"Accept-Encoding, {name}"}
    for node in nodes:
        for value in "ab":
            answer = ask(node, source, **{name: value})
            assert (answer.body.decode(), answer.headers["Vary"]) == (value, source.headers["Vary"])
        assert ask(node, source).body == FILE
    assert [path for _, path, _ in source.requests if path != "/file"] == ["/a", "/b"]


def test_secrets_reach_only_their_host(nodes: list[Machine], source: Source) -> None:
    with Source({"/stored": FILE}) as other:
        other.headers["Vary"], other.cuts = "Authorization, Cookie, X-Key", [1000, 1000]
        source.redirects["/file"] = other.url("/stored")
        answer = ask(nodes[0], source, Authorization="login", Cookie="login", X_Key="secret")
    assert answer.body == FILE
    assert "secret" in str(source.requests)
    assert "secret" not in str(other.requests) + saved_by(nodes[0])
    assert "login" not in str(source.requests + other.requests)


# --- what is passed on ----------------------------------------------------------------------------

PASSED = {f"X-Own-{number}": str(number) for number in range(20)} | {"Content-MD5": "a"}
WITHHELD = {"Set-Cookie": "a=b", "Access-Control-Allow-Origin": "*", "X-Hop": "1", "Strew-Any": "1"}


def test_other_headers_reach_the_programs_of_all_nodes(
    nodes: list[Machine], source: Source
) -> None:
    source.headers = PASSED | WITHHELD | {"Connection": "X-Hop", "X-Long": "a" * 5000}
    for node in nodes:
        for method in ("GET", "HEAD"):
            headers = ask(node, source, method).headers
            assert {name: headers[name] for name in PASSED} == PASSED
            assert not any(name in headers for name in (*WITHHELD, "X-Long", "Strew-Passed"))
    assert source.sent_bytes == len(FILE)
    part = ask(nodes[0], source, Range="bytes=0-9").headers
    assert "X-Own-1" in part and "Content-MD5" not in part


def test_a_header_that_quotes_the_query_is_left_out(nodes: list[Machine], source: Source) -> None:
    path = "/file?X-Amz-Signature=secret"
    source.files[path], source.headers = FILE, {"X-Cache-Key": path, "X-Own": "1"}
    headers = ask(nodes[0], source, path=path).headers
    assert "X-Own" in headers and "X-Cache-Key" not in headers


def test_a_confirmation_renews_the_other_headers() -> None:
    stored, confirming = (
        {passing.PASSED: passing.packed(h)} for h in ({"A": "1", "B": "1"}, {"b": "2"})
    )
    renewed = {passing.PASSED: passing.renewed(stored, confirming)}
    assert passing.unpacked(renewed) == {"A": "1", "b": "2"}


def answer_with(source: Source, status: int, body: bytes) -> None:
    def answer(asked: BaseHTTPRequestHandler) -> None:
        asked.send_response(status)
        for name, text in (PASSED | WITHHELD | {"Content-Length": str(len(body))}).items():
            asked.send_header(name, text)
        asked.end_headers()
        asked.wfile.write(body)

    source._answer = answer  # type: ignore[method-assign]


@pytest.mark.parametrize("status", [202, 203, 204, 300, 404, 499])
def test_a_program_gets_the_status_and_the_body_of_the_source(
    nodes: list[Machine], source: Source, status: int
) -> None:
    answer_with(source, status, body := b"" if status == 204 else b"try 2.1")
    for node in nodes:
        answer = ask(node, source)
        assert (answer.status, answer.body, answer.headers["X-Own-1"]) == (status, body, "1")
        assert answer.headers["Content-Security-Policy"] == "sandbox"
        assert "Set-Cookie" not in answer.headers


def test_an_error_that_is_too_long_keeps_its_status(nodes: list[Machine], source: Source) -> None:
    answer_with(source, 404, bytes(REPLY_BYTES_MAX + 1))
    answer = ask(nodes[0], source)
    assert (answer.status, json.loads(answer.body)["status"]) == (404, 404)


def test_an_error_that_may_quote_a_query_stays_on_its_node(
    nodes: list[Machine], source: Source
) -> None:
    answer_with(source, 403, b"key=secret is wrong")
    assert ask(nodes[0], source, path="/file?key=secret").body == b"key=secret is wrong"
    answer_with(source, 403, b"again")
    answer = ask(nodes[1], source, path="/file?key=secret")
    assert answer.status == 403 and b"secret" not in answer.body


async def test_the_coordinator_keeps_few_replies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strew.mirrors.coordination.leases.REPLIES_MAX", 1)
    table, refusal = Table(), SourceRecord("0", status=404, reply=SourceReply(404, {}, b"no"))
    for key in (KEY, "f" * 64):
        await table.ask(1, "open", key=key)
        await table.ask(1, "leave", key=key, refusal=refusal)
    assert (await table.ask(2, "open", key="f" * 64)).refusal == refusal
    assert (await table.ask(2, "open")).refusal == structs.replace(refusal, reply=None)


# --- what is not stored ---------------------------------------------------------------------------


@pytest.mark.parametrize("header", ["Cache-Control: no-store", "Cache-Control: private", "Vary: *"])
def test_an_answer_for_one_program_is_not_shared(
    nodes: list[Machine], source: Source, header: str
) -> None:
    source.headers = dict([header.split(": ")])
    assert read_by_all(nodes * 2, source.url("/file")) == [FILE] * 4
    assert len(source.requests) == 4
    for source.has_ranges, source.has_etag in ((True, True), (False, True), (True, False)):
        path = f"/{len(source.files)}"
        source.files[path] = FILE
        for first in (0, 100_000):
            span = f"bytes={first}-{first + 69_999}"
            assert ask(nodes[0], source, path=path, Range=span).body == FILE[first:][:70_000]
    assert source.url("/") not in saved_by(nodes[0]) + saved_by(nodes[1])


def test_a_source_may_change_its_mind_about_sharing(nodes: list[Machine], source: Source) -> None:
    for control in ("max-age=0", "no-store", "public", "public"):
        source.headers["Cache-Control"], source.files["/file"] = control, control.encode()
        assert [ask(node, source).body.decode() for node in nodes] == [control] * 2
    fail(source)
    assert ask(nodes[1], source).body == b"public"


def test_an_unshared_answer_is_verified(nodes: list[Machine], source: Source) -> None:
    source.headers = {"Cache-Control": "no-store", "Repr-Digest": f"sha-256=:{'A' * 43}=:"}
    with pytest.raises(CUT):
        ask(nodes[0], source)


def test_signed_urls_share_a_private_answer(nodes: list[Machine], source: Source) -> None:
    """Google Cloud Storage marks all files that way which need a signature."""
    source.headers["Cache-Control"] = "private, max-age=0"
    for node, path in zip(nodes, ("/f?X-Goog-Signature=1", "/f?X-Goog-Signature=2"), strict=True):
        source.files[path] = FILE
        assert ask(node, source, path=path).body == FILE
    assert source.sent_bytes < 2 * len(FILE)


def test_a_program_can_avoid_the_cache_or_the_source(nodes: list[Machine], source: Source) -> None:
    assert ask(nodes[0], source, Cache_Control="no-store").body == FILE
    assert ask(nodes[0], source, Cache_Control="only-if-cached").status == 504
    assert ask(nodes[0], source).body == ask(nodes[0], source, Cache_Control="only-if-cached").body
    assert len(source.requests) == 2


def test_a_file_that_its_source_has_deleted_is_forgotten(
    nodes: list[Machine], source: Source
) -> None:
    """Else an outage of the source would bring it back."""
    assert ask(nodes[0], source).body == FILE
    until(lambda: source.url("/file") in saved_by(nodes[0]), "the stored file")
    del source.files["/file"]
    until(lambda: ask(nodes[0], source, Cache_Control="no-cache").status == 404, "the new answer")
    fail(source)
    assert ask(nodes[0], source, "HEAD").status == 503


async def test_a_late_report_does_not_bring_a_deleted_file_back() -> None:
    table, record = Table(), structs.replace(COMPLETE, checked_unix_s=1.0)
    await table.ask(1, "open")
    await table.ask(1, "leave", refusal=SourceRecord("0", status=404))
    await table.ask(2, "have", held=(CompleteContent(KEY, record, FINAL),))
    assert (await table.ask(3, "have")).state is None
    await table.read(2, ContentState(record, final=FINAL))
    assert (await table.ask(3, "have")).state is not None


async def test_nodes_do_not_take_turns_for_what_is_not_shared() -> None:
    table = Table()
    await table.ask(1, "open")
    await table.ask(1, "leave", is_unshared=True)
    async with asyncio.timeout(1.0):
        assert [(await table.ask(node, "open")).reads for node in (2, 3)] == [True, True]
    assert [(await table.ask(node, "claim")).reads for node in (2, 3)] == [True, False]


# --- freshness ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("headers", "fresh_s"),
    [
        ({"Expires": "Wed, 01 Jan 2020 00:00:30 GMT", "Age": "10"}, 20),
        ({"Expires": "Wednesday, 01-Jan-20 00:00:30 GMT"}, 30),
        ({"Expires": "Wed Jan  1 00:00:30 2020"}, 30),
        ({"Expires": "Thu, 18 Aug 2050 02:01:18 AEST"}, 0),
        ({"Expires": "Thu, 18 Aug 50 02:01:18 GMT"}, 0),
        ({"Expires": "Thu 18 Aug 2050 2:01:18 GMT"}, 0),
        ({"Expires": "0", "Cache-Control": "public"}, 0),
        ({"Expires": "0", "Cache-Control": "max-age=5"}, 5),
    ],
)
def test_expires_counts_from_the_date(headers: dict[str, str], fresh_s: float) -> None:
    assert fresh_for_s(with_max_age(headers | {"Date": "Wed, 01 Jan 2020 00:00:00 GMT"})) == fresh_s


@pytest.mark.parametrize(
    ("answered", "asked"),
    [({"Expires": "Thu, 18 Aug 2050 02:01:18 AEST"}, {}), ({}, {"Cache_Control": "no-cache"})],
    ids=["source", "program"],
)
def test_an_expired_file_is_checked_even_while_it_is_being_stored(
    nodes: list[Machine], source: Source, answered: dict[str, str], asked: dict[str, str]
) -> None:
    source.headers = answered
    for number in range(5):
        source.files["/file"] = b"%d" % number
        assert ask(nodes[0], source, **asked).body == b"%d" % number


@pytest.mark.parametrize(
    ("control", "status"),
    [("public", 200), ("must-revalidate", 503), ("no-cache", 503), ("s-maxage=0", 503)],
)
@pytest.mark.virtual
def test_a_source_can_forbid_stale_copies(
    own_nodes: list[Machine], source: Source, control: str, status: int
) -> None:
    nodes = own_nodes[:2]
    source.headers = {"Cache-Control": control, "Expires": "0"}
    assert ask(nodes[0], source).headers["Age"].isdecimal()
    assert ask(nodes[0], source).body == FILE
    time.sleep(1)  # the node answers before it has stored the file and told the fleet of it
    fail(source)
    for method in ("HEAD", "GET"):
        assert [ask(node, source, method).status for node in nodes] == [status] * 2
    source.limited = 0
    assert ask(nodes[0], source).body == FILE


def test_the_headers_of_a_redirect_count_too(nodes: list[Machine], source: Source) -> None:
    source.files["/new"], source.headers["Cache-Control"] = b"new", "s-maxage=600"
    source.more["/latest"] = {"Cache-Control": "no-store", "Vary": "X-Platform"}
    for target in ("/file", "/new"):
        source.redirects["/latest"] = target
        for node in nodes:
            answer = ask(node, source, path="/latest")
            assert (answer.body, answer.headers["Vary"]) == (source.files[target], "x-platform")
    assert source.sent_bytes < 2 * len(FILE)


# --- HEAD -----------------------------------------------------------------------------------------


def test_a_look_into_a_file_does_not_download_it(nodes: list[Machine], source: Source) -> None:
    head = ask(nodes[0], source, "HEAD")
    assert head.headers["Content-Length"] == str(len(FILE))
    assert ask(nodes[0], source, Range="bytes=-100").body == FILE[-100:]
    asked = [(method, headers.get("Range")) for method, _, headers in source.requests]
    assert asked == [("HEAD", None), ("GET", "bytes=399900-399999")]
    assert ask(nodes[0], source).headers["ETag"] == head.headers["ETag"]
    assert ask(nodes[0], source, "HEAD", If_None_Match=head.headers["ETag"]).status == 304
    assert len(source.requests) == 3


def test_a_source_without_head_sends_one_byte(nodes: list[Machine], source: Source) -> None:
    source.limited, source.limiting = 1, (405, {})
    assert ask(nodes[0], source, "HEAD").headers["Content-Length"] == str(len(FILE))
    assert [headers.get("Range") for *_, headers in source.requests] == [None, "bytes=0-0"]
    assert ask(nodes[0], source, "HEAD", "/missing").status == 404


def test_a_get_is_never_older_than_the_head_before(nodes: list[Machine], source: Source) -> None:
    assert ask(nodes[0], source).body == FILE
    source.files["/file"] = b"new"
    assert ask(nodes[1], source, "HEAD").headers["Content-Length"] == "3"
    assert ask(nodes[1], source).body == b"new"


# --- indexes --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("page", "expected"),
    [
        ("<A x='>=3' HREF = ../f#h=1>", "<A x='>=3' href=\"/url/http://a/f#h=1\">"),
        ('<a href="//b/f?a&amp;b">', '<a href="/url/http://b/f?a&amp;b">'),
        ("<base href=http://b/c/><a href=f>", '<base ><a href="/url/http://b/c/f">'),
        ('<a title="href=f" href="git+ssh://b/f"><!-- <a href=f> --><abbr href=f>', None),
        *(
            pytest.param(text * 200_000, None, id=f"endless {text}")
            for text in ("<a ", "<!--", '<a b="', "<a = ")
        ),
    ],
)
def test_links_lead_through_the_mirror(page: str, expected: str | None) -> None:
    assert rewritten(page.encode(), HTML, "http://a/p/", "/url/").decode() == (expected or page)


@pytest.mark.parametrize(
    ("page", "headers"),
    [
        (b"[]", JSON),
        (b'{"files": [{}]}', JSON),
        (gzip.compress(b"page")[:-4], HTML | {"Content-Encoding": "gzip"}),
        (b"<base href=/%s/>" % (b"a" * 1_000_000) + b"<a href=/>" * 100, HTML),
    ],
    ids=["list", "no url", "cut", "long links"],
)
def test_an_invalid_page_is_refused(page: bytes, headers: dict[str, str]) -> None:
    with pytest.raises(ProtocolError):
        rewritten(page, headers, "http://a/", "/url/")


def wheel(name: str) -> bytes:
    packed, folder = io.BytesIO(), f"{name}-1+cpu.dist-info"
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr(f"{name}.bin", FILE)
        metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: 1+cpu\n"
        archive.writestr(f"{folder}/METADATA", metadata)
        archive.writestr(f"{folder}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        archive.writestr(f"{folder}/RECORD", "")
    return packed.getvalue()


def fill_index(index: Source, storage: Source) -> list[str]:
    """Add a project for each kind of link and of page. Returns their names."""
    links = {"relative": "../../files/", "rooted": "/files/", "whole": storage.url("/files/")}
    links |= {"moved": "", "private": "/files/", "gzip": "/files/"}
    more = {"private": {"Cache-Control": "private"}, "gzip": {"Content-Encoding": "gzip"}}
    names = []
    for kind, link in links.items():
        for name, headers in ((f"{kind}html", HTML), (f"{kind}json", JSON)):
            file, packed = f"{name}-1%2Bcpu-py3-none-any.whl", wheel(name)
            (storage if kind == "whole" else index).files[f"/files/{file}"] = packed
            path, digest = f"/simple/{name}/", hashlib.sha256(packed).hexdigest()
            page = f'<!DOCTYPE html><a href="{link}{file}#sha256={digest}">file</a>'.encode()
            if headers is JSON:
                entry = {"filename": file.replace("%2B", "+"), "url": link + file}
                page = json.dumps({"files": [entry | {"hashes": {"sha256": digest}}]}).encode()
            if kind == "moved":
                index.redirects[path] = path = f"/files/{name}"
            index.files[path] = gzip.compress(page) if kind == "gzip" else page
            index.more[path] = headers | more.get(kind, {})
            names.append(name)
    return names


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.parametrize(
    "command",
    [
        ("pip", "install", "--disable-pip-version-check", "--no-compile"),
        ("uv", "pip", "install", "--python", sys.executable),
    ],
    ids=["pip", "uv"],
)
def test_installers_get_their_files_from_the_fleet(
    nodes: list[Machine], source: Source, tmp_path: Path, command: tuple[str, ...]
) -> None:
    with Source({}) as storage:
        names = fill_index(source, storage)
        for node, target in zip(nodes, "ab", strict=True):
            index = through(node, source.url("/simple/"))
            run_client(command[0], tmp_path, *command[1:], "-i", index, "--target", target, *names)
            assert all((tmp_path / target / f"{name}.bin").read_bytes() == FILE for name in names)
    asked = source.requests + storage.requests
    assert all(headers["User-Agent"].startswith("strew/") for *_, headers in asked)
    assert source.sent_bytes + storage.sent_bytes < 1.2 * len(names) * len(FILE)
    page = "/simple/wholehtml/"
    assert ask(nodes[0], source, path=page).body == source.files[page], "for other programs"


@pytest.mark.system
def test_uv_resolves_without_a_download(
    nodes: list[Machine], source: Source, tmp_path: Path
) -> None:
    fill_index(source, source)
    (tmp_path / "wanted.in").write_text("rootedhtml")
    links = through(nodes[0], source.url("/simple/rootedhtml/"))
    words = ("pip", "compile", "--python", sys.executable, "--no-index", "-f", links, "wanted.in")
    assert "rootedhtml==1+cpu" in run_client("uv", tmp_path, *words)
    assert source.sent_bytes < len(FILE) / 10


@pytest.mark.virtual
def test_a_change_while_a_node_stores_the_old_version_is_read_once(
    own_nodes: list[Machine], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def slowly(*arguments):
        await asyncio.sleep(1.0)
        await remember(*arguments)

    remember, new = Intake._remember, b"!" + FILE[1:]
    monkeypatch.setattr(Intake, "_remember", slowly)
    with Source({"/file": FILE}) as source:
        assert ask(own_nodes[0], source, Cache_Control="max-age=0").body == FILE
        source.files["/file"] = new
        for node in own_nodes:
            assert ask(node, source, Cache_Control="max-age=0").body == new
        assert source.sent_bytes < 2.5 * len(FILE)
