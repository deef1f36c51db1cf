"""A transfer to a data centre with the origin, and to a branch behind a slow link."""

import pytest

from strew.content.bitfield import Bitfield
from strew.protocol.publication import Publication
from strew.telemetry.board import Board
from strew.telemetry.board_copy import BoardCopy
from strew.telemetry.bound import Inflow, site_links_of
from strew.telemetry.protocol import Downlink, Telemetry, Timeline, Uplink
from strew.telemetry.recorder import MachineAddress, Recorder
from strew.telemetry.report import report_of
from strew.telemetry.site_map import SiteMap
from strew.telemetry.steps import at_once
from strew.telemetry.stragglers import SITE_LINK
from strew.telemetry.timeline import LinkStates
from strew.telemetry.transfer_stats import TransferStats
from tests.telemetry.boards import ARTIFACT, PUBLISHED_S, board, machine, origin, peer, telemetry

CENTRE, BRANCH = (1, 2, 3, 4), (5, 6, 7)
SITES = {peer(n): "branch" if n in BRANCH else "centre" for n in (0, *CENTRE, *BRANCH)}
RECEIVING = (0.0, 1.0)


def report(on: Board, number: int, chunks: int, at_s: float, **fields: object) -> None:
    """Machine 5 fetches for the branch, at 10 B/s. Within a site, links have 1000 B/s."""
    values: dict[str, object] = {
        "received_near_bytes": 100 * chunks,
        "fastest_received_bytes_per_s": 1000.0,
        "received_bytes_per_s": 10.0,
        "elapsed_s": at_s,
        "down": RECEIVING,
        "neighbours": 7,
    }
    if number == 5:
        values |= {
            "entered_bytes": 110 * chunks,
            "entered_bytes_per_s": 10.0,
            "fastest_entered_bytes_per_s": 10.0,
        }
    on.add_telemetry(
        peer(number), telemetry(set(range(chunks)), **values | fields), PUBLISHED_S + at_s
    )


def finish(on: Board, number: int, at_s: float) -> None:
    report(on, number, 10, at_s)
    done = machine(number, "seeding", done_unix_s=PUBLISHED_S + at_s)
    on.add_announce(done, PUBLISHED_S + at_s)


def halfway(rates: dict[str, float] | None = None) -> Board:
    on = board()
    on.add_announce(origin(), PUBLISHED_S)
    for number in (*CENTRE, *BRANCH):
        on.add_announce(machine(number), PUBLISHED_S)
    at_once(on.set_sites(SiteMap(SITES, rates or {})))
    for number in CENTRE:
        finish(on, number, 1.0)
    for number in BRANCH:
        report(on, number, 5, 55.0)
    return on


def copy_of(on: Board, at_s: float) -> BoardCopy:
    for seconds in (at_s - 3.5, at_s):  # a cause must last
        at_once(on.diagnose(PUBLISHED_S + seconds, 100.0, {}))
    at_once(on.changes.mark_sent(PUBLISHED_S + at_s))
    return BoardCopy(at_once(on.view(PUBLISHED_S + at_s, 1, {}, None)))


def test_the_bound_is_that_of_the_link_of_the_slow_site() -> None:
    on = halfway()
    progress = copy_of(on, 56.0).progress
    assert (progress.line_seconds, progress.link_site) == (100.0, "branch")
    for number in BRANCH:
        finish(on, number, 110.0)
    progress = copy_of(on, 111.0).progress
    assert (progress.link_bytes_per_s, progress.link_from) == (10.0, "measured")
    assert progress.ratio_end == pytest.approx(110 / 120, abs=0.001)


def test_a_configured_rate_stands_for_the_link() -> None:
    progress = copy_of(halfway({"branch": 20.0, "centre": 1.0}), 56.0).progress
    assert (progress.line_seconds, progress.link_from) == (50.0, "rate")


def test_sites_show_the_copies_that_entered_and_their_last_time() -> None:
    on = halfway()
    branch, centre = copy_of(on, 56.0).by_site()
    assert (branch.done, branch.total, branch.copies, branch.done_s_last) == (0, 3, 0.55, None)
    assert (centre.done, centre.has_origin, centre.copies, centre.done_s_last) == (4, True, 0, 1.0)
    for number in BRANCH:
        finish(on, number, 105.0 + number)
    branch, _ = copy_of(on, 113.0).by_site()
    assert (branch.copies, branch.done_s_last, branch.waits_for_link) == (1.1, 112.0, False)


def test_an_update_is_compared_with_what_the_site_needed() -> None:
    on = halfway()
    for number in BRANCH:
        report(on, number, 9, 56.0, reused_bytes=800, entered_bytes=50 * (number == 5))
    copy = copy_of(on, 57.0)
    assert (copy.by_site()[0].copies, copy.progress.line_seconds) == (0.25, 20.0)


def test_machines_behind_a_slow_link_are_not_slow_unless_their_site_is_ahead() -> None:
    on = halfway()
    report(on, 7, 1, 55.0, received_bytes_per_s=2.0)
    copy = copy_of(on, 58.0)
    assert [(row.cause, row.why) for row in copy.machines[5:7]] == 2 * [("", SITE_LINK)]
    assert copy.machines[7].cause == "slow-down"
    assert [site.waits_for_link for site in copy.by_site()] == [True, False]


def test_the_link_of_a_site_that_keeps_up_is_not_the_limit() -> None:
    on = board()
    on.add_announce(origin(), PUBLISHED_S)
    for number in (*CENTRE, *BRANCH):
        on.add_announce(machine(number), PUBLISHED_S)
    at_once(on.set_sites(SiteMap(SITES, {})))
    for number in (*CENTRE, *BRANCH):
        report(on, number, 6 if number in CENTRE else 5, 55.0, fastest_received_bytes_per_s=12.0)
    copy = copy_of(on, 58.0)
    assert (copy.progress.link_bytes_per_s, copy.progress.link_site) == (12.0, "")
    assert [site.waits_for_link for site in copy.by_site()] == [False, False]


def test_a_fleet_of_one_site_shows_none() -> None:
    on = halfway()
    at_once(on.set_sites(SiteMap()))
    copy = copy_of(on, 56.0)
    assert (copy.by_site(), copy.progress.link_site) == ([], "")


def test_what_comes_back_to_the_site_of_the_origin_does_not_limit_it() -> None:
    inflows = [
        Inflow("centre", True, True, 1000, 0, 0.0, 0.0, 0.0),
        Inflow("centre", False, True, 1000, 500, 10.0, 0.0, 50.0),
    ]
    assert site_links_of(inflows, {}) == {}


def test_the_report_has_the_link_of_the_site() -> None:
    recorder = Recorder(
        Publication(
            reference="app:1",
            artifact=ARTIFACT,
            version=1,
            published_s=PUBLISHED_S,
            name="app",
            size_bytes=1000,
            chunk_count=10,
        )
    )
    for number, seconds, entered_bytes in ((1, 1.0, 0), (5, 110.0, 1100), (6, 111.0, 0)):
        swarm = telemetry(
            set(range(10)),
            received_near_bytes=1000,
            entered_bytes=entered_bytes,
            fastest_entered_bytes_per_s=entered_bytes / seconds,
            elapsed_s=seconds,
            timeline=Timeline(width_s=1.0, elapsed_s=seconds),
        )
        message = Telemetry(node=peer(number), at_s=0.0)
        recorder.add(MachineAddress(peer(number)), message, swarm, PUBLISHED_S + seconds)
    found = report_of(recorder.snapshot(sites=SiteMap(SITES)).recording())
    assert (found.line_seconds, found.link_site) == (100.0, "branch")


def test_data_that_waited_for_a_lost_packet_does_not_make_a_link_quick() -> None:
    stats = TransferStats(ARTIFACT, 0.0, fetches=True)
    for step in range(1, 101):
        if not 50 < step < 54:
            stats.entered_bytes = 100 * step
        stats.sample(step / 10, LinkStates(Downlink.RECEIVING, Uplink.UNWANTED))
    found = stats.telemetry(10.0, Bitfield(10), timeline=False)
    assert found.fastest_entered_bytes_per_s == pytest.approx(1000, rel=0.07)


def test_what_entered_through_a_gateway_still_counts_after_its_restart() -> None:
    on = halfway()
    report(on, 5, 6, 60.0, entered_bytes=0, elapsed_s=1.0)
    report(on, 5, 7, 70.0, entered_bytes=100, elapsed_s=11.0)
    branch, _ = copy_of(on, 71.0).by_site()
    assert branch.entered_bytes == 650
