"""Talks to trackers: announces, the stream of publications, certificates, manifests."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.agent.fleet.saved_names import NAMES_FILE
from strew.agent.fleet.site_reporter import SiteReporter
from strew.agent.install.installer import REPORT_WITHIN_S
from strew.agent.links.manifests import LinkManifests
from strew.api.client.arriving import Arriving
from strew.api.client.client import Clients, NodeClient
from strew.api.client.connection import FeedEvent
from strew.api.formats.values import PublicationEvent
from strew.api.server.events import READERS, Opened, ReadersChanged
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.discovery.announce.announcer import AnnounceAnswered, AnnounceFailed, Nudge, SendAnnounce
from strew.discovery.announce.patterns import follows, name_of
from strew.discovery.announce.protocol import (
    IDLE_INTERVAL_S,
    LIVES_THERE,
    Announce,
    Handout,
    Holding,
    MachineFacts,
    decoded,
)
from strew.discovery.announce.redirects import REFERRED_WITHIN_S
from strew.errors import DeniedError, NotFoundError, ProtocolError, StrewError, UnavailableError
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.net.ports.port import Port
from strew.net.sockets.listening import ALL_V4, ALL_V6
from strew.node import Published, PublishedHere, Remembered
from strew.node.dialling import MESH_MEMBERS_MAX
from strew.protocol.addresses import is_loopback
from strew.protocol.envelope import is_name
from strew.protocol.messages import PeerId, swarm_key_of
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import CURRENT, is_active_name, is_pointer
from strew.protocol_number import MismatchError
from strew.security.certificates.refusals import UNKNOWN_CA
from strew.settings.settings import Settings
from strew.store.system.posix import write_whole
from strew.tasks import Tasks, in_thread, next_beat

if TYPE_CHECKING:
    from strew.agent.fleet.known_tokens import KnownTokens

STREAM_RETRY = Backoff(0.5, 15.0)
"""Waits before the stream of a tracker that went away is opened again, doubled each time."""

STREAM_FAILURES_MAX = 5
"""Failures in a row after which other trackers are asked for names. Later pauses are the
longest."""

MOVE_WITHIN_S = 5.0
"""When the stream of a tracker breaks and there are others, a node announces within this time, so
that it finds the next one. Lower: all nodes of a tracker that died come to the others at once;
higher: no tracker knows them for longer."""

LAST_WITHIN_S = 1.0
"""Timeout of the last announce of a node that stops; without it, its lease expires."""

IN_FLIGHT_WITHIN_S = LAST_WITHIN_S / 2
"""How long the last announce waits for one in flight, which would renew the lease if it arrived
later."""

MANIFEST_ROUNDS = 20
MANIFEST_RETRY_S = 0.5
"""How often a manifest that no machine has is requested: the publisher may still be joining."""

MANIFEST_PEERS_MAX = 3
"""Peers asked for a manifest in each round."""

LARGE_FLEET = 32
"""With more known peers than this, they are asked for a manifest before the tracker."""

JOINED_FILE = "joined"
"""An empty file in the data folder of a node that was let into its fleet."""

_NEW_KEY = (
    "if the fleet key was replaced, install the new one, or set join-token to a new token "
    "('strew token new --role join'); then restart"
)

_NEW_AUTHORITY = (
    "after 'strew lock --new-authority' this node gets a new certificate by itself; if this "
    "warning repeats, run 'strew doctor'"
)

DENIAL_LOG_INTERVAL_S = 60.0
"""Minimum time between two warnings that a tracker denies access."""

PREVIOUS_WITHIN_S = 2.0
"""Longest wait before an announce because of the name of the version before. That of the active
version comes next, and one announce is enough for both."""

_log = Logger(__name__)
_event_decoder = msgspec.json.Decoder(PublicationEvent)
_opened_decoder = msgspec.json.Decoder(Opened)
_readers_decoder = msgspec.json.Decoder(ReadersChanged)


class Trackers:
    """All configured trackers.

    That this node was let in is noted in `saves_in`. `facts` describes this machine, and `obstacle`
    says what is wrong with its certificate. An UnavailableError there may pass, because a clock is
    often set shortly after a machine has started.

    `on_published` is called for each publication that a tracker tells of, `on_handout` with each
    of its responses, and `on_date` with the unix time in that. `readers` is told the versions of
    their read tokens.
    """

    def __init__(
        self,
        settings: Settings,
        driver: Driver,
        clients: Clients,
        port: Port,
        swarms: Swarms,
        site: SiteReporter,
        link_manifests: LinkManifests,
        addresses: tuple[tuple[str, int], ...],
        *,
        saves_in: Path | None,
        facts: Callable[[], MachineFacts],
        obstacle: Callable[[], StrewError | None],
        on_published: Callable[[Publication], None],
        on_handout: Callable[[str, Handout], None],
        as_joined: Callable[[tuple[str, int]], Address],
        on_date: Callable[[float], None],
        readers: KnownTokens | None,
    ) -> None:
        self._readers = readers
        self._settings = settings
        self._facts = facts
        self._obstacle = obstacle
        self._driver = driver
        self._connections = clients
        self._port = port
        self._swarms = swarms
        self._site = site
        self._link_manifests = link_manifests
        self._folder = saves_in
        self._on_published = on_published
        self._on_handout = on_handout
        self._as_joined = as_joined
        self._on_date = on_date
        self.addresses = tuple(Address(*address) for address in addresses)
        """The configured trackers, and the one in this process."""
        self._own: Address | None = None
        self.own_holdings: tuple[Holding, ...] = ()
        """The holdings of the last announce to the tracker in this process, which takes them from
        here. To encode and decode a thousand would double the cost of a small push."""
        self._clients: dict[tuple[str, bool], NodeClient] = {}
        self._announcing: dict[str, asyncio.Task[None]] = {}
        """The latest announce to each tracker."""
        self._streams: dict[str, asyncio.Task[None]] = {}
        self._stream_ids: dict[str, str] = {}
        """The ids of the open streams, by tracker."""
        self.streams_opened = 0
        """Counts up when a tracker is reached, also again after its restart."""
        self.on_stream: Callable[[Address], None] = lambda tracker: None
        """Called with the address of a tracker whenever `streams_opened` counts up."""
        self.denials_begun = 0
        """Counts up when an event stream is denied, unless the attempt before was denied too."""
        self._groups: dict[str, str] = {}
        """The group that each tracker named last (strew.api.server.events.Opened), if its stream
        opens."""
        self._denied_by: set[str] = set()
        self._foreign: set[str] = set()
        """Addresses at which something else than a tracker answers, such as a reverse proxy."""
        self._mismatches: dict[str, MismatchError] = {}
        """The addresses at which another protocol has answered last."""
        self.plain_nodes: set[str] = set()
        """Addresses at which a node without a tracker has answered last."""
        self._admitted = False
        self.is_denied = False
        """Whether a tracker has denied an announce, and none has accepted one since."""
        self.answering: str | None = None
        """The tracker that answered the last announce; None before any has."""
        self.refused: asyncio.Future[StrewError] = asyncio.get_running_loop().create_future()
        """Set when all trackers refuse the fleet key, and none ever let this machine in: waiting
        does not mend that."""
        self._denial_logged_s = -DENIAL_LOG_INTERVAL_S
        self._resting_with: MachineFacts | None = None
        """What the last announce said of this machine, if the node rested then."""

    def apply(self, settings: Settings) -> None:
        """Take over new settings."""
        self._settings = settings

    def add(self, address: tuple[str, int]) -> None:
        """Add the tracker that runs in this process, once its port is open. Call this before
        `start`."""
        host = {ALL_V4: "127.0.0.1", ALL_V6: "::1"}.get(address[0], address[0])
        self._own = Address(host, address[1])
        self.addresses = (self._own, *self.addresses)

    @property
    def names(self) -> tuple[str, ...]:
        """The trackers to announce to, as HOST:PORT."""
        return tuple(str(address) for address in self.addresses)

    @property
    def are_none(self) -> bool:
        """Whether the fleet has no tracker: none is configured, or only nodes have answered."""
        return not self.addresses or (bool(self.plain_nodes) and self.answering is None)

    @property
    def mismatch(self) -> MismatchError | None:
        """The other protocol that keeps this node out of its fleet, if one does. Any tracker that
        takes its announces is enough, and without one any other member."""
        if self.answering is not None:
            return self._mismatches.get(self.answering)
        return None if self.fleet_size else next(iter(self._mismatches.values()), None)

    @property
    def is_listening(self) -> bool:
        """Whether the event stream of a tracker is open."""
        return bool(self._stream_ids)

    @property
    def hears_others(self) -> bool:
        """Whether the event stream of a tracker in another process is open."""
        return any(name != str(self._own) for name in self._stream_ids)

    def client(self, name: str) -> NodeClient:
        """The client of one tracker. A resting node announces too rarely to keep a connection."""
        lasting = self._resting_with is None
        client = self._clients.get((name, lasting))
        if client is None:
            address = next(a for a in self.addresses if str(a) == name)
            client = self._connections.at(address, named=address != self._own, lasting=lasting)
            self._clients[name, lasting] = client
        return client

    def running_client(self) -> NodeClient | None:
        """The client of the tracker that takes the announces, while its event stream is open."""
        name = self.answering or ""
        return self.client(name) if name in self._stream_ids else None

    def start(self) -> None:
        """Listen to every tracker."""
        self._choose_streams()
        if self.names:
            self._driver.keep("site reports", self._site.keep)
            self._driver.keep("machine reports", self._keep_facts)

    async def _keep_facts(self) -> None:
        """Make a resting node report changes of its machine, because it rarely announces. Free
        space changes all the time, and can wait. Runs until cancelled."""
        while True:
            await next_beat(IDLE_INTERVAL_S)
            if (told := self._resting_with) is not None:
                facts = self._facts()
                if msgspec.structs.replace(facts, free_bytes=told.free_bytes) != told:
                    self._driver.tell(Nudge())

    def _choose_streams(self) -> None:
        """Of trackers that tell of the same names, listen only to the one that answers. If it dies,
        its nodes do not all come to each of the others."""
        answering = self.answering or ""
        group = self._groups.get(answering, "")
        for name in self.names:
            is_needed = name == answering or not group or self._groups.get(name) != group
            if is_needed and name not in self._streams:
                self._streams[name] = self._driver.keep("events", partial(self._listen, name))
            elif not is_needed and name in self._streams:
                self._streams.pop(name).cancel()

    async def stop(self) -> None:
        """Wait until the trackers know that this node leaves."""
        if self._announcing:
            await asyncio.wait(self._announcing.values(), timeout=LAST_WITHIN_S)

    # --- announces -------------------------------------------------------------------------------

    def announce(self, action: SendAnnounce) -> None:
        earlier = self._announcing.get(action.tracker)
        self._announcing[action.tracker] = self._driver.spawn(self._announce(action, earlier))

    async def _announce(self, action: SendAnnounce, earlier: asyncio.Task[None] | None) -> None:
        if action.announce.leaving and earlier is not None:
            await asyncio.wait({earlier}, timeout=IN_FLIGHT_WITHIN_S)
        announce = msgspec.structs.replace(
            self._site.added_to(action.announce),
            machine=self._facts(),
            stream=self._stream_ids.get(action.tracker, ""),
        )
        self._resting_with = announce.machine if announce.rests else None
        try:
            handout = await self._send(action.tracker, announce)
        except StrewError as error:
            # NotFoundError is normal: an address of --join may be a node without a tracker
            log = _log.debug if isinstance(error, NotFoundError | MismatchError) else _log.info
            self._note_protocol(action.tracker, error)
            log("announce failed", tracker=action.tracker, reason=error.message)
            self._driver.tell(AnnounceFailed(action.tracker, error.message))
            if isinstance(error, DeniedError):
                await self._on_denied(action.tracker, error)
            elif isinstance(error, NotFoundError) and not self._admitted:
                self.is_denied = False  # without a tracker, this is the only answer of a member
            elif isinstance(error, ProtocolError) and action.tracker not in self._foreign:
                self._foreign.add(action.tracker)
                _log.warning("cannot join, trying again", reason=error.message, remedy=error.hint)
        except Exception as error:  # a bug: else the node would wait for the answer for ever
            self._driver.tell(AnnounceFailed(action.tracker, repr(error)))
            raise
        else:
            if not self._admitted:
                self._admitted = True
                self._driver.spawn(self._remember_joined())
            self.answering, self.is_denied = action.tracker, False
            self._choose_streams()
            self._foreign.discard(action.tracker)
            self._mismatches.pop(action.tracker, None)
            self.plain_nodes.discard(action.tracker)
            self._on_handout(action.tracker, handout)
            self._on_date(handout.date_s)
            self._heard_of_readers(action.tracker, handout.readers)
            self._site.interval_s = IDLE_INTERVAL_S if announce.rests else handout.interval_s
            self._driver.tell(AnnounceAnswered(action.tracker, handout))

    def _note_protocol(self, tracker: str, error: StrewError) -> None:
        """Note what the error of an announce says of the protocol at an address."""
        if isinstance(error, MismatchError):
            self._mismatches[tracker] = error
        elif isinstance(error, NotFoundError | DeniedError):
            self._mismatches.pop(tracker, None)

    async def _send(self, tracker: str, announce: Announce) -> Handout:
        if tracker != str(self._own):
            return await self.client(tracker).announce(announce)
        self.own_holdings = announce.holdings
        return await self.client(tracker).announce(msgspec.structs.replace(announce, holdings=()))

    async def _on_denied(self, tracker: str, error: DeniedError) -> None:
        """Handle a denied announce. The node goes on announcing, because an old lease expires and a
        fleet may get its key back. A key that all trackers refuse at the first join is a mistake,
        which ends the process."""
        self.is_denied = True
        self._warn_of_denial(tracker, error)
        if self._admitted or self.refused.done() or isinstance(self._obstacle(), UnavailableError):
            return
        try:
            await self.client(tracker).names()
        except DeniedError:
            self._denied_by.add(tracker)
        except StrewError:
            return
        else:
            return  # the key is right, and only this machine is denied
        joined = await in_thread(self._joined_before)
        if self._denied_by.issuperset(self.names) and not (joined or self.refused.done()):
            self.refused.set_result(error)

    def _warn_of_denial(self, tracker: str, error: StrewError) -> None:
        """Log a denial with its cause and remedy, unless one was logged recently."""
        now = self._driver.now()
        if now - self._denial_logged_s < DENIAL_LOG_INTERVAL_S:
            return
        self._denial_logged_s = now
        error = self._obstacle() or error
        may_be_key = isinstance(error, DeniedError) and not error.message.endswith(LIVES_THERE)
        remedy = _NEW_KEY if may_be_key and self._has_key else error.hint
        if error.message.endswith(UNKNOWN_CA) and self._settings.tls_cert is None:
            remedy = _NEW_AUTHORITY
        _log.warning(
            "access denied, trying again", tracker=tracker, reason=error.message, remedy=remedy
        )

    @property
    def _has_key(self) -> bool:
        return self._settings.fleet_key is not None and self._settings.tls_cert is None

    def _joined_before(self) -> bool:
        """Whether this node was let into a fleet before it was restarted."""
        folder = self._folder
        return folder is not None and any(
            (folder / name).exists() for name in (JOINED_FILE, NAMES_FILE)
        )

    async def _remember_joined(self) -> None:
        if self._folder is not None:
            with contextlib.suppress(OSError):  # without it, a later denial may end the process
                path = self._folder / JOINED_FILE
                await in_thread(write_whole, path, b"", durable=False)

    async def _listen(self, name: str) -> None:
        """Follow the event stream of a tracker; runs until cancelled."""
        failures, rng = 0, random.Random()
        last_id, is_denied = "", False
        while True:
            has_received, was_denied, is_denied = False, is_denied, False
            failures += 1
            try:
                client = self.client(name)
                kinds = ("publication", READERS) if self._readers is not None else ("publication",)
                stream = client.events(kinds=kinds, last_event_id=last_id)
                async with contextlib.aclosing(stream) as events:
                    async for event in events:
                        if event.kind == "open":
                            self._on_stream_open(name, event)
                        elif event.kind == READERS:
                            change = decoded(event.data, _readers_decoder, "event of a tracker")
                            self._heard_of_readers(name, change.version, change.spread_s)
                        self._on_event(name, event)
                        last_id = event.id or last_id
                        has_received = True
            except NotFoundError:
                # a node without a tracker; one may be started in its place
                self.plain_nodes.add(name)
                failures = max(failures, STREAM_FAILURES_MAX + 1)
            except StrewError as error:
                log = _log.debug if isinstance(error, MismatchError) else _log.info
                log("event stream ended", tracker=name, reason=error.message)
                if isinstance(error, DeniedError):  # the only sign of it, if --join names a node
                    self._warn_of_denial(name, error)
                    is_denied = True
                    if not was_denied:
                        self.denials_begun += 1
                if has_received and len(self.names) > 1:
                    self._driver.tell(Nudge(MOVE_WITHIN_S))
                if has_received and not isinstance(error, ProtocolError):
                    failures = 1
            finally:
                self._stream_ids.pop(name, None)
            if failures == STREAM_FAILURES_MAX:
                # The next announce shows whether it is dead, or only takes announces. In the second
                # case it has no group any more, and the streams of the others are opened.
                self._groups.pop(name, None)
                self._driver.tell(Nudge(MOVE_WITHIN_S))  # without a stream it is soon forgotten
            await asyncio.sleep(STREAM_RETRY.pause_s(failures, rng))

    def _on_stream_open(self, name: str, event: FeedEvent) -> None:
        opened = decoded(event.data, _opened_decoder, f"first event of tracker {name}")
        self._stream_ids[name] = opened.stream
        self.streams_opened += 1
        self.on_stream(self.client(name).address)
        self._groups[name] = opened.group
        self.plain_nodes.discard(name)
        self._heard_of_readers(name, opened.readers)
        self._choose_streams()

    def _heard_of_readers(self, name: str, version: str, spread_s: float = 0.0) -> None:
        if self._readers is not None:
            self._readers.heard(self.client(name), version, spread_s)

    def _on_event(self, name: str, event: FeedEvent) -> None:
        """Handle an event of a tracker's stream. The node may have to announce when the stream was
        opened (again), or something was published."""
        if event.kind == "open":
            self._driver.tell(Nudge())
        elif event.kind == "publication":
            news = decoded(event.data, _event_decoder, "event of a tracker")
            published = news.publication
            self._on_published(published)
            is_here = self._swarms.is_announced(published.artifact)
            if is_here or (is_withdrawn(published) and name == str(self._own)):
                self._driver.tell(PublishedHere(published))
                spread_s = news.spread_s
                if is_pointer(published.reference):  # first all machines activate it
                    is_active = is_active_name(published.reference)
                    spread_s = max(spread_s, REPORT_WITHIN_S if is_active else PREVIOUS_WITHIN_S)
                if is_name(published) or name != str(self._own):
                    self._driver.tell(Nudge(spread_s))
            elif follows(self._settings.follow, published.reference):
                self._driver.tell(Published(published, news.spread_s))
            elif follows(self._settings.follow, f"{name_of(published.reference)}:{CURRENT}"):
                # its hook needs the tag of the version, and gossip may take many seconds
                self._driver.tell(Remembered(published, ()))

    # --- certificates ----------------------------------------------------------------------------

    async def certificate(self, request: bytes) -> bytes:
        """Get a new certificate from the first tracker that issues one. Raises the last tracker's
        error if none does."""
        last_error: StrewError = NotFoundError(
            "no known tracker issues certificates",
            hint="issue it by hand: strew key issue NAME --ca DIR",
        )
        for name in self.names:
            try:
                return await self.client(name).certificate(request)
            except StrewError as error:
                last_error = error
        raise last_error

    # --- manifests -------------------------------------------------------------------------------

    async def manifest(self, transfer: Transfer, base: Manifest | None = None) -> bytes:
        """Get the exact bytes of a transfer's manifest from the first machine that has it. Raises
        the last error after MANIFEST_ROUNDS rounds, and DeniedError at once if all machines deny
        the request. It may travel as a patch against `base`."""
        transfer.arriving, asked = Arriving(base), set[PeerId]()
        if not 0 < self.fleet_size <= MESH_MEMBERS_MAX:
            # the fleet may be large, where second requests add to links that are full already
            return await self._ask_holders(transfer, base, asked)
        async with Tasks() as tasks:
            usual = tasks.submit(self._ask_holders(transfer, base, asked))
            other = tasks.submit(
                self._link_manifests.from_other_inviter(transfer.artifact, base, asked)
            )
            await asyncio.wait((usual, other), return_when=asyncio.FIRST_COMPLETED)
            return other.result() if other.done() and other.result() else await usual

    async def _ask_holders(
        self, transfer: Transfer, base: Manifest | None, asked: set[PeerId]
    ) -> bytes:
        last_error: StrewError = UnavailableError(
            f"no known tracker or peer has the manifest of {transfer.artifact}",
            hint="name one with --at or --join",
        )
        from_inviter = partial(self._link_manifests.from_inviter, asked=asked)
        for attempt in range(MANIFEST_ROUNDS):
            holders = self.holders(transfer)
            denials = 0
            for client in holders:
                only_hidden = attempt > 0 or client is not holders[0]
                if raw := await from_inviter(transfer.artifact, base, only_hidden=only_hidden):
                    return raw
                try:
                    return await self._manifest_from(client, transfer)
                except DeniedError as error:
                    last_error = error
                    denials += 1
                except StrewError as error:
                    last_error = error  # try the others
            if holders and denials == len(holders):
                break
            if attempt and not (self.addresses or transfer.demand.sources or transfer.peers):
                break
            await asyncio.sleep(MANIFEST_RETRY_S)
        raise last_error

    async def _manifest_from(self, client: NodeClient, transfer: Transfer) -> bytes:
        """The manifest from `client`, or from the peer that it redirects to if that one answers."""
        artifact, arriving = transfer.artifact, transfer.arriving
        hidden = is_loopback(self._settings.listen.host) and not is_loopback(client.address.host)
        if not transfer.demand.listed:
            return await client.held_manifest(artifact, arriving=arriving)
        if hidden or transfer.demand.only_sources:
            return await client.manifest(artifact, arriving)
        response = await client.seek_manifest(artifact, self._port.port, arriving)
        if isinstance(response, bytes):
            return response
        try:
            other = self._connections.at(response)
            return await other.held_manifest(artifact, REFERRED_WITHIN_S, arriving)
        except StrewError as error:
            _log.debug("peer did not return the manifest", peer=str(response), reason=error.message)
        return await client.manifest(artifact, arriving)

    @property
    def fleet_size(self) -> int:
        """How many nodes gossip knows; 0 without gossip."""
        node = self._driver.node
        return node.gossip.living if node is not None and node.gossip is not None else 0

    def holders(self, transfer: Transfer) -> list[NodeClient]:
        """The sources of the transfer, the trackers and some peers, in the order to ask them."""
        node = self._driver.node
        assert node is not None
        if not transfer.demand.listed:
            return self._named_holders(transfer, node.me)
        trackers = [self.client(str(address)) for address in self.addresses]
        first = (*transfer.demand.sources, *((transfer.holder,) if transfer.holder else ()))
        sources: list[NodeClient] = [self._connections.at(self._as_joined(a)) for a in first]
        if transfer.demand.only_sources:
            return sources
        known = node.book.known.get(swarm_key_of(transfer.artifact), {})
        peers = [(p.host, p.port) for p in known.values() if not p.failures]
        chosen = random.sample(peers, min(MANIFEST_PEERS_MAX, len(peers)))
        clients = [self._connections.at(self._as_joined(address)) for address in chosen]
        if len(peers) > LARGE_FLEET:
            return [*sources, *clients, *trackers]
        return [*sources, *trackers, *clients]

    def _named_holders(self, transfer: Transfer, me: PeerId) -> list[NodeClient]:
        """Some of the peers of a swarm that no tracker knows, complete ones first, and the one that
        was named first: the reader."""
        peers = [peer for peer in transfer.peers if peer.id != me]
        mixed = sorted(random.sample(peers, len(peers)), key=lambda peer: not peer.complete)
        chosen = dict.fromkeys((*mixed[:MANIFEST_PEERS_MAX], *peers[:1]))
        return [self._connections.at(Address(peer.host, peer.port)) for peer in chosen]
