"""strew does the main job with Pythons that were built in another way."""

import json
import re
import subprocess
from functools import cache
from pathlib import Path

import pytest

from tests.support.machines import Fleet
from tests.support.processes import run, until
from tests.support.pythons import PYTHONS, ROOT, interpreter
from tests.support.trees import make_file, same_bytes

pytestmark = [pytest.mark.slow, pytest.mark.system]

SOURCE = ROOT / "src"

SYSTEM = re.compile(r"(?<![\w./])(errno|fcntl|os|resource|select|signal|socket|stat)\.(\w+)")
"""Names of modules that depend on the headers."""

LOOK = """
import importlib, json, sys
names = (name.split(".") for name in json.load(sys.stdin))
print(*(f"{m}.{n}" for m, n in names if not hasattr(importlib.import_module(m), n)))
"""


def wrapped(python: Path) -> tuple[str, ...]:
    """Words before a command that runs strew, so that this Python runs it."""
    instead = f'shift; exec "{python}" "$@"'
    return ("env", f"PYTHONPATH={SOURCE}", "sh", "-c", instead, "strew")


@cache
def names_of_the_system() -> str:
    """Those that modules use without looking first whether they are there, in JSON."""
    found = set()
    for text in (path.read_text() for path in SOURCE.rglob("*.py")):
        found |= {
            f"{module}.{name}"
            for module, name in set(SYSTEM.findall(text))
            if f'hasattr({module}, "{name}")' not in text
        }
    return json.dumps(sorted(found))


@pytest.mark.parametrize("name", PYTHONS)
def test_it_has_every_name_of_the_system_that_strew_uses(name: str) -> None:
    """Others are in strew.store.system.linux and strew.net.sockets.linux."""
    command = [interpreter(name), "-c", LOOK]
    looked = subprocess.run(command, input=names_of_the_system(), capture_output=True, text=True)
    assert (looked.stdout, looked.stderr) == ("\n", "")


@pytest.mark.parametrize("name", PYTHONS)
def test_a_fleet_takes_a_folder_and_its_next_version(name: str, tmp_path: Path) -> None:
    python = wrapped(interpreter(name))
    folder = tmp_path / "source/site"
    for number in range(50):  # several files in a chunk
        make_file(folder / f"pages/{number}", 2_000, number)
    make_file(folder / "data", 3_000_000)
    with Fleet(tmp_path, empty=True) as members:
        serve = members.tracker("serve", wrapped=python)
        node = members.member("node", by=[serve.at], follow="app:*", wrapped=python)
        members.env["STREW_AT"] = serve.at

        def does(*words: str) -> None:
            done = run(*words, env=members.env, cwd=tmp_path, wrapped=python)
            assert done.code == 0, done.out + done.err

        does("push", str(folder), "app:1", "--wait", "--expect", "1")
        make_file(folder / "pages/7", 1_000, 100)
        (folder / "pages/8").unlink()
        does("push", str(folder), "app:2", "--wait", "--expect", "1")
        until(lambda: same_tree(folder, node.into / "site"), "the next version")
        does("get", "app:2", "--output", "copy")
        assert same_tree(folder, tmp_path / "copy")
        does("status", "app:2")


def test_no_library_turns_the_lock_on_again() -> None:
    """Python does that for an extension module that does not say that it works without."""
    look = "import sys, strew.agent.process, strew.cli.main; print(sys._is_gil_enabled())"
    command = [interpreter("free-threaded"), "-c", look]
    looked = subprocess.run(command, env={"PYTHONPATH": SOURCE}, capture_output=True, text=True)
    assert (looked.stdout, looked.stderr) == ("False\n", "")


def same_tree(left: Path, right: Path) -> bool:
    """Whether both have the same files, as far as users see."""
    left_files = {path.relative_to(left) for path in left.rglob("*") if path.is_file()}
    right_files = {path.relative_to(right) for path in right.rglob("*") if path.is_file()}
    return left_files == right_files and all(
        same_bytes(left / path, right / path) for path in left_files
    )
