"""Each promise has a test with the mark `guard`, so CI checks it whatever that test costs."""

import ast
import re
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[2]

SUBJECTS = {
    "dashboard",
    "kill points",
    "package",
    "power cut",
    "released data",
    "released usage",
}

HARMS = {"false success", "lost data", "security hole"}
"""For guards against a fault that no single promise names."""


def guarantees() -> set[str]:
    """Return the bold words that begin each row in the tables of guarantees."""
    page = (ROOT / "SECURITY.md").read_text()
    tables = re.findall(r"^\| guarantee \|.*\n.*\n((?:\|.*\n)+)", page, re.M)
    return {row.split("**")[1].rstrip(".") for table in tables for row in table.splitlines()}


def invariants() -> set[str]:
    page = (ROOT / "docs/architecture.md").read_text()
    section = page.partition("\n## Invariants\n")[2].partition("\n## ")[0]
    return {f"invariant {number}" for number in re.findall(r"^(\d+)\. ", section, re.M)}


@cache
def guarded() -> set[str]:
    return {
        promise
        for path in ROOT.glob("tests/**/test_*.py")
        for arguments in re.findall(r"pytest\.mark\.guard\(([^)]*)\)", path.read_text())
        for promise in ast.literal_eval(f"[{arguments}]")
    }


def test_each_guarantee_and_each_invariant_has_a_guard():
    assert not (guarantees() | invariants() | SUBJECTS) - guarded()


def test_each_guard_names_a_promise_that_exists():
    assert not guarded() - (guarantees() | invariants() | SUBJECTS | HARMS)
