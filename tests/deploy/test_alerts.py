"""The alerts that come with strew: each fires at the time that the manual says, and none while a
fleet is healthy."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from strew import errors
from strew.api.formats.lifetimes import NEARLY_SPENT_RATIO, RENEWS_ITSELF, SOON_S
from strew_experiments.lab.network import Host
from tests.deploy.scraping import DEPLOY, Prometheus
from tests.experiments.lab.root import needs_root
from tests.faults.hosts import Machines, bench_of
from tests.support.processes import until
from tests.support.trees import make_file

RULES = (DEPLOY / "prometheus/alerts.yml").read_text()
MANUAL = (DEPLOY.parent / "docs/monitoring.md").read_text()

SCRAPE_S = 15
HEALTHY_MIN = 30
"""Before the cause begins; longer than any window."""

OVER_MIN = 35

CLEARS_MIN = 16
"""After the cause has ended; just longer than any window."""

ONSETS: dict[str, dict[str, tuple[float, float, float, float]]] = {
    "StrewProcessDown": {"up": (1, 0, 0, 0)},
    "StrewMachinesAway": {"strew_tracker_nodes_away": (0, 0, 1, 0)},
    "StrewTrackerAway": {"strew_tracker_trackers_away": (0, 0, 1, 0)},
    "StrewCommandFailed": {"strew_commands_failed": (0, 0, 1, 0)},
    "StrewRolloutStopped": {'strew_rollout_stopped{name="app"}': (0, 0, 1, 0)},
    "StrewTransferStalled": {
        "strew_transfers_active": (1, 0, 1, 0),
        "strew_transfers_paused": (0, 0, 0, 0),
        "strew_transfers_local": (0, 0, 0, 0),
        'strew_chunk_bytes_received_total{source="near"}': (0, 1e6, 1.2e8, 0),
    },
    "StrewTransferPaused": {"strew_transfers_paused": (0, 0, 1, 0)},
    "StrewDiskLow": {
        "strew_disk_free_bytes": (1e9, 0, 4e8, 0),
        "strew_disk_size_bytes": (1e10, 0, 1e10, 0),
    },
    "StrewEndsSoon": {
        'strew_expiry_seconds{what="token",name="ci"}': (7e5, 0, 6.9e5, 0),
        'strew_expiry_seconds{what="certificate",name="renews itself"}': (3e5, 0, 3e5, 0),
    },
    "StrewCertificateTrouble": {"strew_certificate_trouble": (0, 0, 1, 0)},
    "StrewQuotaNearlySpent": {'strew_quota_used_ratio{what="tokens"}': (0.4, 0, 0.9, 0)},
    "StrewVerifyFailures": {"strew_chunk_verify_failures_total": (0, 0, 1, 0)},
    "StrewPeersBanned": {'strew_peer_bans_total{reason="breach"}': (0, 0, 1, 0)},
    "StrewOriginSendsTooMuch": {"strew_tracker_origin_copies": (1, 0, 4, 0)},
    "StrewMembersSuspect": {
        'strew_members{state="alive"}': (9, 0, 7, 0),
        'strew_members{state="suspect"}': (0, 0, 2, 0),
    },
    "StrewEventLoopLate": {
        "strew_event_loop_lag_seconds_sum": (0, 0.03, 3.6, 4.8),
        "strew_event_loop_lag_seconds_count": (0, 30, 3600, 30),
    },
}
"""What a process reports before the cause and from then on: first value, and growth with each
scrape."""


DOCUMENTED = re.findall(r"^### (Strew\w+)\n\*(\w+), after (\d+) min\.\*$", MANUAL, re.MULTILINE)
"""Each alert of the manual, with its severity and the minutes after which it fires."""


def test_each_alert_has_the_severity_of_the_manual_and_points_to_its_section() -> None:
    rules = yaml.safe_load(RULES)["groups"][0]["rules"]
    severities = {rule["alert"]: rule["labels"]["severity"] for rule in rules}
    assert {alert: severity.lower() for alert, severity, _ in DOCUMENTED} == severities
    assert set(ONSETS) == set(severities)
    for rule in rules:
        section = f"/usr/{errors.MANUAL}/docs/monitoring.md#{rule['alert'].lower()}"
        assert rule["annotations"]["remedy"] == section
        assert rule["annotations"]["summary"]


def test_alerts_have_the_thresholds_of_doctor() -> None:
    assert f'strew_expiry_seconds{{name!="{RENEWS_ITSELF}"}} < {SOON_S:.0f}\n' in RULES
    assert f"strew_quota_used_ratio >= {NEARLY_SPENT_RATIO}\n" in RULES


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.skipif(shutil.which("promtool") is None, reason="prometheus is not installed")
def test_each_alert_fires_when_the_manual_says_and_clears_after_its_cause(tmp_path: Path) -> None:
    """Two scrapes before that time it does not fire, two after it does."""
    (group,) = yaml.safe_load(RULES)["groups"]
    words = ["promtool", "test", "rules"]
    for alert, _, minutes in DOCUMENTED:  # promtool would evaluate all rules in each case
        own = group | {"rules": [rule for rule in group["rules"] if rule["alert"] == alert]}
        (tmp_path / f"{alert}.yml").write_text(json.dumps({"groups": [own]}))
        case = {
            "rule_files": [f"{alert}.yml"],
            "evaluation_interval": f"{SCRAPE_S}s",
            "tests": [promtool_case(alert, int(minutes))],
        }
        (tmp_path / f"{alert}.test.yml").write_text(json.dumps(case))
        words.append(f"{alert}.test.yml")
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def promtool_case(alert: str, minutes: int) -> dict[str, Any]:
    before, after = HEALTHY_MIN * 60 // SCRAPE_S - 1, OVER_MIN * 60 // SCRAPE_S
    series = []
    for name, (healthy, healthy_step, broken, broken_step) in ONSETS[alert].items():
        labels = name.replace("}", ",") if "{" in name else name + "{"
        values = f"{healthy:g}+{healthy_step:g}x{before} {broken:g}+{broken_step:g}x{after}"
        is_counter = name.partition("{")[0].endswith(("_total", "_sum", "_count"))
        repaired = broken + broken_step * after + healthy_step if is_counter else healthy
        values += f" {repaired:.0f}+{healthy_step:g}x{before}"
        series.append({"series": f'{labels}job="strew",instance="one"}}', "values": values})
    at_s = (HEALTHY_MIN + minutes) * 60
    cleared_s = (HEALTHY_MIN + OVER_MIN + CLEARS_MIN) * 60
    firing = f'count(ALERTS{{alertstate="firing",alertname="{alert}"}})'
    return {
        "name": alert,
        "interval": f"{SCRAPE_S}s",
        "input_series": series,
        "promql_expr_test": [
            {"expr": firing, "eval_time": f"{at_s - 2 * SCRAPE_S}s", "exp_samples": []},
            {
                "expr": firing,
                "eval_time": f"{at_s + 2 * SCRAPE_S}s",
                "exp_samples": [{"labels": "{}", "value": 1}],
            },
            {"expr": firing, "eval_time": f"{cleared_s}s", "exp_samples": []},
        ],
    }


SPEED = 30
"""Two seconds are a minute of the rules."""

LASTS_MIN = 18
"""Longer than any window together with the time for which its alert waits."""

METRICS = sorted(set(re.findall(r"\bstrew_[a-z_]+", RULES)))

ROLES = ("app", "site", "models", "db")
"""Each is followed by one machine alone: the origin sends every file once, and four in all."""

SIZE_BYTES = 12_000_000


@pytest.mark.system
@needs_root
@pytest.mark.slow
def test_a_healthy_fleet_raises_no_alert(tmp_path: Path) -> None:
    """Prometheus has a machine of its own, and strew listens on all interfaces. The fleet
    publishes, updates, fetches by hand, and restarts a node."""
    (tmp_path / "fleet").mkdir()
    with bench_of(7, tmp_path / "bench") as bench, Machines(tmp_path / "fleet", bench) as fleet:
        tracker, *others = bench.hosts
        address = f"{tracker.address}:7300"

        def start(host: Host, *words: str) -> Any:
            return fleet.start(*words, wrapped=bench.wrapping(host))

        def node(host: Host, *follow: str) -> Any:
            name = f"node{host.number}"
            words = ("node", "--join", address, "--listen", "0.0.0.0:7301", "--into", name)
            running = start(host, *words, "--data", f"{name}.data", *follow)
            running.event("listening")
            return running

        def push(reference: str, seed: int) -> None:
            file = make_file(
                tmp_path / f"{reference}/{reference.partition(':')[0]}", SIZE_BYTES, seed
            )
            pushed = start(tracker, "push", str(file), reference, "--at", address, "--wait")
            pushed.event("result", within_s=60.0)

        start(tracker, "serve", "--listen", "0.0.0.0:7300", "--zone", "a").event("listening")
        for host, role in zip(others, ROLES, strict=False):
            node(host, "--follow", f"{role}:*")
        both = node(others[4], "--follow", "app:*", "--follow", "site:*")
        monitor = others[5]
        making = start(tracker, "token", "new", "--role=read", "--scope=*", "--at", address)
        token = making.event("result")["token"]
        with Prometheus(
            *(tmp_path / "prometheus", address, fleet.data, token),
            speed=SPEED,
            namespace=monitor.namespace,
        ) as prometheus:
            until(lambda: len(prometheus.query("up == 1")) == 6, "all to be scraped")
            # it takes 5 s of its own until it uses the first list, and these are minutes here
            until(lambda: not prometheus.query("ALERTS"), "the alert of a missing list to end")
            prometheus.states.clear()
            for seed, role in enumerate(ROLES):
                push(f"{role}:1", seed)
            push("app:2", 9)
            start(monitor, "get", "site:1", "--at", address, "-o", "site").event("result")
            assert both.stop() == 0
            node(others[4], "--follow", "app:*", "--follow", "site:*")
            until(lambda: len(prometheus.query("up == 1")) == 6, "the restarted node to be back")
            before = f"up offset {LASTS_MIN * 60_000 // SPEED}ms"
            until(lambda: len(prometheus.query(before)) == 6, "windows to pass", 60.0)
            expected = {address, *(f"{host.address}:7301" for host in others[:5])}
            up = [sample["metric"]["instance"] for sample in prometheus.query("up == 1")]
            silent = [metric for metric in METRICS if not prometheus.query(metric)]
        assert sorted(up) == sorted(expected), "each once"
        assert not silent, "an alert without data never fires"
        assert not [alert for alert, states in prometheus.states.items() if "firing" in states]
