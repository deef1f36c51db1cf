"""What was taken away stays so after a backup of the tracker is restored. All processes start from
strew's entry point, in the virtual world."""

import shutil
import time

import pytest

from strew.security.access.tokens import id_of
from tests.end_to_end.access.enrolling import TRACKER, Computer, states
from tests.end_to_end.access.enrolling import computers as computers

pytestmark = pytest.mark.virtual


def back_up(tracker: Computer) -> None:
    tracker.stop()
    shutil.copytree(tracker.data, tracker.data.with_name("backup"))
    tracker.serve()


def restore(tracker: Computer, after_s: float = 0.0) -> None:
    """The tracker is still starting when this returns."""
    if tracker.service.is_alive:
        tracker.stop()
    time.sleep(after_s)
    shutil.rmtree(tracker.data)
    shutil.copytree(tracker.data.with_name("backup"), tracker.data)
    tracker.service = tracker.spawn("serve", "--listen=0.0.0.0:7300", f"--data={tracker.data}")


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
def test_tokens_stay_revoked_and_used_from_the_first_request(computers: list[Computer]) -> None:
    tracker, one, two, three, laptop = computers
    tracker.serve()
    one.node(STREW_JOIN_TOKEN=tracker.token("join"))
    lost, kept = (tracker.token("publish", f"--name={name}") for name in ("lost", "kept"))
    once, image = (
        tracker.token("join", "--name=once"),
        tracker.token("join", "--name=image", "--uses=5"),
    )
    back_up(tracker)
    two.node(STREW_JOIN_TOKEN=once)
    three.node(STREW_JOIN_TOKEN=image)
    tracker.admin("token", "revoke", id_of(lost))
    time.sleep(3)
    for node in (two, three):
        node.stop()
    one.stop()
    one.node()  # it has the records on its disk
    (laptop.home / "app.txt").write_text("stolen")
    one.machine.delay_s = 0.3  # so that the request is there before the node's answer
    restore(tracker, after_s=100)  # the node tries only every 30 s by then
    time.sleep(0.3)
    push = ("push", "app.txt", "app:1", f"--at={TRACKER}")
    assert "was revoked" in laptop.printed(*push, code=6, STREW_TOKEN=lost)
    laptop.printed(*push, code=0, STREW_TOKEN=kept)
    assert states(tracker) == {
        "lost": ("revoked", 0),
        "kept": ("live", 0),
        "once": ("used", 1),
        "image": ("live", 1),
    }


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
def test_a_node_that_was_off_ends_the_token_and_what_it_has_made(computers: list[Computer]) -> None:
    tracker, one, *_ = computers
    tracker.serve()
    one.node(STREW_JOIN_TOKEN=tracker.token("join"))
    admin = tracker.token("admin", "--name=admin")
    tracker.token("read", "--name=before", f"--token={admin}")
    back_up(tracker)
    tracker.admin("token", "revoke", id_of(admin), "--alone")
    time.sleep(5)
    one.stop()
    restore(tracker)
    time.sleep(1)
    tracker.token("read", "--name=after", f"--token={admin}")
    one.node()
    time.sleep(10)
    assert states(tracker) == {
        "admin": ("revoked", 0),
        "before": ("live", 0),
        "after": ("revoked", 0),
    }


@pytest.mark.slow
@pytest.mark.guard("Revocations survive a restored backup")
@pytest.mark.parametrize("command", ["evict", "revoke"])
def test_a_backup_may_be_restored_as_soon_as_access_is_taken(
    computers: list[Computer], command: str
) -> None:
    tracker, one, gone, *_ = computers
    tracker.serve()
    token = tracker.token("join", "--name=image", "--uses=5")
    for node in (one, gone):
        node.node(STREW_JOIN_TOKEN=token)
    back_up(tracker)
    time.sleep(10.3)
    one.machine.delay_s = 0.05
    words = (
        ("evict", gone.machine.host) if command == "evict" else ("token", "revoke", id_of(token))
    )
    tracker.admin(*words)
    assert tracker.service is not None
    tracker.service.kill()
    restore(tracker)
    time.sleep(1)
    assert states(tracker)["image"][0] == "revoked"


def test_a_name_that_does_not_fit_the_history_is_refused(computers: list[Computer]) -> None:
    for name in ("two words", "a,b", "x" * 33):
        said = computers[0].admin("token", "new", "--role=read", f"--name={name}", code=2)
        assert "at most 32" in said
