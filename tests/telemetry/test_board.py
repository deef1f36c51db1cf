"""A board: announces and telemetry in, what is shown out."""

import pytest
from msgspec.structs import replace

from strew.errors import ProtocolError
from strew.telemetry.board import LASTING_S, Board
from strew.telemetry.protocol import LinkTelemetry
from strew.telemetry.rows import COME_BACK_S, LEFT_COUNTED_S, STALE_AFTER_S, MachineAnnounce
from strew.telemetry.steps import at_once
from strew.telemetry.traffic import Traffic
from strew.telemetry.view import RarestChunk, Totals
from tests.telemetry.boards import (
    CHUNKS,
    PUBLISHED_S,
    SIZE_BYTES,
    board,
    machine,
    origin,
    peer,
    telemetry,
)

NOW_S = PUBLISHED_S + 10.0


def test_machines_keep_their_rows_in_order_of_arrival() -> None:
    transfer = board()
    for number in (0, 1, 2):
        transfer.add_announce(machine(number), NOW_S)
    transfer.mark_left(peer(1), NOW_S)
    transfer.add_announce(machine(1, "seeding"), NOW_S)
    assert [row.id for row in transfer.rows] == [peer(0), peer(1), peer(2)]
    assert [row.state for row in transfer.rows] == ["fetching", "seeding", "fetching"]


@pytest.mark.slow
def test_nobody_is_left_out_of_a_fleet_with_several_trackers() -> None:
    transfer = board()
    for number in range(25_000):
        transfer.add_announce(machine(number, "waiting"), NOW_S)
    assert at_once(transfer.progress(NOW_S)).total == 25_000


def test_progress_excludes_origins_and_former_machines_that_did_not_follow() -> None:
    transfer = board()
    transfer.add_announce(origin(), NOW_S)
    for number, state in enumerate(("seeding", "fetching", "waiting", "paused", "failed"), 1):
        transfer.add_announce(machine(number, state), NOW_S)
    transfer.add_announce(machine(9, follows=False), NOW_S)
    transfer.mark_left(peer(9), NOW_S)
    progress = at_once(transfer.progress(NOW_S))
    assert progress.total == 5
    assert (progress.done, progress.fetching, progress.waiting) == (1, 1, 1)
    assert (progress.paused, progress.failed) == (1, 1)
    assert progress.total_bytes == 5 * SIZE_BYTES and progress.done_bytes == SIZE_BYTES
    assert not progress.over


def test_a_follower_that_left_and_does_not_return_counts_as_missing() -> None:
    transfer = board()
    for number, state in ((1, "fetching"), (2, "seeding"), (3, "seeding")):
        transfer.add_announce(machine(number, state), NOW_S)
    transfer.mark_left(peer(1), NOW_S)
    transfer.mark_left(peer(2), NOW_S)
    soon, late = at_once(transfer.progress(NOW_S)), at_once(transfer.progress(NOW_S + COME_BACK_S))
    assert (transfer.missing(NOW_S), transfer.missing(NOW_S + COME_BACK_S)) == (
        soon.missing,
        late.missing,
    )
    assert (soon.total, soon.done, soon.waiting, soon.over) == (3, 2, 1, False)
    assert (late.total, late.done, late.failed, late.missing, late.over) == (3, 2, 1, 1, True)
    assert at_once(transfer.summary(NOW_S + COME_BACK_S)).state == "partial"
    assert at_once(transfer.progress(NOW_S + LEFT_COUNTED_S + 1.0)).total == 1
    transfer.add_announce(machine(1), NOW_S + 100.0)
    assert at_once(transfer.progress(NOW_S + 100.0)).fetching == 1


def test_a_machine_with_a_newer_version_is_not_missing() -> None:
    transfer = board()
    transfer.add_announce(machine(1, replaced_by=("app:*",)), NOW_S)
    transfer.rename(replace(transfer.facts, newer=("app:2",)))
    transfer.mark_left(peer(1), NOW_S)
    at_once(transfer.diagnose(NOW_S + COME_BACK_S, 0.5, {}))
    assert at_once(transfer.progress(NOW_S + COME_BACK_S)).total == 0
    assert transfer.rows[0].verdict.cause == ""


def test_a_machine_is_missing_though_others_have_a_newer_version() -> None:
    """It keeps versions side by side, or follows other names than that of the newer one."""
    transfer = board()
    transfer.add_announce(machine(1), NOW_S)
    transfer.add_announce(machine(2, replaced_by=("other:*",)), NOW_S)
    transfer.rename(replace(transfer.facts, newer=("app:2",)))
    for number in (1, 2):
        transfer.mark_left(peer(number), NOW_S)
    assert transfer.missing(NOW_S + COME_BACK_S) == 2


def test_an_origin_counts_if_it_follows_the_name() -> None:
    transfer = board()
    transfer.add_announce(machine(1, "fetching", is_origin=True), NOW_S)
    transfer.add_announce(origin(), NOW_S)
    progress = at_once(transfer.progress(NOW_S))
    assert (progress.total, progress.fetching, progress.over) == (1, 1, False)
    transfer.add_announce(machine(1, "seeding", is_origin=True), NOW_S)
    assert at_once(transfer.progress(NOW_S)).done == 1


def test_an_earlier_copy_counts_when_it_is_reported_again() -> None:
    transfer = board()
    transfer.add_announce(machine(1, "seeding", reported_unix_s=PUBLISHED_S - 5.0), NOW_S)
    transfer.add_announce(machine(1, "waiting"), NOW_S)  # something newer had taken its place
    assert at_once(transfer.progress(NOW_S)).waiting == 1
    transfer.add_announce(machine(1, "seeding"), NOW_S)
    transfer.add_announce(machine(1, "waiting"), NOW_S)
    assert at_once(transfer.progress(NOW_S)).done == 1


def test_telemetry_has_the_chunks_of_each_machine() -> None:
    transfer = board()
    transfer.add_announce(origin(), NOW_S)
    transfer.add_announce(machine(1), NOW_S)
    transfer.add_announce(machine(2), NOW_S)
    transfer.add_telemetry(peer(1), telemetry({0, 1, 2}), NOW_S)
    transfer.add_telemetry(peer(2), telemetry({2}), NOW_S)
    assert at_once(transfer.progress(NOW_S)).rarest == RarestChunk(1, CHUNKS - 3, 3)
    assert transfer.rows[1].cells() == "EEE" + "(" * 7
    transfer.mark_left(peer(0), NOW_S)
    assert at_once(transfer.progress(NOW_S)).rarest == RarestChunk(0, CHUNKS - 3, 3)


def test_a_machine_that_sends_telemetry_has_begun() -> None:
    transfer = board()
    transfer.add_announce(machine(1, "waiting"), NOW_S)
    transfer.add_telemetry(peer(1), telemetry({0}), NOW_S)
    transfer.add_announce(machine(1, "waiting"), NOW_S + 0.1)  # an announce that was under way
    assert transfer.rows[0].state == "fetching"


def test_telemetry_without_an_announce_is_ignored() -> None:
    transfer = board()
    assert not transfer.add_telemetry(peer(1), telemetry({0}), NOW_S)
    assert transfer.rows == []


def test_telemetry_with_a_wrong_number_of_chunks_is_refused() -> None:
    transfer = board()
    transfer.add_announce(machine(1), NOW_S)
    with pytest.raises(ProtocolError, match="11 chunks of an artifact of 10"):
        transfer.add_telemetry(peer(1), telemetry(set(), chunks=11), NOW_S)
    bad = telemetry(set())
    with pytest.raises(ProtocolError, match="bitfield"):
        transfer.add_telemetry(
            peer(1), type(bad)(artifact=bad.artifact, have=b"", chunk_count=CHUNKS), NOW_S
        )


def test_each_completion_time_is_recorded_once() -> None:
    transfer = board()
    transfer.add_announce(machine(1), NOW_S)
    for _ in range(2):
        transfer.add_announce(machine(1, "seeding", done_unix_s=PUBLISHED_S + 7.25), NOW_S)
    transfer.mark_left(peer(1), NOW_S)
    transfer.add_announce(machine(1, "seeding", done_unix_s=PUBLISHED_S + 7.25), NOW_S)
    assert transfer.times_s == [7.25]


def test_a_completion_time_that_is_known_after_the_state_is_recorded() -> None:
    """A restarted machine seems to have had the files before, until it reports its traffic."""
    transfer, done_s = board(), PUBLISHED_S + 600.0
    transfer.add_announce(machine(1, "seeding", done_unix_s=done_s), done_s)
    assert transfer.times_s == []
    traffic = Traffic(received_bytes=SIZE_BYTES)
    transfer.add_announce(machine(1, "seeding", done_unix_s=done_s, traffic=traffic), done_s)
    assert transfer.times_s == [600.0]


def test_the_bound_uses_configured_rates_or_the_best_second() -> None:
    transfer = board()
    for number in (1, 2, 3, 4):
        transfer.add_announce(machine(number), NOW_S)
    fast = telemetry({0}, fastest_received_bytes_per_s=200.0)
    for number in (1, 2, 3, 4):
        transfer.add_telemetry(peer(number), fast, NOW_S)
    measured = at_once(transfer.progress(NOW_S))
    assert (measured.link_from, measured.line_seconds) == ("measured", SIZE_BYTES / 200)
    assert measured.bound_seconds == pytest.approx(SIZE_BYTES / 200 * (1 + 2 / CHUNKS))
    for number in (1, 2, 3, 4):
        transfer.add_telemetry(peer(number), fast, NOW_S, rates=(100.0, 0.0))
    assert at_once(transfer.progress(NOW_S)).link_from == "rate"
    assert at_once(transfer.progress(NOW_S)).line_seconds == SIZE_BYTES / 100


def test_the_estimate_is_for_the_slowest_machine_with_progress() -> None:
    transfer = board()
    transfer.add_announce(machine(1), NOW_S)
    transfer.add_announce(machine(2), NOW_S)
    half = set(range(CHUNKS // 2))
    for number, rate in ((1, 50.0), (2, 10.0)):
        fields = {"received_bytes_per_s": rate, "received_far_bytes": int(rate * 10)}
        transfer.add_telemetry(peer(number), telemetry(half, elapsed_s=10.0, **fields), NOW_S)
    assert at_once(transfer.progress(NOW_S)).eta_s == pytest.approx(500 / 10.0)


def test_a_transfer_is_over_when_all_followers_are_done_or_failed() -> None:
    transfer = board()
    transfer.add_announce(origin(), NOW_S)
    transfer.add_announce(machine(1, "seeding", done_unix_s=PUBLISHED_S + 5.0), NOW_S)
    transfer.add_telemetry(
        peer(1), telemetry(set(range(CHUNKS)), fastest_received_bytes_per_s=500.0), NOW_S
    )
    transfer.add_announce(machine(2), NOW_S)
    assert not at_once(transfer.progress(NOW_S)).over
    transfer.add_announce(machine(2, "failed"), NOW_S)
    progress = at_once(transfer.progress(NOW_S))
    assert progress.over and progress.eta_s is None
    assert at_once(transfer.summary(NOW_S)).state == "partial"


def ended(size_bytes: int, received_bytes: int, *machines: MachineAnnounce) -> Totals:
    """The figures after machine 1 has received so much at 500 B/s, in 5 s."""
    transfer = board(size_bytes=size_bytes)
    transfer.add_announce(origin(), NOW_S)
    transfer.add_announce(machine(1, "seeding", done_unix_s=PUBLISHED_S + 5.0), NOW_S)
    whole = telemetry(
        set(range(CHUNKS)),
        fastest_received_bytes_per_s=500.0,
        received_far_bytes=received_bytes,
        reused_bytes=size_bytes - received_bytes,
        elapsed_s=NOW_S - PUBLISHED_S,
    )
    transfer.add_telemetry(peer(1), whole, NOW_S)
    for other in machines:
        transfer.add_announce(other, NOW_S)
    return at_once(transfer.progress(NOW_S))


def test_a_time_is_compared_with_its_bound_if_that_says_something() -> None:
    assert ended(2000, 2000).ratio_end == pytest.approx(5.0 / 4.0)
    assert ended(2000, 20).ratio_end is None, "a small update of a large file"
    assert ended(20, 20).ratio_end is None, "a small file"
    assert ended(2000, 0).ratio_end is None, "it was there already"
    assert ended(2000, 2000, machine(2, "failed")).ratio_end is None, "not all are done"


def test_what_an_origin_sent_before_a_restart_counts() -> None:
    transfer = board()
    transfer.add_announce(origin(), NOW_S)
    transfer.add_announce(
        machine(1, "seeding", traffic=Traffic(received_origin_bytes=SIZE_BYTES)), NOW_S
    )
    assert at_once(transfer.progress(NOW_S)).origin_sent_ratio == 1.0
    assert at_once(board().summary(NOW_S)).origin_sent_ratio is None, "nothing is known of it"


def test_a_machine_that_came_late_does_not_count_against_the_bound() -> None:
    transfer = board(size_bytes=2000)
    for number, late_s in ((1, 0.0), (2, 300.0)):
        at_s = PUBLISHED_S + late_s
        done = machine(number, "seeding", done_unix_s=at_s + 5.0)
        transfer.add_announce(done, at_s + 5.0)
        fields = {"fastest_received_bytes_per_s": 500.0, "received_far_bytes": 2000}
        whole = telemetry(set(range(CHUNKS)), elapsed_s=5.0, **fields)
        transfer.add_telemetry(peer(number), whole, at_s + 5.0)
    progress = at_once(transfer.progress(PUBLISHED_S + 400.0))
    assert (progress.done, progress.ratio_end) == (2, pytest.approx(5.0 / 4.4, rel=1e-3))


def test_old_rates_are_dropped() -> None:
    transfer = board()
    transfer.add_announce(origin(), NOW_S)
    transfer.add_announce(machine(1, zone="a"), NOW_S)
    transfer.add_telemetry(peer(1), telemetry({0}, received_bytes_per_s=300.0), NOW_S)
    transfer.add_telemetry(
        peer(0), telemetry(set(range(CHUNKS)), sent_bytes_per_s=100.0, origin=True), NOW_S
    )
    at_once(transfer.sample(NOW_S, 0.5))
    at_once(transfer.sample(NOW_S + STALE_AFTER_S + 1.0, 0.5))
    at_once(transfer.changes.mark_sent(NOW_S))
    rates = at_once(transfer.view(NOW_S, 1, {}, None)).rates
    assert rates.fleet == [300.0, 0.0] and rates.origin == [100.0, 0.0]
    assert rates.zones == [[0.0, 0.0], [300.0, 0.0]]


def test_flows_are_reported_by_the_receiver_or_else_by_the_sender() -> None:
    transfer = board()
    for number in (1, 2, 3):
        transfer.add_announce(machine(number), NOW_S)
    at_once(transfer.changes.mark_sent(NOW_S))
    links = {
        peer(1): (LinkTelemetry(peer(2), 70, 5), LinkTelemetry(peer(3), 9, 0)),
        peer(2): (LinkTelemetry(peer(1), 6, 60), LinkTelemetry(peer(99), 1, 1)),
    }
    assert transfer.flows(links, 10) == [(0, 1, 60), (0, 2, 9), (1, 0, 5)]
    assert transfer.flows(links, 1) == [(0, 1, 60)]


def test_machines_of_a_large_fleet_may_be_silent_for_longer() -> None:
    transfer = board()
    for number in range(10_000):
        transfer.add_announce(machine(number), NOW_S)
    assert list(transfer.silent_rows(NOW_S + 19.0, 0.5)) == []
    assert len(list(transfer.silent_rows(NOW_S + 21.0, 0.5))) == 10_000


def test_silent_machines_are_probed_while_others_wait() -> None:
    transfer = board()
    transfer.add_announce(machine(1), NOW_S)
    transfer.add_announce(machine(2), NOW_S)
    transfer.add_announce(machine(3, "seeding"), NOW_S)
    transfer.add_telemetry(peer(1), telemetry({0}), NOW_S)
    transfer.add_telemetry(peer(2), telemetry({0}), NOW_S)
    transfer.add_telemetry(peer(2), telemetry({0}), NOW_S + 8.0)
    assert [row.id for row in transfer.silent_rows(NOW_S + 8.0, 0.5)] == [peer(1)]
    assert list(transfer.silent_rows(NOW_S + 8.0, 10.0)) == []
    transfer.mark_left(peer(1), NOW_S + 8.0)
    assert list(transfer.silent_rows(NOW_S + 8.0, 0.5)) == []


def test_a_chunk_without_a_holder_is_lost_after_a_while() -> None:
    transfer = board()
    transfer.add_announce(origin(), NOW_S)
    for number in (1, 2):
        transfer.add_announce(machine(number), NOW_S)
        transfer.add_telemetry(peer(number), telemetry({0, 1}, elapsed_s=20.0), NOW_S)
    transfer.mark_left(peer(0), NOW_S)
    at_once(transfer.diagnose(NOW_S, 0.5, {}))
    assert transfer.rows[1].verdict.cause == ""
    for number in (1, 2):
        transfer.add_telemetry(peer(number), telemetry({0, 1}, elapsed_s=25.0), NOW_S + 5.0)
    at_once(transfer.diagnose(NOW_S + 5.0, 0.5, {}))
    assert {row.verdict.cause for row in transfer.rows[1:]} == {"no-holder"}
    assert "8 of its missing chunks" in transfer.rows[1].verdict.why


@pytest.mark.parametrize(("have", "cause"), [({0, 1}, "ended"), (set(range(CHUNKS)), "")])
def test_an_origin_that_left_has_a_cause_only_if_chunks_left_with_it(
    have: set[int], cause: str
) -> None:
    transfer = board()
    transfer.add_announce(origin(), NOW_S)
    for number, chunks in ((1, {0}), (2, have)):
        transfer.add_announce(machine(number), NOW_S)
        transfer.add_telemetry(peer(number), telemetry(chunks, elapsed_s=20.0), NOW_S)
    transfer.mark_left(peer(0), NOW_S)
    transfer.set_probe(peer(0), "refused")
    at_once(transfer.diagnose(NOW_S + 1.0, 0.5, {}))
    assert transfer.rows[0].verdict.cause == cause


def test_a_cause_found_by_comparison_is_shown_once_it_lasts() -> None:
    transfer = board()
    for number in (1, 2, 3):
        transfer.add_announce(machine(number), NOW_S)
        slow = {"received_bytes_per_s": 1.0, "down": (0, 1.0, 0, 0, 0, 0, 0)} if number == 3 else {}
        fields = {"fastest_received_bytes_per_s": 900.0, "received_bytes_per_s": 900.0} | slow
        have = {0} if number == 3 else {0, 1, 2, 3}
        transfer.add_telemetry(peer(number), telemetry(have, elapsed_s=10.0, **fields), NOW_S)
    causes = []
    for after_s in (0.0, LASTING_S - 0.5, LASTING_S):
        at_once(transfer.diagnose(NOW_S + after_s, 0.5, {}))
        causes.append([row.verdict.cause for row in transfer.rows])
    assert causes == [["", "", ""], ["", "", ""], ["", "", "slow-down"]]


def test_a_slow_uplink_is_shown_as_soon_as_it_has_held_its_rate() -> None:
    transfer = board()
    for number, rate in ((1, 900.0), (2, 900.0), (3, 10.0)):
        transfer.add_announce(machine(number), NOW_S)
        sending = {"fastest_sent_bytes_per_s": rate, "sent_bytes": 4 * int(rate)}
        report = telemetry({0, 1}, elapsed_s=10.0, up=(0.1, 0.0, 0.0, 0.9), **sending)
        transfer.add_telemetry(peer(number), report, NOW_S)
    at_once(transfer.diagnose(NOW_S, 0.5, {}))
    assert [row.verdict.cause for row in transfer.rows] == ["", "", "slow-up"]


def test_there_is_no_estimate_when_only_stuck_machines_are_missing() -> None:
    transfer = board(chunks=1000)
    transfer.add_announce(origin(), NOW_S)
    transfer.add_announce(machine(1, "seeding", done_unix_s=NOW_S), NOW_S)
    transfer.add_announce(machine(2, "paused", reason="no space"), NOW_S)
    transfer.add_telemetry(peer(2), telemetry({1}, chunks=1000, received_bytes_per_s=10.0), NOW_S)
    assert at_once(transfer.progress(NOW_S)).eta_s is None


def test_a_complete_machine_has_no_receiving_rate() -> None:
    transfer = board(chunks=10)
    transfer.add_announce(origin(), NOW_S)
    transfer.add_announce(machine(1), NOW_S)
    transfer.add_telemetry(
        peer(1), telemetry(set(range(5)), chunks=10, received_bytes_per_s=10.0), NOW_S
    )
    assert at_once(transfer.progress(NOW_S)).rate_bytes_per_s == 10.0
    transfer.add_announce(machine(1, "seeding", done_unix_s=NOW_S), NOW_S + 0.5)
    assert at_once(transfer.progress(NOW_S)).rate_bytes_per_s == 0.0


def test_reused_data_is_not_in_the_bound() -> None:
    transfer = board(chunks=1000, size_bytes=1000)
    transfer.add_announce(origin(), NOW_S)
    for number, reused_bytes in ((1, 300), (2, 200)):
        transfer.add_announce(machine(number), NOW_S)
        have = telemetry(
            {1}, chunks=1000, reused_bytes=reused_bytes, fastest_received_bytes_per_s=100.0
        )
        transfer.add_telemetry(peer(number), have, NOW_S)
    assert at_once(transfer.progress(NOW_S)).line_seconds == pytest.approx(8.0)


def test_a_restart_of_a_machine_does_not_change_when_it_was_done() -> None:
    transfer = board()
    transfer.add_announce(
        machine(1, "seeding", done_unix_s=PUBLISHED_S + 600.0), PUBLISHED_S + 600.0
    )
    whole = telemetry(set(range(CHUNKS)), reused_bytes=SIZE_BYTES, elapsed_s=2.0)
    transfer.add_telemetry(peer(1), whole, PUBLISHED_S + 600.0)
    assert transfer.done_times(PUBLISHED_S + 601.0) == []
    late = telemetry(set(range(CHUNKS)), received_far_bytes=SIZE_BYTES, elapsed_s=2.0)
    transfer.add_telemetry(peer(1), late, PUBLISHED_S + 600.0)
    assert transfer.done_times(PUBLISHED_S + 601.0) == [600.0], "it joined late"


def test_machines_are_expected_and_timed_from_the_name_after_a_long_upload() -> None:
    shown, named_s = board(upload_s=600.0), PUBLISHED_S + 600.0
    members = (machine(1, "seeding", have_chunks=CHUNKS), machine(2, "waiting"))
    at_once(shown.set_members(members, named_s + 1.0))
    assert shown.done_times(named_s + 1.0) == [601.0]
    for after_s, cause in ((1.0, ""), (100.0, "starting")):
        at_once(shown.set_members(members, named_s + after_s))
        at_once(shown.diagnose(named_s + after_s, 1.0, {}))
        assert shown.row(peer(2)).verdict.cause == cause


def test_an_image_has_its_time_without_traffic_and_keeps_it_over_a_restart() -> None:
    transfer = Board(replace(board().facts, is_image=True))
    transfer.add_announce(machine(1), NOW_S)
    for after_s in (600.0, 9000.0):
        now = PUBLISHED_S + after_s
        transfer.add_announce(machine(1, "seeding", done_unix_s=now), now)
        assert transfer.rows[0].done_s(PUBLISHED_S) == 600.0


@pytest.mark.guard("false success")
@pytest.mark.parametrize("reported", ["failed", "fetching", "paused"])
def test_a_machine_that_left_with_all_chunks_is_not_done_unless_it_said_so(reported) -> None:
    """Its hook has failed or has not ended, or its files are not in place."""
    transfer = board()
    transfer.add_announce(replace(machine(1, reported), have_chunks=CHUNKS), PUBLISHED_S)
    transfer.mark_left(peer(1), PUBLISHED_S + 1.0)
    assert [state for _, state in transfer.counted(PUBLISHED_S + 60.0)] == ["failed"]


def test_a_member_that_has_deleted_a_version_is_not_missed() -> None:
    transfer = board()
    at_once(transfer.set_members([machine(1, "waiting"), machine(2, "waiting")], PUBLISHED_S))
    at_once(transfer.set_members([], PUBLISHED_S + 1.0, lambda gone: gone == peer(1)))
    assert [row.id for row, _ in transfer.counted(PUBLISHED_S + 2.0)] == [peer(2)]


def test_a_lost_connection_is_probed_soon_although_reports_are_rare() -> None:
    transfer = board()
    transfer.announce_s = 30.0
    for number in range(3):
        transfer.add_announce(machine(number), NOW_S)
    transfer.doubt(peer(1), NOW_S + 10.0)
    transfer.doubt(peer(2), NOW_S + 10.0)
    transfer.add_announce(machine(2), NOW_S + 11.0)
    assert [row.id for row in transfer.silent_rows(NOW_S + 16.0, 100.0)] == [peer(1)]
