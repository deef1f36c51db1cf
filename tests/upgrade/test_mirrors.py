"""Mirrors of releases and of this version share a fleet."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from tests.members import Members
from tests.mirrors.sources import Source
from tests.mirrors.test_url import SIZE_BYTES, content, opened, read, read_by_all

MIRROR = ("--door", "url", "--door-upstream", "127.0.0.1")


@pytest.mark.long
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


def test_nodes_of_the_last_release_share_a_reading(tmp_path: Path, last: tuple[str, ...]) -> None:
    files = {"/one": content(1), "/two": content(2)}
    with Members(tmp_path) as fleet, Source(files) as source:
        tracker = fleet.tracker("tracker")
        new = fleet.member("new", *MIRROR, by=[tracker.at])
        old = fleet.member("old", *MIRROR, by=[tracker.at], wrapped=last)
        fleet.all_know()
        for path, nodes in zip(files, ((old, new), (new, old)), strict=True):
            assert [read(node, source.url(path)) for node in nodes] == [files[path]] * 2
        assert source.sent_bytes == 2 * SIZE_BYTES
