"""Peers lie in each way that the protocol allows: all others get the right bytes, fetch only a few
bad chunks, and ban no honest peer. test_delays.py measures what the liars cost."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from strew.content.reference import Address, parse_address
from strew.swarm.misbehaviour import BAD_CHUNKS_MAX
from tests.faults.liars import KINDS, Liars
from tests.faults.races import Races, race, until_known
from tests.support.machines import Fleet
from tests.support.processes import until

pytestmark = pytest.mark.slow

LIARS = 2
RATE = "1500K"


@pytest.fixture(scope="module")
def races(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Races]:
    with Fleet(tmp_path_factory.mktemp("fleet"), "--rate-up", RATE) as fleet:
        yield race(fleet, ("n0", "n1", "n2", "n3"), 4_000_000, RATE)


def race_with_liars(races: Races, kind: str) -> float:
    """Check one transfer with liars of this kind; the seconds that it took."""
    fleet = races.fleet
    manifest = races.stage()
    at = parse_address(fleet.at)
    liars = [KINDS[kind](fleet.key, at, manifest, seed) for seed in range(LIARS)]
    failures = {m.name: m.api.metric("strew_chunk_verify_failures_total") for m in races.machines}
    victims = {m.api.json("node")["id"]: Address("127.0.0.1", m.port) for m in races.machines}
    for liar in liars:
        liar.victims = victims
    with Liars(liars):
        until_known(fleet, liars)
        until(lambda: all(liar.links > len(victims) for liar in liars), "liars to meet all")
        took_s = races.finish(manifest.id, races.publish(manifest.id))
        banned = [races.bans(machine) for machine in races.machines]
    bad = [
        machine.api.metric("strew_chunk_verify_failures_total") - failures[machine.name]
        for machine in races.machines
    ]
    print(
        f"  {took_s:.1f} s, links {[liar.links for liar in liars]}, "
        f"asked {[liar.requests for liar in liars]}, "
        f"bad chunks by victim {[int(count) for count in bad]}, bans {[len(b) for b in banned]}"
    )
    assert not races.banned_among_themselves()
    assert max(bad) <= BAD_CHUNKS_MAX * LIARS
    races.no_tracebacks()
    return took_s


@pytest.mark.parametrize("kind", KINDS)
def test_liars_do_no_harm(races: Races, kind: str) -> None:
    race_with_liars(races, kind)
