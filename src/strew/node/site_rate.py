"""Divides the rate limit of a site (`site-rate`) among its machines.

A machine that moves chunks over far links floods a *claim* with its demand over near links. Every
machine computes the same max-min fair shares from the claims, and takes its own. The lowest limit
in any claim holds, so the machine with the lowest setting keeps up a claim even while it is idle.
A site without the setting sends nothing.
"""

from __future__ import annotations

import math

from msgspec.structs import replace

from strew.limits.shares import fair_shares
from strew.protocol.pacing import CLAIMS_MAX, UNBOUNDED, Claim

RENEW_S, LIFE_S = 5.0, 16.0
"""How often an unchanged claim is repeated, and how long one holds. Lower: more messages; higher:
the share of a machine that died stays unused for longer."""

CHANGE_RATIO = 1.2
"""A demand is claimed anew when it has changed by this factor."""


class SiteRate:
    """Computes one node's share of its site's rate limit. `limit` is the node's own setting.
    `version` must be higher than any of an earlier run of the node."""

    def __init__(self, me: str, limit: int | None, version: int) -> None:
        self._own = Claim(me, version, 0, limit or 0, 0, 0)
        self._claimed_s = -math.inf
        self._others: dict[str, tuple[Claim, float]] = {}
        """The claims of other machines, and when they end."""
        self._news: set[str] = set()
        self._is_limit_new = False
        """The own setting has changed, and was not claimed yet."""
        self.limit = limit
        """The lowest limit in the site."""

    @property
    def has_news(self) -> bool:
        """Whether claims wait to be passed on."""
        return bool(self._news)

    def set_limit(self, limit: int | None) -> None:
        """Change this machine's setting. The next `update` applies it, and tells the others."""
        self._own = replace(self._own, limit=limit or 0)
        self._is_limit_new = True

    def on_claims(self, claims: list[Claim], now: float) -> None:
        """A near peer passes on claims."""
        for claim in claims:
            known = self._others.get(claim.node)
            if known is None and len(self._others) >= CLAIMS_MAX - 1:
                continue
            if claim.node != self._own.node and (known is None or known[0].version < claim.version):
                self._others[claim.node] = claim, now + min(claim.life_ms / 1000, LIFE_S)
                self._news.add(claim.node)

    def update(self, up: float, down: float, now: float) -> list[Claim]:
        """Set this machine's demands, which may be infinite. To be called regularly while there is
        a limit or news. Returns the claims to send to all near peers."""
        self._others = {node: known for node, known in self._others.items() if known[1] > now}
        claims = [self._own, *(claim for claim, _ in self._others.values())]
        lowest = min(((claim.limit, claim.node) for claim in claims if claim.limit), default=None)
        self.limit = lowest[0] if lowest is not None else None
        news = [_aged(*self._others[node], now) for node in self._news if node in self._others]
        self._news.clear()
        is_limit_new, self._is_limit_new = self._is_limit_new, False
        if lowest is None and not is_limit_new:
            return news
        own, wanted = self._own, (int(min(up, UNBOUNDED)), int(min(down, UNBOUNDED)))
        is_needed = any(wanted) or (lowest is not None and lowest[1] == own.node)
        is_changed = _differs(own.up, wanted[0]) or _differs(own.down, wanted[1])
        if is_limit_new or is_changed or (is_needed and now - self._claimed_s >= RENEW_S):
            self._own = replace(own, version=own.version + 1, up=wanted[0], down=wanted[1])
            self._claimed_s = now
            news.append(_aged(self._own, now + LIFE_S, now))
        return news

    def known(self, now: float) -> list[Claim]:
        """All claims, for a peer that has just become near."""
        claims = (*self._others.values(), (self._own, self._claimed_s + LIFE_S))
        return [_aged(claim, until_s, now) for claim, until_s in claims if until_s > now]

    def shares(self) -> tuple[float, float]:
        """This machine's rates up and down; infinite without a limit. In a direction in which it
        is idle, that is the rate with which it may begin."""
        if self.limit is None:
            return math.inf, math.inf
        own, others = self._own, [claim for claim, _ in self._others.values()]
        up = {claim.node: float(claim.up) for claim in others if claim.up}
        down = {claim.node: float(claim.down) for claim in others if claim.down}
        up[own.node], down[own.node] = own.up or UNBOUNDED, own.down or UNBOUNDED
        return fair_shares(self.limit, up)[own.node], fair_shares(self.limit, down)[own.node]


def _aged(claim: Claim, until_s: float, now: float) -> Claim:
    return replace(claim, life_ms=int(1000 * (until_s - now)))


def _differs(one: int, other: int) -> bool:
    return max(one, other) > CHANGE_RATIO * min(one, other)
