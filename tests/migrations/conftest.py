from pathlib import Path

import pytest

from tests.migrations.old_folder import OldMachine


@pytest.fixture(scope="session")
def old_machine(tmp_path_factory: pytest.TempPathFactory) -> OldMachine:
    return OldMachine(tmp_path_factory.mktemp("old"))


@pytest.fixture
def data(old_machine: OldMachine, tmp_path: Path) -> Path:
    """A data folder in which every step has work."""
    return old_machine.copy_to(tmp_path / "machine")
