"""Which deletions are chosen, when folders share files."""

import os
from collections import Counter

import pytest

from strew.store.system.footprints import Footprint, LinkedFile, first_that_free, footprint_of

MIB = 1 << 20


def version(own, links=0):
    """With `links`, it also has one of that many links to weights of 100 MiB."""
    return Footprint(own, Counter([LinkedFile(1, links, 100 * MIB)] if links else []))


@pytest.mark.parametrize(
    ("need", "versions", "freed"),
    [
        (0, [version(MIB)], {}),
        (MIB, [version(4096, 2)], {}),
        (MIB, [version(4096, 2), version(2 * MIB), version(MIB)], {1: 2 * MIB}),
        (MIB, [version(0, 2), version(0, 2)], {0: 0, 1: 100 * MIB}),
        (MIB, [version(0, 3), version(0, 3)], {}),
        (9 * MIB, [version(2 * MIB, 2), version(4096)], {0: 2 * MIB, 1: 4096}),
        (2 * MIB, [version(MIB // 2, 9)] * 3, dict.fromkeys(range(3), MIB // 2)),
        (8192, [version(4096, 9)] * 3, {0: 4096, 1: 4096}),
    ],
)
def test_nothing_is_chosen_that_frees_next_to_nothing(need, versions, freed):
    assert first_that_free(need, "bytes", enumerate(versions)) == freed


@pytest.mark.parametrize(("need", "chosen"), [(101 * MIB, [0, 1, 2]), (102 * MIB, [0])])
def test_the_last_one_can_be_left_unless_it_meets_the_need(need, chosen):
    versions = [version(MIB), version(0, 2), version(0, 2)]
    assert list(first_that_free(need, "bytes", enumerate(versions), leaves_last=True)) == chosen


def test_single_files_stay_if_they_cannot_make_up_for_the_inodes_of_others():
    versions = [version(1), version(5000), version(1)]
    assert first_that_free(100_000, "inodes", enumerate(versions)) == {1: 5000}


def test_an_inode_counts_once_and_only_with_all_its_links(tmp_path):
    (folder := tmp_path / "version").mkdir()
    for name in ("own", "twice", "shared"):
        (folder / name).touch()
    os.link(folder / "twice", folder / "again")
    os.link(folder / "shared", tmp_path / "outside")
    footprint = footprint_of(str(folder), "inodes")
    assert (footprint.total, footprint.freed_with(footprint.linked)) == (3, 2)
    assert footprint_of(str(tmp_path / "missing")) is None
