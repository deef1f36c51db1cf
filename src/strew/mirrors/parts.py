"""Creates the parts of the mirrors that read sources and serve programs.

Most nodes never use them, so strew.mirrors.service imports this module only when it is needed."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from strew.api.formats.mirror_values import SourceRecord
from strew.errors import InputChangedError, PeerError
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import AtLocation
from strew.mirrors.engine.reports import ContentReports
from strew.mirrors.host import Host
from strew.mirrors.hub import Hub
from strew.mirrors.imports.imports import Imports
from strew.mirrors.imports.stored_files import find_file
from strew.mirrors.oci.evidence import Evidence
from strew.mirrors.oci.images import Images
from strew.mirrors.oci.prefetch import Prefetcher
from strew.mirrors.oci.registry import RegistryHandlers
from strew.mirrors.serving.resumes import Resumes
from strew.mirrors.serving.sending import Sender, refusal_of
from strew.mirrors.sources.addresses import Sources
from strew.mirrors.sources.http.web import Location
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.url import UrlMirror
from strew.settings.settings import Settings


class MirrorParts:
    """The sources, the engine and the mirrors of a running process. The caller closes them."""

    def __init__(
        self, host: Host, settings: Settings, reports: ContentReports, policy: LoginPolicy
    ) -> None:
        self.host = host
        self.sources = Sources(settings, host.count_source_bytes, partial(find_file, host), policy)
        self._hub = Hub(self.sources.repositories, self.send)
        self.contents = Contents(host, reports)
        self.resumes = Resumes(settings.data_folder)
        self._sender = Sender(self.resumes)
        self.urls = UrlMirror(self.sources.urls, self.contents, self._sender)
        self.images = Images(settings, self.contents, host.count_source_bytes)
        asks_login = settings.oci_private == "challenge"
        evidence = Evidence(self.images.registries, host.image_pulls, asks_login=asks_login)
        self.registry = RegistryHandlers(
            self.images, self.contents, self._sender, evidence, asks_login=asks_login
        )
        self.prefetcher = Prefetcher(host, self.images, self.contents)
        self.imports = Imports(host, self.sources, self.prefetcher, self.contents, policy)

    async def close(self) -> None:
        """End all downloads, and the leases of this node."""
        await self.imports.close()
        await self.contents.close()
        await self.images.close()
        await self.sources.close()
        await self.resumes.save()

    async def answer_hub(self, request: web.Request) -> web.StreamResponse:
        """Answer a request below /hf/. Raises HttpRefusal or StrewError."""
        try:
            return await self._hub.answer(request)
        except PeerError as error:
            raise refusal_of(error) from None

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
