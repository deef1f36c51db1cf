"""Keeps the tokens of a tracker and the fleet's records of them alike (strew.protocol.records).

What the tracker has revoked or used becomes a record. A record that says more than the tracker
knows comes from before a restored backup, and is applied. At each start the tracker asks some
machines for their records (strew.security.issuers.confirmation). A request that takes access away
is answered only when some machines have its records.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import TYPE_CHECKING, Never

from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames, run_checks
from strew.api.client.client import Clients
from strew.api.formats.values import EvictionRequest
from strew.content.reference import Address
from strew.errors import StrewError
from strew.logs import Logger
from strew.node import Remembered
from strew.protocol.envelope import takes_access
from strew.protocol.messages import PeerId
from strew.protocol.name_index import rank
from strew.protocol.publication import Admits, Publication
from strew.protocol.records import Revocation, Signed, Spent
from strew.security.access.tokens import Record
from strew.security.certificates.uses import recount
from strew.security.issuers.confirmation import ASKED_MAX, Confirmation
from strew.security.issuers.eviction import CertificateEviction
from strew.security.members.issuers import RecordKeeper
from strew.security.trust.policy import Trust
from strew.security.vault import Vault
from strew.tasks import Tasks, in_thread

if TYPE_CHECKING:
    from strew.security.certificates.issuing import Issuer

ANSWERS_ENOUGH = 2
"""The answers after which the other machines are not waited for. One machine may have missed a
record. Gossip brings what these two have missed too."""

ASKED_WITHIN_S = 3.0
"""Longest wait for them. It must stay well below the 10 s for which a command waits."""

LOOK_EVERY_S = 1.0

ASK_AGAIN_S = 0.1
"""The pause before a machine that lacks a new record is asked again."""

COUNTED_EVERY_S = 30.0
"""Shortest interval between two records of a join token that has uses left. Lower: each machine
that joins causes a record on all others; higher: a restored backup lacks more uses until their
machines are back."""

_log = Logger(__name__)


class Revocations:
    """Keeps the `vault` of a `tracker` in step with the fleet's records. Until the fleet has
    answered, the tracker's gate holds tokens. Nothing is written unless the tracker `can_sign`, as
    nobody would accept it."""

    def __init__(
        self,
        tracker: RecordKeeper,
        vault: Vault,
        driver: Driver,
        names: KnownNames,
        clients: Clients,
        *,
        admits: Admits,
        trust: Trust,
        issuer: Callable[[], Issuer | None],
        evict: CertificateEviction,
        can_sign: Callable[[], bool],
    ) -> None:
        self._can_sign = can_sign
        self._issuer = issuer
        self._evict = evict
        self._tracker = tracker
        self._vault = vault
        self._driver = driver
        self._names = names
        self._clients = clients
        self._admits = admits
        self._trust = trust
        self._alike: object = None
        """The names' revision, the tokens and the trusted keys, when nothing was left to do."""
        self._counted: object = None
        """The serial of the enrolled machines, and the join tokens, at the last count."""
        self._comparing = asyncio.Lock()
        self._answered: list[Address] = []
        """The machines that have answered at the start. They connect a moment later."""
        self._confirmation = Confirmation(
            tracker, vault, self._ask_any, self._told_by, self._apply_alone
        )
        tracker.gate.spread = self._spread

    async def run(self, seeds: Sequence[Address]) -> Never:
        """Ask the fleet, and then compare until cancelled. `seeds` are further members to ask."""
        await self._confirmation.begin(seeds)
        await run_checks(self._look, asyncio.Event(), LOOK_EVERY_S)

    # --- at the start ----------------------------------------------------------------------------

    def _told_by(self) -> list[PeerId]:
        node = self._driver.node
        return node.gossip.told_by if node is not None and node.gossip is not None else []

    async def _apply_alone(self) -> None:
        async with self._comparing:
            await self._apply_records()

    async def _ask_any(self, addresses: list[Address]) -> bool:
        return await _ask_some(self._ask, addresses) > 0

    async def _ask(self, address: Address) -> bool:
        """Take over the records of a machine. Returns whether it has answered with them."""
        try:
            records = await self._clients.at(address).access_records()
        except StrewError as error:
            _log.debug("cannot ask for revocations", node=str(address), reason=error.message)
            return False
        for record in filter(takes_access, records):
            known = self._names.index().get(record.reference)
            if (known is None or rank(known) < rank(record)) and self._admits(record):
                self._names.add(record)
                self._driver.tell(Remembered(record, ()))
                await asyncio.sleep(0)
        self._answered = [*dict.fromkeys((address, *self._answered))]
        return True

    # --- before an answer ------------------------------------------------------------------------

    async def _spread(self, references: Sequence[str]) -> None:
        """Write the records of ended tokens, and wait until some machines have those with these
        references. Raises StrewError if they cannot be saved."""
        await self._compare()
        records = [record for record in map(self._names.index().get, references) if record]
        fleet = self._tracker.fleet
        others = [Address(node.host, node.port) for node in fleet.nodes() if node.id != fleet.own]
        asked = random.sample(others, min(len(others), ASKED_MAX)) or self._answered[:ASKED_MAX]
        if records and asked and not await _ask_some(partial(self._gets, records), asked):
            _log.warning("no machine has confirmed a revocation yet: make a new backup")

    async def _gets(self, records: list[Publication], address: Address) -> bool:
        """Wait until a machine has these records. False if it cannot tell."""
        with contextlib.suppress(StrewError):
            while True:
                known = await self._clients.at(address).access_records()
                ranks = {record.reference: rank(record) for record in known}
                if all(r.reference in ranks and ranks[r.reference] >= rank(r) for r in records):
                    return True
                if not all(map(takes_access, known)):
                    break
                await asyncio.sleep(ASK_AGAIN_S)
        return False

    # --- comparing -------------------------------------------------------------------------------

    async def _compare(self) -> None:
        """Apply the fleet's records to the tokens, and write the missing records. Raises StrewError
        if a token or a record cannot be saved."""
        async with self._comparing:
            state = self._names.index().revision, self._vault.records(), self._trust.key_ids
            if state != self._alike:
                await self._apply_records()
                if not self._can_sign() or await self._write_records():
                    self._alike = state

    async def _evict_unawares(self) -> None:
        """Evict the machines that were let in with a credential which the fleet had ended."""
        issuer = self._issuer()
        for peer in issuer.let_in_unawares() if issuer is not None else ():
            _log.warning("evicting a machine that was let in after a restored backup", peer=peer)
            await self._evict(EvictionRequest(peer))
            if (audit := self._tracker.gate.guard.audit) is not None:
                audit.write("evicted", "fleet", node=peer)

    async def _look(self) -> None:
        await self._compare()
        if not self._confirmation.is_confirmed:
            await self._confirmation.look()
        if self._can_sign():
            await self._evict_unawares()
            await self._evict.keep()
        await self._count_uses()

    async def _count_uses(self) -> None:
        """Derive the uses of the join tokens again, if there are new machines or tokens."""
        issuer = self._issuer()
        tokens = [token.id for token in self._vault.records() if token.role == "join"]
        if issuer and tokens and (state := (issuer.holders.serial, tokens)) != self._counted:
            await in_thread(recount, self._vault, await in_thread(issuer.holders.all))
            self._counted = state

    def _record_of(self, token: Record) -> Signed[Revocation] | None:
        found = self._names.index().find(Revocation, token.id)
        is_valid = found is not None and self._trust.signers(found.envelope)
        return found if is_valid else None

    async def _apply_records(self) -> None:
        gate, vault = self._tracker.gate, self._vault
        for token in vault.records():
            found = self._record_of(token)
            if found is None or not (spent := found.record.spent).exceeds(_spent_of(token)):
                continue
            revoked = await in_thread(vault.spend, token.id, spent, found.envelope.published_s)
            state = "revoked" if spent.is_revoked else f"used {spent.joined}"
            _log.warning("the fleet knows more of a token", token=token.id, state=state)
            for ended in revoked:
                gate.end_streams(ended.id)
                if gate.guard.audit is not None:
                    gate.guard.audit.write("token-revoked", "fleet", id=ended.id, made=ended.role)
            gate.tokens_changed()
            if revoked and not token.expires_s:
                await in_thread(vault.own_admin_token)

    async def _write_records(self) -> bool:
        """Write a record for each token that is more spent than the fleet knows. Returns whether
        all are written."""
        now_s, is_complete = self._vault.now(), True
        for token in self._vault.records():
            found, spent = self._record_of(token), _spent_of(token)
            is_expired = 0 < token.expires_s <= now_s
            if is_expired or not spent.exceeds(found.record.spent if found else Spent()):
                continue
            age_s = abs(now_s - found.envelope.published_s) if found else COUNTED_EVERY_S
            if token.state(now_s) == "live" and age_s < COUNTED_EVERY_S:
                is_complete = False
            else:
                end_s = await in_thread(self._end_of, token) if spent.is_revoked else 0.0
                await self._tracker.withdraw(Revocation(token.id, spent), not_before_s=end_s)
        return is_complete

    def _end_of(self, token: Record) -> float:
        """A unix time after all machines and tokens that came with a token, by any clock."""
        issuer, made = self._issuer(), self._vault.records()
        enrolled_s = issuer.end_of(token.id) if issuer and token.role in ("join", "admin") else 0.0
        made_s = (each.made_s for each in made if each.made_by and token.role == "admin")
        return max([enrolled_s, *made_s])


async def _ask_some(
    ask: Callable[[Address], Coroutine[None, None, bool]], addresses: list[Address]
) -> int:
    """Ask all at once, until enough have said yes or the time is over. Returns how many have."""
    answers = 0
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(ASKED_WITHIN_S), Tasks() as tasks:
            asking = [tasks.submit(ask(address)) for address in addresses]
            for has_answered in asyncio.as_completed(asking):
                answers += await has_answered
                if answers == ANSWERS_ENOUGH:
                    break
    return answers


def _spent_of(token: Record) -> Spent:
    """How far a token is spent. A saved join token may have a time of use and no count."""
    return Spent(token.revoked_s > 0, token.joined or int(token.used_s > 0))
