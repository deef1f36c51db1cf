"""`strew lock`: ends a fleet key, by replacing the authority that follows from it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from msgspec.structs import replace

from strew import clocks
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.saved_names import SavedNames
from strew.api.client.client import Clients
from strew.api.formats.values import NodeReport, ShutOut, StateReport, StateRequest
from strew.api.server.loop_turns import LoopTurns
from strew.discovery.announce.naming import renewals, renewed
from strew.errors import DiskError, NotFoundError, UsageError
from strew.node import PublishedHere
from strew.protocol.publication import Publication, is_withdrawn
from strew.security.access.tokens import FLEET_KEY_TOKEN, Record
from strew.security.certificates.identity import USER_DIGITS, Certified
from strew.security.issuers.admitted import admitted_by
from strew.security.members.keeper import IdentityKeeper
from strew.security.members.protection import Protection
from strew.security.trust.anchors import PublicKey
from strew.security.vault import Vault
from strew.tasks import in_thread
from strew.tracker.view.fleet import FleetView

if TYPE_CHECKING:
    from strew.security.certificates.holders import Holder
    from strew.security.issuers.custody import Custody


class Locking:
    """Implements strew.api.handlers.state.States for the process with the id `peer`."""

    def __init__(
        self,
        peer: str,
        protection: Protection,
        driver: Driver,
        names: KnownNames,
        saved_names: SavedNames,
        fleet: FleetView,
        clients: Clients,
        vault: Vault,
        custody: Custody | None,
        keeper: IdentityKeeper,
    ) -> None:
        self._peer = peer
        self._protection = protection
        self._driver = driver
        self._names = names
        self._saved_names = saved_names
        self._fleet = fleet
        self._clients = clients
        self._vault = vault
        self._custody = custody
        self._keeper = keeper

    def report(self) -> StateReport:
        """Whether a fleet key counts."""
        return StateReport(
            key_counts=self._protection.key_counts, overlap_s=self._keeper.overlap_left_s()
        )

    def authority(self) -> bytes:
        """The certificates by which a client can verify this process, in PEM."""
        return self._protection.authority()

    async def certify(self, token: Record, request: bytes) -> bytes:
        """A user's certificate for the holder of a token. Raises StrewError."""
        if self._custody is None or self._custody.issuer is None:
            raise NotFoundError("this process issues no certificates", hint="ask another tracker")
        return await in_thread(self._custody.issuer.for_token, token, request)

    async def change(self, request: StateRequest) -> StateReport:
        """Replace the authority if it is that of a fleet key, or the request asks for a new one.
        Raises UsageError if this process cannot, and DiskError if the change cannot be saved."""
        custody = self._custody
        if not (request.new_authority or self._protection.key_counts):
            return self.report()
        if custody is None or custody.issuer is None or not custody.is_shared:
            raise UsageError(
                "this process has no authority that strew has made",
                hint="run this at a tracker that 'strew access' lists, or at the first node; "
                "replace a CA of your own by issuing new certificates",
            )
        holders = await in_thread(admitted_by, custody.issuer)
        nodes = [*await self._fleet.deployments(self._clients), *self._fleet.away(returning=True)]
        # a command with a token gets a new certificate by itself
        nodes = [node for node in nodes if self._vault.record(node.id[:USER_DIGITS]) is None]
        shut_out = tuple(_cannot_follow(nodes, holders, self._peer, self._protection.key_counts))
        is_replaced = not request.dry_run and (request.force or not shut_out)
        if is_replaced:
            if (signer := custody.holding.signer) is not None:
                await self._sign_again(signer)
                if self._vault.record(FLEET_KEY_TOKEN) is not None:
                    await in_thread(self._vault.revoke, FLEET_KEY_TOKEN)
            await custody.replace()
            await self._keeper.look()
            try:  # the caller may copy tls/ca.pem at once
                await in_thread(custody.holding.save)
            except DiskError as error:
                raise DiskError(
                    f"the authority is replaced, but its certificate is not saved: {error.message}",
                    hint="make the folder writable; the process then saves it",
                ) from None
        return replace(self.report(), shut_out=shut_out, is_replaced=is_replaced)

    async def _sign_again(self, signer: PublicKey) -> None:
        """Sign the records that only the fleet key has signed, so that they outlast it."""
        trusting, now_s = self._protection.trusting, clocks.unix_s()
        if (problem := trusting.problem()) is not None:
            raise problem
        signatory, records, pace = trusting.signatory, self._names.index().records(), LoopTurns()
        orphans: set[str] = set()
        for record in records:
            if trusting.trust.signers(record) == (signer.id,):
                orphans.add(record.reference)
            await pace.step()

        def signed() -> list[Publication]:
            names = [record for record in records if not is_withdrawn(record)]
            lasting = {name.reference for name in names if signatory.signed_first(name)} | orphans
            due = renewals(names, now_s, signatory, lambda name: name.reference in lasting)
            return [renewed(name, now_s, signatory) for name in due] + [
                signatory.sign_withdrawal(replace(record, version=record.version + 1))
                for record in records
                if is_withdrawn(record) and record.reference in orphans
            ]

        for record in await in_thread(signed) if orphans else ():
            self._driver.tell(PublishedHere(record))
            await pace.step()
        await in_thread(self._saved_names.save)


def _cannot_follow(
    nodes: list[NodeReport], holders: list[Holder], own: str, key_counts: bool
) -> Iterator[ShutOut]:
    """The machines that would not get a new authority now."""
    able = {holder.node for holder in holders}
    for node in nodes:
        if node.id in able or (node.machine is None and not node.away_s):
            continue
        if not any(Certified(holder).owns(node.id) for holder in able):  # as its command's id
            name = (node.machine.name if node.machine is not None else "") or node.id[:12]
            yield ShutOut("machine", name, node.host, "has not enrolled: see its log")
    present = {own, *(node.id for node in nodes if node.machine is not None and not node.away_s)}
    for holder in holders:
        if holder.is_tracker and holder.node not in present:
            first = "give --force, and then " * key_counts  # until then it cannot be evicted
            reason = (
                f"is a tracker that is away, and would keep the old one: start it, or {first}run "
                f"'strew evict {holder.node[:12]}'"  # a new installation may have its name
            )
            yield ShutOut("machine", holder.name or holder.node[:12], holder.source, reason)
