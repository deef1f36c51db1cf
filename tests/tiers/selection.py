"""The pytest plugin that selects the tests of a tier by their marks (docs/development.md)."""

import re
from collections.abc import Callable, Set
from pathlib import Path

import pytest

_MODULE_IS_NOT_QUICK = re.compile(r"^pytestmark = (\[[^]]*)?pytest\.mark\.(slow|system)\b", re.M)


def tier_of(marks: Set[str]) -> str:
    """Return the first tier that runs a test with these marks."""
    is_affordable = "slow" not in marks or "story" in marks
    if is_affordable and "system" not in marks:
        return "quick"
    return "ci" if is_affordable or "guard" in marks else "rest"


def deselect(
    config: pytest.Config, items: list[pytest.Item], is_left_out: Callable[[pytest.Item], bool]
) -> None:
    left_out = set(filter(is_left_out, items))
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tier",
        choices=("quick", "ci", "rest"),
        help="run only the tests of make test, those that CI adds, or those that test-all adds",
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """The quick tier does not import modules without a test of it. It may lack their libraries."""
    if config.getoption("tier") != "quick" or not collection_path.match("test_*.py"):
        return None
    source = collection_path.read_text(encoding="utf-8")
    return True if _MODULE_IS_NOT_QUICK.search(source) and "mark.story" not in source else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if tier := config.getoption("tier"):
        deselect(config, items, lambda item: tier_of({m.name for m in item.iter_markers()}) != tier)
