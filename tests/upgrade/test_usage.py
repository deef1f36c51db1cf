"""The manual's usage has the same exit codes and leaves the same files as with the last release.

Lists of flags and fields cannot show that. A difference needs an upgrade step in the changelog.
"""

from pathlib import Path

import pytest

from tests.upgrade.released import released
from tests.upgrade.usage import Notes, notes_of

CHANGELOG = Path(__file__).parents[2] / "CHANGELOG.md"

CHANGES: dict[str, Notes] = {
    "`push --wait`, `activate` and `rollback` exit with 8 if they reach no machine.": {
        "push app unfollowed:1 --wait": {"- exit 0", "+ exit 8"}
    },
    "An empty source does not replace a version that has content": {
        "push empty results:1": {"- exit 0", "+ exit 4"}
    },
}
"""Upgrade steps in the words of the changelog, each with the lines that it removes (-) or adds (+)
in steps of the story."""

FAILING = {
    "activate app:bad --rollback-on-failure",
    "verify of an edited file",
    "get model:missing -o some/missing",
    "token new --role read --scope ''",
    "the fleet key alone",
    "push data data:2",
    "an evicted token",
    "a token that the evicted one has made",
    "evict of a mistyped id",
    "push app unfollowed:1 --wait",
    "push empty results:1",
}
"""The steps that are meant to fail. A mistake in another would go unseen if all versions agree."""


def objections(before: Notes, today: Notes) -> list[str]:
    """The differences that no upgrade step allows, and the allowed ones that did not occur."""
    found = {(step, f"- {line}") for step in before for line in before[step] - today[step]}
    found |= {(step, f"+ {line}") for step in today for line in today[step] - before[step]}
    allowed = {(step, line) for notes in CHANGES.values() for step in notes for line in notes[step]}
    return [
        f"{step}: {line} ({why})"
        for why, changes in (("not allowed", found - allowed), ("did not occur", allowed - found))
        for step, line in sorted(changes)
    ]


@pytest.mark.guard("released usage")
@pytest.mark.slow
@pytest.mark.timeout(900)  # the release is compiled before it starts
def test_released_usage_differs_only_by_upgrade_steps(tmp_path: Path) -> None:
    today = notes_of(tmp_path / "today", ())
    failed = {step for step in today for line in today[step] - {"exit 0"} if line[:5] == "exit "}
    found = [f"{step}: unexpected exit code" for step in sorted(failed ^ FAILING)]
    found += objections(notes_of(tmp_path / "before", released(tmp_path / "source")), today)
    assert not found, "\n".join(found)


@pytest.mark.parametrize("words", CHANGES)
def test_each_difference_is_in_the_changelog(words: str) -> None:
    assert words in CHANGELOG.read_text()


def test_a_new_difference_and_an_unused_step_are_both_reported() -> None:
    step = "push empty results:1"
    found = objections({step: {"exit 0"}}, {step: {"exit 1"}})
    assert [line for line in found if line.startswith(step)] == [
        f"{step}: + exit 1 (not allowed)",
        f"{step}: + exit 4 (did not occur)",
    ]
