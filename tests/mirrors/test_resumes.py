"""Which ranges would join the bytes of two versions."""

from pathlib import Path

import pytest

from strew.api.files import ByteRange
from strew.mirrors.engine.content import Verdict
from strew.mirrors.serving.resumes import Resumes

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
    resumes.end(sent, is_complete=False)
    version = "old" if is_wrong else "new"
    assert (resumes.conflict("client file", version, first, to_end=True) is sent) == is_refused
    assert resumes.conflict("another client", version, first, to_end=True) is None
