"""For how long a tracker shows the links, bans and events that nodes have reported."""

import random
from types import SimpleNamespace

from strew.telemetry.view import EVENTS_SHOWN_MAX
from strew.tracker.boards.reporting_nodes import FRESH_S, ReportingNodes, machine_view


def report(node, banned=(), links=(), events=()):
    return SimpleNamespace(
        node=node,
        links=tuple(SimpleNamespace(peer=p, sent_bytes=n, received_bytes=0) for p, n in links),
        bans=[SimpleNamespace(peer=peer, reason="corrupt", for_s=60.0) for peer in banned],
        events=[SimpleNamespace(ago_s=2.0, text=text) for text in events],
    )


def test_only_the_last_report_of_each_node_counts_and_only_while_it_is_fresh():
    rng, nodes, last, now = random.Random(1), ReportingNodes(), {}, 1000.0
    for _ in range(200):
        now += rng.random() * FRESH_S / 2
        node, has_links = rng.choice("abcde"), rng.random() < 0.7
        last[node] = now, report(node, rng.sample("xyz", 2), [("x", 1), ("y", 9)] * has_links)
        nodes.add(last[node][1], now)
        fresh = {node: sent for node, (at_s, sent) in last.items() if now - at_s <= FRESH_S}
        if rng.random() < 0.3:
            nodes.drop_old(now)
            assert {node for node in last if nodes.get(node).bans} == set(fresh)
        assert nodes.count_recent(now, FRESH_S) == len(fresh)
        assert nodes.links(now) == {node: sent.links for node, sent in fresh.items() if sent.links}
        banned = [ban.peer for sent in fresh.values() for ban in sent.bans]
        assert nodes.bans(now) == {peer: (banned.count(peer), "corrupt") for peer in banned}
        for node in last:
            shown = machine_view(node, None, (), nodes.get(node), now).neighbours
            assert [link.id for link in shown] == ["y", "x"] * (node in nodes.links(now))


def test_the_latest_events_are_kept_and_dated_by_the_trackers_clock():
    nodes, texts = ReportingNodes(), [str(number) for number in range(2 * EVENTS_SHOWN_MAX)]
    assert machine_view("a", None, (), nodes.get("a"), 0.0) is None
    for text in texts:
        nodes.add(report("a", events=[text]), 1000.0)
    assert len(nodes.get("a").events) == EVENTS_SHOWN_MAX
    events = machine_view("a", None, (), nodes.get("a"), 1000.0).events
    assert [event.text for event in events] == texts[::-1][:EVENTS_SHOWN_MAX]
    assert events[0].at_unix_s == 998.0
