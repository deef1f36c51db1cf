"""Reads a content from its source for one program, if the fleet may not or cannot keep it."""

from __future__ import annotations

from contextlib import aclosing

from strew.api.handlers.files import ByteRange
from strew.errors import DiskError, StrewError
from strew.logs import Logger
from strew.mirrors.engine.intake import TooLargeError
from strew.mirrors.sources.http.web import Location
from strew.mirrors.sources.reading.description import Description, Expected
from strew.mirrors.sources.reading.prefetch import Pieces
from strew.mirrors.sources.reading.source import NoRanges, Source
from strew.mirrors.sources.reading.verifier import Verifier
from strew.tasks import in_thread

NOT_CACHED = (DiskError, TooLargeError)
"""The errors of this node's cache, after which a mirror relays."""

_log = Logger(__name__)


def log_not_cached(location: Location, error: StrewError) -> None:
    """Say that a content is relayed, because this loads its source."""
    _log.warning(
        "a file is relayed from its source, because it cannot be cached",
        host=location.url.host,
        reason=str(error),
    )


def read_part(source: Source, location: Location, known: Description, part: ByteRange) -> Pieces:
    """The bytes of a part. Only the whole content can be compared with a digest."""
    has_digest = bool(location.expected.digest)
    if part in ((0, -1), (0, known.size_bytes)):
        return _whole_of(source, location.expected if has_digest else Expected(sha256=known.sha256))
    return _range_of(source, part, can_join=has_digest or known.has_validator)


async def _whole_of(source: Source, expected: Expected) -> Pieces:
    """All of a content. If it has a digest, the last piece follows when that is compared."""
    verifier, withheld = Verifier([("the content", expected)]), b""
    async with aclosing(source.read()) as pieces:
        async for piece in pieces:
            if expected.digest:
                await in_thread(verifier.update, piece)
                yield withheld
                withheld = piece
            else:
                yield piece
    verifier.finish()
    yield withheld


async def _range_of(source: Source, part: ByteRange, *, can_join: bool) -> Pieces:
    """A part of a content, also from a source that does not send parts."""
    first = part.first
    if can_join:
        try:
            async with aclosing(source.read_range(first, part.end)) as pieces:
                async for piece in pieces:
                    first += len(piece)
                    yield piece
            return
        except NoRanges:
            if first != part.first:  # the rest might be of another version
                raise
    offset = 0
    async with aclosing(source.read()) as pieces:
        async for piece in pieces:
            yield piece[max(0, first - offset) : part.end - offset]
            offset += len(piece)
            if offset >= part.end:
                return
