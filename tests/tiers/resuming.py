"""The pytest plugin that lets an interrupted run go on with the tests that have not passed yet."""

import json
import zlib
from functools import cache
from pathlib import Path

import pytest

from tests.tiers.selection import deselect


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--resume",
        type=Path,
        metavar="FILE",
        help="leave out the tests that this file lists, and add those that pass",
    )


def pytest_configure(config: pytest.Config) -> None:
    if path := config.getoption("resume"):
        config.pluginmanager.register(PassedTests(path.absolute(), config))


@cache
def _checksum(path: Path) -> int:
    return zlib.crc32(path.read_bytes())


class PassedTests:
    """A file with a line for each test that has passed. An edit of its module voids the line."""

    def __init__(self, path: Path, config: pytest.Config) -> None:
        self._path = path
        self._config = config
        self._earlier = set(path.read_text().splitlines()) if path.exists() else set()
        self._passed: set[str] = set()

    def _line(self, test: str) -> str:
        return json.dumps([test, _checksum(self._config.rootpath / test.partition("::")[0])])

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        deselect(self._config, items, lambda item: self._line(item.nodeid) in self._earlier)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if hasattr(report, "node") or not report.passed:  # a worker of xdist has recorded it
            return
        if report.when == "call":
            self._passed.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid in self._passed:
            with self._path.open("a") as file:
                print(self._line(report.nodeid), file=file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
