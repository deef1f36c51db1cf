"""Originals: the files and folders at sources outside the fleet, as the engine sees them."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Protocol, Self

from aiohttp import hdrs
from msgspec import structs

from strew.api.formats.mirror_values import FRESH_S, SourceRecord
from strew.content.listing import Entry
from strew.errors import InputChangedError
from strew.mirrors.engine.stored import FILE_NAME
from strew.mirrors.sources.http import passing
from strew.mirrors.sources.http.caching import UnsharedError, may_share
from strew.mirrors.sources.http.upstream import read_body
from strew.mirrors.sources.http.web import CONTENT_BASE, Location, headers_in
from strew.mirrors.sources.reading.description import VERSION_CHARS, Description
from strew.mirrors.sources.reading.kept import Kept, resumed
from strew.mirrors.sources.reading.prefetch import Pieces
from strew.mirrors.sources.reading.remote import FILE_MODE, Remote
from strew.mirrors.sources.reading.retries import LONG, Outages, Patience, SourceRefused
from strew.mirrors.sources.reading.source import NoRanges, Source, may_refuse_ranges
from strew.mirrors.sources.reading.verifier import Verifier
from strew.store.values import SourceKeys

OUTAGE_S = 120.0
"""For this long the reading of a command waits for a source that has gone away, unless the command
has a deadline. Lower: a restart of the source ends it; higher: a script learns of it later."""

END_BYTES = 16 << 10
"""If a validator may be made of a time and a size, a mirror also compares this much of each end of
its copy with the source. Archives have their checksums or their index there. Lower: more changes
are missed; higher: each check of a file costs more."""


class Original(Protocol):
    """A file or a folder at its source. `Contents` closes it."""

    @property
    def key(self) -> str:
        """The name of the original's content in the fleet and in the store."""

    @property
    def is_fixed(self) -> bool:
        """Whether the key names the same bytes for ever."""

    @property
    def fresh_s(self) -> float:
        """How long the fleet uses the content without asking the source whether it has changed."""

    @property
    def digest(self) -> str:
        """Stands for the digests that `verifier` compares; empty unless they cover all bytes."""

    @property
    def size_bytes(self) -> int | None:
        """The content's size, if this node knows that without asking another one."""

    @property
    def is_folder(self) -> bool: ...

    @property
    def is_streamed(self) -> bool:
        """Whether the content's users read bytes as they arrive. Else they wait for the final
        artifact."""

    def layout(self, size_bytes: int) -> tuple[Entry, list[Entry]]:
        """The root and the entries of the content's manifest."""

    def verifier(self) -> Verifier: ...

    def keys(self, record: SourceRecord | None) -> SourceKeys:
        """The keys under which a later reading finds the bytes of this version. Without a record
        only the address counts."""

    async def describe(
        self, earlier: SourceRecord | None, patience: Patience, *, is_begun: bool = False
    ) -> SourceRecord:
        """What the source has now; the version of `earlier` if that is current. If an earlier
        reading `is_begun`, the first bytes are probably not needed. Raises StrewError if the source
        refuses or does not answer."""

    def read(
        self,
        record: SourceRecord,
        offset: int,
        before: Callable[[], Pieces],
        kept: Kept | None = None,
    ) -> Pieces:
        """The bytes of this version from an offset on; `before` gives those up to there. What is
        `kept` of a file takes the place of the source's bytes. Raises StrewError if the source does
        not send them, or has another version."""

    async def aclose(self) -> None: ...


class AtLocation:
    """A file that a program requests from a mirror. The program may want it to be checked at the
    source sooner than usual, after `fresh_s`."""

    is_folder = False
    is_streamed = True

    def __init__(self, location: Location, fresh_s: float = FRESH_S) -> None:
        self.location = location
        self.fresh_s = min(fresh_s, FRESH_S)
        self.key = location.key
        self.is_fixed = location.fixed
        self.digest = location.expected.digest
        known = location.known or location.expected
        self.size_bytes = known.size_bytes
        self._described: tuple[str, Source] | None = None
        """The version of the last answer, with which `read` goes on."""

    def layout(self, size_bytes: int) -> tuple[Entry, list[Entry]]:
        return layout_of_file(size_bytes)

    def verifier(self) -> Verifier:
        return Verifier([(self.location.url.name, self.location.expected)])

    def keys(self, record: SourceRecord | None) -> SourceKeys:
        if record is None or not (self.digest or description_of(record).is_resumable):
            return SourceKeys(self.key)
        version = f"mirror {self.key} {self.digest or record.version}"
        return SourceKeys(self.key, [(version, record.size_bytes or 0)])

    async def describe(
        self, earlier: SourceRecord | None, patience: Patience, *, is_begun: bool = False
    ) -> SourceRecord:
        await self.aclose()
        source, known = self.location.source(), description_of(earlier) if earlier else None
        self._described, patience = ("", source), self.location.patience or patience
        describe = partial(source.describe, known, patience=patience)
        try:
            found = await describe(first_bytes=1 if is_begun else None)
        except SourceRefused as refusal:
            if not (is_begun and may_refuse_ranges(refusal)):
                raise
            found = await describe()
        self._described = (found.version, source)
        part_of = self.location.part_of
        if earlier is not None and source.confirmation is not None:
            if await self._has_ends_of(earlier, patience):
                return _renewed(earlier, source.confirmation) if part_of else earlier
            await self.aclose()
            self._described = (secrets.token_hex(VERSION_CHARS // 2), self.location.source())
            found = await self._described[1].describe(patience=patience)
            found = replace(found, version=self._described[0])  # its validator gives the old one
        # Only lists of a hub need their links, and those of others may be signed. These lists are
        # fresh for the usual time, as hubs allow few requests.
        dropped = hdrs.LINK if part_of else hdrs.CACHE_CONTROL
        headers = {name: text for name, text in found.headers.items() if name != dropped}
        return SourceRecord(found.version, found.size_bytes, headers, found.sha256, part_of=part_of)

    async def _has_ends_of(self, record: SourceRecord, patience: Patience) -> bool:
        """Whether the source has the first and last bytes of a record, as far as it sends them."""
        size_bytes, source = record.size_bytes or 0, self.location.source(description_of(record))
        digests = dict(zip((0, max(0, size_bytes - END_BYTES)), record.ends, strict=False))
        try:
            for first, digest in digests.items():
                async with aclosing(source.read_range(first, first + END_BYTES, patience)) as part:
                    if hashlib.sha256(await read_body(part, END_BYTES)).hexdigest() != digest:
                        return False
        except InputChangedError:
            return False
        except SourceRefused as refusal:
            if not (isinstance(refusal, NoRanges) or may_refuse_ranges(refusal)):
                raise
        return True

    async def read(
        self,
        record: SourceRecord,
        offset: int,
        before: Callable[[], Pieces],
        kept: Kept | None = None,
    ) -> Pieces:
        if self._described is not None and self._described[0] == record.version:
            source, self._described = self._described[1], None
        else:
            await self.aclose()
            source = self.location.source(description_of(record))

        def rest(first: int, before: Callable[[], Pieces]) -> Pieces:
            return source.read(first, before=before)

        if kept is not None and record.size_bytes and not offset:
            compare = None if self.digest else source.compare
            reading = resumed(kept, 0, record.size_bytes, rest, compare)
        else:
            reading = rest(offset, before)
        async with aclosing(source), aclosing(reading) as pieces:
            async for piece in pieces:
                yield piece

    async def aclose(self) -> None:
        described, self._described = self._described, None
        if described is not None:
            await described[1].aclose()


class AtUrl(AtLocation):
    """A file of the URL mirror, whose source may forbid sharing it. `describe` then raises
    UnsharedError, and leaves the unread answer in `unshared` until the end of `async with`."""

    def __init__(self, location: Location, fresh_s: float) -> None:
        super().__init__(location, fresh_s)
        self.unshared: tuple[SourceRecord, Source] | None = None
        self._has_program = True

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._has_program = False
        if self.unshared is not None:
            await self.unshared[1].aclose()

    async def describe(
        self, earlier: SourceRecord | None, patience: Patience, *, is_begun: bool = False
    ) -> SourceRecord:
        record = await super().describe(earlier, patience, is_begun=is_begun)
        if may_share(record.headers, is_admitted=self.location.known is not None):
            return record
        if self._has_program and self._described is not None:
            answer = structs.replace(record, checked_unix_s=0.0)
            self.unshared, self._described = (answer, self._described[1]), None
        raise UnsharedError(f"{self.location.url.host} forbids sharing this content")


class AtRemote:
    """What a command names by its address. The caller closes the Remote. `part_of` names it in
    lists of transfers, and `address` is that of its `keys`."""

    is_fixed = True
    is_streamed = False
    fresh_s = FRESH_S

    def __init__(self, remote: Remote, key: str, address: str, part_of: str = "") -> None:
        self._remote = remote
        files = [(file.key, file.expected.size_bytes or 0) for file in remote.files]
        self._keys = SourceKeys(address, files)
        self.outages = Outages(OUTAGE_S)
        self.key = key
        is_covered = all(
            file.expected.digest or file.expected.size_bytes == 0 for file in remote.files
        )
        self.digest = key if is_covered else ""
        self.is_reusable = remote.is_reusable
        self.size_bytes = remote.size_bytes
        self.is_folder = remote.root.kind == "dir"
        self._record = SourceRecord(key[:VERSION_CHARS], remote.size_bytes, part_of=part_of)

    @property
    def is_unconfirmed(self) -> bool:
        """Whether what was read may be another version than `key` names."""
        return self._remote.is_unconfirmed

    def layout(self, size_bytes: int) -> tuple[Entry, list[Entry]]:
        return self._remote.root, self._remote.entries if self.is_folder else []

    def verifier(self) -> Verifier:
        return self._remote.verifier()

    def keys(self, record: SourceRecord | None) -> SourceKeys:
        return self._keys

    async def describe(
        self, earlier: SourceRecord | None, patience: Patience, *, is_begun: bool = False
    ) -> SourceRecord:
        return self._record

    def read(
        self,
        record: SourceRecord,
        offset: int,
        before: Callable[[], Pieces],
        kept: Kept | None = None,
    ) -> Pieces:
        return self._remote.read(offset, kept, LONG._replace(outages=self.outages))

    async def aclose(self) -> None:
        pass


def _renewed(record: SourceRecord, confirmation: Description) -> SourceRecord:
    """A record with the lifetime that the source gives it now (RFC 9111, section 4.3.4)."""
    renewed: list[str] = [hdrs.CACHE_CONTROL, hdrs.AGE, hdrs.EXPIRES, hdrs.VARY]
    renewed += [CONTENT_BASE] if CONTENT_BASE in record.headers else []
    kept = {name: text for name, text in record.headers.items() if name != hdrs.AGE}
    if passing.PASSED in confirmation.headers:
        kept[passing.PASSED] = passing.renewed(record.headers, confirmation.headers)
    return structs.replace(record, headers=kept | headers_in(confirmation.headers, renewed))


def layout_of_file(size_bytes: int) -> tuple[Entry, list[Entry]]:
    """The root and the entries of the manifest of a single file."""
    return Entry(FILE_NAME, "file", FILE_MODE, size_bytes), []


def description_of(record: SourceRecord) -> Description:
    """What the source said, as the layer of sources takes it."""
    is_named = record.sha256.startswith(record.version)  # else it is the reader's digest
    sha256 = record.sha256 if is_named else ""
    return Description(record.version, record.size_bytes, record.headers, sha256)
