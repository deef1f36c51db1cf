"""The delay and loss between sites."""

from random import Random

import pytest

from strew_experiments.lab.delay_line import DelayLine


def frame(site: int, kind: bytes = b"\x08\x00") -> bytes:
    return bytes(12) + kind + bytes(16) + bytes([10, 213, site, 1])


def test_frames_reach_their_sites_in_order_after_the_delay() -> None:
    line = DelayLine(3, 0.03, 0.0, Random(1))
    assert line.wait_s(0.0) is None
    line.put(frame(2), 1.0)
    line.put(frame(0), 1.01)
    assert line.wait_s(1.02) == pytest.approx(0.01)
    assert not list(line.take(1.029))
    assert list(line.take(1.035)) == [(2, frame(2))]
    assert list(line.take(2.0)) == [(0, frame(0))]


@pytest.mark.parametrize("stray", [frame(2), frame(1, b"\x86\xdd"), frame(1)[:20]])
def test_a_frame_for_no_site_is_dropped(stray: bytes) -> None:
    line = DelayLine(2, 0.0, 0.0, Random(1))
    line.put(stray, 0.0)
    assert not list(line.take(1.0))


def test_a_share_of_the_frames_is_lost() -> None:
    line = DelayLine(2, 0.0, 0.1, Random(1))
    for _ in range(10_000):
        line.put(frame(1), 0.0)
    assert len(list(line.take(0.0))) == pytest.approx(9000, abs=150)
