"""Many cores cut as one does."""

import io
import random
import threading
from contextlib import nullcontext

import pytest

from strew.content.chunker import cut, params_for
from strew.content.digest import digest_of
from strew.store.ingest.cutting import PART_MIN, Cutting
from strew.store.system import cores

PARAMS = params_for(0)
PART_BYTES = PART_MIN * PARAMS.max_bytes
NOISE = random.Random(1).randbytes(4 * PART_BYTES)


@pytest.fixture(autouse=True)
def four_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cores, "available_cores", lambda: 4)


def cutting(content: bytes, on_bytes=lambda count: None) -> Cutting:
    return Cutting(
        lambda offset: nullcontext(io.BytesIO(content[offset:])), len(content), PARAMS, on_bytes
    )


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"x",
        NOISE[: PART_BYTES - 1],
        NOISE,
        bytes(3 * PART_BYTES + 1),
        NOISE[:100_000] + bytes(5 * PART_BYTES) + NOISE,
        NOISE[:70_000] * 60,
    ],
    ids=["empty", "byte", "one part", "noise", "zeros", "hole", "repeated"],
)
def test_the_chunks_are_those_of_one_core(content: bytes) -> None:
    chunks = cutting(content).run()
    expected = [(len(chunk), digest_of(chunk)) for _, chunk in cut(io.BytesIO(content), PARAMS)]
    assert list(chunks.lengths()) == [length for length, _ in expected]
    assert chunks.digests == b"".join(digest for _, digest in expected)


def test_it_ends_with_what_its_callback_raises() -> None:
    threads = []

    def on_bytes(count: int) -> None:
        threads.append(threading.current_thread())
        if len(threads) == 5:
            raise KeyError("stop")

    with pytest.raises(KeyError):
        cutting(NOISE, on_bytes).run()
    assert not any(thread.is_alive() for thread in threads)
