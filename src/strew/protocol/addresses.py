"""Which IP addresses a node may use for a peer."""

import ipaddress
from functools import lru_cache

from strew.protocol.zones import are_apart, canonical

IPAddress = ipaddress.IPv4Address | ipaddress.IPv6Address

CACHED_MAX = 32_768
"""The number of addresses in each cache. Trackers and gossip look at the addresses of all peers
again and again."""


@lru_cache(maxsize=CACHED_MAX)
def parse_ip(host: str) -> IPAddress | None:
    """Parse an IP address; None for any other text. An IPv4-mapped IPv6 address (RFC 4291, 2.5.5.2)
    becomes IPv4."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return None
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped
    return address


def is_loopback(host: str) -> bool:
    address = parse_ip(host)
    return address is not None and address.is_loopback


@lru_cache(maxsize=CACHED_MAX)
def is_public(host: str) -> bool:
    """Whether `host` is an IP address that means the same machine everywhere."""
    address = parse_ip(host)
    return address is not None and address.is_global


def share_network(nat: str, zone: str, other_nat: str, other_zone: str) -> bool:
    """Whether two machines may try each other's private addresses, given the addresses of their
    routers and their zones. A carrier's NAT gives one address to many sites."""
    if zone and canonical(zone) == canonical(other_zone):
        return True
    return nat == other_nat and not are_apart(zone, other_zone)


def is_same_machine(source: str, reached: str) -> bool:
    """Whether a connection from `source` to `reached` never left this machine."""
    address = parse_ip(source)
    return address is not None and (address.is_loopback or address == parse_ip(reached))


@lru_cache(maxsize=CACHED_MAX)
def is_dialable(host: str) -> bool:
    """Whether nodes may connect to `host`: a unicast IP address, loopback included."""
    address = parse_ip(host)
    return address is not None and not (
        address.is_multicast or address.is_unspecified or str(address) == "255.255.255.255"
    )


@lru_cache(maxsize=CACHED_MAX)
def is_routable(host: str) -> bool:
    """Whether a node may claim `host` as its address: it is dialable, and neither loopback nor
    link-local, where clouds have their metadata."""
    address = parse_ip(host)
    if address is None or address.is_loopback or address.is_link_local:
        return False
    return is_dialable(host) and "%" not in host
