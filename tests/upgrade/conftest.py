"""The released versions, unpacked once a run."""

import pytest

from tests.upgrade.released import FIRST, LAST, SECOND, THIRD, released


@pytest.fixture(scope="session")
def old(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Words that have a command run the first release."""
    return released(tmp_path_factory.mktemp("released"), FIRST)


@pytest.fixture(scope="session")
def second(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Words that have a command run the second release, whose mirrors work in another way."""
    return released(tmp_path_factory.mktemp("released"), SECOND)


@pytest.fixture(scope="session")
def third(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Words that have a command run the third release, which has no packing, sites or tickets."""
    return released(tmp_path_factory.mktemp("released"), THIRD)


@pytest.fixture(scope="session")
def last(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Words that have a command run the last release."""
    return released(tmp_path_factory.mktemp("released"), LAST)
