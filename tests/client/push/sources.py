"""A fleet whose folder has each kind of empty source."""

from collections.abc import Iterator

import pytest

from tests.cli.followed import fleet_with_node
from tests.support.machines import Fleet
from tests.support.processes import Done


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with fleet_with_node(tmp_path_factory.mktemp("empty")) as fleet:
        for folder in ("bare", "folders/a/b", "files", "logs/kept", "links"):
            (fleet.folder / folder).mkdir(parents=True)
        for file, text in {"good": "good", "void": "", "files/a": "", "logs/a.log": "text"}.items():
            (fleet.folder / file).write_text(text)
        (fleet.folder / "links/latest").symlink_to("v2")
        yield fleet


def push(fleet: Fleet, *words: str) -> Done:
    return fleet.call("push", *words)
