"""Reads one object of a bucket in the version that was listed, and learns its checksum."""

from __future__ import annotations

from contextlib import aclosing

from msgspec.structs import replace

from strew.content.paths import LINUX_PATH_BYTES_MAX, hides_something
from strew.errors import UsageError
from strew.mirrors.sources.buckets.object_lists import Listed
from strew.mirrors.sources.buckets.object_stores import ObjectStore
from strew.mirrors.sources.reading.checksums import Stated
from strew.mirrors.sources.reading.description import Description, Expected
from strew.mirrors.sources.reading.source import Source, SourceAnswer
from strew.mirrors.sources.reading.verifier import Verifier


class StoredObject:
    """A source.Endpoint. `is_described`: `listed` comes from a HEAD, and so has all facts."""

    __slots__ = ("_listed", "_own", "_store", "stated")

    def __init__(self, store: ObjectStore, listed: Listed, *, is_described: bool = False) -> None:
        self._store = store
        self._listed = listed
        self._own = listed if is_described else None
        """What the object's own answers say of the listed version."""
        self.stated = Stated(listed.checksum)

    @property
    def name(self) -> str:
        return self._store.address_of(self._listed.key)

    async def get(self, first: int, end: int | None) -> SourceAnswer:
        store, listed = self._store, self._listed
        version = listed.version or (self._own.version if self._own else "")
        answer, read_facts = await store.get(listed.key, first, end, version)
        if self._own is None:
            try:
                await self._learn(read_facts(), is_range=answer.span is not None)
            except BaseException:
                await answer.aclose()
                raise
        own = self._own
        if own is not None and listed.etag and own.description.has_same_bytes(answer.description):
            return replace(answer, description=listed.description)
        return answer

    async def get_if_changed(self, earlier: Description, end: int | None) -> SourceAnswer:
        return await self.get(0, end)

    async def _learn(self, answered: Listed, *, is_range: bool) -> None:
        """Take the facts from the first answer. S3 names its checksums only for the whole."""
        facts: Listed | None = answered
        if is_range and answered.checksum is None and self._store.access.asks_for_checksums:
            facts = await self._store.head_once(answered.key)
        if facts is not None and await self._is_listed(facts):
            if facts.link is not None and self._listed.link is None:
                raise UsageError(
                    f"{self.name} is a link, but the store's list shows a file", hint="--exclude it"
                )
            self._own, self.stated.checksum = facts, facts.checksum

    async def _is_listed(self, facts: Listed) -> bool:
        """Whether an answer is about the listed version. Some gateways have other ETags in their
        lists; then the size, the time and a second list decide."""
        listed = self._listed
        if facts.size_bytes not in (0, listed.size_bytes):
            return False
        if not (listed.etag and facts.etag) or listed.description.etag == facts.description.etag:
            return True
        is_as_old = listed.modified and listed.modified.replace(microsecond=0) == facts.modified
        return bool(is_as_old) and await self._store.first(listed.key) == listed


async def link_target(store: ObjectStore, listed: Listed) -> str:
    """The target of a link that gcsfuse or blobfuse has written; empty for any other object.
    Google's lists do not show that an empty object is one."""
    if listed.link is None and store.access.scheme == "gs" and not listed.size_bytes:
        listed = await store.head(listed.key) or listed
    if (target := listed.link) is None:
        return ""
    if not target and 0 < listed.size_bytes < LINUX_PATH_BYTES_MAX:
        stored = StoredObject(store, listed)
        source = Source(stored, lambda _: None, known=listed.description)
        async with aclosing(source), aclosing(source.read()) as pieces:
            content = b"".join([piece async for piece in pieces])
        verifier = Verifier([(listed.key, Expected(listed.size_bytes, stated=stored.stated))])
        verifier.update(content)
        verifier.finish()
        target = content.decode(errors="surrogateescape")
    if hides_something(target) or not 0 < len(target.encode()) < LINUX_PATH_BYTES_MAX:
        address = store.address_of(listed.key)
        raise UsageError(f"{address} is a link without a valid target", hint="--exclude it")
    return target
