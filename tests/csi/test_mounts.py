"""Real mounts on machines that lack something. The cases run in a process with its own mounts."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from unittest import mock

import pytest

from strew.agent.volumes.folder import files_of
from strew.csi import driver, mounts, readiness
from strew.tasks import running

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[2]


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


def version(folder: Path, mode: int = 0o644) -> str:
    """A folder whose file has two links."""
    folder.mkdir(parents=True)
    folder.chmod(0o755)
    (folder / "weights").write_text("content")
    (folder / "weights").chmod(mode)
    os.link(folder / "weights", folder.with_name(f"{folder.name}-stored"))
    return str(folder)


async def until(true: Callable[[], bool]) -> None:
    async with asyncio.timeout(60):
        while not true():
            await asyncio.sleep(0.01)


def without_overlays(here: Path) -> None:
    """Linux stacks at most two file systems, so it refuses an overlay of these folders."""
    version(here / "0/open")
    version(here / "0/private", 0o600)
    shell("mkdir 1 2 empty")
    shell("for n in 1 2; do mount -t overlay -o lowerdir=$((n - 1)):empty test $n; done")
    assert "overlayfs" in mounts.mount_readable(f"{here}/2/open", f"{here}/a")
    assert Path("a/weights").read_text() == "content" and os.statvfs("a").f_flag & os.ST_RDONLY
    with pytest.raises(OSError, match="some files are private, and overlayfs"):
        mounts.mount_readable(f"{here}/2/private", f"{here}/b")
    assert not mounts.is_mounted("b")

    with mock.patch("os.setxattr"):  # as if the kernel ignored metacopy
        assert "does not show the content" in mounts.mount_readable(f"{here}/0/open", f"{here}/c")
    assert Path("c/weights").read_text() == "content"


async def with_user_namespaces(here: Path) -> None:
    """The kernel cannot map the ids of an overlay, and one of two pods needs that."""
    shell("mkdir -p pods; mount --bind pods pods; mount --make-shared pods; mkdir pods/a pods/b")
    source = version(files_of(here, "ab"))
    for pod in "ab":
        assert not mounts.mount_readable(source, f"{here}/pods/{pod}/mount")
    shell("touch pods/a/userns")

    def links() -> list[int]:
        return [Path(f"pods/{pod}/mount/weights").stat().st_nlink for pod in "ab"]

    assert links() == [1, 1]
    with mock.patch.object(mounts, "can_map_ids", lambda: False):
        async with running({"keeper": driver.CsiDriver(here, here, {}).keep_user_namespaces}):
            await until(lambda: links()[0] == 2)
    assert links() == [2, 1]
    for pod in "ab":
        mounts.unmount(f"{here}/pods/{pod}/mount")
    assert not mounts.overlays()


async def with_changing_faults(here: Path) -> None:
    shell("mkdir pods plugins_registry data; mount --bind pods pods; mount --make-shared pods")
    (here / "socket").touch()
    file, registered = here / "strew.readiness", asyncio.Event()

    async def says(text: str) -> None:
        await until(lambda: file.exists() and file.read_text().startswith(text))

    readiness.CHECK_EVERY_S = 0.01
    async with running(
        {
            "check": readiness.DriverReadiness(
                "strew", here, here / "socket", here / "data", registered
            ).keep
        }
    ):
        await says("no kubelet has found the driver")
        registered.set()
        for fault, remedy, reason in (
            ("mount --make-private pods", "mount --make-shared pods", "mounts in"),
            ("mount -o remount,bind,ro pods", "mount -o remount,bind,rw pods", f"{here}/pods is"),
            ("rm socket", "touch socket", "the driver's socket"),
            ("rmdir data", "mkdir data", "cannot read the data folder"),
        ):
            await says("ready")
            shell(fault)
            await says(reason)
            shell(remedy)
        with mock.patch.object(mounts, "_mount", side_effect=PermissionError(1, "")):
            await says("this process cannot mount: Operation not permitted")
        await says("ready")
    assert not file.exists()


def test_machines_that_lack_something(tmp_path: Path) -> None:
    if os.geteuid() != 0 or subprocess.run(["unshare", "--mount", "true"]).returncode:
        pytest.skip("only root can mount")
    env = os.environ | {"PYTHONPATH": f"{ROOT}/src:{ROOT}"}
    words = ("unshare", "--mount", sys.executable, "-m", "tests.csi.test_mounts")
    subprocess.run(words, cwd=tmp_path, env=env, check=True)


if __name__ == "__main__":
    top = Path.cwd()
    for case in (without_overlays, with_user_namespaces, with_changing_faults):
        (folder := top / case.__name__).mkdir()
        os.chdir(folder)
        with mock.patch("tempfile.tempdir", str(folder)):
            if (work := case(folder)) is not None:
                asyncio.run(work)
