"""All streams pass the only machine in the origin's zone. If it is slow, the others go on."""

from __future__ import annotations

from dataclasses import replace

import pytest

from strew_experiments.sim.fleet import SimConfig
from strew_experiments.sim.run import simulate
from strew_experiments.sim.scenarios import SCENARIOS
from strew_experiments.sim.topology import Sites

RATE, ALONE_S, SLOW_RATIO = 6.25e6, 4.0, 0.2


@pytest.mark.parametrize("zones", [(0, 1, 1, 2, 2), (0, 1, 2), (0, 1)], ids=str)
@pytest.mark.parametrize("rtt_s", [0.0004, 0.03])
@pytest.mark.parametrize("down_ratio", [1.0, SLOW_RATIO], ids=["uplink", "both ways"])
def test_other_zones_do_not_wait_for_it(down_ratio: float, rtt_s: float, zones: tuple) -> None:
    def place(config, machines, rng):
        for machine, zone in zip(machines, zones, strict=True):
            machine.rack = zone
        machines[0].up_ratio, machines[0].down_ratio = SLOW_RATIO, down_ratio

    fleets, name = [], "slow-up10" if down_ratio == 1.0 else "slow10"
    scenario = replace(
        SCENARIOS[name], machines=place, events=lambda fleet, rng: fleets.append(fleet)
    )
    sites = Sites(shape=(zones[-1] + 1,), rates_bytes_per_s=(20 * RATE,), rtt_s=rtt_s)
    config = SimConfig(
        nodes=len(zones),
        chunks=380,
        size_bytes=int(ALONE_S * RATE),
        rate_bytes_per_s=RATE,
        sites=sites,
    )
    simulate("swarm", name, config, scenarios={name: scenario})
    share = 0.5 if len(zones) > 3 else 0.6  # so few machines only notice it when it is complete
    assert max(peer.done_s for peer in fleets[0].peers[1:]) < share * ALONE_S / SLOW_RATIO
