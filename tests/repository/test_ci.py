"""CI runs every test that SECURITY.md cites, and all that guard users' files."""

import re
import shlex
import subprocess
import sys

import pytest

from tests.support.guards import FILES, FOLDERS, ROOT, cited, is_guard


def test_new_tests_are_guards_by_their_folder_or_their_subject() -> None:
    assert is_guard("tests/client/copy/test_new.py", "test_anything")
    assert is_guard("tests/cli/commands/test_cp.py", "test_anything")
    assert is_guard("tests/faults/test_laws_of_disks.py", "test_anything")
    assert is_guard("tests/cli/test_new.py", "test_a_ticket_opens_it")
    assert not is_guard("tests/client/copyright/test_tcp.py", "test_skills")
    assert not is_guard("tests/experiments/lab/test_cp.py", "test_anything")


def test_the_listed_guards_exist() -> None:
    assert not [path for path in (*FOLDERS, *FILES) if not (ROOT / path).exists()]


def collected(*words: str) -> set[str]:
    """The cited tests. Fails unless pytest selects all of them with these options."""
    command = [
        sys.executable,
        "-m",
        "pytest",
        "--collect-only",
        "-q",
        *words,
        *sorted(set(cited())),
    ]
    listed = subprocess.check_output(command, cwd=ROOT, text=True)
    assert "deselected" not in listed.splitlines()[-1], listed.splitlines()[-1]
    return {line for line in listed.splitlines() if "::" in line}


def selection_of(target: str) -> str:
    """The marks with which the Makefile selects the tests of a target that CI runs."""
    assert re.search(rf"\bmake .*(?<![\w-]){target}(?![\w-])(?!`)", (ROOT / ".ci/run").read_text())
    recipe = re.search(rf"^{target}:.*\n\t.*( -m '.*')", (ROOT / "Makefile").read_text(), re.M)
    assert recipe is not None
    return shlex.split(recipe[1])[1]


@pytest.mark.long
@pytest.mark.guards
def test_each_test_that_the_security_page_cites_is_in_ci() -> None:
    everything = collected("-m", f"({selection_of('test')}) or ({selection_of('test-guards')})")
    for place in cited():
        assert any(test.startswith(place) for test in everything), f"{place} has no test"
        assert not re.match(r"tests/(experiments/sim|laws)", place), "these run only compiled"
