"""The history of a NAME, as it follows from its record and its other names."""

import random
from itertools import product

import msgspec
import pytest

from strew.api.handlers.history import history_report
from strew.discovery.announce.naming import withdrawal_of
from strew.protocol.envelope import decode, text_of
from strew.protocol.history import ACTIVATIONS_MAX, History, SavedHistory
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.protocol.records import Unknown
from strew.protocol.releases import Deployment, Release, ReleaseState
from tests.protocol.names import HISTORY, Names, artifact, number_in


def numbers(history: History) -> list[int]:
    return [number_in(entry.artifact) for entry in history.activations]


def way_of(history: History) -> int | None:
    way = history.rollback_target()
    return number_in(way.artifact) if way is not None else None


def test_versions_that_were_only_pushed_need_no_record() -> None:
    names = Names()
    for number in range(1, 14):
        names.give(str(number), number)
    assert numbers(names.history()) == list(range(4, 14)) and way_of(names.history()) == 12


def test_a_staged_version_was_never_active() -> None:
    names = Names()
    names.give("1", 1)
    names.save(msgspec.structs.replace(names.history(), staging=True))
    names.give("2", 2)
    names.give("3", 3)
    assert numbers(names.history()) == [1]
    names.give("current", 3)
    assert numbers(names.history()) == [1, 3]


def test_a_version_whose_tag_has_moved_counts_while_it_is_stored() -> None:
    names = Names()
    for number in (1, 2, 3):
        names.push("latest", number)
    assert [way_of(names.history(*stored)) for stored in ((1, 2), (1,), ())] == [2, 1, None]
    assert names.history(2).activations[1].artifact == artifact(2)


def test_a_removed_version_is_skipped_although_previous_names_it() -> None:
    names = Names()
    for number in (1, 2, 3):
        names.push(str(number), number)
    names.give("previous", 2)
    names.give("current", 3)
    names.withdraw("2")
    assert numbers(names.history()) == [1, 2, 3] and way_of(names.history(2)) == 1


def test_activations_that_were_not_saved_are_added() -> None:
    names = Names()
    for number in (1, 2, 3, 4):
        names.give(str(number), number)
    names.give("current", 1)
    names.save()
    names.give("previous", 3)
    names.give("current", 4)
    assert numbers(names.history()) == [1, 3, 4]


def test_a_rollout_that_has_reached_some_waves_is_never_a_way_back() -> None:
    names = Names()
    for number in (1, 2, 3):
        names.give(str(number), number)
    names.give("current", 1)
    names.give("current.canary", 2)
    names.save()
    assert numbers(names.history()) == [1, 2] and way_of(names.history()) == 1
    names.give("current", 3)
    assert numbers(names.history()) == [1, 2, 3] and way_of(names.history()) == 1


def test_a_row_of_failures_does_not_push_out_the_good_versions() -> None:
    history = History().activating(artifact(1), 0).activating(artifact(2), 0)
    for number in range(3, 40):
        history = history.activating(artifact(number), 0)
        history = history.leaving(artifact(number), failed=True)
    assert len(history.activations) == ACTIVATIONS_MAX
    assert [number_in(entry.artifact) for entry in history.earlier()] == [2, 1]


@pytest.mark.parametrize(
    ("states", "result"),
    [
        (["running"], "unknown"),
        (["done", "done", "failed"], "succeeded"),
        (["done", "failed", "running"], "failed"),
    ],
)
def test_the_result_is_that_of_most_machines(states: list[ReleaseState], result: str) -> None:
    reports = [
        Release(name="app", tag="1", artifact=artifact(number), version=1, state=state)
        for number, state in [*((1, state) for state in states), (2, "done")]
    ]
    history = History().activating(artifact(1), 0)
    history = history.with_results("app", [Deployment(releases=(report,)) for report in reports])
    assert history.activations[0].result == result
    assert history.with_results("app", [None]) == history


def ended(*results: tuple[int, ReleaseState]) -> History:
    """The history after these versions were active in turn, with these states of their hooks."""
    history = History()
    for number, state in results:
        report = Release(name="app", tag="", artifact=artifact(number), version=1, state=state)
        history = history.activating(artifact(number), 0)
        history = history.with_results("app", [Deployment(releases=(report,))])
    return history


def test_failed_returns_do_not_condemn_a_version_that_has_succeeded() -> None:
    outage: list[tuple[int, ReleaseState]] = [
        (number, "failed") for bad in range(3, 20) for number in (bad, 2)
    ]
    assert way_of(ended((1, "done"), (2, "done"), *outage, (20, "done"))) == 2


def test_a_failed_rollout_is_undone_whatever_the_result_before_it() -> None:
    history = ended((1, "done"), (2, "failed"), (3, "failed"))
    assert history.before_rollout() is history.activations[1] and way_of(history) == 1
    back = ended((1, "done"), (2, "failed")).leaving(artifact(2))
    assert back.activating(artifact(1), 0).before_rollout() is None, "that would go forward"


def rolled_back(history: History, *, failed: bool = False) -> History:
    """The history after a rollback that has succeeded, as it is read from its record."""
    way = history.before_rollout() if failed else history.next_rollback(further=True)
    history = history.leaving(*history.activations[-1].build, failed=failed)
    history = history.activating(way.artifact, 0, way.tag).arrived(way.artifact)
    return decode(withdrawal_of(SavedHistory("app", history), 0, 0.0)).history


@pytest.mark.parametrize("state", ["done", "failed"])
def test_a_repeated_rollback_stays_where_the_first_has_led(state: ReleaseState) -> None:
    history = rolled_back(ended((1, "done"), (2, "done"), (3, state)))
    assert history.next_rollback() is history.active and numbers(history) == [1, 2, 3, 2]
    assert numbers(rolled_back(history)) == [1, 2, 3, 2, 1]
    assert rolled_back(history).next_rollback(further=True) is None


def test_a_rollout_that_has_undone_itself_was_no_rollback_command() -> None:
    history = rolled_back(ended((1, "done"), (2, "done"), (3, "failed")), failed=True)
    assert history.next_rollback() is history.activations[0]
    assert history.continuing().next_rollback() == history.active


def test_a_rollback_leaves_its_files_under_every_tag() -> None:
    history = History()
    for tag, number in enumerate((1, 2, 3, 2, 2)):
        history = history.activating(artifact(number), 0, str(tag))
    assert numbers(rolled_back(rolled_back(history)))[5:] == [3, 1]


def test_a_late_report_gives_only_a_result_that_was_unknown() -> None:
    late = tuple(
        Release(name="app", tag="", artifact=artifact(number), version=1, state="failed")
        for number in (1, 2, 3)
    )
    history = ended((1, "done"), (2, "running"), (3, "running"))
    history = history.with_results("app", [Deployment(replaced=late)])
    assert [entry.result for entry in history.activations] == ["succeeded", "failed", "unknown"]


@pytest.mark.parametrize(("others", "result"), [(0, "failed"), (1, "failed"), (2, "unknown")])
def test_a_remembered_failure_counts_if_half_of_the_machines_have_it(others, result) -> None:
    failure = Release(name="app", tag="", artifact=artifact(1), version=1, state="failed")
    active = (Release(name="app", tag="", artifact=artifact(2), version=2),)
    machines = [Deployment(releases=active, failures=(failure,)), Deployment(), Deployment()]
    machines += others * [Deployment(releases=active)]
    history = ended((1, "running"), (2, "done")).with_results("app", machines)
    assert history.activations[0].result == result


@pytest.mark.parametrize("saves", list(product([False, True], repeat=4)))
def test_each_push_counts_whichever_commands_save_the_history(saves) -> None:
    names = Names()
    for number, does_save in enumerate(saves, 1):
        (names.push if does_save else names.give)(str(number), number)
    assert numbers(names.history()) == [1, 2, 3, 4]


def test_a_renewed_signature_is_no_push() -> None:
    names = Names()
    for number in (1, 2, 3):
        names.push(str(number), number)
    for tag in "123":
        names.records[tag] = msgspec.structs.replace(names.records[tag], version=2000 + int(tag))
    assert numbers(names.history()) == [1, 2, 3]


@pytest.mark.parametrize("seed", range(20))
def test_saving_changes_nothing_and_fits_a_record(seed: int) -> None:
    rng, names = random.Random(seed), Names()
    for _ in range(60):
        tag = rng.choice(("1", "2", "3", "latest", "current", "previous", "current.canary"))
        if tag in names.records and rng.random() < 0.2:
            names.withdraw(tag)
        else:
            names.give(tag, rng.randint(1, 12))
        before = names.history()
        names.save()
        assert text_of(SavedHistory("app", names.history())) == text_of(SavedHistory("app", before))
        saved = names.records[HISTORY]
        assert msgspec.json.decode(msgspec.json.encode(saved), type=Publication) == saved


@pytest.mark.parametrize("text", ["", "app.bin", "h9.", "h0.AAAA", "h0." + 264 * "A", "h0.\n"])
def test_another_text_is_no_history(text: str) -> None:
    damaged = Unknown(f"app:{HISTORY}", text)
    assert decode(withdrawal_of(damaged, 0, 0.0)) == damaged


@pytest.mark.parametrize("seed", range(4))
def test_few_tags_give_the_same_history_as_all(seed: int, monkeypatch) -> None:
    rng, names = random.Random(seed), Names()
    for number in range(200):
        names.give(str(number), number if rng.random() < 0.9 else rng.randrange(200))
        if number % 16 == 0 and seed:
            names.activate(str(rng.randint(0, number)), rng.choice(["current", "previous"]))
        if rng.random() < 0.2 * seed:
            names.withdraw(str(rng.randint(0, number)))
    assert len(names.index().current_tags("app")) < 150
    from_few = history_report("app", names.index(), (), ())
    monkeypatch.setattr(NameIndex, "current_tags", NameIndex.of_name)
    assert from_few == history_report("app", names.index(), (), ())
