"""The list of contenders."""

from strew_experiments.lab.contenders import CONTENDERS, DEFAULT
from strew_experiments.lab.strew_contender import Strew


def test_every_contender_goes_by_its_own_name() -> None:
    assert next(iter(CONTENDERS)) == "strew"
    assert all(name == entry.name for name, entry in CONTENDERS.items())
    assert CONTENDERS["strew"].missing() is None
    assert all(entry.restarts == isinstance(entry, Strew) for entry in CONTENDERS.values())


def test_all_are_strew_as_usual_and_the_other_programs() -> None:
    assert DEFAULT[0] == "strew"
    variants = {"trackerless", "beside", "orphaned", "curl"}
    assert set(CONTENDERS) - set(DEFAULT) == variants | {"cp", "rsync", "clush", "sharing"}
