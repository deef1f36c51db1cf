"""How machines get the manifest.

They request it over HTTP from the tracker or from a machine that has it. The machine that is asked
answers or redirects, as in the product (strew.discovery.announce.redirects).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from strew.content.digest import ArtifactId
from strew.discovery.announce.redirects import (
    REFERRED_BYTES_MIN,
    REFERRED_WITHIN_S,
    TURN_LOOK_S,
    Caller,
    ManifestRedirects,
    Verdict,
)
from strew.node import Obtain
from strew.node.peers import Address
from strew.protocol.messages import swarm_key_of
from strew_experiments.sim.network import Flow, Host, Network
from strew_experiments.sim.peers import DIAL_GIVEN_UP_S, SimPeer
from strew_experiments.sim.world import World

ASK_S = 0.002
"""CPU time of both ends for an HTTP request."""

RETRY_S = 0.5
"""Without a tracker: delay before another machine is asked, as in the agent."""

LOOK_S = 0.002
"""How often a machine that passes a manifest on is asked whether the end has come."""

ASK_BYTES = 300
"""A request with its token."""

HEAD_BYTES = 200
BYTES_PER_CHUNK = 36


def manifest_bytes_of(chunks: int) -> int:
    """The length of a manifest on the wire."""
    return BYTES_PER_CHUNK * chunks + HEAD_BYTES


class Manifests:
    """The transfers of one artifact's manifest. `on_arrival` is called with each machine that has
    received it; without a `tracker` only machines are asked."""

    def __init__(
        self,
        world: World,
        network: Network,
        artifact: ArtifactId,
        size_bytes: int,
        tracker: Host | None,
        peers: Mapping[Address, SimPeer],
        on_arrival: Callable[[SimPeer], None],
    ) -> None:
        self._world = world
        self._network = network
        self._artifact = artifact
        self._size_bytes = size_bytes
        self._tracker = tracker
        self._peers = peers
        self._on_arrival = on_arrival
        self._asking: set[SimPeer] = set()
        self._located: set[SimPeer] = set()
        self._receiving: set[SimPeer] = set()
        self._referrals: dict[Host, ManifestRedirects] = {}
        self._under_way: dict[Host, int] = {}
        self._waiting: dict[SimPeer, list[SimPeer]] = {}

    def obtain(self, peer: SimPeer, action: Obtain) -> None:
        """A node needs the manifest of a publication."""
        self.fetch(peer, action.holder)

    def fetch(self, peer: SimPeer, address: Address | None) -> None:
        """Request the manifest from the peer at an address, or from the tracker."""
        if peer in self._asking or peer.node.participations:
            return
        self._asking.add(peer)
        holder = self._peers.get(address) if address else None
        if self._tracker is None:
            self._ask_member(peer, holder or self._acquaintance(peer))
        elif holder is not None and self._is_hidden(holder, peer):
            self._world.at(self._world.now + DIAL_GIVEN_UP_S, self._ask, peer, self._tracker)
        else:
            self._ask(peer, holder.host if holder is not None else self._tracker)

    def _is_hidden(self, holder: SimPeer, peer: SimPeer) -> bool:
        """Whether a NAT keeps the peer from connecting to the holder."""
        return not self._network.route(peer.host, holder.host).is_open

    def _ask_member(self, peer: SimPeer, holder: SimPeer | None) -> None:
        """Request it from a member, or from another one later if this one does not have it."""
        wait_s = RETRY_S
        if holder is not None and holder.host.alive and not self._is_hidden(holder, peer):
            if holder.alive and holder.node.participations:
                self._ask(peer, holder.host)
                return
            wait_s += 2.0 * self._network.control_delay_s(peer.host, holder.host, ASK_BYTES)
        elif holder is not None:
            wait_s += DIAL_GIVEN_UP_S
        self._world.at(self._world.now + wait_s, self._ask_another, peer)

    def _ask_another(self, peer: SimPeer) -> None:
        if peer.alive:
            self._ask_member(peer, self._acquaintance(peer))

    def _acquaintance(self, peer: SimPeer) -> SimPeer | None:
        """A random one of the members that the node knows in the swarm."""
        known = peer.node.book.known.get(swarm_key_of(self._artifact), {})
        return self._peers.get(self._world.rng.choice(list(known))) if known else None

    # --- answer or redirect ----------------------------------------------------------------------

    def _ask(self, peer: SimPeer, host: Host) -> None:
        self._after_request(peer.host, host, partial(self._answer, host, peer))

    def _after_request(self, client: Host, server: Host, then: Callable[[], None]) -> None:
        delay_s = self._network.control_delay_s(client, server, ASK_BYTES) + ASK_S
        self._world.at(self._world.now + delay_s, then)

    def _answer(self, host: Host, peer: SimPeer) -> None:
        """A machine that has the manifest receives a request."""
        now = self._world.now
        verdict: Verdict = "answer"
        if self._size_bytes >= REFERRED_BYTES_MIN:
            referrals = self._referrals.setdefault(host, ManifestRedirects())
            under_way = self._under_way.get(host, 0)
            verdict = referrals.ask(self._artifact, peer.address, under_way, now)
        if verdict == "answer":
            self._send(host, peer)
        elif verdict == "later":
            self._world.at(now + TURN_LOOK_S, self._answer, host, peer)
        else:
            redirected_s = now + self._network.control_delay_s(host, peer.host, ASK_BYTES)
            self._world.at(redirected_s, self._follow, peer, verdict, host)

    def _follow(self, peer: SimPeer, redirect: Caller, host: Host) -> None:
        """Follow a redirect; after a timeout ask the first machine again."""
        other = self._peers[redirect]
        if other.host.alive and not self._is_hidden(other, peer):
            self._after_request(peer.host, other.host, partial(self._answer_referred, other, peer))
        given_up_s = self._world.now + REFERRED_WITHIN_S
        self._world.at(given_up_s, self._give_up, peer, other, host)

    def _answer_referred(self, other: SimPeer, peer: SimPeer) -> None:
        if other in self._receiving and other.alive:
            self._send(other.host, peer, other)
        else:
            self._waiting.setdefault(other, []).append(peer)

    def _give_up(self, peer: SimPeer, other: SimPeer, host: Host) -> None:
        waiting = self._waiting.get(other, [])
        if peer in waiting:
            waiting.remove(peer)
        elif other.alive and not self._is_hidden(other, peer):
            return  # it is being sent
        if peer not in self._located:
            self._ask(peer, host)

    def _send(self, host: Host, peer: SimPeer, relay: SimPeer | None = None) -> None:
        """A `relay` may still be receiving it: it passes on what it has. So do those that were
        redirected to this peer."""
        self._under_way[host] = self._under_way.get(host, 0) + 1
        sent = partial(self._sent, host, peer, relay)
        self._network.start(host, peer.host, self._size_bytes, sent)
        self._receiving.add(peer)
        for other in self._waiting.pop(peer, ()):
            self._send(peer.host, other, peer)

    def _sent(self, host: Host, peer: SimPeer, relay: SimPeer | None, _flow: Flow) -> None:
        self._under_way[host] -= 1
        self._end(host, peer, relay)

    def _end(self, host: Host, peer: SimPeer, relay: SimPeer | None) -> None:
        """The last bytes are sent once the relay has them."""
        now = self._world.now
        if relay is None or relay in self._located:
            self._world.at(now + self._network.transit_s(host, peer.host), self._arrive, peer)
        elif relay.alive:
            self._world.at(now + LOOK_S, self._end, host, peer, relay)
        elif self._tracker is not None:
            self._ask(peer, self._tracker)
        else:
            self._ask_another(peer)

    def _arrive(self, peer: SimPeer) -> None:
        """A machine has received it."""
        if peer in self._located or not peer.alive:
            return
        self._located.add(peer)
        self._on_arrival(peer)
