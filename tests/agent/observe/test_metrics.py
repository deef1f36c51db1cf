"""The metrics of a real node and a real tracker against one table, and the table that people read
against the same."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
import threading
from collections.abc import Container
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import pytest
from prometheus_client.metrics_core import Metric
from prometheus_client.parser import text_string_to_metric_families

from strew import __version__
from strew.agent.observe import metrics
from strew.content.reference import Address
from strew.net.encryption.datagram_cipher import DatagramFault
from strew.security.access.routes import ROUTES
from strew.store.values import StoredArtifact
from strew.telemetry import rows
from tests.agent.artifacts.test_fetches import settings_in
from tests.agent.artifacts.test_pod_use import take
from tests.agent.gossiping_fleet import push, serving, write
from tests.discovery.announce.makers import announce
from tests.support.machines import Fleet
from tests.support.processes import until
from tests.support.trees import make_file

ROOT = Path(__file__).parents[3]

SIZE_BYTES = 3_000_000


@dataclass(frozen=True)
class Family:
    """What a metric is: its kind, and of each label the values it may have."""

    kind: str
    labels: dict[str, Container[str]] = field(default_factory=dict)
    tracker_only: bool = False


OPS = {row.op for row in ROUTES} | {"unknown"}
STATUSES = {str(status) for status in range(200, 600)}


class Artifacts:
    def __contains__(self, text: str) -> bool:
        return re.fullmatch("blake3:[0-9a-f]{64}", text) is not None


VERSION = {"version": {"1"}, "artifact": Artifacts()}

PODS: dict[str, Container[str]] = {"name": {"app"}, "state": {"mounted", "waiting"}, **VERSION}

QUOTAS = {"tokens", "nodes", "artifacts", "versions", "revocations"}

TABLE = {
    "strew_build_info": Family("gauge", {"version": {__version__}}),
    "strew_chunk_bytes_received": Family("counter", {"source": {"origin", "near", "far", "local"}}),
    "strew_chunk_bytes_sent": Family("counter"),
    "strew_chunk_bytes_saved": Family("counter"),
    "strew_site_bytes_received": Family("counter"),
    "strew_chunk_verify_failures": Family("counter"),
    "strew_door_source_bytes": Family("counter"),
    "strew_image_requests": Family("counter", {"result": {"shared", "private", "failed"}}),
    "strew_transfer_duration_seconds": Family("histogram"),
    "strew_transfers_active": Family("gauge"),
    "strew_transfers_paused": Family("gauge"),
    "strew_transfers_local": Family("gauge"),
    "strew_transfers_ended": Family("counter", {"result": {"done", "failed", "stopped"}}),
    "strew_upload_busy_ratio": Family("gauge"),
    "strew_neighbours": Family("gauge"),
    "strew_peer_bans": Family(
        "counter", {"reason": {"bad-chunks", "stalled", "breach", "duplicates"}}
    ),
    "strew_members": Family("gauge", {"state": {"alive", "suspect", "gone"}}),
    "strew_names_refused": Family(
        "counter", {"reason": {"unsigned", "untrusted", "older", "expired"}}
    ),
    "strew_commands_ended": Family("counter", {"result": {"done", "failed"}}),
    "strew_commands_failed": Family("gauge"),
    "strew_gossip_messages": Family(
        "counter", {"type": {"ping", "pingrequest", "ack", "nack", "tidings"}}
    ),
    "strew_dht_lookup_seconds": Family("summary"),
    "strew_datagrams_dropped": Family(
        "counter", {"reason": {fault.value for fault in DatagramFault}}
    ),
    "strew_rate_limit_wait_seconds": Family("counter"),
    "strew_store_bytes": Family("gauge", {"state": {"complete", "partial"}}),
    "strew_disk_free_bytes": Family("gauge", {"folder": {"data", "into"}}),
    "strew_disk_size_bytes": Family("gauge", {"folder": {"data", "into"}}),
    "strew_expiry_seconds": Family("gauge", {"what": {"certificate"}, "name": {"renews itself"}}),
    "strew_quota_used_ratio": Family("gauge", {"what": QUOTAS, "name": {""}}),
    "strew_certificate_trouble": Family("gauge"),
    "strew_event_loop_lag_seconds": Family("histogram"),
    "strew_tracker_requests": Family("counter", {"op": OPS, "code": STATUSES}),
    "strew_tracker_request_seconds": Family("histogram", {"op": OPS}),
    "strew_active_version_info": Family("gauge", {"name": {"app"}, **VERSION}),
    "strew_release_info": Family(
        "gauge", {"name": {"app"}, "wave": {"flat"}, **VERSION}, tracker_only=True
    ),
    "strew_release_machines": Family(
        "gauge",
        {"name": {"app"}, "state": {"done", "running", "failed", "pending", "away"}},
        tracker_only=True,
    ),
    "strew_rollout_stopped": Family("gauge", {"name": {"app"}}, tracker_only=True),
    "strew_volume_pods": Family("gauge", PODS),
    "strew_tracker_volume_pods": Family("gauge", PODS, tracker_only=True),
    "strew_tracker_nodes": Family("gauge", tracker_only=True),
    "strew_tracker_nodes_missing": Family("gauge", tracker_only=True),
    "strew_tracker_trackers_away": Family("gauge", tracker_only=True),
    "strew_tracker_nodes_away": Family("gauge", tracker_only=True),
    "strew_tracker_origin_copies": Family("gauge", tracker_only=True),
    "strew_tracker_database_up": Family("gauge", tracker_only=True),
    "strew_tracker_event_streams": Family("gauge", tracker_only=True),
}
"""By family, as Prometheus calls it: a counter's samples end in _total."""

FOREIGN = re.compile(r"process_\w+")
"""Those that every Prometheus client has for its process."""

BORN = re.compile(r"strew_\w+_created")
"""When a counter began: told beside each by the client library."""

LATER = {"op", "code", "version", "folder", "name", "artifact", "what"}
"""Labels of which not every value has a sample from the start, or everywhere."""


class Scrapes(NamedTuple):
    """What both kinds of process tell after a transfer."""

    serve: str
    node: str


@pytest.fixture(scope="module")
def scrapes(tmp_path_factory: pytest.TempPathFactory) -> Scrapes:
    return after_a_transfer(tmp_path_factory.mktemp("fleet"))


def after_a_transfer(folder: Path) -> Scrapes:
    with Fleet(folder) as fleet:
        node = fleet.node("node", "--rate", "6M")
        fleet.knows("node")
        manifest = fleet.push(make_file(folder / "source/file", SIZE_BYTES), "app:1")
        node.done(manifest.id, within_s=90.0)
        until(lambda: take(node, "pod", "app:1"), "the volume")
        until(lambda: b'state="mounted"' in fleet.api.bytes("/metrics"), "the report of the pod")
        return Scrapes(*(api.bytes("/metrics").decode() for api in (fleet.api, node.api)))


def own(text: str) -> dict[str, Metric]:
    """The families of a scrape that are ours, each once."""
    families = [
        family
        for family in text_string_to_metric_families(text)
        if not FOREIGN.fullmatch(family.name) and not BORN.fullmatch(family.name)
    ]
    names = [family.name for family in families]
    assert len(set(names)) == len(names)
    return dict(zip(names, families, strict=True))


@pytest.mark.parametrize("whose", Scrapes._fields)
def test_a_process_tells_what_the_table_names_and_nothing_else(
    scrapes: Scrapes, whose: str
) -> None:
    families = own(getattr(scrapes, whose))
    wanted = {name for name, family in TABLE.items() if whose == "serve" or not family.tracker_only}
    assert set(families) == wanted
    for name, family in families.items():
        assert family.type == TABLE[name].kind, name
        assert family.documentation and family.documentation[0].isupper(), name


@pytest.mark.parametrize("whose", Scrapes._fields)
def test_labels_have_values_of_known_sets_all_from_the_start(scrapes: Scrapes, whose: str) -> None:
    for name, family in own(getattr(scrapes, whose)).items():
        if (whose, name) == ("serve", "strew_volume_pods"):
            assert not family.samples, "no pod mounts from a tracker"
            continue
        allowed = TABLE[name].labels
        for sample in family.samples:
            assert set(sample.labels) - {"le"} == set(allowed), name
            assert all(sample.labels[label] in allowed[label] for label in allowed), sample
        for label in set(allowed) - LATER:
            assert {sample.labels[label] for sample in family.samples} == allowed[label], name


def value(families: dict[str, Metric], sample: str, **labels: str) -> float:
    [found] = [
        read.value
        for family in families.values()
        for read in family.samples
        if read.name == sample and read.labels == labels
    ]
    return float(found)


@pytest.mark.parametrize("folder", ["data", "into"])
def test_the_disk_of_each_folder_is_measured(scrapes: Scrapes, folder: str) -> None:
    node = own(scrapes.node)
    free_bytes = value(node, "strew_disk_free_bytes", folder=folder)
    assert value(node, "strew_disk_size_bytes", folder=folder) > free_bytes > 0


@pytest.mark.slow
@pytest.mark.virtual
def test_a_transfer_is_counted_at_both_ends(tmp_path: Path) -> None:
    """On the real clock of a busy machine, a chunk that is late is sent twice."""
    scrapes = after_a_transfer(tmp_path)
    node, serve = own(scrapes.node), own(scrapes.serve)
    received = {
        source: value(node, "strew_chunk_bytes_received_total", source=source)
        for source in ("origin", "near", "far", "local")
    }
    assert sum(received.values()) == SIZE_BYTES
    assert received["origin"] > 0.8 * SIZE_BYTES, "one that overtakes the Join counts as far"
    assert value(serve, "strew_chunk_bytes_sent_total") == SIZE_BYTES
    assert value(node, "strew_transfers_ended_total", result="done") == 1
    assert value(node, "strew_transfer_duration_seconds_count") == 1
    assert value(node, "strew_store_bytes", state="complete") == SIZE_BYTES
    assert value(node, "strew_rate_limit_wait_seconds_total") > 0
    assert value(serve, "strew_tracker_nodes") == 2


@pytest.mark.slow
@pytest.mark.virtual
async def test_a_node_that_left_without_the_newest_publication_is_missing(tmp_path: Path) -> None:
    async with serving(tmp_path / "serve") as origin:
        client = origin.clients.at(Address(*origin.address))
        missing = partial(origin.metrics.registry.get_sample_value, "strew_tracker_nodes_missing")
        await client.announce(announce(2, follows=("app:*",)))
        await push(origin, write(tmp_path / "input/app", b"bytes"), "app:1")
        assert missing() == 0
        await client.announce(announce(2, leaving=True))
        await asyncio.sleep(rows.COME_BACK_S)
        assert missing() == 1


@pytest.mark.virtual
async def test_a_scrape_does_not_wait_for_a_disk_that_hangs(tmp_path: Path) -> None:
    """And takes one thread at most, however many follow."""
    answers, calls = threading.Event(), []

    def artifacts() -> list[StoredArtifact]:
        calls.append(True)
        answers.wait()
        return []

    other = mock.Mock(artifacts=artifacts)
    other.cache.usage().size_bytes = 0
    readings = metrics.Readings(settings_in(tmp_path), *(other for _ in range(7)))
    for _ in range(3):
        await readings.refresh()
    answers.set()
    assert len(calls) <= 1


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.skipif(shutil.which("promtool") is None, reason="prometheus is not installed")
@pytest.mark.parametrize("whose", Scrapes._fields)
def test_prometheus_has_no_fault_to_find(scrapes: Scrapes, whose: str) -> None:
    text = getattr(scrapes, whose)
    done = subprocess.run(
        ["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr + done.stdout


def test_operators_read_of_every_metric_with_its_labels() -> None:
    page = (ROOT / "docs/reference/metrics.md").read_text()
    listed = re.findall(r"^\| `(strew_\w+?)(?:\{([\w,]+)\})?` \|", page, re.MULTILINE)
    read = {name: set(filter(None, labels.split(","))) for name, labels in listed}
    assert len(read) == len(listed)
    suffix = {"counter": "_total"}
    assert read == {
        name + suffix.get(family.kind, ""): set(family.labels) for name, family in TABLE.items()
    }
