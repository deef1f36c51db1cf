"""The tracker's decisions: (event, view of the state, time) -> (reply, writes).

Each announce replaces all that is known about its node and renews its lease. So a tracker that lost
its state is complete again after one interval.

A publication adds all nodes that follow the name to the swarm before they know about it. So the
first one that announces already gets the others as peers. Once a node has announced a `seen` after
the publication, it is a member only of swarms whose artifacts it has or wants.

A node may return at another address, after a crash or an address change. It is accepted once it is
gone from the old address: its port is closed there, or its announce is overdue. A data folder that
was copied to a second machine looks the same at first. But then both machines announce, and the
second one is rejected with an explanation.

The registry has no state: it reads the view, and the caller applies all writes before the next
call. `now` is unix seconds of a clock that does not jump."""

import random
from collections.abc import Iterable
from functools import cache, partial
from itertools import islice

import msgspec

from strew.content.digest import ArtifactId
from strew.discovery.announce.address import address_of, hosts_for, is_behind_nat
from strew.discovery.announce.naming import (
    PublishAsked,
    RecordGiven,
    Signer,
    WithdrawAsked,
    publish,
    record,
    withdraw,
)
from strew.discovery.announce.patterns import follows, name_of
from strew.discovery.announce.peer_selection import SAMPLE, select_peers, share_of_reply
from strew.discovery.announce.protocol import (
    IDLE_INTERVAL_S,
    INLINE_BYTES_IN_ALL,
    INLINE_MANIFEST_BYTES_MAX,
    INLINE_MANIFEST_BYTES_MIN,
    LEASE_INTERVALS,
    LIVES_THERE,
    NEARBY_MAX,
    OWN_FOLDER,
    PEERS_MAX,
    PUBLICATIONS_MAX,
    Announce,
    Handout,
    Holding,
    Nearby,
    Peer,
    is_fetching,
)
from strew.discovery.announce.rate_limit import ANNOUNCE_EVERY_S, TRACKER_SLACK, full_bucket
from strew.discovery.announce.records import (
    CountListed,
    Decision,
    DropNode,
    NodeRecord,
    NoteRival,
    PutNode,
    Refused,
    RegistryView,
    Rival,
    TrackedHolding,
)
from strew.protocol.addresses import is_loopback
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication, is_withdrawn, rank
from strew.protocol.releases import CURRENT

FETCHING_INTERVAL_S = 10.0
"""Interval for a node that downloads. Lower: more recent progress; higher: less load. The rate
limit of announces permits 5."""

FETCHING_PER_NODE_S = 0.002
"""Above 5000 nodes the interval grows with their number, so that there are at most 500 announces
per second, about 0.8 of a core. A node whose state changes still announces at once."""


IDLE_PER_NODE_S = 0.06
IDLE_INTERVAL_MAX_S = 120.0
"""Above 500 nodes the interval grows with their number, so that the announces per second stay the
same, up to this limit. Lower: idle nodes cause more load; higher: dead nodes are listed longer."""

LISTENING_PER_NODE_S = 0.2
LISTENING_INTERVAL_MAX_S = 600.0
"""Growth and limit for nodes with an open event stream. The stream shows that they are alive, so
this only limits how outdated the free space of their disks can be. A resting node gets the
limit."""

LINKED_WITHIN_S = 4 * IDLE_INTERVAL_S
"""Within this time a new node has a link within its site, or has reported that it reaches nobody
there."""


OVERDUE_RATIO = 1.2
"""Multiple of the interval after which an announce is overdue, and the node may announce from
another address. Nodes shorten their intervals, so only a lost announce is this late."""

NODES_MAX = 20_000
"""Maximum number of nodes that announce here. Each takes about 2 kB with a few holdings, and also
has an event stream (strew.api.server.events)."""

SCAN_MAX = 2000
"""Publications compared with a node's patterns per announce. The next announce continues there."""

WITHDRAWAL_SENT_S = 30 * 86_400.0
"""How long a withdrawal is sent to all nodes that follow the name; later, only to nodes that have
its artifact. Higher: new nodes get more withdrawals before the names that they need; lower: nodes
that were offline may learn of a withdrawal only through gossip."""

INLINE_BYTES_PER_REPLY_MAX = 256 << 10
"""Total size of the manifests in one response. As JSON they take a third more."""

DETAILED_PEERS_MAX = 256
"""Peers in one response that have all their addresses. Only an origin gets more peers."""

assert ANNOUNCE_EVERY_S <= FETCHING_INTERVAL_S < IDLE_INTERVAL_S


class AnnounceReceived(msgspec.Struct, frozen=True):
    """An announce. `source` and `reached` are the remote and the local address of its connection.
    `is_gone`: the port at the node's previous address is closed. `listens`: its event stream is
    open. `least_interval_s`: the tracker is too busy for a shorter interval."""

    announce: Announce
    source: str
    reached: str = ""
    is_gone: bool = False
    listens: bool = False
    least_interval_s: float = 0.0


class LeasesDue(msgspec.Struct, frozen=True):
    """Drop nodes whose lease has ended."""


RegistryEvent = AnnounceReceived | PublishAsked | RecordGiven | WithdrawAsked | LeasesDue


class Registry:
    """Makes the tracker's decisions: a reply and writes for each event."""

    def __init__(self, rng: random.Random, signatory: Signer) -> None:
        """`signatory` signs published names, if it has keys."""
        self._rng = rng
        self._signatory = signatory
        self.own: PeerId | None = None
        """The node in the tracker's own process. It has no rate limit, because all pushes go
        through it."""

    def handle(self, event: RegistryEvent, view: RegistryView, now: float) -> Decision:
        """Decide on an event."""
        match event:
            case AnnounceReceived():
                return self._on_announce(event, view, now)
            case PublishAsked():
                return publish(event, view, now, self._signatory)
            case RecordGiven():
                return record(event, view, now)
            case WithdrawAsked():
                return withdraw(event, view, now, self._signatory)
            case LeasesDue():
                return _leases_ended(view, now)

    def _on_announce(self, event: AnnounceReceived, view: RegistryView, now: float) -> Decision:
        announce = event.announce
        host = address_of(event.source, announce.host, event.reached)
        known = view.node(announce.node)
        if known is not None and known.lease_until_s <= now:
            known = None
        if known is not None and known.peer.host != host and host and not event.is_gone:
            refused = _refuse_second_address(known, host, now, leaves=announce.leaving)
            if refused is not None:
                return refused
        limited = announce.node != self.own
        refusal = _refusal_of(announce, host, known, view, now, limited)
        if refusal is not None:
            return Decision(refusal)
        if announce.leaving:
            handout = Handout(lease_s=0.0, interval_s=IDLE_INTERVAL_S, seen=announce.seen)
            changed = known.swarms if known is not None else frozenset()
            return Decision(handout, (DropNode(announce.node),), changed)

        news, seen, more = _news_for(announce, view, now)
        notified = frozenset(p.artifact for p in news if not is_withdrawn(p))
        nodes = view.node_count()
        interval_s = ANNOUNCE_EVERY_S
        if not more:
            is_busy = bool(news or announce.wants) or is_fetching(announce)
            interval_s = _interval_of(nodes, is_busy=is_busy, listens=event.listens)
            if is_fetching(announce) and _has_found_peers(announce):
                interval_s = max(interval_s, event.least_interval_s)
            if event.listens and not is_busy and _is_at_rest(announce, known, view, now):
                interval_s = LISTENING_INTERVAL_MAX_S
        record = record_after(
            announce,
            host,
            known,
            notified,
            now,
            lease_s=LEASE_INTERVALS * interval_s,
            has_news=bool(news),
        )
        peers, listed = self._peers_for(event, record, notified, view)
        handout = Handout(
            lease_s=LEASE_INTERVALS * interval_s,
            interval_s=interval_s,
            seen=seen,
            peers=peers,
            publications=news,
            manifests=_small_manifests(news, announce, view, nodes),
            nearby=tuple(
                Nearby(_seen_from(record, n.peer, event.reached, view), max(0.0, now - n.heard_s))
                for n in ([] if _fetches_with_site(announce) else view.nearby(record))
            ),
        )
        return Decision(handout, (PutNode(record), *listed), changed_swarms(known, record))

    def _peers_for(
        self,
        event: AnnounceReceived,
        record: NodeRecord,
        notified: frozenset[ArtifactId],
        view: RegistryView,
    ) -> tuple[dict[ArtifactId, tuple[Peer, ...]], list[CountListed]]:
        """Peers for each artifact that the node wants, or is notified of in this response and does
        not fetch already."""
        begun = {held.artifact for held in event.announce.holdings if held.state == "fetching"}
        wanted = list(dict.fromkeys((*event.announce.wants, *sorted(notified - begun))))
        peers: dict[ArtifactId, tuple[Peer, ...]] = {}
        listed: list[CountListed] = []
        given = 0
        for position, artifact in enumerate(wanted):
            tracked = record.holdings.get(artifact)
            origin = tracked is not None and tracked.holding.origin
            limit = share_of_reply(position, len(wanted), given, origin=origin)
            if limit <= 0:
                continue
            sample = PEERS_MAX + 1 if origin else SAMPLE  # the origin itself is drawn too
            chosen = select_peers(
                view.candidates(artifact, record.peer.zone, sample, self._rng),
                asker=record.peer.id,
                zone=record.peer.zone,
                limit=limit,
                rng=self._rng,
            )
            peers[artifact] = tuple(
                _seen_from(record, peer, event.reached, view, is_brief=number >= DETAILED_PEERS_MAX)
                for number, peer in enumerate(chosen, given)
            )
            given += len(chosen)
            # an origin gets the whole fleet, so counting that would not change the order
            if chosen and not origin:
                listed.append(CountListed(artifact, tuple(peer.id for peer in chosen)))
        return peers, listed


def _refuse_second_address(
    known: NodeRecord, host: str, now: float, *, leaves: bool
) -> Decision | None:
    """Reject an announce from another address until the announce from the known one is overdue. If
    the known address has announced since the first attempt, both machines exist, and the rejection
    is final."""
    overdue_s = known.heard_s + interval_of_lease(known) * OVERDUE_RATIO
    if now >= overdue_s:
        return None
    rival = known.rival
    if rival is None or rival.host != host or now > rival.at_s + LEASE_INTERVALS * IDLE_INTERVAL_S:
        rival = Rival(host, now)
    where, remedy = (
        f"node {known.peer.id} is known at another address",
        OWN_FOLDER,
    )
    if leaves or known.heard_s > rival.at_s:
        refused = Refused("denied", f"{where}, {LIVES_THERE}", remedy)
    else:
        wait_s = overdue_s - now
        says = f"{where}; it can move here in {wait_s:.0f} s unless it announces there"
        refused = Refused("limited", says, remedy, retry_after_s=wait_s)
    return Decision(refused, (NoteRival(known.peer.id, rival),))


def interval_of_lease(known: NodeRecord) -> float:
    """The interval that the node was given."""
    return (known.lease_until_s - known.heard_s) / LEASE_INTERVALS


def _refusal_of(
    announce: Announce,
    host: str,
    known: NodeRecord | None,
    view: RegistryView,
    now: float,
    limited: bool,
) -> Refused | None:
    """The error if an announce must be rejected."""
    if not host:
        return Refused("invalid", "the connection has no source address that others could dial")
    for holding in announce.holdings:
        if holding.have_chunks > holding.chunk_count:
            return Refused(
                "invalid",
                f"{holding.artifact}: {holding.have_chunks} chunks held of {holding.chunk_count}",
            )
    if known is None:
        if view.node_count() >= NODES_MAX and not announce.leaving:
            return Refused(
                "limited",
                f"this tracker keeps {NODES_MAX} nodes and has as many",
                "use a second tracker",
                retry_after_s=IDLE_INTERVAL_S,
            )
        return None
    if limited and not announce.leaving and known.allowance.wait_s(now):
        return Refused(
            "limited",
            f"more than one announce in {ANNOUNCE_EVERY_S:.0f} s",
            retry_after_s=known.allowance.wait_s(now),
        )
    return None


def _news_for(
    announce: Announce, view: RegistryView, now: float
) -> tuple[tuple[Publication, ...], int, bool]:
    """New publications that a node follows, its new `seen`, and whether there may be more."""
    last = view.last_version()
    # a higher number comes from another tracker, or from before this tracker lost its state
    since = announce.seen if announce.seen <= last else 0
    if since == last:
        return (), last, False
    held = {holding.artifact for holding in announce.holdings}

    def is_news(publication: Publication) -> bool:
        is_past = publication.published_s < now - WITHDRAWAL_SENT_S
        if is_past and is_withdrawn(publication) and publication.artifact not in held:
            return False
        return follows(announce.follows, publication.reference)

    scanned = view.positioned_since(since, SCAN_MAX)
    news = list(islice((each for each in scanned if is_news(each[1])), PUBLICATIONS_MAX + 1))
    if len(news) <= PUBLICATIONS_MAX and len(scanned) < SCAN_MAX:
        return tuple(publication for _, publication in news), last, False
    page: set[Publication] = set()
    latest = cache(partial(_latest_of, announce, view))
    for position, publication in news:
        more = {publication, *latest(name_of(publication.reference), publication.name)} - page
        if len(page) + len(more) > PUBLICATIONS_MAX:
            break
        page |= more
        since = position
    else:
        since = scanned[-1][0]
    return tuple(sorted(page, key=rank)), since, True


def _latest_of(announce: Announce, view: RegistryView, name: str, file: str) -> list[Publication]:
    """The followed records that decide which version of a file a node installs. Each part of the
    names has them, because the node would otherwise install the last version of that part."""
    versions = (r for r in reversed(view.names_of_file(file)) if name_of(r.reference) == name)
    last = next((r for r in versions if follows(announce.follows, r.reference)), None)
    found = filter(None, (last, view.publication(f"{name}:{CURRENT}")))
    return [record for record in found if follows(announce.follows, record.reference)]


def _fetches_with_site(announce: Announce) -> bool:
    """Whether a node downloads with enough links in its site. It then needs no nearby machines,
    which are half of an answer's bytes."""
    near = announce.site_links.near if announce.site_links is not None else ()
    return len(near) >= NEARBY_MAX and not announce.wants and is_fetching(announce)


def _is_at_rest(
    announce: Announce, known: NodeRecord | None, view: RegistryView, now: float
) -> bool:
    """Whether the tracker counts a node as resting. A node that has no link to the machines of its
    site tries again after each announce."""
    if not announce.rests or known is None or (announce.machine and announce.machine.unreached):
        return False
    if announce.site_links is not None and announce.site_links.near:
        return True
    has_site = announce.zone or is_behind_nat(known.peer.host, known.addresses)
    return not (has_site and now < known.since_s + LINKED_WITHIN_S and view.nearby(known))


def _has_found_peers(announce: Announce) -> bool:
    """Whether a node has chunks of all artifacts for which it wants peers. It then gives way to
    payload too: the lists for a whole fleet can take most of the origin's link."""
    begun = {holding.artifact for holding in announce.holdings if holding.have_chunks}
    return begun.issuperset(announce.wants)


def _interval_of(nodes: int, *, is_busy: bool, listens: bool) -> float:
    """Interval between the announces of a node, by the number of nodes."""
    if is_busy:
        return max(FETCHING_INTERVAL_S, FETCHING_PER_NODE_S * nodes)
    per_node_s = LISTENING_PER_NODE_S if listens else IDLE_PER_NODE_S
    limit_s = LISTENING_INTERVAL_MAX_S if listens else IDLE_INTERVAL_MAX_S
    return min(limit_s, max(IDLE_INTERVAL_S, per_node_s * nodes))


def _small_manifests(
    news: Iterable[Publication], announce: Announce, view: RegistryView, nodes: int
) -> dict[ArtifactId, bytes]:
    """Small manifests of new publications that the node lacks."""
    held = {holding.artifact for holding in announce.holdings}
    found: dict[ArtifactId, bytes] = {}
    left_bytes = INLINE_BYTES_PER_REPLY_MAX
    share_bytes = max(INLINE_MANIFEST_BYTES_MIN, INLINE_BYTES_IN_ALL // max(1, nodes))
    for publication in news:
        artifact = publication.artifact
        facts = view.facts(artifact)
        if facts is None or is_withdrawn(publication) or artifact in held or artifact in found:
            continue
        if facts.manifest_bytes > min(INLINE_MANIFEST_BYTES_MAX, share_bytes, left_bytes):
            continue
        raw = view.manifest(artifact)
        if raw is not None:
            found[artifact] = raw
            left_bytes -= len(raw)
    return found


def _seen_from(
    asker: NodeRecord, peer: Peer, reached: str, view: RegistryView, *, is_brief: bool = False
) -> Peer:
    """The peer, with the addresses at which `asker` may reach it, or only with the first."""
    node = view.node(peer.id)
    if node is None or (is_brief and peer.host != asker.peer.host and not is_loopback(peer.host)):
        return peer
    hosts = hosts_for(asker, node, reached)
    return msgspec.structs.replace(peer, host=hosts[0], others=() if is_brief else hosts[1:])


def _leases_ended(view: RegistryView, now: float) -> Decision:
    gone = view.expired(now)
    changed: set[ArtifactId] = set()
    for peer in gone:
        record = view.node(peer)
        if record is not None:
            changed |= record.swarms
    return Decision(None, tuple(DropNode(peer) for peer in gone), frozenset(changed))


RATE_SPAN_S = 1.0
"""Minimum time between announces for calculating a rate; otherwise the previous rate is kept."""


def record_after(
    announce: Announce,
    host: str,
    known: NodeRecord | None,
    notified: frozenset[ArtifactId],
    now: float,
    *,
    lease_s: float,
    has_news: bool,
) -> NodeRecord:
    """The node's new record after an announce. `has_news`: the response has publications, which
    refill the node's rate limit."""
    before = (known.holdings if known else {}).get
    holdings = {
        holding.artifact: earlier
        if (earlier := before(holding.artifact))
        and (earlier.holding is holding or earlier.holding == holding)
        and not (earlier.received_bytes_per_s or earlier.sent_bytes_per_s)
        else _tracked(holding, known, now)
        for holding in announce.holdings
    }
    allowance = known.allowance if known and not has_news else full_bucket(now, slack=TRACKER_SLACK)
    if not (has_news or allowance.wait_s(now)):
        allowance = allowance.spent(now)
    rival = known.rival if known else None
    if known is not None and known.peer.host != host:
        rival = Rival(known.peer.host, now)
    return NodeRecord(
        peer=Peer(announce.node, host, announce.port, announce.zone),
        follows=announce.follows,
        holdings=holdings,
        wants=announce.wants,
        swarms=frozenset((*holdings, *announce.wants, *notified)),
        seen=announce.seen,
        since_s=known.since_s if known else now,
        heard_s=now,
        lease_until_s=now + lease_s,
        allowance=allowance,
        rival=rival,
        deployment=announce.deployment,
        machine=announce.machine,
        site_links=announce.site_links,
        stream=announce.stream,
    )


def _tracked(holding: Holding, known: NodeRecord | None, now: float) -> TrackedHolding:
    """The holding with its rates and completion time."""
    if known is None:
        return TrackedHolding(holding)
    earlier = known.holdings.get(holding.artifact)
    done_at_s = now if holding.complete else None
    if earlier is None:
        return TrackedHolding(holding, done_at_s=done_at_s)
    if holding.complete and earlier.holding.complete:
        done_at_s = earlier.done_at_s
    span_s = now - known.heard_s
    if span_s < RATE_SPAN_S:
        received, sent = earlier.received_bytes_per_s, earlier.sent_bytes_per_s
    else:
        received = max(0, holding.received_bytes - earlier.holding.received_bytes) / span_s
        sent = max(0, holding.sent_bytes - earlier.holding.sent_bytes) / span_s
    return TrackedHolding(holding, received, sent, done_at_s)


def changed_swarms(known: NodeRecord | None, record: NodeRecord) -> frozenset[ArtifactId]:
    """Swarms in which this announce changed something visible."""
    if known is None:
        return record.swarms
    changed = {
        artifact
        for artifact, tracked in record.holdings.items()
        if (earlier := known.holdings.get(artifact)) is not tracked
        if earlier is None or earlier.holding != tracked.holding
    }
    return frozenset(changed | (known.swarms ^ record.swarms))
