"""The tests that guard users' files or a sentence of SECURITY.md. CI runs them even if they are
long (`make test-guards`), so none of them may judge by how long something took."""

import re
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[2]

FOLDERS = ("tests/client/copy", "tests/docs", "tests/store", "tests/upgrade")

FILES = (
    "tests/client/machine/test_kept.py",
    "tests/client/push/test_last_push.py",
    "tests/client/push/test_pushed_copy.py",
    "tests/client/tickets/test_confinement.py",
    "tests/client/tickets/test_ticket_fleet.py",
)
"""Guards in folders that also have other tests."""

SUBJECTS = re.compile(
    r"_(cp|tickets?|sharing|patterns|selected_files|disks?|kills?|power|state_files)(_|\.py|$)"
)
"""Words in the name of a test or of its file."""

MEASURING = ("tests/experiments", "tests/faults/test_soak.py", "tests/faults/test_stragglers.py")
"""These take such subjects to measure them."""


@cache
def cited() -> tuple[str, ...]:
    """The files and folders of tests that SECURITY.md names as its proof."""
    return tuple(re.findall(r"`(tests/[^`:]+)", (ROOT / "SECURITY.md").read_text()))


def is_guard(path: str, name: str) -> bool:
    """`path` is that of a test's file in the repository, and `name` that of its function."""
    if _is_in(path, (*FOLDERS, *FILES, *cited())):
        return True
    return not _is_in(path, MEASURING) and any(map(SUBJECTS.search, (path, name)))


@cache
def _is_in(path: str, places: tuple[str, ...]) -> bool:
    return f"{path}/".startswith(tuple(f"{place.rstrip('/')}/" for place in places))
