"""The programs of a cluster. They are unpacked into pytest's cache, from conda-forge and from the
Debian archive that this machine uses; nothing is installed on the machine."""

import os
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.deploy import debian

KUBERNETES = "1.34"

FROM_CONDA = (
    *(f"kubernetes-{part}={KUBERNETES}" for part in ("server", "node", "client")),
    *("kubernetes-helm", "etcd", "coredns"),
)
FROM_DEBIAN = {
    debian.RELEASE: (
        *("containerd", "runc", "containernetworking-plugins"),
        *("docker-registry", "busybox-static"),
    ),
    "sid": ("containerd",),
}
"""Packages by release: Debian 12 has containerd 1.6, and sid has containerd 2."""

OF_THE_MACHINE = ("apt-get", "curl", "git", "ip", "micromamba", "mkfs.ext4", "openssl", "skopeo")
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
INSTALL_WITHIN_S = 1200


@dataclass(frozen=True)
class Programs:
    """The folders with the unpacked packages."""

    conda: Path
    stable: Path
    unstable: Path

    @property
    def path(self) -> str:
        """A PATH with all programs, and with containerd 1.6."""
        return f"{self.conda}/bin:{self.stable}/usr/bin:{self.stable}/usr/sbin:{SYSTEM_PATH}"


def skip_without_support() -> None:
    """Skip the test if this machine cannot run a cluster."""
    if os.geteuid() != 0:
        pytest.skip("only root can run a cluster")
    if not Path("/sys/fs/cgroup/memory").is_dir():
        pytest.skip("the test cluster needs cgroup v1")
    if "overlay" not in Path("/proc/filesystems").read_text():
        pytest.skip("the test cluster needs overlayfs")
    if not Path("/dev/loop-control").exists():
        pytest.skip("the test cluster needs loop devices")
    searched = f"{os.environ['PATH']}:{SYSTEM_PATH}"
    if missing := [name for name in OF_THE_MACHINE if not shutil.which(name, path=searched)]:
        pytest.skip(f"the test cluster needs {', '.join(missing)}")
    if not debian.own_archive():
        pytest.skip("the test cluster needs Debian and its package lists (apt-get update)")


def unpacked(folder: Path) -> Programs:
    """The programs in `folder`. Those that are missing are downloaded."""
    programs = Programs(folder / "conda", *(folder / release for release in FROM_DEBIAN))
    stamp, wanted = folder / "packages", repr((FROM_CONDA, FROM_DEBIAN))
    if not stamp.exists() or stamp.read_text() != wanted:
        _run("micromamba", "create", "-qy", "-p", programs.conda, "-c", "conda-forge", *FROM_CONDA)
        for release, packages in FROM_DEBIAN.items():
            _unpack(release, packages, folder / release)
        stamp.write_text(wanted)
    return programs


def _unpack(release: str, packages: tuple[str, ...], target: Path) -> None:
    """apt gets package lists of its own, so that those of the machine stay as they are."""
    shutil.rmtree(target, ignore_errors=True)
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "lists/partial").mkdir(parents=True)
        keyring = "signed-by=/usr/share/keyrings/debian-archive-keyring.gpg"
        (folder / "list").write_text(f"deb [{keyring}] {debian.own_archive()[0]} {release} main\n")
        options = {
            "Dir::Etc::SourceList": folder / "list",
            "Dir::Etc::SourceParts": "-",
            "Dir::State::Lists": folder / "lists",
            "Dir::Cache": folder,
            "APT::Sandbox::User": "root",
        }
        apt = ["apt-get", "-qq", *(f"-o{key}={value}" for key, value in options.items())]
        _run(*apt, "update")
        _run(*apt, "download", *packages, cwd=folder)
        for package in folder.glob("*.deb"):
            _run("dpkg-deb", "--extract", package, target)


def _run(*words: str | Path, cwd: Path | None = None) -> None:
    subprocess.run(words, check=True, cwd=cwd, timeout=INSTALL_WITHIN_S)
