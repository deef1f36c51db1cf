"""Reads chunks over HTTP from the machines that have an artifact, for all who cannot get them from
its swarm: downloads with a token for reading or of some files, dry runs, and `strew.open`."""

import asyncio
import math
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import cache, cached_property
from typing import Protocol

from msgspec import Struct, field

from strew import clocks
from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.api.formats.values import SwarmNode
from strew.client.access import Access
from strew.client.chunks.holders import HOLDERS_MAX, closest_holders, round_trips_to
from strew.client.chunks.rate_limits import RateLimits
from strew.client.chunks.request_window import RequestWindow
from strew.client.chunks.requests import ChunkRequests
from strew.client.chunks.unpacker import RECORDS_MAX, Unpacker
from strew.client.connection import Found
from strew.client.fleet.waiting import Retry, retrying
from strew.client.machine.data_folders import is_local
from strew.content.digest import ArtifactId, digest_of
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import (
    DeniedError,
    IntegrityError,
    NotFoundError,
    PeerError,
    StrewError,
    UnavailableError,
)
from strew.limits.backoff import Backoff
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.packing.bases import Base
from strew.protocol.packing import GUESSED_BYTES_MAX, GUESSED_BYTES_PER_S
from strew.protocol.zones import canonical
from strew.tasks import in_thread, together

IN_FLIGHT_BYTES_MAX = 32 << 20
"""The chunks of one reader that are requested, or have come and are not written yet."""

NO_PEER_S = 30.0
"""Time without a machine that sends a chunk until a download fails. A node that was just started or
restarted announces itself sooner."""

FETCHING_S = 300.0
"""Like NO_PEER_S, while a node is still downloading the chunk itself. Lower: in a large transfer,
readers fail before their node gets the chunk; higher: a node that is stuck holds them up for
longer."""

HOLDERS_FOR_S = 30.0
"""The time until the tracker is asked again for machines to read from."""

RETRY_S = 1.0
"""The pause until a machine that lacks the artifact is asked again, and between rounds in which all
fail."""

GONE_AFTER_S = 3.0
"""An artifact counts as removed when all machines have answered for this long that they lack it. A
tracker that has just started does not know all artifacts yet."""

AVOIDED_PER_WAIT = 3
"""An own node that lacks a chunk is avoided this many times as long as it made the reader wait.
Higher: more crosses the network twice."""

TUNNEL_BYTES_PER_S = 12.5e6
"""An address of this machine that has never been quicker leads into a tunnel, such as `ssh -L`.
Higher: a busy processor is taken for a slow link, and packing makes it busier."""

PATCHES_SHARE_MAX = 0.5
"""Origins are preferred for their patches while at most this share of the content travels."""

UNMEASURED_BYTES_MAX = 4 * GUESSED_BYTES_MAX
"""Up to this size, patches from another site are asked for before the link is measured. They make
any link seem slow, so a larger download begins with whole chunks."""

Accept = Callable[[bytes], object]
"""Verifies a chunk and keeps it, in a thread. Raises IntegrityError if it is wrong."""

_Errors = dict[Address, StrewError]

_log = Logger(__name__)


class GoneError(NotFoundError):
    """A version was removed while it was read. It is no OSError, which libraries would take for a
    missing file."""


class _NobodySentError(UnavailableError):
    """All machines were asked for a chunk once, and there is still hope."""


def gone(found: Found) -> GoneError:
    """The error for a version that somebody has begun to read."""
    return GoneError(
        f"{found.shown}: this version is gone",
        hint="push it again, or let --keep and --keep-for keep more versions",
    )


class Supply(Protocol):
    """Gives the chunks of a download, which its `reader` gets from other machines."""

    @property
    def reader(self) -> "ChunkReader": ...

    def order(self) -> Iterable[int]: ...

    async def read(self, index: int, accept: Accept) -> None: ...


class Holders(Struct):
    """What is known of the machines that have an artifact. It may outlive its readers, and their
    event loop. Times are monotonic."""

    addresses: list[Address] = field(default_factory=list)
    """The addresses of the holders, the closest first (strew.client.chunks.holders)."""
    senders: BoundedMap[Address, None] = field(default_factory=lambda: BoundedMap(HOLDERS_MAX))
    """The machines that have sent a chunk. They hold a replaced version without being listed for
    it."""
    origins: set[Address] = field(default_factory=set)
    round_trips_s: dict[Address, float] = field(default_factory=dict)
    zones: dict[Address, str] = field(default_factory=dict)
    is_far: dict[Address, bool] = field(default_factory=dict)
    listed_until_s: float = 0.0
    avoided_until_s: BoundedMap[Address, float] = field(
        default_factory=lambda: BoundedMap(4 * HOLDERS_MAX)
    )


class ChunkReader:
    """Reads the chunks of one artifact, as many at once as fill the path. Each comes from the
    closest machine that sends it, and a machine that fails is avoided for a while."""

    def __init__(
        self,
        access: Access,
        found: Found,
        manifest: Manifest,
        client_at: Callable[[Address], NodeClient],
        limits: RateLimits,
        holders: Holders,
    ) -> None:
        self._access = access
        self._found = found
        self.manifest = manifest
        self._client_at = client_at
        self._holders = holders
        self.limits = limits
        chunk_bytes = manifest.size_bytes / max(1, manifest.chunk_count)
        self.window = RequestWindow(chunk_bytes, IN_FLIGHT_BYTES_MAX)
        self.fetched_bytes = self.origin_bytes = 0
        """The wanted content that has come, and the part of it from an origin."""
        self.link_bytes = 0
        """The bytes that have crossed the network for `fetched_bytes`."""
        self._unpacker = Unpacker(manifest, access.settings.pack)
        self._source: Address | None = None
        """The machine that was asked last."""
        self._requests = defaultdict[Address, ChunkRequests](lambda: ChunkRequests(manifest))
        self._is_local = cache(is_local)
        """`is_local` with a cache: each answer takes system calls, and each chunk asks for all
        holders."""
        self._asking = asyncio.Lock()
        self._base_id: ArtifactId | None = None
        self._seemed_far: dict[Address, bool] = {}
        """Whether each machine seemed far. Unlike `Holders.is_far`, this includes the machines that
        did not answer, which cost a timeout."""

    @property
    def reader(self) -> "ChunkReader":
        """This reader itself, which makes it a Supply of all its chunks."""
        return self

    def order(self) -> Iterable[int]:
        """The indexes of all chunks in ascending order, which suits disks."""
        return range(self.manifest.chunk_count)

    @cached_property
    def _own_nodes(self) -> list[Address]:
        return self._access.own_nodes()

    async def for_each(
        self, indexes: Iterable[int], work: Callable[[int], Awaitable[None]]
    ) -> None:
        """Work on enough chunks at a time to fill the window. An index is taken only when a request
        may begin, so `work` must read in its own task."""
        left = iter(indexes)

        async def work_through() -> None:
            while True:
                async with self.window.slot():
                    if (index := next(left, None)) is None:
                        return
                    await work(index)

        await together(work_through() for _ in range(self.window.most))

    def require_digest(self, index: int, chunk: bytes) -> None:
        """Raises IntegrityError if a chunk is wrong."""
        if digest_of(chunk) != self.manifest.digest(index):
            raise IntegrityError(f"chunk {index} does not match its digest")

    async def read(self, index: int, accept: Accept, wanted_bytes: int | None = None) -> None:
        """Give one chunk to `accept`, which may want only some of its bytes. Other machines are
        only listed if the own nodes cannot give it. Raises IntegrityError, UnavailableError,
        DeniedError or GoneError."""
        errors: _Errors = {}
        failed_s = None

        async def from_any() -> Address:
            nonlocal failed_s
            errors.clear()
            if sender := await self._from_one(self._own_nodes, index, accept, errors):
                return sender
            addresses = [*await self._others(), *self._own_nodes]
            for avoids in (True, False):
                if sender := await self._from_one(addresses, index, accept, errors, avoids=avoids):
                    return sender
            failed_s = failed_s or clocks.monotonic_s()
            await self._give_up_if_hopeless(index, errors, clocks.monotonic_s() - failed_s)
            holders = self._holders
            holders.listed_until_s = min(holders.listed_until_s, clocks.monotonic_s() + RETRY_S)
            raise _NobodySentError(f"no machine sent chunk {index}")

        rule = Retry((_NobodySentError,), math.inf, pauses=Backoff(RETRY_S, RETRY_S))
        sender = await retrying(from_any, rule)
        size_bytes = wanted_bytes or self.manifest.length(index)
        self.fetched_bytes += size_bytes
        self.origin_bytes += size_bytes * self._is_origin(sender)

    async def _others(self) -> list[Address]:
        """The machines to ask after the own nodes."""
        if self._access.sources:
            return []
        own_ports = {address.port for address in self._own_nodes}
        others = [
            address
            for address in (*await self.holders(), *self._holders.senders)
            if not (address.port in own_ports and self._is_local(address))
        ]
        if others and await self._expects_patches(others[0]):
            others.sort(key=lambda address: not self._is_origin(address))  # they keep the base
        return others

    def _is_origin(self, address: Address) -> bool:
        return address in self._holders.origins or address in self._access.settings.at

    async def _expects_patches(self, closest: Address) -> bool:
        """Whether the chunks have to come from another site, and may come as patches."""
        is_saving = self.link_bytes <= PATCHES_SHARE_MAX * max(
            self.fetched_bytes, GUESSED_BYTES_MAX
        )
        if not (self._unpacker.takes_patches and is_saving) or self._is_local(closest):
            return False
        if closest not in self._seemed_far:
            self._seemed_far[closest] = await self._is_far(closest)
        return self._seemed_far[closest]

    async def _from_one(
        self,
        addresses: list[Address],
        index: int,
        accept: Accept,
        errors: _Errors,
        *,
        avoids: bool = True,
    ) -> Address | None:
        """Take a chunk from the first machine that sends it, and return that machine's address. If
        it `avoids`, it asks none that failed lately."""
        holders = self._holders

        def is_left_out(address: Address) -> bool:
            until_s = holders.avoided_until_s.get(address, 0.0) if avoids else 0.0
            return address in errors or clocks.monotonic_s() < until_s

        for address in addresses:
            if is_left_out(address):
                continue
            began_s = clocks.monotonic_s()
            try:
                async with self.window.slot():
                    if is_left_out(address):
                        continue
                    began_s = clocks.monotonic_s()
                    payload = await self._request(address, index)
                await self._take(address, index, payload, accept)
            except (PeerError, NotFoundError) as error:
                _log.info("chunk not received", node=str(address), chunk=index, reason=str(error))
                errors[address] = error
                now_s, for_s = clocks.monotonic_s(), HOLDERS_FOR_S
                is_lacking = isinstance(error, NotFoundError | UnavailableError)
                if is_lacking and address in self._own_nodes:
                    for_s = min(for_s, max(RETRY_S, AVOIDED_PER_WAIT * (now_s - began_s)))
                holders.avoided_until_s[address] = now_s + for_s
            else:
                holders.senders[address] = None
                return address
        return None

    async def _request(self, address: Address, index: int, refusals: int = 0) -> bytes:
        """Ask a machine for a chunk, or its record, as soon as the limits allow that."""
        if address != self._source:
            self._source = address
            self.window.set_round_trip(self._holders.round_trips_s.get(address, 0.0))
        size_bytes = self.manifest.length(index)
        limits = await self.limits.towards(lambda: self._is_far(address))
        for limit in limits:
            await limit.take(size_bytes)
        rate = self._link_rate(address)
        if rate is None and self.manifest.size_bytes <= UNMEASURED_BYTES_MAX:
            rate = GUESSED_BYTES_PER_S if await self._expects_patches(address) else None
        rates = (rate, *(limit.bucket.rate_bytes_per_s for limit in limits))
        terms = self._unpacker.terms(index, min(filter(None, rates), default=None), refusals)
        requested_s = clocks.monotonic_s()
        node = self._client_at(address)
        try:
            payload = await self._requests[address].chunk(node, index, terms)
        except StrewError as error:
            if isinstance(error, NotFoundError | DeniedError) or _is_coming(error):
                for limit in limits:  # after other errors, most of the chunk may have come
                    limit.give_back(size_bytes)
            raise
        self.link_bytes += len(payload)
        saved_bytes = max(0, size_bytes - len(payload))
        for limit in limits:
            limit.give_back(saved_bytes)
        self.window.on_chunk(size_bytes, requested_s, clocks.monotonic_s(), saved_bytes)
        return payload

    def _link_rate(self, address: Address) -> float | None:
        """The measured rate towards a machine; None if it is unknown, or says nothing of a link. A
        node of this machine is only as quick as its own download."""
        rate = self.window.link_rate
        if rate is None or not self._is_local(address):
            return rate
        is_own_node = address in self._own_nodes and not self._access.sources
        return rate if rate <= TUNNEL_BYTES_PER_S and not is_own_node else None

    async def _take(self, address: Address, index: int, payload: bytes, accept: Accept) -> None:
        """Give what has come to `accept`. If it is a record that does not fit, ask for the chunk
        in a simpler form."""

        def unpack(record: bytes) -> None:
            accept(self._unpacker.chunk_of(index, record))

        for refusals in range(1, RECORDS_MAX + 1):
            if len(payload) >= self.manifest.length(index):
                break
            try:
                await in_thread(unpack, payload)
                return
            except IntegrityError:
                self._unpacker.refuse()
            async with self.window.slot():
                payload = await self._request(address, index, refusals)
        await in_thread(accept, payload)

    async def _give_up_if_hopeless(self, index: int, errors: _Errors, waited_s: float) -> None:
        shown = self._found.shown
        for address, error in errors.items():
            if isinstance(error, IntegrityError) and not any(map(_is_coming, errors.values())):
                raise IntegrityError(
                    f"{shown}: chunk {index} from {address} does not match its digest, and no "
                    "other node sent it",
                    hint="run 'strew verify --repair' there",
                )
        last = next(reversed(errors.values()))
        if all(isinstance(error, DeniedError) for error in errors.values()):
            raise last
        if waited_s > GONE_AFTER_S and await self._is_gone(self._found.artifact):
            raise gone(self._found)
        if waited_s >= (FETCHING_S if any(map(_is_coming, errors.values())) else NO_PEER_S):
            raise UnavailableError(
                f"{shown}: no node sent a part of it for {waited_s:.0f} s: {last.message}",
                hint="'strew status' shows which nodes have it; try again later",
            )

    # --- questions to the fleet ------------------------------------------------------------------

    async def prepare(self) -> None:
        """Ask what the first chunk will need. If that fails, the chunk asks again."""
        if not self._own_nodes:
            await self.holders()

    async def offer(self, base: Base) -> None:
        """Take patches against a version on this machine."""
        self._base_id = base.manifest.id
        with suppress(StrewError):
            self._unpacker.offer(base, await in_thread(base.fit_for, self.manifest))

    async def has_missed_patches(self) -> bool:
        """Whether chunks came from another site without patches, because the fleet no longer has
        this machine's base."""
        if self._base_id is None or self._source is None or self._unpacker.has_patched:
            return False
        if self._is_local(self._source) or not await self._is_far(self._source):
            return False
        return not self._unpacker.has_base or await self._is_gone(self._base_id)

    async def holders(self) -> list[Address]:
        """Machines to read from, the closest first. Without an answer of the tracker they are the
        earlier ones."""
        holders, settings = self._holders, self._access.settings

        async def listed(tracker: NodeClient) -> tuple[str, Sequence[SwarmNode]]:
            return tracker.address.host, (await tracker.swarm(self._found.artifact)).nodes

        async with self._asking:
            if clocks.monotonic_s() >= holders.listed_until_s:
                holders.listed_until_s = clocks.monotonic_s() + HOLDERS_FOR_S
                with suppress(StrewError):
                    tracker_host, nodes = await self._access.ask(listed)
                    holders.origins = {Address(n.host, n.port) for n in nodes if n.origin}
                    holders.zones = {Address(n.host, n.port): n.zone for n in nodes}
                    holders.addresses, holders.round_trips_s = await closest_holders(
                        nodes, tracker_host, settings.zone
                    )
        return [*holders.addresses, *settings.at]

    async def _is_far(self, address: Address) -> bool:
        """Whether a machine is in another site. One that cannot be judged counts as far."""
        from strew.protocol.sites import seems_far

        holders = self._holders
        async with self._asking:
            if address not in holders.is_far:
                zone = holders.zones.get(address, "")
                with suppress(StrewError):
                    zone = zone or (await self._client_at(address).node()).zone
                round_trips_s = holders.round_trips_s
                if address not in round_trips_s:
                    round_trips_s = await round_trips_to([address])
                if address not in round_trips_s:
                    return True
                own = canonical(self._access.settings.zone)
                holders.is_far[address] = seems_far(own, canonical(zone), round_trips_s[address])
        return holders.is_far[address]

    async def _is_gone(self, artifact: ArtifactId) -> bool:
        """Whether the tracker says that an artifact has no name, and that no machine has it."""

        async def ask(tracker: NodeClient) -> bool:
            return (await tracker.artifact(artifact)).is_gone

        async def unknown(_outage: StrewError) -> bool:
            return False

        try:
            return await self._access.ask(ask, unknown)
        except StrewError as error:
            return isinstance(error, NotFoundError)


def _is_coming(error: StrewError) -> bool:
    """Whether a node has answered that it lacks a chunk only for now."""
    return isinstance(error, UnavailableError) and not isinstance(error, NoAnswerError)


@asynccontextmanager
async def chunk_reader(
    access: Access, found: Found, manifest: Manifest
) -> AsyncIterator[ChunkReader]:
    """A reader with connections and limits of its own. It asks nothing before its first chunk."""
    async with access.clients() as clients:

        def client_at(address: Address) -> NodeClient:
            return access.client_at(clients, address)

        yield ChunkReader(
            access, found, manifest, client_at, RateLimits(access.settings), Holders()
        )
