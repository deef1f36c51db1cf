"""Locks a fleet, and finds out before what a lock would shut out."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import TYPE_CHECKING

from strew import clocks
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.saved_names import SavedNames
from strew.agent.trust.admitted import admitted_by
from strew.agent.trust.protection import Protection
from strew.agent.trust.trusting import Trusting
from strew.api.client.client import Clients
from strew.api.formats.values import NodeReport, ShutOut, StateReport, StateRequest
from strew.content.reference import FLEET_NAME
from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.announce.protocol import MachineFacts
from strew.errors import DiskError, NotFoundError, UsageError
from strew.node import PublishedHere
from strew.protocol.envelope import reference_for
from strew.protocol.messages import PeerId
from strew.protocol.records import Issuing, Lock
from strew.security.access.callers import AccessMethod, Callers
from strew.security.access.tokens import Record
from strew.security.trust.anchors import PublicKey
from strew.security.vault import Vault
from strew.tasks import in_thread
from strew.tracker.view.fleet import FleetView

if TYPE_CHECKING:
    from strew.agent.trust.custody import Custody
    from strew.security.certificates.holders import Holder
    from strew.security.certificates.issuing import Issuer

ENROL_WITHIN_S, ENROL_LOOK_S = 7.0, 1.0
"""A lock that has made the authority waits this long for the machines to enrol. A command waits
10 s for its answer."""

_CLIENTS: dict[AccessMethod, str] = {
    "plain": "sends requests without TLS: have it use https and a token",
    "key": "has only the fleet key: give it a token",
    "publishes": "publishes with the fleet key: give it a token with role publish",
}


class Locking:
    """Implements strew.api.handlers.state.States."""

    def __init__(
        self,
        peer: PeerId,
        protection: Protection,
        driver: Driver,
        names: KnownNames,
        trusting: Trusting,
        saved_names: SavedNames,
        fleet: FleetView,
        clients: Clients,
        callers: Callers,
        vault: Vault,
        custody: Custody | None,
        establish: Callable[[], Awaitable[None]],
    ) -> None:
        """`establish` makes an authority where the fleet has none, and returns when this process
        has saved and presents a certificate of the present one."""
        self._peer = peer
        self._protection = protection
        self._driver = driver
        self._names = names
        self._trusting = trusting
        self._saved_names = saved_names
        self._fleet = fleet
        self._clients = clients
        self._callers = callers
        self._vault = vault
        self._custody = custody
        self._establish = establish

    @property
    def _issuer(self) -> Issuer | None:
        return self._custody.issuer if self._custody is not None else None

    def report(self) -> StateReport:
        """The state, and the clients that are still in clear."""
        if self._protection.is_locked:
            return StateReport(state="locked")
        nodes = *self._fleet.nodes(), *self._fleet.away(returning=True)
        clients = self._callers.shut_out(clocks.monotonic_s(), {node.host for node in nodes})
        plain = tuple(f"{program} at {host}" for host, program, way in clients if way == "plain")
        return StateReport(state=self._protection.state, in_clear=plain)

    def authority(self) -> bytes:
        """The certificates by which a client can verify this process, in PEM."""
        return self._protection.authority()

    async def change(self, request: StateRequest) -> StateReport:
        """Lock the fleet, or replace its authority. Raises UsageError if this process cannot lock,
        and DiskError if the change cannot be saved."""
        protection, shut_out = self._protection, tuple[ShutOut, ...]()
        if request.new_authority:
            return await self._replace_authority(request)
        if self._issuer is None and not protection.is_locked:
            await self._first_authority()
        signer = self._signer()
        if not protection.is_locked:
            nodes = await self._machines()
            silent = [node.id for node in nodes if _reported(node) is None]
            enrolled = await in_thread(lambda: set(filter(self._has_enrolled, silent)))
            shut_out = tuple(self._shut_out(signer, nodes, enrolled))
        if not request.dry_run and (request.force or not shut_out):
            if protection.negotiates:
                await in_thread(self._vault.lock)  # first, as a database may be away
            protection.lock(signer)
            await self.tell_of_lock()
        return StateReport(state=protection.state, shut_out=shut_out)

    async def _machines(self) -> list[NodeReport]:
        """All machines that are expected, also those of other trackers."""
        return [*await self._fleet.deployments(self._clients), *self._fleet.away(returning=True)]

    async def _first_authority(self) -> None:
        """Make an authority if the fleet has none, and give its machines the time to enrol."""
        await self._establish()
        end_s = clocks.monotonic_s() + ENROL_WITHIN_S
        while self._issuer is not None and clocks.monotonic_s() < end_s:
            await asyncio.sleep(ENROL_LOOK_S)
            nodes = await self._fleet.deployments(self._clients)
            if all(machine.certified for machine in filter(None, map(_reported, nodes))):
                return

    async def _replace_authority(self, request: StateRequest) -> StateReport:
        """Replace the authority of a locked fleet, unless a machine could not follow."""
        if self._custody is None or not self._protection.is_locked:
            raise UsageError(
                "only the tracker of a locked fleet can replace its authority",
                hint="run 'strew lock' first, at a tracker",
            )
        self._custody.require_replaceable()
        assert self._issuer is not None
        holders = await in_thread(admitted_by, self._issuer)
        shut_out = tuple(_cannot_follow(await self._machines(), holders, self._peer))
        is_replaced = not request.dry_run and (request.force or not shut_out)
        if is_replaced:
            await self._custody.replace()
            await self._establish()
            try:  # the caller may copy tls/ca.pem at once
                await in_thread(self._custody.holding.save)
            except DiskError as error:
                raise DiskError(
                    f"the authority is replaced, but its certificate is not saved: {error.message}",
                    hint="make the folder writable; the tracker then saves it",
                ) from None
        return StateReport(state="locked", shut_out=shut_out, is_replaced=is_replaced)

    async def tell_of_lock(self) -> None:
        """Publish the record of the lock if it is missing, as it is at a tracker that has started
        locked."""
        issuer = self._issuer
        if issuer is None or not (self._protection.negotiates and self._protection.is_locked):
            return
        key = self._signer().raw.hex()
        if self._names.by_gossip().find(Lock, key) is None:
            endorsement = issuer.authority.sign(reference_for(Lock, key).encode())
            await self.publish(Lock(key, endorsement), await in_thread(issuer.end_of, ""))

    def _has_enrolled(self, node: PeerId) -> bool:
        return self._issuer is not None and self._issuer.holders.get(node) is not None

    async def certify(self, token: Record, request: bytes) -> bytes:
        """A user's certificate for the holder of a token. Raises StrewError."""
        if self._issuer is None:
            raise NotFoundError("this process issues no certificates", hint="ask another tracker")
        return await in_thread(self._issuer.for_token, token, request)

    def _signer(self) -> PublicKey:
        own = self._trusting.trust.own
        if not (own and (self._issuer is not None or self._protection.is_locked)):
            raise UsageError(
                "only a tracker with an authority can lock its fleet",
                hint="run this at a tracker that has it, such as the first tracker; without a "
                "tracker, use hand-made certificates",
            )
        return own[0]

    async def tell_of_issuer(self, record: Issuing) -> None:
        """Publish that a tracker issues, unless the signing key of this one is revoked."""
        if self._trusting.problem() is None:
            await self.publish(record)

    async def publish(self, record: Lock | Issuing, not_before_s: float = 0.0) -> None:
        """Sign and spread a record about the fleet, unless the fleet has it."""
        draft = withdrawal_of(record, self._names.last_version(), clocks.unix_s(), not_before_s)
        known = self._names.by_gossip().get(draft.reference)
        if not self._protection.negotiates or (known is not None and known.name == draft.name):
            return
        self._driver.tell(PublishedHere(self._trusting.signatory.sign_withdrawal(draft)))
        await in_thread(self._saved_names.save)

    def _shut_out(
        self, signer: PublicKey, nodes: list[NodeReport], enrolled: set[PeerId]
    ) -> Iterator[ShutOut]:
        for node in nodes:
            if node.id != self._peer and (reason := _obstacle(node, signer, enrolled)):
                yield ShutOut("machine", _name_of(node), node.host, reason)
        for host, program, way in self._callers.shut_out(
            clocks.monotonic_s(), {node.host for node in nodes}
        ):
            yield ShutOut("client", program, host, _CLIENTS[way])
        for token in self._vault.records():
            if _lacks_pin(token):
                name = f"{token.id} ({token.name})" if token.name else token.id
                reason = f"to {token.role} has no pin of the tracker: make a new one, and revoke it"
                yield ShutOut("token", name, "", reason)
        trust = self._trusting.trust
        for record in self._names.present() if trust.trusts_members else ():
            if signer.id not in trust.signers(record):
                reason = "is signed only with the fleet key: push it again, to the tracker"
                yield ShutOut("version", record.reference, "", reason)


def _cannot_follow(nodes: list[NodeReport], holders: list[Holder], own: str) -> Iterator[ShutOut]:
    """The machines that would not get a new authority now."""
    able = {holder.node for holder in holders}
    for node in nodes:
        if node.id not in able and (node.machine is not None or node.away_s):
            reason = "has not enrolled: see its log"
            yield ShutOut("machine", _name_of(node), node.host, reason)
    present = {own, *(node.id for node in nodes if node.machine is not None and not node.away_s)}
    for holder in holders:
        if holder.is_tracker and holder.node not in present:
            reason = (
                "is a tracker that is away, and would keep the old one: start it, or run "
                f"'strew evict {holder.node[:12]}'"  # a new installation may have its name
            )
            yield ShutOut("machine", holder.name or holder.node[:12], holder.source, reason)


def _reported(node: NodeReport) -> MachineFacts | None:
    """The facts that a machine has reported. Of one that is away, only the name is known."""
    return node.machine if node.machine is not None and node.machine.wire else None


def _name_of(node: NodeReport) -> str:
    return (node.machine.name if node.machine is not None else "") or node.id[:12]


def _lacks_pin(token: Record) -> bool:
    """Whether a token is live, but its holder could not verify a locked tracker. That of the data
    folder's owner is used beside the tracker's certificate."""
    return not (token.pinned or token.is_owners) and token.state(clocks.unix_s()) == "live"


def _obstacle(node: NodeReport, signer: PublicKey, enrolled: set[PeerId]) -> str:
    """Why a machine could not follow a lock; empty if it can."""
    machine = _reported(node)
    if machine is None:
        if node.id in enrolled:
            return ""
        if node.away_s:
            return "is away, and has no certificate: start it, or use 'strew forget'"
        return "does not answer: check its port"
    if not machine.certified:
        return "has no certificate of its own yet: see its log, and --join a tracker"
    if machine.trusts and signer.id not in machine.trusts:
        return f"does not trust the tracker's key: give it --trust '{signer.text}={FLEET_NAME}:*'"
    return ""
