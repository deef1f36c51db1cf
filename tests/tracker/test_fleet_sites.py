"""The sites go from announces to `strew status`."""

from types import SimpleNamespace

import msgspec
import pytest

from strew.cli.commands import status
from strew.client.fleet.addresses import label_of
from strew.client.fleet.board_stream import fetch_board
from strew.client.fleet.status import FleetStatus
from strew.discovery.announce.protocol import Holding
from strew.tracker.boards import observer
from strew.tracker.fleet_sites import APART_S_PER_MACHINE, FleetSites
from tests.discovery.announce.makers import peer_id
from tests.tracker.served import manifest, served
from tests.tracker.sites import ZONES, in_site


@pytest.fixture(autouse=True)
def no_regular_updates(monkeypatch: pytest.MonkeyPatch) -> None:
    """A regular update between two announces would make a map of only some nodes, and the test's
    own update would then come too soon for a new one."""
    monkeypatch.setattr(observer, "TICK_S", 1e9)


async def test_status_lists_the_sites_of_an_idle_fleet() -> None:
    async with served() as on:
        for number in ZONES:
            await on.client.announce(in_site(number))
        await on.tracker.observer.update()
        fleet = FleetStatus(await on.client.nodes(), [], [], [])
    assert [node.site for node in fleet.nodes] == ["eu/fra", "eu/fra", "us"]
    assert fleet.facts()["sites"][1]["round_trips"] == ({"site": "eu/fra", "seconds": 0.09},)
    assert status._overview(fleet)[-3:] == [
        "SITE    MACHINES  ZONES         ROUND TRIP",
        "eu/fra         2  rack1, rack2  90 ms to us",
        "us             1  -             90 ms to eu/fra",
    ]


async def test_a_limit_is_shown_with_the_machine_that_has_the_lowest() -> None:
    async with served() as on:
        for number, rate in ((1, 1e6), (2, 16_000.0), (3, 0.0)):
            said = in_site(number)
            assert said.site_links is not None
            links = msgspec.structs.replace(said.site_links, rate_bytes_per_s=rate)
            await on.client.announce(msgspec.structs.replace(said, site_links=links))
        await on.tracker.observer.update()
        fleet = FleetStatus(await on.client.nodes(), [], [], [])
    setter = label_of(next(node for node in fleet.nodes if node.id == peer_id(2)))
    assert [site["rate_set_by"] for site in fleet.facts()["sites"]] == [(setter,), ()]
    line = f"the site eu/fra has site-rate 15.6 KiB/s = 128 kbit/s, set by {setter}"
    assert status._overview(fleet)[-1] == line


async def test_one_site_is_not_mentioned() -> None:
    async with served() as on:
        for number in ZONES:
            await on.client.announce(in_site(number, far=False))
        await on.tracker.observer.update()
        fleet = FleetStatus(await on.client.nodes(), [], [], [])
    assert fleet.facts()["sites"] == []
    assert "SITE" not in "".join(status._overview(fleet))


async def test_announces_alone_show_what_entered_a_site() -> None:
    """A tracker has no more of the nodes of another one."""
    made = manifest("app.bin")
    async with served() as on:
        await on.client.put_manifest(made.id, made.raw)
        for number in ZONES:
            holding = Holding(
                artifact=made.id,
                have_chunks=1,
                chunk_count=1,
                state="seeding",
                origin=number == 3,
                received_bytes=made.size_bytes * (number != 3),
                entered_bytes=made.size_bytes * (number != 3),
            )
            await on.client.announce(in_site(number, holding))
        await on.tracker.observer.update()
        board = await fetch_board(on.client, made.id)
    assert {site.name: site.copies for site in board.by_site()} == {"eu/fra": 2.0, "us": None}


def test_a_new_map_is_due_only_after_a_change_and_not_too_soon() -> None:
    sites, now = FleetSites(), 100.0
    peer = SimpleNamespace(id="a", host="10.0.0.1", port=1, zone="eu", machine=None, follows=())
    record = SimpleNamespace(peer=peer, machine=None, follows=(), site_links=None)
    for change in (
        lambda: sites.on_announce(record),
        lambda: sites.set_members([(peer, None)]),
        lambda: sites.on_leave("a"),
    ):
        change()
        now += 1
        assert sites.is_due(now)
        list(sites.update(now))
        change()
        assert not sites.is_due(now + 1)
    sites.on_announce(record)
    assert not sites.is_due(now + APART_S_PER_MACHINE) and sites.is_due(now - 1)
