"""Configurations of a lab."""

import pytest

from strew.errors import UsageError
from strew.settings.quantity import GIB, MIB
from strew_experiments.lab.config import Kill, LabConfig, Late, Slow, goodput


@pytest.mark.parametrize(
    ("config", "words"),
    [
        (LabConfig(nodes=0), "0 nodes"),
        (LabConfig(nodes=251), "251 nodes"),
        (LabConfig(size_bytes=MIB - 1), "1048575 bytes"),
        (LabConfig(size_bytes=17 * GIB), "from 1M to 16G"),
        (LabConfig(rate_bytes_per_s=1000), "a rate of 1000 bytes/s"),
        (LabConfig(slow=Slow(0.5, 1000)), "a rate of 1000 bytes/s"),
        (LabConfig(slow=Slow(0.5, MIB), rate_bytes_per_s=None), "--slow needs a --rate"),
        (LabConfig(slow=Slow(1.0, MIB)), "a share of 1: must be"),
        (LabConfig(late=Late(0.0, 1.0)), "a share of 0: must be"),
        (LabConfig(kill=Kill(9, 1.0)), "--kill 9: nodes have numbers from 1 to 8"),
        (LabConfig(kill=Kill(0, 1.0)), "--kill 0"),
        (LabConfig(neighbours=0), "0 neighbours"),
    ],
)
def test_what_cannot_be_had_is_refused(config: LabConfig, words: str) -> None:
    with pytest.raises(UsageError, match=words):
        config.check()


def test_the_last_machines_are_the_slow_and_the_late_ones() -> None:
    config = LabConfig(nodes=8, slow=Slow(0.25, 3 * MIB), late=Late(0.5, 4.0))
    config.check()
    assert [n for n in range(9) if config.rate_of(n) == 3 * MIB] == [7, 8]
    assert [n for n in range(9) if config.late_s_of(n) == 4.0] == [5, 6, 7, 8]
    assert config.late_s_of(0) == config.late_s_of(4) == 0.0


def test_a_share_is_at_least_one_machine() -> None:
    assert list(LabConfig(nodes=3, slow=Slow(0.1, MIB)).slow_numbers) == [3]
    assert not LabConfig().slow_numbers and not LabConfig().late_numbers


def test_goodput_leaves_out_the_headers_of_each_frame() -> None:
    assert goodput(12_500_000) == pytest.approx(12_500_000 * 8948 / 9014)


def test_more_than_the_cores_carry_is_seen() -> None:
    assert LabConfig(nodes=8, rate_bytes_per_s=12_500_000).overload(2) == pytest.approx(1.0)
    assert LabConfig(nodes=16, rate_bytes_per_s=12_500_000).overload(2) == pytest.approx(2.0)
    halves = LabConfig(nodes=8, rate_bytes_per_s=12_500_000, slow=Slow(0.5, 2_500_000))
    assert halves.overload(2) == pytest.approx(0.6)
    assert LabConfig(rate_bytes_per_s=None).overload(1) is None
