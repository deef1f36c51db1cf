"""A map that cannot grow without limit, for what peers or clients can make a process remember."""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from typing import TypeVar

K = TypeVar("K")
V = TypeVar("V")


def evicted(items: dict[K, V], is_too_large: Callable[[], bool]) -> Iterator[tuple[K, V]]:
    """Remove and yield the oldest items while a map is too large. This is for a limit by weight,
    and for a caller that has to know what was removed."""
    while items and is_too_large():
        key = next(iter(items))
        yield key, items.pop(key)


class BoundedMap(OrderedDict[K, V]):
    """Keeps the `size_max` keys that were assigned last, the oldest first. Reading a key does not
    refresh it."""

    def __init__(self, size_max: int) -> None:
        super().__init__()
        self.size_max = size_max

    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        self.move_to_end(key)
        if len(self) > self.size_max:
            self.popitem(last=False)

    def retain(self, keep: Callable[[V], bool]) -> None:
        """Drop the entries whose value `keep` rejects."""
        for key in [key for key, value in self.items() if not keep(value)]:
            del self[key]
