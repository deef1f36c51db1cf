"""Sites are found from the few links that each node reports."""

import random
from collections import Counter

import msgspec
import pytest

from strew.telemetry.site_map import (
    ONE_SITE,
    LinkedPeer,
    SiteLinks,
    SiteMap,
    SiteMember,
    links_to_report,
    site_map_of,
)
from strew.telemetry.steps import at_once
from tests.telemetry.boards import peer


def member(
    number: int, near: tuple[int, ...] = (), far: tuple[int, ...] = (), **fields: object
) -> SiteMember:
    links = SiteLinks(near=tuple(map(peer, near)), far=tuple((peer(n), 0.06) for n in far))
    return SiteMember(peer(number), f"10.0.0.{number}", 7301, links=links)._replace(**fields)  # type: ignore[arg-type]


def map_of(*members: SiteMember) -> SiteMap:
    return at_once(site_map_of(members))


def names(*members: SiteMember) -> list[str]:
    found = map_of(*members)
    return [found.site_of(machine.id) for machine in members]


def test_a_fleet_without_a_far_link_between_its_parts_is_one_site() -> None:
    assert map_of(member(1, (2,)), member(2), member(3, (4,)), member(4)) is ONE_SITE
    assert map_of(member(1, (2,), far=(9,)), member(2)) is ONE_SITE, "9 is a command, or has left"
    assert map_of(member(1, (2,), far=(3,)), member(2, (3,)), member(3)) is ONE_SITE


def test_a_site_is_named_after_the_zone_that_its_zones_are_in() -> None:
    assert names(
        member(1, (2,), (4,), zone="eu/fra/rack1"),
        member(2, (1,), zone="eu/fra/rack2"),
        member(3, (1,), follows=False),
        member(4, far=(1,), zone="us"),
        member(5, zone="us", links=None),
        member(6, links=None),
    ) == [*3 * ["eu/fra"], "us", "us", ""]


def test_without_zones_it_is_named_after_the_lowest_machine_that_stays() -> None:
    assert names(
        member(1, (2,), (9,), host_name="a-laptop", follows=False),
        member(2, (3,), host_name="fra-2", zone="rack1"),
        member(3, host_name="fra-1", zone="rack2"),
        member(9, (10,), (1,)),
        member(10),
    ) == [*3 * ["fra-1"], *2 * ["10.0.0.9"]]


def test_sites_behind_one_address_and_with_one_host_name_have_different_names() -> None:
    same = {"host": "192.0.2.1", "host_name": "localhost"}
    first, also, second = names(
        member(1, (2,), (3,), **same), member(2, **same), member(3, far=(1,), **same)
    )
    assert first == also != second


def test_a_site_has_its_lowest_configured_rate_and_its_round_trips() -> None:
    limited = SiteLinks(near=(peer(1),), rate_bytes_per_s=5.0)
    first = member(1, far=(4, 7), zone="a")
    found = map_of(
        first,
        member(2, links=limited),
        member(3, links=msgspec.structs.replace(limited, rate_bytes_per_s=9.0)),
        member(4, far=(1,), zone="b"),
    )
    assert found.rates == {"a": 5.0}
    assert found.round_trips_s(first.id, first.links) == {"b": 0.06}


@pytest.mark.slow
@pytest.mark.parametrize(("sites", "machines"), [(1000, 10), (4, 2500)])
def test_the_reports_of_a_large_fleet_with_few_links_show_its_sites(
    sites: int, machines: int
) -> None:
    chance = random.Random(1)
    ids = [[peer(chance.getrandbits(128)) for _ in range(machines)] for _ in range(sites)]
    members = []
    for site, own in enumerate(ids):
        for number, me in enumerate(own):
            near = [LinkedPeer(other, "", 0.0002) for other in chance.sample(own, 6) if other != me]
            far = [LinkedPeer(chance.choice(ids[site - 1]), "", 0.05)]
            links = links_to_report(me, "", near, far)
            members.append(SiteMember(me, f"host-{site}-{number}", 7301, links=links))
    assert list(Counter(map_of(*members).sites.values()).values()) == sites * [machines]


def test_a_report_has_peers_of_other_racks_and_of_each_distance() -> None:
    near = [LinkedPeer(peer(n), "rack1" if n < 9 else "rack2", 0.0002) for n in range(1, 10)]
    far = [LinkedPeer(peer(n), "", 0.02 if n < 49 else 0.15) for n in range(20, 50)]
    links = links_to_report(peer(0), "rack1", near, far)
    assert links.near[0] == peer(9)
    assert {rtt_s for _, rtt_s in links.far} == {0.02, 0.15}
