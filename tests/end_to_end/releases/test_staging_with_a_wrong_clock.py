"""A node answers each staged push, whatever its clock says."""

import signal
import time

import pytest

from tests.support.virtual_hosts import with_key
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


def test_a_node_whose_clock_is_ahead_answers_pushes_that_overlap(virtual: World) -> None:
    tracker, node = with_key(virtual, "first").start("serve"), with_key(virtual, "one")
    node.machine.epoch_s += 86_400
    node.join("--layout=releases")
    time.sleep(5)
    commands = [("push", tag, f"secret-app:{tag}", "--stage", "--wait") for tag in "123"]
    for tag, command in zip("123", commands, strict=True):
        (tracker.home / tag).write_text(tag)
        tracker.result(*command)
    node.service.send_signal(signal.SIGSTOP)
    pushes = [tracker.spawn(*command) for command in commands]
    time.sleep(2)
    node.service.send_signal(signal.SIGCONT)
    assert [push.wait(120) for push in pushes] == [0, 0, 0]
