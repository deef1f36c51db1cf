"""apt and dnf take packages from the repository of `make packages`, and notice a changed one."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.deploy.repositories import KEY, empty_deb, empty_rpm, index
from tests.support.programs import program

pytestmark = [pytest.mark.system, pytest.mark.slow]

Installer = Callable[[Path, bool], subprocess.CompletedProcess[str]]
"""Takes the package `sample` from a repository, with or without checking signatures."""


def run(*command: str | Path, cwd: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, cwd=cwd, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def apt(dist: Path, checks: bool) -> subprocess.CompletedProcess[str]:
    root = Path(tempfile.mkdtemp(dir=dist.parent))
    for folder in ("etc/apt", "var/lib/apt/lists/partial", "var/cache/apt/archives/partial"):
        (root / folder).mkdir(parents=True)
    trust = f"signed-by={dist.parent}/trusted.asc" if checks else "trusted=yes"
    (root / "etc/apt/sources.list").write_text(f"deb [{trust}] copy:{dist} ./\n")
    (root / "apt.conf").write_text(f'Dir "{root}"; APT::Sandbox::User "root";\n')
    script = f"export APT_CONFIG=apt.conf; {program('apt-get')} update && apt-get download sample"
    return run("sh", "-c", script, cwd=root)


def dnf(dist: Path, checks: bool) -> subprocess.CompletedProcess[str]:
    if os.geteuid() != 0:
        pytest.skip("only root can install with dnf")
    root = Path(tempfile.mkdtemp(dir=dist.parent))
    (root / "dnf.conf").write_text(
        f"[main]\nreposdir={root}/none\n[strew]\nname=strew\nbaseurl=file://{dist}\n"
        f"gpgcheck={checks}\nrepo_gpgcheck={checks}\ngpgkey=file://{dist.parent}/trusted.asc\n"
    )
    flags = [f"--config={root}/dnf.conf", f"--installroot={root}", "--releasever=1", "--assumeyes"]
    return run(program("dnf"), *flags, "install", "sample", cwd=root)


@pytest.fixture
def dist(tmp_path: Path, gnupg: Path) -> Path:
    """A signed repository. Its public key is in trusted.asc beside it."""
    folder = tmp_path / "dist"
    folder.mkdir()
    for package in (empty_deb(tmp_path, "sample"), empty_rpm(tmp_path, "sample")):
        shutil.copy(package, folder)
    done = index(folder, gnupg, "--sign-with", KEY)
    assert done.returncode == 0 and "is a repository, signed by strew.asc" in done.stderr
    shutil.copy(folder / "strew.asc", tmp_path / "trusted.asc")
    return folder


with_each = pytest.mark.parametrize("installer", [apt, dnf])


@with_each
def test_a_repository_can_be_signed_again(installer: Installer, dist: Path, gnupg: Path) -> None:
    assert index(dist, gnupg, "--sign-with", KEY).returncode == 0
    done = installer(dist, True)
    assert done.returncode == 0, done.stdout


@with_each
def test_a_changed_index_is_refused(installer: Installer, dist: Path) -> None:
    for file, old in (
        (dist / "InRelease", "Origin: "),
        (dist / "repodata/repomd.xml", "<revision>"),
    ):
        file.write_text(file.read_text().replace(old, f"{old}1"))
    done = installer(dist, True)
    assert done.returncode != 0 and "signature" in done.stdout, done.stdout


@with_each
def test_without_a_key_no_earlier_signature_stays(
    installer: Installer, dist: Path, gnupg: Path
) -> None:
    assert "not signed" in index(dist, gnupg).stderr
    assert not [*dist.rglob("*.asc"), *dist.glob("InRelease")]
    assert installer(dist, False).returncode == 0
    assert installer(dist, True).returncode != 0


def test_an_unknown_key_is_refused_before_anything_changes(dist: Path, gnupg: Path) -> None:
    done = index(dist, gnupg, "--sign-with", "nobody@example.org")
    assert done.returncode == 2 and "GnuPG has no private key 'nobody@example.org'" in done.stderr
    assert (dist / "InRelease").exists()
