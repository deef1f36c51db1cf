"""Container images before their first pull (strew.protocol.prefetches): what an address stands for
at its push, and the parts of it that a mirror fetches."""

from __future__ import annotations

import asyncio
import hashlib
import platform
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

import msgspec

from strew.content.digest import ArtifactId
from strew.content.image import (
    NO_PLATFORM,
    Image,
    Platform,
    entries_for,
    is_digest,
    no_platform,
    parse_image,
    platforms_in,
    platforms_of,
)
from strew.errors import (
    DeniedError,
    DiskError,
    InputChangedError,
    IntegrityError,
    NotFoundError,
    ProtocolError,
    UnavailableError,
)
from strew.mirrors.engine.content import Content
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import AtLocation
from strew.mirrors.host import Host, ImageAttempt
from strew.mirrors.oci.images import ImagePart, Images, Rights
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.description import Expected
from strew.mirrors.sources.reading.remote import Inline, Remote, RemoteFile
from strew.mirrors.sources.reading.retries import HIDDEN, SourceRefused
from strew.mirrors.sources.registry.logins import HOW_TO_NAME
from strew.protocol.prefetches import Prefetch, file_name_for, require_name_of
from strew.settings.quantity import format_size
from strew.tasks import together

PARTS_AT_ONCE = 6
"""Layers of one image that a node fetches at the same time."""

MANIFESTS_MAX = 64
"""The most manifests of one image: an index of artifacts may name many, and other indexes."""

_CONFIGURATIONS = (
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
)


class Prefetcher:
    """Describes images for `strew push`, and brings their parts into the cache of a mirror. Methods
    raise StrewError if an image cannot be had."""

    def __init__(self, host: Host, images: Images, contents: Contents) -> None:
        self._host = host
        self._settings = host.settings
        self._images = images
        self._contents = contents
        self._platforms = platforms_of(platform.machine())

    async def remote(
        self, address: str, reference: str, push: str, policy: LoginPolicy
    ) -> tuple[Remote, Prefetch]:
        """The file to publish for an image, and its content. Its size is that for this machine's
        platform, or else for the first."""
        image = parse_image(address)
        require_name_of(image, reference)
        with _reasons(image, f"on the machine that reads it, {HOW_TO_NAME}"):
            found = await self._images.resolve(image, policy)
            parts = await self._parts(found, any_platform=True)
        prefetch = Prefetch(str(image), found.descriptor.digest)
        body = msgspec.json.encode(prefetch)
        name = file_name_for(push, _size_bytes([part for part in parts if part.kind == "blobs"]))
        expected = Expected(len(body), hashlib.sha256(body).hexdigest())
        return Remote.file(expected.sha256, RemoteFile(name, expected, Inline(body))), prefetch

    async def fetch(self, fetching: ImageAttempt) -> list[ArtifactId]:
        """Bring all parts of an image that this machine needs, and return their artifacts."""
        image, digest = parse_image(fetching.prefetch.image), fetching.prefetch.digest
        require_name_of(image, fetching.reference)
        if not is_digest(digest):
            raise ProtocolError(f"no valid digest was published for {image}")
        is_public_only = self._settings.oci_private == "skip"
        remedy = "start this node with --oci-private own, and " if is_public_only else ""
        with _reasons(image, f"{remedy}on its machine, {HOW_TO_NAME}"):
            rights = await self._images.rights_of_node(image.repository)
            found = await self._find(image, digest, rights)
        # a refusal from here on is worth a retry: it may be that of another node's login
        parts = await self._parts(found, any_platform=False)
        self._require_room(_size_bytes(parts))
        return await self._store(parts, fetching)

    async def _find(self, image: Image, digest: str, rights: Sequence[Rights]) -> ImagePart:
        """The image by its digest. Its tag is looked up too, for pulls while the registry is away;
        this node may remember it from before the push."""
        if image.reference != digest:
            self._images.pushed[image] = digest
            with suppress(UnavailableError):  # it may be deleted by now
                found = await self._images.find(image, "manifests", rights)
                if found.descriptor.digest != digest:
                    await self._images.find(image, "manifests", rights, fresh_s=0.0)
        return await self._images.find(image._replace(reference=digest), "manifests", rights)

    async def _parts(self, image: ImagePart, *, any_platform: bool) -> list[ImagePart]:
        """The manifests and blobs that a pull on this machine needs, each once."""
        manifests, blobs = [image], dict[str, ImagePart]()
        for found in manifests:  # which grows
            parsed = (await self._images.manifest(found)).parsed
            if not (parsed.manifests or parsed.blobs):
                raise ProtocolError("its manifest names no layers, or has a format before 2016")
            if parsed.manifests:
                others = platforms_in(parsed.manifests) if any_platform else ()
                entries = entries_for(parsed.manifests, [*self._platforms, *others])
                manifests += (found.child("manifests", entry) for entry in entries)
            elif found.descriptor.platform is None and not any_platform:
                await self._require_platform(
                    replace(found, part_of="").child("blobs", parsed.blobs[0])
                )
            if len(manifests) > MANIFESTS_MAX:
                raise ProtocolError(f"it has more than {MANIFESTS_MAX} manifests for one machine")
            blobs |= {blob.digest: found.child("blobs", blob) for blob in parsed.blobs}
        return [*manifests, *blobs.values()]

    async def _require_platform(self, configuration: ImagePart) -> None:
        """Refuse an image for another platform. An image that no index describes has its platform
        in its configuration."""
        if configuration.descriptor.media_type not in _CONFIGURATIONS:
            return
        try:
            named = msgspec.json.decode(await self._images.read(configuration), type=Platform)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return  # the runtime decides
        own = self._platforms[0]
        is_other = named.os not in ("", own.os) or named.architecture != own.architecture
        if is_other and named.architecture not in ("", NO_PLATFORM):
            raise no_platform(self._platforms, [named])

    def _require_room(self, size_bytes: int) -> None:
        """Raise DiskError if an image exceeds a limit of the cache, which would take the image and
        delete it at once."""
        limits = {
            "--mirror-keep": self._settings.mirror_keep_bytes,
            "--store-limit": self._settings.store_limit_bytes,
        }
        for flag, limit_bytes in limits.items():
            if limit_bytes is not None and size_bytes > limit_bytes:
                raise DiskError(
                    f"no disk space for {format_size(size_bytes)}: "
                    f"{flag} is {format_size(limit_bytes)}",
                    hint="raise it, and restart this node",
                )

    async def _store(self, parts: Sequence[ImagePart], fetching: ImageAttempt) -> list[ArtifactId]:
        """Bring all parts into the cache, which deletes none of them to make room for the next."""
        semaphore = asyncio.Semaphore(PARTS_AT_ONCE)
        contents: dict[str, Content] = {}
        total_bytes = max(1, _size_bytes(parts))
        fetching.ratio = lambda: sum(map(_have_bytes, contents.values())) / total_bytes

        async def bring(part: ImagePart) -> ArtifactId:
            with self._contents.open(AtLocation(part.location())) as content:
                contents[part.descriptor.digest] = content
                artifact = await content.stored()
                holds.enter_context(await self._host.hold(artifact))
                return artifact

        async def store(part: ImagePart) -> ArtifactId:
            async with semaphore:
                try:
                    return await bring(part)
                except (IntegrityError, InputChangedError):
                    return await bring(part)  # from the registry, if another node had it wrong

        with ExitStack() as holds:
            return await together(store(part) for part in parts)


def _size_bytes(parts: Sequence[ImagePart]) -> int:
    return sum(part.descriptor.size or 0 for part in parts)


def _have_bytes(content: Content) -> int:
    return (content.original.size_bytes or 0) if content.is_stored else content.have_bytes


@contextmanager
def _reasons(image: Image, how_to_log_in: str) -> Iterator[None]:
    """Turn a registry's refusals into errors with the exit codes of commands."""
    try:
        yield
    except SourceRefused as refused:
        if refused.status == 404:
            message = f"there is no image {image}"
            raise NotFoundError(message, hint="check its name and tag") from None
        if refused.status in HIDDEN:
            message = f"{image} is private or does not exist"
            raise DeniedError(message, hint=how_to_log_in) from None
        raise refused.for_command() from None
