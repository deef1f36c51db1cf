"""Swarms to which peers invite this node, while the agent decides whether it takes part.

Each invitation makes the agent verify a signature or load a manifest. So there is one at a time for
each swarm, one that was declined is not repeated for a while, and each link has a rate limit.
"""

from __future__ import annotations

from typing import NamedTuple

from strew.content.digest import ArtifactId, is_artifact_id
from strew.limits.bounded import BoundedMap
from strew.limits.token_bucket import TokenBucket
from strew.node.peers import OpenLink
from strew.protocol.messages import NOTICE_BYTES_MAX, Invited, Join, swarm_key_of

OPEN_MAX = 256
"""Invitations that wait for an answer, of all peers."""

PER_LINK_MAX = 48
"""Inviting Joins that are kept for one peer: more than it downloads at a time."""

PER_LINK_PER_S = 200.0
"""Invitations of one peer. A mirror of many small files opens a swarm for each."""

ANSWER_S = 15.0
"""An invitation without an answer counts as declined after this time. The agent loads the manifest
and prepares the files before it answers."""

DECLINED_S, DECLINED_MAX = 30.0, 1024
"""A declined invitation is not repeated for this long, and this many are remembered."""


def invites(join: Join) -> bool:
    """Whether a Join is a well-formed invitation."""
    return (
        (bool(join.notice) or not join.listed)
        and len(join.notice) <= NOTICE_BYTES_MAX
        and is_artifact_id(join.artifact)
        and swarm_key_of(ArtifactId(join.artifact)) == join.swarm
    )


def terms_of(join: Join) -> tuple[str, bytes, bool]:
    """What the agent decides on. A peer with other terms gets a decision of its own, so a forged
    notice does not keep the real one out."""
    return join.artifact, join.notice, join.listed


class _Answer(NamedTuple):
    terms: tuple[str, bytes, bool]
    until_s: float


class Invitations:
    """The open and the declined invitations, by swarm key."""

    def __init__(self) -> None:
        self._open: dict[int, _Answer] = {}
        """The invitations that wait for an answer, the oldest first."""
        self._declined: BoundedMap[int, _Answer] = BoundedMap(DECLINED_MAX)

    def __contains__(self, key: int) -> bool:
        return key in self._open

    def add(self, join: Join, link: OpenLink, now: float) -> Invited | None:
        """Open an invitation for a swarm that has none. None if it was declined, or is one too
        many."""
        terms, declined = terms_of(join), self._declined.get(join.swarm)
        if declined is not None and declined.terms == terms and now < declined.until_s:
            return None
        allowance = link.invitations or TokenBucket.full(PER_LINK_PER_S, PER_LINK_PER_S, now)
        if len(self._open) >= OPEN_MAX or allowance.wait_s(now):
            return None
        link.invitations = allowance.spent(now)
        self._open[join.swarm] = _Answer(terms, now + ANSWER_S)
        return Invited(ArtifactId(join.artifact), (link.host, link.port), join.notice, join.listed)

    def accept(self, key: int) -> None:
        """Forget any invitation to a swarm, because this node now takes part in it."""
        self._open.pop(key, None)
        self._declined.pop(key, None)

    def decline(self, key: int, now: float) -> tuple[str, bytes, bool] | None:
        """End an invitation, and return its terms; None if it is not open."""
        invitation = self._open.pop(key, None)
        if invitation is None:
            return None
        self._declined[key] = _Answer(invitation.terms, now + DECLINED_S)
        return invitation.terms

    def unanswered(self, now: float) -> list[int]:
        """The swarms whose invitations have waited too long."""
        return [key for key, invitation in self._open.items() if invitation.until_s <= now]

    def next_due_s(self) -> float | None:
        """When `unanswered` should be called."""
        return next((invitation.until_s for invitation in self._open.values()), None)
