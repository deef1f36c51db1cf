"""Each function of the Python API documents its keywords, its result and its errors, and has an
example that runs."""

import asyncio
import builtins
import doctest
import inspect
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import strew
from tests.support.machines import Fleet

FUNCTIONS = {
    f"{module.__name__}.{name}": getattr(module, name)
    for module in (strew, strew.aio)
    for name in (*module.__all__, "list")
    if inspect.isfunction(getattr(module, name))
}

WITH_EXAMPLES = {
    documented.__doc__: documented for documented in (strew.aio, *FUNCTIONS.values())
}.values()
"""Most functions of `strew.aio` share their docstring with a blocking one."""


def section(documented: object, heading: str) -> str:
    found = re.search(rf"^{heading}:\n((?:    .*\n?)+)", inspect.getdoc(documented) or "", re.M)
    return found[1] if found else ""


def entries(documented: object, heading: str) -> list[str]:
    """The names that a section explains. Several may share one line."""
    lines = re.findall(r"^    (\S[^:]*): \S", section(documented, heading), re.M)
    return sorted(name.lstrip("*") for line in lines for name in line.split(", "))


@pytest.mark.parametrize("name", FUNCTIONS)
def test_a_function_documents_its_keywords_result_and_errors(name: str) -> None:
    function = FUNCTIONS[name]
    assert entries(function, "Args") == sorted(inspect.signature(function).parameters)
    assert section(function, "Returns")
    errors = entries(function, "Raises")
    assert errors and all(hasattr(strew, error) or hasattr(builtins, error) for error in errors)
    assert f".{function.__name__}(" in section(function, "Example")


def test_all_options_are_documented() -> None:
    assert entries(strew.Options, "Args") == sorted(strew.Options.__optional_keys__)


def write_build(folder: Path) -> Path:
    folder.mkdir()
    (folder / "index.html").write_text("hello")
    return folder


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    """What the examples assume: `model:1`, and a canary that has `app:1.0`."""
    with Fleet(tmp_path_factory.mktemp("fleet"), with_key=True) as fleet:
        (model := fleet.folder / "model").mkdir()
        (model / "weights.bin").write_text("0123456789")
        (model / "config.json").write_text("{}")
        fleet.push(model, "model:1")
        fleet.node("canary", "--follow", "app:*", "--layout", "releases", "--label", "wave=canary")
        fleet.knows("canary")
        fleet.result("push", str(write_build(fleet.folder / "build")), "app:1.0", "--wait")
        yield fleet


@pytest.mark.parametrize("documented", WITH_EXAMPLES, ids=lambda documented: documented.__name__)
def test_an_example_prints_what_it_shows(here: Path, documented: Any) -> None:
    write_build(here / "build")
    names = {"strew": strew, "asyncio": asyncio}
    example = doctest.DocTestParser().get_doctest(documented.__doc__, names, "example", None, 0)
    report: list[str] = []
    failed, attempted = doctest.DocTestRunner(verbose=False).run(example, out=report.append)
    assert attempted and not failed, "".join(report)
