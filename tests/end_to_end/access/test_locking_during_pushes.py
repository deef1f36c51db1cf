"""The fleet key ends, and a machine is evicted, while versions are pushed."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.support.machines import Fleet, Machine
from tests.support.ports import own_port
from tests.support.processes import Done, until
from tests.support.trees import make_file, same_bytes

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    with Fleet(tmp_path, empty=True) as fleet:
        yield fleet


def result(machine: Machine, *words: str) -> dict[str, Any]:
    done = machine.run(*words)
    assert done.code == 0, done.out + done.err
    return done.final


def test_no_push_fails_while_the_fleet_is_locked_and_evicts(fleet: Fleet) -> None:
    port = own_port()
    env = {"STREW_FLEET_KEY": fleet.key.text, "STREW_AT": f"127.0.0.1:{port}"}
    tracker = fleet.tracker("tracker", port=port, home=fleet.folder / "tracker", env=env)
    nodes = [
        fleet.member(name, by=[tracker.at], follow="app:*", home=fleet.folder / name, env=env)
        for name in ("one", "two", "lost")
    ]
    assert tracker.env is not None
    del tracker.env["STREW_FLEET_KEY"]  # its commands show its certificate
    pushes: list[Done] = []

    def push() -> None:
        """It takes two seconds to upload."""
        path = make_file(tracker.home / "app.bin", 4_000_000 + len(pushes), len(pushes))
        words = ("push", str(path), f"app:{len(pushes)}", "--rate-up", "2MB")
        pushes.append(tracker.run(*words))

    def during_pushes(*steps: Callable[[], object]) -> None:
        def keep_pushing() -> None:
            while not done.is_set():
                push()

        done = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            pushing = pool.submit(keep_pushing)
            try:
                for step in steps:
                    step()
                    seen = len(pushes)
                    until(lambda seen=seen: len(pushes) > seen, "another push")
            finally:
                done.set()
        pushing.result()

    def have_the_last(*machines: Machine) -> bool:
        paths = [machine.into / "app.bin" for machine in machines]
        return all(path.exists() and same_bytes(tracker.home / "app.bin", path) for path in paths)

    def lock() -> None:
        until(lambda: not result(tracker, "lock", "--dry-run")["shut_out"], "all to enrol")
        result(tracker, "lock")

    push()
    until(lambda: have_the_last(*nodes), "the first version")
    processes = [machine.running.process for machine in (tracker, *nodes)]
    during_pushes(lock, lambda: result(tracker, "evict", nodes[2].at))
    push()
    until(lambda: have_the_last(*nodes[:2]), "the last version")
    assert not have_the_last(nodes[2]) and nodes[2].run("ls").code != 0
    assert [done.final for done in pushes if done.code] == []
    assert [process.poll() for process in processes[:3]] == [None] * 3
