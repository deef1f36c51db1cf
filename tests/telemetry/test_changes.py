"""What subscribers are sent: frames which, applied one after another, give the whole board."""

import json
import random
from typing import Any

import msgspec
import pytest

from strew.telemetry.board import Board
from strew.telemetry.changes import BURST_BYTES, BYTES_PER_S
from strew.telemetry.steps import at_once
from strew.telemetry.view import MachineRow
from tests.telemetry.boards import PUBLISHED_S, board, machine, origin, peer, telemetry

NOW_S = PUBLISHED_S + 1.0
FIELDS = MachineRow.__struct_fields__
CELLS = FIELDS.index("cells")


def frame(transfer: Board, now: float, flows: list[Any] | None = None) -> dict[str, Any] | None:
    made = transfer.changes.frame(at_once(transfer.progress(now)), flows, now)
    return None if made is None else json.loads(made)


class Subscriber:
    """Applies frames to a board as a browser does."""

    def __init__(self, transfer: Board, now: float) -> None:
        view = json.loads(_encoded(transfer, now))
        self.machines: list[list[Any]] = view["machines"]
        self.times_s: list[float] = view["times_s"]

    def apply(self, change: dict[str, Any]) -> None:
        self.machines += change.get("joined", [])
        for row, fields in change.get("machines", []):
            for name, value in fields.items():
                self.machines[row][FIELDS.index(name)] = value
        for row, start, text in change.get("cells", []):
            cells = self.machines[row][CELLS]
            self.machines[row][CELLS] = cells[:start] + text + cells[start + len(text) :]
        self.times_s += change.get("times_s", [])


def _encoded(transfer: Board, now: float) -> bytes:
    return msgspec.json.encode(at_once(transfer.view(now, 1, {}, None)))


def test_an_event_has_only_what_changed() -> None:
    transfer = board()
    transfer.add_announce(origin(), NOW_S)
    transfer.add_announce(machine(1), NOW_S)
    at_once(transfer.changes.mark_sent(NOW_S))
    transfer.add_telemetry(peer(1), telemetry({0, 1}, received_bytes_per_s=123456.0), NOW_S)
    change = frame(transfer, NOW_S)
    assert change is not None
    assert change["machines"] == [[1, {"have_chunks": 2, "received_bytes_per_s": 123000.0}]]
    assert change["cells"] == [[1, 0, "EE"]]
    assert "joined" not in change and "times_s" not in change and "flows" not in change
    assert frame(transfer, NOW_S) is None


def test_applying_all_events_gives_the_whole_board() -> None:
    rng = random.Random(3)
    transfer = board(chunks=40)
    transfer.add_announce(origin(), NOW_S)
    at_once(transfer.changes.mark_sent(NOW_S))
    looking = Subscriber(transfer, NOW_S)
    have: dict[int, set[int]] = {}
    now = NOW_S
    for _ in range(300):
        now += 0.25
        number = rng.randrange(1, 30)
        if number not in have:
            have[number] = set()
            transfer.add_announce(machine(number, zone=rng.choice("ab")), now)
        have[number] |= {rng.randrange(40) for _ in range(6)}
        transfer.add_telemetry(peer(number), telemetry(have[number], chunks=40), now)
        if len(have[number]) == 40:
            transfer.add_announce(machine(number, "seeding", done_unix_s=now), now)
        if rng.random() < 0.05:
            transfer.mark_left(peer(number), now)
        at_once(transfer.diagnose(now, 0.5, {}))
        change = frame(transfer, now)
        if change is not None:
            looking.apply(change)
    for later in range(1, 20):  # nothing happens any more: what waited is told
        change = frame(transfer, now + later)
        if change is not None:
            looking.apply(change)
    at_once(transfer.changes.mark_sent(now))
    whole = Subscriber(transfer, now)
    silent = FIELDS.index("silent_s")
    for row in (*looking.machines, *whole.machines):
        row[silent] = 0.0  # told with the rest of a row, not for its own sake
    assert looking.machines == whole.machines
    assert sorted(looking.times_s) == whole.times_s


def test_a_board_fetched_between_two_events_matches_the_next_event() -> None:
    """Whoever looks while others do gets what was told, and the rest with the next frame."""
    transfer = board()
    transfer.add_announce(machine(1), NOW_S)
    at_once(transfer.changes.mark_sent(NOW_S))
    transfer.add_announce(machine(2, "seeding", done_unix_s=NOW_S), NOW_S)
    looking = Subscriber(transfer, NOW_S)
    assert len(looking.machines) == 1 and looking.times_s == []
    change = frame(transfer, NOW_S)
    assert change is not None
    looking.apply(change)
    assert len(looking.machines) == 2 and looking.times_s == [1.0]


def test_states_and_causes_are_sent_before_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strew.telemetry.changes.BURST_BYTES", 3000)
    transfer = board()
    for number in range(400):
        transfer.add_announce(machine(number), NOW_S)
    at_once(transfer.changes.mark_sent(NOW_S))
    for number in range(400):
        transfer.add_telemetry(peer(number), telemetry({1, 2, 3}, sent_bytes=10**9), NOW_S)
    transfer.add_announce(machine(399, "paused", reason="no space"), NOW_S)
    at_once(transfer.diagnose(NOW_S, 0.5, {}))
    change = frame(transfer, NOW_S)
    assert change is not None
    first, fields = change["machines"][0]
    assert first == 399 and fields["state"] == "paused" and fields["cause"] == "paused"
    assert len(change["machines"]) < 50


@pytest.mark.slow
def test_a_subscriber_gets_less_than_a_megabyte_a_minute_of_a_large_fleet() -> None:
    transfer = board(chunks=256)
    for number in range(1000):
        transfer.add_announce(machine(number), NOW_S)
    at_once(transfer.changes.mark_sent(NOW_S))
    rng = random.Random(5)
    size, largest, now = 0, 0, NOW_S
    for turn in range(240):
        now += 0.25
        for number in rng.sample(range(1000), 50):
            have = set(rng.sample(range(256), 128))
            transfer.add_telemetry(
                peer(number), telemetry(have, chunks=256, sent_bytes=turn * 999), now
            )
        made = transfer.changes.frame(at_once(transfer.progress(now)), None, now)
        size += len(made or b"")
        largest = max(largest, len(made or b""))
    assert size <= 60 * BYTES_PER_S + BURST_BYTES < 1_000_000
    assert size > 30 * BYTES_PER_S, "and the budget is used"
    assert largest <= 60_000, "readers take events of 64 KiB"


def test_flows_are_sent_whole_and_not_too_often() -> None:
    transfer = board()
    transfer.add_announce(machine(1), NOW_S)
    transfer.add_announce(machine(2), NOW_S)
    at_once(transfer.changes.mark_sent(NOW_S))
    assert transfer.changes.flows_due(NOW_S)
    change = frame(transfer, NOW_S, [(0, 1, 5)])
    assert change is not None and change["flows"] == [[0, 1, 5]]
    assert not transfer.changes.flows_due(NOW_S + 1.0)
    assert transfer.changes.flows_due(NOW_S + 2.0)
    change = frame(transfer, NOW_S + 2.0, [])
    assert change is not None and change["flows"] == []


@pytest.mark.slow
def test_finished_machines_are_sent_before_cells() -> None:
    chunks, machines = 2000, 400
    transfer = board(chunks=chunks)
    transfer.add_announce(origin(), NOW_S)
    for number in range(1, machines + 1):
        transfer.add_announce(machine(number), NOW_S)
    at_once(transfer.changes.mark_sent(NOW_S))
    looking = Subscriber(transfer, NOW_S)
    rng = random.Random(5)
    for number in range(1, machines + 1):
        sources = "".join(rng.choice("123") for _ in range(256))
        transfer.add_telemetry(
            peer(number), telemetry(set(range(chunks)), chunks=chunks, sources=sources), NOW_S
        )
        transfer.add_announce(machine(number, "seeding", done_unix_s=NOW_S), NOW_S)
    frames = 0
    state, cells = FIELDS.index("state"), FIELDS.index("cells")

    def sent_count() -> int:
        return sum(row[state] == "seeding" for row in looking.machines) - 1  # the origin

    for quarter in range(1, 100):
        if sent_count() == machines:
            break
        change = frame(transfer, NOW_S + 0.25 * quarter)
        if change is not None:
            frames += 1
            looking.apply(change)
    assert frames <= 2, "400 states fit one frame or two"
    whole = sum("(" not in row[cells] for row in looking.machines)
    assert whole < machines / 2, "their cells do not: they come after"
