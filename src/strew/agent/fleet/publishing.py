"""Names that are given and withdrawn at a node, which tells the fleet by gossip."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

import msgspec

from strew import clocks
from strew.agent.artifacts.retention.retention import Retention
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.saved_names import SavedNames
from strew.api.formats.problem import refusal_of_decision, untrusted_record
from strew.api.formats.values import ArtifactReport, PublishRequest
from strew.api.handlers.names import OnChange
from strew.api.server.gate import Gate
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.naming import (
    draft_of,
    misfit,
    next_version,
    out_of_order,
    renewals,
    renewed,
    withdrawal_of,
)
from strew.discovery.announce.records import ArtifactFacts
from strew.errors import DeniedError, NotFoundError, UnavailableError
from strew.logs import Logger
from strew.node import PublishedHere
from strew.protocol.messages import swarm_key_of
from strew.protocol.name_index import newest_version
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.records import FleetRecord
from strew.protocol.releases import is_pointer
from strew.security.members.trusting import Trusting
from strew.tasks import in_thread
from strew.tracker.renewal import RENEWED_AT_ONCE
from strew.tracker.view.fleet import FleetView

_log = Logger(__name__)


class GossipPublisher:
    """Publishes names by gossip (strew.api.handlers.names.Publisher). `manifests` and `transfers`
    are live views of the manifests of open swarms and of the agent's transfers."""

    def __init__(
        self,
        driver: Driver,
        fleet: FleetView,
        gate: Gate,
        trusting: Trusting,
        manifests: Mapping[int, Manifest],
        transfers: Mapping[ArtifactId, Transfer],
        saved_names: SavedNames,
        retention: Retention,
    ) -> None:
        self._driver = driver
        self.fleet, self.gate = fleet, gate
        self._trusting = trusting
        self._manifests = manifests
        self._transfers = transfers
        self._saved_names = saved_names
        self._retention = retention

    async def put_manifest(self, artifact: ArtifactId, raw: bytes) -> tuple[ArtifactReport, bool]:
        """Accept a manifest that came with the upload of its artifact, and refuse any other."""
        return self.fleet.artifact(artifact), False

    async def publish(
        self, reference: str, request: PublishRequest, on_change: OnChange
    ) -> Publication:
        """Publish a name for an artifact of which this node has all chunks."""
        record = request.record
        if record is not None and is_withdrawn(record):
            withdrawn = self._spread_record(record, None)
            return await self._save_withdrawal(withdrawn, on_change)
        self.fleet.check_pointer(reference, ArtifactId(request.artifact))
        manifest = self._complete_manifest(reference, ArtifactId(request.artifact))
        if request.draft:
            return self._draft(reference, manifest, clocks.unix_s())
        signatures = request.manifest_signatures
        # first: if the push fails, no machine must have heard of the name
        await in_thread(self._trusting.witness, manifest.id, manifest.raw, signatures)
        self.fleet.check_pointer(reference, manifest.id)  # it may have been removed meanwhile
        if record is not None:
            published = self._spread_record(record, manifest)
        else:
            published = self.give_name(reference, manifest, request.upload_s or 0.0)
        on_change(published)
        await self._retention.named_here(published)
        await in_thread(self._saved_names.save)
        return published

    async def withdraw(
        self,
        what: str | FleetRecord,
        on_change: OnChange | None = None,
        *,
        draft: bool = False,
        not_before_s: float = 0.0,
    ) -> Publication:
        known = self.fleet.to_withdraw(what, draft=draft) if isinstance(what, str) else what
        last = newest_version(self.fleet.index)
        withdrawn = withdrawal_of(known, last, clocks.unix_s(), not_before_s)
        if draft:
            return withdrawn
        signed = self._spread_signed(self._trusting.signatory.sign_withdrawal(withdrawn))
        return await self._save_withdrawal(signed, on_change)

    async def _save_withdrawal(
        self, withdrawn: Publication, on_change: OnChange | None
    ) -> Publication:
        if on_change is not None:
            on_change(withdrawn)
        await in_thread(self._saved_names.save)
        return withdrawn

    async def renew(self, names: KnownNames, pause_s: float) -> None:
        """Sign again the names of this node that need it, with a pause after each
        RENEWED_AT_ONCE."""
        signatory = self._trusting.signatory
        present, now_s = names.present(), clocks.unix_s()
        due = await in_thread(renewals, present, now_s, signatory, signatory.signed_first)
        for number, name in enumerate(due):
            if number and not number % RENEWED_AT_ONCE:
                await asyncio.sleep(pause_s)
            if names.index().get(name.reference) == name:  # else it has changed meanwhile
                names.renewed(renewed(name, now_s, signatory))
        if due:
            await in_thread(self._saved_names.save)
            _log.info("signatures renewed", names=len(due))

    def _complete_manifest(self, reference: str, artifact: ArtifactId) -> Manifest:
        """The manifest of an artifact that is to get a name. Raises UnavailableError if its chunks
        may still come, and NotFoundError if a pointer would name a version that is not kept."""
        manifest = self._manifests.get(swarm_key_of(artifact))
        part = self._driver.participation(swarm_key_of(artifact))
        transfer = self._transfers.get(artifact)
        is_unflushed = transfer is not None and (transfer.is_filling or transfer.is_quiet)
        is_whole = part is not None and part.listed and part.swarm.have.complete
        if manifest is not None and is_whole and not is_unflushed:
            return manifest
        if is_pointer(reference) and self._retention.is_surplus(artifact):
            raise NotFoundError(
                f"this node's copy of {artifact} was removed, so {reference} cannot name it",
                hint="the node keeps only newer versions: push it again, or raise 'keep'",
            )
        raise UnavailableError(f"{artifact} is not here yet", hint="push it to this node first")

    def _draft(self, reference: str, manifest: Manifest, now_s: float) -> Publication:
        version = next_version(newest_version(self.fleet.index), now_s)
        return draft_of(reference, ArtifactFacts.from_manifest(manifest, now_s), version, now_s)

    def give_name(self, reference: str, manifest: Manifest, upload_s: float = 0.0) -> Publication:
        """Sign and spread a record. A name that is published again gets a new one: nodes then run a
        failed hook again, and keep this version as the newest. For `upload_s` see
        PublishRequest."""
        signatory, now_s = self._trusting.signatory, clocks.unix_s()
        draft = self._draft(reference, manifest, now_s)
        dated = msgspec.structs.replace(draft, published_s=now_s - upload_s)
        return self._spread_signed(signatory.sign(dated, now_s))

    def _spread_record(self, record: Publication, manifest: Manifest | None) -> Publication:
        """Spread a record that was signed elsewhere. `manifest` is None for a withdrawn name."""
        if not self._trusting.admits(record):
            raise untrusted_record(record.reference)
        names = self.fleet.index
        if names.get(record.reference) == record:
            return record
        refused = (
            misfit(record, ArtifactFacts.from_manifest(manifest, 0.0))
            if manifest is not None
            else None
        )
        refused = refused or out_of_order(record, newest_version(names), clocks.unix_s())
        if refused is not None:
            raise refusal_of_decision(refused)
        self._driver.tell(PublishedHere(record))
        return record

    def _spread_signed(self, publication: Publication) -> Publication:
        """Spread a record that this node signed, if it trusts its own signature."""
        if not self._trusting.admits(publication):
            raise DeniedError(
                f"this node does not trust its own signature of {publication.reference}",
                hint="ask the tracker or the first node, or use --sign-with and the key of a "
                "publisher that this node trusts",
            )
        self._driver.tell(PublishedHere(publication))
        return publication
