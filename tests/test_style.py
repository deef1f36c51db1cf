"""The promises about the shape of the code that no other tool of `make test` checks."""

import ast
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
SOURCE = ROOT / "src" / "strew"

FUNCTION_MAX_LINES = 80
"""70 fit on a screen; the rest is for a long docstring."""

NAMES_FORBIDDEN = {"util", "utils", "helper", "helpers", "common", "manager", "base", "misc"}
"""A thing without a name of the field has not been understood yet."""

CORES = (
    "errors.py",
    "fleet.py",
    "limits",
    "content",
    "protocol",
    "telemetry",
    "swarm",
    "discovery",
    "node",
    "security/access",
    "security/trust",
)
"""Packages without I/O: time and random generator are passed in (docs/architecture.md)."""

CLOCKS = {"now", "utcnow", "today"}
RANDOM_ALLOWED = {"Random"}

MODULES = sorted(SOURCE.parent.rglob("*.py"))
CORE_MODULES = [path for core in CORES for path in MODULES if path.is_relative_to(SOURCE / core)]


@cache
def tree_of(path: Path) -> ast.Module:
    return ast.parse(path.read_text(), str(path))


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


def test_functions_fit_on_a_screen() -> None:
    lengths = {
        (name_of(path), node.name): (node.end_lineno or 0) - node.lineno + 1
        for path in MODULES
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    }
    assert not {name: lines for name, lines in lengths.items() if lines > FUNCTION_MAX_LINES}


def test_modules_have_names_of_the_field() -> None:
    names = [name_of(path) for path in MODULES]
    assert not [name for name in names if NAMES_FORBIDDEN & set(re.split(r"[/_.]", name))]


def test_modules_say_what_they_are_for() -> None:
    assert not [name_of(path) for path in MODULES if not ast.get_docstring(tree_of(path))]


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


def test_the_repository_names_no_machine() -> None:
    """No absolute path of the machine it was written on."""
    listed = [*MODULES, *sorted((ROOT / "tests").rglob("*.py")), *sorted(ROOT.glob("docs/**/*.md"))]
    own = Path.home().as_posix() + "/"
    assert not [path for path in listed if own != "//" and own in path.read_text()]
