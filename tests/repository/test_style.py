"""The invariants of the source that no other tool of `make test` checks."""

import ast
import gc
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "strew"

CORES = (
    "errors.py",
    "security/fleet_key.py",
    "limits",
    "content",
    "protocol",
    "telemetry",
    "swarm",
    "discovery",
    "node",
    "lifecycle",
    "security/access",
    "security/trust",
)
"""Packages without I/O: time and random generator are passed in (docs/architecture.md)."""

CLOCKS = {"now", "utcnow", "today"}
RANDOM_ALLOWED = {"Random"}

WITHOUT_OWNER = {"create_task", "ensure_future", "gather", "to_thread", "run_in_executor"}
"""Calls that start a task outside a group, or a thread that a cancelled task does not wait for."""

STARTS_TASKS = (
    "tasks.py",
    "library/calls.py",  # tasks that belong to callers in other threads
    "library/loop.py",  # gives the loop its threads
)

MODULES = sorted(SOURCE.parent.rglob("*.py"))
CORE_MODULES = [path for core in CORES for path in MODULES if path.is_relative_to(SOURCE / core)]


@cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text(), str(path))


@pytest.fixture(autouse=True, scope="module")
def _trees_without_collections() -> Iterator[None]:
    """The trees are millions of objects without cycles, which the collector need not search."""
    gc.disable()
    yield
    tree_of.cache_clear()
    gc.enable()


def name_of(path: Path) -> str:
    return str(path.relative_to(SOURCE.parent))


def breaches_of_purity(tree: ast.Module) -> Iterator[str]:
    """Every use of a clock, or of a random generator that was not passed in."""
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(value=ast.Name(id="time"), attr=name):
                yield f"{node.lineno}: time.{name}"
            case ast.Attribute(value=ast.Name(id="random"), attr=name) if (
                name not in RANDOM_ALLOWED
            ):
                yield f"{node.lineno}: random.{name}"
            case ast.Attribute(value=ast.Name(id="datetime" | "date"), attr=name) if name in CLOCKS:
                yield f"{node.lineno}: datetime.{name}"
            case ast.ImportFrom(module="random", names=names):
                for alias in names:
                    if alias.name not in RANDOM_ALLOWED:
                        yield f"{node.lineno}: from random import {alias.name}"
            case ast.Import(names=names) | ast.ImportFrom(names=names):
                source = getattr(node, "module", None)
                for alias in names:
                    if (source or alias.name) in ("time", "uuid", "secrets"):
                        yield f"{node.lineno}: {source or alias.name}"
            case ast.Call(func=ast.Attribute(attr="Random"), args=[]):
                yield f"{node.lineno}: Random() without a seed"


def starts_without_owner(tree: ast.Module) -> Iterator[str]:
    """Every task or thread that is started by other means than strew.tasks and TaskGroup."""
    nodes = list(ast.walk(tree))
    groups = {
        ast.unparse(node.optional_vars)
        for node in nodes
        if isinstance(node, ast.withitem) and node.optional_vars is not None
        if ast.unparse(node.context_expr) == "asyncio.TaskGroup()"
    }
    groups |= {  # one that a constructor is given
        f"self._{node.arg}"
        for node in nodes
        if isinstance(node, ast.arg) and node.annotation is not None
        if ast.unparse(node.annotation) == "asyncio.TaskGroup"
    }
    for node in nodes:
        match node:
            case ast.Attribute(value=owner, attr=name) if name in WITHOUT_OWNER:
                is_namesake = name == "gather" and ast.unparse(owner) != "asyncio"
                if not (is_namesake or ast.unparse(owner) in groups):
                    yield f"{node.lineno}: {name}"
            case ast.ImportFrom(module="asyncio", names=names):
                yield from (f"{node.lineno}: {a.name}" for a in names if a.name in WITHOUT_OWNER)


def test_cores_use_no_clock_and_no_global_random_generator() -> None:
    breaches = {name_of(path): list(breaches_of_purity(tree_of(path))) for path in CORE_MODULES}
    assert CORE_MODULES and not {name: found for name, found in breaches.items() if found}


@pytest.mark.parametrize(
    "source",
    [
        "import time",
        "from time import monotonic",
        "time.monotonic()",
        "random.random()",
        "from random import choice",
        "random.Random()",
        "datetime.now()",
        "import uuid",
    ],
)
def test_the_check_of_purity_sees_each_breach(source: str) -> None:
    assert list(breaches_of_purity(ast.parse(source)))


@pytest.mark.parametrize("source", ["import random", "def f(rng: random.Random): rng.random()"])
def test_the_check_of_purity_accepts_a_generator_that_is_passed_in(source: str) -> None:
    assert not list(breaches_of_purity(ast.parse(source)))


def test_tasks_and_threads_have_an_owner() -> None:
    exempt = [SOURCE / name for name in STARTS_TASKS]
    checked = [path for path in MODULES if not any(map(path.is_relative_to, exempt))]
    starts = {name_of(path): list(starts_without_owner(tree_of(path))) for path in checked}
    assert checked and not {name: found for name, found in starts.items() if found}


@pytest.mark.parametrize(
    ("source", "has_owner"),
    [
        ("asyncio.create_task(work())", False),
        ("self._loop.create_task(work())", False),
        ("asyncio.ensure_future(work())", False),
        ("asyncio.gather(work(), work())", False),
        ("partial(asyncio.to_thread, work)", False),
        ("from asyncio import to_thread", False),
        ("async with asyncio.TaskGroup() as group: loop.create_task(work())", False),
        ("async with asyncio.TaskGroup() as group: group.create_task(work())", True),
    ],
)
def test_the_check_of_owners(source: str, has_owner: bool) -> None:
    assert any(starts_without_owner(ast.parse(source))) != has_owner


def test_no_handler_of_an_exception_group_raises() -> None:
    """Before Python 3.11.4, the error would be wrapped in a group again. Debian 12 has 3.11.2."""
    assert not [
        f"{name_of(path)}:{node.lineno}"
        for path in MODULES
        for statement in ast.walk(tree_of(path))
        if isinstance(statement, ast.TryStar)
        for handler in statement.handlers
        for node in ast.walk(handler)
        if isinstance(node, ast.Raise)
    ]


def drops_any_error(node: ast.AST) -> bool:
    """Whether it catches every error, and neither raises, logs nor uses it."""
    if isinstance(node, ast.Call):
        kinds = {each.id for each in node.args if isinstance(each, ast.Name)}
        is_broad = not kinds.isdisjoint({"Exception", "BaseException"})
        return is_broad and ast.unparse(node.func).endswith("suppress")
    if not isinstance(node, ast.ExceptHandler) or node.name:
        return False
    is_broad = node.type is None or re.search(r"\b(Base)?Exception\b", ast.unparse(node.type))
    return bool(is_broad) and not re.search(r"\braise\b|\.exception\(|exc_info", ast.unparse(node))


@pytest.mark.guard("invariant 15")
def test_no_failure_of_any_kind_passes_for_an_answer() -> None:
    assert drops_any_error(ast.parse("suppress(OSError, Exception)", mode="eval").body)
    assert any(map(drops_any_error, ast.walk(ast.parse("try: a()\nexcept Exception: b = []"))))
    assert not [
        f"{name_of(path)}:{node.lineno}"
        for path in MODULES
        for node in ast.walk(tree_of(path))
        if drops_any_error(node)
    ]


@pytest.mark.parametrize(
    ("calls", "owner"),
    [
        (r"\bOpened\(\s+artifact|\bClosed\(", "agent/artifacts/running/swarms.py"),
        (r"swarms\.(open|change|close)\(", "agent/artifacts/running/runner.py"),
        (r"store\.(abandon|uninstall|drop|gc)\b", "agent/artifacts/disk/deleting.py"),
    ],
)
def test_one_module_of_a_process_opens_swarms_and_one_deletes(calls: str, owner: str) -> None:
    running = [*(SOURCE / "agent").rglob("*.py"), *(SOURCE / "mirrors").rglob("*.py")]
    assert [path for path in running if re.search(calls, path.read_text())] == [SOURCE / owner]
