"""The metrics of a real node and a real tracker against one table, and the table that people read
against the same."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
import threading
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import pytest
from prometheus_client.metrics_core import Metric
from prometheus_client.parser import text_string_to_metric_families

from strew.agent.observe import metrics
from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address
from strew.store.values import StoredArtifact
from strew.telemetry import rows
from tests.agent.gossiping_fleet import push, serving, write
from tests.discovery.announce.makers import announce
from tests.support.keyrings import keyring_of
from tests.support.machines import Fleet
from tests.support.metrics import TABLE
from tests.support.node_settings import settings_in
from tests.support.processes import until
from tests.support.trees import make_file
from tests.support.volumes import take

ROOT = Path(__file__).parents[3]

SIZE_BYTES = 3_000_000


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
        tls = Negotiator(keyring_of(announce(2).node))
        client = NodeClient(origin.clients.session, Address(*origin.address), tls=tls)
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
