"""`strew.share` and `strew.sharing`: work that lasts for as long as a `with` block."""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Generic, TypeVar, Unpack

from strew.client.deadlines import Deadline
from strew.client.get.get import getting_patiently
from strew.client.get.procedures import AND_SERVE
from strew.client.get.request import REPAIRING, Get
from strew.client.push.request import Push, is_path, times_of
from strew.content.selection import Patterns
from strew.library.calls import Call, OnProgress, Operation, Reporter
from strew.library.operations import absolute, fetching
from strew.library.options import Options, StrPath, selection_of, settings_of
from strew.library.results import Fetched
from strew.settings.setting import parse_listen
from strew.store.ingest.scanning import KeptAttributes
from strew.tasks import Tasks

_T = TypeVar("_T")


class Serving(Generic[_T]):
    """Serves other machines during a `with` or `async with` block, whatever the program does in it.
    `progress` and `timeout` apply to entering the block."""

    def __init__(
        self,
        context: Callable[[Reporter, Deadline], AbstractAsyncContextManager[_T]],
        progress: OnProgress | None,
        timeout_s: float | None,
    ) -> None:
        self._context = context
        self._opening = Operation(self._open, progress, timeout_s)
        self._call: Call[None] | None = None
        self._is_over = asyncio.Event()
        self._pid = os.getpid()

    async def _open(self, out: Reporter, limit: Deadline) -> _T:
        """Start the task that is in the context, and wait until it has entered."""
        entered: asyncio.Future[_T] = asyncio.get_running_loop().create_future()
        self._is_over, self._pid = asyncio.Event(), os.getpid()
        self._call = call = Call(self._stay(self._context(out, limit), entered))
        call.start()
        ends = (entered, asyncio.wrap_future(call.ended))
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if not entered.done():
            call.result()
        return entered.result()

    async def _stay(
        self, context: AbstractAsyncContextManager[_T], entered: asyncio.Future[_T]
    ) -> None:
        async with context as value:
            entered.set_result(value)
            await self._is_over.wait()

    async def _close(self, _out: Reporter, _limit: Deadline) -> None:
        assert self._call is not None
        self._is_over.set()
        await asyncio.wrap_future(self._call.ended)
        self._call.result()

    def __enter__(self) -> _T:
        try:
            return self._opening.run()
        except BaseException:
            if self._call is not None:
                self._call.stop()
            raise

    def __exit__(self, *error: object) -> None:
        if self._pid == os.getpid():  # a forked process does not serve
            Operation(self._close).run()

    async def __aenter__(self) -> _T:
        try:
            return await self._opening.run_async()
        except BaseException:
            if self._call is not None:
                await self._call.stopped()
            raise

    async def __aexit__(self, *error: object) -> None:
        try:
            await Operation(self._close).run_async()
        finally:
            assert self._call is not None
            await self._call.stopped()


def share(
    path: StrPath,
    *,
    include: Patterns = None,
    exclude: Patterns = None,
    listen: str = ":0",
    tls: bool = True,
    base: StrPath | None = None,
    archive: bool = False,
    times: str = "",
    follow_links: bool = False,
    any_name: bool = False,
    progress: OnProgress | None = None,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Serving[str]:
    """Serve a file or a folder without a fleet during a `with` block, as `strew share` does.

    Args:
        path: A path, or an address (https://, s3://, gs://, az://, hf://).
        listen: An address, or a port such as ":7311". The default is any free port.
        tls: Whether the files travel encrypted. They are verified either way.
        base: The path of the version that the machines have, to send them patches.
        archive: Whether to share times, owners, groups and all links, as `strew cp -a` does. Give
            it to `get` too.
        include, exclude, times, follow_links, any_name: As for `push`.
        progress, timeout: As for `push`. They apply to entering the block.
        **options: Settings such as `at` and `fleet_key`; see `strew.Options`.

    Returns:
        A context manager for `with` or `async with`. It gives the ticket, a secret string for `get`
        and `sharing` on any machine.

    Raises:
        NotFoundError: The source does not exist, or the patterns select no file.
        InputChangedError: On leaving the block, if files were modified while machines fetched them.

    Example:
        >>> with strew.share("build", listen="127.0.0.1") as ticket:
        ...     copy = strew.get(ticket, "copy")  # usually on another machine
        >>> (copy.path / "index.html").read_text()
        'hello'
    """
    from strew.client.share import shared  # a node takes long to import
    from strew.client.share_request import Share

    settings, source = settings_of(options), os.fspath(path)
    kept = KeptAttributes(
        times=times_of(times),
        follows_links=follow_links,
        any_name=any_name,
        selection=selection_of(include, exclude),
    )
    request = Share(
        push=Push(
            source=absolute(source) if is_path(source) else source,
            kept=kept.archived() if archive and is_path(source) else kept,
            base=absolute(os.fspath(base)) if base is not None else None,
        ),
        listen=parse_listen(listen, port=0),
        encrypts=tls,
    )

    @asynccontextmanager
    async def context(out: Reporter, _limit: Deadline) -> AsyncIterator[str]:
        async with shared(request, settings, out) as offer, Tasks() as tasks:
            watch = tasks.submit(offer.watch())
            yield offer.ticket.text
            if watch.done():
                watch.result()

    return Serving(context, progress, timeout)


def sharing(
    ref: str,
    into: StrPath | None = None,
    *,
    include: Patterns = None,
    exclude: Patterns = None,
    replace: bool = False,
    archive: bool = False,
    progress: OnProgress | None = None,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Serving[Fetched]:
    """Download as `get` does, and serve the files to other machines during a `with` block.

    Machines that come later then fetch them from this one too.

    Args:
        ref: A ticket of `share`, NAME:TAG, an id or a strew:// link.
        into, include, exclude, replace, archive: As for `get`.
        progress, timeout: As for `get`. They apply to entering the block.
        **options: Settings such as `at` and `fleet_key`; see `strew.Options`.

    Returns:
        A context manager for `with` or `async with`. It gives a `Fetched`, which works as a path.

    Raises:
        StrewError: On entering the block, whatever `get` raises.

    Example:
        >>> with strew.sharing("model:1", "model") as model:
        ...     (model.path / "weights.bin").read_bytes()
        b'0123456789'
    """
    selection = selection_of(include, exclude)
    rules = REPAIRING.archived() if archive else REPAIRING
    request = Get(
        reference=ref, replace=replace, rules=rules, selection=selection, procedure=AND_SERVE
    )
    return Serving(fetching(getting_patiently, request, into, options), progress, timeout)
