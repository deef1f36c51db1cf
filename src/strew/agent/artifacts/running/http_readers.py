"""The programs that read artifacts over HTTP. They hold them as peers that lack chunks do.

Such a program does not say what it lacks, and may ask for one part after another on any connection.
So it is known by its address, and holds the artifact during each response and for IDLE_S after it.

An artifact that is to be deleted is *closed*: only the programs that have begun may read on,
within FINISH_S and COPIES_MAX. So no stream of requests keeps a removed version.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from msgspec import Struct, field

from strew.content.digest import ArtifactId
from strew.errors import NotFoundError

IDLE_S = 120.0
"""The longest pause between two requests of a download: one chunk at about 13 kB/s. Higher: a
removed version stays for longer after its last download."""

FINISH_S = 6 * 3600.0
"""How long a closed artifact is held. Lower: large downloads on slow links are cut; higher: a
program that reads now and then keeps a removed version for longer."""

COPIES_MAX = 16.0
"""How many times its size one address may read of a closed artifact. Lower: the downloads of
machines behind one NAT are cut; higher: a program that reads in a loop keeps it for longer."""

CLIENTS_MAX = 16384
"""Addresses that are remembered for one artifact. Further ones hold it only during a response."""


class _Client(Struct):
    """The programs at one address."""

    responses: int = 0
    until_s: float = -math.inf
    copies: float = 0.0
    """How much of the artifact these programs have asked for since it was closed."""

    def is_reading(self, now: float) -> bool:
        return self.responses > 0 or (now < self.until_s and self.copies < COPIES_MAX)


class _Read(Struct):
    """An artifact that is being read."""

    clients: dict[str, _Client] = field(default_factory=dict)
    closed_s: float = math.inf
    wanted_s: float = -math.inf
    """When its deletion was last wanted."""


class HttpReaders:
    """Says which artifacts are held by programs that read them over HTTP."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._read: dict[ArtifactId, _Read] = {}
        self.on_released: Callable[[], None] = lambda: None
        """Called when the last response has ended that held a closed artifact."""

    def __contains__(self, artifact: ArtifactId) -> bool:
        read, now = self._read.get(artifact), self._now()
        if read is None or now - read.closed_s >= FINISH_S:
            return False
        return any(client.is_reading(now) for client in read.clients.values())

    def __iter__(self) -> Iterator[ArtifactId]:
        return (artifact for artifact in self._read if artifact in self)

    @contextmanager
    def reading(self, artifact: ArtifactId, address: str, share: float) -> Iterator[None]:
        """Hold an artifact for a response with this share of its bytes. If that is less than 1, or
        the response is cut, more requests are expected.

        Raises NotFoundError if the artifact is closed, and this continues no download."""
        read = self._read.setdefault(artifact, _Read())
        client = read.clients.get(address, _Client())
        if read.closed_s < math.inf:
            if share >= 1 or client.copies >= COPIES_MAX or not client.is_reading(self._now()):
                raise NotFoundError(f"{artifact} was removed or replaced here")
            client.copies += share
        read.clients[address] = client
        client.responses += 1
        has_all = False
        try:
            yield
            has_all = share >= 1
        finally:
            client.responses -= 1
            if not has_all:
                client.until_s = self._now() + IDLE_S
            if not client.responses and len(read.clients) > CLIENTS_MAX:
                del read.clients[address]
            if read.closed_s < math.inf and artifact not in self:
                self.on_released()

    def close(self, artifact: ArtifactId) -> None:
        """Close an artifact that is to be deleted. If programs hold it, no others may begin to read
        it."""
        if (read := self._read.get(artifact)) is not None:
            read.wanted_s = self._now()
            read.closed_s = min(read.closed_s, read.wanted_s)

    def reopen(self, artifact: ArtifactId) -> None:
        """Let programs read a closed artifact again, because this machine wants to keep it."""
        if (read := self._read.get(artifact)) is not None:
            read.closed_s = math.inf
            for client in read.clients.values():
                client.copies = 0.0

    def sweep(self, since_s: float) -> None:
        """Forget the programs that have ended, and reopen what was not closed since a time."""
        now = self._now()
        for artifact, read in list(self._read.items()):
            read.clients = {at: one for at, one in read.clients.items() if one.is_reading(now)}
            if not read.clients:
                del self._read[artifact]
            elif read.wanted_s < since_s:
                self.reopen(artifact)
