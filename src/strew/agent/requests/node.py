"""Answers the requests about this node that come over HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from strew.agent.driver import Driver
from strew.agent.fleet.gossip_fleet import NodeGossip
from strew.api.formats.values import (
    CheckReport,
    CheckRequest,
    MembersReport,
    NodeReport,
    RenewedCertificate,
)
from strew.api.handlers.members import members_report
from strew.api.server.loop_turns import LoopTurns
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follower_of, name_of
from strew.errors import DeniedError, NotFoundError
from strew.net.ports.port import Identity, Port
from strew.protocol.publication import Signature
from strew.protocol.releases import CURRENT
from strew.security.members.trusting import Trusting
from strew.security.trust.anchors import KeyId
from strew.store.disk import DiskStore
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.security.members.hand_made import HandMade


class NodeRequests:
    """Implements strew.api.handlers.node.LocalNode. `host` is where the process listens."""

    def __init__(
        self,
        host: str,
        driver: Driver,
        port: Port,
        identity: Identity,
        gossip: NodeGossip,
        trusting: Trusting,
        store: DiskStore,
        hand_made: HandMade | None,
        nodes: Callable[[], Iterable[NodeReport]],
    ) -> None:
        """`nodes` gives all known nodes; see Fleet."""
        self._nodes = nodes
        self._host = host
        self._driver = driver
        self._port = port
        self._identity = identity
        self._gossip = gossip
        self._trusting = trusting
        self._store = store
        self._hand_made = hand_made

    def members(self) -> MembersReport:
        address = (self._host, self._port.port)
        return members_report(self._driver.node, self._identity, address, self._driver.now())

    async def signed_manifest(
        self, artifact: ArtifactId, *, only_held: bool
    ) -> tuple[bytes, tuple[Signature, ...]]:
        records = self._trusting.records
        signatures = records.signatures(artifact) if records is not None else ()
        if signatures:
            return await self._gossip.manifest(artifact, only_held=True), signatures
        if only_held:
            raise NotFoundError(f"no signature over the manifest of {artifact} is kept here")
        opened = await self._gossip.envelope(artifact)
        return opened.payload, opened.signatures

    async def check_push(self, reference: str, request: CheckRequest) -> CheckReport:
        trusting = self._trusting
        keys = request.keys or [key.id for key in trusting.signatory.keys]
        if not any(trusting.trust.trusts(KeyId(key), reference) for key in keys):
            raise DeniedError(
                f"the key that is to sign {reference} is not trusted here",
                hint="push with --sign-with and a trusted key, or 'strew key trust KEY' here",
            )
        is_follower = follower_of([reference])
        # machines that keep versions side by side may all be away
        current = f"{name_of(reference)}:{CURRENT}"
        may_activate = self._gossip.joined_index().get(current) is not None
        follows_current = follower_of([current])
        distrusting = 0
        pace = LoopTurns()
        for node in self._nodes():
            await pace.step()
            if is_follower(node.follows):
                has_releases = node.deployment is not None and node.deployment.layout == "releases"
                may_activate |= node.deployment is None or has_releases
                if node.machine is not None and node.machine.trusts:
                    distrusting += not any(key in node.machine.trusts for key in keys)
            elif follows_current(node.follows):
                may_activate = True
        has = await in_thread(self._store.listed_among, request.digests) if request.digests else ()
        return CheckReport(may_activate=may_activate, distrusting=distrusting, has=tuple(has))

    def signing_keys(self) -> tuple[str | None, tuple[str, ...]]:
        trust = self._trusting.trust
        return next((key.id for key in trust.own), None), trust.key_ids

    def renew_certificate(
        self, request: bytes, transport: asyncio.BaseTransport | None
    ) -> RenewedCertificate:
        if self._hand_made is None or transport is None:
            raise NotFoundError("this process issues no certificates")
        return self._hand_made.reissue(request, transport)
