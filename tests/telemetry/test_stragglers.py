"""Each case: an observed machine and the cause to report."""

import json
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from strew.agent.install.hooks import Ended, _failure_text
from strew.telemetry.protocol import SwarmTelemetry
from strew.telemetry.stragglers import (
    FINE,
    INSTALLING,
    VERIFYING,
    Diagnosis,
    FleetMedians,
    Observation,
    Probe,
    diagnose,
    parted,
)
from tests.telemetry.boards import ARTIFACT, telemetry

FLEET = FleetMedians(
    machines=10,
    part=0.6,
    received_bytes_per_s=100e6,
    sent_bytes_per_s=100e6,
    senders=10,
    neighbours=8.0,
)


def healthy(**fields: object) -> SwarmTelemetry:
    """Telemetry of a healthy machine."""
    values: dict[str, object] = {
        "received_far_bytes": 10**9,
        "sent_bytes": 10**9,
        "received_bytes_per_s": 90e6,
        "fastest_received_bytes_per_s": 100e6,
        "fastest_sent_bytes_per_s": 100e6,
        "neighbours": 8,
        "hash_s": 1.0,
        "write_s": 1.0,
        "elapsed_s": 10.0,
    }
    return telemetry({0, 1, 2, 3, 4}, **values | fields)


WELL = Observation(
    state="fetching",
    is_origin=False,
    is_over=False,
    reason="",
    silent_s=0.5,
    is_silent=False,
    probe="",
    since_s=10.0,
    part=0.5,
    down=(0.0, 0.9, 0.1, 0.0, 0.0, 0.0, 0.0),
    up=(0.9, 0.1, 0.0, 0.0),
    telemetry=healthy(),
)

RECEIVING = (0.0, 0.95, 0.05, 0.0, 0.0, 0.0, 0.0)
UNOFFERED = (0.0, 0.1, 0.0, 0.9, 0.0, 0.0, 0.0)
STORING = (0.0, 0.4, 0.0, 0.0, 0.0, 0.6, 0.0)
SLOW = {"received_far_bytes": 10**8, "received_bytes_per_s": 9e6}


def test_a_machine_without_problems_has_no_cause() -> None:
    assert diagnose(WELL, FLEET) is FINE


def test_a_pause_and_a_failure_have_their_reason() -> None:
    paused = diagnose(replace(WELL, state="paused", reason="no space left"), FLEET)
    assert (paused.cause, paused.why) == ("paused", "no space left") and paused.remedy
    assert diagnose(replace(WELL, state="failed", reason="bad manifest"), FLEET).cause == "failed"


@pytest.mark.parametrize(
    ("probe", "cause"),
    [("refused", "ended"), ("cut-off", "cut-off"), ("stalled", "stalled"), ("answers", "")],
)
def test_the_cause_of_silence_is_the_result_of_the_probe(probe: Probe, cause: str) -> None:
    silent = replace(WELL, is_silent=True, silent_s=9.0, probe=probe)
    verdict = diagnose(silent, FLEET)
    assert verdict.cause == cause
    assert not cause or "silent for 9 s" in verdict.why


def test_a_silent_machine_has_no_cause_before_its_probe() -> None:
    assert diagnose(replace(WELL, is_silent=True, silent_s=9.0), FLEET) is FINE


def test_a_machine_that_left_incomplete_has_ended_and_a_complete_one_has_not() -> None:
    assert diagnose(replace(WELL, state="gone", silent_s=15.0), FLEET).cause == "ended"
    assert diagnose(replace(WELL, state="gone", silent_s=5.0), FLEET) is FINE, "a restart"
    assert diagnose(replace(WELL, state="gone", part=1.0), FLEET) is FINE


def test_a_complete_machine_may_be_silent_unless_it_is_a_needed_origin() -> None:
    silent = replace(WELL, state="seeding", is_silent=True, probe="refused", silent_s=99.0)
    assert diagnose(silent, FLEET) is FINE
    assert diagnose(replace(silent, is_origin=True), FLEET).cause == "ended"
    assert diagnose(replace(silent, is_origin=True, is_over=True), FLEET) is FINE


@pytest.mark.parametrize(
    ("cause", "fields"),
    [
        (
            "slow-down",
            {"down": RECEIVING, "telemetry": healthy(fastest_received_bytes_per_s=10e6, **SLOW)},
        ),
        ("slow-down", {"down": RECEIVING, "telemetry": healthy(**SLOW)}),  # it was fast once
        ("slow-up", {"telemetry": healthy(fastest_sent_bytes_per_s=9e6)}),
        (
            "slow-up",
            {"up": (0.1, 0.0, 0.0, 0.9), "telemetry": healthy(fastest_sent_bytes_per_s=9e6)},
        ),
        ("slow-disk", {"down": STORING}),
        ("slow-disk", {"telemetry": healthy(hash_s=4.0, write_s=4.0)}),
        ("few-neighbours", {"down": UNOFFERED, "telemetry": healthy(neighbours=1)}),
        ("bad-chunks", {"telemetry": healthy(bad_chunks=2)}),
        ("banned", {"banned_by": 4, "ban_reason": "bad chunks"}),
        ("no-holder", {"down": UNOFFERED, "lost_chunks": 3, "still_s": 4.0}),
    ],
)
def test_each_cause_follows_from_its_observations(cause: str, fields: dict[str, object]) -> None:
    behind = replace(WELL, part=0.2, **fields)  # type: ignore[arg-type]
    verdict = diagnose(behind, FLEET)
    assert verdict.cause == cause
    assert verdict.why and verdict.remedy


def test_a_machine_as_slow_as_all_others_has_no_cause() -> None:
    slow = replace(FLEET, received_bytes_per_s=10e6, sent_bytes_per_s=10e6)
    its = healthy(fastest_received_bytes_per_s=10e6, fastest_sent_bytes_per_s=10e6, **SLOW)
    assert diagnose(replace(WELL, part=0.5, down=RECEIVING, telemetry=its), slow) is FINE


def test_a_slow_machine_with_more_chunks_than_others_has_no_cause() -> None:
    its = healthy(fastest_received_bytes_per_s=10e6, **SLOW)
    assert diagnose(replace(WELL, part=0.9, down=RECEIVING, telemetry=its), FLEET) is FINE


def test_the_first_seconds_cause_no_diagnosis() -> None:
    early = replace(WELL, since_s=1.0, part=0.0, down=STORING)
    assert diagnose(early, FLEET) is FINE


def test_a_machine_that_does_not_begin_is_starting_after_a_while() -> None:
    waiting = replace(WELL, state="waiting", telemetry=None, part=0.0, since_s=20.0)
    waiting = replace(waiting, still_s=20.0)
    assert diagnose(waiting, FLEET).cause == "starting"
    assert diagnose(replace(waiting, since_s=7200.0, still_s=2.0), FLEET) is FINE, "it just joined"
    assert diagnose(replace(waiting, since_s=2.0), FLEET) is FINE


def test_one_bad_chunk_or_one_ban_is_no_cause() -> None:
    assert diagnose(replace(WELL, telemetry=healthy(bad_chunks=1), banned_by=1), FLEET) is FINE


def test_two_machines_are_not_compared() -> None:
    alone = replace(FLEET, machines=1, senders=1)
    its = healthy(fastest_received_bytes_per_s=1e6, fastest_sent_bytes_per_s=1e6, **SLOW)
    assert diagnose(replace(WELL, part=0.1, down=RECEIVING, telemetry=its), alone) is FINE


OBSERVED = (Path(__file__).parent / "observed.jsonl").read_text().splitlines()
"""Observations of a tracker with six nodes over loopback, all of them in good order."""


@pytest.mark.parametrize(
    "observed", [json.loads(line) for line in OBSERVED], ids=lambda o: o["what"]
)
def test_machines_in_good_order_have_no_cause(observed: dict[str, Any]) -> None:
    fields = observed["machine"] | {
        name: tuple(observed["machine"][name]) for name in ("down", "up")
    }
    its = telemetry(set(), observed["telemetry"].pop("chunk_count"), **observed["telemetry"])
    machine = Observation(**fields, telemetry=its)
    verdict = diagnose(machine, FleetMedians(**observed["medians"]))
    assert (verdict.cause, verdict.remedy) == ("", "")


def test_a_machine_that_installs_or_copies_its_own_chunks_has_no_slow_disk() -> None:
    finishing = replace(WELL, part=1.0, down=(0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 1.0))
    assert diagnose(finishing, FLEET) == Diagnosis("", INSTALLING, "")
    alone = healthy(received_far_bytes=0, reused_bytes=10**9, neighbours=0)
    copying = replace(WELL, down=(0.0, 0.0, 0.0, 0.0, 0.0, 1.0, 0.0), telemetry=alone, still_s=60.0)
    assert diagnose(copying, FLEET) == Diagnosis("", VERIFYING, "")
    assert diagnose(replace(copying, since_s=0.5, part=0.0), FLEET).why == VERIFYING, (
        "after a restart"
    )


def test_a_short_burst_does_not_show_a_slow_uplink() -> None:
    little = healthy(fastest_sent_bytes_per_s=9e6, sent_bytes=10**6)
    assert diagnose(replace(WELL, telemetry=little), FLEET) is FINE


@pytest.mark.parametrize("line", ["$(touch x)", "see (the wiki)", "a (b) (c)"])
def test_the_output_of_a_hook_is_shown_as_it_is(line: str) -> None:
    failed = _failure_text(Ended(ARTIFACT, "exited with code 3", line))
    shown = f"its hook exited with code 3: {line}"
    assert parted(failed) == (shown, "")
    assert diagnose(replace(WELL, state="failed", reason=failed), FLEET).why == shown
    done = diagnose(replace(WELL, state="seeding", reason=line), FLEET)
    assert (done.why, done.remedy) == (line, "")
