"""A released fleet becomes a locked one while versions are pushed."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from tests.support.members import make_file
from tests.support.ports import own_port
from tests.support.processes import Done, Running, environment, run, until
from tests.support.trees import same_bytes

pytestmark = pytest.mark.slow

KEY = "ab" * 32


class Machine:
    """A service with a home folder of its own."""

    def __init__(self, home: Path, tracker: str, *words: str) -> None:
        home.mkdir()
        self.home, self.at = home, f"127.0.0.1:{own_port()}" if "node" in words else tracker
        self.env = environment(home, STREW_FLEET_KEY=KEY, STREW_AT=tracker)
        self._words = (*words, "--listen", self.at)
        self.running: Running | None = None

    def start(self, version: tuple[str, ...] = ()) -> None:
        assert self.running is None or self.running.stop() == 0
        self.running = Running(*self._words, env=self.env, cwd=self.home, wrapped=version)
        self.id = self.running.event("listening")["node"]

    def run(self, *words: str, version: tuple[str, ...] = ()) -> Done:
        return run(*words, "--json", env=self.env, cwd=self.home, wrapped=version)

    def result(self, *words: str) -> dict[str, Any]:
        done = self.run(*words)
        assert done.code == 0, done.out + done.err
        return done.final


def test_a_released_fleet_is_upgraded_encrypted_locked_and_evicts_without_a_failed_push(
    tmp_path: Path, fourth: tuple[str, ...]
) -> None:
    at = f"127.0.0.1:{own_port()}"
    tracker = Machine(tmp_path / "tracker", at, "serve")
    follows = ("node", "--join", at, "--follow", "app:*", "--into", "in")
    nodes = [Machine(tmp_path / name, at, *follows) for name in ("one", "two", "lost")]
    pushes: list[Done] = []

    def push(version: tuple[str, ...] = ()) -> None:
        """It takes two seconds to upload."""
        path = make_file(tracker.home / "app.bin", 4_000_000 + len(pushes), len(pushes))
        words = ("push", str(path), f"app:{len(pushes)}", "--rate-up", "2MB")
        pushes.append(tracker.run(*words, version=version))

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
        paths = [machine.home / "in/app.bin" for machine in machines]
        return all(path.exists() and same_bytes(tracker.home / "app.bin", path) for path in paths)

    def refused_for_released_nodes() -> None:
        refused = tracker.run("lock")
        assert refused.code == 9 and refused.out.count("runs an earlier version") == 3

    def encrypt() -> None:
        tracker.result("encrypt")
        until(lambda: not tracker.result("status")["nodes_in_clear"], "all to encrypt")

    def lock() -> None:
        until(lambda: not tracker.result("lock", "--dry-run")["shut_out"], "all to enrol")
        tracker.result("lock")

    try:
        for machine in (tracker, *nodes):
            machine.start(fourth)
        push(fourth)
        until(lambda: have_the_last(*nodes), "the first version")
        tracker.start()  # a push cannot outlast the restart of the tracker that it uploads to
        until(lambda: len(tracker.result("status")["nodes_in_clear"]) == 4, "the nodes to return")
        during_pushes(refused_for_released_nodes, *(node.start for node in nodes))
        processes = [machine.running.process for machine in (tracker, *nodes)]
        during_pushes(encrypt, lock, lambda: tracker.result("evict", nodes[2].at))
        push()
        until(lambda: have_the_last(*nodes[:2]), "the last version")
        assert not have_the_last(nodes[2]) and nodes[2].run("ls").code != 0
        assert [done.final for done in pushes if done.code] == [] and len(pushes) > 8
        assert [process.poll() for process in processes[:3]] == [None] * 3
        assert [machine.running.process for machine in (tracker, *nodes)] == processes
    finally:
        for machine in (tracker, *nodes):
            if machine.running is not None:
                machine.running.kill()
