"""`rate-up`, `rate-down` and `site-rate` hold on every path (docs/reference/networks.md). They are
measured at the sockets."""

from collections.abc import Hashable

from strew.net.encryption.scratch import PIECE_BYTES
from strew.settings.quantity import parse_size
from tests.fleets.fleet import JudgedFleet
from tests.support.virtual_fleet import SOURCE_HOST
from tests.virtual.network import Endpoint

MARGIN = 1.15
BURST_BYTES = 300_000
"""What may pass beyond a limit: messages, which it does not count, and what a buffer holds. With
TLS, each connection also reads PIECE_BYTES ahead."""


class Limits:
    def __init__(self, fleet: JudgedFleet) -> None:
        self._fleet = fleet
        self._excess: dict[Hashable, tuple[float, float]] = {}
        """For each limit, the bytes beyond it, and the time of that figure."""
        fleet.on_sent.append(self._sent)
        fleet.on_read.append(self._read)

    def _limit_of(self, end: Endpoint, name: str) -> float | None:
        host = self._fleet.hosts.get(end.machine.name)
        if host is None or end.peer.machine.host == SOURCE_HOST:
            return None
        if end.process is host.service:
            text = self._fleet.shape.settings.get(host.name, {}).get(name)
            return parse_size(text) if text and text == host.settings[name] else None
        command = getattr(end.process, "command", None)
        if command is None or name != "rate-down":
            return None
        return command.arguments.get("rate")

    def _sent(self, end: Endpoint, peer: Endpoint, count_bytes: int) -> None:
        self._count(end, "rate-up", end.process.pid, count_bytes)
        if end.machine.site is not peer.machine.site and self._fleet.shape.has_zones:
            self._count(end, "site-rate", end.machine.site.name, count_bytes)

    def _read(self, end: Endpoint, count_bytes: int) -> None:
        if end.peer is not None and end.peer.machine is not end.machine:
            self._count(end, "rate-down", end.process.pid, count_bytes)

    def _count(self, end: Endpoint, name: str, whose: Hashable, count_bytes: int) -> None:
        if count_bytes < 1000 or (limit := self._limit_of(end, name)) is None:
            return
        now = self._fleet.now
        excess_bytes, then_s = self._excess.get((name, whose), (0.0, now))
        excess_bytes = max(0.0, excess_bytes - MARGIN * limit * (now - then_s)) + count_bytes
        self._excess[name, whose] = excess_bytes, now
        shape = self._fleet.shape
        reads_ahead = shape.is_strict and name == "rate-down"
        ahead_bytes = PIECE_BYTES * shape.nodes * reads_ahead
        if not self._fleet.records.is_calm(now, now):
            return
        self._fleet.judged(f"{name} holds")
        if excess_bytes > BURST_BYTES + ahead_bytes:
            self._excess[name, whose] = 0.0, now
            about = (
                f"'{end.process.name}' on {end.machine.name}, to or from '{end.peer.process.name}'"
            )
            self._fleet.violated("limit", f"{about} exceeds its {name} of {limit} B/s")
