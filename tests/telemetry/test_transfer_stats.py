"""What a node keeps of one artifact's way."""

import itertools
import random

import pytest

from strew.content.bitfield import Bitfield
from strew.protocol.messages import PeerId
from strew.telemetry.protocol import (
    TICKS_PER_S,
    ChunkSource,
    Downlink,
    Telemetry,
    Uplink,
    decode_telemetry,
    encode_telemetry,
)
from strew.telemetry.timeline import LinkStates
from strew.telemetry.transfer_stats import TransferStats, sample_every_s

ARTIFACT = "blake3:" + "1" * 64
RECEIVING = LinkStates(Downlink.RECEIVING, Uplink.UNWANTED)
AWAITING = LinkStates(Downlink.RECEIVING, Uplink.SENDING, awaiting=True)


def test_the_timeline_covers_a_whole_fetch() -> None:
    stats = TransferStats(ARTIFACT, 10.0, fetches=True)
    stats.found(Bitfield(4, 0b0001), [10, 20, 30, 40])
    stats.sample(10.1, LinkStates(Downlink.STARTING, Uplink.UNWANTED))
    stats.received(1, ChunkSource.ORIGIN, 20)
    stats.sample(10.2, RECEIVING)
    stats.received(2, ChunkSource.NEAR, 30)
    stats.sample(10.3, AWAITING)
    stats.received(3, ChunkSource.FAR, 40)
    stats.store_s, stats.write_s = 0.03, 0.01
    stats.end(10.4, LinkStates(Downlink.FINISHING, Uplink.SENDING), failed=False)
    telemetry = stats.telemetry(12.0, Bitfield.full(4), timeline=True)
    assert telemetry.sources == "4123"
    assert telemetry.reused_bytes == 10 and stats.received_bytes == 90
    assert telemetry.down[Downlink.RECEIVING] == pytest.approx(0.5)
    assert telemetry.up[Uplink.SENDING] == pytest.approx(0.5)
    assert telemetry.elapsed_s == pytest.approx(2.0), "also when it is over"
    timeline = telemetry.timeline
    assert timeline is not None and timeline.elapsed_s == pytest.approx(0.4)
    assert sum(timeline.received_bytes) == 90
    assert sum(timeline.awaiting_ticks) == pytest.approx(0.1 * TICKS_PER_S, abs=2)
    assert sum(timeline.hash_ticks) == pytest.approx(0.02 * TICKS_PER_S, abs=2)
    stats.sample(13.0, RECEIVING)
    assert stats.timeline == timeline, "what is over does not change"


def test_shares_are_those_since_the_last_message() -> None:
    stats = TransferStats(ARTIFACT, 0.0, fetches=True)
    stats.sample(1.0, RECEIVING)
    assert stats.telemetry(1.0, Bitfield(4), timeline=False, takes=False).down[1] == 1.0
    assert stats.telemetry(1.0, Bitfield(4), timeline=False).down[1] == 1.0
    assert stats.telemetry(1.0, Bitfield(4), timeline=False).down == ()
    stats.sample(2.0, LinkStates(Downlink.ASKED, Uplink.UNWANTED))
    assert stats.telemetry(2.0, Bitfield(4), timeline=False).down[Downlink.ASKED] == 1.0


def test_skipped_time_does_not_count() -> None:
    stats = TransferStats(ARTIFACT, 0.0, fetches=False)
    stats.sample(1.0, RECEIVING)
    stats.skip_to(100.0)
    stats.sample(101.0, LinkStates(Downlink.FINISHING, Uplink.SENDING))
    assert stats.telemetry(101.0, Bitfield(4), timeline=True).down[1] == pytest.approx(0.5)
    assert stats.timeline is None, "it never fetched"


def best_rates(totals: list[int], chunk_bytes: int = 0, chunks: int = 0) -> list[float]:
    """The best rate that is reported after each of two samples a second."""
    stats, found = TransferStats(ARTIFACT, 0.0, fetches=True), []
    stats.chunk_bytes, stats.size_bytes = chunk_bytes, chunk_bytes * chunks
    for look, total in enumerate(totals):
        stats.update_fastest(look * 0.5, total, 0)
        telemetry = stats.telemetry(look * 0.5, Bitfield(4), timeline=False)
        found.append(telemetry.fastest_received_bytes_per_s)
    return found


def test_the_best_rate_is_that_of_a_whole_second() -> None:
    rates = best_rates([0, 900, 1000, 1100, 1200, 1300])
    assert rates[1] == 1800, "all there is to go by"
    assert rates[-1] == 1000


def test_the_wait_for_the_first_byte_and_after_the_last_lowers_no_rate() -> None:
    assert best_rates([0] * 20 + [500, 1000] + [1000] * 20, 1000, 1000)[-1] == 1000


@pytest.mark.parametrize("chunks", [354, 5000])
def test_bursts_out_of_the_kernel_do_not_make_a_slow_link_look_fast(chunks: int) -> None:
    rate, chunk_bytes, rng = 500_000, 70_000, random.Random(1)
    looks = range(2 * chunks * chunk_bytes // rate)
    totals = [max(0, look * rate // 2 - rng.randrange(12 * chunk_bytes)) for look in looks]
    rates = best_rates(list(itertools.accumulate(totals, max)), chunk_bytes, chunks)
    assert rate <= rates[-1] <= 1.1 * rate


def test_samples_get_rarer_in_a_long_transfer() -> None:
    assert [sample_every_s(elapsed_s) for elapsed_s in (0.2, 3.0, 60.0)] == [0.05, 0.75, 1.0]


def test_a_failed_fetch_is_reported_with_its_timeline() -> None:
    stats = TransferStats(ARTIFACT, 0.0, fetches=True)
    stats.end(3.0, RECEIVING, failed=True)
    telemetry = stats.telemetry(3.0, Bitfield(4), timeline=True)
    assert telemetry.failed and telemetry.timeline is not None
    whole = Telemetry(node=PeerId("a" * 32), at_s=1.0, swarms=(telemetry,))
    assert decode_telemetry(encode_telemetry(whole)) == whole
