"""Carries out the requests for transfers that come over HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

from strew.agent.artifacts.downloads.repairs import Repairs
from strew.agent.artifacts.retention.retention import Retention
from strew.agent.artifacts.running.priorities import Priorities
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.agent.fleet.trackers import Trackers
from strew.agent.install.installer import Installer
from strew.agent.observe.sampling import Sampler
from strew.agent.requests.notices import Notices
from strew.agent.requests.posted import PostedChunks
from strew.api.formats.values import (
    FetchRequest,
    NoticeRequest,
    PriorityRequest,
    VerificationReport,
)
from strew.api.handlers.transfers import Report
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.paths import printable
from strew.content.reference import Address
from strew.discovery.gossip.gossip import Gossip
from strew.errors import DeniedError, NotFoundError, UsageError
from strew.lifecycle.holds import HoldKind
from strew.protocol.addresses import is_dialable, parse_ip
from strew.protocol.messages import swarm_key_of
from strew.protocol.publication import Publication

VERIFY_WAIT_S = 2.0
"""Longest wait of one request for the end of a verification. It must stay below the timeout of
clients."""


class TransferRequests:
    """Implements strew.api.handlers.transfers.Transfers."""

    def __init__(
        self,
        driver: Driver,
        swarms: Swarms,
        artifacts: Artifacts,
        trackers: Trackers,
        sampler: Sampler,
        notices: Notices,
        installer: Installer,
        priorities: Priorities,
        repairs: Repairs,
        retention: Retention,
        posted: PostedChunks,
    ) -> None:
        self._driver = driver
        self._swarms = swarms
        self._artifacts = artifacts
        self._trackers = trackers
        self._sampler = sampler
        self._notices = notices
        self._installer = installer
        self._priorities = priorities
        self._repairs = repairs
        self._retention = retention
        self._posted = posted

    async def fetch(self, request: FetchRequest) -> Report:
        gossip = self._driver.node.gossip if self._driver.node is not None else None
        for source in request.sources:
            require_member_at(Address(*source), gossip, self._trackers.addresses)
        transfer = await self._installer.on_fetch_request(request.artifact)
        if transfer is None and request.install:
            raise DeniedError(
                f"{request.artifact} has no name that is followed and trusted here",
                hint="push it under such a name, or ask without 'install'",
            )
        if transfer is None:
            transfer = self._artifacts.want(
                request.artifact,
                HoldKind.REQUEST,
                sources=request.sources,
                only_sources=request.only_sources,
            ).transfer
        return self._report(transfer)

    async def receive(self, manifest: Manifest, source: Address, reference: str) -> Report:
        transfer = self._artifacts.receive(manifest, source).transfer
        transfer.uploaded_as = reference
        if source.port:
            return self._report(transfer)
        await self._posted.ready(transfer)
        return self._with_wanted(transfer)

    async def take(self, artifact: ArtifactId, first: int, data: bytes) -> Report:
        return self._with_wanted(await self._posted.take(artifact, first, data))

    def _with_wanted(self, transfer: Transfer) -> Report:
        wanted = self._posted.wanted(transfer)
        return self._report(transfer) | {"wanted": (wanted.start, wanted.stop)}

    async def verify(self, artifact: ArtifactId) -> VerificationReport:
        manifest = self._swarms.manifests.get(swarm_key_of(artifact))
        verifying = self._repairs.verify(manifest) if manifest is not None else None
        if verifying is None:
            return VerificationReport("incomplete")
        self._retention.hold_for_name(artifact)  # its only other name may be removed meanwhile
        await asyncio.wait({verifying}, timeout=VERIFY_WAIT_S)
        if not verifying.done():
            return VerificationReport("verifying")
        if verifying.result():
            return VerificationReport("intact")
        # an upload may only join the repair of installed files
        await self._installer.on_fetch_request(artifact)
        return VerificationReport("incomplete")

    async def give_notice(self, reference: str, request: NoticeRequest) -> Publication:
        return await self._notices.give(reference, request)

    async def set_priority(self, artifact: ArtifactId, request: PriorityRequest) -> None:
        await self._priorities.set(artifact, is_background=request.background, pack=request.pack)

    def transfer(self, artifact: ArtifactId) -> Report:
        transfer = self._artifacts.transfers.get(artifact)
        if transfer is None:
            raise NotFoundError(f"{artifact} was not fetched by this process")
        return self._report(transfer)

    def _report(self, transfer: Transfer) -> Report:
        self._artifacts.count(transfer)
        traffic = self._swarms.traffic(transfer.artifact)
        if traffic and transfer.is_upload:  # its publisher asks whether the two are connected
            linked = self._artifacts.linked(transfer.artifact)
            traffic["neighbours"] = len(linked.intersection(transfer.demand.sources))
        return {
            "artifact": transfer.artifact,
            "stage": transfer.stage,
            "reason": printable(transfer.reason) or self._swarms.reason(transfer.artifact),
            "code": transfer.failure_code,
            "reused_bytes": transfer.reused_bytes,
            "fetched_bytes": transfer.fetched_bytes,
            "saved_bytes": transfer.saved_bytes,
            "seconds": (transfer.ended_s or self._driver.now()) - transfer.started_s,
            **traffic,
            "telemetry": self._sampler.timeline(transfer.artifact),
        }


def require_member_at(
    address: Address, gossip: Gossip | None, trackers: Collection[Address]
) -> None:
    """Refuse an address that belongs neither to a known member nor to a configured tracker.

    Otherwise anybody with a node's token could have the node connect to its own machine and to
    closed networks. A loopback or link-local address is accepted only if this process itself is
    known by one. Raises UsageError or DeniedError.
    """
    if not is_dialable(address.host):
        raise UsageError(
            f"source {address.host!a} is not a unicast IP address", hint="name it by its IP address"
        )
    if address in trackers:
        return
    host = parse_ip(address.host)
    if gossip is not None and (_is_near(gossip.me.host) or not _is_near(address.host)):
        for member in (gossip.me, *gossip.members()):
            if (parse_ip(member.host), member.port) == (host, address.port):
                return
    raise DeniedError(
        f"no known member of the fleet is at {address}",
        hint="the dashboard shows its members; if it has just joined, try again",
    )


def _is_near(host: str) -> bool:
    """Whether a host is a loopback or link-local address: clouds serve metadata at the latter."""
    address = parse_ip(host)
    return address is not None and (address.is_loopback or address.is_link_local)
