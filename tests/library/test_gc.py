"""`strew gc` lists all that Python programs keep, and deletes what they do not use."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import strew
from tests.library.conftest import WEIGHTS, write_model
from tests.support.processes import call

pytestmark = pytest.mark.slow


def gc(*words: str) -> dict[str, Any]:
    return call("gc", "--json", *words, env=dict(os.environ), cwd=Path.cwd()).final


def listed(result: dict[str, Any], field: str) -> list[Path]:
    return [Path(entry["path"]) for entry in result[field]]


def files_in_home() -> list[Path]:
    return [path for path in Path.home().rglob("*") if path.is_file()]


def weights_in_home() -> list[Path]:
    return [path for path in files_in_home() if path.lstat().st_size == len(WEIGHTS)]


@pytest.mark.guard("invariant 13")
@pytest.mark.parametrize(("source", "name"), [("m", "team/folder:1"), ("m/w.bin", "file:1")])
def test_the_files_of_wait_for_stay_only_while_they_are_held(
    here: Path, source: str, name: str
) -> None:
    write_model(here / "m")
    strew.push(source, name)
    with strew.wait_for(name) as held:
        before = weights_in_home()
        assert held.parent in listed(gc(), "leftovers_kept")
        assert weights_in_home() == before != []
    assert gc("--dry-run")["freed_bytes"] >= len(WEIGHTS) and weights_in_home()
    gc()
    assert not weights_in_home()
    with strew.wait_for(name):
        assert weights_in_home()


def test_a_version_that_an_ended_program_held_is_deleted(here: Path) -> None:
    code = "import os, strew; strew.wait_for('model:1'); os._exit(0)"
    subprocess.run([sys.executable, "-c", code], check=True)
    (files,) = Path.home().rglob("files")
    (files / "mine@work").write_text("a user's")
    assert len(weights_in_home()) == 2
    assert len(WEIGHTS) <= gc()["freed_bytes"] < 2 * len(WEIGHTS)
    assert os.listdir(files) == ["mine@work"]


def test_whatever_calls_keep_is_listed(here: Path) -> None:
    """A new folder in the data folder needs a line in `strew.client.machine.leftovers`."""
    (here / "table").write_text("".join(f"{number},in stock\n" for number in range(400_000)))
    strew.push("table", "table:1", pack="always")
    strew.get("table:1", "got")
    strew.wait_for("table:1").release()
    with strew.share("table", listen="127.0.0.1") as ticket:
        strew.get(ticket, "shared")
    result = gc("--dry-run")
    known = {*listed(result, "leftovers"), *listed(result, "leftovers_kept")}
    unlisted = [path for path in files_in_home() if known.isdisjoint((path, *path.parents))]
    # the minimum versions of names, which guard against replay, must never be deleted
    assert not [path for path in unlisted if not path.name.startswith(("signed.", "trust."))]
