"""The sender's end of the logins: it answers the questions of strew.client.copy.login.frames."""

from __future__ import annotations

import asyncio
import binascii
import random
import zlib
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Annotated, Final, Literal, TypeVar

import msgspec

from strew.client.copy.login import frames
from strew.client.copy.login.answers import Answers, answer
from strew.client.copy.login.choice import COMPARED_BYTES_MAX, PROBES_S, Choice
from strew.errors import ProtocolError
from strew.settings.timetable import rate_now
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.client.copy.offer import Offer
    from strew.client.copy.roster import Host
    from strew.client.copy.shells import Session
    from strew.settings.settings import Settings

SAMPLE_S: Final = 0.25
"""The rate of the logins is measured over this time."""

PACKS_BELOW_BYTES_PER_S: Final = 15e6
"""zlib is slower than a link that carries more."""

PACKED_FIRST_BYTES: Final = 512 << 10
"""So much is compressed for each host before the rate is known."""

LEARNS_WITHIN_S: Final = 3.0
"""How long hosts wait for the manifest of another, whose disk may hang."""

QUESTION_BYTES_MAX: Final = 128 << 20

_T = TypeVar("_T")
_Count = Annotated[int, msgspec.Meta(ge=0)]


class _Question(msgspec.Struct):
    about: Literal["list", "manifest", "digests", "data", "unfinished", "stamp"]
    ranges: tuple[tuple[_Count, _Count, _Count], ...] = ()
    rate_bytes_per_s: float | None = None
    former: str = ""
    """The artifact in the host's mark."""
    has_manifest: bool = False
    keeps_manifest: bool = False
    needs_all: bool = False
    needs_node: bool = False


class _Meter:
    """The highest rate of all logins together, while they had bytes under way."""

    def __init__(self) -> None:
        self.best_bytes_per_s = 0.0
        self.flying_bytes = self._sample_bytes = 0
        self._sample_s = self._last_s = 0.0

    def on_sent(self, size_bytes: int, now_s: float) -> None:
        if not self.flying_bytes:
            self._last_s = now_s
        self.flying_bytes += size_bytes

    def on_taken(self, size_bytes: int, now_s: float) -> None:
        self.flying_bytes -= size_bytes
        self._sample_bytes += size_bytes
        self._sample_s, self._last_s = self._sample_s + now_s - self._last_s, now_s
        if self._sample_s >= SAMPLE_S:
            self.best_bytes_per_s = max(self.best_bytes_per_s, self._sample_bytes / self._sample_s)
            self._sample_bytes, self._sample_s = 0, 0.0


class Feeders:
    """What the logins of one copy share."""

    def __init__(self, offer: Offer, settings: Settings, hosts: int) -> None:
        self.offer = offer
        self.rate = rate_now(settings.rate_up_bytes_per_s)
        self.packs = settings.pack != "never"
        prefers_nodes = settings.pack == "always" or offer.share.push.base is not None
        self.choice = Choice(hosts, self.rate, prefers_nodes=prefers_nodes)
        self.meter = _Meter()
        self.making, self.pacing, self.probing = asyncio.Lock(), asyncio.Lock(), asyncio.Lock()
        self.learning: dict[str, asyncio.Event] = {}
        """Only one host sends the manifest of each version."""


class Feeder:
    """Answers one host. It must be given the host's events `ask` and `took`."""

    def __init__(self, feeders: Feeders, host: Host, session: Session) -> None:
        self._all, self._choice, self._host, self._session = feeders, feeders.choice, host, session
        self._now = asyncio.get_running_loop().time
        self._questions: asyncio.Queue[bytes] = asyncio.Queue()
        self._parts = bytearray()
        self._flying: deque[int] = deque()
        """The payload of each frame that the host has not confirmed; 0 for padding."""
        self._sent_bytes = 0
        self._has_taken = asyncio.Event()

    def on_ask(self, text: str, *, is_last: bool) -> None:
        """Raises ProtocolError if the event is damaged."""
        try:
            self._parts += binascii.a2b_base64(text)
        except ValueError as error:
            raise _unreadable(error) from None
        if len(self._parts) > QUESTION_BYTES_MAX or not self._questions.empty():
            raise _unreadable("it asks too much")
        if is_last:
            self._questions.put_nowait(bytes(self._parts))
            self._parts.clear()

    def on_took(self) -> None:
        if self._flying and (size_bytes := self._flying.popleft()):
            self._all.meter.on_taken(size_bytes, self._now())
            self._host.done_bytes += size_bytes
        if not self._flying:
            self._has_taken.set()

    async def run(self) -> None:
        """Answer until the host is to use a node. Raises ProtocolError or UnavailableError for the
        host, and another StrewError if the source cannot be read or has changed."""
        self._choice.needs_bundle |= self._host.lacks_bundle
        try:
            while await self._answer((await self._question())[0]):
                pass
        except (LookupError, ValueError, zlib.error) as error:
            raise _unreadable(error) from None
        finally:
            self._choice.on_need(self._host, self._sent_bytes)
            self._all.meter.flying_bytes -= sum(self._flying)
            self._flying.clear()
        self._host.needs_node = True
        self._all.offer.needs_node.set()
        self._session.send(frames.frame(frames.NODE))

    async def _question(self) -> tuple[_Question, bytes]:
        raw = zlib.decompressobj().decompress(await self._questions.get(), QUESTION_BYTES_MAX)
        text, _, attached = raw.partition(b"\n")
        try:
            return msgspec.json.decode(text, type=_Question), attached
        except msgspec.DecodeError as error:
            raise _unreadable(error) from None

    async def _made(self, make: Callable[[], _T]) -> _T:
        async with self._all.making:
            return await in_thread(make)

    async def _needs_node(self, size_bytes: int) -> bool:
        """Whether the host is to use a node for these bytes."""
        choice = self._choice
        choice.on_need(self._host, size_bytes)
        if not self._host.can_run_node:
            return False
        while (needs_node := choice.needs_node(size_bytes)) is None:
            async with self._all.probing:
                while choice.needs_node(size_bytes) is None:
                    await self._probe()
        return needs_node

    async def _probe(self) -> None:
        """Time some padding. It is random, as a remote shell may compress."""
        padding = frames.frame(frames.PADDING, random.randbytes(self._choice.probe_bytes))
        began_s = self._now()
        self._flying.append(0)
        self._has_taken.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(PROBES_S):
                await self._write(padding)
                await self._has_taken.wait()
        self._choice.on_probed(self._now() - began_s)

    async def _answer(self, question: _Question) -> bool:
        """Returns False if the host is to use a node instead. One that lacks all hears that while
        the source is still being read."""
        self._choice.entries, all_bytes = await self._all.offer.listed()
        size_bytes = sum(length for _, _, length in question.ranges)
        uses_node = self._host.can_run_node and (
            question.needs_node
            or (question.needs_all and await self._needs_node(all_bytes))
            or (question.about == "digests" and size_bytes > COMPARED_BYTES_MAX)
        )
        self._host.lacks_all = uses_node and question.needs_all and not question.needs_node
        if not self._host.lacks_all:  # it needs the whole manifest
            self._all.offer.growth.release()
        if uses_node:
            return False
        answers = await self._all.offer.answers()
        match question.about:
            case "data":
                return await self._send_data(question, answers, size_bytes)
            case "digests":
                found = [await self._made(partial(answers.digests, question.ranges))]
            case "unfinished" | "stamp":
                offer = self._all.offer
                paths = await self._made(offer.unfinished)
                found = [answer(b"\0".join(paths))]
                if question.about == "stamp":
                    found.append(answer(await in_thread(offer.stamp, answers.manifest, paths)))
            case _:
                found = await self._entries(question, answers)
        for each in found:
            await self._write(each)
        return True

    async def _entries(self, question: _Question, answers: Answers) -> list[bytes]:
        former = question.former
        if former and question.has_manifest and not answers.knows(former):
            await self._learn(former, answers)
        has_it = question.has_manifest and former == answers.manifest.id
        with_manifest = question.keeps_manifest and not has_it
        return await self._made(partial(answers.entries, former, with_manifest=with_manifest))

    async def _learn(self, former: str, answers: Answers) -> None:
        """Wait for the host that sends the manifest of a version, or have this one send it."""
        learning = self._all.learning
        while (other := learning.get(former)) is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(LEARNS_WITHIN_S):
                    await other.wait()
            if answers.knows(former):
                return
            if learning[former] is other:
                break
        own = learning[former] = asyncio.Event()
        try:
            self._session.send(frames.frame(frames.MANIFEST_WANTED))
            await self._made(partial(answers.learn, former, (await self._question())[1]))
        finally:
            own.set()

    async def _send_data(self, question: _Question, answers: Answers, left_bytes: int) -> bool:
        if await self._needs_node(left_bytes):
            return False
        offer, self._host.done_bytes = self._all.offer, answers.manifest.size_bytes - left_bytes
        offer.is_sending = True
        for pieces in await self._made(partial(answers.frames_for, question.ranges)):
            size_bytes = sum(length for _, length in pieces)
            data = await self._made(partial(answers.data, pieces, self._packs()))
            self._flying.append(size_bytes)
            self._all.meter.on_sent(size_bytes, self._now())
            self._sent_bytes += size_bytes
            offer.sent_bytes += size_bytes
            offer.saved_bytes += size_bytes + frames.HEAD.size + frames.DIGEST_BYTES - len(data)
            if question.rate_bytes_per_s:
                await asyncio.sleep(len(data) / question.rate_bytes_per_s)
            await self._write(data)
        return True

    def _packs(self) -> bool:
        rate = min(filter(None, (self._all.rate, self._all.meter.best_bytes_per_s)), default=None)
        is_slow = rate < PACKS_BELOW_BYTES_PER_S if rate else self._sent_bytes < PACKED_FIRST_BYTES
        return self._all.packs and is_slow

    async def _write(self, data: bytes) -> None:
        if self._all.rate:
            async with self._all.pacing:
                await asyncio.sleep(len(data) / self._all.rate)
        await self._session.write(data)


def _unreadable(cause: object) -> ProtocolError:
    return ProtocolError(
        f"cannot read its question: {cause}", hint="install the same version of strew on all hosts"
    )
