"""The mirrors of one node: decides which programs may use them, and when their parts are loaded.

Every node coordinates readers and reports its contents. The rest, strew.mirrors.parts, is loaded at
the start if a mirror is open, and otherwise for the first import or image."""

from __future__ import annotations

import asyncio
import ipaddress
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

from aiohttp import web

from strew import tasks
from strew.api.formats.problem import HttpRefusal
from strew.api.server.gate import Handler, source_of
from strew.api.server.responses import json_response
from strew.content.digest import ArtifactId
from strew.discovery.gossip.protocol import Member
from strew.errors import DeniedError, NotFoundError, UnavailableError
from strew.late_imports import import_late
from strew.mirrors.coordination.coordinator import answer_node
from strew.mirrors.coordination.leases import Leases
from strew.mirrors.coordination.roles import NODE, CoordinatorRole
from strew.mirrors.engine.reports import ContentReports
from strew.mirrors.host import Host, ImageAttempt, OriginProcess
from strew.mirrors.hub_errors import reasons_for_clients
from strew.mirrors.imports.handlers import ImportHandlers
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.protocol.messages import PeerId
from strew.security.access.routes import HF_WRITES, OCI_WRITES
from strew.settings.settings import Settings
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.mirrors.imports.imports import Imports
    from strew.mirrors.parts import MirrorParts


class Mirrors:
    """Handlers to be given to the process, which `running` connects to it. Every process decides
    who reads, if it is asked; only one with the setting `mirror` serves programs. `policy` is the
    widest for any of its readings."""

    def __init__(
        self,
        settings: Settings,
        role: CoordinatorRole = NODE,
        policy: LoginPolicy = LoginPolicy.NAMED,
    ) -> None:
        self._settings, self._role, self._policy = settings, role, policy
        self._leases = Leases(
            asyncio.get_running_loop().time,
            self._member,
            admit_tracker_question=role.admit_tracker_question,
            is_in_tracker_site=self._is_in_tracker_site,
        )
        self._allowed = [ipaddress.ip_network(text) for text in settings.mirror_allow]
        self._running: _Running | None = None

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {
            **ImportHandlers(self._imports).handlers(),
            "reading": partial(answer_node, self._leases, self._member),
            "transfers": self._transfers,
            "url": self._url,
            **dict.fromkeys(("hf", "hf-paths", *HF_WRITES.values()), self._hf),
            **dict.fromkeys(("oci", *OCI_WRITES.values()), self._oci),
        }

    @asynccontextmanager
    async def running(self, process: OriginProcess) -> AsyncIterator[None]:
        """Serve while the process runs."""
        host = Host(process)
        self._running = running = _Running(host, self._settings, self._leases, self._policy)
        try:
            works: dict[str, tasks.Work] = {
                "reports of contents": running.reports.run,
                "limit of the cache": host.keep_cache_limit,
                "images": partial(host.run_prefetches, running.fetch_image),
            }
            if self._settings.mirror:
                resumes = (await running.parts()).resumes
                await in_thread(resumes.load)
                works["resumes"] = resumes.run
            async with tasks.running(works):
                yield
        finally:
            self._running = None
            await running.close()

    def _is_in_tracker_site(self, peer: PeerId) -> bool:
        return self._running is not None and self._role.is_in_tracker_site(self._running.host, peer)

    def _member(self, peer: PeerId) -> Member | None:
        return self._running.host.member(peer) if self._running is not None else None

    async def _url(self, request: web.Request) -> web.StreamResponse:
        return await (await self._admit(request, "url")).urls.answer(request)

    async def _hf(self, request: web.Request) -> web.StreamResponse:
        with reasons_for_clients():
            return await (await self._admit(request, "hf")).answer_hub(request)

    async def _oci(self, request: web.Request) -> web.StreamResponse:
        return await (await self._admit(request, "oci")).registry.answer(request)

    async def _transfers(self, _request: web.Request) -> web.Response:
        """List all transfers, including the downloads from outside."""
        others = await self._required().host.transfers()
        found = [*self._leases.downloads.summaries(), *others]
        return json_response(sorted(found, key=lambda summary: -summary.published_unix_s))

    async def _imports(self) -> Imports:
        return (await self._required().parts()).imports

    async def _admit(self, request: web.Request, mirror: str) -> MirrorParts:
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
        return await self._required().parts()

    def _required(self) -> _Running:
        if self._running is None:
            # a refusal, as a StrewError would be logged for each request
            raise HttpRefusal(
                503, UnavailableError.code, "this process starts or stops", "try again"
            )
        return self._running


class _Running:
    """What exists while the process runs."""

    def __init__(self, host: Host, settings: Settings, leases: Leases, policy: LoginPolicy) -> None:
        self.host = host
        self._settings, self._policy = settings, policy
        host.on_departure(leases.on_departed)
        self.reports = ContentReports(host, leases)
        self._parts: MirrorParts | None = None
        self._loading = asyncio.Lock()
        """Keeps many first requests from taking a thread each."""
        self._is_closed = False

    async def parts(self) -> MirrorParts:
        """Return the parts that read and serve contents; the first call imports and creates them.
        Raises UnavailableError if that is not possible now."""
        async with self._loading:
            if self._parts is None:
                await import_late("strew.mirrors.parts")
                from strew.mirrors.parts import MirrorParts

                if self._is_closed:
                    raise UnavailableError("this process stops", hint="try again")
                self._parts = MirrorParts(self.host, self._settings, self.reports, self._policy)
            return self._parts

    async def fetch_image(self, attempt: ImageAttempt) -> list[ArtifactId]:
        """Bring an image that this node follows, and return the artifacts of its parts."""
        return await (await self.parts()).prefetcher.fetch(attempt)

    async def close(self) -> None:
        """End all downloads, and the leases of this node."""
        self._is_closed = True
        if self._parts is not None:
            await self._parts.close()
