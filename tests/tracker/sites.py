"""The announces of three machines in two sites."""

import msgspec

from strew.discovery.announce.protocol import Announce, Holding
from strew.telemetry.site_map import SiteLinks
from tests.discovery.announce.makers import announce, peer_id

ZONES = {1: "eu/fra/rack1", 2: "eu/fra/rack2", 3: "us"}


def in_site(number: int, *holdings: Holding, far: bool = True) -> Announce:
    near = () if number == 3 else (peer_id(3 - number),)
    links = SiteLinks(near=near, far=((peer_id(1 if number == 3 else 3), 0.09),) if far else ())
    return msgspec.structs.replace(
        announce(number, *holdings), zone=ZONES[number], site_links=links
    )
