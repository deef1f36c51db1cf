"""That an artifact was pushed in the background reaches every machine, and outlasts a restart."""

from __future__ import annotations

import json
import random
from pathlib import Path
from types import SimpleNamespace

import pytest

from strew.agent.artifacts.running import priorities
from strew.agent.artifacts.running.priorities import PRIORITIES_FILE, Priorities
from strew.content.digest import artifact_id_of
from strew.protocol.messages import swarm_key_of
from strew.protocol.pacing import Priority
from tests.support.machines import Fleet, Machine
from tests.support.processes import until

pytestmark = pytest.mark.virtual


def known(machine: Machine) -> list[bool]:
    """Whether each artifact that the machine has heard of is in the background."""
    path = machine.data / PRIORITIES_FILE
    return [entry[1] for entry in json.loads(path.read_text())] if path.exists() else []


@pytest.mark.slow
def test_a_late_site_learns_it_after_a_restart_and_another_push_ends_it(tmp_path: Path) -> None:
    content = random.Random(1).randbytes(300_000)
    (tmp_path / "app.bin").write_bytes(content)
    flags = ("--zone", "eu/rack1")
    with Fleet(tmp_path, *flags) as fleet:
        artifact = fleet.result("push", "app.bin", "app:1", "--background")["artifact"]
        assert fleet.serve.stop() == 0
        fleet.serve = fleet.start("serve", "--listen", fleet.at, *flags)
        late = fleet.node("late", "--zone", "us/rack1", "--site-rate", "10M")
        late.done(artifact, within_s=60.0)
        assert (late.into / "app.bin").read_bytes() == content
        until(lambda: known(late) == [True], "the priority")
        fleet.result("push", "app.bin", "app:1")
        until(lambda: known(late) == [False], "its end")


class Peer:
    """The priorities of one machine, with the links `a` and `b`."""

    def __init__(self, folder: Path | None = None) -> None:
        self.sent, self.saves, self.background = [], [], set()
        self.links = {
            name: SimpleNamespace(send=lambda message, name=name: self.sent.append((name, message)))
            for name in "ab"
        }
        driver = SimpleNamespace(spawn=self.saves.append)
        self.priorities = Priorities(driver, self.links, self.background, folder)

    async def hears(self, name: str, priority: Priority) -> list[tuple[str, Priority]]:
        self.sent.clear()
        self.priorities.on_message(self.links[name], priority)
        while self.saves:
            await self.saves.pop()
        return self.sent


async def test_the_newest_priority_is_passed_on_once_and_outlasts_a_restart(tmp_path: Path) -> None:
    peer, rng, newest = Peer(tmp_path), random.Random(1), {}
    for step in range(60):
        swarm, (sender, other) = rng.randrange(2), rng.sample("ab", 2)
        version = step // 6 + rng.randrange(3)
        heard = Priority(swarm, bool(version % 2), version, ("never", "always")[version % 3 > 0])
        known = newest.get(swarm)
        if known is None or known.version < version:
            expected, newest[swarm] = [(other, heard)], heard
        else:
            expected = [(sender, known)] * (known != heard)
        assert await peer.hears(sender, heard) == expected
        await (restarted := Peer(tmp_path)).priorities.load()
        for each in (peer, restarted):
            assert each.background == {key for key in newest if newest[key].is_background}
            assert each.priorities.pack_mode(swarm) == newest[swarm].pack
    for swarm in (1, 2):
        restarted.priorities.before_join(restarted.links["a"], swarm)
    assert restarted.sent == [("a", newest[1])]


async def test_a_push_outbids_a_clock_that_is_ahead_and_a_usual_push_says_nothing() -> None:
    peer, artifact = Peer(), artifact_id_of(b"app")
    await peer.priorities.set(artifact, is_background=False, pack="auto")
    assert not peer.sent
    await peer.hears("a", ahead := Priority(swarm_key_of(artifact), True, 1 << 60))
    await peer.priorities.set(artifact, is_background=False, pack="auto")
    assert peer.sent[1:] == [(n, Priority(ahead.swarm, False, ahead.version + 1)) for n in "ab"]


async def test_an_artifact_that_is_forgotten_leaves_the_background(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(priorities, "PRIORITIES_MAX", 2)
    peer = Peer()
    for swarm in range(3):
        await peer.hears("a", Priority(swarm, True, 1))
    assert peer.background == {1, 2}
