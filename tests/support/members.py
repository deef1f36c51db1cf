"""The names by which tests/upgrade uses the harness in tests.support.machines."""

from pathlib import Path

from tests.support.machines import Fleet, Machine
from tests.support.trees import make_file as make_file

Process = Machine


class Members(Fleet):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder, empty=True)
