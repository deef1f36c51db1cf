"""Puts one content into the store of this node, and owns all holds that the content needs.

Whatever brings the bytes, they are hashed in order from the copy that programs read. That copy may
be provisional. It is converted when its swarm no longer needs it, so programs rarely wait for that.
"""

from __future__ import annotations

import asyncio
import contextlib
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, closing

from msgspec import structs

from strew.api.formats.mirror_values import CompleteContent, SourceRecord
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.sizes import format_size
from strew.discovery.announce.protocol import Peer
from strew.errors import (
    DeniedError,
    DiskError,
    InputChangedError,
    IntegrityError,
    StrewError,
    UnavailableError,
)
from strew.logs import Logger
from strew.mirrors.engine.content import Check, Content, ContentStage
from strew.mirrors.engine.originals import AtRemote
from strew.mirrors.engine.stored import StoredContent, StoredContents
from strew.mirrors.host import Download, Feeding, Host
from strew.mirrors.sources.http.caching import UnsharedError
from strew.mirrors.sources.reading.retries import GONE, SourceRefused
from strew.store.cache.spool import Spool
from strew.store.values import SourceKeys
from strew.tasks import in_thread

LINGER_CHECK_S = 0.5
"""A provisional swarm is left when no neighbour has lacked anything for this time."""

LINGER_MAX_S = 30.0
"""The longest time that a node lingers in a provisional swarm. Lower: slow nodes convert while
their programs wait; higher: the content does not survive a restart for longer."""

SPOOLED_BYTES_MAX = 1 << 20
"""The largest file that is spooled. Larger files spread while they are read, and can be resumed.
Lower: more files cost two swarms; higher: other nodes wait longer for their first byte."""

_log = Logger(__name__)


class TooLargeError(DeniedError):
    """The settings of this node do not allow so large a content. Another node may take it."""


class Intake:
    """Carries out for one content what `Fetch` and `Reading` decide.

    Its task runs in `group`. Its holds are put on `stack`, which ends when the content has lost its
    last user. `stopping` is set when the node stops. A content that it `publishes` is not
    cached."""

    def __init__(
        self,
        content: Content,
        host: Host,
        stopping: asyncio.Event,
        group: asyncio.TaskGroup,
        stack: AsyncExitStack,
        *,
        publishes: bool,
    ) -> None:
        self.content = content
        self.host = host
        self.publishes = publishes
        self.found: StoredContent | None = None
        """The version in the store, until it is known to be outdated."""
        self.download: Download | None = None
        """The download that brings the chunks now."""
        self.hashing: asyncio.Task[None] | None = None
        """Hashes what the download brings."""
        self.remnants: set[ArtifactId] = set()
        """What earlier readings of this content had left when it was looked up."""
        self._check: Check | None = None
        """Hashes what this node reads from the source into a provisional artifact."""
        self._stored = StoredContents(host)
        self._stopping = stopping
        self._group = group
        self._stack = stack
        self._feeding: Feeding | None = None
        self._promised: ArtifactId | None = None
        """A final artifact of which programs got a part before its seeds were lost."""

    @property
    def is_provisional(self) -> bool:
        """Whether the chunks come in a provisional artifact now."""
        return self.download is not None and self.download is self.content.provisional

    # --- from the store --------------------------------------------------------------------------

    async def look_up(self) -> None:
        """Find and hold the version that the store has, and find the remnants."""
        original = self.content.original
        if not isinstance(original, AtRemote) or original.is_reusable:
            self.found = await self._stored.find(original.key)
        if self.found is not None:
            self._stack.enter_context(self.found.hold)
        if self.found is None or not original.is_fixed:
            self.remnants = set(await in_thread(self.host.store.remnants.find, original.keys(None)))

    def has_version(self, record: SourceRecord) -> bool:
        """Whether this is the version that was found in the store. A source may have given two
        files the same validator."""
        own = self.found.content.record if self.found is not None else None
        if own is None or own.version != record.version:
            return False
        return not (own.sha256 and record.sha256) or own.sha256 == record.sha256

    async def reuse(self, checked: SourceRecord | None = None) -> None:
        """Serve the version in the store, and save the time and headers of a later answer in which
        the source has confirmed it (`checked`). It is hashed unless this node has verified it
        before. Raises IntegrityError if it is wrong."""
        content, found = self.content, self.found
        assert found is not None
        record = found.content.record
        checked = checked or record
        is_confirmed = checked.checked_unix_s > record.checked_unix_s
        if is_confirmed:
            record = structs.replace(
                record, checked_unix_s=checked.checked_unix_s, headers=checked.headers
            )
        content.describe(record)
        content.enter(ContentStage.FOUND)
        content.read_from(found.hold)
        if found.checked != content.original.digest:
            await self._hash()
            await self._remember(found.hold.artifact)
        elif is_confirmed:
            confirmed = structs.replace(found.content, record=record)
            await self._stored.remember(confirmed, found.checked)
        content.have_bytes = found.content.record.size_bytes or 0
        content.enter(ContentStage.REUSED)

    # --- room ------------------------------------------------------------------------------------

    async def admit(self, size_bytes: int, *, may_resume: bool = False) -> None:
        """Make room for a new version, for which the outdated one may be deleted. If it
        `may_resume` a remnant, its feed makes the room for the rest. Raises TooLargeError, or
        NoRoomError if the disk is too full."""
        self.release_found()
        self.require_kept(size_bytes)
        if not (may_resume and self.remnants):
            await self.host.admit(size_bytes)

    def release_found(self) -> None:
        """Give up the version in the store, as another one is going to be served."""
        found, self.found = self.found, None
        if found is not None:
            found.hold.release()

    def require_kept(self, size_bytes: int) -> None:
        """Raise TooLargeError if the cache may not have this many bytes."""
        keep_bytes = self.host.settings.mirror_keep_bytes
        if not self.publishes and keep_bytes is not None and size_bytes > keep_bytes:
            raise TooLargeError(
                f"the content is larger than the {format_size(keep_bytes)} that this node keeps",
                hint="raise --mirror-keep",
            )

    # --- remnants --------------------------------------------------------------------------------

    async def supersede_remnants(self, spared: ArtifactId | None = None) -> None:
        """Give up the remnants of a content that comes in another way, or is gone."""
        if self.remnants:
            keys = self.content.original.keys(self.content.record)
            await self.host.resuming.supersede(keys, spared)
            self.remnants &= {spared}

    async def distrust(self, offset_bytes: int = 0, *, spares_later: bool = False) -> None:
        """Let no later reading use the file with the byte at this offset, nor those behind it
        unless it `spares_later`."""
        if (provisional := self.content.provisional) is not None:
            distrust, artifact = self.host.store.remnants.distrust, provisional.artifact
            await in_thread(distrust, artifact, offset_bytes, spares_later=spares_later)

    async def on_failure(self, error: StrewError) -> None:
        """Give up the bytes that an error has shown to be wrong or of no use. A folder keeps the
        files that had passed their check, and all others if one has changed at its source. Raises
        DiskError if the index cannot be used."""
        content, original = self.content, self.content.original
        is_gone = isinstance(error, SourceRefused) and error.status in GONE
        if isinstance(error, InputChangedError) and original.is_folder and self._check:
            await self.distrust(content.have_bytes, spares_later=True)
        elif isinstance(error, IntegrityError | InputChangedError):
            await self.distrust(
                self._check.offset_bytes if self._check and original.is_folder else 0
            )
        elif isinstance(error, UnsharedError) or (is_gone and not original.is_folder):
            await self.distrust()
            await self.supersede_remnants()
        elif content.have_bytes > SPOOLED_BYTES_MAX and self._is_read_for_once:
            _log.warning(
                "what was read is deleted, and the next reading begins at the first byte",
                reason="the source gives no size, or no ETag that depends on the content",
            )

    @property
    def _is_read_for_once(self) -> bool:
        """Whether this node reads the source into a copy that cannot become a remnant."""
        content = self.content
        is_resumable = content.original.keys(content.record).is_resumable
        return isinstance(content.copy, Spool) or (self._check is not None and not is_resumable)

    # --- from other nodes ------------------------------------------------------------------------

    def join(self, manifest: Manifest, peers: tuple[Peer, ...]) -> None:
        """Download an artifact from peers, and hash it as it arrives."""
        keys = self.content.original.keys(self.content.record)
        is_kept = manifest.is_provisional and keys.is_resumable
        download = self.host.download(manifest, peers)
        self.download = self._stack.enter_context(download)
        if manifest.is_provisional:
            self.content.provisional = download
        if is_kept and self._check is None:  # else this node was its reader
            self._group.create_task(_record(download, keys))
        self.content.read_from(download)
        self.start_hashing()

    def start_hashing(self) -> None:
        """Hash the content as it arrives, unless that is done or under way."""
        if self.hashing is None and not self.content.is_hashed:
            self.hashing = self._group.create_task(self._hash())

    def stop_hashing(self) -> None:
        """End the task of `start_hashing`."""
        if self.hashing is not None:
            self.hashing.cancel()
            self.hashing = None

    async def _hash(self) -> None:
        content, check = self.content, self.content.new_check()
        async with aclosing(content.read()) as pieces:
            async for piece in pieces:
                await in_thread(check.update, piece)
                content.have_bytes = check.offset_bytes
        self.hashing = None
        content.hashed(check)

    async def convert(self, manifest: Manifest, peers: tuple[Peer, ...]) -> None:
        """Go on in the final artifact that another node has made."""
        assert self.content.provisional is not None
        self.content.enter(ContentStage.UNCONFIRMED)
        final = await self.content.provisional.convert(manifest, peers)
        self.download = self._stack.enter_context(final)

    def give_up_final(self) -> None:
        """Release the download, as no peer has the rest of the final artifact. The content is read
        anew, and must turn out to be that artifact. Raises UnavailableError if programs have got
        bytes of a provisional artifact, which could not be confirmed then."""
        if self.download is None:
            return
        if self.content.provisional is not None:
            raise UnavailableError("the nodes that had the content are gone", hint="try again")
        self.stop_hashing()
        self.content.enter(ContentStage.UNCONFIRMED)
        self.content.read_from(None)
        self._promised = self.download.artifact
        self.download.release()
        self.download = None

    # --- from the source -------------------------------------------------------------------------

    async def open_feed(
        self, opening: AbstractAsyncContextManager[Feeding]
    ) -> tuple[Feeding, Check]:
        """Let programs read a provisional artifact that the caller fills and hashes."""
        feeding = self._feeding = await self._stack.enter_async_context(opening)
        self.download = self.content.provisional = feeding.download
        self.content.read_from(feeding.download)
        self.stop_hashing()
        self._check = self.content.new_check()
        return feeding, self._check

    def follow_next_reader(self) -> None:
        """Get the rest from the node that has taken the lease. An origin would not ask other
        sites for it."""
        feeding, self._feeding = self._feeding, None
        if feeding is not None:
            self.join(feeding.manifest, ())
            feeding.give_up()
        self.start_hashing()

    async def store_feed(self, feeding: Feeding) -> None:
        """Convert a feed that has all bytes, and store the result."""
        self.download = final = self._stack.enter_context(await feeding.finish())
        await asyncio.shield(final.finished)
        await self.store(final.artifact)

    async def open_spool(self) -> tuple[Spool, Check]:
        """Let programs read a spool that the caller writes and hashes. Raises DiskError if the
        spool cannot be created."""
        name, cache = self.content.original.layout(0)[0].path, self.host.store.cache
        # the thread puts it on the stack, so that it is closed after a cancellation too
        spool = await in_thread(lambda: self._stack.enter_context(closing(cache.spool(name))))
        self.content.read_from(spool)
        return spool, self.content.new_check()

    async def store_spool(self, spool: Spool) -> None:
        """Store a spool that has all bytes. Its artifact is held before the cache has it."""
        manifest = await in_thread(spool.manifest)
        with await self.host.hold(manifest.id):
            await self.host.commit(spool)
            await self.store(manifest.id)

    # --- the end ---------------------------------------------------------------------------------

    async def linger(self) -> None:
        """Stay in the provisional swarm while other nodes get chunks there."""
        download = self.download
        assert download is not None
        if not (self.content.original.is_streamed and download.has_peers):
            return
        end_s, was_quiet = self.host.now() + LINGER_MAX_S, False
        while self.host.now() < end_s and not self._stopping.is_set():
            is_quiet = all(download.neighbours().values())
            if is_quiet and was_quiet:
                return
            was_quiet = is_quiet
            await asyncio.sleep(LINGER_CHECK_S)

    async def store(self, final: ArtifactId) -> None:
        """Save the key, when all bytes are hashed and the final artifact is complete. Raises
        InputChangedError if programs have got bytes that this artifact does not have, and
        IntegrityError if it cannot be verified."""
        content, hold = self.content, self._stack.enter_context(await self.host.hold(final))
        if self._promised not in (None, final):
            raise InputChangedError("the source has another content now", hint="try again")
        if content.stage is ContentStage.UNCONFIRMED and content.provisional is not None:
            await content.provisional.confirm()
        content.settle()
        if content.stage is ContentStage.UNCONFIRMED:
            content.enter(ContentStage.VERIFIED)
        content.read_from(hold)
        await self._remember(final)
        content.enter(ContentStage.STORED)

    async def _remember(self, final: ArtifactId) -> None:
        original, record = self.content.original, self.content.settle()
        if isinstance(original, AtRemote) and not original.is_reusable:
            return
        await self._stored.remember(CompleteContent(original.key, record, final), original.digest)


async def _record(download: Download, keys: SourceKeys) -> None:
    with contextlib.suppress(StrewError):  # the download has ended, and `Fetch` learns why
        try:
            await download.record(keys)
        except DiskError as error:
            _log.warning("a download cannot be resumed if it fails", reason=str(error))
