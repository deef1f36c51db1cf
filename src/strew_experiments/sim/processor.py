"""Processor: the time that a simulated machine spends on the chunks that it receives and sends.

The main thread is one queue. It spends a fixed time on a chunk before the chunk is sent, and after
it has arrived. Messages wait behind that work.

The bytes of a chunk are worked on while they flow, at each end on the core that is free first. A
chunk flows no faster than both ends work, and it waits for the receiver's main thread, as a full
socket makes a real sender wait. So no backlog grows beyond the chunks that are on their way.

Not modelled: payload threads that wait for the interpreter's lock, and work that is not for a
chunk, such as gossip.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from heapq import heapreplace

from strew.errors import UsageError

GIB = 1 << 30

CORES_DEFAULT = 8
"""The most payload threads that a node starts by itself (strew.net.payload.payload_loops)."""

CORES_MAX = 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Costs:
    """What every machine's processor is charged. Receiving and sending cost the same, so a chunk
    that is forwarded is charged twice. `python -m bench in_fleet` measures both times."""

    chunk_s: float = 0.0
    """Time of the main thread for each chunk or run."""
    gib_s: float = 0.0
    """Time of a payload core for each GiB."""
    cores: int = CORES_DEFAULT
    """Cores for payload, beside that of the main thread."""

    @property
    def is_free(self) -> bool:
        return not (self.chunk_s or self.gib_s)

    def check(self) -> None:
        """Raises UsageError if the number of cores is out of range."""
        if not 1 <= self.cores <= CORES_MAX:
            raise UsageError(f"{self.cores} cores: must be from 1 to {CORES_MAX}")

    def serial_s(self, size_bytes: int, chunks: int) -> float:
        """How long one core takes for all the work of receiving a file, or of sending it."""
        return chunks * self.chunk_s + size_bytes * self.gib_s / GIB


class Processor:
    """The main thread and the payload cores of one machine. Each does its work in the order in
    which it is charged."""

    def __init__(self, costs: Costs) -> None:
        self._chunk_s = costs.chunk_s
        self._byte_s = costs.gib_s / GIB
        self._cores_free_s = [-math.inf] * costs.cores
        """When each core will have done its work, as a heap."""
        self.main_free_s = -math.inf
        """When the main thread will have done its work."""
        self.main_spent_s = 0.0
        self.payload_spent_s = 0.0

    def charge_chunk(self, now: float) -> float:
        """Give the main thread a chunk. Returns when it is done with it."""
        self.main_spent_s += self._chunk_s
        self.main_free_s = max(now, self.main_free_s) + self._chunk_s
        return self.main_free_s

    def charge_bytes(self, now: float, size_bytes: int) -> float:
        """Give a core the payload of a chunk. Returns when it is done with it."""
        takes_s = size_bytes * self._byte_s
        self.payload_spent_s += takes_s
        done_s = max(now, self._cores_free_s[0]) + takes_s
        heapreplace(self._cores_free_s, done_s)
        return done_s


def charge_flow(sender: Processor, receiver: Processor, now: float, size_bytes: int) -> float:
    """Charge both ends for a chunk that begins to flow. Returns the highest rate in bytes/s at
    which they keep up with it."""
    done_s = max(
        sender.charge_bytes(now, size_bytes),
        receiver.charge_bytes(now, size_bytes),
        receiver.main_free_s,
    )
    return size_bytes / (done_s - now) if done_s > now else math.inf
