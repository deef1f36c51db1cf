"""The token bucket behind every rate limit: announces, requests, datagrams, events and payload."""

import msgspec

_ROUNDING = 1e-9
"""The tolerance for rounding errors, so that a timer that was set to `wait_s` finds its token."""


class TokenBucket(msgspec.Struct, frozen=True, gc=False):
    """A bucket that had `tokens` at `at_s`, and earns `per_s` tokens a second up to `burst`. It is
    a value, so that a decision can use it without changing it. A clock that goes back takes no
    tokens away."""

    per_s: float
    burst: float
    tokens: float
    at_s: float

    @classmethod
    def full(cls, per_s: float, burst: float, now: float) -> "TokenBucket":
        return cls(per_s, burst, burst, now)

    def balance(self, now: float) -> float:
        """Tokens at `now`; negative if more were spent than there were."""
        return min(self.burst, self.tokens + max(0.0, now - self.at_s) * self.per_s)

    def wait_s(self, now: float) -> float:
        """Seconds until there is a whole token; 0 if there is one."""
        missing = 1.0 - self.balance(now)
        return missing / self.per_s if missing > _ROUNDING else 0.0

    def spent(self, now: float, count: float = 1.0) -> "TokenBucket":
        """The bucket after `count` tokens were taken, even if it did not have them."""
        return TokenBucket(self.per_s, self.burst, self.balance(now) - count, now)
