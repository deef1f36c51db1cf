"""Nodes and trackers in the test's own process, with the files that their commands open."""

from contextlib import asynccontextmanager

from strew.agent.data_folder import open_guard, open_tracker, peer_id_in
from strew.agent.roles.node import open_node
from strew.agent.roles.tracker import open_tracker_process
from strew.agent.trust.custody import Custody
from strew.agent.trust.trusting import trusting_of
from strew.security.certificates.holders import CertificateHolders


@asynccontextmanager
async def running_node(settings, store, key, trusting=None, seeds=(), **more):
    trusting = trusting or trusting_of(settings, key)
    async with (
        open_guard(settings) as guard,
        open_node(settings, store, key, trusting, guard, seeds=seeds, **more) as process,
    ):
        yield process


@asynccontextmanager
async def running_tracker(settings, store, key, trusting=None, **more):
    folder, trusting = settings.data_folder, trusting or trusting_of(settings, key)
    custody = Custody(settings, peer_id_in(folder), CertificateHolders(folder))
    async with (
        open_guard(settings, pins=custody.issuer.pins if custody.issuer else (b"",)) as guard,
        open_tracker(folder, key, guard, trusting) as tracker,
        open_tracker_process(settings, store, key, trusting, tracker, custody, **more) as process,
    ):
        yield process
