"""A host of `strew cp` carries out its order. It runs in the process of the test, as does the
sharer."""

import dataclasses
import os
import socket
import subprocess
import sys
from contextlib import aclosing, asynccontextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

import strew
from strew.client.copy.messages import HostAddresses, Introduction
from strew.client.copy.order import Order
from strew.client.copy.receiver import receive
from strew.client.copy.source import Source, stamp_for
from strew.client.copy.tunnel import MESSAGES, SenderEnd, frame
from strew.client.push.request import Push
from strew.client.share import own_address, shared
from strew.client.share_request import Share
from strew.content.reference import Address
from strew.content.selection import EVERYTHING, Selection
from strew.errors import ProtocolError, StrewError, UsageError
from strew.protocol_number import OWN, PROTOCOL
from strew.settings.config import load
from strew.store.ingest.scanning import KeptAttributes
from strew.store.merge.rules import MERGING, MergeRules
from strew.tasks import Tasks
from tests.agent.gossiping_fleet import content, until, write
from tests.client.copy.local_hosts import portrait
from tests.client.listening import Heard
from tests.support.alone import LOCAL
from tests.support.alone import alone as alone
from tests.support.ports import own_port


@pytest.fixture(autouse=True)
def source(alone):
    for name in ("notes", "weights.bin"):
        write(Path("top/src", name), name.encode())


@asynccontextmanager
async def host_with(line, *, is_alone=True):
    """A host that finds a line on its standard input, which ends with the context. One that
    `is_alone` is told that there are no other hosts."""
    out, (reading, writing), saved = Heard(), os.pipe(), os.dup(0)
    os.dup2(reading, 0)
    try:
        async with Tasks() as tasks:
            with open(writing, "wb", buffering=0) as pipe:  # noqa: ASYNC230
                pipe.write(line)
                if line and is_alone:
                    pipe.write(frame(MESSAGES, msgspec.json.encode(Introduction(()))))
                out.send = pipe.write
                task = tasks.submit(receive(load().settings, out))
                yield out, task
            await task
    finally:
        os.dup2(saved, 0)
        os.close(saved), os.close(reading)


@asynccontextmanager
async def sharing(selection=EVERYTHING):
    """Gives a function that makes the order for a folder."""
    push = Push(source="top/src", kept=KeptAttributes(selection=selection))
    async with shared(
        Share(push=push, listen=Address(LOCAL, 0)), load().settings, Heard()
    ) as offer:
        source = dataclasses.replace(
            Source.of(path := Path("top/src")), stamp=stamp_for(path, offer.manifest, MERGING)
        )

        def order(folder, rules=MERGING, **fields):
            rules = dataclasses.replace(rules, selection=selection)
            fields = {"ticket": offer.ticket.text, "rules": rules, "source": source} | fields
            return msgspec.json.encode(Order(folder=folder.encode(), **fields)) + b"\n"

        order.offer = offer
        yield order


async def fetched(line):
    async with host_with(line) as (out, task):
        return await out.first("fetched", task)


@pytest.mark.slow
@pytest.mark.story
async def test_a_host_serves_at_the_given_port_until_its_input_ends():
    port = own_port()
    async with sharing() as order:
        async with host_with(order("new/folder", port=port)) as (out, task):
            result = await out.first("fetched", task)
            assert out.events[0] == {"type": "ready", "protocol": OWN.text}
            assert result["path"] == f"{os.getcwd()}/new/folder/src"
            ticket = order.offer.ticket
            await strew.aio.get(msgspec.structs.replace(ticket, port=port).text, "from the host")
            assert not task.done()
        with socket.create_server((LOCAL, port)):  # another program may have the port
            assert await fetched(order("other", port=port))
    assert os.listdir("new/folder") == ["src"]
    assert content(Path("new/folder/src/notes")) == b"notes"


@pytest.mark.slow
@pytest.mark.guard("lost data")
async def test_files_that_the_patterns_leave_out_are_not_deleted():
    for name in ("weights.bin", "stale"):
        write(Path("host/src", name), b"mine")
    async with sharing(Selection(exclude=("*.bin",))) as order:
        await fetched(order("host", rules=MergeRules(deletes="all")))
    assert sorted(os.listdir("host/src")) == ["notes", "weights.bin"]
    assert content(Path("host/src/weights.bin")) == b"mine"


async def test_a_host_that_has_the_source_itself_leaves_it_alone():
    before = portrait(Path("top"))
    async with sharing(Selection(exclude=("*.bin",))) as order:
        result = await fetched(order("top", MergeRules(replaces=True)))
        assert (result["fetched_bytes"], result["reused_bytes"]) == (0, len("notes"))
        assert result["path"] == f"{os.getcwd()}/top/src" and not any(result["merged"].values())
        with pytest.raises(UsageError, match="is inside the source"):
            await fetched(order("top/src"))
        assert portrait(Path("top")) == before
        os.utime("top/src/notes", (0, 0))
        with pytest.raises(UsageError, match="its files differ"):
            await fetched(order("top"))


@pytest.mark.slow
@pytest.mark.guard("invariant 3")
async def test_a_file_in_the_way_is_only_replaced_by_order():
    write(Path("host/src"), b"mine")
    async with sharing() as order:
        with pytest.raises(StrewError) as raised:
            await fetched(order("host", source=None))
        assert "--replace" in raised.value.hint and content(Path("host/src")) == b"mine"
        await fetched(order("host", MergeRules(replaces=True), source=None))
    assert content(Path("host/src/notes")) == b"notes"


async def test_a_host_without_an_order_ends_and_one_with_a_damaged_order_says_so():
    async with host_with(b"") as (out, _):
        pass
    assert [event["type"] for event in out.events] == ["ready"]
    with pytest.raises(UsageError, match="cannot read the order"):
        await fetched(b'{"ticket": 1, "protocol": "%b"}\n' % OWN.text.encode())
    with pytest.raises(ProtocolError, match=r"strew 9.1 .* do not work together"):
        await fetched(b'{"ticket": "", "protocol": "%d 9.1"}\n' % (PROTOCOL + 1))


# --- hosts that cannot connect to the sender -----------------------------------------------------


async def answer(out, offer, nodes):
    """Be the sender of a host, which is told of these nodes."""

    async def write(data):
        out.send(data)

    session, tunnels = SimpleNamespace(send=out.send, write=write), offer.process.port.tunnels
    async with aclosing(SenderEnd(session, own_address(offer.process), tunnels)) as tunnel:
        for place in count():
            await until(lambda place=place: len(out.events) > place)
            match out.events[place]:
                case {"type": "cut-off" | "serving"}:
                    out.send(frame(MESSAGES, msgspec.json.encode(Introduction(nodes))))
                case {"type": "tunnel", "stream": stream, "data": data}:
                    await tunnel.take(stream, data)


@pytest.mark.parametrize(
    ("is_cut_off", "knows_others", "folder", "said"),
    [
        (False, True, "host", ["serving", "met"]),
        (True, True, "host", ["cut-off", "serving", "met"]),
        (True, False, "host", ["cut-off", "tunnel", "serving"]),
        (True, True, "dry run", ["tunnel"]),
        (True, True, "top", ["tunnel"]),
    ],
)
async def test_a_host_tries_the_sender_then_other_hosts_and_then_its_tunnel(
    is_cut_off, knows_others, folder, said
):
    """The sharer stands in for the other host. One that fetches nothing asks for no other."""
    with socket.socket() as unheard:
        unheard.bind((LOCAL, 0))
        async with sharing() as order:
            ticket, rules = order.offer.ticket, MergeRules(is_dry_run=folder == "dry run")
            nodes = (HostAddresses((LOCAL,), ticket.port),) * knows_others
            if is_cut_off:
                ticket = msgspec.structs.replace(ticket, port=unheard.getsockname()[1])
            line = order(folder, ticket=ticket.text, rules=rules)
            async with host_with(line, is_alone=False) as (out, task), Tasks() as tasks:
                tasks.start(answer(out, order.offer, nodes))
                await out.first("fetched", task)
    kinds = dict.fromkeys(event["type"] for event in out.events)
    assert [kind for kind in kinds if kind != "alive"] == ["ready", *said, "fetched"]
    assert all(event["place"] == 0 for event in out.all("met"))
    assert content(Path(folder, "src/notes")) == b"notes" * (folder != "dry run")


async def test_a_host_that_waits_for_its_order_says_that_it_is_alive(monkeypatch):
    monkeypatch.setattr("strew.client.copy.receiver.ALIVE_EVERY_S", 0.01)
    async with host_with(b"") as (out, task):
        assert await out.first("alive", task)


@pytest.mark.slow
def test_a_host_refuses_an_input_whose_end_it_could_not_wait_for():
    words = [sys.executable, "-m", "strew", "cp", "--receive", "--json"]
    done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, timeout=60)
    assert done.returncode == UsageError.exit_code and b"is for the hosts" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("is_sender", [False, True])
async def test_a_host_says_that_its_port_is_taken_unless_it_is_the_sender(is_sender, monkeypatch):
    monkeypatch.setattr("strew.client.copy.receiver.is_own_address", lambda host: is_sender)
    async with (
        sharing() as order,
        host_with(order("host", port=order.offer.ticket.port)) as (out, task),
    ):
        notes = (await out.first("fetched", task))["notes"]
    assert any("is taken" in note for note in notes) != is_sender
