"""What the functions of the Python API return. Fields are named as with --json."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path, PosixPath
from typing import Any, Literal, Self, TypeVar

import msgspec

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """How far one stage is. A download has `fetching`; a push `reading`, `uploading`, and while it
    waits `spreading`, which counts the bytes of all machines. `total_bytes` is 0 if unknown."""

    name: str
    stage: Literal["reading", "uploading", "spreading", "fetching"]
    done_bytes: int
    total_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Fetched:
    """A download; can be used as a path. `reused_bytes` were on this machine already, and packing
    kept `saved_bytes` of the `fetched_bytes` off the links."""

    path: Path
    reference: str
    artifact: str
    size_bytes: int
    fetched_bytes: int
    reused_bytes: int
    seconds: float
    notes: tuple[str, ...]
    """Messages about files that were moved aside."""
    saved_bytes: int = 0

    def __fspath__(self) -> str:
        return str(self.path)

    __str__ = __fspath__


class Arrived(PosixPath):
    """The path of a version, whose files stay as they are until `release`, the end of a `with`
    block, or the end of the process. Paths that are made from it hold nothing."""

    reference: str = ""
    artifact: str = ""
    _release: Callable[[], None] | None = None

    def release(self) -> None:
        """Let the files be deleted. Raises InputChangedError if they could not be held, and a node
        has replaced them meanwhile."""
        release, self._release = self._release, None
        if release is not None:
            release()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.release()


@dataclass(frozen=True, slots=True, kw_only=True)
class Published:
    """A name. `name` is that of the file or folder; it is empty for a container image."""

    reference: str
    artifact: str
    name: str
    size_bytes: int
    published_unix_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class AwayNode:
    """A machine that follows the name, and has not answered for `silent_s`."""

    name: str
    address: str
    silent_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Pushed:
    """A publication. `new_bytes` were uploaded, and packing kept `saved_bytes` of them off the
    link. `digest` is that of a container image. The fields after it are only set after a wait;
    `*_mean` are what `Fetched` has, for the average machine."""

    reference: str
    artifact: str
    size_bytes: int
    new_bytes: int
    saved_bytes: int = 0
    digest: str = ""
    nodes_done: int | None = None
    nodes_expected: int | None = None
    seconds_last: float | None = None
    origin_sent_ratio: float | None = None
    fetched_bytes_mean: int | None = None
    saved_bytes_mean: int | None = None
    away: tuple[AwayNode, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Wave:
    """One wave of an activation: `active` says on how many of its `machines` the version is
    active."""

    wave: str
    machines: int
    active: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Activated:
    """An activation. It is `complete` if its last wave was for all machines."""

    reference: str
    artifact: str
    waves: tuple[Wave, ...]
    complete: bool
    away: tuple[AwayNode, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeStatus:
    """One machine in a transfer. `why` and `remedy` are empty unless it is slow or has stopped."""

    id: str
    name: str
    host: str
    port: int
    zone: str
    state: str
    """waiting, fetching, paused, failed, or seeding when it has everything."""
    origin: bool
    have_chunks: int
    received_bytes_per_s: float
    done_s: float | None
    why: str
    remedy: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Status:
    """A transfer. `total` machines are done, failed, paused, fetching or waiting; origins are
    among `nodes`, but only counted if they follow the name."""

    reference: str
    artifact: str
    size_bytes: int
    chunk_count: int
    total: int
    done: int
    failed: int
    paused: int
    fetching: int
    waiting: int
    nodes: tuple[NodeStatus, ...]
    away_nodes: tuple[AwayNode, ...]


def result_of(facts: dict[str, Any], kind: type[_T]) -> _T:
    """Build a result of this kind from the fields of --json."""
    return msgspec.convert(facts, kind, dec_hook=lambda _kind, text: Path(text))
