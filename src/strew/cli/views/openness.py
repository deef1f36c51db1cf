"""What a fleet that is not locked leaves open, in one line."""

from strew.security.certificates.keyring import FleetState
from strew.settings.settings import Settings

_WHAT_IS_OPEN: dict[FleetState, tuple[str, str]] = {
    "clear": (
        "files travel in clear, and each machine can publish or pass as another",
        "'strew encrypt' stops the first, 'strew lock' both",
    ),
    "encrypted": (
        "traffic is encrypted, but each machine can publish or pass as another",
        "'strew lock' stops that",
    ),
}
"""The fact and its remedy, by state."""

PLAIN_PAYLOAD = (
    "files travel in clear between this machine and others that have plain-payload",
    "turn that setting off, unless you trust the network",
)


def what_is_open(state: FleetState, settings: Settings) -> tuple[str, str]:
    """The fact and its remedy, for a process with these settings."""
    fact, remedy = _WHAT_IS_OPEN[state]
    if settings.plain_payload:
        fact = fact.replace("traffic is encrypted, but ", "")
    return fact, remedy
