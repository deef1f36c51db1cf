"""What a fleet that is not locked leaves open, in one line."""

from strew.settings.settings import Settings

PLAIN_PAYLOAD = (
    "files travel in clear between this machine and others that have plain-payload",
    "turn that setting off, unless you trust the network",
)


def what_is_open(settings: Settings) -> tuple[str, str]:
    """The fact and its remedy, for a process with these settings."""
    fact = "each machine can publish or pass as another"
    if not settings.plain_payload:
        fact = f"traffic is encrypted, but {fact}"
    return fact, "'strew lock' stops that"
