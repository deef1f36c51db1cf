"""Holds: the reasons for which an artifact is on this machine. Nothing that is held is deleted.

A hold that needs a download is a *wish* until the artifact is complete at its place. All wishes for
one artifact share one download. Each adds its sources, and each ends on its own.
"""

from __future__ import annotations

from collections.abc import Hashable
from enum import Enum
from typing import Final, NamedTuple

from msgspec import Struct

from strew.security.trust.notice import Notice

HostPort = tuple[str, int]


class HoldKind(Enum):
    """Who holds an artifact."""

    NAME = "a published name"
    PATH = "a command that downloads it to a path"
    UPLOAD = "a publisher that uploads it"
    REPAIR = "its origin, which has lost some of it"
    SPARE = "this process, which completes a copy that nobody waits for"
    REQUEST = "a request to download it into the store"
    READING = "this process, which reads it from a source outside the fleet"
    CACHE = "a mirror, which downloads it from peers"
    NOTICE = "the notice of a name that is about to be published"
    PUSH = "a complete push that waits for its name"
    CONVERSION = "the final artifact that takes over its provisional files"
    PROGRAM = "a program that reads it"
    PEER = "a connected peer that lacks some of it"


class WishRules(NamedTuple):
    """What a kind of wish needs from its download."""

    pauses: bool
    """Whether the wish waits while the disk is full or failing. Other wishes fail then."""
    stays: bool
    """The hold remains after the download, until its holder releases it."""


WISHES: Final = {
    HoldKind.NAME: WishRules(pauses=True, stays=False),
    HoldKind.PATH: WishRules(pauses=True, stays=False),
    HoldKind.UPLOAD: WishRules(pauses=True, stays=False),
    HoldKind.REPAIR: WishRules(pauses=True, stays=False),
    HoldKind.SPARE: WishRules(pauses=True, stays=False),
    HoldKind.REQUEST: WishRules(pauses=True, stays=False),
    HoldKind.READING: WishRules(pauses=False, stays=True),
    HoldKind.CACHE: WishRules(pauses=False, stays=True),
    HoldKind.NOTICE: WishRules(pauses=False, stays=False),
}
"""The kinds of hold that start a download. The others only protect what is here."""

WEAK_KINDS: Final = frozenset({HoldKind.REPAIR, HoldKind.SPARE})
"""These wishes are no reason to keep an artifact, so a deletion revokes them first. Nobody releases
them, and they never end if no machine has a chunk."""

FILLING_KINDS: Final = frozenset({HoldKind.UPLOAD, HoldKind.READING})
"""With one of these wishes this process is the origin of what it is still receiving."""


class Inside(Enum):
    """The places within the data folder."""

    STORE = "store"
    CACHE = "cache"


TARGET_RANK: Final = 3
"""The `Hold.rank` of a wish that may replace files outside the data folder."""


class Hold(Struct, frozen=True, eq=False):
    """One holder's claim to one artifact. The fields after `kind` matter to wishes only."""

    kind: HoldKind
    place: Hashable = Inside.STORE
    """Where the artifact is to be. The machine only compares places that are not `Inside`."""
    sources: tuple[HostPort, ...] = ()
    only_sources: bool = False
    """The wish has no use for other peers than its `sources`."""
    notice: Notice | None = None
    has_manifest: bool = False
    converts: bool = False
    """Whether the wish brings the files of a provisional artifact, which the download is to take
    over."""

    @property
    def rank(self) -> int:
        """The rank of this wish. A download goes to the place of the wish with the highest rank. A
        notice has the lowest, because a download to its place cannot finish."""
        if self.kind is HoldKind.NOTICE:
            return 0
        if isinstance(self.place, Inside):
            return 1 if self.place is Inside.CACHE else 2
        return TARGET_RANK

    def is_content_with(self, place: Hashable) -> bool:
        """Whether a complete copy at a place is all that this wish needs."""
        if self.kind is HoldKind.NOTICE or self.place is Inside.CACHE:
            return True
        return place is not Inside.CACHE if self.place is Inside.STORE else place == self.place


class Demand(NamedTuple):
    """What the wishes for an artifact ask of its download, taken together."""

    lead: Hold
    """The wish to whose place the download goes."""
    kinds: frozenset[HoldKind]
    sources: tuple[HostPort, ...]
    only_sources: bool
    listed: bool
    """False if only the cache wants the artifact: then no tracker or gossip hears of its swarm."""

    @property
    def is_early(self) -> bool:
        """True while there is only the notice of a name, so that the download may not finish."""
        return self.lead.kind is HoldKind.NOTICE

    @property
    def is_filling(self) -> bool:
        """Whether this process is the origin of what it is still receiving."""
        return not self.kinds.isdisjoint(FILLING_KINDS)
