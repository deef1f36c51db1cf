"""Every commit between two releases has a version of its own, and a later one is newer."""

import os
import re
import shutil
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

import pytest

from packages.tree import packaged
from strew import version
from strew.version import rank, source_version

COMMITTED = "1798000000 +0000"  # 2026-12-23 04:26:40
LATER = "1798003661 +0000"


def git(folder: Path, *words: str, committed: str = COMMITTED) -> None:
    person = ("-c", "user.name=nobody", "-c", "user.email=nobody@localhost")
    env = {"PATH": os.environ["PATH"], "GIT_COMMITTER_DATE": committed, "HOME": str(folder)}
    subprocess.run(["git", *person, *words], cwd=folder, env=env, check=True, capture_output=True)


@pytest.fixture(autouse=True)
def _between_releases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(version, "VERSION", "0.2.0.dev")
    monkeypatch.delenv("SOURCE_DATE_EPOCH", raising=False)


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """A source tree without git."""
    root = tmp_path / "source"
    (root / "src/strew/cli").mkdir(parents=True)
    for name, changed_s in {"old.py": 1700000000, "cli/new.py": 1797997608, "x.pyc": 9e9}.items():
        (root / "src/strew" / name).touch()
        os.utime(root / "src/strew" / name, (changed_s, changed_s))
    return root


@pytest.mark.system
def test_a_checkout_has_the_time_of_its_commit(source: Path, tmp_path: Path) -> None:
    git(source, "init", "-q")
    assert source_version(str(source)) == "0.2.0.dev20261223034648", "nothing is committed yet"
    git(source, "add", ".")
    for committed in (COMMITTED, LATER):
        git(source, "commit", "-q", "--allow-empty", "-m", "change", committed=committed)
    assert source_version(str(source)) == "0.2.0.dev20261223052741"
    git(tmp_path, "clone", "-q", "--depth", "1", f"file://{source}", "shallow")
    assert source_version(str(tmp_path / "shallow")) == "0.2.0.dev20261223052741"
    git(source, "worktree", "add", "-q", str(tmp_path / "before"), "HEAD~")
    assert source_version(str(tmp_path / "before")) == "0.2.0.dev20261223042640"


def test_without_git_it_has_the_time_given_or_that_of_the_newest_file(
    source: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert source_version(str(source)) == "0.2.0.dev20261223034648"
    monkeypatch.setenv("SOURCE_DATE_EPOCH", "1798000000")
    assert source_version(str(source)) == "0.2.0.dev20261223042640"
    (source / ".git").mkdir()
    monkeypatch.setenv("PATH", "/nonexistent")
    assert source_version(str(source)) == "0.2.0.dev20261223042640", "git is not installed"


@pytest.mark.system
def test_a_copy_in_another_project_has_not_the_time_of_that(tmp_path: Path) -> None:
    git(tmp_path, "init", "-q")
    git(tmp_path, "commit", "-q", "--allow-empty", "-m", "change")
    copy = tmp_path / "lib/strew"
    copy.mkdir(parents=True)
    for name in ("__init__.py", "version.py"):
        text = Path(version.__file__).with_name(name).read_text()
        (copy / name).write_text(
            re.sub("(?m)^VERSION = .*", f"VERSION = {version.VERSION!r}", text)
        )
        os.utime(copy / name, (1797997608, 1797997608))
    done = subprocess.run(
        [sys.executable, "-S", "-c", "import strew; print(strew.__version__)"],
        env={"PYTHONPATH": str(copy.parent), "PATH": os.environ["PATH"]},
        capture_output=True,
        text=True,
    )
    assert done.stdout == f"{version.VERSION}20261223034648\n", done.stderr


def test_a_source_package_knows_its_version(source: Path) -> None:
    (source / "PKG-INFO").write_text("Name: strew\nVersion: 0.2.0.dev20261201000000\n\ntext\n")
    assert source_version(str(source)) == "0.2.0.dev20261201000000"


def test_a_release_has_no_time(source: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(version, "VERSION", "0.2.0")
    assert source_version(str(source)) == "0.2.0"


VERSIONS = ["0.1.0", "0.2.0.dev20261223034648", "0.2.0.dev20270101000000", "0.2.0", "0.10.0"]


def test_versions_sort_as_package_managers_sort_them() -> None:
    assert sorted(["local build", *reversed(VERSIONS)], key=rank) == ["local build", *VERSIONS]


@pytest.mark.system
@pytest.mark.parametrize("tool", ["dpkg", "rpm"])
def test_a_later_package_is_an_upgrade(tool: str) -> None:
    if not shutil.which(tool):
        pytest.skip(f"{tool} is not installed")
    for pair in pairwise(VERSIONS):
        older, newer = (f"{packaged(release)}-1" for release in pair)
        if tool == "dpkg":
            words = ["dpkg", "--compare-versions", older, "lt", newer]
            assert subprocess.run(words).returncode == 0
        else:
            words = ["rpm", "--eval", f"%{{lua:print(rpm.vercmp('{older}', '{newer}'))}}"]
            assert subprocess.run(words, capture_output=True, text=True).stdout.strip() == "-1"
