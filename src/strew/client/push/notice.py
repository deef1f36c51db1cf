"""Gives notice of a name during its upload, so that machines download while that runs."""

from __future__ import annotations

import asyncio
import contextlib
import math
from typing import TYPE_CHECKING

from strew import clocks
from strew.api.client.client import NodeClient
from strew.api.client.failover import MovedError
from strew.api.formats.values import NoticeRequest, PriorityRequest
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Name
from strew.discovery.announce.naming import next_version
from strew.errors import NotFoundError, StrewError
from strew.protocol.publication import Publication
from strew.protocol.releases import is_pointer
from strew.security.trust.notice import NOTICE_LIFE_S

if TYPE_CHECKING:
    from strew.security.trust.signing import Signatory

LARGE_BYTES, SLOW_S = 16 << 20, 0.5
"""Notice is given at once for this many bytes, and for fewer once their upload has taken this long.
Lower: each machine announces itself once more, for a gain of milliseconds."""

RENEW_EVERY_S = NOTICE_LIFE_S / 3


USUAL = PriorityRequest(background=False)


class UploadNotice:
    """Announces one upload to one process. With `signatory` it is signed here, otherwise there."""

    def __init__(
        self,
        client: NodeClient,
        name: Name,
        signatory: Signatory | None,
        priority: PriorityRequest = USUAL,
    ) -> None:
        self.name = name
        self.is_background = priority.background
        self._priority = priority
        self._prioritised: set[ArtifactId] = set()
        self.given_s: float | None = None
        """When the process first accepted the notice, by the event loop's clock."""
        self.client = client
        self._signatory = signatory
        self._now = asyncio.get_running_loop().time
        self._begun_s: float | None = None
        self._sent_s = -math.inf

    def is_due(self, size_bytes: int) -> bool:
        """Whether to `give` the notice now; to be called regularly from the beginning of the
        upload."""
        now = self._now()
        if self._begun_s is None:
            self._begun_s = now
        is_worth_it = size_bytes >= LARGE_BYTES or now - self._begun_s >= SLOW_S
        is_version = not is_pointer(str(self.name))
        return is_version and is_worth_it and now - self._sent_s >= RENEW_EVERY_S

    async def give_priority(self, artifact: ArtifactId) -> None:
        """Say once whether an artifact is pushed in the background, and packed. Raises
        MovedError."""
        if artifact in self._prioritised:
            return
        self._prioritised.add(artifact)
        await self.client.set_priority(artifact, self.name, self._priority)

    async def before_sending(self, artifact: ArtifactId) -> None:
        """Send an unusual priority, which must be known before the first chunk. A push with the
        usual priority need not wait for that request. Raises MovedError."""
        if self._priority != USUAL:
            await self.give_priority(artifact)

    async def give(self, manifest: Manifest) -> None:
        """Send the notice; see NoticeRequest. If the process refuses it, machines wait for the
        name. Raises MovedError."""
        await self.before_sending(manifest.id)
        self._sent_s = self._now()
        try:
            request = NoticeRequest(manifest.id, await self._signed(manifest))
            await self.client.give_notice(self.name, request)
        except MovedError:
            raise
        except StrewError:
            return
        self.given_s = self.given_s or self._sent_s

    async def _signed(self, manifest: Manifest) -> Publication | None:
        if self._signatory is None:
            return None
        last = 0
        with contextlib.suppress(NotFoundError):
            last = (await self.client.resolve(self.name)).version
        now_s = clocks.unix_s()
        version = next_version(last, now_s)
        return self._signatory.sign_notice(str(self.name), manifest, version, now_s)
