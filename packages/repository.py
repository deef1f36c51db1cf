"""The index that makes a folder of packages an apt and a dnf repository.

Both repositories are flat: the packages and the index are in one folder, which any web server can
serve. With a key of GnuPG the index is signed, and so is each .rpm, which dnf checks by itself.
"""

import gzip
import shutil
import subprocess
from pathlib import Path

PUBLIC_KEY = "strew.asc"
"""The public key that signed the repository, for the machines that install from it."""

APT_INDEX = ("Packages", "Packages.gz", "Release", "InRelease")
DNF_INDEX = "repodata"


def can_sign_with(key: str) -> bool:
    """Whether GnuPG has this private key."""
    command = ["gpg", "--list-secret-keys", "--", key]
    return bool(shutil.which("gpg")) and not subprocess.run(command, capture_output=True).returncode


def write_index(folder: Path, key: str | None) -> None:
    """List all packages in the folder. The earlier index goes first, so that no signature outlives
    what it signed. Raises CalledProcessError if a tool fails."""
    for name in (*APT_INDEX, PUBLIC_KEY):
        (folder / name).unlink(missing_ok=True)
    shutil.rmtree(folder / DNF_INDEX, ignore_errors=True)
    if any(folder.glob("*.deb")):
        _write_apt_index(folder, key)
    if any(folder.glob("*.rpm")):
        _write_dnf_index(folder, key)
    if key:
        (folder / PUBLIC_KEY).write_bytes(_run(folder, "gpg", "--armor", "--export", "--", key))


def _write_apt_index(folder: Path, key: str | None) -> None:
    packages = _run(folder, "apt-ftparchive", "packages", ".")
    (folder / "Packages").write_bytes(packages)
    (folder / "Packages.gz").write_bytes(gzip.compress(packages, mtime=0))
    origin = "APT::FTPArchive::Release::Origin=strew"
    (folder / "Release").write_bytes(_run(folder, "apt-ftparchive", "-o", origin, "release", "."))
    if key:
        _run(folder, "gpg", "--local-user", key, "--output", "InRelease", "--clearsign", "Release")


def _write_dnf_index(folder: Path, key: str | None) -> None:
    if key:  # before the index, which has the digests of the signed files
        packages = sorted(path.name for path in folder.glob("*.rpm"))
        macros = [f"--define=__gpg {shutil.which('gpg')}", f"--define=_gpg_name {key}"]
        _run(folder, "rpmsign", *macros, "--addsign", *packages)
    _run(folder, "createrepo_c", "--quiet", "--no-database", ".")
    if key:
        index = f"{DNF_INDEX}/repomd.xml"
        _run(folder, "gpg", "--local-user", key, "--armor", "--detach-sign", index)


def _run(folder: Path, *command: str) -> bytes:
    """Run a tool in the folder and return its output. Its errors and questions reach the user."""
    return subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, check=True).stdout
