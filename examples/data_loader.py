"""A data set over a pushed folder of shards, read by 4 processes.

    strew push shards corpus:1
    python data_loader.py corpus:1

`Records` has the interface of torch.utils.data.Dataset. With PyTorch, replace the pool by
`DataLoader(Records(ref), num_workers=4)`. Only the chunks that are read are fetched.
"""

import bisect
import itertools
import multiprocessing
import sys

import fsspec  # type: ignore[import-untyped]

import strew

RECORD_BYTES = 1024


class Records:
    """The records of all files `*.bin`, in the order of their names."""

    def __init__(self, ref: str) -> None:
        # this object keeps its version, even if the name moves on during the training
        self._fs = fsspec.filesystem("strew")
        shards = self._fs.glob(f"{ref}/*.bin", detail=True)
        self._paths: list[str] = list(shards)
        counts = (shard["size"] // RECORD_BYTES for shard in shards.values())
        self._starts: list[int] = list(itertools.accumulate(counts, initial=0))
        self._files: dict[int, strew.File] = {}

    def __len__(self) -> int:
        return self._starts[-1]

    def __getitem__(self, index: int) -> bytes:
        if not 0 <= index < len(self):
            raise IndexError(index)
        shard = bisect.bisect_right(self._starts, index) - 1
        if shard not in self._files:
            self._files[shard] = self._fs.open(self._paths[shard])
        file = self._files[shard]
        file.seek((index - self._starts[shard]) * RECORD_BYTES)
        return file.read(RECORD_BYTES)


def checksum(index: int) -> int:
    return sum(records[index])


if __name__ == "__main__":
    records = Records(sys.argv[1])
    records[0]  # a file that is open already can be used by the workers
    with multiprocessing.get_context("fork").Pool(4) as workers:
        total = sum(workers.imap(checksum, range(len(records)), chunksize=64))
    print(f"{len(records)} records, checksum {total}")
