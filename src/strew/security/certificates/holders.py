"""Which key holds each node id: a tracker's list of the machines that have enrolled.

The file has one line of JSON for each enrolment, some 150 bytes, and the last line of an id counts.
If it is lost, it fills again as the machines show their certificates.
"""

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

import msgspec

from strew.store.system.posix import disk_error

HOLDERS_FILE = "enrolled.jsonl"


class Holder(msgspec.Struct, frozen=True):
    """An enrolled machine. `key` is the digest of its public key. For `at_ms` and `token` see
    strew.security.certificates.identity.Enrolment. `has` is the id of a join token that it did not
    enrol with. `source` is the address from which it has last shown its key."""

    node: str
    key: bytes
    zone: str
    at_ms: int
    token: str = ""
    has: str = ""
    source: str = ""


holder_decoder = msgspec.json.Decoder(Holder)


class Holders:
    """The list in a data folder. Its methods block, and raise DiskError."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / HOLDERS_FILE
        self._lock = threading.Lock()
        self._holders = {holder.node: holder for holder in self._read()}

    def get(self, node: str) -> Holder | None:
        """The holder of a node id."""
        return self._holders.get(node)

    def beside(self, node: str) -> list[str]:
        """The other ids that were last seen at the address of this one, the newest first."""
        with self._lock:
            holders = list(self._holders.values())
        source = next((holder.source for holder in holders if holder.node == node), "")
        there = (holder.node for holder in reversed(holders) if source and holder.source == source)
        return [other for other in there if other != node]

    def claim(self, holder: Holder, *, replaces: bool = False) -> bool:
        """Note a holder. False if another key has its id, unless it `replaces` that one."""
        with self._lock:
            known = self._holders.get(holder.node)
            if known is not None and known.key != holder.key and not replaces:
                return False
            if known != holder:
                self._append(holder)
                self._holders[holder.node] = holder
            return True

    def _read(self) -> Iterator[Holder]:
        try:
            lines = self._path.read_bytes().splitlines()
        except FileNotFoundError:
            return
        except OSError as error:
            raise disk_error(error, "read", self._path) from None
        for line in lines:
            with contextlib.suppress(msgspec.DecodeError):  # a write that was cut off
                yield holder_decoder.decode(line)

    def _append(self, holder: Holder) -> None:
        """The line break comes first, so that a line that was cut off spoils no other."""
        try:
            fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
            with os.fdopen(fd, "ab") as file:
                file.write(b"\n" + msgspec.json.encode(holder))
                file.flush()
                os.fsync(fd)
        except OSError as error:
            raise disk_error(error, "write", self._path) from None
