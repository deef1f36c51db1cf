"""Every test is in one tier, and the last tier resumes."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.tiers.everything import ALONE, OTHER_PYTHONS, progress_folder, run_remaining, stages
from tests.tiers.selection import tier_of

ROOT = Path(__file__).parents[2]


def python(folder, *words):
    env = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    # pytest makes its shared temporary folder private when it starts. That would lock out the
    # tests that act as another user at that moment.
    env["PYTEST_DEBUG_TEMPROOT"] = str(folder)
    command = [sys.executable, "-B", *words]
    return subprocess.run(command, cwd=folder, env=env, capture_output=True, text=True)


def run_pytest(folder, *words):
    """Return the exit code, and the names of the tests that have run."""
    plugins = ("-p", "tests.tiers.selection", "-p", "tests.tiers.resuming", "-p", "xdist.plugin")
    done = python(folder, "-m", "pytest", "-v", *plugins, *words)
    return done.returncode, set(re.findall(r"::test_(\w+)", done.stdout))


@pytest.mark.parametrize(
    ("marks", "tier"),
    [
        ("", "quick"),
        ("guard", "quick"),
        ("slow story", "quick"),
        ("system", "ci"),
        ("slow guard", "ci"),
        ("slow system guard", "ci"),
        ("slow system story", "ci"),
        ("slow", "rest"),
        ("slow system", "rest"),
    ],
)
def test_marks_decide_the_tier(marks, tier):
    assert tier_of(set(marks.split())) == tier


@pytest.mark.slow
def test_the_quick_tier_imports_a_slow_module_only_for_its_story(tmp_path):
    slow = "import pytest\npytestmark = [pytest.mark.virtual, pytest.mark.slow]\n"
    (tmp_path / "test_a.py").write_text("def test_quick(): ...")
    (tmp_path / "test_b.py").write_text(f"{slow}import a_library_that_is_missing")
    (tmp_path / "test_c.py").write_text(
        f"{slow}@pytest.mark.story\ndef test_story(): ...\ndef test_slow(): ..."
    )
    assert run_pytest(tmp_path, "--tier=quick") == (0, {"quick", "story"})
    assert run_pytest(tmp_path, "--tier=rest", "test_a.py", "test_c.py") == (0, {"slow"})


@pytest.mark.slow
def test_an_inner_run_has_its_own_temporary_folders(tmp_path):
    (tmp_path / "test_a.py").write_text("def test_writes(tmp_path): (tmp_path / 'made').touch()")
    assert run_pytest(tmp_path) == (0, {"writes"})
    assert list(tmp_path.rglob("made"))


FAILING_ONCE = """
import os, pytest
@pytest.fixture
def checked():
    yield
    assert os.path.exists("fixed")
def test_good(): ...
def test_bad(): assert os.path.exists("fixed")
def test_teardown(checked): ...
def test_skipped(): os.path.exists("fixed") or pytest.skip()
def test_interrupted(): os.path.exists("fixed") or os._exit(1)
"""


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 1])
def test_a_resumed_run_leaves_out_only_what_has_passed(tmp_path, workers):
    (tmp_path / "test_a.py").write_text(FAILING_ONCE)
    words = ("--resume=passed", f"-n{workers}", "--max-worker-restart=0")
    left = {"bad", "teardown", "skipped", "interrupted"}
    assert run_pytest(tmp_path, *words) == (1, {"good", *left})
    (tmp_path / "fixed").touch()
    assert run_pytest(tmp_path, *words) == (0, left)
    assert run_pytest(tmp_path, *words) == (0, set())
    (tmp_path / "test_a.py").write_text(f"{FAILING_ONCE}# edited")
    assert run_pytest(tmp_path, *words) == (0, {"good", *left})


def test_stages_that_have_passed_are_not_repeated_until_all_have(tmp_path, monkeypatch):
    (progress := tmp_path / "progress").mkdir()
    ran, results = [], [False, True, True]
    monkeypatch.setattr(
        "tests.tiers.everything.run_stage", lambda name, _: ran.append(name) or results.pop(0)
    )
    planned = [("first", []), ("second", [])]
    assert run_remaining(planned, progress) == ["first"]
    assert run_remaining(planned, progress) == []
    assert ran == ["first", "second", "first"] and not progress.exists()


def test_progress_counts_only_for_the_same_source_and_packages(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("src").mkdir()
    Path("src/a.py").write_text("1")
    first = progress_folder(["tests"])
    Path("src/a.pyc").touch()
    assert progress_folder(["tests"]) == first != progress_folder(["tests/store"])
    Path("src/a.py").write_text("2")
    assert progress_folder(["tests"]) != first


def test_a_package_gets_its_share_of_each_stage():
    def shares(path):
        planned = stages([path], Path("progress"), 2, 700)
        return {name: [w for w in words if w.startswith("tests/")] for name, words in planned}

    assert shares("tests/store") == {"tests": ["tests/store"]}
    assert shares("tests/cluster") == {"tests that run alone": ["tests/cluster"]}
    assert shares("tests/security/trust")["oldest libraries"] == ["tests/security/trust"]
    threaded = ["tests/net/links/test_lanes.py", "tests/net/links/test_peer.py"]
    assert shares("tests/net/links")["free-threaded Python"] == threaded
    assert "seeds 700-749 of tests.fleets" in shares("tests/fleets").keys() & shares("tests").keys()
    assert shares("tests")["tests that run alone"] == list(ALONE)


def test_the_paths_of_the_stages_exist():
    paths = [path for listed in (ALONE, *OTHER_PYTHONS.values()) for path in listed]
    assert not [path for path in paths if not (ROOT / path).exists()]


@pytest.mark.parametrize(("command", "code", "word"), [("true", 0, "done"), ("false", 1, "FAILED")])
def test_a_stage_fails_with_its_command(tmp_path, command, code, word):
    done = python(tmp_path, "-m", "tests.tiers.stage", "name", command)
    assert done.returncode == code
    assert re.fullmatch(
        rf"== name: {word} after \d+ s, with \d+ s of processor time\n", done.stdout
    )
