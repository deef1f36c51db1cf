"""Content that arrives faster than its link allows, because a quarter of its bytes travel."""

import pytest
from msgspec.structs import replace

from strew.cli.views import transfer as transfer_text
from strew.cli.views.report import report_lines
from strew.content.bitfield import Bitfield
from strew.telemetry.board import Board
from strew.telemetry.board_copy import BoardCopy
from strew.telemetry.protocol import ChunkSource, Downlink, Uplink
from strew.telemetry.recorder import Recorder
from strew.telemetry.recording import Recording
from strew.telemetry.report import report_of
from strew.telemetry.site_map import SiteMap
from strew.telemetry.steps import at_once
from strew.telemetry.timeline import LinkStates
from strew.telemetry.transfer_stats import TransferStats
from strew_experiments.sim.like import like
from tests.telemetry import fleets
from tests.telemetry.boards import PUBLISHED_S, board, machine, origin, peer, telemetry

RATE = 25.0
"""The rate of all links. 1000 bytes of content take 250 on them, and so 10 s."""


def report(on: Board, number: int, chunks: int, **fields: object) -> None:
    """A machine reports after a second for each chunk."""
    values: dict[str, object] = {
        "received_near_bytes": 100 * chunks,
        "received_saved_bytes": 75 * chunks,
        "received_bytes_per_s": 100.0 if chunks else 0.0,
        "fastest_received_bytes_per_s": RATE,
        "elapsed_s": float(chunks),
    }
    found = telemetry(set(range(chunks)), **values | fields)
    on.add_telemetry(peer(number), found, PUBLISHED_S + chunks, rates=(RATE, RATE))


def halfway() -> Board:
    on = board()
    for announce in (origin(), machine(1), machine(2)):
        on.add_announce(announce, PUBLISHED_S)
    sent = {"origin": True, "sent_bytes": 500, "sent_saved_bytes": 375, "sent_bytes_per_s": 100.0}
    on.add_telemetry(peer(0), telemetry(set(range(10)), **sent), PUBLISHED_S, rates=(RATE, RATE))
    report(on, 1, 5, entered_bytes=125)
    report(on, 2, 0)
    return on


def shown(on: Board, at_s: float) -> BoardCopy:
    at_once(on.changes.mark_sent(PUBLISHED_S + at_s))
    return BoardCopy(at_once(on.view(PUBLISHED_S + at_s, 1, {}, None)))


def test_the_bound_is_that_of_the_packed_bytes_also_for_a_machine_that_has_none_yet() -> None:
    progress = shown(halfway(), 5.0).progress
    assert (progress.line_seconds, progress.bound_seconds) == (10.0, 11.0)
    assert (progress.received_bytes, progress.received_saved_bytes) == (500, 375)
    assert progress.origin_sent_ratio == 0.5


def test_no_rate_that_is_shown_is_above_that_of_the_link() -> None:
    copy = shown(halfway(), 5.0)
    lines = transfer_text.block(copy, "app:1", 100, 40)
    text = "\n".join("".join(part for part, _ in line) for line in lines)
    assert "fleet 25 B/s" in text and "origin 25 B/s" in text
    assert "all machines received 125 B (packing saved 375 B)" in text
    assert [transfer_text.rates_of(row) for row in copy.machines] == [(0, 25), (25, 0), (0, 0)]


def test_one_packed_copy_that_enters_a_site_counts_as_one() -> None:
    on = halfway()
    at_once(on.set_sites(SiteMap({peer(0): "centre", peer(1): "far", peer(2): "far"}, {"far": 5})))
    assert shown(on, 5.0).progress.line_seconds == 50.0
    report(on, 1, 10, entered_bytes=250)
    report(on, 2, 10)
    assert [site.copies for site in shown(on, 10.0).by_site()] == [None, 1.0]


def test_an_origin_need_not_send_what_all_machines_have() -> None:
    on = halfway()
    for number in (1, 2):
        report(on, number, 0, reused_bytes=900)
    assert shown(on, 1.0).progress.bound_seconds == pytest.approx(1.1 * 100 / RATE)


def recorded(origin_sent_bytes: int = 1000) -> Recording:
    """A machine waits 2 s for the origin, and then receives at the rate of its link."""
    stats = TransferStats(fleets.ARTIFACT, 0.0, fetches=True)
    stats.found(Bitfield(fleets.CHUNKS), [250] * fleets.CHUNKS)
    stats.sample(2.0, LinkStates(Downlink.STARTING, Uplink.UNWANTED))
    receiving = LinkStates(Downlink.RECEIVING, Uplink.UNWANTED)
    for index in range(fleets.CHUNKS):
        stats.received(index, ChunkSource.ORIGIN, 250, 187 + index % 2)
        stats.sample(4.5 + 2.5 * index, receiving)
    stats.end(12.0, receiving, failed=False)
    done = stats.telemetry(12.0, Bitfield.full(fleets.CHUNKS), timeline=True)
    sent = replace(fleets.origin(origin_sent_bytes), sent_saved_bytes=origin_sent_bytes * 3 // 4)
    recorder = Recorder(fleets.SPREAD)
    for number, swarm in enumerate((sent, done)):
        message = fleets.telemetry_of(number, swarm, rate=RATE)
        recorder.add(fleets.address_of(number), message, swarm, fleets.PUBLISHED + 12.0)
    return recorder.snapshot().recording()


def test_a_report_finds_the_time_that_was_lost() -> None:
    recording = recorded()
    found = report_of(recording)
    assert (found.line_seconds, found.bound_seconds, found.ratio_to_bound) == (10.0, 10.0, 1.2)
    assert found.causes[0].cause == "start"
    assert found.causes[0].seconds == pytest.approx(2.0, abs=0.05) == found.lost_seconds
    assert sum(recording.fleet.origin_sent_bytes) == pytest.approx(250, abs=30)
    text = "\n".join(report_lines(found))
    assert "for 250 B (packing saved 750 B)" in text
    assert "sent 1.00 times the size before packing" in text


def test_a_transfer_may_end_before_the_origin_reports_what_it_sent() -> None:
    assert report_of(recorded(origin_sent_bytes=0)).origin.sent_ratio == 1.0


def test_a_simulation_of_the_transfer_sends_as_many_bytes() -> None:
    assert like(recorded(), 1)[0].size_bytes == 250
