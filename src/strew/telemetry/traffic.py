"""The byte counts of a transfer at one machine.

Announces, rows of boards and the reports of swarms and machines inherit or hold `Traffic`, so their
JSON has its fields. A new count needs a field here, and its value in `Swarm.traffic`.
"""

from collections.abc import Iterable
from operator import attrgetter
from typing import Final, Protocol

import msgspec

from strew.protocol.publication import Count
from strew.telemetry.protocol import SwarmTelemetry, link_share


class Traffic(msgspec.Struct, frozen=True):
    """Payload of one artifact at one machine, since its download began."""

    received_bytes: Count = 0
    received_origin_bytes: Count = 0
    """The part of `received_bytes` that came from an origin."""
    duplicate_bytes: Count = 0
    """Bytes received and discarded."""
    sent_bytes: Count = 0
    entered_bytes: Count = 0
    """Bytes received from other sites, duplicates included. The agent counts it, not the swarm."""
    received_saved_bytes: Count = 0
    sent_saved_bytes: Count = 0
    """The parts of `received_bytes` and `sent_bytes` that packing kept off the links."""
    exited_bytes: Count = 0
    """Bytes sent to other sites, after packing. The agent counts it too."""


class Counts(Protocol):
    """Traffic, or a row with the same fields."""

    @property
    def received_bytes(self) -> int: ...
    @property
    def received_saved_bytes(self) -> int: ...
    @property
    def sent_bytes(self) -> int: ...
    @property
    def sent_saved_bytes(self) -> int: ...


NO_TRAFFIC: Final = Traffic()

_NAMES: Final = Traffic.__struct_fields__
_IN_TELEMETRY: Final = tuple(name for name in _NAMES if name in SwarmTelemetry.__struct_fields__)
_values: Final = attrgetter(*_NAMES)


def counts_of(traffic: Traffic) -> dict[str, int]:
    """The counts by name, for the constructor of a subclass."""
    return dict(zip(_NAMES, _values(traffic), strict=True))


def received_share(machines: Iterable[Counts]) -> float:
    """The share of what these machines received that travelled; see `link_share`."""
    received_bytes = saved_bytes = 0
    for machine in machines:
        received_bytes += machine.received_bytes
        saved_bytes += machine.received_saved_bytes
    return link_share(received_bytes, saved_bytes)


def link_rates(machine: Counts, received: float, sent: float) -> tuple[float, float]:
    """A machine's rates of content as rates on its links, by what packing has saved so far."""
    return (
        received * link_share(machine.received_bytes, machine.received_saved_bytes),
        sent * link_share(machine.sent_bytes, machine.sent_saved_bytes),
    )


def wanted_link_bytes(machine: Counts, wanted_bytes: int, usual_share: float) -> float:
    """What this much content takes on a machine's link. Until it has received something, it is
    expected to save as much as others do, which is `usual_share`."""
    if not machine.received_bytes:
        return wanted_bytes * usual_share
    return wanted_bytes * link_share(machine.received_bytes, machine.received_saved_bytes)


def highest(one: Traffic, other: Traffic) -> Traffic:
    """The higher one of each count: counts only grow, and reports may come out of order."""
    return Traffic(*map(max, _values(one), _values(other)))


def with_telemetry(traffic: Traffic, telemetry: SwarmTelemetry) -> Traffic:
    """`traffic` with those counts replaced that telemetry has too."""
    counts = {name: getattr(telemetry, name) for name in _IN_TELEMETRY}
    return msgspec.structs.replace(traffic, received_bytes=telemetry.fetched_bytes, **counts)
