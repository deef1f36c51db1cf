"""Gets the signatures over a manifest (DSSE envelopes) after its transfer is done.

The transfer does not need them: the name is signed, and digests prove the bytes. They are for later
checks, with `strew verify` or other tools. Each node asks after a random delay, so that a fleet
does not ask its tracker all at once.
"""

from __future__ import annotations

import asyncio
import random

from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.fleet.trackers import Trackers
from strew.errors import StrewError
from strew.security.members.trusting import Trusting
from strew.tasks import in_thread

FIRST_WITHIN_S = 2.0
"""Longest delay after a transfer in a small fleet."""

REQUESTS_PER_S = 50.0
"""Requests per second of a large fleet together: the delay grows with the fleet."""

ROUNDS = 3
AGAIN_S = 30.0
"""The publisher hands in the signatures a moment after the name: ask again after AGAIN_S."""


async def fetch_signatures(trusting: Trusting, trackers: Trackers, transfer: Transfer) -> None:
    """Get and keep the signatures over the manifest of a transfer that is done."""
    manifest = transfer.manifest
    assert manifest is not None
    if trusting.records is None or trusting.records.signatures(manifest.id):
        return
    within_s = FIRST_WITHIN_S + trackers.fleet_size / REQUESTS_PER_S
    for _ in range(ROUNDS):
        await asyncio.sleep(random.uniform(0.0, within_s))
        # the connection to the tracker is open, and each other one costs a handshake
        first = [trackers.client(trackers.answering)] if trackers.answering else []
        others = trackers.holders(transfer)
        for client in others if transfer.demand.only_sources else dict.fromkeys(first + others):
            try:
                signatures = await client.held_signatures(manifest.id)
                await in_thread(trusting.witness, manifest.id, manifest.raw, signatures)
            except StrewError:
                continue  # not there, or by no trusted key
            return
        within_s = AGAIN_S
