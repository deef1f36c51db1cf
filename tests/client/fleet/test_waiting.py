"""How push, activate and rollback end, and after how long, against a scripted tracker."""

import time
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from strew.client.fleet import roster, waiting
from strew.client.fleet.roster import NAMED_MAX
from strew.protocol.releases import number_of
from strew.telemetry.stragglers import PORT_CLOSED
from tests.client.scripted import NEVER, NEW, OLD, OTHER, Machine, Tracker

PUSH = ("push", NEW, "app:2")
ACTIVATING = [(*PUSH, "--wait"), ("activate", "app:2"), ("rollback", "app")]

each_command = pytest.mark.parametrize("words", ACTIVATING, ids=lambda words: words[0])


def stuck(number: int, **fields: Any) -> Machine:
    return Machine(number, done_s=NEVER, stuck=fields)


def with_releases(*scripts: dict[str, Any], away: tuple[Machine, ...] = ()) -> Tracker:
    """Machines that keep versions side by side. A rollback leads to app:2."""
    machines = [
        Machine(number, layout="releases", **script) for number, script in enumerate(scripts, 1)
    ]
    tracker = Tracker(*machines, away=away)
    tracker.give("app:previous", NEW)
    return tracker


# --- push ----------------------------------------------------------------------------------------


def test_a_deadline_says_how_far_the_push_came() -> None:
    done = Tracker(Machine(1)).run(*PUSH, "--expect", "5", "--deadline", "3s", "--json")
    assert (done.code, done.final["message"]) == (10, "1 of 5 expected nodes have it after 3 s")


@pytest.mark.parametrize(
    ("meanwhile", "code"),
    [
        ({"cause": "ended", "why": "it has stopped, or cannot be reached", "heard_s": 99.0}, 0),
        ({"cause": "cut-off", "state": "waiting"}, 0),
        ({"cause": "no-holder"}, 0),
        ({"cause": "ended", "why": f"silent: {PORT_CLOSED}", "heard_s": 99.0}, 8),
        ({"state": "paused"}, 8),
        ({"state": "waiting"}, 8),
    ],
)
def test_a_link_that_is_away_is_waited_for_until_the_deadline(meanwhile, code) -> None:
    def push(*words: str) -> int:
        return Tracker(Machine(1, done_s=100.0, stuck=meanwhile)).run(*PUSH, "--wait", *words).code

    assert (push(), push("--deadline", "3m")) == (8, code)


@pytest.mark.parametrize(("deadline", "code"), [("3m", 0), ("90s", 10)])
def test_the_link_to_the_tracker_is_waited_for_until_the_deadline(deadline, code) -> None:
    tracker = Tracker(Machine(1, done_s=10.0))
    tracker.outage = (2.0, 100.0)
    done = tracker.run(*PUSH, "--wait", "--deadline", deadline)
    assert (done.code, "has not answered for" in done.err) == (code, bool(code))


@pytest.mark.parametrize(("flags", "code"), [((), 5), (("--deadline", "3m"), 0)])
def test_the_deadline_also_holds_while_machines_activate(flags, code) -> None:
    tracker = Tracker(Machine(1, layout="releases", activates_s=20.0))
    tracker.outage = (10.0, 100.0)
    assert tracker.run(*PUSH, "--wait", *flags).code == code


@pytest.mark.parametrize(("flags", "code"), [((), 8), (("--deadline", "3m"), 10)])
def test_the_deadline_holds_for_a_machine_that_goes_before_it_activates(flags, code) -> None:
    tracker = Tracker(Machine(1, layout="releases", activates_s=20.0, vanishes_s=10.0))
    assert tracker.run(*PUSH, "--wait", *flags).code == code


def test_the_progress_counts_expected_nodes_that_have_not_come() -> None:
    done = Tracker(Machine(1)).run(*PUSH, "--expect", "5", "--deadline", "15s")
    assert "20.0 %  1 of 5 nodes" in done.err and "1 of 1" not in done.err


@pytest.mark.parametrize(("ending", "code"), [(("--deadline", "15s"), 10), ((), 8)])
@pytest.mark.parametrize(
    ("others", "points_to_doctor"),
    [
        ((), True),
        ((stuck(2),), True),
        ((stuck(2, state="waiting"),), True),
        ((Machine(2, done_s=NEVER, vanishes_s=1.0),), True),
        ((stuck(2, cause="ended", why="it left", remedy="start it again", heard_s=99.0),), True),
        ((stuck(2, state="paused", reason="no space (free some)"),), False),
    ],
    ids=["never appeared", "no cause", "not started", "vanished", "seems dead", "own remedy"],
)
def test_without_a_known_cause_a_push_points_to_doctor(
    others: tuple[Machine, ...], points_to_doctor: bool, ending: tuple[str, ...], code: int
) -> None:
    done = Tracker(Machine(1), *others).run(*PUSH, "--expect", "2", *ending)
    assert done.code == code
    assert ("strew doctor" in done.err) is points_to_doctor, done.err


def test_a_push_succeeds_once_the_expected_number_has_it() -> None:
    """It waits for the activation on these, and names the others."""
    tracker = with_releases({"activates_s": 5.0}, {"done_s": NEVER})
    done = tracker.run(*PUSH, "--expect", "1", "--json")
    assert (done.code, done.final["nodes_done"], done.final["activation"]["active"]) == (0, 1, 1)
    assert [machine["name"] for machine in done.final["missing"]] == ["n2"]
    assert tracker.now_s == pytest.approx(5.0, abs=1.0)


def test_a_push_ends_when_its_name_means_something_else() -> None:
    tracker = Tracker(Machine(1), stuck(2))
    tracker.changes.append((2.0, lambda: tracker.give("app:2", OTHER)))
    done = tracker.run(*PUSH, "--wait")
    assert done.code == 8 and "app:2 was replaced by another push" in done.err
    assert "does not have it" not in done.err


def test_a_machine_whose_hook_failed_does_not_lack_the_files() -> None:
    early = stuck(1, state="failed", reason="its hook exited with code 1")
    tracker = Tracker(early, Machine(2, layout="releases", command_error="no such unit"))
    done = tracker.run(*PUSH, "--wait")
    assert done.code == 8 and "2 of 2 machines failed to activate app:2" in done.err
    assert "not have it" not in done.err and "doctor" not in done.err
    assert "its hook exited with code 1" in done.err


def test_of_many_failed_machines_the_first_are_named() -> None:
    machines = [stuck(number, state="failed") for number in range(1, NAMED_MAX + 4)]
    done = Tracker(*machines).run(*PUSH, "--wait")
    assert done.err.count("does not have it") == NAMED_MAX
    assert "and 3 more do not have it" in done.err


# --- all three -----------------------------------------------------------------------------------


@each_command
def test_a_failed_command_is_named(words: tuple[str, ...]) -> None:
    done = with_releases({}, {"command_error": "no such unit"}).run(*words)
    assert done.code == 8
    assert "n2 (10.0.0.2:7301): no such unit" in done.err
    assert "1 of 2 machines failed to activate app:2" in done.err


@each_command
@pytest.mark.parametrize(
    ("vanishes_s", "after_s"), [(1.0, 1.0 + waiting.RESTART_S), (NEVER, waiting.START_S)]
)
def test_a_dead_machine_is_given_up_in_time(
    words: tuple[str, ...], vanishes_s: float, after_s: float
) -> None:
    tracker = with_releases({}, {"activates_s": NEVER, "vanishes_s": vanishes_s})
    assert tracker.run(*words).code == 8
    assert tracker.now_s == pytest.approx(after_s, abs=1.0)


@each_command
@pytest.mark.parametrize(
    ("script", "code"),
    [
        ({"activates_s": NEVER, "vanishes_s": 1.0, "goes": "retired"}, 0),
        ({"activates_s": NEVER, "vanishes_s": 1.0, "goes": "stopped"}, 8),
        ({"command_error": "no", "vanishes_s": 1.0, "goes": "retired"}, 8),
        ({"vanishes_s": 1.0, "goes": "stopped"}, 0),
        ({"activates_s": 40.0, "silent": (1.0, 40.0)}, 0),
        ({"activates_s": NEVER, "silent": (1.0, NEVER)}, 8),
    ],
)
def test_only_a_retired_machine_leaves_the_list(words, script, code):
    assert with_releases({"activates_s": 10.0}, script).run(*words).code == code


@pytest.mark.parametrize("end", [{"vanishes_s": 1.0}, {"silent": (1.0, NEVER)}])
@each_command
def test_a_machine_that_dies_after_its_hook_has_not_succeeded(words, end):
    done = with_releases({"activates_s": 5.0}, end).run(*words)
    assert done.code == 8 and "n2 (10.0.0.2:7301): it does not answer" in done.err


@each_command
def test_reaching_no_machine_is_no_success(words):
    done = with_releases(away=(Machine(1),)).run(*words)
    assert done.code == 8 and "has reached no machine" in done.err
    done = with_releases({"activates_s": NEVER, "vanishes_s": 1.0, "goes": "retired"}).run(*words)
    assert done.code == 8 and "were forgotten or have left" in done.err


def test_no_quorum_excuses_a_canary_that_dies_in_the_pause():
    tracker = with_releases({"wave": "a"}, {"wave": "a", "vanishes_s": 5.0}, {})
    done = tracker.run("activate", "app:2", "--waves=a,100%", "--pause=1m", "--quorum=1")
    assert done.code == 8 and tracker.records["app:current"].artifact == OLD


@pytest.mark.parametrize(("since_s", "code"), [(-1.0, 0), (1.0, 8)])
def test_an_ephemeral_machine_that_was_dead_before_does_not_count(since_s, code):
    dead = {"activates_s": NEVER, "silent": (since_s, NEVER), "goes": "dead_s"}
    assert with_releases({}, dead).run("activate", "app:2").code == code


def test_no_tolerance_excuses_all_machines():
    tracker = with_releases({"command_error": "no"})
    assert tracker.run("activate", "app:2", "--max-failed", "1").code == 8


@each_command
def test_a_deadline_says_how_far_the_activation_came(words: tuple[str, ...]) -> None:
    done = with_releases({}, {"activates_s": NEVER}).run(*words, "--deadline", "3s", "--json")
    assert (done.code, done.final["message"]) == (10, "1 of 2 machines have activated it after 3 s")
    assert done.final["hint"].endswith("not done: n2 (10.0.0.2:7301)")


@each_command
@pytest.mark.parametrize(("outage_s", "code"), [(waiting.TRACKER_S - 2, 0), (NEVER, 5)])
def test_a_tracker_may_be_away_for_a_while(
    words: tuple[str, ...], outage_s: float, code: int
) -> None:
    tracker = with_releases({"activates_s": 5.0})
    tracker.outage = (1.0, 1.0 + outage_s)
    assert tracker.run(*words).code == code
    assert tracker.now_s == pytest.approx(waiting.TRACKER_S, abs=2.5)


@each_command
@pytest.mark.parametrize(("flags", "code"), [((), 0), (("--fail-if-away",), 8)])
def test_a_machine_that_is_away_is_a_failure_on_request(
    words: tuple[str, ...], flags: tuple[str, ...], code: int
) -> None:
    done = with_releases({}, away=(Machine(9),)).run(*words, *flags)
    assert done.code == code and "is away: n9, silent for 90 s" in done.err


@each_command
@pytest.mark.guard("false success")
@pytest.mark.parametrize("away", [(), (Machine(9),)], ids=["nobody", "away"])
def test_reaching_no_machine_is_a_failure_unless_none_is_expected(
    words: tuple[str, ...], away: tuple[Machine, ...]
) -> None:
    done = with_releases(away=away).run(*words)
    assert done.code == 8 and "has reached no machine" in done.err
    assert with_releases(away=away).run(*words, "--expect", "0").code == 0


@each_command
def test_expecting_no_machine_still_waits_for_those_that_run(words: tuple[str, ...]) -> None:
    tracker = with_releases({"activates_s": 20.0})
    assert tracker.run(*words, "--expect", "0").code == 0 and tracker.now_s >= 20.0
    assert with_releases({"activates_s": NEVER}).run(*words, "--expect", "0").code == 8


@each_command
def test_fewer_machines_than_expected_are_a_failure(words: tuple[str, ...]) -> None:
    codes = [with_releases({}, {}).run(*words, f"--expect={count}").code for count in (-1, 2, 3)]
    assert codes == [2, 0, 8]


# --- activate and rollback -----------------------------------------------------------------------


@pytest.mark.parametrize("words", ACTIVATING[1:], ids=lambda words: words[0])
def test_another_activation_in_the_meantime_is_reported(words: tuple[str, ...]) -> None:
    tracker = with_releases({}, {"activates_s": 5.0})
    tracker.changes.append((2.0, lambda: tracker.give("app:current", OLD)))
    done = tracker.run(*words)
    assert done.code == 8 and "another version of app was activated meanwhile" in done.err


def test_a_pause_is_whole_whatever_the_trackers_clock_says(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "tests.client.scripted.time", SimpleNamespace(time=lambda: time.time() - 600)
    )
    tracker = with_releases({"wave": "canary", "activates_s": 20.0}, {})
    done = tracker.run("activate", "app:2", "--waves", "canary,100%", "--pause", "5m")
    assert done.code == 0 and tracker.now_s == pytest.approx(320.0, abs=5.0)


def with_canaries(monkeypatch: pytest.MonkeyPatch, first_s: float, second_s: float) -> Tracker:
    """Two canaries that activate at these times, and a third machine. The wall clock is virtual."""
    first, second = {"wave": "a", "activates_s": first_s}, {"wave": "b", "activates_s": second_s}
    tracker, began_s = with_releases(first, second, {}), time.time()

    def now_s() -> float:
        return began_s + tracker.now_s

    monkeypatch.setattr("tests.client.scripted.time", SimpleNamespace(time=now_s))
    monkeypatch.setattr("strew.client.release.activate.clocks", SimpleNamespace(unix_s=now_s))
    return tracker


TWO_PAUSES = ("activate", "app:2", "--waves", "a,b,100%", "--pause", "5m")


@pytest.mark.parametrize(
    "interruptions_s",
    [(), (20,), (20, 40), (100,), (100, 200), (370,), (500,), (100, 370, 500, 600)],
    ids=str,
)
def test_an_interrupted_rollout_pauses_as_long_as_any_other(
    interruptions_s: tuple[int, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The waves succeed after 50 s and 400 s, and each pause counts from then."""
    tracker = with_canaries(monkeypatch, 50.0, 400.0)
    for at_s in interruptions_s:
        done = tracker.run(*TWO_PAUSES, "--deadline", f"{at_s - tracker.now_s:.0f}s")
        assert "the rollout is unfinished" in done.err
    assert tracker.run(*TWO_PAUSES).code == 0
    assert tracker.now_s == pytest.approx(700.0, abs=5.0)


def test_a_pause_begins_anew_if_it_is_not_known_when_its_wave_succeeded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tracker = with_canaries(monkeypatch, 50.0, 0.0)
    tracker.run(*TWO_PAUSES, "--deadline", "10s")
    tracker.skip_to(200.0)
    assert tracker.run(*TWO_PAUSES).code == 0
    assert tracker.now_s == pytest.approx(800.0, abs=5.0)


def test_a_finished_rollout_is_repeated_without_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    tracker = with_canaries(monkeypatch, 0.0, 0.0)
    assert [tracker.run(*TWO_PAUSES).code for _ in range(2)] == [0, 0]
    assert tracker.now_s == pytest.approx(600.0, abs=5.0)


def test_a_deadline_between_waves_names_the_wave() -> None:
    words = ("activate", "app:2", "--waves", "canary,100%", "--pause", "5m", "--deadline", "1m")
    done = with_releases({"wave": "canary"}, {}).run(*words)
    assert "unfinished: 1 of 1 machines of wave canary have activated it after 60 s" in done.err


def test_a_rollback_names_a_version_without_a_tag_by_its_id() -> None:
    tracker = with_releases({}, {"command_error": "no such unit"})
    tracker.give("app:2", OTHER)
    done = tracker.run("rollback", "app")
    assert f"failed to activate {NEW}" in done.err and "app:current" not in done.out + done.err


@pytest.mark.slow
@pytest.mark.parametrize("moves_s", [10.0, 200.0])
def test_a_rollback_gives_up_a_download_that_receives_nothing(moves_s: float) -> None:
    stuck = {"why": "6 of its missing chunks are on no running machine"}
    tracker = with_releases({}, {"done_s": NEVER, "stuck": stuck})
    tracker.changes.append((moves_s, lambda: stuck.update(have_chunks=5)))
    done = tracker.run("rollback", "app")
    assert done.code == 8 and "6 of its missing chunks" in done.err
    assert tracker.now_s == pytest.approx(moves_s + waiting.STALLED_S, abs=1.0)


def test_a_frozen_machine_is_named_soon_and_waited_for_once() -> None:
    tracker = with_releases({}, {"activates_s": NEVER})
    done = tracker.run("activate", "app:2", "--rollback-on-failure")
    assert done.code == 8 and "rolled back" in done.err
    assert done.err.count("waiting for the activation on n2 (10.0.0.2:7301)") == 1
    assert tracker.now_s == pytest.approx(waiting.START_S, abs=2.0)


@pytest.mark.parametrize(("done_s", "code"), [(waiting.REFETCH_S - 1, 0), (NEVER, 8)])
def test_a_deleted_version_is_downloaded_again_before_it_is_activated(
    done_s: float, code: int
) -> None:
    tracker = with_releases({"done_s": done_s, "stuck": {"state": "waiting", "done_s": 1.0}})
    done = tracker.run("activate", "app:2")
    assert done.code == code and "1 of 1 machines download app:2 again" in done.err
    assert (tracker.records["app:current"].artifact == NEW) is (code == 0)


@pytest.mark.parametrize(("done_s", "code"), [(2.0, 0), (20.0, 8)])
def test_an_activation_gives_gossip_the_time_to_tell_of_a_staged_version(done_s, code) -> None:
    tracker = with_releases({"done_s": done_s})
    assert tracker.run("activate", "app:2").code == code
    assert tracker.now_s < 10.0


# --- waves and quorum ----------------------------------------------------------------------------

CANARY_FIRST = ("activate", "app:2", "--waves", "canary,100%")


@pytest.mark.parametrize(
    ("canary", "flags"),
    [
        ({"done_s": NEVER}, ("--quorum", "50%")),
        ({"activates_s": NEVER, "vanishes_s": 1.0}, ("--quorum", "50%")),
        ({"command_error": "no such unit"}, ("--max-failed", "1")),
    ],
    ids=["slow", "dead", "failed"],
)
def test_no_flag_skips_a_wave(canary: dict[str, Any], flags: tuple[str, ...]) -> None:
    tracker = with_releases({"wave": "canary", **canary}, {})
    assert tracker.run(*CANARY_FIRST, *flags).code == 8
    assert tracker.records["app:current"].artifact == OLD


@pytest.mark.parametrize("waves", ["1,2,3,100%", "canary,50%,75%,100%", "1,canary,3,100%"])
@pytest.mark.parametrize("failing", [1, 2], ids=["second wave", "third wave"])
def test_a_machine_of_an_earlier_wave_is_no_success_of_a_later_one(
    waves: str, failing: int
) -> None:
    """Each wave adds one machine, and --max-failed would allow that one to fail."""
    tracker = with_releases({}, {}, {}, {})
    in_turn = sorted(tracker.machines, key=lambda machine: number_of(machine.id))
    for machine, wave in zip(in_turn, waves.split(","), strict=True):
        machine.wave = wave if wave == "canary" else ""
    in_turn[failing].command_error = "no such unit"
    done = tracker.run("activate", "app:2", "--waves", waves, "--max-failed", "1", "--json")
    assert (done.code, len(done.final["waves"])) == (8, failing + 1)
    assert tracker.records["app:current"].artifact == OLD


DEAD = {"activates_s": NEVER, "vanishes_s": 1.0}
FAILING = {"command_error": "no such unit"}


@pytest.mark.parametrize(
    ("troubled", "max_failed", "code"),
    [
        pytest.param([DEAD, DEAD], 0, 0, id="two dead"),
        pytest.param([DEAD, DEAD, DEAD], 0, 8, id="more dead than the quorum spares"),
        pytest.param([FAILING], 0, 8, id="a failed hook"),
        pytest.param([FAILING], 1, 0, id="an allowed failure"),
        pytest.param([FAILING, FAILING], 1, 8, id="more failures than allowed"),
        pytest.param([DEAD, FAILING], 0, 8, id="a dead machine and a failed hook"),
        pytest.param([DEAD, DEAD, FAILING], 1, 0, id="both allowances used up"),
    ],
)
def test_a_quorum_excuses_dead_machines_but_no_failed_hooks(
    troubled: list[dict[str, Any]], max_failed: int, code: int
) -> None:
    """The quorum spares two of six machines. The last machine shows whether the rollout goes on."""
    canaries = [*troubled, *[{}] * (5 - len(troubled))]
    tracker = with_releases(*({"wave": "canary", **script} for script in canaries), {})
    assert tracker.run(*CANARY_FIRST, "--quorum", "4", "--max-failed", str(max_failed)).code == code
    assert tracker.records["app:current"].artifact == (OLD if code else NEW)


@pytest.mark.parametrize(
    "waves", ["100%,canary", "50%,10%", "canary,1,canary", "2,2", "3,25%,100%", "9,canary,100%"]
)
def test_a_wave_that_an_earlier_one_covers_is_refused(waves: str) -> None:
    tracker = with_releases({"wave": "canary"}, {}, {}, {})
    before = dict(tracker.records)
    done = tracker.run("activate", "app:2", "--waves", waves)
    assert done.code == 2 and "already covers it" in done.err and tracker.records == before


def test_the_machines_that_no_wave_reaches_are_counted() -> None:
    done = with_releases({"wave": "canary"}, {}, {}).run("activate", "app:2", "--waves", "canary")
    assert done.code == 0 and "app:2 has not reached 2 other machines" in done.err


def test_a_missing_canary_may_be_away() -> None:
    done = with_releases({}, away=(Machine(9),)).run(*CANARY_FIRST)
    assert done.code == 2 and "is away: n9" in done.err


def test_a_wave_of_no_machines_is_refused() -> None:
    done = with_releases({}, {}).run("activate", "app:2", "--waves", "0%,100%")
    assert done.code == 2 and "wave 0% has no machine" in done.err


def test_a_single_wave_is_refused_if_a_machine_would_install_at_once() -> None:
    tracker = Tracker(Machine(1, layout="releases", wave="canary"), Machine(2))
    assert tracker.run("activate", "app:2", "--waves", "canary").code == 9


@pytest.mark.parametrize("slow", [0, 1])
@pytest.mark.parametrize("waves", ["100%", "1,100%"])
def test_a_quorum_does_not_wait_for_the_slow_however_old_the_version_is(
    slow: int, waves: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "tests.client.scripted.time", SimpleNamespace(time=lambda: time.time() - 600)
    )
    tracker = with_releases(*({"done_s": NEVER if n == slow else 0.0} for n in range(2)))
    done = tracker.run("activate", "app:2", "--quorum", "50%", "--waves", waves)
    assert done.code == 0 and tracker.now_s < 1.0 and "again" not in done.err


def test_a_slow_machine_counts_once_its_command_has_failed() -> None:
    late = {"wave": "canary", "done_s": 30.0, "command_error": "no such unit"}
    tracker = with_releases({"wave": "canary"}, late, {})
    assert tracker.run(*CANARY_FIRST, "--quorum", "50%", "--pause", "1m").code == 8
    assert tracker.records["app:current"].artifact == OLD


def test_a_rollback_during_the_pause_ends_the_rollout() -> None:
    tracker = with_releases({"wave": "canary"}, {})
    tracker.changes.append((30.0, lambda: tracker.records.pop("app:current.canary")))
    done = tracker.run(*CANARY_FIRST, "--pause", "1m", "--max-failed", "100%")
    assert done.code == 8 and "activated meanwhile" in done.err
    assert tracker.records["app:current"].artifact == OLD


@pytest.mark.parametrize("failing", [0, 1], ids=["first wave", "last wave"])
def test_a_failed_rollout_is_taken_back_on_request(failing: int) -> None:
    scripts: list[dict[str, Any]] = [{"wave": "canary"}, {}]
    scripts[failing]["command_error"] = "no such unit"
    tracker = with_releases(*scripts)
    done = tracker.run(*CANARY_FIRST, "--rollback-on-failure")
    assert done.code == 8 and "rolled back: app:1 is active on 2 of 2 machines" in done.err
    assert tracker.records["app:current"].artifact == OLD
    assert "app:current.canary" not in tracker.records


def test_the_activation_of_somebody_else_is_not_taken_back() -> None:
    tracker = with_releases({"activates_s": 5.0})
    tracker.changes.append((2.0, lambda: tracker.give("app:current", OTHER)))
    assert tracker.run("activate", "app:2", "--rollback-on-failure").code == 8
    assert tracker.records["app:current"].artifact == OTHER


def test_a_push_does_not_count_machines_whose_command_failed() -> None:
    tracker = with_releases({}, {"command_error": "no such unit", "activates_s": 3.0})
    done = tracker.run(*PUSH, "--wait")
    assert done.code == 8 and "1 of 2 nodes have it" in done.err.splitlines()[-2]


def test_the_retries_of_a_paused_download_are_no_progress() -> None:
    machine = roster.Machine(mock.Mock(), 0.0, waiting.StallTimer(0.0))

    def idle_s(now: float, state: str, have_chunks: int) -> float:
        counts = {"received_bytes": now * have_chunks, "received_bytes_per_s": have_chunks}
        machine.on_download(mock.Mock(state=state, have_chunks=have_chunks, **counts), now)
        return machine.download.idle_s(now)

    assert [idle_s(1, "fetching", 5), idle_s(2, "paused", 0)] == [0, 0]
    assert [idle_s(6, "fetching", 5), idle_s(7, "paused", 0)] == [0, 5]
    assert [idle_s(11, "fetching", 6), idle_s(12, "paused", 0)] == [0, 0]
