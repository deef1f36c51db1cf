"""Programs download URLs through real nodes; the source counts what it sends."""

from __future__ import annotations

import base64
import hashlib
import http.client
import re
import shutil
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from aiohttp import test_utils

from strew.api.formats.problem import HttpRefusal
from strew.errors import UnavailableError
from strew.mirrors.service import Mirrors
from strew.mirrors.serving.body import WITHHELD_BYTES
from strew.settings.config import load
from tests.mirrors.urls import (
    CUT,
    MIRROR,
    SIZE_BYTES,
    WITHIN_S,
    content,
    opened,
    read,
    read_by_all,
    saved_by,
    three_mirrors,
    through,
)
from tests.mirrors.urls import own_nodes as own_nodes
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet, Machine
from tests.support.processes import until

NAMES = ("one", "two", "three")


def source_bytes(node: Machine) -> float:
    """What it read from sources."""
    metric = rb"^strew_door_source_bytes_total (\S+)"
    found = re.search(metric, node.api.bytes("/metrics"), re.MULTILINE)
    return float(found[1]) if found else 0.0


def status(node: Machine, url: str, **headers: str) -> int:
    with pytest.raises(urllib.error.HTTPError) as error:
        read(node, url, **headers)
    return error.value.code


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with three_mirrors(tmp_path_factory.mktemp("mirrors")) as fleet:
        yield fleet


@pytest.fixture
def nodes(fleet: Fleet) -> list[Machine]:
    return [fleet.machines[name] for name in NAMES]


@pytest.mark.slow
@pytest.mark.story
def test_a_fleet_reads_a_url_once(nodes: list[Machine]) -> None:
    files = {"/file?signature=secret": content(1)}
    url = "/file?signature=secret"
    with Source(files) as source:
        assert read_by_all(nodes, source.url(url)) == [files[url]] * 3
        assert source.sent_bytes == SIZE_BYTES
        assert [method for method, *_ in source.requests] == ["GET"]
        at = source.url(url)
    assert read(nodes[1], at) == files[url], "the source is away now"
    for node in nodes:
        assert "secret" not in node.running.errors
        assert "secret" not in saved_by(node)


@pytest.mark.slow
def test_with_a_tracker_too_and_for_who_comes_later(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet, Source({"/file": content(2)}) as source:
        tracker = fleet.tracker("tracker")
        nodes = [fleet.member(name, *MIRROR, by=[tracker.at]) for name in NAMES]
        assert read_by_all(nodes[:2], source.url("/file")) == [content(2)] * 2
        source.limited, source.limiting = 1000, (503, {})
        assert read(nodes[2], source.url("/file")) == content(2)
        tracker.running.stop()
        tracker.start()  # it knows nothing, and believes only a node that the source has answered
        source.limited = 0
        assert read(nodes[0], source.url("/file")) == content(2)
        late = fleet.member("late", *MIRROR, by=[tracker.at])
        assert read(late, source.url("/file")) == content(2)
        assert source.sent_bytes == SIZE_BYTES


@pytest.mark.slow
def test_who_joins_later_is_served_by_the_fleet(fleet: Fleet, nodes: list[Machine]) -> None:
    """Without a tracker it is a member that knows who has what."""
    with Source({"/file": content(14)}) as source:
        url = source.url("/file")
        assert read(nodes[2], url) == content(14)
    late = fleet.member("late", *MIRROR, by=[nodes[1].at])
    fleet.all_know()
    assert read(late, url) == content(14)


@pytest.mark.slow
def test_ranges_and_conditions(nodes: list[Machine]) -> None:
    with Source({"/file": content(3)}) as source:
        url = source.url("/file")
        with urllib.request.urlopen(through(nodes[0], url), timeout=WITHIN_S) as answer:
            etag = answer.headers["ETag"]
            assert answer.headers["Content-Length"] == str(SIZE_BYTES)
            assert answer.headers["Content-Security-Policy"] == "sandbox"
        for span, part in (
            ("bytes=0-0", content(3)[:1]),
            ("bytes=1000000-", content(3)[1_000_000:]),
            ("bytes=-7", content(3)[-7:]),
        ):
            assert read(nodes[1], url, Range=span) == part
        assert read(nodes[1], url, **{"Range": "bytes=5-", "If-Range": '"other"'}) == content(3)
        assert status(nodes[1], url, Range=f"bytes={SIZE_BYTES}-") == 416
        assert status(nodes[1], url, **{"If-None-Match": etag}) == 304


def test_conditions_by_time(nodes: list[Machine]) -> None:
    earlier, modified = "Wed, 01 Jan 2020 00:00:00 GMT", "Thu, 02 Jan 2020 00:00:00 GMT"
    with Source({"/file": b"content"}) as source:
        source.has_etag, source.headers["Last-Modified"] = False, modified
        url = source.url("/file")
        assert read(nodes[0], url, **{"If-Modified-Since": earlier}) == b"content"
        assert status(nodes[0], url, **{"If-Modified-Since": modified}) == 304
        assert status(nodes[0], url, **{"If-Unmodified-Since": earlier}) == 412
        assert status(nodes[0], url, **{"If-Match": '"other"'}) == 412
        tagged = {"If-None-Match": '"other"', "If-Modified-Since": modified}
        assert read(nodes[0], url, **tagged) == b"content"
        assert read(nodes[0], url, **{"Range": "bytes=3-", "If-Range": modified}) == b"tent"
        assert read(nodes[0], url, **{"Range": "bytes=3-", "If-Range": earlier}) == b"content"


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_signed_urls_share_a_content_but_not_the_right_to_it(nodes: list[Machine]) -> None:
    signed = [f"/file?X-Amz-Date={number}&X-Amz-Signature=secret{number}" for number in range(4)]
    with Source(dict.fromkeys(signed[:3], content(15))) as source:
        for node, path in zip(nodes, signed, strict=False):
            assert read(node, source.url(path)) == content(15)
        assert source.sent_bytes == SIZE_BYTES + len(nodes)
        for path in ("/file", signed[3]):
            assert status(nodes[0], source.url(path)) == 404
        source.files[signed[3]] = content(16)
        assert read(nodes[0], source.url(signed[3])) == content(16)
    assert not [node for node in nodes if "secret" in node.running.errors]


@pytest.mark.slow
@pytest.mark.guard("invariant 12")
@pytest.mark.parametrize("has_etag", [True, False])
def test_a_cut_of_the_source_never_mixes_versions(nodes: list[Machine], has_etag: bool) -> None:
    with Source({"/same": content(17), "/changing": content(17)}) as source:
        source.has_etag, source.cuts = has_etag, [1_000_000]
        source.before = lambda _: source.cuts or source.files.update({"/changing": content(18)})
        assert read(nodes[0], source.url("/same")) == content(17)
        source.files["/changing"], source.cuts = content(17), [1_000_000]
        source.pauses[900_000] = threading.Event()
        with opened(nodes[0], source.url("/changing")) as answer:
            answer.read(100_000)
            source.pauses[900_000].set()
            with pytest.raises(CUT):
                answer.read()


@pytest.mark.system
@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_curl_resumes(nodes: list[Machine], tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(content(4)[:1_234_567])
    with Source({"/file": content(4)}) as source:
        words = ["curl", "-sS", "--fail", "-C", "-", "-O", through(nodes[2], source.url("/file"))]
        subprocess.run(words, cwd=tmp_path, check=True, timeout=WITHIN_S)
    assert (tmp_path / "file").read_bytes() == content(4)


@pytest.mark.slow
def test_without_a_length(nodes: list[Machine]) -> None:
    with Source({"/file": content(5), "/empty": b""}) as source:
        source.has_length = False
        assert read(nodes[0], source.url("/file")) == content(5)
        assert read(nodes[1], source.url("/file")) == content(5)
        assert read(nodes[1], source.url("/empty")) == b""


@pytest.mark.slow
@pytest.mark.virtual
def test_programs_get_bytes_before_their_node_does(own_nodes: list[Machine]) -> None:
    """A content without a length reaches other nodes only when it is complete."""
    with Source({"/slow": content(26)}) as source:
        source.has_length, source.pauses[1_000_000] = False, threading.Event()
        url = source.url("/slow")
        with opened(own_nodes[0], url) as first, opened(own_nodes[1], url) as second:
            begin = second.read(1)
            source.pauses[1_000_000].set()
            assert first.read() == begin + second.read() == content(26)


def test_bytes_arrive_before_the_source_has_sent_all(nodes: list[Machine]) -> None:
    with Source({"/file": content(6)}) as source:
        source.pauses[SIZE_BYTES // 2] = threading.Event()
        url = through(nodes[1], source.url("/file"))
        with urllib.request.urlopen(url, timeout=WITHIN_S) as answer:
            first = answer.read(100_000)
            assert source.sent_bytes <= SIZE_BYTES // 2
            source.pauses[SIZE_BYTES // 2].set()
            assert first + answer.read() == content(6)


def test_a_wrong_digest_never_gives_a_whole_file(nodes: list[Machine]) -> None:
    with Source({"/file": content(7)}) as source:
        source.headers["Repr-Digest"] = f"sha-256=:{'A' * 43}=:"
        with pytest.raises(CUT):
            read(nodes[0], source.url("/file"))


@pytest.mark.slow
@pytest.mark.guard("invariant 12")
@pytest.mark.parametrize("fault", ["changed", "wrong"])
def test_a_download_that_was_cut_for_its_content_is_not_resumed(
    nodes: list[Machine], fault: str
) -> None:
    """Each node refuses, whether it read the source or not; a new download succeeds at once."""
    right, path = content(19), f"/{fault}"
    with Source({path: content(20)}) as source, ExitStack() as stack:
        url = source.url(path)
        source.pauses[1_000_000] = threading.Event()
        if fault == "wrong":
            digest = base64.b64encode(hashlib.sha256(right).digest()).decode()
            source.headers["Repr-Digest"] = f"sha-256=:{digest}:"
        else:
            source.cuts = [2_000_000]
        answers = [stack.enter_context(opened(node, url)) for node in nodes[:2]]
        for answer in answers:
            answer.read(500_000)
        source.files[path] = right
        source.pauses[1_000_000].set()
        for node, answer in zip(nodes, answers, strict=False):
            with pytest.raises(CUT):
                answer.read()
            assert read(node, url) == right
            assert status(node, url, Range="bytes=500000-") == 412
        assert read(nodes[2], url, Range="bytes=500000-") == right[500_000:]


@pytest.mark.parametrize("read_bytes", [30_000, 10_000], ids=["all read", "end unread"])
def test_ranges_of_a_changed_file_are_refused_only_if_the_old_one_was_cut(
    nodes: list[Machine], read_bytes: int
) -> None:
    """The whole file fits into the buffers of the connection, so the node has sent all of it."""
    path = f"/changed-{read_bytes}"
    with Source({path: content(26, 30_000)}) as source:
        url = source.url(path)
        with closing(http.client.HTTPConnection(nodes[0].at, timeout=WITHIN_S)) as connection:
            connection.request("GET", f"/url/{url}")
            with connection.getresponse() as answer:
                answer.read(read_bytes)
                read(nodes[0], url)  # it ends after the first response was sent
        source.files[path] = content(27, 30_000)
        for span, part in (("10000-", slice(10_000, None)), ("5000-5099", slice(5000, 5100))):
            headers = {"Range": f"bytes={span}", "Cache-Control": "no-cache"}
            if read_bytes == 30_000:
                assert read(nodes[0], url, **headers) == source.files[path][part]
            else:
                assert status(nodes[0], url, **headers) == 412


@pytest.mark.slow
def test_ranges_far_ahead_get_bytes_from_the_source(nodes: list[Machine]) -> None:
    with Source({"/far": content(21)}) as source:
        source.pauses[500_000] = threading.Event()
        url = source.url("/far")
        assert (
            read(nodes[0], url, Range="bytes=2000000-2099999") == content(21)[2_000_000:2_100_000]
        )
        with opened(nodes[1], url, Range="bytes=2500000-") as answer:
            first = answer.read(1)
            source.pauses[500_000].set()
            assert first + answer.read() == content(21)[2_500_000:]


@pytest.mark.slow
@pytest.mark.guard("invariant 12")
def test_only_small_ranges_are_relayed_and_never_the_end_of_a_file_with_a_digest(
    nodes: list[Machine],
) -> None:
    """Parallel downloaders would read the source twice, and end well with wrong bytes."""
    with Source({"/parts": content(23)}) as source, ExitStack() as stack:
        source.headers["Repr-Digest"] = f"sha-256=:{'A' * 43}=:"
        source.pauses = {500_000: threading.Event(), 2_500_000: threading.Event()}
        spans = ("bytes=1000000-1999999", f"bytes={SIZE_BYTES - 1000}-{SIZE_BYTES - 1}")
        url = source.url("/parts")
        answers = [stack.enter_context(opened(nodes[0], url, Range=span)) for span in spans]
        assert all(answer.read(1) for answer in answers)
        assert source.sent_bytes < 600_000
        source.pauses[500_000].set()
        answers[0].read(1_000_000 - WITHHELD_BYTES)  # so the node has all of this range
        source.pauses[2_500_000].set()
        for answer in answers:
            with pytest.raises(CUT):
                answer.read()


@pytest.mark.slow
@pytest.mark.guard("invariant 12")
def test_no_resume_joins_versions_after_a_restart(tmp_path: Path) -> None:
    """Clients also take 416 for success, and wget skips what it has after 200."""
    paths = ("/same", "/other", "/shorter", "/unsized")
    with Fleet(tmp_path, empty=True) as fleet, Source(dict.fromkeys(paths, content(24))) as source:
        node = fleet.member("node", *MIRROR)
        source.pauses[1_000_000] = threading.Event()
        for path in paths:
            with opened(node, source.url(path)) as answer:
                answer.read(500_000)
        node.running.stop()
        source.pauses[1_000_000].set()
        source.files |= {"/other": content(25), "/shorter": b"new", "/unsized": content(25)}
        node.start()
        assert read(node, source.url("/same"), Range="bytes=500000-") == content(24)[500_000:]
        for path in paths[1:]:
            source.has_length = path != "/unsized"
            assert status(node, source.url(path), Range="bytes=500000-") == 412


@pytest.mark.slow
def test_a_node_that_has_lost_a_content_delays_nobody(nodes: list[Machine]) -> None:
    with Source({"/lost": content(22, 1234)}) as source:
        url = source.url("/lost")
        assert read(nodes[0], url) == content(22, 1234)
        files = nodes[0].data / "held/cache"

        def stored() -> list[Path]:
            return [path for path in files.glob("[0-9a-f]" * 64) if path.stat().st_size == 1234]

        until(stored, "the content to be stored", WITHIN_S)
        stored()[0].unlink()
        assert read(nodes[1], url) == content(22, 1234)


def test_refusals_name_their_cause(nodes: list[Machine]) -> None:
    with Source({}) as source:
        assert status(nodes[0], source.url("/file")) == 404
        assert status(nodes[0], f"http://localhost:{source.port}/file") == 403
        assert status(nodes[0], f"http://user:word@127.0.0.1:{source.port}/file") == 400
        assert status(nodes[0], "file:///etc/passwd") == 400
        assert len(source.requests) == 1


@pytest.mark.slow
def test_the_source_is_asked_whether_a_content_changed(tmp_path: Path) -> None:
    """A process that starts does not know when that was asked last."""
    with Fleet(tmp_path, empty=True) as fleet, Source({"/file": content(8)}) as source:
        node = fleet.member("node", *MIRROR, "--mirror-keep", "5M")
        url = source.url("/file")
        assert read(node, url) == content(8)
        node.running.stop()
        node.start()
        assert read(node, url) == content(8)
        assert source.sent_bytes == SIZE_BYTES
        node.running.stop()
        source.files["/file"] = content(9)
        node.start()
        assert read(node, url) == content(9)
        # room for one: the other is deleted
        source.files["/other"] = content(10)
        assert read(node, source.url("/other")) == content(10)
        until(
            lambda: _size_bytes(node.data / "held/cache") < 5_000_000, "room to be made", WITHIN_S
        )
        source.files["/large"] = content(11, 6_000_000)
        assert read(node, source.url("/large")) == source.files["/large"]
        assert _size_bytes(node.data / "held/cache") < 5_000_000


def _size_bytes(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


async def test_only_this_machine_may_ask() -> None:
    flags = {"mirror": ["url"], "mirror-allow": ["192.0.2.0/25"]}
    mirrors = Mirrors(load(flags, environ={}, role="node").settings)
    for caller, is_allowed in (
        ("127.0.0.1", True),
        ("::ffff:127.0.0.1", True),
        ("192.0.2.7", True),
        ("192.0.2.200", False),
    ):
        transport = Mock()
        transport.get_extra_info.side_effect = lambda name, default=None, at=caller: (
            (at, 1) if name == "peername" else default
        )
        request = test_utils.make_mocked_request(
            "GET", "/url/http://127.0.0.1/", transport=transport
        )
        with pytest.raises((HttpRefusal, UnavailableError)) as refused:
            await mirrors.handlers()["url"](request)
        if is_allowed:  # it gets as far as the process, which does not run
            assert refused.match("starts or stops")
        else:
            assert isinstance(refused.value, HttpRefusal) and refused.value.status == 403


async def test_no_mirror_is_open_by_default() -> None:
    mirrors = Mirrors(load({}, environ={}, role="node").settings)
    for mirror, op in (("url", "url"), ("hf", "hf"), ("hf", "hf-paths")):
        with pytest.raises(HttpRefusal, match="is off here") as refused:
            await mirrors.handlers()[op](test_utils.make_mocked_request("GET", f"/{mirror}/x"))
        assert refused.value.status == 404
        assert refused.value.hint == f"start this node with --mirror {mirror}"


@pytest.mark.slow
def test_another_node_goes_on_when_the_reader_dies(tmp_path: Path) -> None:
    size_bytes = 20_000_000
    whole = content(12, size_bytes)
    with (
        Fleet(tmp_path, empty=True) as fleet,
        Source({"/file": whole}) as source,
        ExitStack() as stack,
    ):
        pause = source.pauses[3 * size_bytes // 4] = threading.Event()
        tracker = fleet.tracker("tracker")
        nodes = [fleet.member(name, *MIRROR, by=[tracker.at]) for name in NAMES]
        fleet.all_know()
        answers = {node: stack.enter_context(opened(node, source.url("/file"))) for node in nodes}
        begun = {node: answer.read(size_bytes // 2) for node, answer in answers.items()}
        (reader,) = (node for node in nodes if source_bytes(node))
        reader.kill()
        pause.set()
        for node in nodes:
            if node is not reader:
                assert begun[node] + answers[node].read() == whole
        assert source.sent_bytes < 1.5 * size_bytes, "it was not read again from the start"


@pytest.mark.slow
@pytest.mark.virtual
def test_a_faster_site_takes_the_source_over_from_a_slow_branch(tmp_path: Path) -> None:
    whole = content(13, 6_000_000)
    with Fleet(tmp_path, empty=True) as fleet, Source({"/file": whole}, rate=100e3) as source:
        tracker = fleet.tracker("tracker", "--zone", "dc/all")
        branch, centre = (
            fleet.member(site, *MIRROR, "--zone", f"{site}/all", by=[tracker.at])
            for site in ("branch", "dc")
        )
        fleet.all_know()
        with opened(branch, source.url("/file")) as slow:
            begun = slow.read(1)
            source.rate = 0.0  # for the answers that begin from now on
            assert read(centre, source.url("/file")) == whole
            assert begun + slow.read() == whole
        assert 0 < source_bytes(branch) < len(whole) // 4


@pytest.mark.slow
@pytest.mark.virtual
def test_others_go_on_when_the_member_that_decides_dies(tmp_path: Path) -> None:
    """Without a tracker: the one that has run for the longest time, which may also be the reader.
    What it alone had is read again."""
    size_bytes = 20_000_000
    whole = content(14, size_bytes)
    with Fleet(tmp_path, empty=True) as fleet, Source({"/file": whole}, rate=8e6) as source:
        first = fleet.member("first", *MIRROR)
        nodes = [fleet.member(name, *MIRROR, by=[first.at]) for name in NAMES]
        fleet.all_know()
        with ThreadPoolExecutor() as pool:
            got = [pool.submit(read, node, source.url("/file")) for node in nodes]
            until(lambda: source.sent_bytes > size_bytes // 2, "half of it", WITHIN_S)
            first.kill()
            assert all(found.result() == whole for found in got)
        assert source.sent_bytes < 2 * size_bytes


@pytest.mark.slow
@pytest.mark.virtual
def test_a_pause_of_the_source_does_not_end_clients(own_nodes: list[Machine]) -> None:
    with Source({"/file": content(13)}) as source:
        source.pauses[SIZE_BYTES // 2] = pause = threading.Event()
        threading.Timer(15.0, pause.set).start()
        assert read(own_nodes[0], source.url("/file"), within_s=10.0) == content(13)
