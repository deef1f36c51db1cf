"""The warning about the setting plain-payload, and its remedy."""

PLAIN_PAYLOAD = (
    "files travel in clear between this machine and others that have plain-payload",
    "turn that setting off, unless you trust the network",
)
