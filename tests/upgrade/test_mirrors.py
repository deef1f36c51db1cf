"""Mirrors of releases and of this version share a fleet."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from tests.mirrors.oci.test_prefetch import open_site
from tests.mirrors.registry import image, layer
from tests.mirrors.test_url import SIZE_BYTES, content, opened, read, read_by_all
from tests.mirrors.web_server import Source
from tests.support.members import Members

pytestmark = pytest.mark.slow

MIRROR = ("--door", "url", "--door-upstream", "127.0.0.1")


@pytest.mark.parametrize("is_tracker_released", [False, True])
def test_nodes_of_each_version_read_a_source_once(
    tmp_path: Path, second: tuple[str, ...], is_tracker_released: bool
) -> None:
    """With a tracker of this version, nodes of the second release also copy from newer ones."""
    files = {"/together": content(1), "/new": content(2)}
    with Members(tmp_path) as fleet, Source(files) as source:
        tracker = fleet.tracker("tracker", wrapped=second if is_tracker_released else ())
        new = [fleet.member(f"new-{number}", *MIRROR, by=[tracker.at]) for number in (1, 2)]
        old = [
            fleet.member(f"old-{number}", *MIRROR, by=[tracker.at], wrapped=second)
            for number in (1, 2)
        ]
        fleet.all_know()
        assert read_by_all(old, source.url("/together")) == [content(1)] * 2
        assert read_by_all(new, source.url("/together")) == [content(1)] * 2
        assert source.sent_bytes == 2 * SIZE_BYTES
        if is_tracker_released:
            return
        source.pauses[SIZE_BYTES // 2] = threading.Event()
        url = source.url("/new")
        with opened(new[0], url) as first, opened(old[0], url) as other:
            begun = other.read(100_000)
            source.pauses[SIZE_BYTES // 2].set()
            assert first.read() == begun + other.read() == content(2)
        assert read(old[1], url) == content(2)
        assert source.sent_bytes == 3 * SIZE_BYTES


@pytest.mark.parametrize(
    "release", ["last", *(pytest.param(it, marks=pytest.mark.slow) for it in ("fourth", "third"))]
)
def test_nodes_of_later_releases_share_a_reading(
    tmp_path: Path, release: str, request: pytest.FixtureRequest
) -> None:
    files = {"/one": content(1), "/two": content(2)}
    with Members(tmp_path) as fleet, Source(files) as source:
        tracker = fleet.tracker("tracker")
        new = fleet.member("new", *MIRROR, by=[tracker.at])
        old = fleet.member(
            "old", *MIRROR, by=[tracker.at], wrapped=request.getfixturevalue(release)
        )
        fleet.all_know()
        for path, nodes in zip(files, ((old, new), (new, old)), strict=True):
            assert [read(node, source.url(path)) for node in nodes] == [files[path]] * 2
        assert source.sent_bytes == 2 * SIZE_BYTES


@pytest.mark.parametrize("is_tracker_released", [False, True])
def test_a_file_that_may_not_be_stored_reaches_nodes_of_both_versions(
    tmp_path: Path, fourth: tuple[str, ...], is_tracker_released: bool
) -> None:
    with Members(tmp_path) as fleet, Source({}) as source:
        source.headers["Cache-Control"] = "no-store"
        tracker = fleet.tracker("tracker", wrapped=fourth if is_tracker_released else ())
        new = fleet.member("new", *MIRROR, by=[tracker.at])
        old = fleet.member("old", *MIRROR, by=[tracker.at], wrapped=fourth)
        fleet.all_know()
        for path, nodes in (("/one", (old, new)), ("/two", (new, old))):
            source.files[path] = content(1)
            assert [read(node, source.url(path)) for node in nodes] == [content(1)] * 2
            source.files[path] = content(2)
            assert read(new, source.url(path)) == content(2)


@pytest.mark.parametrize(
    ("old", "warning"),
    [("node", "so 1 in eu will not fetch the image"), ("tracker", "only 1 of 2 mirrors")],
)
def test_a_push_to_a_wider_zone_says_whom_an_old_process_leaves_out(
    tmp_path: Path, third: tuple[str, ...], old: str, warning: str
) -> None:
    for site in open_site(tmp_path):
        fleet, wrapped = site.fleet, {"node": (), "tracker": ()} | {old: third}
        at = fleet.tracker("serve", *site.upstream, wrapped=wrapped["tracker"]).at
        mirror = ("--mirror", "oci", *site.upstream, "--zone")
        fleet.member("wide", *mirror, "eu", by=[at])
        fleet.member("narrow", *mirror, "eu/fra", by=[at], wrapped=wrapped["node"])
        fleet.all_know()
        site.registry.push("app:1", image(layer(1, 1000)))
        done = fleet.call("push", site.address("app:1"), "--zone", "eu/", "--wait", "--at", at)
        assert (done.code, done.final["nodes_done"]) == (0, 1)
        (warned,) = (event["message"] for event in done.events if event["type"] == "warning")
        assert warning in warned
