"""Uploads a large source to its origin while it is still read (strew.client.push.growth)."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from strew.client.push.destination import PushDestination, check_name
from strew.client.push.growth import Growth, Receiver
from strew.client.push.notice import UploadNotice
from strew.client.push.upload import PublishingNode
from strew.content.manifest import Manifest
from strew.errors import NotFoundError, ProtocolError, StrewError

if TYPE_CHECKING:
    from strew.agent.process import Process

ASK_EVERY_S = 0.25
"""How often the origin is asked whether it still takes the upload."""


async def upload_growing(
    node: PublishingNode, notice: UploadNotice, to: PushDestination, growth: Growth
) -> None:
    """Upload to the process of a notice until the reading ends. An error ends only this upload: the
    ordinary one follows, and reports the error if it meets it too."""
    try:
        process = await node.towards(notice.client.address)
        await growth.send(process, _Origin(process, notice, to))
    except StrewError as error:
        to.out.note(f"the upload waits until all is hashed: {error.message}")


class _Origin(Receiver):
    """The origin of a push, with the machines that follow its name."""

    def __init__(self, node: Process, notice: UploadNotice, to: PushDestination) -> None:
        self._node, self._notice, self._to, self._client = node, notice, to, notice.client
        self._asked_s = -math.inf

    async def has(self, digests: Sequence[bytes]) -> Sequence[bool]:
        has = (await check_name(self._client, self._to.name, self._to.signatory, digests)).has
        if len(has) != len(digests):
            raise ProtocolError(f"origin {self._client.address} did not say which chunks it has")
        return has

    async def begin(self, manifest: Manifest) -> None:
        await self._notice.before_sending(manifest.id)
        await self._client.upload(manifest, self._node.address[1], self._to.name)

    async def attend(self, manifest: Manifest) -> None:
        if self._notice.is_due(manifest.size_bytes):
            await self._notice.give(manifest)
        if self._node.now() - self._asked_s >= ASK_EVERY_S:
            self._asked_s = self._node.now()
            try:
                await self._client.transfer(manifest.id)
            except NotFoundError:
                raise NotFoundError(
                    f"origin {self._client.address} has a part of it, or no room for all of it"
                ) from None
