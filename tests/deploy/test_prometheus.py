"""Each alert and each panel that comes with strew, at a real Prometheus that scrapes a real fleet
in which there is cause for them; and each alert against the series in alerts.test.yml."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from strew.content.reference import parse_address
from strew.security.access.tokens import DAY_S
from strew.security.vault import Vault
from tests.deploy.scraping import DEPLOY, Prometheus
from tests.faults.disks import SmallDisk, fill
from tests.faults.liars import Garbled, Liars
from tests.support.machines import Fleet
from tests.support.metrics import TABLE
from tests.support.processes import until
from tests.support.trees import make_file
from tests.support.volumes import take

pytestmark = pytest.mark.system

DASHBOARD = DEPLOY / "grafana" / "strew.json"
RULES = DEPLOY / "prometheus" / "alerts.yml"

SIZE_BYTES = 6_000_000

SHARERS = ("n0", "n1", "n2", "n3")
"""Machines that fetch from the origin alone: it sends all of it four times."""

FREEZES_MAX = 8
FREEZE_SHORT_S = 1.5
"""Six scrapes: twice within five minutes of the rules makes a loop late on the whole."""

FREEZE_LONG_S = 10.0
"""Until others suspect a machine, and longer than they do before they call it dead."""

FIRES_WITHIN_S = 90.0

GRID_COLUMNS = 24
"""How wide Grafana's pages are."""

_SAMPLES = {
    "counter": "_total",
    "gauge": "",
    "summary": "_(sum|count)",
    "histogram": "_(bucket|sum|count)",
}
"""What the samples of a family are called beside its name."""

INSTANCES = {
    "StrewProcessDown": "n1",
    "StrewMachinesAway": "serve",
    "StrewTrackerAway": "serve",
    "StrewCommandFailed": "failing",
    "StrewRolloutStopped": "serve",
    "StrewTransferStalled": "stuck",
    "StrewTransferPaused": "small",
    "StrewDiskLow": "small",
    "StrewEndsSoon": "serve",
    "StrewCertificateTrouble": "failing",
    "StrewQuotaNearlySpent": "serve",
    "StrewVerifyFailures": "n2",
    "StrewPeersBanned": "n3",
    "StrewOriginSendsTooMuch": "serve",
    "StrewMembersSuspect": "n2",
    "StrewEventLoopLate": "n3",
}
"""Where each is to fire."""


class Caller(Garbled):
    """A liar that calls one machine, again and again, and says what cannot be read."""

    port = 0

    async def live(self) -> None:
        await self.peer.listen()
        await self._haunt("", "127.0.0.1", self.port)


class Harmed(NamedTuple):
    """A fleet with something wrong on most machines, and who watches it."""

    fleet: Fleet
    prometheus: Prometheus

    def instance(self, alert: str) -> str:
        name = INSTANCES[alert]
        return self.fleet.at if name == "serve" else f"127.0.0.1:{self.fleet.machines[name].port}"

    def fires(self, alert: str) -> bool:
        return "firing" in self.prometheus.states.get((alert, self.instance(alert)), [])

    def was_pending(self, alert: str) -> bool:
        """By the history that Prometheus keeps: polling may miss a state that lasts a second."""
        labels = f'alertname="{alert}", instance="{self.instance(alert)}", alertstate="pending"'
        return bool(self.prometheus.query(f"count_over_time(ALERTS{{{labels}}}[1h])"))


@pytest.fixture(scope="module")
def harmed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Harmed]:
    folder = tmp_path_factory.mktemp("fleet")
    fleet = Fleet(folder)
    make_old_tokens(folder / "home/.local/share/strew/serve")
    with fleet:
        token = fleet.result("token", "new", "--role=join", "--tracker")["token"]
        where = ("--listen=127.0.0.1:0", "--data=second", f"--join={fleet.at}")
        second = fleet.start("serve", *where, f"--join-token={token}")
        second.event("listening")
        disk = SmallDisk(folder / "small", SIZE_BYTES // 2)
        fleet.node("small", "--follow", "other:*", wrapped=disk.wrapped)
        fleet.node("failing", "--follow", "other:*", "--run", "false")
        for name in ("reader", "stuck", *SHARERS):
            fleet.node(name)
        fleet.node("left")
        second.stop()
        fleet.knows(*fleet.machines)
        fleet.machines.pop("left").running.stop()  # a killed one is away only much later
        manifest = fleet.push(make_file(folder / "source/file", SIZE_BYTES), "other:1")
        token = fleet.token("read", "--scope=*")
        with Prometheus(folder / "prometheus", fleet.at, fleet.data, token) as prometheus:
            all_members = len(fleet.machines) + 1
            until(lambda: len(prometheus.query("up == 1")) == all_members, "all to be scraped")
            harm(fleet, disk, manifest.id, prometheus)
            caller = Caller(fleet.keyring, parse_address(fleet.at), manifest, 1)
            caller.port = fleet.machines["n3"].port
            with Liars([caller]):
                yield Harmed(fleet, prometheus)


def make_old_tokens(data: Path) -> None:
    """Give a tracker a token that ends tomorrow, and has one of its ten uses left."""
    vault = Vault(data, lambda: time.time() - 29 * DAY_S)
    token, _ = vault.make("join", name="image", uses=10, life_s=30 * DAY_S)
    for _ in range(9):
        vault.use(token.id, "127.0.0.1")


def harm(fleet: Fleet, disk: SmallDisk, artifact: str, prometheus: Prometheus) -> None:
    """Cause what the alerts are about."""
    machines = fleet.machines
    origin = ["127.0.0.1", parse_address(fleet.at).port]
    fill(disk.inside(machines["small"]) / "filling")
    own = until(lambda: next(machines["failing"].data.glob("tls/own.pem"), None), "a certificate")
    machines["failing"].signal(signal.SIGSTOP)  # else it may save the file again in between
    own.unlink()
    own.mkdir()
    machines["failing"].signal(signal.SIGCONT)
    only = {"artifact": artifact, "only_sources": True}
    machines["stuck"].api.post("transfers", only)
    for name in SHARERS:
        machines[name].api.post("transfers", only | {"sources": [origin]})
    for name in SHARERS:
        machines[name].done(artifact, within_s=90.0)
    # What one of them received counts although it is ended below: it has to be scraped before.
    received = 'strew_chunk_bytes_received_total{source="origin"} >= ' + str(SIZE_BYTES)
    until(lambda: len(prometheus.query(received)) >= len(SHARERS), "received bytes to be scraped")
    (held,) = (machines["n2"].data / "held").rglob("file")
    held.write_bytes(bytes(SIZE_BYTES))
    reader = only | {"sources": [["127.0.0.1", machines["n2"].port]]}
    machines["reader"].api.post("transfers", reader)
    machines["n1"].kill()
    assert not take(machines["reader"], "pod", "missing:1")  # for the dashboard


def freeze(harmed: Harmed, alert: str, name: str, for_s: float) -> None:
    """Stop a process until an alert fires, at most for so long; go on, and stop it again. A machine
    that does other things too may miss the moments that matter."""
    machine = harmed.fleet.machines[name]
    up = f'up{{instance="127.0.0.1:{machine.port}"}} == 1'
    fires = partial(harmed.fires, alert)
    for _ in range(FREEZES_MAX):
        machine.signal(signal.SIGSTOP)
        with contextlib.suppress(AssertionError):
            until(fires, f"{alert} to fire", for_s)
        machine.signal(signal.SIGCONT)
        until(lambda: harmed.prometheus.query(up), f"{name} to be back")
        if fires():
            return


def test_every_alert_is_tried() -> None:
    assert set(re.findall(r"- alert: (\w+)", RULES.read_text())) == set(INSTANCES)


@pytest.mark.slow
def test_alerts_wait_and_then_fire_where_there_is_cause_and_the_dashboard_shows_it(
    harmed: Harmed,
) -> None:
    """One test, as the fleet costs more than all of it."""
    freeze(harmed, "StrewEventLoopLate", "n3", FREEZE_SHORT_S)
    freeze(harmed, "StrewMembersSuspect", "n0", FREEZE_LONG_S)
    for alert in INSTANCES:
        until(partial(harmed.fires, alert), f"{alert} to fire", FIRES_WITHIN_S)
        assert harmed.was_pending(alert), alert
    paused = harmed.fleet.machines["small"].running.errors
    assert paused.count("paused") == 1, "retries are not logged"
    for panel, expression in expressions():  # after a late scrape its series are missing
        until(partial(harmed.prometheus.query, filled_in(expression)), f"{panel}: {expression}")


def expressions() -> list[tuple[str, str]]:
    """Every expression of the dashboard, with its panel's title."""
    panels = json.loads(DASHBOARD.read_text())["panels"]
    return [
        (panel["title"], target["expr"]) for panel in panels for target in panel.get("targets", ())
    ]


def filled_in(expression: str) -> str:
    """The expression as Grafana sends it if all jobs and zones are selected, and a range that
    includes the start of the test."""
    chosen = {"$job": ".*", "$zone": ".*", "$__rate_interval": "10m"}
    for variable, value in chosen.items():
        expression = expression.replace(variable, value)
    assert "$" not in expression
    return expression


def test_the_dashboard_has_no_two_panels_in_one_place_and_each_says_what_it_shows() -> None:
    dashboard = json.loads(DASHBOARD.read_text())
    taken: set[tuple[int, int]] = set()
    for panel in dashboard["panels"]:
        box = panel["gridPos"]
        cells = {
            (column, row)
            for column in range(box["x"], box["x"] + box["w"])
            for row in range(box["y"], box["y"] + box["h"])
        }
        assert not cells & taken and box["x"] + box["w"] <= GRID_COLUMNS, panel["title"]
        taken |= cells
        assert panel["type"] == "row" or panel["description"], panel["title"]
    assert len({panel["id"] for panel in dashboard["panels"]}) == len(dashboard["panels"])


def test_the_dashboard_asks_for_every_metric_and_for_none_that_is_not() -> None:
    queried = {
        name for _, expression in expressions() for name in re.findall(r"\bstrew_\w+", expression)
    }
    known = {name: re.compile(f"{name}{_SAMPLES[family.kind]}") for name, family in TABLE.items()}
    unknown = {name for name in queried if not any(form.fullmatch(name) for form in known.values())}
    assert not unknown
    unseen = {name for name, form in known.items() if not any(map(form.fullmatch, queried))}
    assert not unseen


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("promtool") is None, reason="prometheus is not installed")
@pytest.mark.parametrize(
    "words",
    [
        ("check", "config", "--syntax-only", str(DEPLOY / "prometheus/prometheus.yml")),
        ("check", "rules", str(RULES)),
        ("test", "rules", str(Path(__file__).parent / "alerts.test.yml")),
    ],
    ids=lambda words: " ".join(words[:2]),
)
def test_prometheus_own_tool_agrees(words: tuple[str, ...]) -> None:
    done = subprocess.run(["promtool", *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
