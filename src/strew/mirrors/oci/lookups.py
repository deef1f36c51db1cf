"""A registry's answer to a question, as a content of the fleet: one node asks for all, nodes keep
the answer over a restart, and it is used while the registry is away."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable

import msgspec

from strew.api.mirror_values import SourceRecord
from strew.content.image import Descriptor, is_digest
from strew.content.listing import Entry
from strew.errors import ProtocolError
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import layout_of_file
from strew.mirrors.sources.description import NOTHING_KNOWN, VERSION_CHARS
from strew.mirrors.sources.prefetch import Pieces
from strew.mirrors.sources.retries import HIDDEN, Patience, SourceRefused
from strew.mirrors.sources.verifier import Verifier

_ANSWER = "Answer"
"""The header of the record that has the content's bytes too, so that nobody waits for these."""


class _Answer(msgspec.Struct, omit_defaults=True):
    """What was found, or else the status with which the registry refuses it now."""

    found: Descriptor | None = None
    status: int = 404


class _Lookup:
    """A question to a registry, as an `Original` whose bytes are the answer."""

    is_fixed = is_folder = False
    is_streamed = True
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

    async def describe(self, earlier: SourceRecord | None, patience: Patience) -> SourceRecord:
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

    async def read(self, record: SourceRecord, offset: int, before: Callable[[], Pieces]) -> Pieces:
        yield record.headers[_ANSWER].encode()[offset:]

    async def aclose(self) -> None:
        pass


async def look_up(
    contents: Contents, name: str, request: Callable[[], Awaitable[Descriptor]], fresh_s: float
) -> Descriptor:
    """The result of `request` at this node or at another one, at most `fresh_s` old unless the
    registry is away. `name` stands for the question. Raises SourceRefused if the registry refuses,
    or another StrewError if nobody can answer."""
    key = hashlib.sha256(name.encode()).hexdigest()
    with contents.open(_Lookup(key, request, fresh_s)) as content:
        answer = _answer_in(await content.described())
    if answer.found is None:
        status = answer.status if answer.status in HIDDEN else 404
        raise SourceRefused(status, f"the registry answered {status}")
    if not is_digest(answer.found.digest):
        raise ProtocolError("another node named no valid digest")
    return answer.found


def _answer_in(record: SourceRecord) -> _Answer:
    try:
        return msgspec.json.decode(record.headers.get(_ANSWER, ""), type=_Answer)
    except msgspec.DecodeError:
        return _Answer()
