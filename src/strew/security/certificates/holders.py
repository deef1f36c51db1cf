"""Which key holds each node id: a tracker's list of the machines that have enrolled.

The file has one line of JSON for each change, some 200 bytes, and the last line of an id counts. It
is written anew when most of its lines are outdated. If it is lost, it fills again as the machines
show their certificates.
"""

import contextlib
import os
import threading
from collections.abc import Iterable
from itertools import takewhile
from pathlib import Path

import msgspec
from msgspec.structs import replace

from strew import clocks
from strew.errors import DiskError
from strew.store.system.posix import disk_error, write_whole

HOLDERS_FILE = "enrolled.jsonl"

EPHEMERAL_FOR_S = 30 * 86_400.0
"""An ephemeral machine is no member any more this long after its last renewal. Lower: running ones
need their join token after a shorter outage of the trackers; higher: the list of machines has more
that are gone."""

OUTDATED_LINES_MIN = 1000
"""The file is written anew when it has this many outdated lines, and more than valid ones."""


class Holder(msgspec.Struct, frozen=True, omit_defaults=True):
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
    name: str = ""
    """The host name that the machine claims."""
    token_name: str = ""
    token_maker: str = ""
    """What people called its join token and the maker of that, whose records end long before it."""
    is_tracker: bool = False
    """Whether the machine has the authority, or may ask for it."""
    is_ephemeral: bool = False
    """Whether the machine is an instance of an image, which is not expected back."""
    renewed_s: int = 0
    """The unix time of its newest certificate; 0 if that is not recorded."""
    revision: int = 0
    """Counts its changes, so that trackers can tell the newer of two entries."""
    use: int = 0
    """Which use of its join token the machine was; see strew.security.certificates.uses."""

    def is_same_enrolment(self, other: "Holder") -> bool:
        """Whether both entries have the same key, zone and token, and thus need only one use."""
        return (self.key, self.zone, self.token) == (other.key, other.zone, other.token)

    @property
    def ends_s(self) -> float | None:
        """When an ephemeral machine is no member any more, unless it renews its certificate."""
        return self.renewed_s + EPHEMERAL_FOR_S if self.is_ephemeral else None

    @property
    def has_lapsed(self) -> bool:
        """Whether the machine is ephemeral, and has not renewed its certificate for too long."""
        return self.ends_s is not None and clocks.unix_s() > self.ends_s


holder_decoder = msgspec.json.Decoder(Holder)


class CertificateHolders:
    """The list of enrolled machines in a data folder. Its methods block. A change that the disk
    refuses is kept in memory, until `save` succeeds."""

    def __init__(self, folder: Path) -> None:
        """Load the list. Raises DiskError if the file cannot be read."""
        self._path = folder / HOLDERS_FILE
        self._lock = threading.RLock()
        self._holders: dict[str, Holder] = {}
        self._by_key: dict[bytes, str] = {}
        self._serials: dict[str, int] = {}
        """The serial of each holder's last change, the oldest first."""
        self.serial = 0
        """Counts the changes in this run."""
        self._lines = 0
        self.is_saved = True
        for holder in self._read():
            self._note(holder)
            self._lines += 1

    def get(self, node: str) -> Holder | None:
        """The holder of a node id."""
        return self.get_here(node)

    def get_here(self, node: str) -> Holder | None:
        """`get` without asking a database."""
        return self._holders.get(node)

    def with_key(self, key: bytes) -> Holder | None:
        """The holder that has last enrolled or renewed with this digest of a key."""
        holder = self.get_here(self._by_key.get(key, ""))
        return holder if holder is not None and holder.key == key else None

    def all(self) -> list[Holder]:
        """All holders, the first to enrol first."""
        with self._lock:
            return list(self._holders.values())

    def shut_out(self, tracker: str) -> None:
        """Keep an evicted tracker from starting with what the others share."""

    def beside(self, node: str) -> list[str]:
        """The other ids that were last seen at the address of this one, the newest first."""
        holders = CertificateHolders.all(self)  # those that this tracker has seen
        source = next((holder.source for holder in holders if holder.node == node), "")
        there = (holder.node for holder in reversed(holders) if source and holder.source == source)
        return [other for other in there if other != node]

    def changed_since(self, serial: int) -> list[tuple[int, Holder]]:
        """The holders that have changed after a serial, with their serials, the oldest first."""
        with self._lock:
            newer = takewhile(lambda entry: entry[1] > serial, reversed(self._serials.items()))
            return [(number, self._holders[node]) for node, number in newer][::-1]

    def claim(self, holder: Holder, *, replaces: bool = False) -> bool:
        """Note a holder. False if another key has its id, unless it `replaces` that one."""
        with self._lock:
            known = self._holders.get(holder.node)
            if known is not None and known.key != holder.key and not replaces:
                return False
            if known is None or known != replace(holder, revision=known.revision):
                self._change([replace(holder, revision=known.revision + 1 if known else 1)])
            return True

    def merge(self, holders: Iterable[Holder]) -> None:
        """Take over the entries of another tracker that are newer than those here."""
        with self._lock:
            self._change(
                [each for each in holders if _is_newer(each, self._holders.get(each.node))]
            )

    def drop(self, nodes: Iterable[str]) -> None:
        """Remove holders from the list."""
        with self._lock:
            for node in nodes:
                if (holder := self._holders.pop(node, None)) is not None:
                    self._by_key.pop(holder.key, None)
                    del self._serials[node]
                    self.is_saved = False
            with contextlib.suppress(DiskError):  # the next `save` reports it
                self.save()

    def save(self) -> None:
        """Write the file anew, if it is behind the memory. Raises DiskError."""
        with self._lock:
            if self.is_saved:
                return
            try:
                write_whole(self._path, _lines_of(self._holders.values()))
            except OSError as error:
                raise disk_error(error, "write", self._path) from None
            self._lines, self.is_saved = len(self._holders), True

    def _change(self, holders: list[Holder]) -> None:
        for holder in holders:
            self._note(holder)
        if holders and self.is_saved:
            self._lines += len(holders)
            outdated = self._lines - len(self._holders)
            is_compact = outdated < max(OUTDATED_LINES_MIN, len(self._holders))
            self.is_saved = self._append(holders) and is_compact

    def _note(self, holder: Holder) -> None:
        self.serial += 1
        self._holders[holder.node], self._by_key[holder.key] = holder, holder.node
        self._serials.pop(holder.node, None)
        self._serials[holder.node] = self.serial

    def _read(self) -> Iterable[Holder]:
        try:
            lines = self._path.read_bytes().splitlines()
        except FileNotFoundError:
            return
        except OSError as error:
            raise disk_error(error, "read", self._path) from None
        for line in lines:
            with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):  # it was cut off
                yield holder_decoder.decode(line)

    def _append(self, holders: list[Holder]) -> bool:
        """Add lines to the file. Returns whether the disk has taken them."""
        try:
            fd = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
            with os.fdopen(fd, "ab") as file:
                file.write(_lines_of(holders))
                file.flush()
                os.fsync(fd)
        except OSError:
            return False
        return True


def _lines_of(holders: Iterable[Holder]) -> bytes:
    """Encode holders as lines of JSON. Each line break comes before its line, so that a line that
    was cut off spoils no other."""
    return b"".join(b"\n" + msgspec.json.encode(holder) for holder in holders)


def _is_newer(holder: Holder, known: Holder | None) -> bool:
    """Whether an entry is newer than the known one. Of two entries with one revision, all trackers
    choose the same. One that has its `use` recorded wins."""

    def rank(entry: Holder) -> tuple[int, bool, int, bytes]:
        return entry.revision, entry.is_tracker, entry.use, msgspec.json.encode(entry)

    return known is None or rank(holder) > rank(known)
