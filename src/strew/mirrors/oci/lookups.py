"""A registry's answer to a question, as a content of the fleet: one node asks for all, nodes keep
the answer over a restart, and it is used while the registry is away."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

import msgspec

from strew.api.formats.mirror_values import SourceRecord
from strew.content.image import Descriptor, is_digest
from strew.content.listing import Entry
from strew.errors import ProtocolError, StrewError
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import layout_of_file
from strew.mirrors.sources.reading.description import NOTHING_KNOWN, VERSION_CHARS
from strew.mirrors.sources.reading.kept import Kept
from strew.mirrors.sources.reading.prefetch import Pieces
from strew.mirrors.sources.reading.retries import HIDDEN, Patience, SourceRefused, is_outage
from strew.mirrors.sources.reading.verifier import Verifier
from strew.store.values import SourceKeys
from strew.tasks import Tasks

Request = Callable[[], Coroutine[Any, Any, Descriptor]]

_ANSWER = "Answer"
"""The header of the record that has the content's bytes too, so that nobody waits for these."""


class _Answer(msgspec.Struct, omit_defaults=True):
    """What was found, or else the status with which the registry refuses it now."""

    found: Descriptor | None = None
    status: int = 404


class _Lookup:
    """A question to a registry, as an `Original` whose bytes are the answer."""

    is_fixed = is_folder = False
    is_streamed = is_in_record = True
    digest = ""
    size_bytes = None

    def __init__(
        self, key: str, request: Callable[[], Awaitable[Descriptor]], fresh_s: float
    ) -> None:
        self.key, self.fresh_s = key, fresh_s
        self._request = request

    def layout(self, size_bytes: int) -> tuple[Entry, list[Entry]]:
        return layout_of_file(size_bytes)

    def verifier(self) -> Verifier:
        return Verifier([("answer", NOTHING_KNOWN)])

    def keys(self, record: SourceRecord | None) -> SourceKeys:
        return SourceKeys(self.key)

    async def describe(
        self, earlier: SourceRecord | None, patience: Patience, *, is_begun: bool = False
    ) -> SourceRecord:
        try:
            answer = _Answer(await self._request())
        except SourceRefused as refused:
            # else a tag that was deleted or made private would be back in the next outage
            if earlier is None or refused.status not in HIDDEN or not _answer_in(earlier).found:
                raise
            answer = _Answer(status=refused.status)
        body = msgspec.json.encode(answer)
        version = hashlib.sha256(body).hexdigest()[:VERSION_CHARS]
        if earlier is not None and earlier.version == version:
            return earlier
        return SourceRecord(version, len(body), {_ANSWER: body.decode()})

    async def read(
        self,
        record: SourceRecord,
        offset: int,
        before: Callable[[], Pieces],
        kept: Kept | None = None,
    ) -> Pieces:
        yield record.headers.get(_ANSWER, "").encode()[offset:]

    async def aclose(self) -> None:
        pass


class Lookups:
    """Asks registries through the fleet. The caller closes it.

    A request goes on when the engine has stopped waiting for it, and its answer then replaces the
    fleet's. Otherwise a tag at a slow registry would never move."""

    def __init__(self, contents: Contents) -> None:
        self._contents = contents
        self._tasks = Tasks()
        self._now = asyncio.get_running_loop().time

    async def close(self) -> None:
        """End the requests that are under way."""
        await self._tasks.aclose()

    async def get(self, name: str, request: Request, fresh_s: float) -> Descriptor:
        """The result of `request` at this node or at another one, at most `fresh_s` old unless this
        node gets no answer from the registry. `name` stands for the question. Raises SourceRefused
        if the registry refuses, or another StrewError if nobody can answer."""
        key = _key_of(name)
        lookup = _Lookup(key, partial(self._request, key, request), fresh_s)
        with self._contents.open(lookup) as content:
            answer = _answer_in(await content.described())
            if answer.found is None:
                await content.stored()  # else it could overwrite a grant that is `put` next
        if answer.found is None:
            if answer.status not in HIDDEN:
                raise ProtocolError("another node gave no valid answer of the registry")
            raise SourceRefused(answer.status, f"the registry answered {answer.status}")
        if not is_digest(answer.found.digest):
            raise ProtocolError("another node named no valid digest")
        return answer.found

    async def put(self, name: str, found: Descriptor) -> None:
        """Make an answer that this node has just got by itself the fleet's last one."""
        lookup = _Lookup(_key_of(name), lambda: asyncio.sleep(0, found), 0.0)
        with contextlib.suppress(StrewError), self._contents.open(lookup, is_alone=True) as content:
            await content.stored()

    async def _request(self, key: str, request: Request) -> Descriptor:
        asking, began_s = self._tasks.submit(request()), self._now()
        try:
            return await asyncio.shield(asking)
        except asyncio.CancelledError:
            self._tasks.start(self._share_late(key, asking, began_s))
            raise

    async def _share_late(self, key: str, asking: asyncio.Task[Descriptor], began_s: float) -> None:
        """Give the fleet an answer that came late, unless it has got another one meanwhile."""
        await asyncio.wait([asking])
        if asking.cancelled() or ((error := asking.exception()) and is_outage(error)):
            return
        self._contents.on_answered(key)
        lookup = _Lookup(key, lambda: asking, self._now() - began_s)
        with contextlib.suppress(StrewError), self._contents.open(lookup) as content:
            await content.described()


def _key_of(name: str) -> str:
    return hashlib.sha256(name.encode()).hexdigest()


def _answer_in(record: SourceRecord) -> _Answer:
    try:
        return msgspec.json.decode(record.headers.get(_ANSWER, ""), type=_Answer)
    except msgspec.DecodeError:
        return _Answer(status=0)
