"""Keeps a virtual machine from returning free memory to its host.

    python -m bench.harness.ballast BYTES      (ends with its standard input)

The kernel returns free blocks of 2 MiB within seconds (free page reporting). Using them again takes
up to 3 s per GiB, which distorts measurements with file writes. This process touches BYTES of
memory and frees all but one page in each MiB: the free memory is then too fragmented to be
returned.
"""

import json
import mmap
import sys

SPACING_BYTES = 1 << 20
"""Half of such a block, because neighbouring pages are not exactly neighbours in physical
memory."""


def hold(size_bytes: int) -> None:
    """Touch the memory, free most of it, and wait until standard input ends."""
    with mmap.mmap(-1, size_bytes, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS) as memory:
        memory.madvise(mmap.MADV_NOHUGEPAGE)
        for offset in range(0, size_bytes, mmap.PAGESIZE):
            memory[offset] = 1
        rest_bytes = SPACING_BYTES - mmap.PAGESIZE
        for offset in range(0, size_bytes, SPACING_BYTES):
            memory.madvise(mmap.MADV_DONTNEED, offset + mmap.PAGESIZE, rest_bytes)
        print(json.dumps({"type": "warm"}), flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    hold(int(sys.argv[1]))
