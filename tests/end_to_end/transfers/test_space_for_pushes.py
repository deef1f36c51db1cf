"""A push that fits on the origin's disk succeeds. Any other ends with 7 in bounded time."""

import os
import random
import threading
import time
from pathlib import Path

import pytest

from strew.client.fleet import waiting
from tests.support.processes import Done
from tests.support.virtual_hosts import Host, with_key
from tests.virtual.disks import used_bytes
from tests.virtual.world import World

pytestmark = [pytest.mark.virtual, pytest.mark.slow]

MIB = 1 << 20


def fleet(world: World, free_bytes: int) -> tuple[Host, Host]:
    """An origin with this much free space, and a publisher."""
    origin = with_key(world, "first").start("serve")
    time.sleep(1)
    origin.machine.disk.size_bytes = used_bytes(origin.machine) + free_bytes
    return origin, with_key(world, "desk")


def write(path: Path, size_bytes: int, seed: int = 1) -> Path:
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(random.Random(seed).randbytes(size_bytes))
    return path


def timed(host: Host, *words: str) -> tuple[Done, float]:
    began_s = time.monotonic()
    return host.run(*words), time.monotonic() - began_s


def fill_later(host: Host, after_s: float) -> None:
    """Let other programs take so much of a disk that nothing more can be written."""
    threading.Timer(after_s, setattr, [host.machine.disk, "size_bytes", 1]).start()


def test_files_that_the_origin_has_need_no_space(virtual: World) -> None:
    _, desk = fleet(virtual, 5 * MIB)
    write(desk.home / "model/weights", 3 * MIB)
    for name in ("model:1", "model:1", "model:2"):
        desk.result("push", "model", name)
    write(desk.home / "model/notes", 2)
    assert desk.result("push", "model", "model:3")["new_bytes"] < 2 * MIB


def test_hard_links_count_once(virtual: World) -> None:
    _, desk = fleet(virtual, 5 * MIB)
    first = write(desk.home / "tools/0", MIB)
    for number in range(1, 20):
        os.link(first, first.with_name(str(number)))
    assert desk.result("push", "tools", "tools:1")["size_bytes"] == MIB


@pytest.mark.parametrize("seed", [1, 2], ids=["same file", "other file"])
def test_a_push_that_was_killed_does_not_keep_out_the_next(virtual: World, seed: int) -> None:
    _, desk = fleet(virtual, 5 * MIB)
    write(desk.home / "app.bin", 3 * MIB)
    killed = desk.spawn("push", "app.bin", "app:1", "--rate=1M")
    time.sleep(2)
    killed.kill()
    write(desk.home / "app.bin", 3 * MIB, seed)
    done, seconds = timed(desk, "push", "app.bin", "app:1")
    assert done.code == 0 and seconds < 10, done.out


def test_a_push_that_does_not_fit_ends_soon_and_says_what_is_new(virtual: World) -> None:
    origin, desk = fleet(virtual, 5 * MIB)
    write(desk.home / "model/weights", 3 * MIB)
    desk.result("push", "model", "model:1")
    write(desk.home / "model/more", 4 * MIB, 2)
    done, seconds = timed(desk, "push", "model", "model:2")
    assert done.code == 7 and seconds < 10, done.out
    assert "4.00 MiB needed, 1." in done.final["message"] and "strew rm" in done.final["hint"]
    before_bytes, origin.machine.disk.size_bytes = used_bytes(origin.machine), None
    time.sleep(10)
    assert used_bytes(origin.machine) < before_bytes + MIB, "the origin has given it up"


@pytest.mark.parametrize("is_freed", [False, True])
def test_an_origin_that_runs_full_is_waited_for_only_so_long(
    virtual: World, is_freed: bool
) -> None:
    origin, desk = fleet(virtual, 50 * MIB)
    for number in range(60):  # the space of small files is not reserved
        write(desk.home / f"site/{number}", 50_000, number)
    fill_later(origin, 2.0)
    if is_freed:
        threading.Timer(20.0, setattr, [origin.machine.disk, "size_bytes", None]).start()
    done, seconds = timed(desk, "push", "site", "site:1", "--rate=500K")
    assert done.code == (0 if is_freed else 7) and seconds < waiting.UPLOAD_S + 10, done.out
    assert done.out.count("the upload is paused") == 1 and "No space left" in done.out


@pytest.mark.parametrize("layout", ["flat", "releases"])
def test_a_node_that_runs_full_ends_the_wait(virtual: World, layout: str) -> None:
    _, desk = fleet(virtual, 50 * MIB)
    node = with_key(virtual, "node").join(f"--layout={layout}", "--rate=40K")
    for number in range(60):
        write(desk.home / f"site/{number}", 50_000, number)
    fill_later(node, 10.0)
    done, seconds = timed(desk, "push", "site", "secret-app:1", "--expect=1")
    assert done.code == 8 and seconds < waiting.PAUSED_S + 30 and "space" in done.out, done.out


def test_times_are_kept_for_followers_that_only_gossip_knows(virtual: World) -> None:
    first = with_key(virtual, "first").start("node", "--follow=secret-app:*", "--into=in")
    second = with_key(virtual, "second").join()
    time.sleep(5)
    os.utime(write(first.home / "site/index.html", 10), (1_700_000_000,) * 2)
    first.result("push", "site", "secret-app:1", "--times=keep", "--expect=2")
    for host in (first, second):
        assert (host.home / "in/site/index.html").stat().st_mtime == 1_700_000_000
