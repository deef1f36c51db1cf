"""Asks a fleet what a person on call, the dashboard and Prometheus ask, and reads the answers."""

import http.client
import json
import operator
import re
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

import yaml

from tests.fleets.fleet import JudgedFleet
from tests.support.virtual_fleet import LAPTOP, Member

ANSWERS_S = 60.0

_RULES_FILE = Path(__file__).parents[3] / "deploy/prometheus/alerts.yml"
RULES = {
    rule["alert"]: rule["expr"]
    for group in yaml.safe_load(_RULES_FILE.read_text())["groups"]
    for rule in group["rules"]
}
"""The condition of each alert that comes with strew."""

_THRESHOLD = re.compile(
    r"(?:\w+ (?:by|without) \([\w, ]*\) \()?(\w+)(\{.*\})?\)? (>|>=|==|<) ([\d.]+)"
)
_COMPARISONS = {">": operator.gt, ">=": operator.ge, "==": operator.eq, "<": operator.lt}


class NoAnswer(Exception):
    pass


def _labels(text: str | None) -> dict[str, str]:
    return dict(re.findall(r'(\w+)="([^"]*)"', text or ""))


class Metrics:
    """The samples of one scrape."""

    def __init__(self, text: str) -> None:
        found = re.findall(r"^(strew_\w+)(\{.*\})? (\S+)$", text, re.MULTILINE)
        self._samples = [(name, _labels(labels), float(value)) for name, labels, value in found]

    def samples(self, metric: str, /, **labels: str) -> list[tuple[dict[str, str], float]]:
        return [
            (own, value)
            for name, own, value in self._samples
            if name == metric and labels.items() <= own.items()
        ]

    def value(self, metric: str, /, **labels: str) -> float | None:
        """None unless there is exactly one such sample."""
        found = self.samples(metric, **labels)
        return found[0][1] if len(found) == 1 else None

    def fires(self, alert: str, /, **labels: str) -> bool:
        """Whether the condition of an alert holds."""
        return bool(self.firing(alert, **labels))

    def firing(self, alert: str, /, **labels: str) -> list[dict[str, str]]:
        """The labels of the samples for which the condition of an alert holds. It must compare one
        metric with a number."""
        metric, selector, sign, limit = _THRESHOLD.fullmatch(RULES[alert].strip()).groups()
        excluded = set(re.findall(r'(\w+)!="([^"]*)"', selector or ""))
        return [
            own
            for own, value in self.samples(metric, **_labels(selector), **labels)
            if _COMPARISONS[sign](value, float(limit)) and not excluded & own.items()
        ]


def table_in(text: str, title: str) -> list[dict[str, str]]:
    """The rows of the table whose first column has this title."""
    for block in text.split("\n\n"):
        titles, *rows = (re.split(r" {2,}", line.strip()) for line in block.splitlines() or [""])
        if titles[0] == title:
            return [dict(zip(titles, row, strict=False)) for row in rows]
    return []


class Asking:
    """Its processes are not among the commands of a run. Each method raises NoAnswer."""

    def __init__(self, fleet: JudgedFleet) -> None:
        self._fleet, self._world = fleet, fleet.world

    def text(self, origin: Member, *words: str) -> str:
        """What a command prints at the laptop."""
        words = (*words, f"--at={origin.address}")
        process = self._fleet.hosts[LAPTOP].spawn(*words)
        try:
            process.wait(ANSWERS_S)
        except subprocess.TimeoutExpired:
            process.kill()
        if process.returncode != 0:
            said = "".join(process.stderr.lines + process.stdout.lines)
            raise NoAnswer(f"'strew {' '.join(words)}' ended with {process.returncode}: {said}")
        return "".join(process.stdout.lines)

    def result(self, origin: Member, *words: str) -> dict[str, Any]:
        return json.loads(self.text(origin, *words, "--json").splitlines()[-1])

    def get(self, host: Member, path: str) -> str:
        """Ask a service from its own machine, which may be behind NAT."""
        answers = []

        def ask(_: Any) -> None:
            try:
                with closing(self._fleet.connection_to(host, ANSWERS_S)) as connection:
                    connection.request("GET", path)
                    answer = connection.getresponse()
                    answers.append((answer.status, answer.read().decode()))
            except (OSError, http.client.HTTPException) as error:
                answers.append((0, repr(error)))

        self._world.start(host.machine, "curl", ask, (), {}, self._world.folder).wait()
        status, body = answers[0] if answers else (0, "the machine went off")
        if status != 200:
            raise NoAnswer(f"{host.name} answers {path} with {status}: {body}")
        return body

    def api(self, host: Member, path: str) -> Any:
        return json.loads(self.get(host, f"/api/v1/{path}"))

    def metrics(self, host: Member) -> Metrics:
        return Metrics(self.get(host, "/metrics"))
