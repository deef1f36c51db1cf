"""Released usage has the same exit codes and leaves the same files as with earlier versions.

Lists of flags and fields cannot show that. A difference is allowed only if it corrects a wrong
result or closes a hole, and a line in docs/upgrade.md is no such reason.
"""

from pathlib import Path
from typing import NamedTuple

import pytest

from tests.upgrade.released import FIFTH, LAST, released
from tests.upgrade.usage import Notes, notes_of


class Correction(NamedTuple):
    """A fault of a release, and by step the lines that its fix has removed (-) or added (+)."""

    release: str
    fault: str
    changes: Notes


CORRECTIONS = (
    Correction(
        FIFTH,
        "A node activated a name that it does not follow, if it had equal files under another.",
        {
            "equal files under a name that is not followed": {
                "- series/test/current -> ../app/releases/1.1"
            }
        },
    ),
    Correction(
        FIFTH,
        "Only the first and the last file of a path were kept, so edits in between were lost.",
        {
            "get over an edited file": {
                "- some/.before-strew/first/model/version: edited",
                "+ some/.before-strew/1/model/version: edited",
            },
            "ticket 2": {
                "- ticket/.before-strew/first/data/part-1: 1",
                "+ ticket/.before-strew/1/data/part-1: 1",
            },
        },
    ),
    Correction(
        FIFTH,
        "An update by ticket kept a copy of each unedited file that it replaced. Now that no copy "
        "is dropped, that would fill the disk. 4c2d005e has released this change.",
        {"ticket 2": {"- ticket/.before-strew/first/data/version: data 1"}},
    ),
    Correction(
        FIFTH,
        "cp deleted a file that had left the source, although it may have had no other copy.",
        {"cp 2": {"+ copied/.before-strew/1/data/part-1: 1"}},
    ),
    Correction(
        FIFTH,
        "An empty scope, as from an unset variable, gave rights for all names.",
        {"token new --role read --scope ''": {"- exit 0", "+ exit 2"}},
    ),
    Correction(
        FIFTH,
        "The eviction of a mistyped id succeeded, while the machine kept its access.",
        {"evict of a mistyped id": {"- exit 0", "+ exit 3"}},
    ),
    Correction(
        LAST,
        "A node that follows a series activated nothing, while all commands succeeded.",
        {
            "a series after its activation": {"+ series/app/current -> releases/1.1"},
            "a series after the next one has begun": {"+ series/app/current -> releases/1.1"},
        },
    ),
    Correction(
        LAST,
        "get kept the files of all earlier versions of a name, until the disk was full.",
        {
            "three versions by get, and gc": {
                "- got/.before-strew/1/model/part-1: 1",
                "- got/.before-strew/2/model/part-2: 2",
            },
            "three versions by strew.get": {
                "- python/.before-strew/1/model/part-1: 1",
                "- python/.before-strew/2/model/part-2: 2",
            },
        },
    ),
    Correction(
        LAST,
        "evict left an admin token valid if that had made another token.",
        {
            "evict laptop": {"- exit 9", "+ exit 0"},
            "an evicted token": {"- exit 0", "+ exit 6"},
            "a token that the evicted one has made": {"- exit 0", "+ exit 6"},
        },
    ),
)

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
}
"""The steps that are meant to fail. A mistake in another would go unseen if all versions agree."""


def objections(release: str, before: Notes, today: Notes) -> list[str]:
    """The differences that no correction allows, and the allowed ones that did not occur."""
    found = {(step, f"- {line}") for step in before for line in before[step] - today[step]}
    found |= {(step, f"+ {line}") for step in today for line in today[step] - before[step]}
    allowed = {
        (step, line)
        for correction in CORRECTIONS
        if correction.release == release
        for step, lines in correction.changes.items()
        for line in lines
    }
    return [
        f"{release}, {step}: {line} ({why})"
        for why, changes in (("not allowed", found - allowed), ("did not occur", allowed - found))
        for step, line in sorted(changes)
    ]


@pytest.mark.guard("released usage")
@pytest.mark.slow
@pytest.mark.timeout(900)  # each release is compiled before it starts
def test_released_usage_differs_only_by_corrections(tmp_path: Path) -> None:
    today = notes_of(tmp_path / "today", ())
    failed = {step for step in today for line in today[step] - {"exit 0"} if line[:5] == "exit "}
    found = [f"{step}: unexpected exit code" for step in sorted(failed ^ FAILING)]
    for release in (FIFTH, LAST):
        before = notes_of(tmp_path / release, released(tmp_path / f"{release}.source", release))
        found += objections(release, before, today)
    assert not found, "\n".join(found)


def test_a_new_difference_and_an_unused_correction_are_both_reported() -> None:
    found = objections(LAST, {"evict laptop": {"exit 9"}}, {"evict laptop": {"exit 1"}})
    assert [line for line in found if "evict laptop" in line] == [
        f"{LAST}, evict laptop: + exit 1 (not allowed)",
        f"{LAST}, evict laptop: + exit 0 (did not occur)",
    ]
