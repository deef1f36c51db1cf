"""The source of a copy, as the sender offers it: to the logins once it is read, and by a node once
a host needs one, which may be during the reading. A source that is no path needs the node from the
start."""

from __future__ import annotations

import asyncio
import os
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from strew.client.copy.login.answers import Answers
from strew.client.copy.source import Source, stamp_for
from strew.client.loading import lean_aiohttp, without_collection
from strew.client.output.listener import Listener, run_with_progress
from strew.client.output.text import counted, first_few
from strew.client.push.growth import Growth, Receiver
from strew.client.push.known_digests import known_digests
from strew.client.push.last_push import subject_of_share, update_last_push
from strew.client.push.local_input import tell_of_reading, warn_of_unfinished, without_own_folders
from strew.client.push.request import is_path
from strew.client.share_request import Share
from strew.content.listing import encoded
from strew.content.manifest import Manifest
from strew.errors import DiskError, InputChangedError, StrewError
from strew.late_imports import import_late
from strew.settings.settings import Settings
from strew.store.ingest.in_use import SourceInUse
from strew.store.ingest.scanning import CHANGED, LISTED_MAX, REMOVED, RESERVED, SPECIAL, UNREADABLE
from strew.store.merge.rules import MergeRules
from strew.store.system.textfile import expanded
from strew.tasks import in_thread, together

if TYPE_CHECKING:
    from strew.client.share import Shared, Sharer
    from strew.client.tickets.ticket import Ticket

ATTEMPTS_MAX = 10
"""Each attempt logs in at the hosts again."""

_WHY_NOT_COPIED = {
    CHANGED: "changed during the copy",
    REMOVED: "vanished during the copy",
    UNREADABLE: "this user may not read",
    SPECIAL: "cannot travel, as FIFOs, sockets and devices do not",
    RESERVED: "strew takes for its own hidden files",
}


class _EmptyHosts(Receiver):
    """The hosts that have nothing at their targets. Only the whole manifest tells the others what
    they lack."""

    is_planned = True

    def __init__(self, sharer: Sharer, ticket: asyncio.Future[Ticket]) -> None:
        self._sharer, self._ticket = sharer, ticket

    async def begin(self, manifest: Manifest) -> None:
        process = self._sharer.process
        process.artifacts.hold(manifest.id)
        await process.priorities.set(manifest.id, is_background=False, pack=process.settings.pack)
        self._ticket.set_result(self._sharer.ticket_for(manifest))


class Offer:
    """`run` must be running for the coroutines that wait for a part of it. It must be closed."""

    def __init__(
        self,
        share: Share,
        settings: Settings,
        out: Listener,
        rules: MergeRules,
        within_s: float | None,
    ) -> None:
        self.share = share
        self.manifest: Manifest | None = None
        """None until the source is read; all hosts may fail before that."""
        self._attempt = 1
        self.is_sending = False
        self.sent_bytes = self.saved_bytes = 0
        self._settings, self._out, self._rules = settings, out, rules
        self._within_s = within_s
        source = share.push.source
        self.path = expanded(source) if isinstance(source, str) and is_path(source) else None
        self._files: SourceInUse | None = None
        self._unfinished_when_read: list[str] = []
        self._told_nodes: tuple[bytes, ...] | None = None
        """The unfinished files that the first order with a ticket has named."""
        self._begin()

    def _begin(self) -> None:
        loop = asyncio.get_running_loop()
        self.needs_node = asyncio.Event()
        self._listed: asyncio.Future[tuple[int, int]] = loop.create_future()
        self._answers: asyncio.Future[Answers] = loop.create_future()
        self._shared: asyncio.Future[Shared] = loop.create_future()
        self.growth = Growth()
        self._early: asyncio.Future[Ticket] = loop.create_future()
        self._sharer: Sharer | None = None

    async def listed(self) -> tuple[int, int]:
        """The number of entries and their bytes, which are known before a path is read."""
        return await asyncio.shield(self._listed)

    async def answers(self) -> Answers:
        return await asyncio.shield(self._answers)

    async def shared(self) -> Shared:
        self.needs_node.set()
        return await asyncio.shield(self._shared)

    async def early_ticket(self) -> Ticket | None:
        """The ticket of the provisional artifact; None if the source is read by then."""
        self.needs_node.set()
        await asyncio.wait((self._early, self._answers), return_when=asyncio.FIRST_COMPLETED)
        return None if self._answers.done() else self._early.result()

    async def node(self) -> Sharer | Shared:
        """The node of this machine, for a host that has got a ticket."""
        return self._sharer or await self.shared()

    async def described(self) -> tuple[str, bool, Source | None]:
        """The name, whether it is that of a folder, and what identifies a path on a host."""
        if self.path is not None and await in_thread(os.path.exists, self.path):
            source = await in_thread(Source.of, self.path)
            return os.fsdecode(source.name), await in_thread(self.path.is_dir), source
        manifest = (await self.answers()).manifest
        if self.path is not None:
            return manifest.root.path, manifest.is_tree, await in_thread(Source.of, self.path)
        return manifest.root.path, manifest.is_tree, None

    def unfinished(self) -> tuple[bytes, ...]:
        """See `MergeRules.unfinished`. It blocks."""
        return tuple(map(encoded, self._files.unfinished())) if self._files is not None else ()

    def unfinished_for_nodes(self) -> tuple[bytes, ...]:
        """The same for hosts that cannot ask again before they change their targets."""
        paths = self.unfinished()
        if self._told_nodes is None:
            self._told_nodes = paths
        return paths

    def stamp(self, manifest: Manifest, unfinished: tuple[bytes, ...]) -> bytes:
        rules = replace(self._rules, unfinished=unfinished)
        return stamp_for(self.path, manifest, rules) if self.path is not None else b""

    async def run(self) -> None:
        """Offer the source until cancelled. Raises StrewError if it cannot be read, or changes."""
        await together([self._share(), *([self._read()] if self.path is not None else [])])

    async def _share(self) -> None:
        try:
            await self._load_node()
            from strew.client.share import shared

            reading = self._send_while_read if self.path is not None else None
            sharing = shared(self.share, self._settings, self._out, reading, self._within_s)
            async with sharing as source:
                if not self._answers.done():
                    self.manifest, store = source.manifest, source.process.store
                    read_chunk = partial(store.read, source.manifest.id)
                    entries = len(source.manifest.entries)
                    self._listed.set_result((entries, source.manifest.size_bytes))
                    self._answers.set_result(Answers(source.manifest, read_chunk))
                self._shared.set_result(source)
                await self._watch(source)
        finally:
            self.growth.release()  # else the reading could not be cancelled

    async def _send_while_read(self, sharer: Sharer) -> SourceInUse:
        self._sharer = sharer
        if await self.growth.pays():
            await self.growth.send(sharer.process, _EmptyHosts(sharer, self._early))
        await self.answers()
        assert self._files is not None
        return self._files

    async def _load_node(self) -> None:
        if self.path is not None:
            await self.needs_node.wait()
        with without_collection(), lean_aiohttp():
            await import_late("strew.client.share")

    async def _watch(self, source: Shared) -> None:
        counts = 0, 0

        def count() -> None:  # a node forgets them when it finds its source changed
            nonlocal counts
            counts = max(counts, (source.sent_bytes, source.saved_bytes))

        try:
            await source.watch(count)
        except InputChangedError:
            if self._files is not None:
                lost = source.process.store.bitfield(source.manifest.id).missing()
                self._files.lost_chunks.update(lost)
            raise
        finally:
            count()
            early = self.growth.manifest
            before = source.process.swarms.traffic(early.id) if early is not None else {}
            self.sent_bytes += counts[0] + before.get("sent_bytes", 0)
            self.saved_bytes += counts[1] + before.get("sent_saved_bytes", 0)

    async def _read(self) -> None:
        assert self.path is not None
        path, out, is_first = self.path, self._out, self._files is None
        files = await in_thread(self._list) if self._files is None else self._files
        self._files = files
        self._listed.set_result((len(files.scanned.entries), files.scanned.size_bytes))
        grows = is_first and self._settings.pack != "always" and self.share.push.base is None
        watch = self.growth.watch if grows else None
        with closing(out.progress()) as progress:
            await run_with_progress(
                lambda step: files.read(step, watch), progress, path.name, "reading"
            )
        self.growth.end()
        self._unfinished_when_read = await in_thread(files.unfinished)
        self.manifest, known = files.manifest, files.known
        if is_first:
            await tell_of_reading(
                path,
                files.manifest,
                files.scanned.notes,
                files.scanned.kept,
                out,
                deletes=self._rules.deletes == "all",
            )
            if links := list(map(repr, files.scanned.outside_links)):
                out.warn(
                    f"the targets of {counted(len(links), 'link')} are outside of the folder, and "
                    f"are not copied: {first_few(links, LISTED_MAX)}; --follow-links sends what "
                    "links lead to"
                )
            if known.failure:
                out.warn(
                    f"cannot write {str(known.path)!r}: {known.failure}; the next copy reads all "
                    "files"
                )
            elif known.is_new:
                name = files.manifest.name
                out.note(f"kept the digests of {name} in {known.path}; 'strew gc' deletes them")
        self._answers.set_result(await in_thread(Answers, files.manifest, files.chunk, files))

    def _list(self) -> SourceInUse:
        assert self.path is not None
        known = known_digests(self._settings, self.path, reads_all=self._rules.reads_all)
        return SourceInUse(
            self.path, without_own_folders(self.share.push.kept, self._settings), known
        )

    async def revise(self, error: InputChangedError) -> None:
        """Leave out what has changed, for another `run`. Raises the error if that cannot help."""
        if self._files is None or not self._answers.done():
            raise error
        if self._attempt == ATTEMPTS_MAX:
            self._files.known.forget()
            raise InputChangedError(
                f"files of {str(self.path)!r} have changed in each of {ATTEMPTS_MAX} attempts, "
                f"such as {first_few(list(map(repr, self._files.left_out)), 3)}",
                hint=error.hint,
            )
        await in_thread(self._files.revise)
        self._out.note("the source has changed, so the hosts that are not done begin again")
        self._attempt += 1
        self._begin()

    async def keep_for_patches(self) -> None:
        """Keep a copy of what hosts have now, if their link is slow."""
        if self._shared.done() and (last := self._shared.result().last) is not None:
            await last.keep()
        elif (files := self._files) is not None and self._answers.done():
            subject = subject_of_share(files.manifest)
            await update_last_push(self._settings, subject, files.manifest, files.chunk)

    def report(self, has_replaced: bool) -> StrewError | None:
        """Name the paths that were left out, or have changed. Returns the error for the exit
        code. `has_replaced` says whether a host with a node has replaced any file."""
        left_out = self._files.left_out if self._files is not None else {}
        for reason, why in _WHY_NOT_COPIED.items():
            if paths := [repr(path) for path, found in left_out.items() if found == reason]:
                count = counted(len(paths), "path")
                self._out.warn(f"left out {count} that {why}: {first_few(paths, LISTED_MAX)}")
        if self._rules.deletes == "all" and self._files is not None and self._files.is_incomplete:
            self._out.warn("--delete was skipped, as files may have moved to what was left out")
        outdated = list(map(repr, self._files.outdated())) if self._files is not None else []
        grown = self._files.grown() if self._files is not None else []
        if has_replaced and self._files is not None and self._told_nodes is not None:
            late = (path for path in grown if encoded(path) not in self._told_nodes)
            outdated = sorted({*outdated, *map(repr, filter(self._files.was_active, late))})
        if paths := [path for path in map(repr, grown) if path not in outdated]:
            self._out.warn(
                f"{counted(len(paths), 'file')} grew during the copy, so hosts lack the end: "
                f"{first_few(paths, LISTED_MAX)}"
            )
        named = {*outdated, *map(repr, (*grown, *left_out))}
        warn_of_unfinished(
            [path for path in self._unfinished_when_read if repr(path) not in named], self._out
        )
        if outdated:
            self._out.warn(
                f"{counted(len(outdated), 'file')} changed during the copy, so hosts may have an "
                f"earlier version: {first_few(outdated, LISTED_MAX)}"
            )
        if paths := [
            repr(path) for path, found in left_out.items() if found not in (SPECIAL, RESERVED)
        ]:
            message = f"all was copied except {first_few(paths, 3)}"
        elif outdated:
            message = f"all was copied, but {first_few(outdated, 3)} changed meanwhile"
        else:
            return None
        if UNREADABLE in left_out.values():
            return DiskError(message, hint="check the permissions, or use --exclude")
        return InputChangedError(message, hint="run the same command again, or use --exclude")

    def close(self) -> None:
        if self._files is not None:
            self._files.close()
