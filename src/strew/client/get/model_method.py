"""Downloads a model of the hub (hf://), which a process of the fleet reads."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from strew.client.access import Access
from strew.client.connection import Found
from strew.client.get.method import Show, want, while_provisional
from strew.client.get.request import Get, target_for
from strew.client.get.swarm_methods import SwarmMethod
from strew.client.machine.data_folders import is_local
from strew.client.output.listener import Listener
from strew.client.remote_sources import Import
from strew.content.manifest import Manifest
from strew.content.selection import EVERYTHING, Selection
from strew.settings.settings import Settings
from strew.tasks import Tasks, in_thread

if TYPE_CHECKING:
    from strew.agent.artifacts.running.holds import Place, Wish
    from strew.agent.artifacts.running.transfer import Transfer
    from strew.agent.process import Process


class ModelMethod(SwarmMethod, frozen=True, kw_only=True):
    """Downloads from the process that reads a model. Until it has all, the manifest may be
    provisional."""

    model: Import

    def left_to_select(self, selection: Selection) -> Selection:
        return EVERYTHING  # the process that reads the model has selected

    async def from_own_node(self) -> None:
        return None

    @asynccontextmanager
    async def in_background(self) -> AsyncIterator[None]:
        """Keep the model at the process that reads it."""
        async with Tasks() as renewals:
            renewals.start(self.model.hold())
            yield

    async def wish(self, agent: Process, target: Place, show: Show) -> Wish:
        sources = self.access.sources or (self.model.client.address,)
        # without `only_sources`, all would come over the network twice
        only_sources = bool(self.access.sources) or is_local(sources[0])
        wish_for = partial(
            want, agent.artifacts, target=target, sources=sources, only_sources=only_sources
        )
        wish = wish_for(self.manifest)
        if not self.manifest.is_provisional:
            return wish

        def look(early: Transfer) -> None:
            for key in set(self.model.report.readers) - early.reader_keys:
                agent.feeds.accept_reader(early, key)
            show(early)

        artifact = await while_provisional(self.model.finish(), wish, look)
        raw = await self.model.client.manifest(artifact)
        return wish_for(await in_thread(Manifest.parse, raw), converts=wish)


async def find_model(
    request: Get, settings: Settings, out: Listener, running: AsyncExitStack
) -> ModelMethod:
    """Have the fleet read a model. Raises ConfigurationError if the token is not enough."""
    access = replace(Access.of(settings), sources=request.sources, keeper=running)
    await access.require_peer("for a model at the hub")
    origin = await running.enter_async_context(access.tracker())
    model = Import(
        origin,
        request.reference,
        hf_cache=request.hf_cache,
        selection=request.selection,
        is_patient=request.has_deadline,
        out=out,
    )
    manifest = await _begin_model(model, request, out)
    model.warn(out)
    found = Found(manifest.id, request.reference, None)
    return ModelMethod(access=access, found=found, manifest=manifest, model=model)


async def _begin_model(model: Import, request: Get, out: Listener) -> Manifest:
    """The provisional manifest of a model, unless the command needs the final one. It also does
    where an earlier version may be, since only that one says which chunks are the same."""
    waits = bool(request.sources) or request.rules.is_dry_run
    with closing(out.progress()) as progress:
        while model.artifact is None and not waits:
            await model.poll(progress)
            manifest = await model.provisional()
            if manifest is not None:
                waits = _has_content(target_for(replace(request, replace=True), manifest))
                if not waits:
                    return manifest
        artifact = await model.finish(progress)
    return Manifest.parse(await model.client.manifest(artifact))


def _has_content(target: Path | None) -> bool:
    """Whether something is at a target already. True for standard output too: its download is
    resumed by the final id."""
    if target is None or not target.is_dir():
        return target is None or target.exists()
    with suppress(OSError), os.scandir(target) as entries:
        return any(entries)
    return True
