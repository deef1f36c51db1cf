"""Which ranges would join the bytes of two versions."""

from pathlib import Path

import pytest

from strew.api.handlers.files import ByteRange
from strew.mirrors.engine.content import Verdict
from strew.mirrors.serving.resumes import BETWEEN_RANGES_S, REMEMBERED_S, Resumes

SENT_BYTES = 1000


@pytest.mark.parametrize("is_wrong", [False, True])
@pytest.mark.parametrize(
    ("first", "is_refused"), [(0, False), (1, True), (SENT_BYTES, True), (SENT_BYTES + 1, False)]
)
def test_a_range_must_not_continue_other_bytes(
    tmp_path: Path, first: int, is_refused: bool, is_wrong: bool
) -> None:
    """A client that has kept all that it got resumes exactly where the response was cut."""
    resumes = Resumes(tmp_path)
    sent = resumes.begin("client file", "old", Verdict(is_wrong=is_wrong), ByteRange(0, 5000))
    sent.end_bytes = SENT_BYTES
    resumes.end(sent, is_complete=False, is_range=False)
    version = "old" if is_wrong else "new"
    assert (resumes.conflict("client file", version, first) is sent) == is_refused
    assert resumes.conflict("another client", version, first) is None


@pytest.mark.parametrize(
    ("is_range", "first", "refused_s"),
    [
        (False, 1, 0.0),
        (False, SENT_BYTES - 1, 0.0),
        (False, SENT_BYTES, REMEMBERED_S),
        (True, 1, BETWEEN_RANGES_S),
        (True, SENT_BYTES - 1, BETWEEN_RANGES_S),
        (True, SENT_BYTES, REMEMBERED_S),
    ],
)
def test_what_is_refused_after_a_response_that_ended_well(
    tmp_path: Path, is_range: bool, first: int, refused_s: float
) -> None:
    """`curl -C -` would append the end of a longer version to the complete old one."""
    now_s = began_s = 1e9
    resumes = Resumes(tmp_path, lambda: now_s)
    sent = resumes.begin("client file", "old", Verdict(), ByteRange(0, SENT_BYTES))
    sent.end_bytes = SENT_BYTES
    resumes.end(sent, is_complete=True, is_range=is_range)
    for passed_s in (0.0, BETWEEN_RANGES_S - 1, BETWEEN_RANGES_S, REMEMBERED_S - 1, REMEMBERED_S):
        now_s = began_s + passed_s
        assert (resumes.conflict("client file", "new", first) is sent) == (passed_s < refused_s)


@pytest.mark.parametrize("restarts", [1, 2])
@pytest.mark.parametrize("end", [5000, -1], ids=["known length", "unknown length"])
async def test_a_response_that_a_kill_has_cut_is_not_continued_by_another_version(
    tmp_path: Path, end: int, restarts: int
) -> None:
    """The file was saved when the response began, so it does not say how far the client got."""
    resumes = Resumes(tmp_path)
    sent = resumes.begin("client file", "old", Verdict(), ByteRange(0, end))
    for _ in range(restarts):
        await resumes.save()
        sent.end_bytes = SENT_BYTES
        resumes = Resumes(tmp_path)
        resumes.load()
        assert resumes.conflict("client file", "new", SENT_BYTES) is not None
        assert resumes.conflict("client file", "new", 0) is None
        assert resumes.conflict("client file", "old", SENT_BYTES) is None
