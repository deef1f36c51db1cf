"""Provider records: those that a node stores for others, and the keys that it provides itself.

A record is a provider's address under a key. It expires after half an hour, as is usual with BEP 5;
its provider announces it twice in that time. Only the source address of a datagram can be recorded,
and only with a write token that was recently sent to that address. So nobody can direct traffic to
other machines.

A token is the BLAKE3 of the host, keyed with a secret from the given random generator, which must
be cryptographic in production. So tokens need not be stored.
"""

import random
from hmac import compare_digest

from blake3 import blake3

from strew.discovery.dht.contact import Address, Key

EXPIRY_S = 1800.0
"""Lifetime of a record. Lower: providers must announce more often; higher: dead providers are
listed longer."""

KEY_PROVIDERS_MAX = 1000
"""Records of one key; beyond that the oldest is replaced. An answer has at most 50."""

PROVIDERS_MAX = 100_000
"""Records in total, about 20 MB. More are refused until others expire."""

HOST_PROVIDERS_MAX = 64
"""Records of one host under one key, so that one machine cannot replace all others. Tests run as
many nodes on one machine."""

SECRET_S = 300.0
"""Age at which the secret is changed. The previous one stays valid, so a token is valid for 5 to 10
minutes (BEP 5)."""

TOKEN_BYTES = 8

_SECRET_BITS = 256


class Providers:
    """The records that this node stores."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._records: dict[Key, dict[Address, float]] = {}
        """For each key the addresses with their expiry times, next to expire first."""
        self._count = 0
        self._secrets: tuple[bytes, bytes] | None = None
        """The current and the previous secret for write tokens."""
        self._secret_since_s = 0.0

    def __len__(self) -> int:
        """Number of records."""
        return self._count

    @property
    def keys(self) -> int:
        """Number of keys with records."""
        return len(self._records)

    def token(self, host: str, now: float) -> bytes:
        """The write token for a host."""
        current, _ = self._current_secrets(now)
        return _token(current, host)

    def is_valid_token(self, token: bytes, host: str, now: float) -> bool:
        """Whether a token is valid for a host."""
        return any(compare_digest(token, _token(s, host)) for s in self._current_secrets(now))

    def add(self, key: Key, address: Address, now: float) -> bool:
        """Add or renew a record; False if a limit is reached."""
        self.expire(key, now)
        records = self._records.get(key, {})
        if records.pop(address, None) is None:
            if self._count >= PROVIDERS_MAX:
                return False
            if len(records) >= HOST_PROVIDERS_MAX:
                same_host = [other for other in records if other[0] == address[0]]
                if len(same_host) >= HOST_PROVIDERS_MAX:
                    return False
            if len(records) >= KEY_PROVIDERS_MAX:
                del records[next(iter(records))]
                self._count -= 1
            self._count += 1
        records[address] = now + EXPIRY_S
        self._records[key] = records
        return True

    def sample(self, key: Key, count: int, now: float) -> tuple[Address, ...]:
        """Up to `count` random providers of a key."""
        self.expire(key, now)
        addresses = list(self._records.get(key, ()))
        if len(addresses) > count:
            addresses = self._rng.sample(addresses, count)
        return tuple(addresses)

    def expire_all(self, now: float) -> None:
        """Drop all expired records."""
        for key in list(self._records):
            self.expire(key, now)

    def expire(self, key: Key, now: float) -> None:
        """Drop the expired records of a key."""
        records = self._records.get(key)
        if records is None:
            return
        for address in list(records):
            if records[address] > now:
                break
            del records[address]
            self._count -= 1
        if not records:
            del self._records[key]

    def _current_secrets(self, now: float) -> tuple[bytes, bytes]:
        """The current secrets."""
        age_s = now - self._secret_since_s
        if self._secrets is None or age_s >= 2 * SECRET_S:
            self._secrets = (self._random_bytes(), self._random_bytes())
            self._secret_since_s = now
        elif age_s >= SECRET_S:
            self._secrets = (self._random_bytes(), self._secrets[0])
            self._secret_since_s = now
        return self._secrets

    def _random_bytes(self) -> bytes:
        return self._rng.getrandbits(_SECRET_BITS).to_bytes(_SECRET_BITS // 8, "big")


def _token(secret: bytes, host: str) -> bytes:
    return blake3(host.encode(), key=secret).digest(TOKEN_BYTES)


# --- keys that this node provides ----------------------------------------------------------------

REPUBLISH_S = EXPIRY_S / 2
"""Maximum interval between announces of a key; one announce may be lost before the record expires.
A node that joined recently announces more often, because it soon finds nodes nearer to the key."""

REPUBLISH_FIRST_S = 30.0
"""Minimum interval between announces of a key. Also applies if no node stored the record."""

PROVIDED_MAX = 4096
"""Keys that this node provides; more are ignored. Each costs about 12 kB in 15 minutes."""

_JITTER_RATIO = 0.1
"""Intervals are shortened by up to this share, to spread announces."""


class Publishing:
    """Decides when to announce the keys that this node provides."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.ports: dict[Key, int] = {}
        """The port at which this node provides each key."""
        self.kept_by: dict[Key, int] = {}
        """The number of nodes that stored each record at the last announce."""
        self._due_s: dict[Key, float] = {}
        """When to announce each key next. Keys that are being announced are missing."""

    def provide(self, key: Key, port: int, now: float) -> None:
        """Announce a key from now on."""
        if key not in self.ports and len(self.ports) >= PROVIDED_MAX:
            return
        if self.ports.get(key) != port:
            self.ports[key] = port
            self._due_s[key] = now

    def withdraw(self, key: Key) -> None:
        """Stop announcing a key."""
        self.ports.pop(key, None)
        self.kept_by.pop(key, None)
        self._due_s.pop(key, None)

    def take_due(self, now: float) -> list[Key]:
        """The keys to announce now. The caller must report each with `announced`."""
        due = [key for key, due_s in self._due_s.items() if due_s <= now]
        for key in due:
            del self._due_s[key]
        return due

    def announced(self, key: Key, kept_by: int, age_s: float, now: float) -> None:
        """Schedule the next announce of a key that `kept_by` nodes have stored. `age_s`: time since
        this node joined."""
        self.kept_by[key] = kept_by
        wait_s = min(REPUBLISH_S, max(REPUBLISH_FIRST_S, age_s if kept_by else 0.0))
        self._due_s[key] = now + wait_s * self._rng.uniform(1.0 - _JITTER_RATIO, 1.0)
