"""Puts one content into the store of this node, and keeps its state true
(strew.mirrors.engine.content).

Whatever brings the bytes, they are hashed in order from the copy that programs read. That copy may
be provisional. It is converted when its swarm no longer needs it, so programs rarely wait for that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass

from msgspec import structs

from strew.agent.artifacts.transfer import Transfer
from strew.agent.process import Process
from strew.api.mirror_values import HeldContent, SourceRecord
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.sizes import format_size
from strew.discovery.announce.protocol import Peer
from strew.errors import DeniedError, InputChangedError, IntegrityError, UnavailableError
from strew.mirrors.engine.content import Content, Holder
from strew.mirrors.engine.external import Check, description_of
from strew.mirrors.engine.stored import StoredContent, StoredContents
from strew.protocol.messages import PeerId, swarm_key_of

LINGER_CHECK_S = 0.5
"""A provisional swarm is left when no neighbour has lacked anything for this time."""

LINGER_MAX_S = 30.0
"""Or after this time. Lower: slow nodes convert while their programs wait; higher: the content does
not survive a restart for longer."""


class TooLargeError(DeniedError):
    """For the settings of this node; another one may take it."""


@dataclass(frozen=True, slots=True)
class Parts:
    """What all contents of a node share. `stopping` is set when the node stops; `is_needed` says
    whether a running content reads from a transfer."""

    process: Process
    held: StoredContents
    stopping: asyncio.Event
    is_needed: Callable[[Transfer], bool]


class Intake:
    """Tasks run in `group`; what `stack` holds lasts as long as the content. A content that it
    `publishes` is not cached."""

    def __init__(
        self,
        content: Content,
        parts: Parts,
        group: asyncio.TaskGroup,
        stack: AsyncExitStack,
        *,
        publishes: bool,
    ) -> None:
        self.content, self.process, self.stack = content, parts.process, stack
        self.publishes = publishes
        self._parts = parts
        self._group = group
        self.transfer: Transfer | None = None
        """The one that brings the chunks now."""
        self.provisional: Transfer | None = None
        self.checking: asyncio.Task[None] | None = None
        """Hashes what the transfer brings."""
        self._check: Check | None = None
        """One that has seen all bytes."""
        self._is_unconfirmed = False
        """Programs may have read bytes of another copy than the one that is hashed."""
        self._promised: ArtifactId | None = None
        """A final artifact of which programs got a part before its holders were lost."""
        stack.callback(self._drop_transfer)

    @property
    def is_whole(self) -> bool:
        """Whether all bytes were hashed."""
        return self._check is not None

    @property
    def has_begun(self) -> bool:
        """Whether programs may have got bytes."""
        return self.content.holder is not None or self._promised is not None

    # --- describing ------------------------------------------------------------------------------

    async def admit(self, size_bytes: int) -> None:
        """Make room for the content. TooLargeError, NoRoomError."""
        self.require_kept(size_bytes)
        await self.process.retention.admit_cached(size_bytes)

    def require_kept(self, size_bytes: int) -> None:
        """TooLargeError if the cache may not have so much."""
        keep_bytes = self.process.settings.mirror_keep_bytes
        if not self.publishes and keep_bytes is not None and size_bytes > keep_bytes:
            raise TooLargeError(
                f"the content is larger than the {format_size(keep_bytes)} that this node keeps",
                hint="raise --mirror-keep",
            )

    def describe(self, record: SourceRecord) -> None:
        """The fleet knows this of the content. InputChangedError if programs were told of another
        version; IntegrityError."""
        content, known = self.content, self.content.record
        if content.outside.size_bytes not in (None, record.size_bytes):
            raise IntegrityError("the content does not have the size that it should have")
        if known is not None and not self.is_same(record):
            raise InputChangedError(
                "the content changed at its source while it was downloaded", hint="try again"
            )
        if known is None or not (known.complete and self.has_begun):
            content.record = record
        self._judge()

    def is_same(self, record: SourceRecord) -> bool:
        """Whether a record fits all that programs have got. Sources without a validator give each
        reader another version."""
        known = self.content.record
        if known is None or self.content.outside.digest:
            return True
        if known.version == record.version:
            return known.size_bytes in (None, record.size_bytes)
        return not (self.has_begun or description_of(known).contradicts(description_of(record)))

    # --- bytes -----------------------------------------------------------------------------------

    def hold(self, holder: Holder) -> None:
        """Programs read from here."""
        self.content.holder = holder
        if isinstance(holder, Transfer):
            self.transfer = holder
        self.content.wake()

    def hold_provisional(self, transfer: Transfer) -> None:
        """The same for a provisional transfer."""
        self.provisional, self.content.provisional = transfer, transfer.artifact
        self.content.reader_keys = transfer.reader_keys
        self.hold(transfer)

    def join(self, manifest: Manifest, peers: tuple[Peer, ...]) -> None:
        """Get an artifact from peers."""
        transfer = self.process.cached.fetch(manifest.id, peers, manifest.raw)
        (self.hold_provisional if manifest.is_provisional else self.hold)(transfer)
        self.start_checking()

    def start_checking(self) -> None:
        """Hash the content as it arrives, unless that is done or under way."""
        if self.checking is None and not self.is_whole:
            self.checking = self._group.create_task(self._hash())

    def new_check(self) -> Check:
        """The caller hashes the content from now on, and gives the result to `checked`."""
        if self.checking is not None:
            self.checking.cancel()
            self.checking = None
        assert self.content.record is not None
        return Check(self.content.outside, self.content.record)

    async def _hash(self) -> None:
        content = self.content
        assert content.record is not None
        check = Check(content.outside, content.record)
        async with aclosing(content.read()) as pieces:
            async for piece in pieces:
                await asyncio.to_thread(check.update, piece)
                content.have_bytes = check.offset_bytes
        self.checked(check)

    def checked(self, check: Check) -> None:
        """All bytes were hashed. IntegrityError."""
        check.finish()
        self._check, self.checking = check, None
        self._judge()

    def _judge(self) -> None:
        content = self.content
        is_right = bool(self._check and content.record and self._check.agrees(content.record))
        content.is_verified = is_right and not self._is_unconfirmed
        content.verdict.is_right |= content.is_verified
        content.wake()

    def complete_record(self) -> SourceRecord:
        """The record with what was found by hashing."""
        record, check = self.content.record, self._check
        assert record is not None and check is not None
        sha256 = check.sha256 or record.sha256
        return structs.replace(record, size_bytes=check.offset_bytes, sha256=sha256, complete=True)

    def give_up_final(self) -> None:
        """No peer has the rest of the final artifact: the content is read anew, and must turn out
        to be that artifact. UnavailableError if programs have got unconfirmed bytes."""
        if self.transfer is None:
            return
        if self.provisional is not None:
            raise UnavailableError("the nodes that had the content are gone", hint="try again")
        self.new_check()
        self._promised, self._is_unconfirmed = self.transfer.artifact, True
        self.content.holder = None
        self._drop_transfer()

    def _drop_transfer(self) -> None:
        transfer, self.transfer = self.transfer, None
        is_running = transfer is not None and not transfer.finished.done()
        if transfer and is_running and transfer.is_cached and not self._parts.is_needed(transfer):
            self.process.fetches.drop(transfer)

    # --- the end ---------------------------------------------------------------------------------

    def neighbours(self) -> dict[PeerId, bool]:
        """The connected peers of the transfer, and whether each has all chunks."""
        key = swarm_key_of(self.transfer.artifact) if self.transfer is not None else None
        part = self.process.driver.participation(key) if key is not None else None
        linked = part.swarm.neighbours.items() if part is not None else ()
        return {peer: neighbour.have.complete for peer, neighbour in linked}

    async def linger(self) -> None:
        """Stay in the provisional swarm while other nodes get chunks there."""
        assert self.transfer is not None
        if not (self.content.outside.is_streamed and (self.transfer.peers or self.neighbours())):
            return
        end_s, was_quiet = self.process.now() + LINGER_MAX_S, False
        while self.process.now() < end_s and not self._parts.stopping.is_set():
            is_quiet = all(self.neighbours().values())
            if is_quiet and was_quiet:
                return
            was_quiet = is_quiet
            await asyncio.sleep(LINGER_CHECK_S)

    async def convert(self, manifest: Manifest, peers: tuple[Peer, ...]) -> None:
        """Go on in the final artifact that another node has made."""
        assert self.provisional is not None
        self._is_unconfirmed = True
        self._judge()
        self.transfer = await self.process.fetches.convert(
            self.provisional, manifest.id, manifest.raw
        )
        self.process.fetches.name_peers(self.transfer, peers)

    async def use(self, held: StoredContent) -> None:
        """The store has the content. It is hashed unless this node has verified it before."""
        content, final = self.content, held.content.final
        self.stack.enter_context(self.process.swarms.use(final))
        self.describe(held.content.record)
        content.is_new = False
        self.hold(final)
        if held.checked != content.outside.digest:
            await self._hash()
            await self.store(final)
            return
        content.is_verified = content.verdict.is_right = content.is_stored = True
        content.final, content.have_bytes = final, held.content.record.size_bytes or 0
        content.wake()

    async def store(self, final: ArtifactId) -> None:
        """All is hashed, and the final artifact is complete: remember it under the key.
        IntegrityError, InputChangedError."""
        content, process = self.content, self.process
        self.stack.enter_context(process.swarms.use(final))
        if self._promised not in (None, final):
            raise InputChangedError("the source has another content now", hint="try again")
        if self._is_unconfirmed and self.provisional is not None and self.provisional.is_begun:
            await asyncio.to_thread(process.store.confirm, self.provisional.artifact)
        self._is_unconfirmed = False
        self._judge()
        if not content.is_verified:
            raise IntegrityError("the reader of the content did not name its digest")
        content.record, content.final = self.complete_record(), final
        self.hold(final)
        held = StoredContent(
            HeldContent(content.outside.key, content.record, final), content.outside.digest
        )
        await asyncio.to_thread(self._parts.held.remember, held)
        content.is_stored = True
        content.wake()
