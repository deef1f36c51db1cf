"""A Debian system in a folder, where shipped files are tried as on a machine of their own."""

import fcntl
import os
import shutil
import subprocess
import zlib
from collections.abc import Sequence
from pathlib import Path

import pytest

RELEASE = "bookworm"
"""The oldest one that strew works on."""

MAKE_WITHIN_S = 600

OWN_MOUNTS = ["unshare", "--mount", "--mount-proc", "--pid", "--fork", "--kill-child"]
"""What it mounts and starts ends with it, however it ends: a /proc left in a folder would be in the
way of whoever deletes that folder."""

APART = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "-c"]
ENTER = 'ip link set lo up && mount -t proc proc "$0/proc" && exec chroot "$0" bash -euo pipefail'

OVERLAY = """
set -e
cd "$0"
mkdir run
mount -t tmpfs none run
mkdir -m 755 run/upper run/work
mount -t overlay none -o lowerdir=/,upperdir=run/upper,workdir=run/work "$0"
mount --no-canonicalize --bind tmp "$0/tmp"
mount --bind /dev "$0/dev"
mount -t tmpfs none "$0/run"
"""
"""Covers a folder, except its `tmp`, with this machine's system. All changes stay in memory. /run
is empty, so that the scripts of packages do not find this machine's systemd."""


def pristine(cache: pytest.Cache, packages: Sequence[str] = ("python3", "rpm")) -> Path:
    """A minimal system with these packages, made once and kept in pytest's cache. Copy it."""
    if os.geteuid() != 0:
        pytest.skip("only root can install a system into a folder")
    if not shutil.which("debootstrap"):
        pytest.skip("debootstrap is not installed")
    included = ",".join(packages)
    root = cache.mkdir("debian") / f"{RELEASE}-{zlib.crc32(included.encode()):08x}"
    with root.with_suffix(".lock").open("w") as lock:  # tests in other processes need it too
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists():
            _bootstrap(root, included)
    return root


def _bootstrap(root: Path, included: str) -> None:
    unfinished = root.with_suffix(".part")
    shutil.rmtree(unfinished, ignore_errors=True)
    command = ["debootstrap", "--variant=minbase", f"--include={included}", RELEASE, unfinished]
    done = subprocess.run(
        [*OWN_MOUNTS, *command, *own_archive()],
        capture_output=True,
        text=True,
        timeout=MAKE_WITHIN_S,
    )
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr
    unfinished.rename(root)


def own_archive() -> list[str]:
    """Where this machine has its own packages from, if it runs Debian."""
    fields = ["--format", "$(ORIGIN) $(REPO_URI)", "Created-By: Packages"]
    try:
        done = subprocess.run(["apt-get", "indextargets", *fields], capture_output=True, text=True)
    except FileNotFoundError:
        return []
    found = [line.split() for line in done.stdout.splitlines()]
    return next(([uri] for origin, uri in found if origin == "Debian"), [])


def copy_of(system: Path, target: Path) -> Path:
    """A system that a test may change."""
    subprocess.run(["cp", "-a", "--reflink=auto", system, target], check=True)
    return target


def run(root: Path, script: str, *, within_s: float, mounts: str = "") -> str:
    """Run commands of bash in a system, with a network and processes of its own; what they print.
    Whatever still runs at the end is killed. `mounts` are commands that run before, outside it."""
    done = subprocess.run(
        [*APART, mounts + ENTER, root],
        input=script,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=within_s,
        env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8", "HOME": "/root"},
    )
    assert done.returncode == 0, done.stdout[-6000:]
    return done.stdout
