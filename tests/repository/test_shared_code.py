"""A test file can be deleted with the code that it tests, and fleets start in one place."""

import ast
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

HARNESSES = ("machines.py", "virtual_fleet.py", "virtual_hosts.py")
"""In tests/support: that for real processes, and the two modules of that for the virtual clock."""

STARTS = {"Running", "start_strew"}
"""The calls that start a service of strew."""


def imports_of_tests(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            is_relative = bool(getattr(node, "level", 0))
            source = f"{'tests.' * is_relative}{getattr(node, 'module', None) or ''}."
            for name in (f"{source}{alias.name}".lstrip(".") for alias in node.names):
                if name.startswith("tests.") and ".test_" in name:
                    yield f"{node.lineno}: {name}"


def harnesses(tree: ast.Module) -> Iterator[str]:
    """Every class that starts services by itself, or is called a fleet and extends none."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef):
            calls = (ast.unparse(it.func) for it in ast.walk(node) if isinstance(it, ast.Call))
            starts = any(call.rpartition(".")[2] in STARTS for call in calls)
            extends = any(ast.unparse(base).endswith("Fleet") for base in node.bases)
            if starts or node.name == "Fleet" or (node.name.endswith("Fleet") and not extends):
                yield f"{node.lineno}: {node.name}"


def search(find: Callable[[ast.Module], Iterator[str]], sign: str, *folders: str) -> list[str]:
    """Parsing all modules takes seconds, so only those whose text matches `sign` are parsed."""
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    assert paths
    return [
        f"{path.relative_to(ROOT)}:{found}"
        for path in paths
        if re.search(sign, text := path.read_text(encoding="utf-8"))
        for found in find(ast.parse(text))
    ]


def test_no_module_imports_from_a_test_module() -> None:
    """Move what they share into a module beside them, or into tests/support."""
    sign = r"test_(?<=[. (]test_)(?<!def test_)"  # a name, except where a test is defined
    assert not search(imports_of_tests, sign, "tests", "bench", "fuzz")


def test_only_the_harnesses_start_fleets() -> None:
    """Use or extend `Fleet`, `VirtualFleet` or `Host`."""
    found = search(harnesses, r"class \w*Fleet\b|Running\(|start_strew\(", "tests")
    assert {it.partition(":")[0] for it in found} == {f"tests/support/{it}" for it in HARNESSES}


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("from tests.store.test_kill import CALLS", True),
        ("from tests.store import test_kill", True),
        ("import tests.store.test_kill", True),
        ("def late():\n    from .test_kill import CALLS", True),
        ("from . import test_kill", True),
        ("from tests.store.kills import CALLS", False),
        ("from aiohttp.test_utils import TestServer", False),
    ],
)
def test_the_check_of_imports(source: str, is_found: bool) -> None:
    assert any(imports_of_tests(ast.parse(source))) == is_found


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("class Fleet: pass", True),
        ("class OldFleet: pass", True),
        ("class Pair:\n    def start(self): Running('serve')", True),
        ("class Desk(Host):\n    def start(self): self.world.start_strew()", True),
        ("class OldFleet(Fleet):\n    def begin(self): self.tracker('one')", False),
    ],
)
def test_the_check_of_harnesses(source: str, is_found: bool) -> None:
    assert any(harnesses(ast.parse(source))) == is_found
