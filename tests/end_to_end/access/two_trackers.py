"""A second tracker, which joins the first with a token."""

import time

from tests.end_to_end.access.enrolling import TRACKER, Computer

SECOND = "10.1.0.2:7300"
BOTH = f"{TRACKER},{SECOND}"


def push(sender: Computer, tag: int, *receivers: Computer, **env: str) -> None:
    """Publish a version at the tracker that answers, which must reach these machines."""
    (sender.home / "app").write_text(f"version {tag}")
    sender.printed("push", "app", f"app:{tag}", "--wait", f"--at={BOTH}", **env)
    time.sleep(3)
    for receiver in receivers:
        assert (receiver.into / "app").read_text() == f"version {tag}", receiver.lines


def join(second: Computer, first: Computer) -> None:
    second.serve(f"--join={TRACKER}", STREW_JOIN_TOKEN=first.token("join", "--tracker"))
    time.sleep(4)
    assert second.service is not None and second.service.is_alive, second.lines
