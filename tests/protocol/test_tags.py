"""Which tag a pointer or an activation means."""

import random
from itertools import combinations

import msgspec
import pytest
from msgspec.structs import replace

from strew.discovery.announce.naming import withdrawal_of
from strew.protocol.envelope import decode, tags_among
from strew.protocol.history import History
from strew.protocol.publication import Publication
from strew.protocol.records import Unknown
from strew.protocol.releases import Deployment, Release
from strew.protocol.tags import MARKS_MAX, Meaning
from tests.protocol.names import TAGS, Names, artifact, number_in


def released(*builds: tuple[str, int]) -> Names:
    names = Names()
    for tag, number in builds:
        names.save_with_tags()
        names.give(tag, number)
        names.activate(tag)
    return names


def builds_in(history: History) -> list[tuple[str, int]]:
    return [(entry.tag, number_in(entry.artifact)) for entry in history.activations]


def current_of(names: Names) -> Meaning:
    return names.index().tags("app").meaning(names.records["current"])


@pytest.mark.parametrize("seed", range(5))
def test_tags_outlast_staging_renewals_and_saves_without_tags(seed: int) -> None:
    rng, names, expected = random.Random(seed), released(("1", 1)), [("1", 1)]
    while len(expected) < 10:
        build = rng.choice(("1", "2", "3", 128 * "x")), rng.randint(1, 3)
        names.save_with_tags()
        names.give(*build)
        if rng.random() < 0.6:
            names.activate(build[0])
            expected += [build] * (build != expected[-1])
        elif rng.random() < 0.5:
            names.save_with_tags(build[0])  # the command is killed before its pointer
        current = names.records["current"]
        names.records["current"] = replace(current, version=current.version + 1)
        names.save()
        assert builds_in(names.history()) == expected
        assert current_of(names) == Meaning(expected[-1][0], is_exact=True)


def test_the_pointer_of_a_revert_is_in_doubt_until_its_tag_and_its_mark_are_known() -> None:
    before = released(("1", 1), ("2", 2)).records
    after = released(("1", 1), ("2", 2), ("3", 1)).records
    for count in range(3):
        for arrived in combinations(("3", TAGS), count):
            known = before | {tag: after[tag] for tag in arrived}
            meant = tags_among("app", known.values()).meaning(after["current"])
            assert (meant == Meaning("3", is_exact=True)) if count == 2 else meant.is_in_doubt


def test_the_mark_of_a_pointer_does_not_count_for_the_next_one_to_the_same_files() -> None:
    names = released(("1", 1), ("2", 1))
    tags, replaced = names.index().tags("app"), names.records["current"]
    names.activate("1")
    assert tags.meaning(names.records["current"], replaced).is_in_doubt


def test_a_pointer_to_new_files_needs_no_mark() -> None:
    names = released(("1", 1))
    names.give("2", 2)
    names.give("current", 2)
    assert current_of(names) == Meaning("2")


def test_a_full_record_fits_a_publication() -> None:
    names = released(*((str(number) * 128, number) for number in range(10)))
    for wave in range(9):
        names.activate(128 * "3", f"current.w{wave}")
    saved = names.records[TAGS]
    assert msgspec.json.decode(msgspec.json.encode(saved), type=Publication) == saved
    assert len(decode(saved).marks) == MARKS_MAX and current_of(names).tag == 128 * "9"


@pytest.mark.parametrize("text", ["t1.", "t2." + 24 * "A", "t1." + 13 * "A", "t1." + 20 * "A"])
def test_another_text_has_no_tags(text: str) -> None:
    damaged = Unknown(f"app:{TAGS}", text)
    assert decode(withdrawal_of(damaged, 0, 0.0)) == damaged


def test_a_rollback_by_tag_leaves_every_build_however_many_there_are() -> None:
    history = History().activating(artifact(1), 0, "1")
    for number in range(2, 20):
        history = history.activating(artifact(number), 0, "2")
    assert history.before_tag() is history.activations[0]
    back = history.leaving(artifact(19), "2").activating(artifact(1), 0, "1")
    assert back.is_rolling_back and back.rollback_target() is None


@pytest.mark.parametrize(("tags", "result"), [("112", "failed"), ("111", "unknown")])
def test_equal_files_have_a_result_for_each_tag_that_nodes_report(tags: str, result: str) -> None:
    reports = [
        Release(name="app", tag=tag, artifact=artifact(1), version=1, state=state)
        for tag, state in zip(tags, ("done", "done", "failed"), strict=True)
    ]
    machines = [Deployment(releases=(report,)) for report in reports]
    history = released(("1", 1), ("2", 1)).history().with_results("app", machines)
    assert [entry.result for entry in history.activations] == ["succeeded", result]
