"""The functions of `strew` for asyncio, with the same arguments, results and errors.

They share their documentation with the blocking functions. In its examples, await each call, and
write `async with` for `open`, `share` and `sharing`:

    >>> async def versions() -> int:
    ...     return len(await strew.aio.list("model:*"))
    >>> asyncio.run(versions())
    1

A cancelled call ends once it has cleaned up. `progress` is called in the caller's event loop, and
may be a coroutine function. `list` is not in `__all__`, as `import *` would replace Python's own.
"""

from collections.abc import Generator
from typing import Any, Unpack

from strew.library import file, operations
from strew.library.calls import Operation, awaitable
from strew.library.file import AsyncFile, File
from strew.library.options import Options, StrPath
from strew.library.tickets import share, sharing

__all__ = [
    "AsyncFile",
    "activate",
    "get",
    "open",
    "push",
    "remove",
    "share",
    "sharing",
    "status",
    "wait_for",
]

activate = awaitable(operations.activate)
get = awaitable(operations.get)
list = awaitable(operations.list_names, "list")
push = awaitable(operations.push)
remove = awaitable(operations.remove)
status = awaitable(operations.status)
wait_for = awaitable(operations.wait_for)


class _Opening:
    """For `await` and for `async with`."""

    def __init__(self, operation: Operation[File]) -> None:
        self._operation = operation

    def __await__(self) -> Generator[Any, None, AsyncFile]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> AsyncFile:
        self._file = AsyncFile(await self._operation.run_async())
        return self._file

    async def __aexit__(self, *error: object) -> None:
        await self._file.close()


def open(
    ref: str, path: StrPath = "", *, timeout: float | None = None, **options: Unpack[Options]
) -> _Opening:
    """Open a file as `strew.open` does, for `async with` or to be awaited.

    Args:
        ref, path, timeout, **options: As for `strew.open`.

    Returns:
        An `AsyncFile`, whose `read`, `seek`, `tell` and `close` are awaited.

    Raises:
        StrewError: Whatever `strew.open` raises.

    Example:
        >>> async def head() -> bytes:
        ...     async with strew.aio.open("model:1/weights.bin") as file:
        ...         return await file.read(4)
        >>> asyncio.run(head())
        b'0123'
    """
    return _Opening(file.open(ref, path, timeout=timeout, **options))
