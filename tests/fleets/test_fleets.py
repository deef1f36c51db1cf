"""Seeds replay, a failure says how to repeat it, and what seeds have found stays mended. The seeds
themselves run in `make test-seeds`."""

import re
import shlex

import pytest

from tests.fleets.download_methods import CELLS
from tests.fleets.forks import check_module, python
from tests.fleets.found import FOUND
from tests.fleets.lasting.found import FOUND as FOUND_IN_YEARS
from tests.fleets.releasing.found import FOUND as FOUND_IN_RELEASES

pytestmark = pytest.mark.slow

PLANTED = """
import runpy
from strew.client.fleet import waiting

def poll(*arguments, **keywords):
    raise ZeroDivisionError

waiting.poll = poll
runpy.run_module("tests.fleets", run_name="__main__", alter_sys=True)
"""
"""Runs seeds with a fault in each command that waits."""


def test_a_seed_replays_in_another_process_and_after_other_seeds() -> None:
    first = python("-m", "tests.fleets", "--digests", "--seeds=1,3")
    again = python("-m", "tests.fleets", "--digests", "--seeds=3,1", PYTHONHASHSEED="5")
    digests = [dict(re.findall(r"seed (\d): digest (.*)", run.stdout)) for run in (first, again)]
    assert digests[0] == digests[1], first.stderr + again.stderr
    assert len(set(digests[0].values())) == 2


def test_a_failure_prints_its_seed_its_shortest_history_and_a_command_that_repeats_it() -> None:
    failed = python("-c", PLANTED, "--seeds=1")
    assert failed.returncode == 1 and "seed 1 breaks a promise" in failed.stdout, failed.stderr
    assert len(re.findall(r"^ +\d+ \+", failed.stdout, re.MULTILINE)) <= 1
    [command] = re.findall("repeat it: python -m tests.fleets (.*)", failed.stdout)
    again = python("-c", PLANTED, *shlex.split(command))
    assert failed.stdout.partition("\nrepeat it")[0] in again.stdout


FAMILIES = {
    **dict.fromkeys(FOUND, "tests.fleets"),
    **dict.fromkeys(FOUND_IN_RELEASES, "tests.fleets.releasing"),
    **dict.fromkeys(FOUND_IN_YEARS, "tests.fleets.lasting"),
}
"""The family of seeds that has found each fault."""


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("name", FAMILIES)
def test_what_seeds_have_found_stays_mended(name: str) -> None:
    check_module(f"{FAMILIES[name]}.found", name)


@pytest.mark.parametrize(("rule", "method"), CELLS)
def test_a_download_keeps_a_rule(rule: str, method: str) -> None:
    check_module("tests.fleets.download_methods", rule, method)
