"""Names that members know and this tracker does not: one that lost its state, or a second one."""

import time

import msgspec
import pytest

from strew.content.digest import ArtifactId
from strew.content.reference import Name
from strew.discovery.announce.naming import withdrawal_of
from strew.errors import NotFoundError, UnavailableError
from strew.protocol.publication import Publication, is_withdrawn
from tests.discovery.announce.makers import announce
from tests.tracker.members import Rumours
from tests.tracker.served import APP, Served, served, whole
from tests.tracker.signing import ALICES, Office

NAME = Name("app", "v1")
GIVEN = Publication(
    reference=str(NAME),
    artifact=APP.id,
    version=int(time.time() * 1000) + 5_000,
    size_bytes=APP.size_bytes,
    chunk_count=APP.chunk_count,
    published_s=1.0,
    name=APP.name,
)


def members(on: Served, *records: Publication, manifest: bytes = APP.raw) -> None:
    """Have members know these, and the manifest."""

    async def manifest_of(artifact: ArtifactId, **_only_held: bool) -> bytes:
        if not manifest:
            raise NotFoundError("no member that is known has it")
        return manifest

    rumours = Rumours(on.tracker)
    rumours.view.manifest = manifest_of  # type: ignore[method-assign]
    for record in records:
        rumours.publish(record)


async def taken_over(on: Served) -> Publication:
    """What the tracker makes of a name that was taken back elsewhere."""
    await on.tracker._take_over_names()
    found = on.state.publication(str(NAME))
    assert found is not None
    return found


@pytest.mark.parametrize("own", [True, False], ids=["signed here", "signed elsewhere"])
async def test_what_members_have_can_be_published_again(own: bool) -> None:
    async with served(keys=Office()) as on:
        members(on, GIVEN)
        await on.client.announce(announce(1, whole(origin=True)))
        assert await on.client.resolve(NAME) == GIVEN, "which a publisher takes for proof"
        if own:
            published = await on.client.publish(NAME, APP.id)
        else:
            draft = await on.client.draft(NAME, APP.id)
            published = await on.client.hand_in(NAME, ALICES.sign(draft, time.time()), ())
        assert published.version > GIVEN.version, "else nodes would not take it"
        assert on.state.publication(str(NAME)) == published == await on.client.resolve(NAME)


async def test_what_no_member_has_is_to_be_uploaded() -> None:
    async with served(keys=Office()) as on:
        members(on, GIVEN, manifest=b"")
        await on.client.announce(announce(1, whole(origin=True)))
        with pytest.raises(UnavailableError, match="is not known here"):
            await on.client.publish(NAME, APP.id)
        await on.client.put_manifest(APP.id, APP.raw)
        await on.client.publish(NAME, APP.id)


async def test_a_name_that_only_members_know_can_be_taken_back() -> None:
    async with served(keys=Office()) as on:
        members(on, GIVEN)
        taken = await on.client.withdraw(NAME)
        assert is_withdrawn(taken) and taken.version > GIVEN.version
        assert await on.client.names() == []
        with pytest.raises(NotFoundError):
            await on.client.withdraw(NAME)


@pytest.mark.parametrize("later_names", [False, True], ids=["next", "overtaken"])
async def test_a_name_that_was_taken_back_at_a_node_is_so_here(later_names: bool) -> None:
    """Else the tracker's handouts would go on to give it."""
    async with served(keys=Office()) as on:
        await on.client.put_manifest(APP.id, APP.raw)
        await on.client.announce(announce(1, whole(origin=True)))
        given = await on.client.publish(NAME, APP.id)
        taken = ALICES.sign_withdrawal(withdrawal_of(given, given.version, time.time()))
        if later_names:
            on.tracker.clock = lambda: time.time() + 60.0
            await on.client.publish(Name("other", "v1"), APP.id)
        members(on, taken)
        assert [name.reference for name in await on.client.names()] == ["other:v1"] * later_names
        found = await taken_over(on)
        assert found.version == taken.version and is_withdrawn(found)
        assert await taken_over(on) == found, "once is enough"
        handout = await on.client.announce(announce(2, follows=("app:*",)))
        assert handout.publications == (found,)


async def test_a_name_that_was_taken_back_by_a_clock_ahead_is_so_here() -> None:
    async with served(keys=Office()) as on:
        await on.client.put_manifest(APP.id, APP.raw)
        await on.client.announce(announce(1, whole(origin=True)))
        given = await on.client.publish(NAME, APP.id)
        taken = withdrawal_of(given, given.version, time.time() + 3 * 86_400.0)
        members(on, ALICES.sign_withdrawal(taken))
        assert (await taken_over(on)).version == taken.version
        assert not is_withdrawn(await on.client.publish(NAME, APP.id))


async def test_a_name_is_taken_back_by_whoever_may_sign_it() -> None:
    async with served(keys=Office()) as on:
        await on.client.put_manifest(APP.id, APP.raw)
        await on.client.announce(announce(1, whole(origin=True)))
        given = await on.client.publish(NAME, APP.id)
        draft = await on.client.withdraw(NAME, draft=True)
        assert await on.client.resolve(NAME) == given, "a draft changes nothing"
        taken = ALICES.sign_withdrawal(draft)
        assert await on.client.hand_in(NAME, taken, ()) == taken
        assert await on.client.names() == []
        given = await on.client.publish(NAME, APP.id)
        assert given.version > taken.version and await on.client.names() == [given]
        with pytest.raises(UnavailableError, match="is not above"):
            again = msgspec.structs.replace(taken, signatures=())
            await on.client.hand_in(NAME, ALICES.sign_withdrawal(again), ())
