"""Manifests and names reach nodes behind NAT over their links."""

import asyncio
import random
from functools import partial
from types import SimpleNamespace

import pytest

from strew.agent.links.manifests import LinkManifests
from strew.content.digest import artifact_id_of
from strew.discovery.announce.address import within_nat
from strew.discovery.announce.protocol import Peer
from strew.discovery.gossip.protocol import Member
from strew.errors import IntegrityError, NotFoundError
from strew.node import Obtain
from strew.node.pending import PublishedHere
from strew.protocol import codec
from strew.protocol.hidden import PART_BYTES, NewName
from strew.protocol.messages import LinkUp, MessageReceived, Send, swarm_key_of
from strew.protocol.publication import Publication
from tests.node.play import FILE, HIGHER, LOWER, Play
from tests.packing.contents import NEW, OLD

RAW = random.Random(1).randbytes(2 * PART_BYTES + 256)
ARTIFACT = artifact_id_of(RAW)


class End:
    """One end of a link, whose messages pass the codec."""

    host = "10.0.0.1"

    def __init__(self, manifests):
        self.peers = LinkManifests(SimpleNamespace(spawn=asyncio.create_task), {}, manifests)
        self.sent_bytes, self.is_confined = 0, False
        self.other = None

    def send(self, message):
        frame = codec.encode(message)
        received = codec.decode(frame[4], frame[5:])
        self.sent_bytes += len(frame)
        deliver = partial(self.other.peers.on_message, is_confined=self.other.is_confined)
        asyncio.get_running_loop().call_soon(deliver, self.other, received)


def asker_of(raw, *others):
    asker = End({})
    held = (SimpleNamespace(raw=raw, id=ARTIFACT), *others)
    holder = End({swarm_key_of(each.id): each for each in held if each.raw})
    asker.other, holder.other = holder, asker
    return asker


async def test_a_manifest_of_several_parts_comes_to_all_who_ask():
    asker = asker_of(RAW)
    requests = [asker.peers.manifest(asker, ARTIFACT) for _ in range(2)]
    assert await asyncio.gather(*requests) == [RAW, RAW]


@pytest.mark.parametrize(
    ("raw", "error"), [(b"", NotFoundError), (RAW[1:], IntegrityError)], ids=["none", "wrong"]
)
async def test_a_missing_or_wrong_manifest_is_an_error(raw, error):
    asker = asker_of(raw)
    with pytest.raises(error):
        await asker.peers.manifest(asker, ARTIFACT)


@pytest.mark.parametrize(
    ("held", "is_confined", "is_patch"),
    [((NEW, OLD), False, True), ((NEW,), False, False), ((NEW, OLD), True, False)],
)
async def test_a_manifest_is_a_patch_or_else_compressed(held, is_confined, is_patch):
    asker = asker_of(b"", *held)
    asker.other.is_confined = is_confined
    assert await asker.peers.manifest(asker, NEW.id, base=OLD) == NEW.raw
    assert asker.other.sent_bytes < len(NEW.raw) / 2
    assert (asker.other.sent_bytes < 500) == is_patch


async def test_tasks_with_different_bases_both_get_the_manifest():
    asker = asker_of(b"", NEW, OLD)
    requests = [asker.peers.manifest(asker, NEW.id, base=base) for base in (OLD, None)]
    assert await asyncio.gather(*requests) == [NEW.raw, NEW.raw]


async def test_a_manifest_above_the_limit_is_left_to_http():
    asker = asker_of(RAW)
    with pytest.raises(NotFoundError):
        await asker.peers.manifest(asker, ARTIFACT, len(RAW) - 1)


@pytest.mark.parametrize(
    ("asker", "expected"), [("192.0.2.1", "192.168.1.7"), ("192.0.2.2", "192.0.2.1")]
)
def test_only_machines_behind_the_same_nat_get_the_private_address(asker, expected):
    members = {LOWER: Member(LOWER, "192.168.1.7", 7301)}
    assert within_nat(Peer(LOWER, "192.0.2.1", 7301), asker, members.get).host == expected


NAME = Publication(
    reference="app:1",
    artifact=FILE,
    version=5,
    size_bytes=1,
    chunk_count=1,
    published_s=1.0,
    name="app",
)


def test_a_new_name_is_sent_to_peers_behind_nat_alone():
    members = [Member(LOWER, "192.168.1.7", 7301), Member(HIGHER, "10.0.0.9", 7301)]
    play = Play(trackers=(), seeds=(), reached_at="10.0.0.5", known=members)
    for member in members:
        play.node.gossip._membership.table[member.id] = member
        play.do(LinkUp(member.id, f"10.0.0.{member.id[0]}", 7301, "", False))
    actions = play.do(PublishedHere(NAME))
    assert [action for action in actions if isinstance(action, Send)] == [
        Send(LOWER, NewName(0, NAME))
    ]


@pytest.mark.parametrize(
    ("follows", "is_trusted", "fetches"),
    [("app:*", True, 1), ("other:*", True, 0), ("app:*", False, 0)],
)
def test_a_name_from_a_link_is_fetched_once_if_followed_and_trusted(follows, is_trusted, fetches):
    play = Play(
        trackers=(),
        seeds=(),
        reached_at="10.0.0.5",
        follows=(follows,),
        admits=lambda _: is_trusted,
    )
    play.links(LOWER)
    actions = []
    for _ in range(2):
        actions += play.do(MessageReceived(LOWER, NewName(0, NAME))) + play.wait(6.0)
    assert sum(isinstance(action, Obtain) for action in actions) == fetches
    assert (play.node.gossip.named("app:1") is not None) == is_trusted


@pytest.mark.parametrize(("links", "is_sent"), [(10, True), (11, False)])
async def test_a_node_with_few_links_takes_a_larger_manifest(links, is_sent):
    raw = RAW[:50_000]
    manifest = SimpleNamespace(raw=raw, id=artifact_id_of(raw))
    asker = asker_of(b"", manifest)
    asker.peer, asker.is_far = 0, False
    node = SimpleNamespace(
        joined_early=lambda key: [0],
        is_hidden=lambda peer: False,
        sites=SimpleNamespace(peers=lambda far: [0]),
    )
    asker.peers = LinkManifests(SimpleNamespace(node=node), dict.fromkeys(range(links), asker), {})
    found = await asker.peers.from_inviter(manifest.id, only_hidden=False, asked=set())
    assert (found == raw) == is_sent
