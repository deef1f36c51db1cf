"""A reading outlasts an outage of its source, and the next one goes on where it has ended."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import subprocess
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from msgspec import structs
from yarl import URL

from strew.api.formats.mirror_values import ImportReport, SourceRecord
from strew.content.digest import ArtifactId
from strew.errors import UnavailableError
from strew.mirrors.engine import contents, reading
from strew.mirrors.engine.originals import AtLocation
from strew.mirrors.imports import imports
from strew.mirrors.serving.sending import read_all
from strew.mirrors.sources.http import silence
from strew.mirrors.sources.reading.kept import SAMPLE_BYTES_MAX, SAMPLES_MAX, sample_ranges
from strew.mirrors.sources.reading.request_scheduler import RequestScheduler
from tests.agent import gossiping_fleet
from tests.mirrors.hub import publish
from tests.mirrors.sources.readings import MARK, Node, hidden_in, node_in, recorded_bytes
from tests.mirrors.urls import content, through
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.trees import content_of

SIZE_BYTES = 8_000_000
CUT_BYTES = SIZE_BYTES * 88 // 100
DATA = content(1, SIZE_BYTES)
OTHER = content(2, SIZE_BYTES)
MODIFIED = "Mon, 01 Jan 2001 00:00:00 GMT"
OF_NGINX = '"3a4fc880-7a1200"'


def refusing(status: int, name: str = "", offset: int = CUT_BYTES) -> Callable[[str, int], int]:
    """Refuses the requests for a file from an offset on."""
    return lambda path, first: status if path.endswith(name) and first >= offset else 0


def fix_validators(source: Source) -> None:
    """Let the validators stay whatever the bytes are, like those of a server that hashes the time
    and the size of a reproducible build."""
    source.etag, source.headers = f'"{"1" * 32}"', {"Last-Modified": MODIFIED}


@pytest.fixture
def source() -> Iterator[Source]:
    with Source({"/w.bin": DATA}) as source:
        yield source


# --- real processes ------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_push_says_why_it_waits_and_the_next_one_goes_on_after_a_kill(
    source: Source, tmp_path: Path
) -> None:
    files = {f"{number}.bin": content(number, 2_000_000) for number in range(5)}
    publish(source, "1" * 40, files, "org/model")
    source.refusing = refusing(500, "/4.bin", 1_000_000)
    with Fleet(tmp_path, empty=True) as fleet:
        at = fleet.tracker("serve", "--hf-upstream", source.url(""), "--mirror-upstream=127.0.0.1")
        words = ("push", "hf://org/model", "model:1", "--at", at.at)
        pushing = fleet.start(*words, "--deadline", "1h")
        assert "waits for the source: 127.0.0.1 answered 500" in pushing.event("warning")["message"]
        until(lambda: recorded_bytes(at.data) >= 9_000_000, "all that the hub gives")
        assert pushing.stop(signal.SIGINT) == 130
        at.running.kill()
        at.start()

        files["1.bin"] = content(9, 1_234_567)
        publish(source, "2" * 40, files, "org/model")
        source.refusing, source.sent_bytes = refusing(0), 0
        assert fleet.call(*words).code == 0
        assert source.sent_bytes < MARK * (1_234_567 + 1_000_000)
        assert fleet.call("get", "model:1", "--at", at.at).code == 0
        assert content_of(tmp_path / "model") == files
        until(lambda: not hidden_in(at.data), "the deletion of the remnant")


@pytest.mark.slow
def test_get_says_why_it_waits_for_a_hub(source: Source, tmp_path: Path) -> None:
    publish(source, "1" * 40, {"w.bin": DATA}, "org/model")
    source.refusing = refusing(500, "/w.bin")
    with Fleet(tmp_path, empty=True) as fleet:
        at = fleet.tracker("serve", "--hf-upstream", source.url(""), "--mirror-upstream=127.0.0.1")
        words = ("get", "hf://org/model", "--at", at.at, "--output", str(tmp_path / "model"))
        getting = fleet.start(*words, "--data", str(tmp_path / "getter"))
        assert "waits for the source" in getting.event("warning")["message"]
        source.refusing = refusing(0)
        getting.event("result")
        assert content_of(tmp_path / "model") == {"w.bin": DATA}
    assert source.sent_bytes < MARK * SIZE_BYTES


@pytest.mark.slow
@pytest.mark.system
def test_curl_goes_on_at_a_node_that_was_not_the_reader_after_a_stop(
    source: Source, tmp_path: Path
) -> None:
    def curl(node: Machine, name: str) -> subprocess.Popen[bytes]:
        url = through(node, source.url("/w.bin"))
        return subprocess.Popen(["curl", "-sf", "-C", "-", "-o", tmp_path / name, url])

    def has_most(name: str) -> bool:
        return (tmp_path / name).exists() and (tmp_path / name).stat().st_size > 0.85 * SIZE_BYTES

    source.pauses = {CUT_BYTES: (goes_on := threading.Event())}
    with Fleet(tmp_path, empty=True) as fleet:
        flags = ("--mirror", "url", "--mirror-upstream", "127.0.0.1")
        reader = fleet.member("one", *flags)
        other = fleet.member("two", *flags, by=[reader.at])
        fleet.all_know()
        with curl(reader, "first") as first:
            until(lambda: has_most("first"), "the bytes at the reader")
            with curl(other, "second") as second:
                until(lambda: has_most("second"), "the bytes at the other node")
                other.running.stop()
                reader.running.stop()
        assert first.returncode and second.returncode
        other.start()
        goes_on.set()
        assert curl(other, "second").wait() == 0
        assert (tmp_path / "second").read_bytes() == DATA
        assert source.sent_bytes < MARK * SIZE_BYTES
        until(lambda: not hidden_in(other.data), "the deletion of the remnant")


# --- one process, with short pauses --------------------------------------------------------------


@pytest.fixture
async def node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: Source
) -> AsyncIterator[Node]:
    async with node_in(tmp_path, monkeypatch, source.url("")) as node:
        yield node


@pytest.mark.slow
@pytest.mark.parametrize("offset", [0, CUT_BYTES])
async def test_a_patient_push_outlasts_an_outage(node: Node, source: Source, offset: int) -> None:
    def end_outage(report: ImportReport) -> None:
        if "answered 500" in report.outage:
            source.refusing = refusing(0)

    source.refusing = refusing(500, offset=offset)
    assert (await node.push(source.url("/w.bin"), end_outage, is_patient=True)).stage == "done"
    assert source.sent_bytes <= SIZE_BYTES + SAMPLES_MAX * SAMPLE_BYTES_MAX


@pytest.mark.slow
@pytest.mark.guard("invariant 12")
async def test_a_patient_push_notices_other_bytes_after_an_outage(
    node: Node, source: Source
) -> None:
    def end_outage(report: ImportReport) -> None:
        if report.outage:
            source.files["/w.bin"], source.refusing = OTHER, refusing(0)

    fix_validators(source)
    source.refusing = refusing(500)
    failed = await node.push(source.url("/w.bin"), end_outage, is_patient=True)
    assert "changed while it was read" in failed.reason
    assert await node.published(source.url("/w.bin")) == OTHER


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.parametrize("size_bytes", [10, 2_000_000])
@pytest.mark.parametrize("etag", [OF_NGINX, 'W/"1"', f'"{"1" * 32}"', ""])
async def test_a_push_reads_a_url_again_whatever_its_validators_say(
    node: Node, source: Source, etag: str, size_bytes: int
) -> None:
    source.etag, source.has_etag, source.headers = etag, bool(etag), {"Last-Modified": MODIFIED}
    for middle in (b"1", b"2"):
        half = DATA[: size_bytes // 2]
        source.files["/w.bin"] = half + middle + half
        is_same = await node.published(source.url("/w.bin")) == source.files["/w.bin"]
        assert is_same


@pytest.mark.slow
@pytest.mark.guard("invariant 12")
@pytest.mark.parametrize("is_patient", [False, True], ids=["next push", "same push"])
@pytest.mark.parametrize("is_changed", [False, True])
async def test_a_time_and_a_size_do_not_join_bytes_across_an_outage(
    node: Node, source: Source, is_patient: bool, is_changed: bool
) -> None:
    new = DATA[:100_000] + b"between samples" + DATA[100_015:] if is_changed else DATA

    def end_outage(report: ImportReport) -> None:
        if report.stage == "failed" or (report.outage and is_patient):
            source.files["/w.bin"], source.refusing = new, refusing(0)

    source.etag, source.headers = OF_NGINX, {"Last-Modified": MODIFIED}
    source.refusing = refusing(500)
    end_outage(report := await node.push(source.url("/w.bin"), end_outage, is_patient=is_patient))
    assert (report.stage == "done") == (is_patient and not is_changed)
    is_same = await node.published(source.url("/w.bin")) == new
    assert is_same


@pytest.mark.slow
@pytest.mark.guard("false success")
async def test_a_push_does_not_join_the_reading_of_an_older_file(
    node: Node, source: Source
) -> None:
    source.has_ranges, source.pauses = False, {CUT_BYTES: threading.Event()}
    await node.push(source.url("/w.bin"), lambda report: report.have_bytes and "leave")
    source.files["/w.bin"] = b"newer"
    report = await node.push(source.url("/w.bin"), lambda report: report.size_bytes > 5 and "leave")
    assert (report.stage, report.size_bytes) == ("done", 5)


@pytest.mark.slow
@pytest.mark.guard("invariant 12")
@pytest.mark.parametrize(
    ("is_mirror", "offset", "modified"),
    [
        (False, 0, MODIFIED),
        (False, CUT_BYTES - 900_000, MODIFIED),
        (False, SIZE_BYTES, "Tue, 02 Jan 2001 00:00:00 GMT"),
        (True, 0, MODIFIED),
    ],
    ids=["all", "the end", "the time", "at a mirror"],
)
async def test_a_file_that_was_replaced_with_the_same_etag_is_read_anew(
    node: Node,
    source: Source,
    is_mirror: bool,
    offset: int,
    modified: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    async def read() -> bytes:
        if not is_mirror:
            report = await node.push(source.url("/w.bin"))
            if report.artifact is None:
                raise UnavailableError(report.reason)
            return node.store.read_range(ArtifactId(report.artifact), 0, SIZE_BYTES)
        location = await node.running.sources.urls.location(URL(source.url("/w.bin")), 0.0, {})
        node.running.contents._failed_keys[location.key] = None  # so it asks no coordinator
        with node.running.contents.open(AtLocation(location)) as opened:
            return node.store.read_range(await opened.stored(), 0, SIZE_BYTES)

    fix_validators(source)
    source.cuts = [CUT_BYTES] if is_mirror else []
    source.refusing = refusing(500, offset=1 if is_mirror else CUT_BYTES)
    with pytest.raises(UnavailableError):
        await read()
    new = DATA[:100_000] + b"between samples" + DATA[100_015:offset] if offset else b""
    source.files["/w.bin"] = new = new + OTHER[offset:]
    source.headers["Last-Modified"], source.refusing = modified, refusing(0)
    assert await read() == new
    is_same_version = modified == MODIFIED
    assert ("from its first byte again" in capsys.readouterr().out) == is_same_version


@pytest.mark.slow
@pytest.mark.guard("invariant 12")
async def test_kept_bytes_that_differed_are_not_joined_with_their_replacement(
    node: Node, source: Source
) -> None:
    fix_validators(source)
    source.refusing = refusing(500)
    assert (await node.push(source.url("/w.bin"))).stage == "failed"
    source.files["/w.bin"], source.sent_bytes = OTHER, 0
    source.refusing = lambda _, first: 500 * (first > 1_000_000 and source.sent_bytes > 0)
    assert (await node.push(source.url("/w.bin"))).stage == "failed"
    assert 0 < recorded_bytes(node.store.folder) <= source.sent_bytes


@pytest.mark.parametrize("size_bytes", [64, 1000, 300_000, 10**12])
def test_samples_are_a_small_share_with_the_end(size_bytes: int) -> None:
    places = sample_ranges(size_bytes)
    assert places[0][1] == size_bytes and (len(places) == 1 or places[-1][0] == 0)
    assert 0 < sum(end - first for first, end in places) <= size_bytes / 50


@pytest.mark.slow
@pytest.mark.parametrize(("status", "code"), [(500, "unavailable"), (403, "denied")])
async def test_the_next_push_goes_on(node: Node, source: Source, status: int, code: str) -> None:
    source.refusing = lambda _, first: (
        status * (first >= CUT_BYTES or (not first and source.sent_bytes > 0))
    )
    failed = await node.push(source.url("/w.bin"), is_patient=status == 403)
    assert (failed.stage, failed.code) == ("failed", code)
    source.refusing = refusing(0)
    assert await node.published(source.url("/w.bin")) == DATA
    assert source.sent_bytes < MARK * SIZE_BYTES


@pytest.mark.slow
async def test_a_remnant_goes_when_its_room_is_needed(node: Node, source: Source) -> None:
    source.refusing = refusing(500)
    assert (await node.push(source.url("/w.bin"))).stage == "failed"
    assert [stored.state for stored in node.store.artifacts()] == ["partial"]
    space = node.running.host._process.space
    space.apply(structs.replace(node.running.host.settings, store_limit_bytes=1))
    await gossiping_fleet.until(lambda: not node.running.host._process.artifacts.held)
    await space.keep_limits()
    await node.until_clean()


@pytest.mark.slow
async def test_a_cancelled_push_is_resumed(
    node: Node, source: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    source.refusing = refusing(500)
    with monkeypatch.context() as hurried:
        hurried.setattr(imports, "OUTAGE_S", 60.0)
        hurried.setattr(imports, "UNWANTED_S", 1.0)
        hurried.setattr(contents, "IDLE_S", 0.0)
        await node.push(source.url("/w.bin"), lambda report: report.outage and "leave")
        await gossiping_fleet.until(lambda: not node.running.contents._running)
    source.refusing = refusing(0)
    assert await node.published(source.url("/w.bin")) == DATA
    assert source.sent_bytes < MARK * SIZE_BYTES


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "logged"),
    [("content", ""), ("no ranges", "it has no ranges"), ("ranges refused", "it has no ranges")],
)
async def test_a_file_begins_again_if_it_must(
    node: Node, source: Source, change: str, logged: str, capsys: pytest.CaptureFixture[str]
) -> None:
    source.refusing = refusing(500)
    assert (await node.push(source.url("/w.bin"))).stage == "failed"
    source.refusing = refusing(0)
    if change == "content":
        source.files["/w.bin"] = OTHER
    elif change == "no ranges":
        source.has_ranges = False
    else:
        source.refusing = lambda *_: 403 if "Range" in source.requests[-1][2] else 0
    assert await node.published(source.url("/w.bin")) == source.files["/w.bin"]
    assert logged in capsys.readouterr().out


@pytest.mark.parametrize("why", ["no validator", "gone"])
async def test_bytes_of_no_use_are_deleted(
    node: Node, source: Source, why: str, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse_near_the_end(path: str, first: int) -> int:
        """The last ranges may be requested before the earlier ones are sent."""
        if max(first, source.sent_bytes) <= 0.8 * SIZE_BYTES:
            return 0
        source.refusing = refusing(status, offset=0)
        return status

    source.has_etag, status = why == "gone", 404 if why == "gone" else 500
    source.cuts = [] if why == "gone" else [CUT_BYTES]
    source.refusing = refuse_near_the_end
    assert (await node.push(source.url("/w.bin"))).stage == "failed"
    await node.until_clean()
    assert ("begins at the first byte" in capsys.readouterr().out) == (why == "no validator")


@pytest.mark.slow
async def test_a_mirror_begins_again_if_ranges_are_refused(node: Node, source: Source) -> None:
    location = await node.running.sources.urls.location(URL(source.url("/w.bin")), 0.0, {})
    source.cuts, source.refusing = [CUT_BYTES], refusing(500, offset=1)
    with node.running.contents.open(AtLocation(location)) as cut, pytest.raises(UnavailableError):
        await cut.stored()
    source.refusing = lambda *_: 403 if "Range" in source.requests[-1][2] else 0
    node.running.contents._failed_keys[location.key] = None  # the coordinator keeps the refusal
    with node.running.contents.open(AtLocation(location)) as again:
        assert await read_all(again, SIZE_BYTES) == DATA
        await again.stored()
        await node.until_clean()


async def test_an_earlier_file_gets_its_turns_before_one_that_began_sooner() -> None:
    scheduler = RequestScheduler()
    later, earlier, next_of_earlier = (scheduler.next_position(rank) for rank in (1, 0, 0))
    assert earlier < next_of_earlier < later


@pytest.mark.slow
async def test_only_the_wrong_file_of_a_model_is_read_again(node: Node, source: Source) -> None:
    files = {"a.bin": DATA, "b.bin": content(3, 4_000_000)}
    publish(source, "1" * 40, files, "org/model")
    source.files[path := f"/storage/{'1' * 40}/b.bin"] = content(4, 4_000_000)
    assert "digest of 'b.bin'" in (await node.push("hf://org/model")).reason
    source.files[path], source.sent_bytes = files["b.bin"], 0
    assert await node.published("hf://org/model") == DATA + files["b.bin"]
    assert source.sent_bytes < MARK * 4_000_000


@pytest.mark.virtual
async def test_a_silent_host_is_waited_for_once_in_a_while() -> None:
    hosts, now = silence.SilentHosts(), asyncio.get_running_loop().time

    async def waited_s(url: str, answers_s: float = 99.0, **headers: str) -> float:
        began_s, copy = now(), SourceRecord("1", headers=headers)
        with contextlib.suppress(UnavailableError):
            async with reading.answered_within(7.0, URL(url), hosts, copy):
                await asyncio.sleep(answers_s)
        return round(now() - began_s, 1)

    assert [await waited_s(f"https://a/{name}") for name in "xyz"] == [7.0, 0.5, 0.5]
    assert await waited_s("https://b/x") == 7.0
    assert await waited_s("https://a/x", **{"Cache-Control": "must-revalidate"}) == 7.0
    await asyncio.sleep(silence.AWAY_S)
    assert await waited_s("https://a/x") == 7.0
    assert [await waited_s("https://a/x", answers_s) for answers_s in (0.1, 3.0)] == [0.1, 3.0]
