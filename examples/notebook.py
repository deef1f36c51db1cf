"""A cell of a notebook: downloads with a progress bar, on a machine that runs no node.

The address and a token are in STREW_AT and STREW_TOKEN, or given as `at=` and `token=`.
"""

from tqdm.auto import tqdm

import strew

with tqdm(unit="B", unit_scale=True) as bar:

    def show(progress: strew.Progress) -> None:
        bar.total = progress.total_bytes
        bar.update(progress.done_bytes - bar.n)

    model = strew.get("model:1", "model", progress=show)

print(sorted(path.name for path in model.path.iterdir()))
