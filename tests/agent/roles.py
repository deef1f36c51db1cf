"""Nodes and trackers in the test's own process, with the files that their commands open. Each has
the fleet key `key`, and a node is never an issuer."""

from contextlib import asynccontextmanager

from msgspec import structs

from strew.agent.data_folder import open_guard, open_tracker, peer_id_in
from strew.agent.roles.node import open_node
from strew.agent.roles.tracker import open_tracker_process
from strew.security.certificates.authority import Authority
from strew.security.certificates.holders import CertificateHolders
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.issuing import issue_by_key
from strew.security.issuers.custody import Custody, own_hosts
from strew.security.key_files import publisher_key
from strew.security.members.protection import Protection
from strew.security.members.trusting import trusting_of


def with_key(settings, key):
    return structs.replace(settings, fleet_key=key.text)


@asynccontextmanager
async def running_node(settings, store, key, trusting=None, seeds=(), **more):
    settings = with_key(settings, key)
    holding, node = HeldCertificate(settings.data_folder), peer_id_in(settings.data_folder)
    issue_by_key(Authority.of_key(key), holding, node, settings.zone, own_hosts(settings))
    protection = Protection.of_member(settings, trusting or trusting_of(settings), holding)
    async with (
        open_guard(settings) as guard,
        open_node(settings, store, protection, guard, seeds=seeds, **more) as process,
    ):
        yield process


@asynccontextmanager
async def running_tracker(settings, store, key, trusting=None, **more):
    settings = with_key(settings, key)
    folder = settings.data_folder
    trusting = trusting or trusting_of(settings, publisher=publisher_key(folder))
    custody = Custody(settings, peer_id_in(folder), CertificateHolders(folder))
    protection = Protection.of_member(settings, trusting, custody.holding)
    async with (
        open_guard(settings, pins=custody.issuer.pins if custody.issuer else (b"",)) as guard,
        open_tracker(folder, protection.keyring, guard, trusting) as tracker,
        open_tracker_process(settings, store, protection, tracker, custody, **more) as process,
    ):
        yield process
