"""Zones have levels, from the widest to the narrowest: `eu/fra/rack7`. A plain name has one."""

from __future__ import annotations

import ipaddress
from collections.abc import Collection
from functools import lru_cache


def levels_of(zone: str) -> list[str]:
    """The names in a zone; none for a machine without a zone."""
    return [name for name in zone.split("/") if name]


@lru_cache(maxsize=4096)
def canonical(zone: str) -> str:
    """The form in which zones are compared: `eu/fra` for `EU/fra/`."""
    return "/".join(levels_of(zone)).lower()


@lru_cache(maxsize=16384)
def network_of(host: str) -> str:
    """What stands for the zone of a far machine that has none: the first 24 bits of its address, or
    the first 64 with IPv6."""
    try:
        packed = ipaddress.ip_address(host.removeprefix("::ffff:")).packed
    except ValueError:
        return host
    return packed[: 3 if len(packed) == 4 else 8].hex(".")


def parent_of(zone: str) -> str:
    """A zone without its last level: `eu/fra` for `eu/fra/rack7`, and nothing for a plain name."""
    return "/".join(levels_of(zone)[:-1])


def are_apart(one: str, other: str) -> bool:
    """Whether two zones differ above the last level, which makes them different sites."""
    return bool(one and other) and parent_of(canonical(one)) != parent_of(canonical(other))


def shared_levels(one: str, other: str) -> int:
    """The number of levels, from the widest on, that two zones have in common."""
    count = 0
    for name, other_name in zip(levels_of(one), levels_of(other), strict=False):
        if name != other_name:
            break
        count += 1
    return count


def common_zone(zones: Collection[str]) -> str:
    """The narrowest zone that all of these are in: `eu` for `eu/fra` and `eu/ams/rack1`."""
    first = max(zones, default="")
    count = min((shared_levels(first.lower(), zone.lower()) for zone in zones), default=0)
    return "/".join(levels_of(first)[:count])
