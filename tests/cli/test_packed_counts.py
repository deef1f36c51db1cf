"""What commands say of a packed transfer between real processes."""

import random
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.packing.contents import program
from tests.support.machines import Fleet
from tests.support.processes import until

pytestmark = pytest.mark.slow

SIZE_BYTES = 600_000
SAVED = r"[\d.]+ KiB \(packing saved [\d.]+ KiB\)"


@pytest.fixture(scope="module")
def pushed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Fleet, str]]:
    """A fleet whose node has received `app:1` packed, and what the push said."""
    with Fleet(tmp_path_factory.mktemp("fleet")) as fleet:
        fleet.node("one")
        (fleet.folder / "app").write_bytes(program(SIZE_BYTES))
        yield fleet, fleet.run("push", "./app", "app:1", "--expect", "1", "--pack", "always").err


def test_push_says_what_each_machine_received(pushed: tuple[Fleet, str]) -> None:
    sent = "the origin sent 1.00 times its size before packing"
    assert re.search(f"; each received {SAVED}; {sent}", pushed[1]), pushed[1]


def test_the_node_its_metrics_the_status_and_the_report_agree(pushed: tuple[Fleet, str]) -> None:
    fleet, node = pushed[0], pushed[0].machines["one"]
    status = fleet.result("status", "app:1")
    event = node.done(status["artifact"], within_s=60)
    size_bytes, saved_bytes = event["fetched_bytes"], event["saved_bytes"]
    assert size_bytes == status["size_bytes"] and size_bytes / 2 < saved_bytes < size_bytes
    assert status["received_saved_bytes"] == saved_bytes
    assert status["nodes"][-1]["received_saved_bytes"] == saved_bytes
    assert node.api.metric("strew_chunk_bytes_saved_total") == saved_bytes
    assert re.search(f"all machines received {SAVED}", fleet.run("status", "app:1").out)
    last = until(
        lambda: fleet.run("show", "app:1", "--report", "--json").out.partition("saved_bytes")[2],
        "the report",
    )
    assert re.match(rf'": ?{saved_bytes}\b', last)


def test_get_says_what_travelled(pushed: tuple[Fleet, str]) -> None:
    done = pushed[0].run("get", "app:1", "-o", "copy", "--pack", "always")
    assert re.search(f"fetched {SAVED} in ", done.out + done.err), done.err


def test_a_selection_is_not_credited_with_the_savings_of_other_files(
    pushed: tuple[Fleet, str],
) -> None:
    fleet, noise = pushed[0], random.Random(1).randbytes(SIZE_BYTES)
    (folder := fleet.folder / "mixed").mkdir()
    for name, content in {
        "a": bytes(20_000),
        "b": noise,
        "c": noise[::-200],
        "d": b"d" * 9000,
    }.items():
        (folder / name).write_bytes(content)
    fleet.run("push", "./mixed", "mixed:1")
    for name in "bc":
        got = fleet.result("get", "mixed:1", "-o", name, "--include", name, "--pack", "always")
        assert (got["fetched_bytes"], got["saved_bytes"]) == ((folder / name).stat().st_size, 0)


def test_cp_and_share_say_what_this_machine_sent(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        (tmp_path / "app").write_bytes(program(SIZE_BYTES))
        (tmp_path / "rsh").write_text("exec sh")
        fleet.env.update(STREW_RSH="sh rsh", STREW_REMOTE_STREW=f"{sys.executable} -m strew")
        flags = ("--listen", "127.0.0.1", "--pack", "always")
        copied = fleet.run("cp", "app", "here:copies", *flags)
        assert re.search(f"this machine sent {SAVED}", copied.out), copied.out + copied.err
        sharing = fleet.start("share", "app", *flags)
        got = fleet.result("get", sharing.event("shared")["ticket"], "-o", "copy")
        sharing.stop()
        assert sharing.event("result")["saved_bytes"] == got["saved_bytes"] > SIZE_BYTES / 2
