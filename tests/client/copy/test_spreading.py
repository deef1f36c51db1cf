"""How much the sender of a copy uploads. ssh cannot run on the virtual clock, so the hosts here get
their ticket from `strew share`."""

import json
import random
from collections import Counter

import pytest

from tests.support.processes import until
from tests.virtual.machines import Machine, Site
from tests.virtual.processes import Process
from tests.virtual.world import World

pytestmark = [pytest.mark.virtual, pytest.mark.slow]

SIZE_BYTES = 4_000_000


@pytest.mark.parametrize("groups", [1, 2])
def test_the_sender_uploads_one_copy_for_each_group_that_can_share(
    virtual: World, groups: int
) -> None:
    home, centre = Site("home", 0.01), Site("centre")
    home.up.bytes_per_s = 2e6
    sender = virtual.add_machine("laptop", "10.2.0.1", home)
    hosts = [virtual.add_machine(f"gpu{n}", f"10.1.0.{n + 1}", centre) for n in range(4)]
    virtual.network.cuts = [
        (hosts[a], hosts[b]) for a in range(4) for b in range(4) if (a - b) % groups
    ]
    (sender.folder / "w").write_bytes(content := random.Random(1).randbytes(SIZE_BYTES))
    sent_bytes = Counter[str]()
    virtual.network.on_sent = lambda end, _, count: sent_bytes.update({end.machine.name: count})

    def start(machine: Machine, *words: str) -> Process:
        return virtual.start_strew(machine, words, {"HOME": str(machine.folder)}, machine.folder)

    events = map(json.loads, start(sender, "share", "w", "--json").stdout)
    ticket = next(event["ticket"] for event in events if event["type"] == "shared")
    for host in hosts:
        start(host, "get", ticket, "--stay")
    until(lambda: all((host.folder / "w").exists() for host in hosts), "the copies")
    assert all((host.folder / "w").read_bytes() == content for host in hosts)
    assert groups < sent_bytes["laptop"] / SIZE_BYTES < 1.2 * groups
