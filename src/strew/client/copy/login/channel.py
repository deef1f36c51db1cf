"""A host's end of its login: standard input and output."""

from __future__ import annotations

import binascii
import contextlib
import json
import queue
import threading
import zlib
from collections.abc import Callable, Iterator
from typing import Final

from strew.client.copy.login import frames
from strew.client.copy.login.encryption import STREAMS
from strew.errors import IntegrityError
from strew.store.target.shared_lock import TOUCH_EVERY_S

_PART_BYTES: Final = 256 << 10
"""A longer question is split, as the sender limits the length of a line."""

_WAITING_MAX: Final = 64
"""The frames that wait for the disk. They let the sender measure the link, and not the disk."""


class NodeWanted(Exception):
    """The sender has decided that this host gets the files by a node."""


class Channel:
    """Its methods raise EOFError or BrokenPipeError once the sender has gone."""

    def __init__(self) -> None:
        self.on_beat: Callable[[], None] = lambda: None
        """It is called with each event `alive`."""
        self.fetched_bytes = self.saved_bytes = 0
        self._frames: queue.Queue[tuple[int, bytes] | None] = queue.Queue(_WAITING_MAX)
        self._has_ended = False
        self._data = memoryview(b"")

    @contextlib.contextmanager
    def beating(self) -> Iterator[None]:
        """Say `alive` regularly while the context is open."""
        is_over = threading.Event()

        def beat() -> None:
            with contextlib.suppress(OSError):
                while not is_over.wait(TOUCH_EVERY_S):
                    self.on_beat()
                    self.say("alive")

        threading.Thread(target=beat, daemon=True).start()
        try:
            yield
        finally:
            is_over.set()

    def say(self, kind: str, **fields: object) -> None:
        STREAMS.write(json.dumps({"type": kind, **fields}, separators=(",", ":")).encode() + b"\n")

    def line(self) -> bytes:
        """Read the order. Nothing follows it before the host has spoken."""
        line = b""
        while not line.endswith(b"\n"):
            line += STREAMS.read(1 << 16)
        return line

    def listen(self) -> None:
        """Read frames from now on."""
        threading.Thread(target=self._read_frames, daemon=True).start()

    def ask(self, about: str, attached: bytes = b"", **fields: object) -> None:
        raw = zlib.compress(json.dumps({"about": about, **fields}).encode() + b"\n" + attached, 1)
        for start in range(0, len(raw), _PART_BYTES):
            text = binascii.b2a_base64(raw[start : start + _PART_BYTES], newline=False).decode()
            self.say("ask", data=text, is_last=start + _PART_BYTES >= len(raw))

    def has_answer(self) -> bool:
        return not self._frames.empty()

    def step(self) -> None:
        """To be called during long work."""
        if self._has_ended:
            raise EOFError

    def answer(self) -> bytes:
        """The next answer; empty for MANIFEST_WANTED. Raises NodeWanted, and IntegrityError."""
        kind, data = self._next()
        return b"" if kind == frames.MANIFEST_WANTED else _unpacked(data)

    def data(self, bytes_max: int) -> memoryview:
        """The next verified bytes of the answer to `data`. Raises as `answer` does."""
        if not self._data:
            kind, raw = self._next()
            sent = raw[frames.DIGEST_BYTES :]
            data = _unpacked(sent) if kind == frames.PACKED else sent
            if not raw.startswith(frames.digest(data)):
                raise _damaged()
            self.fetched_bytes += len(data)
            self.saved_bytes += len(data) - len(sent)
            self._data = memoryview(data)
        piece, self._data = self._data[:bytes_max], self._data[bytes_max:]
        return piece

    def _next(self) -> tuple[int, bytes]:
        if (found := self._frames.get()) is None:
            raise EOFError
        if found[0] > frames.NODE:
            raise _damaged()
        if found[0] == frames.NODE:
            raise NodeWanted
        return found

    def _read_frames(self) -> None:
        """Read no further than NODE: what follows is for the node, or for the shell."""
        kind = frames.ANSWER
        try:
            while kind < frames.NODE:
                kind, left_bytes = frames.HEAD.unpack(_read_all(frames.HEAD.size))
                data = _read_all(left_bytes) if kind < frames.NODE else b""
                if kind != frames.PADDING:
                    self._frames.put((kind, data))
                if kind in (frames.DATA, frames.PACKED, frames.PADDING):
                    self.say("took")
        except (EOFError, OSError):
            self._has_ended = True
            self._frames.put(None)


def _read_all(left_bytes: int) -> bytes:
    pieces = []
    while left_bytes:
        pieces.append(STREAMS.read(left_bytes))
        left_bytes -= len(pieces[-1])
    return b"".join(pieces)


def _unpacked(data: bytes) -> bytes:
    try:
        return zlib.decompress(data)
    except zlib.error:
        raise _damaged() from None


def _damaged() -> IntegrityError:
    return IntegrityError(
        "the remote shell has changed the data", hint="use one without a terminal, such as ssh -T"
    )
