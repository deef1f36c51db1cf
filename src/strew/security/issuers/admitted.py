"""Who can get into the fleet: a view of the enrolled machines, the tokens and the trusted keys."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Never

from strew import clocks
from strew.agent.fleet.known_names import run_checks
from strew.api.formats.values import AccessReport, EnrolledMachine, NodeReport, TrustedKey
from strew.api.handlers.tokens import token_reports
from strew.api.server.loop_turns import LoopTurns
from strew.security.certificates.holders import Holder
from strew.security.members.protection import Protection
from strew.security.members.trusting import Trusting
from strew.security.vault import Vault
from strew.tasks import in_thread
from strew.tracker.view.fleet import FleetView
from strew.tracker.view.followers import Followers

if TYPE_CHECKING:
    from strew.security.certificates.issuing import Issuer

LOOK_EVERY_S = 1.0
"""How often a tracker looks for ephemeral machines among its followers. Higher: one that leaves
right after its start counts as away for longer."""


class Admitted:
    """Answers who can get in. `issuer` returns the present authority of this process."""

    def __init__(
        self,
        issuer: Callable[[], Issuer | None],
        vault: Vault,
        protection: Protection,
        trusting: Trusting,
        fleet: FleetView,
    ) -> None:
        self._issuer = issuer
        self._vault = vault
        self._protection = protection
        self._trusting = trusting
        self._fleet = fleet

    async def __call__(self) -> AccessReport:
        """Report the tokens, keys and machines that can get in. Raises StrewError if the list of
        enrolled machines cannot be read."""
        issuer, trust = self._issuer(), self._trusting.trust
        machines = await self._machines(issuer) if issuer is not None else []
        keys = [
            TrustedKey(anchor.key.text, anchor.pattern, is_own=anchor.key in trust.own)
            for anchor in self._trusting.shared_anchors()
        ]
        return AccessReport(
            key_counts=self._protection.key_counts,
            has_authority=issuer is not None,
            hand_made=self._protection.hand_made is not None,
            tokens=[token for token in token_reports(self._vault) if token.state == "live"],
            keys=keys,
            machines=machines,
        )

    async def _machines(self, issuer: Issuer) -> list[EnrolledMachine]:
        holders = await in_thread(admitted_by, issuer)
        known = {str(node.id): node for node in self._fleet.away(returning=True)}
        pace = LoopTurns()
        for node in self._fleet.nodes():
            known[node.id] = node
            await pace.step()
        machines, now_s = [], clocks.unix_s()
        for holder in holders:
            machines.append(machine_report(holder, self._vault, known.get(holder.node), now_s))
            await pace.step()
        return machines


def admitted_by(issuer: Issuer) -> list[Holder]:
    """The enrolled machines that can get in. It blocks, and raises StrewError."""
    evicted = issuer.authority.evicted()
    return [
        holder
        for holder in issuer.holders.all()
        if not (holder.node in evicted or issuer.evictions.has(holder.node) or holder.has_lapsed)
    ]


def machine_report(
    holder: Holder, vault: Vault, node: NodeReport | None = None, now_s: float = 0.0
) -> EnrolledMachine:
    """An enrolled machine. `node` is what the fleet knows of it at `now_s`, if it is connected or
    away."""
    token = vault.record(holder.token)
    name = node.machine.name if node is not None and node.machine is not None else ""
    seen_s = max(holder.renewed_s, holder.at_ms / 1000)
    if node is not None:
        seen_s = now_s - node.away_s
    return EnrolledMachine(
        id=holder.node,
        name=name or holder.name,
        host=holder.source or (node.host if node is not None else ""),
        zone=holder.zone,
        tracker=holder.is_tracker,
        ephemeral=holder.is_ephemeral,
        connected=node is not None and not node.away_s,
        seen_s=seen_s,
        ends_s=holder.ends_s,
        token=holder.token,
        token_name=holder.token_name or (token.name if token is not None else ""),
        token_maker=vault.maker_of(token) if token is not None else holder.token_maker,
    )


async def keep_ephemeral(issuer: Callable[[], Issuer | None], followers: Followers) -> Never:
    """Tell the followers of a tracker which machines are ephemeral, whenever one came or left."""
    compared: tuple[Issuer, int] | None = None

    async def compare() -> None:
        nonlocal compared
        present = issuer()
        if present is not None and compared != (state := (present, followers.moves)):
            holders = await in_thread(present.holders.all)
            followers.set_ephemeral({holder.node for holder in holders if holder.is_ephemeral})
            compared = state

    await run_checks(compare, asyncio.Event(), LOOK_EVERY_S)
