"""Settings of the whole test run: where nothing may be skipped, seeded properties, and what was
measured of a promise."""

from __future__ import annotations

import gc
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
import structlog
from hypothesis import HealthCheck, settings

from strew.logs import write_with
from tests.support.arguments import derive_arguments_once
from tests.support.postgres import database_url as database_url
from tests.support.postgres import postgres as postgres
from tests.support.promises import PROPERTY, Measured
from tests.support.sources import sources_stay_as_they_are as sources_stay_as_they_are

IN_CI = os.environ.get("CI", "").lower() in {"1", "true", "yes"}

MEMORY = "/dev/shm"

# Seeded, so that a failure seen once is seen again; no deadline, because the machines that run
# these tests are shared. `HYPOTHESIS_PROFILE=search` looks for new examples instead.
settings.register_profile(
    "seeded",
    derandomize=True,
    deadline=None,
    max_examples=60,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("search", deadline=None, max_examples=2000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "seeded"))

# All tests and modules that are collected stay until the end: looking for garbage among them again
# and again takes a third of the time of collecting them, and slows down long tests.
gc.disable()

derive_arguments_once()

# A shell that starts this run in the background has it ignore Ctrl-C, and every process that the
# tests start and interrupt would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_finish() -> None:
    gc.freeze()
    gc.set_threshold(20_000)  # simulations and syntax trees make many objects, and few cycles
    gc.enable()


@pytest.fixture(autouse=True, scope="module")
def _survivors_frozen() -> Iterator[None]:
    """What a module of tests leaves in caches stays too, and would slow down all later modules."""
    yield
    gc.collect()
    gc.freeze()


def _is_virtual(request: pytest.FixtureRequest) -> bool:
    marks = {mark.name for mark in request.node.iter_markers()}
    return "virtual" in marks and "real" not in marks


def _can_replace_disk(folder: str) -> bool:
    """Whether a folder has room, runs programs and takes the extended attributes of strew's marks.
    /dev/shm lacks the first two in a container, and the last before Linux 6.6."""
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            os.setxattr(file.fileno(), "user.test", b"1")
    except OSError:
        return False
    return shutil.disk_usage(folder).free > 2 << 30 and not os.statvfs(folder).f_flag & os.ST_NOEXEC


@pytest.fixture
def tmp_path(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """A virtual test has its files in memory, so that it does not wait while other tests flush the
    disk. With `--basetemp` they are on the disk, and stay there."""
    words = request.config.invocation_params.args
    keeps_files = any(str(word).startswith("--basetemp") for word in words)
    if keeps_files or not _is_virtual(request) or not _can_replace_disk(MEMORY):
        yield tmp_path
        return
    with tempfile.TemporaryDirectory(prefix="strew-test-", dir=MEMORY) as folder:
        (path := Path(folder, "files")).mkdir()  # some tests make folders beside it
        yield path


@pytest.fixture(autouse=True)
def virtual(request: pytest.FixtureRequest) -> Iterator[Any]:
    """The world of a test with the mark `virtual`. The test, its fixtures and the processes of
    tests.support.processes run in it."""
    if not _is_virtual(request):
        yield None
        return
    from tests.virtual.world import virtual_world

    folder = request.getfixturevalue("tmp_path")
    # The Python API keeps its loop by process id, and the test has the same id in each world.
    with (
        mock.patch("strew.library.loop._loops", {}),
        virtual_world(int(os.environ.get("VIRTUAL_SEED", 0)), folder, time.time()) as world,
    ):
        yield world


@pytest.fixture
def measured(record_property: Callable[[str, object], None]) -> Measured:
    """Note a figure beside its promise; all are listed when the run ends."""

    def note(what: str, promise: str, figure: str) -> None:
        record_property(PROPERTY, (what, promise, figure))

    return note


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """List the figures, each beside what is promised."""
    rows = [
        value
        for outcome in ("passed", "failed")
        for report in terminalreporter.stats.get(outcome, [])
        for name, value in getattr(report, "user_properties", [])
        if name == PROPERTY
    ]
    if rows:
        terminalreporter.section("what was measured of what is promised")
        for what, promise, figure in rows:
            terminalreporter.write_line(f"{what}: {figure} (promised: {promise})")


def _reason(longrepr: object) -> str:
    return str(longrepr[2]) if isinstance(longrepr, tuple) else str(longrepr)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Where CI is set, a skipped test is a failed test: nothing may be missing there."""
    report = yield
    if IN_CI and report.skipped and not hasattr(report, "wasxfail"):
        report.outcome = "failed"
        report.longrepr = f"nothing may skip in CI: {_reason(report.longrepr)}"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """The same for modules that skip themselves while they are collected."""
    report = yield
    if IN_CI and report.outcome == "skipped":
        report.outcome = "failed"
        report.longrepr = f"nothing may skip in CI: {_reason(report.longrepr)}"
    return report


@pytest.fixture
def empty_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """For tests that must not find the keys of a strew that the user has run."""
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("XDG_DATA_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(name, raising=False)
    return tmp_path


@pytest.fixture(autouse=True)
def _logging_as_at_the_start() -> Iterator[None]:
    """A command that runs in this process configures logging: not for the tests after it."""
    # the default draws each traceback with its source and variables, which takes a second
    plain = structlog.dev.ConsoleRenderer(
        exception_formatter=structlog.dev.plain_traceback, colors=False
    )
    structlog.configure(processors=[*structlog.get_config()["processors"][:-1], plain])
    write_with(structlog.get_logger)  # for structlog.testing
    yield
    structlog.reset_defaults()
