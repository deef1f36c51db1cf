"""A fleet is locked, and evicts a machine, while versions are pushed."""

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

    def start(self) -> None:
        self.running = Running(*self._words, env=self.env, cwd=self.home)
        self.id = self.running.event("listening")["node"]

    def run(self, *words: str) -> Done:
        return run(*words, "--json", env=self.env, cwd=self.home)

    def result(self, *words: str) -> dict[str, Any]:
        done = self.run(*words)
        assert done.code == 0, done.out + done.err
        return done.final


def test_no_push_fails_while_the_fleet_is_locked_and_evicts(tmp_path: Path) -> None:
    at = f"127.0.0.1:{own_port()}"
    tracker = Machine(tmp_path / "tracker", at, "serve")
    follows = ("node", "--join", at, "--follow", "app:*", "--into", "in")
    nodes = [Machine(tmp_path / name, at, *follows) for name in ("one", "two", "lost")]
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
        paths = [machine.home / "in/app.bin" for machine in machines]
        return all(path.exists() and same_bytes(tracker.home / "app.bin", path) for path in paths)

    def lock() -> None:
        until(lambda: not tracker.result("lock", "--dry-run")["shut_out"], "all to enrol")
        tracker.result("lock")

    try:
        for machine in (tracker, *nodes):
            machine.start()
        push()
        until(lambda: have_the_last(*nodes), "the first version")
        processes = [machine.running.process for machine in (tracker, *nodes)]
        during_pushes(lock, lambda: tracker.result("evict", nodes[2].at))
        push()
        until(lambda: have_the_last(*nodes[:2]), "the last version")
        assert not have_the_last(nodes[2]) and nodes[2].run("ls").code != 0
        assert [done.final for done in pushes if done.code] == []
        assert [process.poll() for process in processes[:3]] == [None] * 3
    finally:
        for machine in (tracker, *nodes):
            if machine.running is not None:
                machine.running.kill()
