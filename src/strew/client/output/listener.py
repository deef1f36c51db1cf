"""What a push, a download or a wait reports while it runs. Commands print it
(strew.cli.terminal.printer); the Python API logs it, and calls the program's function for
progress."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Literal, Protocol, TypeVar

from msgspec import Struct

from strew.errors import StrewError
from strew.tasks import Step, stoppable

if TYPE_CHECKING:
    from strew.api.client.client import NodeClient
    from strew.content.digest import ArtifactId

_T = TypeVar("_T")

Stage = Literal["reading", "uploading", "spreading", "fetching"]


class TransferState(Struct):
    """State of one transfer; `origin_ratio` is a share from 0 to 1."""

    done_bytes: int
    total_bytes: int
    neighbours: int | None = None
    origin_ratio: float | None = None
    note: str = ""
    stage: Stage = "fetching"


class TransferListener(Protocol):
    """Is told of the progress of transfers, by key. `update` may be called often, and from any
    thread; `close` at the end, also after a failure."""

    def update(self, key: str, transfer: TransferState) -> None: ...

    def close(self) -> None: ...


class Watch(Struct):
    """The display of a transfer to a fleet. `origin_sent_ratio` is set when that is over."""

    progress: TransferListener
    origin_sent_ratio: float | None = None


class Listener(Protocol):
    """Receives what a command reports. Fields of events and results are those of --json."""

    def event(self, kind: str, **fields: Any) -> None:
        """Report an event, for programs."""

    def line(self, text: str) -> None:
        """Report a line of the result, for people."""

    def note(self, text: str) -> None: ...

    def warn(self, text: str) -> None: ...

    def result(self, **fields: Any) -> None:
        """Report the result, at most once. A failure may follow, if only some machines have
        succeeded."""

    def failure(self, error: StrewError) -> None: ...

    def progress(self) -> TransferListener: ...

    def watch(
        self, client: "NodeClient", artifact: "ArtifactId", name: str, expected: int
    ) -> AbstractAsyncContextManager[Watch]:
        """Show how an artifact reaches at least `expected` machines, while the context is open."""


async def run_with_progress(
    work: Callable[[Callable[[int, int], None]], _T],
    progress: TransferListener,
    key: str,
    note: str,
) -> _T:
    """Run `work` in a thread, and show its progress as the row `key`.

    `work` gets a function to call regularly with the bytes done and in total. If the caller is
    cancelled, that function raises, which ends the work.
    """
    size_bytes = 0

    def with_progress(step: Step) -> _T:
        def on_progress(done_bytes: int, total_bytes: int) -> None:
            nonlocal size_bytes
            size_bytes = total_bytes
            step()
            progress.update(key, TransferState(done_bytes, total_bytes, note=note, stage="reading"))

        return work(on_progress)

    result = await stoppable(with_progress)
    progress.update(key, TransferState(size_bytes, size_bytes, note=note, stage="reading"))
    return result
