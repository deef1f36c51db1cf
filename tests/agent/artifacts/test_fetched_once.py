"""A machine on a slow link receives no chunk twice, and gets versions however often they come."""

import asyncio
import os
import random
from contextlib import asynccontextmanager
from functools import partial

import pytest

from strew.agent.artifacts.downloads import store_steps, twins
from strew.agent.artifacts.downloads.steps import Steps
from strew.agent.install.late import UNAVAILABLE_S
from strew.lifecycle.holds import HoldKind
from strew.tasks import stoppable
from tests.agent.gossiping_fleet import content, matching, member, push, serving, until, write

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

SIZE_BYTES = 3_000_000
RATE = 300_000
"""A version takes 10 s."""


class Shop:
    """An origin, and a node behind a slow link."""

    def __init__(self, folder, origin, node):
        self.folder, self.origin, self.node = folder, origin, node
        self.into, self.received_bytes = folder / "into", 0
        for name in ("put", "open_writer"):
            setattr(node.store, name, self.counting(getattr(node.store, name)))

    def counting(self, call):
        def counted(artifact, index, *rest):
            self.received_bytes += self.node.store.manifest(artifact).lengths[index]
            return call(artifact, index, *rest)

        return counted

    async def push(self, reference, end=b"", seed=1):
        data = random.Random(seed).randbytes(SIZE_BYTES) + end
        path = write(self.folder / f"source {seed} {end.decode()}/file", data)
        return await push(self.origin, path, reference), data

    async def until_received(self, share):
        await until(lambda: self.received_bytes >= share * SIZE_BYTES)

    async def until_installed(self, data):
        await until(lambda: not (self.node.artifacts.running or self.hidden()) and self.has(data))

    def has(self, data):
        paths = matching(self.into, "**/file")
        return any(content(path) == data for path in paths)

    def hidden(self):
        return matching(self.into, "**/.strew-*.part")


@asynccontextmanager
async def open_shop(folder, *, keep=None, **settings):
    settings |= {"rate_down_bytes_per_s": RATE, "pack": "never"}
    async with (
        serving(folder / "origin", keep=keep, pack="never") as origin,
        member(folder / "node", origin, into=folder / "into", **settings) as node,
    ):
        await until(lambda: origin.fleet.member(node.identity.node))
        yield Shop(folder, origin, node)


@pytest.mark.story
@pytest.mark.parametrize("layout", ["flat", "releases"])
@pytest.mark.parametrize(("tag", "keep"), [("2", None), ("1", None), ("2", 1)])
async def test_a_fix_during_a_download_costs_only_its_changes(tmp_path, layout, tag, keep):
    async with open_shop(tmp_path, layout=layout, keep=keep) as shop:
        await shop.push("app:1")
        await shop.until_received(0.67)
        _, fixed = await shop.push(f"app:{tag}", b"fix")
        await shop.until_installed(fixed)
        assert shop.received_bytes <= 1.1 * SIZE_BYTES


@pytest.mark.parametrize("copier", [store_steps, twins], ids=["first copying", "later copying"])
async def test_a_twin_that_ends_while_its_chunks_are_copied_is_read_again(
    tmp_path, monkeypatch, copier
):
    async with open_shop(tmp_path, layout="releases") as shop:
        first, _ = await shop.push("app:1")
        await shop.until_received(0.3)
        twin = shop.node.artifacts.running[first.artifact]
        settling, copied = asyncio.Event(), asyncio.Event()
        settle = Steps._settle

        async def settle_slowly(steps, transfer, work):
            if transfer is twin:
                settling.set()
                await copied.wait()
            await settle(steps, transfer, work)

        async def copy_slowly(work):
            result = await stoppable(work)
            if len(shop.node.artifacts.running) == 2:
                await settling.wait()
                copied.set()
            return result

        monkeypatch.setattr(Steps, "_settle", settle_slowly)
        monkeypatch.setattr(copier, "stoppable", copy_slowly)
        _, fixed = await shop.push("app:2", b"fix")
        await shop.until_installed(fixed)
        assert shop.received_bytes <= 1.1 * SIZE_BYTES


async def test_a_download_that_is_cancelled_and_wanted_again_goes_on(tmp_path):
    async with open_shop(tmp_path) as shop:
        record, data = await shop.push("other:1")
        manifest = shop.origin.store.manifest(record.artifact)
        want = partial(shop.node.artifacts.want, manifest.id, HoldKind.REQUEST, manifest=manifest)
        for share in (0.3, 0.6):
            with want():
                await shop.until_received(share)
            await asyncio.sleep(2)
        path = await want().finished
        assert content(path) == data and shop.received_bytes <= 1.1 * SIZE_BYTES


async def test_a_tag_that_is_removed_during_its_downloads_leaves_nothing(tmp_path):
    async with open_shop(tmp_path) as shop:
        for seed in (1, 2):
            await shop.push("app:1", seed=seed)
            await shop.until_received(0.2 * seed)
        assert len(shop.hidden()) == 2
        await shop.origin.tracker.withdraw("app:1")
        await until(lambda: not os.listdir(shop.into) and not shop.node.store.ids(), 5)


async def test_a_version_does_not_wait_for_a_twin_that_receives_nothing(tmp_path):
    async with open_shop(tmp_path, layout="releases") as shop:
        first, _ = await shop.push("app:1")
        await shop.until_received(0.3)
        shop.origin.artifacts.stop_serving(first.artifact)
        _, fixed = await shop.push("app:2", b"fix")
        await until(lambda: shop.has(fixed), twins.STALLED_S + 30)


@pytest.mark.parametrize("tag", ["{}", "latest"])
async def test_a_link_that_is_slower_than_the_pushes_come_gets_versions(tmp_path, tag):
    async with open_shop(tmp_path) as shop:
        pushed, installed = [], []
        for number in range(8):
            pushed.append((await shop.push(f"app:{tag.format(number)}", seed=number))[1])
            await asyncio.sleep(4)
            installed += [pushed.index(data) for data in pushed if shop.has(data)]
        assert len(set(installed)) >= 2 and installed == sorted(installed)
        await shop.until_installed(pushed[-1])


@pytest.mark.parametrize("end", ["removed", "gone back", "unavailable"])
async def test_a_late_download_is_not_installed_if_it_is_given_up(tmp_path, end):
    async with open_shop(tmp_path) as shop:
        pushed = []
        for number in range(4):
            pushed.append(await shop.push(f"app:{number}", seed=number))
            await shop.until_received(0.4 * (number + 1))
        (late, _), (_, last) = pushed[2:]
        assert list(shop.node.artifacts.running) == [late.artifact]
        if end == "removed":
            await shop.origin.tracker.withdraw(late.reference)
        elif end == "gone back":
            await shop.origin.tracker.withdraw("app:0")
            _, last = await shop.push("app:again", seed=0)
        else:
            shop.origin.artifacts.stop_serving(late.artifact)
        await until(lambda: content(shop.into / "file"), UNAVAILABLE_S + 30)
        assert shop.has(last)
