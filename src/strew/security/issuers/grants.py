"""Gives away the uses of join tokens in a fleet with several trackers and no database.

One tracker grants all uses of join tokens, so that two cannot both give away the last one. It is
the one that has enrolled first, among those that answer.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass

from strew import clocks
from strew.api.client.enrolling import without_certificate
from strew.content.reference import Address
from strew.errors import (
    DeniedError,
    StrewError,
)
from strew.logs import Logger
from strew.security.access.joining import COPY_HELD_S, Cursor
from strew.security.certificates import copying
from strew.security.certificates.issuing import Issuer
from strew.security.certificates.uses import TokenUse
from strew.security.issuers.custody import Custody
from strew.security.vault import Vault
from strew.tasks import Tasks, in_thread

SETTLE_WITHIN_S = 2.0
"""How long a change waits for the fellows to have it. Higher: a command takes that long just after
a fellow has died."""

SILENT_S = 2 * COPY_HELD_S
"""A fellow that has not been heard for this long is not waited for."""

GRANT_WITHIN_S = 4.0
"""A fellow that is asked for a use is passed over after this long without any word from it. With
twice SETTLE_WITHIN_S, this must stay below the 10 s for which a machine waits."""

GRANTS_AT_ONCE = 8
"""Open requests for uses, each of which has a connection of its own."""

_log = Logger(__name__)


@dataclass
class Fellow:
    """What a tracker knows of another one."""

    heard_s: float = -math.inf
    has: int = -1
    """The revision of this tracker that the fellow has confirmed."""
    grants_at: Address | None = None
    """Where to ask it for the use of a token; None until it has answered."""
    failed_s: float = -math.inf
    """When such a request has last failed. It is asked again once it has been heard."""


class Grants:
    """Takes and grants uses at the tracker with the id `node`. `merge` takes over the machines and
    tokens of a fellow's answer, and `settle` waits until the fellows have all changes."""

    def __init__(
        self,
        node: str,
        custody: Custody,
        vault: Vault,
        fellows: Mapping[str, Fellow],
        *,
        merge: Callable[[copying.Copy], Awaitable[None]],
        settle: Callable[[], Awaitable[None]],
    ) -> None:
        self._node, self._custody, self._vault = node, custody, vault
        self._fellows, self._merge, self._settle = fellows, merge, settle
        self.untried: set[Address] = set()
        """The fellows that have neither sent a whole copy in this run nor failed."""
        self._caught_up = asyncio.Event()
        """Set once no fellow is untried. Until then, this tracker may lack uses of tokens."""
        self._granting = asyncio.Semaphore(GRANTS_AT_ONCE)

    async def use_token(self, issuer: Issuer, use: TokenUse) -> int | None:
        """Take a use at the oldest tracker that grants it; see Issuer.use_token. A refusal brings
        the token's record along. So it holds here too, unless that tracker's clock is wrong."""
        await self._catch_up()
        for fellow in self._older_fellows(issuer):
            async with self._granting:
                record = self._vault.record(use.token)
                if record is None or record.state(self._vault.now()) != "live":
                    break
                copy = await self._ask_while_heard(fellow, issuer, use)
            if copy is not None:
                await self._merge(copy)
                if copy.use is not None:
                    return copy.use
        number = await in_thread(issuer.use_token, self._vault, use)
        if number is not None:
            await self._settle()
        return number

    async def _catch_up(self) -> None:
        """After a start, wait for what the fellows have granted in the meantime."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SETTLE_WITHIN_S):
                await self._caught_up.wait()

    def note_tried(self, *addresses: Address) -> None:
        """Note that these fellows have sent a whole copy, have failed, or are no longer asked."""
        self.untried.difference_update(addresses)
        if not self.untried:
            self._caught_up.set()

    def _older_fellows(self, issuer: Issuer) -> list[Fellow]:
        """The fellows that have enrolled before this tracker, the oldest first."""

        def rank(node: str) -> tuple[float, str]:
            holder = issuer.holders.get_here(node)
            return holder.at_ms if holder is not None else math.inf, node

        older = sorted((node for node in self._fellows if rank(node) < rank(self._node)), key=rank)
        return [self._fellows[node] for node in older if not issuer.evictions.has(node)]

    async def _ask_while_heard(
        self, fellow: Fellow, issuer: Issuer, use: TokenUse
    ) -> copying.Copy | None:
        """Ask a fellow for a use. Returns None if it fails or falls silent. One that is only busy
        with other machines is waited for."""
        address, since_s = fellow.grants_at, max(fellow.failed_s, clocks.monotonic_s() - SILENT_S)
        if address is None or fellow.heard_s <= since_s:
            return None
        reason = "it does not answer"
        async with Tasks() as tasks:
            asking = tasks.submit(self._ask_for(use, address, issuer))
            while not asking.done() and fellow.heard_s > since_s:
                since_s = clocks.monotonic_s()
                await asyncio.wait({asking}, timeout=GRANT_WITHIN_S)
            try:
                if asking.done():
                    return asking.result()
            except StrewError as error:
                reason = error.message
        fellow.failed_s = clocks.monotonic_s()
        _log.warning(
            "counting uses of tokens without a tracker", tracker=str(address), reason=reason
        )
        return None

    async def _ask_for(self, use: TokenUse, address: Address, issuer: Issuer) -> copying.Copy:
        key = self._custody.holding.key()
        asked = copying.request_copy(self._node, key, Cursor(), None, use)
        async with without_certificate(address) as client:
            answer = await client.tracker_secrets(asked)
        if not copying.is_from(asked, answer, issuer.authority):
            raise DeniedError("its answer is not signed by this tracker's authority")
        return copying.open_copy(asked, key, answer)

    async def grant(self, issuer: Issuer, use: TokenUse) -> copying.Copy:
        """Answer a fellow's request for a use, with the token and the machine as they are then."""
        await self._catch_up()
        number = await in_thread(issuer.use_token, self._vault, use)
        record = self._vault.record(use.token)
        holder = issuer.holders.get_here(use.holder.node) if use.holder is not None else None
        tokens, holders = (record,) if record else (), (holder,) if holder else ()
        return copying.Copy(self._node, Cursor(), b"", b"", tokens, holders, use=number)
