"""Manifests travel as patches or compressed, to those who ask for that."""

import pytest

from strew.api.client.arriving import Arriving
from strew.api.server.gate import Guard
from strew.errors import IntegrityError, NotFoundError
from strew.packing.manifests import packed, unpacked
from strew.protocol.name_index import NameIndex
from strew.security.access.confinement import Confinement
from strew.security.access.reading import Limit
from tests.api.arriving import on_its_way
from tests.packing.contents import NEW, OLD, folder
from tests.tracker.served import served

PATCH = packed(NEW.raw, OLD.raw)


def test_a_damaged_patch_or_another_base_is_an_error():
    assert unpacked(PATCH, OLD) == NEW.raw
    bodies = [PATCH[:end] for end in range(8, len(PATCH))] + [PATCH + b"x"]
    bodies += [PATCH[:at] + b"\xff" + PATCH[at + 1 :] for at in range(8, 14)]
    bodies += [PATCH[:22] + b"\xff" + PATCH[23:]]  # the offset of its range
    for body, base in [*((body, OLD) for body in bodies), (PATCH, None), (PATCH, NEW)]:
        with pytest.raises(IntegrityError):
            unpacked(body, base)


@pytest.mark.guard("A patch over HTTP needs the right to both versions")
@pytest.mark.parametrize(
    ("base", "caller", "is_patch"),
    [
        (OLD, "node", True),
        (OLD, "scoped token", False),
        (OLD, "ticket", False),
        (folder(3), "node", False),
        (None, "node", False),
    ],
)
async def test_a_patch_needs_a_base_that_both_have_and_the_caller_may_read(
    monkeypatch, base, caller, is_patch
):
    async with served() as on:
        for manifest in (OLD, NEW):
            await on.tracker.put_manifest(manifest.id, manifest.raw)
        if caller == "ticket":
            on.tracker.gate.guard = Guard(confinement=Confinement("app:2", NEW.id))
        elif caller == "scoped token":
            limit = Limit((("app:2",),), NameIndex, {OLD.id: "app:1", NEW.id: "app:2"}.get)
            monkeypatch.setattr("strew.api.server.gate.limit_of_caller", lambda: limit)
        assert await on.client.manifest(NEW.id, arriving := Arriving(base)) == NEW.raw
        assert arriving.size_bytes < len(NEW.raw) / 4
        assert (arriving.size_bytes < 500) == is_patch


async def test_a_caller_that_does_not_ask_gets_the_exact_bytes(monkeypatch):
    monkeypatch.setattr("strew.api.client.client.HAS_ZSTD", False)
    async with served() as on:
        await on.tracker.put_manifest(NEW.id, NEW.raw)
        await on.client.manifest(NEW.id, arriving := Arriving(OLD))
        assert arriving.size_bytes == len(NEW.raw)


async def test_an_arriving_patch_is_passed_on_only_to_those_who_can_apply_it(monkeypatch):
    async with on_its_way(monkeypatch) as (on, first):
        first.begin(len(PATCH))
        first.add(PATCH)
        first.verified()
        assert await on.client.held_manifest(NEW.id, 10.0, Arriving(OLD)) == NEW.raw
        with pytest.raises(NotFoundError):
            await on.client.held_manifest(NEW.id, 10.0)
