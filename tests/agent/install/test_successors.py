"""With `keep`, the withdrawal of a version may reach a node before the version that replaces it."""

import asyncio
import time

import pytest

from strew.security.trust.policy import Refusal, Trust
from strew.tracker.service import Tracker
from tests.support.processes import until
from tests.support.virtual_hosts import with_key

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


@pytest.fixture
def fleet(virtual, monkeypatch):
    """A tracker, a node that has version 1, and the tags whose publications do not reach it."""
    first = with_key(virtual, "first").start("serve", "--keep=1")
    with_key(virtual, "quick").join()
    delayed, create = set(), Trust.__init__

    def create_delaying(trust, *arguments, **options):
        def refusal(record):
            if record.name == "secret-file" and record.reference.partition(":")[2] in delayed:
                return Refusal("expired", "it is still on its way")
            return Trust.refusal(trust, record)

        create(trust, *arguments, **options)
        trust.refusal = refusal

    with monkeypatch.context() as patch:
        patch.setattr(Trust, "__init__", create_delaying)
        late = with_key(virtual, "late").join()
    assert first.push(1, "--expect=2").code == 0
    return first, late, delayed


def replace_by(first, *tags):
    for tag in tags:
        first.push(tag)
        time.sleep(90)
        assert f"secret-app:{tag - 1}" not in first.run("ls").out


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("tags", [(2,), (2, 3)])
def test_a_file_stays_until_its_successor_arrives(fleet, tags):
    first, late, delayed = fleet
    delayed.update(map(str, tags))
    replace_by(first, *tags)
    assert late.has(1)
    delayed.clear()
    late.stop()
    late.start()
    until(lambda: late.has(tags[-1]), "the newest version")


def test_it_goes_when_its_successor_is_removed(fleet):
    first, late, delayed = fleet
    delayed.add("2")
    replace_by(first, 2)
    first.result("rm", "secret-app:2")
    until(lambda: not late.has(1), "the file to go")


def test_it_goes_if_the_node_does_not_follow_its_successor(virtual):
    first = with_key(virtual, "first").start("serve", "--keep=1")
    flags = (f"--join={first.machine.host}", "--follow=secret-app:1", "--into=in")
    pinned = with_key(virtual, "pinned").start("node", *flags)
    with_key(virtual, "quick").join()
    assert first.push(1, "--expect=2").code == 0
    replace_by(first, 2)
    assert not pinned.has(1)


@pytest.mark.guard("lost data")
def test_a_tag_that_is_pushed_again_while_its_withdrawal_waits_stays(fleet, monkeypatch):
    async def withdraw_late(*arguments):
        waiting.append(arguments)
        await asyncio.sleep(30)
        waiting.clear()
        await withdraw(*arguments)

    (first, late, _), waiting, withdraw = fleet, [], Tracker.withdraw_surplus
    monkeypatch.setattr(Tracker, "withdraw_surplus", withdraw_late)
    assert first.push(2).code == 0
    until(lambda: waiting, "the withdrawal of version 1")
    artifact = first.result("show", "secret-app:2")["artifact"]
    first.result("push", artifact, "secret-app:1")
    assert waiting, "the withdrawal came before the push"
    time.sleep(120)
    assert "secret-app:1" in first.run("ls").out and late.has(2)
