"""The mirrors of one node: creates their parts, and decides which programs may use them."""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from aiohttp import hdrs, web

from strew import tasks
from strew.api.formats.mirror_values import SourceRecord
from strew.api.formats.problem import HttpRefusal
from strew.api.server.gate import Handler, source_of
from strew.api.server.responses import json_response
from strew.discovery.gossip.protocol import Member
from strew.errors import (
    DeniedError,
    InputChangedError,
    NotFoundError,
    PeerError,
    UnavailableError,
)
from strew.mirrors.compat import imports as released_imports
from strew.mirrors.compat.migration import Migration
from strew.mirrors.compat.peers import ReleasedLeases, copy_request_in, send_copy
from strew.mirrors.coordination.coordinator import answer_node
from strew.mirrors.coordination.leases import Leases
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import AtLocation
from strew.mirrors.engine.reports import Reports
from strew.mirrors.host import Host, OriginProcess
from strew.mirrors.hub import Hub, reasons_for_clients
from strew.mirrors.imports.imports import ImportHandlers, Imports
from strew.mirrors.imports.stored_files import find_file
from strew.mirrors.oci.evidence import Evidence
from strew.mirrors.oci.images import Images
from strew.mirrors.oci.prefetch import Prefetcher
from strew.mirrors.oci.registry import RegistryHandlers
from strew.mirrors.serving.resumes import Resumes
from strew.mirrors.serving.sending import Sender, read_all, refusal_of
from strew.mirrors.sources.addresses import Sources
from strew.mirrors.sources.repositories import PAGE_BYTES_MAX, Page
from strew.mirrors.sources.web import Location
from strew.mirrors.url import UrlMirror
from strew.protocol.messages import PeerId
from strew.security.access.routes import HF_WRITES, OCI_WRITES
from strew.settings.settings import Settings
from strew.tasks import in_thread


class Mirrors:
    """Handlers to be given to the process, which `running` connects to it. Every process decides
    who reads, if it is asked; only one with the setting `mirror` serves programs."""

    def __init__(self, settings: Settings, *, is_tracker: bool = False) -> None:
        self._settings = settings
        now = asyncio.get_running_loop().time
        self._leases = Leases(
            now,
            self._member,
            is_tracker=is_tracker,
            is_strict=self._is_strict,
            is_near=self._is_near,
        )
        self._released = ReleasedLeases(
            now, self._leases, is_tracker=is_tracker, is_strict=self._is_strict
        )
        self._allowed = [ipaddress.ip_network(text) for text in settings.mirror_allow]
        self._running: _Running | None = None

    def _is_strict(self) -> bool:
        return self._running is None or self._running.host.is_strict()

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {
            **ImportHandlers(lambda: self._required().imports).handlers(),
            "reading": partial(answer_node, self._leases, self._member),
            "lease": self._released.answer,
            "copy": self._copy,
            "transfers": self._transfers,
            "url": self._url,
            **dict.fromkeys(("hf", "hf-paths", *HF_WRITES.values()), self._hf),
            **dict.fromkeys(("oci", *OCI_WRITES.values()), self._oci),
        }

    @asynccontextmanager
    async def running(self, process: OriginProcess) -> AsyncIterator[None]:
        """Serve while the process runs."""
        host = Host(process)
        self._running = running = _Running(host, self._settings, self._leases)
        try:
            await in_thread(running.open)
            works: dict[str, tasks.Work] = {
                "reports of contents": running.reports.run,
                "migration": running.migration.run,
                "resumes": running.resumes.run,
                "images": partial(host.run_prefetches, running.prefetcher.fetch),
            }
            async with tasks.running(works):
                yield
        finally:
            self._running = None
            await running.close()

    def _is_near(self, peer: PeerId) -> bool:
        return self._running is not None and self._running.host.is_near(peer)

    def _member(self, peer: PeerId) -> Member | None:
        return self._running.host.member(peer) if self._running is not None else None

    async def _url(self, request: web.Request) -> web.StreamResponse:
        return await self._admit(request, "url").urls.answer(request)

    async def _hf(self, request: web.Request) -> web.StreamResponse:
        with reasons_for_clients():
            return await self._admit(request, "hf").hub.answer(request)

    async def _oci(self, request: web.Request) -> web.StreamResponse:
        return await self._admit(request, "oci").registry.answer(request)

    async def _transfers(self, _request: web.Request) -> web.Response:
        """List all transfers, including the downloads from outside."""
        others = await self._required().host.transfers()
        found = [*self._leases.downloads.summaries(), *others]
        return json_response(sorted(found, key=lambda summary: -summary.published_unix_s))

    async def _copy(self, request: web.Request) -> web.StreamResponse:
        wanted, running = await copy_request_in(request), self._required()
        return await send_copy(request, wanted, running.host, running.contents)

    def _admit(self, request: web.Request, mirror: str) -> _Running:
        """Refuse all but this machine and the networks of the setting `mirror-allow`, and everybody
        if the mirror is not open."""
        if mirror not in self._settings.mirror:
            raise HttpRefusal(
                404,
                NotFoundError.code,
                f"/{'v2' if mirror == 'oci' else mirror}/ is off here",
                f"start this node with --mirror {mirror}",
            )
        caller = source_of(request)
        try:
            address = ipaddress.ip_address(caller)
        except ValueError:
            address = None
        if address is None or not (
            address.is_loopback or any(address in network for network in self._allowed)
        ):
            raise HttpRefusal(
                403,
                DeniedError.code,
                "only programs on this machine may download through it",
                f"start this node with --mirror-allow {caller}",
            )
        return self._required()

    def _required(self) -> _Running:
        if self._running is None:
            # a refusal, as a StrewError would be logged for each request
            raise HttpRefusal(
                503, UnavailableError.code, "this process starts or stops", "try again"
            )
        return self._running


class _Running:
    """What exists while the process runs."""

    def __init__(self, host: Host, settings: Settings, leases: Leases) -> None:
        self.host = host
        self.sources = Sources(
            settings, host.count_source_bytes, self._page, partial(find_file, host)
        )
        host.on_fleet_state(self.sources.repositories.forget_shared)
        host.on_departure(leases.on_departed)
        self.hub = Hub(self.sources.repositories, self.send)
        self.reports = Reports(host, leases)
        self.migration = Migration(host, self.reports.add)
        self.contents = Contents(host, self.reports, self.migration.take)
        self.resumes = Resumes(settings.data_folder)
        self._sender = Sender(self.resumes)
        self.urls = UrlMirror(self.sources.urls, self.contents, self._sender)
        self.images = Images(settings, self.contents, host.count_source_bytes, host.is_strict)
        asks_login = settings.oci_private == "challenge"
        evidence = Evidence(self.images.registries, host.image_pulls, asks_login=asks_login)
        self.registry = RegistryHandlers(
            self.images, self.contents, self._sender, evidence, asks_login=asks_login
        )
        self.prefetcher = Prefetcher(host, self.images, self.contents)
        self.imports = Imports(
            host, self.sources, self.prefetcher, self.contents, partial(released_imports.find, host)
        )

    def open(self) -> None:
        """Read what an earlier process left."""
        self.migration.load()
        released_imports.take_over(self.host.store, self.host.settings.data_folder)
        self.resumes.load()

    async def close(self) -> None:
        """End all downloads, and the leases of this node."""
        await self.imports.close()
        await self.contents.close()
        await self.migration.close()
        await self.images.close()
        await self.sources.close()
        await self.resumes.save()

    async def send(
        self, request: web.Request, location: Location, record: SourceRecord
    ) -> web.StreamResponse:
        """Answer with a file of the hub. Raises HttpRefusal or StrewError if it cannot be had."""
        self._sender.check(request, location)
        with self.contents.open(AtLocation(location)) as content:
            try:
                return await self._sender.send(request, content, location, record)
            except (PeerError, InputChangedError) as error:
                raise refusal_of(error) from None

    async def _page(self, location: Location) -> Page:
        """An answer of the hub's API, read once for the fleet. In profile strict no other node has
        a say in which digests a model has."""
        if self.host.is_strict():
            return await self.sources.repositories.own_page(location)
        with self.contents.open(AtLocation(location)) as content:
            body = await read_all(content, PAGE_BYTES_MAX)
            return Page(body, (await content.described()).headers.get(hdrs.LINK, ""))
