"""What the holder of a ticket can do to the other machines, with a node that is not confined."""

import random
import re
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, replace
from itertools import product
from pathlib import Path

import aiohttp
import pytest
from msgspec import structs

from strew.agent.process import Process
from strew.client.push.request import Push
from strew.client.share import shared
from strew.client.share_request import Share
from strew.client.tickets.fleet import NAME, joined
from strew.client.tickets.ticket import Ticket
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.discovery.announce.naming import withdrawal_of
from strew.errors import DeniedError, NotFoundError
from strew.library.calls import Reporter
from strew.lifecycle.holds import HoldKind
from strew.node import PublishedHere
from strew.protocol.envelope import reference_for
from strew.protocol.hidden import ManifestWanted, NewName
from strew.protocol.messages import swarm_key_of
from strew.protocol.records import Eviction
from strew.protocol_number import HEADER, OWN
from strew.security.access.confinement import Confinement
from strew.security.access.routes import ROUTES
from strew.settings.config import load
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import until
from tests.support.keyrings import keyring_of

pytestmark = pytest.mark.slow

LOCAL = "127.0.0.1"


@dataclass
class Machines:
    """The `victims` are the sharer and a receiver. Each of them also has the artifact `private`."""

    ticket: Ticket
    manifest: Manifest
    private: Manifest
    victims: tuple[Process, Process]
    holder: Process


@pytest.fixture
async def machines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Machines]:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    for name in ("w", "private"):
        (tmp_path / name).write_bytes(random.Random(name).randbytes(100_000))
    settings = structs.replace(load().settings, data=None)
    request = Share(push=Push(source=str(tmp_path / "w")), listen=Address(LOCAL, 0))
    async with AsyncExitStack() as stack:
        source = await stack.enter_async_context(shared(request, settings, Reporter(None)))
        nodes = []
        for name in ("receiver", "holder"):
            fleet, manifest = await stack.enter_async_context(joined(source.ticket, settings))
            if name == "holder":
                fleet = replace(fleet, confinement=Confinement(str(NAME)))
            store = stack.enter_context(closing(DiskStore(tmp_path / name)))
            nodes.append(await stack.enter_async_context(fleet.node(store)))
        receiver, holder = nodes
        addresses = source.ticket.addresses
        wish = receiver.artifacts.want(
            manifest.id, HoldKind.PATH, manifest=manifest, sources=addresses
        )
        await wish.transfer.finished
        for victim in (source.process, receiver):
            private = victim.store.ingest(tmp_path / "private")
            victim.artifacts.serve(private, origin=False, listed=False)
        yield Machines(source.ticket, manifest, private, (source.process, receiver), holder)


@pytest.mark.guard("A ticket is the right to read one artifact")
async def test_only_the_routes_for_reading_the_artifact_answer(machines: Machines) -> None:
    """The holder shows the certificate of a machine, an issuer and a publisher."""
    key, session = machines.ticket.key, machines.holder.clients.session
    assert session is not None
    node = machines.holder.identity.node
    keyrings = (
        keyring_of(node, of=key),
        keyring_of(node, is_issuer=True, of=key),
        keyring_of(of=key),
    )
    headers = {"Content-Type": "application/json", HEADER: OWN.text}
    for victim in machines.victims:
        answered = set()
        artifacts = (machines.manifest.id, machines.private.id)
        for artifact, row, keyring in product(artifacts, ROUTES, keyrings):
            path = re.sub(r"\{[^}]*\}", "w", row.path.replace("{id}", artifact))
            url = f"https://{Address(*victim.address)}{path}"
            async with session.request(
                row.method, url, headers=headers, ssl=keyring.client
            ) as answer:
                if answer.status not in (401, 403, 404, 405):
                    answered.add((row.op, "{id}" not in row.path or artifact))
        own = {(op, machines.manifest.id) for op in ("manifest", "files")}
        if victim is machines.victims[0]:  # only the sharer is asked who has the artifact
            own.add(("swarm", machines.manifest.id))
        assert answered == own | {(op, True) for op in ("healthz", "readyz", "node", "gossip")}
        client = machines.holder.clients.at(Address(*victim.address))
        assert (await client.node()).machine is None
        with pytest.raises((DeniedError, NotFoundError), match=r"only to read|no route"):
            await client.fetch(machines.private.id, [Address(*machines.holder.address)])


@pytest.mark.guard("A ticket is the right to read one artifact")
async def test_no_name_of_a_holder_counts(machines: Machines, tmp_path: Path) -> None:
    """It moves the name, withdraws it, adds another, and evicts both; by gossip and over links."""
    holder = machines.holder
    await until(lambda: all(p.names.present() for p in (holder, *machines.victims)))
    (original,) = holder.names.present()
    signatory, later = holder.trusting.signatory, structs.replace(original, signatures=())
    later = structs.replace(later, version=original.version + 1)
    records = [
        signatory.sign(structs.replace(later, artifact=machines.private.id), time.time()),
        signatory.sign(structs.replace(later, reference="other:1"), time.time()),
        signatory.sign_withdrawal(withdrawal_of(original, original.version, time.time())),
    ]
    holder.tell(PublishedHere(records[2]))
    for victim in machines.victims:
        reference = reference_for(Eviction, victim.identity.node)
        eviction = structs.replace(records[2], reference=reference)
        records.append(signatory.sign_withdrawal(structs.replace(eviction, signatures=())))
    assert all(map(holder.trusting.admits, records[2:]))
    for victim in machines.victims:
        link = await holder.port.dial(*victim.address)
        for record in records:
            link.send(NewName(0, record))
        await holder.link_manifests.manifest(link, machines.manifest.id)  # it has read them
    for record in records[:2]:
        holder.tell(PublishedHere(record))
    last = signatory.sign(structs.replace(later, version=records[2].version + 1), time.time())
    holder.tell(PublishedHere(last))  # it changes nothing, and shows that gossip has come
    for victim in machines.victims:
        await until(lambda victim=victim: last in victim.names.present())  # type: ignore[misc]
        assert list(victim.names.index().records()) == [last]
        assert victim.store.bitfield(machines.manifest.id).complete


@pytest.mark.guard("A ticket is the right to read one artifact")
async def test_peers_answer_nothing_about_another_artifact(machines: Machines) -> None:
    holder = machines.holder
    for victim in machines.victims:
        link, heard = await holder.port.dial(*victim.address), []
        holder.link_manifests.on_message = lambda _, part, heard=heard, **_how: heard.append(
            part.swarm
        )  # type: ignore
        for manifest in (machines.private, machines.manifest):
            link.send(ManifestWanted(swarm_key_of(manifest.id), 0))
        await until(heard.__len__)
        assert heard == [swarm_key_of(machines.manifest.id)]


@pytest.mark.guard("A ticket is the right to read one artifact")
async def test_without_the_ticket_nothing_is_read(machines: Machines) -> None:
    """Neither with the certificate of another ticket, nor with none, nor without TLS."""
    session, artifact = machines.holder.clients.session, machines.manifest.id
    assert session is not None
    stranger = keyring_of(machines.holder.identity.node).client
    stranger.verify_mode = ssl.CERT_NONE
    paths = (f"/files/{artifact}/w", f"/api/v1/artifacts/{artifact}/manifest", "/api/v1/node")
    for victim, path in product(machines.victims, paths):
        at = f"{Address(*victim.address)}{path}"
        for scheme in ("http", "https"):
            async with session.get(
                f"{scheme}://{at}", headers={HEADER: OWN.text}, ssl=False
            ) as answer:
                assert answer.status == 401
        with pytest.raises(aiohttp.ClientConnectionError):
            await session.get(f"https://{at}", ssl=stranger)
