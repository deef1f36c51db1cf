"""Certificates for the servers, peers and clients that run in the test's own process.

    keyring_of(node)                  a machine with this id
    keyring_of(node, is_issuer=True)  a tracker, or a first node
    keyring_of()                      a command that publishes

All are members of the fleet of KEY. `Fleet.keyring` makes the same for a fleet of processes.
"""

from functools import cache

from strew.security.certificates.authority import LOOPBACK_HOSTS, Authority
from strew.security.certificates.identity import NODE_HOST, TRACKER_HOST, Certified, Enrolment
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.pem import TlsBytes
from strew.security.fleet_key import FleetKey
from tests.support.processes import virtual_world

KEY = FleetKey(b"k" * 32)

PUBLISHER = "c0" * 8
"""The digits in the certificate of a command."""


def keyring_of(
    node: str = "",
    *,
    is_issuer: bool = False,
    reads: tuple[str, ...] = (),
    of: FleetKey | Authority = KEY,
) -> Keyring:
    """A new keyring with a certificate `of` an authority, or of that of a key."""
    is_virtual = virtual_world() is not None  # what it draws must not depend on earlier tests
    return Keyring((_issued.__wrapped__ if is_virtual else _issued)(node, is_issuer, reads, of))


@cache
def _issued(
    node: str, is_issuer: bool, reads: tuple[str, ...], of: FleetKey | Authority
) -> TlsBytes:
    authority = Authority.of_key(of) if isinstance(of, FleetKey) else of
    if not node:
        return authority.in_memory(Certified(PUBLISHER, reads, publishes=True))
    certified = Certified(node, reads, enrolment=Enrolment(1, node))
    hosts = (TRACKER_HOST if is_issuer else NODE_HOST, *LOOPBACK_HOSTS)
    return authority.in_memory(certified, hosts)
