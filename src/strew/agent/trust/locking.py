"""Moves a fleet to a later state, and finds out before what a lock would shut out."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from strew import clocks
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.saved_names import SavedNames
from strew.agent.trust.protection import Protection
from strew.agent.trust.trusting import Trusting
from strew.api.client.client import Clients
from strew.api.formats.values import NodeReport, ShutOut, StateReport, StateRequest
from strew.content.reference import FLEET_NAME
from strew.discovery.announce.naming import withdrawal_of
from strew.errors import NotFoundError, UsageError
from strew.node import PublishedHere
from strew.protocol.messages import PeerId
from strew.protocol.records import Encryption, Lock
from strew.security.access.callers import Callers, Way
from strew.security.access.tokens import Record
from strew.security.trust.keys import PublicKey
from strew.security.vault import Vault
from strew.tasks import in_thread
from strew.tracker.view.fleet import FleetView

if TYPE_CHECKING:
    from strew.security.certificates.issuing import Issuer

_CLIENTS: dict[Way, str] = {
    "plain": "sends requests without TLS: upgrade it, or have it use https and a token",
    "key": "has only the fleet key: give it a token",
    "publishes": "publishes with the fleet key: give it a token with role publish",
}


class Locking:
    """strew.api.handlers.state.States."""

    def __init__(
        self,
        peer: PeerId,
        protection: Protection,
        driver: Driver,
        names: KnownNames,
        trusting: Trusting,
        saved_names: SavedNames | None,
        fleet: FleetView,
        clients: Clients,
        callers: Callers,
        vault: Vault | None,
        issuer: Issuer | None,
    ) -> None:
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
        self._issuer = issuer

    def report(self) -> StateReport:
        """The state, and the clients that are still in clear."""
        if self._protection.is_locked:
            return StateReport(state="locked")
        nodes = *self._fleet.nodes(), *self._fleet.away(returning=True)
        clients = self._callers.shut_out(clocks.monotonic_s(), _up_s(nodes))
        plain = tuple(f"{program} at {host}" for host, program, way in clients if way == "plain")
        return StateReport(state=self._protection.state, in_clear=plain)

    def authority(self) -> bytes:
        """The certificates by which a client can verify this process, in PEM."""
        return self._protection.authority()

    async def change(self, request: StateRequest) -> StateReport:
        """Raises UsageError if this process cannot lock, and DiskError."""
        protection, shut_out = self._protection, tuple[ShutOut, ...]()
        signer = self._signer() if request.state == "locked" else None
        if signer is not None and not protection.is_locked:
            nodes = await self._fleet.deployments(self._clients)  # also asks other trackers' nodes
            nodes += self._fleet.away(returning=True)
            silent = [node.id for node in nodes if not (node.machine and node.machine.wire)]
            enrolled = await in_thread(lambda: set(filter(self._has_enrolled, silent)))
            shut_out = tuple(self._shut_out(signer, nodes, enrolled))
        if not request.dry_run and (request.force or not shut_out):
            if signer is not None and protection.keyring is not None and self._vault is not None:
                await in_thread(self._vault.lock)  # first, so that earlier releases are refused
            protection.move_to(request.state, signer)
            await self._publish(Encryption() if signer is None else protection.lock_by(signer))
        return StateReport(state=protection.state, shut_out=shut_out)

    async def tell_of_lock(self) -> None:
        """Publish the record if it is missing, as it is at a tracker that has started locked."""
        if self._protection.keyring is not None and self._protection.is_locked:
            await self._publish(self._protection.lock_by(self._signer()))

    def _has_enrolled(self, node: PeerId) -> bool:
        return self._issuer is not None and self._issuer.holders.get(node) is not None

    async def certify(self, token: Record, request: bytes) -> bytes:
        """A user's certificate for the holder of a token. Raises StrewError."""
        if self._issuer is None:
            raise NotFoundError("this process issues no certificates", hint="ask the first tracker")
        return await in_thread(self._issuer.for_token, token, request)

    def _signer(self) -> PublicKey:
        own = self._trusting.trust.own
        if not (own and (self._issuer is not None or self._protection.is_locked)):
            raise UsageError(
                "only a tracker with an authority can lock its fleet",
                hint="run this at the first tracker; without one, use hand-made certificates",
            )
        return own[0]

    async def _publish(self, record: Encryption | Lock) -> None:
        draft = withdrawal_of(record, self._names.last_version(), clocks.unix_s())
        if self._protection.keyring is None or self._names.by_gossip().get(draft.reference):
            return
        self._driver.tell(PublishedHere(self._trusting.signatory.sign_withdrawal(draft)))
        if self._saved_names is not None:
            await in_thread(self._saved_names.save)

    def _shut_out(
        self, signer: PublicKey, nodes: list[NodeReport], enrolled: set[PeerId]
    ) -> Iterator[ShutOut]:
        for node in nodes:
            if node.id != self._peer and (reason := _obstacle(node, signer, enrolled)):
                name = node.machine.name if node.machine is not None else ""
                yield ShutOut("machine", name or node.id[:12], node.host, reason)
        for host, program, way in self._callers.shut_out(clocks.monotonic_s(), _up_s(nodes)):
            yield ShutOut("client", program, host, _CLIENTS[way])
        for token in self._vault.records() if self._vault is not None else ():
            if _lacks_pin(token):
                name = f"{token.id} ({token.name})" if token.name else token.id
                reason = f"to {token.role} is of an earlier version: make a new one, and revoke it"
                yield ShutOut("token", name, "", reason)
        trust = self._trusting.trust
        for record in self._names.present() if trust.trusts_members else ():
            if signer.id not in trust.signers(record):
                reason = "is signed only with the fleet key: push it again, to the tracker"
                yield ShutOut("version", record.reference, "", reason)


def _lacks_pin(token: Record) -> bool:
    """Whether a token is live, but its holder could not verify a locked tracker. That of the data
    folder's owner is used beside the tracker's certificate."""
    return not (token.pinned or token.is_owners) and token.state(clocks.unix_s()) == "live"


def _up_s(nodes: Iterable[NodeReport]) -> dict[str, float]:
    """For how long the youngest node at each address has run, or has been away."""
    up_s: dict[str, float] = {}
    for node in nodes:
        since_s = node.away_s or node.up_s
        up_s[node.host] = min(since_s, up_s.get(node.host, since_s))
    return up_s


def _obstacle(node: NodeReport, signer: PublicKey, enrolled: set[PeerId]) -> str:
    """Why a machine could not follow a lock; empty if it can."""
    machine = node.machine
    if machine is None or not machine.wire:
        if node.id in enrolled:
            return ""
        if node.away_s:
            return "is away, and has no certificate: start it, or use 'strew forget'"
        if machine is None:
            return "runs a released version, or does not answer: upgrade it, or check its port"
        return "runs a released version: upgrade it"
    if not machine.certified:
        return "has no certificate of its own yet: see its log, and --join the first tracker"
    if machine.trusts and signer.id not in machine.trusts:
        return f"does not trust the tracker's key: give it --trust '{signer.text}={FLEET_NAME}:*'"
    return ""
