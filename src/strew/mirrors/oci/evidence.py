"""What lets `strew doctor` prove that a pull came through this node, although runtimes fall back
silently: counts of the answers, and a tiny image that the node has in every registry."""

from __future__ import annotations

import gzip
import hashlib
import platform
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
from aiohttp import hdrs, web

from strew.api.formats.mirror_values import CHECK_REPOSITORY, ImageMirror
from strew.api.formats.problem import HttpRefusal
from strew.content.image import Image, Repository, platforms_of
from strew.errors import StrewError
from strew.limits.bounded import BoundedMap
from strew.mirrors.host import ImagePulls
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.mirrors.sources.registry.registries import CONTENT_DIGEST, Registries

COUNTED_MAX = 10_000

_OCI = "application/vnd.oci.image"


class Evidence:
    """Counts the answers for each repository, and has the parts of the image for checks. With
    `asks_login`, a client that is refused asks again with its login."""

    def __init__(self, registries: Registries, pulls: ImagePulls, *, asks_login: bool) -> None:
        self._registries = registries
        self._pulls = pulls
        self._asks_login = asks_login
        self._counts: BoundedMap[tuple[str, bool], int] = BoundedMap(COUNTED_MAX)
        """The number of requests, by repository and by whether they were served."""
        self._parts: dict[str, tuple[str, bytes]] = {}
        """Media type and bytes by digest."""
        archive = tarfile.TarInfo("strew-doctor").tobuf() + bytes(2 * tarfile.BLOCKSIZE)
        config = {
            "architecture": platforms_of(platform.machine())[0].architecture,
            "os": "linux",
            "config": {},
            "rootfs": {"type": "layers", "diff_ids": [_digest_of(archive)]},
        }
        manifest = {
            "schemaVersion": 2,
            "mediaType": f"{_OCI}.manifest.v1+json",
            "config": self._add(f"{_OCI}.config.v1+json", msgspec.json.encode(config)),
            "layers": [self._add(f"{_OCI}.layer.v1.tar+gzip", gzip.compress(archive, mtime=0))],
        }
        self._digest = self._add(f"{_OCI}.manifest.v1+json", msgspec.json.encode(manifest))[
            "digest"
        ]

    def report(self, repository: str) -> ImageMirror:
        """The state of the mirror, with the counts of one repository. Only a caller that names a
        repository learns that it was pulled."""
        served, refused = (self._counts.get((repository, kind), 0) for kind in (True, False))
        urls, sources = self._registries.urls, self._registries.sources
        return ImageMirror(urls, self._digest, served, refused, sources, self._pulls.state())

    def part_of_check(self, image: Image, headers: dict[str, str]) -> web.Response | None:
        """The answer, if this is a manifest or a blob of the image for checks."""
        if image.repository.name != CHECK_REPOSITORY or image.reference not in self._parts:
            return None
        media_type, body = self._parts[image.reference]
        described = {str(hdrs.CONTENT_TYPE): media_type, CONTENT_DIGEST: image.reference}
        return web.Response(body=body, headers=headers | described)

    @contextmanager
    def counted(self, repository: Repository) -> Iterator[None]:
        """Count a request for a manifest or a blob. It counts as served from its start, as the
        client may have all bytes before the handler has ended."""
        self._count(repository, is_served=True)
        try:
            yield
        except Exception as error:
            self._count(repository, is_served=True, by=-1)
            if not (isinstance(error, HttpRefusal) and error.status == 401):  # it asks again
                self._count(repository, is_served=False)
            raise

    @contextmanager
    def through_fleet(self, image: Image, *, can_fall_back: bool) -> Iterator[None]:
        """Count the attempt to get a manifest or a blob through the fleet. If it fails and the
        client cannot fall back, the node passes on the registry's answer, which shares nothing."""
        if image.repository.name == CHECK_REPOSITORY:
            yield
            return
        try:
            yield
        except (StrewError, TimeoutError, HttpRefusal) as error:
            status = error.status if isinstance(error, SourceRefused | HttpRefusal) else 503
            if isinstance(error, SourceRefused) and status in (401, 403):
                if not self._asks_login:
                    self._pulls.count("private")
            elif status not in (404, 412, 416):  # the registry would say the same
                self._pulls.count("failed")
                if not can_fall_back:
                    self._count(image.repository, is_served=False)
            raise
        self._pulls.count("shared")

    def _count(self, repository: Repository, *, is_served: bool, by: int = 1) -> None:
        key = (str(repository), is_served)
        self._counts[key] = self._counts.get(key, 0) + by

    def _add(self, media_type: str, body: bytes) -> dict[str, Any]:
        digest = _digest_of(body)
        self._parts[digest] = (media_type, body)
        return {"mediaType": media_type, "digest": digest, "size": len(body)}


def _digest_of(body: bytes) -> str:
    return f"sha256:{hashlib.sha256(body).hexdigest()}"
