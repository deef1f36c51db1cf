"""The settings and the first contact of a node in the fleet of a ticket."""

import os
import socket
from pathlib import Path

import pytest
from msgspec.structs import replace

from strew.client.push.request import Push
from strew.client.share import shared
from strew.client.share_request import Share
from strew.client.tickets.fleet import (
    NAME,
    Contact,
    first_to_accept,
    fleet_settings,
    is_free,
    joined,
)
from strew.client.tickets.ticket import Ticket
from strew.content.reference import Address
from strew.errors import InputChangedError, IntegrityError, UnavailableError, UsageError
from strew.settings.config import load
from tests.agent.artifacts.stores import manifest_of
from tests.client.listening import Heard
from tests.mirrors.web_server import Source
from tests.support.alone import LOCAL
from tests.support.alone import alone as alone
from tests.support.node_settings import KEY

OF_ANOTHER_FLEET = {
    "join": (Address("tracker", 7301),),
    "follow": ("app:*",),
    "token": "token",
    "trust": ("key",),
    "sign_with": Path("key"),
    "dht_open": True,
    "mirror": ("oci",),
    "store_limit_bytes": 1,
    "keep": 1,
    "keep_for_s": 1.0,
    "tls_issuer": Path("issuer"),
}


@pytest.mark.parametrize("encrypts", [False, True])
def test_a_node_keeps_the_settings_of_its_machine_and_none_of_another_fleet(tmp_path, encrypts):
    certificate = dict.fromkeys(("tls_ca", "tls_cert", "tls_key"), Path("elsewhere"))
    own = replace(
        load().settings, **OF_ANOTHER_FLEET, **certificate, zone="eu", plain_payload=encrypts
    )
    settings = fleet_settings(own, KEY, tmp_path, Address(LOCAL, 1), encrypts=encrypts)
    assert not [name for name in OF_ANOTHER_FLEET if getattr(settings, name)]
    assert (settings.zone, settings.data, settings.fleet_key) == ("eu", tmp_path, KEY.text)
    assert not [name for name in certificate if getattr(settings, name)]
    assert settings.plain_payload != encrypts, "only the ticket decides"


@pytest.mark.parametrize("is_tunnel", [False, True])
async def test_a_node_is_confined_to_the_artifact_of_its_ticket(tmp_path, is_tunnel):
    manifest, sharer = manifest_of(tmp_path), Address(LOCAL, 1)
    ticket = Ticket(KEY, manifest.id, (LOCAL,), 1, False)

    def answering(raw):
        async def reach(ticket, clients):
            return Contact(sharer, raw, is_tunnel)

        return joined(ticket, load().settings, 7400, reach)

    async with answering(manifest.raw) as (fleet, _):
        assert (fleet.confinement.artifact, fleet.settings.follow) == (manifest.id, (str(NAME),))
        assert fleet.seeds == (() if is_tunnel else (sharer,))
        host, port = fleet.settings.listen
        assert (host == LOCAL, port) == (not is_tunnel, 7400)
    with pytest.raises(IntegrityError, match="another artifact"):
        async with answering(manifest_of(tmp_path, b"other").raw):
            pass


async def test_a_sharer_out_of_reach_is_named_with_the_cause(tmp_path, monkeypatch):
    monkeypatch.setattr("strew.client.tickets.fleet.REACH_WITHIN_S", 0)
    monkeypatch.setattr("strew.client.tickets.fleet.REACH_TRIES", 1)
    with socket.socket() as closed:
        closed.bind((LOCAL, 0))
        ticket = Ticket(KEY, manifest_of(tmp_path).id, (LOCAL,), closed.getsockname()[1], True)
        with pytest.raises(UnavailableError, match=r"shares it at .*onnection refused"):
            async with joined(ticket, load().settings):
                pass


async def test_an_address_that_refuses_is_passed_over():
    with socket.socket() as closed, socket.create_server((LOCAL, 0)) as listening:
        closed.bind((LOCAL, 0))
        addresses = [Address(*each.getsockname()) for each in (closed, listening)]
        assert await first_to_accept(addresses) == addresses[1]
        assert await first_to_accept(addresses[:1]) is None


@pytest.mark.parametrize(
    ("source", "name", "message"),
    [("", None, "is empty"), (None, None, "needs a name"), (None, "../up", "--file-name")],
)
def test_what_cannot_be_shared(source, name, message):
    with open(os.devnull, "rb") as stream, pytest.raises(UsageError, match=message):
        Share(push=Push(source=stream if source is None else source), input_name=name)


@pytest.mark.guard("false success")
async def test_an_empty_address_is_shared_only_on_purpose():
    with Source({"/w.bin": b""}) as server:
        request = Share(push=Push(source=server.url("/w.bin")), listen=Address(LOCAL, 0))
        with pytest.raises(IntegrityError, match="address is empty"):
            async with shared(request, load().settings, Heard()):
                pass
        request = Share(push=Push(source=server.url("/w.bin"), size_bytes=0), listen=request.listen)
        async with shared(request, load().settings, Heard()) as source:
            assert source.manifest.size_bytes == 0


async def test_a_sharer_is_the_origin_until_its_file_is_found_changed():
    request = Share(push=Push(source="m/w.bin"), listen=Address(LOCAL, 0))
    async with shared(request, load().settings, Heard()) as source:
        assert source.process.swarms.serves_all(source.ticket.artifact)
        os.truncate("m/w.bin", 1)
        source.process.store.verify(source.manifest.id)
        with pytest.raises(InputChangedError, match=r"m/w\.bin' changed"):
            await source.watch()


@pytest.mark.slow
async def test_a_sharer_that_has_packed_has_a_base_for_the_next_version():
    request = Share(push=Push(source="m/sub dir/a%20#?.txt"), listen=Address(LOCAL, 0))
    for bases in (0, 1):
        async with shared(request, load().settings, Heard()) as source:
            assert len(source.process.packs.given) == bases
            source.process.packs.has_packed.set()


def test_a_port_that_is_taken_is_not_free():
    with socket.create_server((LOCAL, 0)) as taken:
        assert is_free(0) and not is_free(taken.getsockname()[1])
