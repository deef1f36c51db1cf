"""The last release, unpacked once a run."""

import pytest

from tests.upgrade.released import released


@pytest.fixture(scope="session")
def last(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Words that have a command run the last release."""
    return released(tmp_path_factory.mktemp("released"))
