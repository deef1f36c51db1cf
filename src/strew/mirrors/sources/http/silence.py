"""Remembers for a while which hosts have not answered, so that not every request waits for them."""

from __future__ import annotations

from yarl import URL

from strew import clocks
from strew.limits.bounded import BoundedMap

AWAY_S = 30.0
"""For this long a silent host counts as away. Lower: more requests wait for it in vain; higher: if
it has only become slow, outdated copies are used for longer."""

HOSTS_MAX = 10_000


class SilentHosts:
    """The hosts that have just been silent, by scheme, name and port."""

    def __init__(self) -> None:
        self._until_s: BoundedMap[URL, float] = BoundedMap(HOSTS_MAX)

    def __contains__(self, url: URL) -> bool:
        return self._until_s.get(url.origin(), 0.0) > clocks.monotonic_s()

    def add(self, url: URL) -> None:
        """Note that the host of a URL has not answered in time."""
        self._until_s[url.origin()] = clocks.monotonic_s() + AWAY_S

    def discard(self, url: URL) -> None:
        """Note that the host of a URL has answered."""
        self._until_s.pop(url.origin(), None)
