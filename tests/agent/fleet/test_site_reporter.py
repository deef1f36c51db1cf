"""What a node reports about other sites."""

from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

from strew.agent.fleet.site_reporter import SiteReporter
from strew.agent.links.traffic import EnteredBytes
from strew.discovery.announce.protocol import Holding
from strew.protocol.messages import Distance
from strew.protocol.sites import Sites
from tests.discovery.announce.makers import announce, artifact_id, peer_id

ONE, OTHER = artifact_id("one"), artifact_id("other")


@dataclass(eq=False)
class Link:
    received_bytes: int = 0
    is_far: bool = True
    is_stretched: bool = False
    closed: bool = False
    zone: str = ""


def test_the_bytes_of_a_far_link_count_for_the_artifact_of_its_last_chunk() -> None:
    counts = {ONE: 0, OTHER: 0}
    entered = EnteredBytes(
        lambda artifact, more: counts.update({artifact: counts[artifact] + more})
    )
    link: Any = Link(500)  # from while it was near
    entered.on_chunk(link, ONE, 500)
    link.received_bytes = 630
    entered.update()
    entered.on_chunk(link, OTHER, 600)  # reported late by its thread
    link.received_bytes, link.closed = 700, True
    entered.update()
    link.received_bytes = 800
    entered.update()
    assert (counts, entered.total_bytes) == ({ONE: 130, OTHER: 70}, 200)


def test_a_node_announces_early_only_what_changes_the_map() -> None:
    sites, links = Sites(""), {}
    driver: Any = SimpleNamespace(node=SimpleNamespace(me=peer_id(0), zone="", sites=sites))
    sampler: Any = SimpleNamespace(all_stats={ONE}, crossed_bytes={ONE: (7, 3)}.get)
    reporter = SiteReporter(driver, links, sampler, 5000)

    def link(number: int, rtt_s: float) -> bool:
        links[peer_id(number)] = Link()
        sites.on_link(peer_id(number), "", rtt_s, 0.0)
        sites.on_distance(peer_id(number), Distance(0, False, 0.0), 0.0)
        has_news = reporter.has_news()
        reporter.added_to(announce(0))
        return has_news

    assert not link(5, 0.010), "one site"
    assert link(6, 0.060)
    assert link(7, 0.0002), "5 has become far"
    assert not link(8, 0.0002)
    holding = Holding(artifact=ONE, have_chunks=0, chunk_count=1, state="fetching")
    sent = reporter.added_to(announce(0, holding))
    assert sent.site_links is not None
    assert sent.site_links.rate_bytes_per_s == 5000
    assert (sent.site_links.near, sent.holdings[0].entered_bytes) == ((peer_id(7), peer_id(8)), 7)
    assert sent.holdings[0].exited_bytes == 3
