"""The map's row of one machine as text."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.telemetry.cells import LEVELS, SourceMap, cell, cells_of, columns_of, runs_changed
from strew.telemetry.protocol import COLUMNS_MAX, ChunkSource


def level_of(text: str) -> int:
    return 0 if text == "(" else (ord(text) - 40) % 10


def source_of(text: str) -> int:
    return (ord(text) - 40) // 10 + 1


def test_a_small_artifact_has_a_column_for_each_chunk() -> None:
    assert cells_of(0b0110, 4, "", otherwise=ChunkSource.FAR) == "(EE("
    assert cells_of(0b0110, 4, "0120", otherwise=ChunkSource.FAR) == "(1;("


def test_an_artifact_without_chunks_has_no_cells() -> None:
    assert cells_of(0, 0, "", otherwise=ChunkSource.FAR) == ""


def test_a_complete_machine_has_full_columns() -> None:
    assert cells_of(0b1111, 4, "1230", otherwise=ChunkSource.LOCAL) == "1;EO"


def test_sources_of_the_wrong_length_are_ignored() -> None:
    assert cells_of(0b11, 2, "1", otherwise=ChunkSource.FAR) == "EE"


@given(st.integers(1, 3 * COLUMNS_MAX), st.data())
def test_a_column_is_full_only_with_all_chunks_and_empty_only_without_any(
    count: int, data: st.DataObject
) -> None:
    bits = data.draw(st.integers(0, (1 << count) - 1))
    cells = cells_of(bits, count, "", otherwise=ChunkSource.NEAR)
    columns = columns_of(count)
    assert len(cells) == columns
    for column, text in enumerate(cells):
        chunks = range(column * count // columns, (column + 1) * count // columns)
        here = sum(bits >> chunk & 1 for chunk in chunks)
        assert (level_of(text) == 0) is (here == 0)
        assert (level_of(text) == LEVELS) is (here == len(chunks))
        assert not here or source_of(text) == ChunkSource.NEAR


def test_no_character_needs_an_escape_in_json() -> None:
    characters = {cell(source, level) for source in range(1, 5) for level in range(1, 10)}
    assert (
        len(characters) == 36
        and not characters & set('"\\')
        and all(" " < c < "\x7f" for c in characters)
    )


@given(st.text("(1;E", min_size=1, max_size=80), st.data())
def test_applying_the_changed_runs_gives_the_new_row(before: str, data: st.DataObject) -> None:
    after = data.draw(st.text("(1;E", min_size=len(before), max_size=len(before)))
    row = before
    for start, text in runs_changed(before, after):
        row = row[:start] + text + row[start + len(text) :]
    assert row == after


def test_a_column_has_the_source_of_most_of_its_chunks() -> None:
    sources = SourceMap(4 * COLUMNS_MAX)
    for index in (0, 1, 5):
        sources[index] = ChunkSource.FAR
    sources[2] = ChunkSource.ORIGIN
    assert sources.digits() == "33" + "0" * (COLUMNS_MAX - 2)


@pytest.mark.parametrize("chunks", [1, 7, COLUMNS_MAX - 1, COLUMNS_MAX, COLUMNS_MAX + 1, 1000])
def test_only_changed_columns_are_counted_again(chunks: int) -> None:
    """Asked for in between or only once, in any order: the digits are the same."""
    rng = random.Random(chunks)
    order = rng.sample(range(chunks), chunks)
    came = [
        (index, rng.choice([ChunkSource.ORIGIN, ChunkSource.NEAR, ChunkSource.LOCAL]))
        for index in order
    ]
    often, once = SourceMap(chunks), SourceMap(chunks)
    for index, source in came:
        often[index] = source
        digits = often.digits()
        assert len(digits) == min(chunks, COLUMNS_MAX)
    for index, source in sorted(came):
        once[index] = source
    assert often.digits() == once.digits()
    if chunks <= COLUMNS_MAX:
        assert once.digits() == "".join(str(int(source)) for _, source in sorted(came))
    assert "0" not in once.digits()


def test_an_artifact_may_have_no_chunks() -> None:
    assert SourceMap(0).digits() == ""


@pytest.mark.parametrize("chunks", [7, 256, 1001])
def test_a_run_of_chunks_gives_the_same_map_as_single_chunks(chunks: int) -> None:
    run, single = SourceMap(chunks), SourceMap(chunks)
    run.fill(3, chunks // 2, ChunkSource.NEAR)
    for index in range(3, 3 + chunks // 2):
        single[index] = ChunkSource.NEAR
    assert (len(run), run.digits()) == (chunks, single.digits())
