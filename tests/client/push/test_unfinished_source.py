"""A file that is still being written is named, and does not replace a longer one."""

import mmap
from pathlib import Path

import pytest

from tests.client.push.sources import fleet as fleet
from tests.client.push.sources import push
from tests.store.merges import write
from tests.support.processes import Done

pytestmark = [pytest.mark.slow, pytest.mark.guard("lost data")]


def names_it(done: Done) -> bool:
    warnings = (event["message"] for event in done.events if event["type"] == "warning")
    return any(warning.endswith("may be incomplete: 'ck'") for warning in warnings)


@pytest.mark.parametrize("source", ["run", "run/ck"])
def test_half_a_checkpoint_is_not_published_over_a_whole_one(fleet, source: str) -> None:
    path, name = write(fleet.folder / "run", {"ck": "whole"}) / "ck", Path(source).name
    assert not names_it(push(fleet, source, f"{name}:1"))
    with path.open("wb", 0) as file:
        file.write(b"ha")
        for tag in "12":
            refused = push(fleet, source, f"{name}:{tag}")
            assert (refused.code, refused.final["code"]) == (1, "changed") and names_it(refused)
        assert fleet.ask("show", f"{name}:1")["size_bytes"] == 5
        first = push(fleet, source, f"other-{name}:1")
        assert first.code == 0 and names_it(first)
    assert push(fleet, source, f"{name}:2").code == 0


def test_a_mapped_file_of_the_same_length_is_published(fleet) -> None:
    path = write(fleet.folder / "mapped", {"ck": "whole"}) / "ck"
    first = push(fleet, "mapped", "mapped:1")
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:1] = b"W"
        done = push(fleet, "mapped", "mapped:2")
    assert done.code == 0 and names_it(done) and done.final["artifact"] != first.final["artifact"]


def test_share_names_it(fleet) -> None:
    with (write(fleet.folder / "shared", {}) / "ck").open("wb", 0) as file:
        file.write(b"ha")
        sharing = fleet.start("share", "shared", "--listen", "127.0.0.1")
        sharing.event("shared")
    sharing.stop()
    assert sharing.event("warning")["message"].endswith("may be incomplete: 'ck'")
