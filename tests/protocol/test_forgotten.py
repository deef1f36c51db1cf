"""Which run of a machine a record forgets."""

import pytest

from strew.protocol.envelope import envelope_of
from strew.protocol.forgotten import is_forgotten
from strew.protocol.name_index import NameIndex
from strew.protocol.records import Forgetting, Unknown

PEER, NOW_S, VERSION = "a" * 32, 1_800_000_000.0, 50


def knowing(record, published_s=NOW_S):
    names = NameIndex()
    names.put(envelope_of(record, VERSION, published_s))
    return names


@pytest.mark.parametrize("wrong_by_s", [-1e8, 0.0, 1e8])
def test_it_ends_the_incarnation_that_it_names_whatever_the_clocks_say(wrong_by_s):
    names = knowing(Forgetting(PEER, 7), NOW_S + wrong_by_s)
    assert [is_forgotten(PEER, NOW_S, names, run) for run in (6, 7, 8)] == [True, True, False]
    assert not is_forgotten("b" * 32, NOW_S, names, 7)


def test_a_machine_that_announces_after_the_record_has_outlived_it():
    names = knowing(Forgetting(PEER, 0))
    assert is_forgotten(PEER, NOW_S, names, 0, VERSION - 1)
    assert not is_forgotten(PEER, NOW_S, names, 0, VERSION)


def test_a_record_without_an_incarnation_counts_by_its_time():
    names = knowing(Forgetting(PEER))
    assert is_forgotten(PEER, NOW_S, names, 8) and not is_forgotten(PEER, NOW_S + 1, names, 8)


def test_a_damaged_record_forgets_nobody():
    names = knowing(Unknown(f"strew.forgotten:{PEER}", "incarnation x"))
    assert not is_forgotten(PEER, 0.0, names, 0)
