"""How a transfer is shown in text, as pictures of 80 columns."""

import pytest

from strew.cli.terminal.text import Line, columns_of, rendered
from strew.cli.views.transfer import (
    block,
    done_of,
    line,
    ratio,
    state_of,
    stragglers,
    transfer_table,
    urgent_first,
)
from strew.telemetry.board_copy import BoardCopy
from strew.telemetry.view import TransferSummary
from tests.cli.boardviews import progress, row
from tests.cli.boardviews import watched as watched_of

SLOW = {
    "cause": "slow-up",
    "why": "its uplink carries 3.0 MiB/s, the others' 119 MiB/s",
    "remedy": "strew gives it less to pass on; look at its network card",
    "have_chunks": 400,
}


def fleet() -> BoardCopy:
    """An origin, one that is done, one that goes well, one slow, one that is cut off."""
    return watched_of(
        [
            row(9, is_origin=True, state="seeding", have_chunks=1000),
            row(1, state="seeding", have_chunks=1000, done_s=21.0),
            row(2, zone_index=1, have_chunks=850),
            row(3, zone_index=1, **SLOW),
            row(4, cause="cut-off", why="no answer to a connection", silent_s=61.0),
        ],
        zones=["rack0", "rack1"],
    )


def texts(lines: list[Line]) -> list[str]:
    return [rendered(line, None, colour=False).rstrip() for line in lines]


def test_the_whole_of_it_in_80_columns() -> None:
    assert texts(block(fleet(), "app:2.1", 79, 30)) == [
        "app:2.1  4.00 GiB in 1000 chunks, to 4 machines                          23.0 s",
        "█████████████████████████████████▏···················   62.5 %  ETA 22.0 s",
        "1 done, 3 fetching",
        "fleet 300 MiB/s ▅█   origin 119 MiB/s, 1.02 × file   peers 74.5 %",
        "bound 35.0 s at 119 MiB/s (measured), heading for 36.1 s: 1.03 × the bound",
        "rarest chunk: 2 copies, as of 73 chunks, the first is 927",
        "",
        "rack0                1 of 2  ████████████████████▎······   75.0 %  200 MiB/s",
        "rack1                0 of 2  ████████████████▉··········   62.5 %  200 MiB/s",
        "",
        "2 lag behind",
        "10.0.0.4:7301  rack0              50.0 %    100 MiB/s  cut off 1:01",
        "  no answer to a connection",
        "10.0.0.3:7301  rack1              40.0 %    100 MiB/s  slow up",
        "  its uplink carries 3.0 MiB/s, the others' 119 MiB/s",
        "  → strew gives it less to pass on; look at its network card",
    ]


@pytest.mark.parametrize("columns", [20, 40, 79, 119, 200])
@pytest.mark.parametrize("lines_max", [4, 8, 12, 24, 60])
def test_a_block_keeps_to_its_place(columns: int, lines_max: int) -> None:
    lines = block(fleet(), "a-very-long-name-of-an-artifact:1.2.3-rc.4", columns, lines_max)
    assert 4 <= len(lines) <= lines_max
    assert all(columns_of(rendered(one, columns, colour=False)) <= columns for one in lines)


def test_stragglers_go_before_zones_in_a_low_terminal() -> None:
    shown = texts(block(fleet(), "app:2.1", 79, 12))
    assert "2 lag behind" in shown
    assert not any(text.startswith("rack0 ") for text in shown)
    assert shown[-1].startswith(
        "  its uplink carries 3.0 MiB/s, the others' 119 MiB/s; strew gives"
    )


def test_a_crowd_of_stragglers_is_cut_to_the_worst_and_counted() -> None:
    many = [row(number, **SLOW | {"have_chunks": number}) for number in range(1, 31)]
    shown = texts(block(watched_of(many), "app:2.1", 79, 60))
    assert "30 lag behind, the worst 8 are" in shown
    assert sum("slow up" in text for text in shown) == 8
    assert any(text.startswith("10.0.0.1:7301") for text in shown)


def test_the_end_says_what_it_took() -> None:
    over = progress(over=True, done=4, fetching=0, done_bytes=1, total_bytes=1, ratio_end=1.05)
    shown = texts(block(watched_of([row(1, state="seeding")], progress=over), "app:2.1", 79, 30))
    assert "100.0 %  done" in shown[1]
    assert "bound 35.0 s at 119 MiB/s (measured), it took 36.8 s: 1.05 × the bound" in shown
    assert not any(text.startswith("rarest") for text in shown)


def test_chunks_nobody_has_are_reported() -> None:
    numbers = progress(rarest=None)
    assert not any("rarest" in text for text in texts(block(_with(numbers), "a:1", 79, 30)))
    gone = progress(rarest=(0, 1, 5))
    gone = progress(rarest=type(progress().rarest)(0, 1, 5))  # type: ignore[misc]
    assert "rarest chunk: no copy, the first is 5" in texts(block(_with(gone), "a:1", 79, 30))


def _with(numbers: object) -> BoardCopy:
    return watched_of([row(1)], progress=numbers)


def test_the_most_urgent_and_slowest_come_first() -> None:
    rows = [
        row(1, **SLOW | {"have_chunks": 10}),
        row(2, **SLOW | {"have_chunks": 5}),
        row(3, state="failed", why="disk: I/O error"),
        row(4, cause="starting"),
        row(5, cause="ended", state="gone"),
        row(6, cause="slow-up", state="seeding"),
        row(7, cause="stalled"),
    ]
    assert [found.host for found in stragglers(watched_of(rows))] == [
        "10.0.0.3",
        "10.0.0.5",
        "10.0.0.7",
        "10.0.0.2",
        "10.0.0.1",
        "10.0.0.4",
    ]


def test_a_log_gets_all_of_it_in_one_line() -> None:
    (text,) = texts([line(fleet(), "app:2.1")])
    assert text == (
        "app:2.1  62.5 %  1 of 4 nodes  300 MiB/s  ETA 22.0 s  origin 1.02 x file  peers 74.5 %  "
        "behind: 10.0.0.4:7301 cut off 1:01, 10.0.0.3:7301 slow up"
    )


def test_what_machines_say_of_themselves_cannot_draw() -> None:
    evil = "x\x1b[2J\n\u202e"
    watched = watched_of([row(1, **SLOW | {"why": evil, "host": evil})], zones=[evil])
    for one in [*block(watched, "app:2.1", 79, 60), line(watched, "app:2.1")]:
        text = rendered(one, None, colour=False)
        assert "\x1b" not in text and "\n" not in text and "\u202e" not in text


def test_figures_that_cannot_be_are_drawn_all_the_same() -> None:
    odd = row(
        1,
        cause="stalled",
        silent_s=-1.0,
        have_chunks=-5,
        received_bytes_per_s=-1e300,
        zone_index=-7,
    )
    numbers = progress(eta_s=-1.0, rate_bytes_per_s=1e300, done_bytes=-1, bound_seconds=-1.0)
    watched = watched_of([odd], progress=numbers, size_bytes=-1, chunk_count=0, now_s=-1.0)
    assert texts(block(watched, "app:2.1", 79, 30))[-2].startswith("10.0.0.1:7301")
    assert "ETA 0.00 s" in texts([line(watched, "app:2.1")])[0]


def test_a_machine_is_shown_by_its_host_name() -> None:
    named = row(4, cause="cut-off", why="no answer", silent_s=61.0, name="gpu-4")
    watched = watched_of([named], zones=["rack0"])
    assert any(
        text.startswith("gpu-4 (10.0.0.4:7301)  ra")
        for text in texts(block(watched, "a:1", 79, 30))
    )
    assert "behind: gpu-4 (10.0.0.4:7301) cut off" in texts([line(watched, "a:1")])[0]


def summary(reference: str = "app:1", **fields: object) -> TransferSummary:
    values: dict[str, object] = {
        "artifact": "blake3:" + "7" * 64,
        "reference": reference,
        "name": "app.bin",
        "size_bytes": 1 << 30,
        "chunk_count": 1000,
        "published_unix_s": 1_795_000_000.0,
        "state": "running",
        "total": 12,
        "done": 9,
        "failed": 0,
        "total_bytes": 12 << 30,
    }
    return TransferSummary(**values | fields)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("fields", "state", "done"),
    [
        ({}, "running", "9 of 12"),
        ({"failed": 2}, "running", "9 of 12, 2 failed"),
        ({"failed": 2, "paused": 1}, "failed", "9 of 12, 2 failed, 1 paused"),
        ({"paused": 3}, "paused", "9 of 12, 3 paused"),
        ({"failed": 3, "missing": 3, "away": 4}, "incomplete", "9 of 12, 4 away"),
        ({"state": "done", "done": 12, "away": 1}, "done", "12 of 12, 1 away"),
        ({"state": "done", "total": 0, "done": 0}, "done", "no machine follows it"),
        ({"state": "done", "total": 0, "done": 0, "away": 2}, "incomplete", "2 away"),
    ],
)
def test_a_list_says_how_many_machines_need_somebody(
    fields: dict[str, object], state: str, done: str
) -> None:
    assert (state_of(summary(**fields))[0], done_of(summary(**fields))) == (state, done)


def test_transfers_with_failures_come_first_and_fit_a_terminal() -> None:
    old = summary("old:1", failed=2, total_bytes=0)
    found = urgent_first(
        [summary("new:1"), old, summary("bad:1" * 20, failed=1, ratio_to_bound=1.1)]
    )
    assert [transfer.reference[:5] for transfer in found] == ["bad:1", "new:1", "old:1"]
    for columns in (80, 120):
        lines = transfer_table(found, columns)
        assert all(columns_of(text) <= columns for text in lines)
        assert "9 of 12, 1 failed" in lines[1]


def test_a_ratio_that_says_nothing_is_a_dash() -> None:
    assert [ratio(value) for value in (None, 0.0, 0.0013, 1.05)] == ["-", "-", "-", "1.05 ×"]


def bars(watched: BoardCopy) -> list[list[str]]:
    """The words of the last two lines of the block, without their bars."""
    texts = ("".join(text for text, _ in spans) for spans in block(watched, "app:1", 80, 40)[-2:])
    return [[word for word in text.split() if word[0] not in "█·"] for text in texts]


def test_sites_take_the_place_of_zones_and_show_what_entered() -> None:
    done = row(1, site="eu/fra", state="seeding", have_chunks=1000, done_s=3.0)
    behind = row(2, site="us", zone_index=1, entered_bytes=2 << 30)
    watched = watched_of([done, behind], zones=["eu/fra/rack1", "us"])
    assert list(map(" ".join, bars(watched))) == [
        "eu/fra 1 of 1 100.0 % 3.00 s",
        "us 0 of 1 50.0 % 100 MiB/s 0.50 × entered",
    ]
    assert all(
        columns_of("".join(text for text, _ in spans)) <= 80
        for spans in block(watched, "app:1", 80, 40)
    )


def test_the_levels_that_all_zones_share_are_left_out() -> None:
    watched = watched_of([row(1), row(2, zone_index=1)], zones=["eu/fra/rack1", "eu/fra/rack2"])
    assert [words[0] for words in bars(watched)] == ["rack1", "rack2"]
