"""Rank 0 has a folder, and every machine of a PyTorch job gets it: no shared disk, and no fleet.

torchrun --nnodes 16 --nproc-per-node 8 --rdzv-endpoint gpu1 distributed.py model /scratch/model
"""

import contextlib
import os
import sys
from pathlib import Path

import torch.distributed as dist  # type: ignore[import-not-found, unused-ignore]

import strew


def main(source: str, into: str) -> None:
    with contextlib.ExitStack() as serving:
        is_first = dist.get_rank() == 0
        ticket = [serving.enter_context(strew.share(source)) if is_first else ""]
        dist.broadcast_object_list(ticket, src=0)
        if os.environ["LOCAL_RANK"] == "0":  # one download for each machine
            serving.enter_context(strew.sharing(ticket[0], into))
        dist.barrier()  # all serve each other until the last machine has it
    files = sum(path.is_file() for path in Path(into).rglob("*"))
    print(f"rank {dist.get_rank()} has {files} files")


if __name__ == "__main__":
    dist.init_process_group("gloo")
    main(*sys.argv[1:3])
    dist.destroy_process_group()
