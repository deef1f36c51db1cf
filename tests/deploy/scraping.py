"""A real Prometheus for tests: it scrapes real processes, with the rules that come with strew, on a
clock that runs faster than theirs."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import subprocess
import threading
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import pytest

from strew.security.certificates.own import files_in
from strew_experiments.lab import namespaces
from tests.support.processes import PATIENCE_S, until

DEPLOY = Path(__file__).parents[2] / "deploy"

SPEED = 60
"""A minute of the rules is a second of the test."""

EVERY_MS = 250
"""The interval of scrapes and evaluations: 15 s in the time of the rules."""

_MINUTES = re.compile(r"\b(\d+)m\b")
_LISTENING = re.compile(r'msg="Listening on" address=([\d.:]+)')


def sped_up(rules: str, speed: int) -> str:
    """The rules with all their times divided by `speed`."""
    return _MINUTES.sub(lambda found: f"{int(found[1]) * 60_000 // speed}ms", rules)


class Prometheus:
    """A Prometheus that gets its targets from `tracker`, as a context manager. `states` are those
    that each alert went through on each instance, in order. It runs in `namespace`, if given.
    `data` is the tracker's data folder, which has the authority's certificate."""

    def __init__(
        self,
        folder: Path,
        tracker: str,
        data: Path,
        token: str,
        *,
        speed: int = SPEED,
        namespace: str = "",
    ) -> None:
        if shutil.which("prometheus") is None:
            pytest.skip("prometheus is not installed (make test-tools)")
        self._folder = folder
        folder.mkdir()
        (folder / "token").write_text(token)
        (folder / "alerts.yml").write_text(
            sped_up((DEPLOY / "prometheus/alerts.yml").read_text(), speed)
        )
        config = (DEPLOY / "prometheus/prometheus.yml").read_text()
        config = config.replace("/etc/prometheus/strew.token", str(folder / "token"))
        config = config.replace("/etc/prometheus/strew.pem", str(files_in(data).ca))
        config = config.replace("10.0.0.1:7300", tracker)
        every_ms = EVERY_MS * SPEED // speed
        config = re.sub(r"(_interval: )\w+", rf"\g<1>{every_ms}ms", config)
        (folder / "prometheus.yml").write_text(config)
        self._namespace = namespace
        self.states: dict[tuple[str, str], list[str]] = {}
        self.log = ""
        self._ended = threading.Event()
        self._threads: list[threading.Thread] = []

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(
            [
                *(("ip", "netns", "exec", self._namespace) if self._namespace else ()),
                *("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"),
                *("--web.listen-address=127.0.0.1:0", "--log.level=info"),
            ],
            cwd=self._folder,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        )
        self._start_thread(self._read)
        try:
            found = until(lambda: _LISTENING.search(self.log), "prometheus to listen")
            self._root = f"http://{found[1]}"
            until(self._is_ready, "prometheus to be ready")
        except BaseException:
            self.__exit__(None, None, None)
            raise
        self._start_thread(self._watch)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._ended.set()
        self._process.terminate()
        try:
            self._process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        for thread in self._threads:
            thread.join(PATIENCE_S)
        assert self._process.stderr is not None
        self._process.stderr.close()

    def _start_thread(self, target: Callable[[], None]) -> None:
        self._threads.append(threading.Thread(target=target, daemon=True))
        self._threads[-1].start()

    def _read(self) -> None:
        assert self._process.stderr is not None
        for line in self._process.stderr:
            self.log += line

    def _is_ready(self) -> bool:
        try:
            with (
                self._on_its_machine(),
                urllib.request.urlopen(f"{self._root}/-/ready", timeout=5.0),
            ):
                return True
        except OSError:
            return False

    def _watch(self) -> None:
        """Note every state of every alert, several times in each interval."""
        while not self._ended.wait(EVERY_MS / 1000 / 4):
            try:
                alerts = self._get("alerts")["alerts"]
            except OSError:
                continue
            for alert in alerts:
                labels = alert["labels"]
                key = (labels["alertname"], labels.get("instance", ""))
                states = self.states.setdefault(key, [])
                if states[-1:] != [alert["state"]]:
                    states.append(alert["state"])

    def _get(self, path: str, **query: str) -> Any:
        url = f"{self._root}/api/v1/{path}?{urllib.parse.urlencode(query)}"
        with self._on_its_machine(), urllib.request.urlopen(url, timeout=5.0) as answer:
            return json.load(answer)["data"]

    def _on_its_machine(self) -> contextlib.AbstractContextManager[None]:
        """Move this thread into the network namespace of Prometheus."""
        if not self._namespace:
            return contextlib.nullcontext()
        return namespaces.within(self._namespace)

    def query(self, expression: str) -> list[dict[str, Any]]:
        """What an expression gives now: its samples, with labels."""
        return list(self._get("query", query=expression)["result"])
