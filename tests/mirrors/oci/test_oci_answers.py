"""Clients get from a mirror what the registry would give: its ranges, errors and referrers."""

from __future__ import annotations

import http.client
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from tests.mirrors.pulls import App, Site, request, site_in
from tests.mirrors.registry import POD, image
from tests.mirrors.runtime_clients import Cri, PullFailed
from tests.support.processes import PATIENCE_S, until

pytestmark = pytest.mark.system

SIZE_BYTES, PAUSE_BYTES = 4_000_000, 2_000_000
OLD, NEW = ({"User-Agent": f"containerd/{version}"} for version in ("1.6.20~ds1", "v2.1.9"))


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with site_in(tmp_path_factory.mktemp("answers")) as site:
        site.node("node")
        yield site


@pytest.fixture
def site(shared: Site) -> Site:
    shared.front.reset()
    return shared


def stalled(site: Site) -> tuple[App, threading.Event]:
    """An image whose layer the fleet has only in part until the event is set."""
    app, resumed = site.app(image(site.layer(SIZE_BYTES))), threading.Event()
    site.front.pauses[app.layer.digest] = (PAUSE_BYTES, resumed)
    return app, resumed


@contextmanager
def opened(site: Site, app: App, **headers: str) -> Iterator[http.client.HTTPResponse]:
    with closing(http.client.HTTPConnection(site.nodes[0].at, timeout=PATIENCE_S)) as connection:
        connection.request("GET", app.paths[-1], headers=headers)
        yield connection.getresponse()


def ranges_seen(site: Site) -> set[str]:
    return {one.headers["Range"] for one in site.front.requests if "Range" in one.headers}


# --- ranges ---------------------------------------------------------------------------------------


@pytest.mark.slow
def test_ranges_do_not_wait_for_the_whole_layer(site: Site) -> None:
    app, _ = stalled(site)
    spans = {
        "-51": slice(-51, None),
        "0-1048575": slice(1 << 20),
        "3000000-": slice(3_000_000, None),
    }
    for span, part in spans.items():
        answer = request(site.nodes[0], app.paths[-1], Range=f"bytes={span}")
        assert (answer.status, answer.body) == (206, app.layer.data[part])


@pytest.mark.slow
def test_a_range_that_the_registry_stalls_is_completed_by_the_fleet(site: Site) -> None:
    (app, resumed), front, ended = stalled(site), site.front, threading.Event()
    digest = app.layer.digest
    request(site.nodes[0], app.paths[-1], Range="bytes=-1")
    until(lambda: front.sent[digest] > PAUSE_BYTES, "the reader to stall")
    front.pauses[digest] = (3_000_000, ended)
    with opened(site, app, Range="bytes=2500000-3499999") as answer:
        until(lambda: front.sent[digest] > PAUSE_BYTES + 500_000, "the relay to stall")
        del front.pauses[digest]
        resumed.set()
        assert answer.read() == app.layer.data[2_500_000:3_500_000]
    ended.set()


@pytest.mark.slow
def test_the_parallel_ranges_of_a_download_come_from_the_fleet(site: Site) -> None:
    """Else each machine would read the layer from the registry. The second client's range has
    waited for as long when it is relayed."""
    app, resumed = stalled(site)
    with (
        opened(site, app, Range="bytes=0-"),
        opened(site, app, Range="bytes=3000000-") as later,
        closing(
            http.client.HTTPConnection(site.nodes[0].at, source_address=("127.0.0.3", 0))
        ) as other,
    ):
        other.request("GET", app.paths[-1], headers={"Range": "bytes=3500000-"})
        until(lambda: ranges_seen(site), "a range to be relayed")
        resumed.set()
        assert later.read() == app.layer.data[3_000_000:]
    assert ranges_seen(site) == {f"bytes=3500000-{len(app.layer.data) - 1}"}


def test_containerd_is_kept_from_parallel_ranges_and_can_resume(site: Site) -> None:
    app = site.app(image(site.layer(1000)))
    for first, status in ((0, 200), (500, 206)):
        answer = request(site.nodes[0], app.paths[-1], Range=f"bytes={first}-", **NEW)
        assert (answer.status, answer.body) == (status, app.layer.data[first:])


# --- errors ---------------------------------------------------------------------------------------


def test_a_registry_without_referrers_is_not_said_to_lack_the_repository(site: Site) -> None:
    app = site.app(image())
    answer = request(site.nodes[0], app.path(f"referrers/{app.manifest.digest}"))
    assert answer.error == (404, "UNSUPPORTED")


def test_containerd_2_is_sent_to_the_registry_for_a_private_image(site: Site) -> None:
    app = site.app(image(), only=[POD])
    for below in ("manifests/1", f"blobs/{app.manifest.digest}"):
        answer = request(site.nodes[0], app.path(below), "HEAD", **NEW)
        assert answer.status == 307
        assert answer.headers["Location"] == f"{site.front.url}/v2/{app.repository}/{below}"
        assert request(site.nodes[0], app.path(below), "HEAD", **OLD).status == 404


def test_containerd_is_not_sent_to_the_registry_for_what_it_would_repeat(site: Site) -> None:
    app = site.app(image())
    assert request(site.nodes[0], app.path("manifests/2"), "HEAD", **NEW).status == 404
    site.front.limited, site.front.limiting = 1000, (408, {})
    assert request(site.nodes[0], app.paths[0], "HEAD", **NEW).status == 404


@pytest.mark.slow
def test_a_pod_is_told_of_a_missing_tag_although_the_node_cannot_read(
    site: Site, tmp_path: Path
) -> None:
    app = site.app(image())._replace(tag="2")
    with Cri(tmp_path) as cri:
        cri.use(app.registry, site.nodes[0].at)
        site.front.limited, site.front.limiting = 1, (400, {})  # only the node's request
        with pytest.raises(PullFailed, match="not found"):
            cri.pull(app.name)
    assert site.front.requests[0].is_from_strew
