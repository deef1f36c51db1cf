"""Which notices begin an early download, and what ends one. No chunk comes."""

import time

import pytest
from msgspec.structs import replace

from strew.agent.artifacts.running.targets import Followed
from strew.agent.install.early_downloads import RUNNING_MAX
from strew.lifecycle.holds import HoldKind
from strew.protocol.messages import Invited
from strew.security.trust.anchors import Anchor
from strew.security.trust.keys import SigningKey
from strew.security.trust.notice import Notice, encode_notice
from strew.security.trust.signing import Signatory
from tests.agent.artifacts.lone_node import without_retention as without_retention
from tests.agent.artifacts.stores import manifest_of
from tests.agent.gossiping_fleet import member
from tests.agent.install.uploads import STRANGER

PUBLISHER = Signatory((SigningKey(b"p" * 32),), 3600.0)


class Invitations:
    """A node that follows `app:*`. It has the manifest of each artifact from an earlier try."""

    def __init__(self, folder, node):
        self.folder, self.node, self.early = folder, node, node.follower.early

    def notice(self, content, version=1, *, reference="app:1", name="app", by=PUBLISHER, age_s=0):
        manifest = manifest_of(self.folder, content, name)
        self.node.store.begin(manifest, None)
        return by.sign_notice(reference, manifest, version, time.time() - age_s)

    async def begins(self, record, artifact=None, publisher=None):
        notice = encode_notice(Notice(record, publisher))
        await self.early.on_invited(Invited(artifact or record.artifact, ("127.0.0.1", 0), notice))
        return (artifact or record.artifact) in self.node.artifacts.running

    async def has_data(self, record):
        await self.node.artifacts.until_left()
        await self.node.artifacts.until_deleted(record.artifact)
        return self.node.store.find(record.artifact) is not None


@pytest.fixture
async def invited(tmp_path, without_retention):
    trust = (Anchor(PUBLISHER.keys[0]),)
    async with member(tmp_path / "node", into=tmp_path / "into", trust=trust) as node:
        yield Invitations(tmp_path, node)


async def test_a_notice_that_is_not_to_be_acted_on_begins_nothing(invited):
    good = invited.notice(b"good")
    for record in (
        invited.notice(b"1", reference="other:1"),
        invited.notice(b"2", reference="app:current"),
        invited.notice(b"3", by=STRANGER),
        invited.notice(b"4", age_s=86_400),
    ):
        assert not await invited.begins(record)
    assert not await invited.begins(good, invited.notice(b"5").artifact)
    known = invited.notice(b"6", name="tool")
    invited.node.names.add(replace(known, reference="other:2"))
    assert not await invited.begins(known)
    assert not invited.node.artifacts.running and await invited.begins(good)


async def test_only_a_later_notice_takes_a_place_and_one_that_ended_is_not_taken_again(invited):
    first, beside = invited.notice(b"first", 5), invited.notice(b"beside", 1, name="tool")
    assert await invited.begins(first) and await invited.begins(beside)
    assert not await invited.begins(invited.notice(b"older", 4))
    later = invited.notice(b"later", 6)
    assert await invited.begins(later)
    assert not await invited.has_data(first) and await invited.has_data(beside)
    invited.node.artifacts.revoke(later.artifact, [HoldKind.NOTICE])
    assert not await invited.begins(later)


@pytest.mark.slow
async def test_a_named_download_keeps_its_place_and_few_downloads_wait_for_names(invited):
    named = invited.notice(b"named")
    place = Followed(invited.folder / "into", named)
    await invited.node.artifacts.want(named.artifact, HoldKind.NAME, place).joined()
    assert not await invited.begins(invited.notice(b"later", 2))
    notices = [invited.notice(b"", name=str(number)) for number in range(RUNNING_MAX + 1)]
    assert [await invited.begins(one) for one in notices] == [True] * RUNNING_MAX + [False]


async def test_an_early_download_ends_when_its_name_is_no_longer_followed(invited):
    stays, goes = (invited.notice(b"", reference=f"app:{tag}", name=tag) for tag in "12")
    assert await invited.begins(stays) and await invited.begins(goes)
    invited.early.on_voided(stays.artifact)  # only a provisional artifact can be void
    invited.early.follow(("app:1",))
    assert await invited.has_data(stays) and not await invited.has_data(goes)
    assert not await invited.begins(invited.notice(b"", reference="app:3", name="3"))


async def test_an_early_download_belongs_to_its_name_once_that_has_come(invited):
    record = invited.notice(b"data")
    assert await invited.begins(record)
    assert invited.early.named(record.artifact).artifact == record.artifact
    invited.early.follow(())
    assert await invited.has_data(record)
