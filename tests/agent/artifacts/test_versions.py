"""Which versions the settings `keep` and `keep_for` keep, and that no wrong clock deletes any."""

import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from strew.agent.artifacts.retention.name_holds import NameHolds
from strew.agent.artifacts.retention.safe_clock import CONFIRMED_S, SafeClock
from strew.agent.artifacts.retention.versions import Versions
from strew.agent.artifacts.running.targets import NoFolder
from strew.content.digest import ArtifactId
from strew.discovery.announce.naming import withdrawal_of
from strew.protocol.history import History, SavedHistory
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import TAKEN_BACK_S, Publication
from tests.support.publications import artifact, published

DAY_S = 86_400.0
NOW_S = 1_700_000_000.0


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> dict[str, float]:
    """What the clocks say."""
    says = {"time": NOW_S, "monotonic": 0.0}
    for name in says:
        monkeypatch.setattr(time, name, lambda name=name: says[name])
    return says


async def deleted(versions: Versions, *records: Publication) -> list[int]:
    names = NameIndex()
    for record in records:
        names.put(record)
    await versions.update(names)
    return sorted(int(artifact.removeprefix("blake3:")[:8], 16) for artifact in versions.surplus())


async def test_a_version_is_kept_by_its_number_or_by_its_age(tmp_path: Path) -> None:
    names = [published(f"app:{n}", n, NOW_S - 610.0 + 100.0 * n) for n in range(1, 7)]

    async def goes(keep: int | None, keep_for_s: float | None) -> list[int]:
        return await deleted(Versions(tmp_path, keep, keep_for_s), *names)

    assert await goes(2, None) == [1, 2, 3, 4]
    assert await goes(None, 150.0) == [1, 2, 3], "4 was overtaken 110 s ago, 3 was 210 s ago"
    assert await goes(4, 50.0) == [1, 2]
    assert await goes(1, 1.0) == [1, 2, 3, 4, 5]


async def test_the_staged_version_stays_while_it_is_being_activated(tmp_path: Path) -> None:
    """`previous` is published, and `current` is not yet."""
    tags = (("1", 1), ("current", 1), ("2", 2), ("previous", 1))
    names = [published(f"app:{tag}", n, NOW_S + at) for at, (tag, n) in enumerate(tags)]
    assert await deleted(Versions(tmp_path, 1, None), *names) == []


@pytest.mark.parametrize("tag", ["1", "3", "current"])
async def test_an_old_version_is_not_surplus_from_the_moment_at_which_it_is_named_again(
    tmp_path: Path, tag: str
) -> None:
    """A tracker would withdraw the new name too, and all machines would delete the version."""
    names, versions = NameIndex(), Versions(tmp_path, 1, None)
    holds = NameHolds(SimpleNamespace(index=lambda: names), versions, NoFolder())
    for number in (1, 2):
        names.put(published(f"app:{number}", number, NOW_S + number))
    await versions.update(names)
    assert holds.is_surplus(artifact(1))
    names.put(published(f"app:{tag}", 1, NOW_S + 3))
    assert not holds.is_surplus(artifact(1))


async def test_the_history_is_kept_until_the_active_version_has_succeeded(tmp_path: Path) -> None:
    names, versions = NameIndex(), Versions(tmp_path, 1, None)
    history = History()
    for n in range(1, 5):
        names.put(published(f"app:{n}", n, NOW_S + n))
        history = history.activating(artifact(n), NOW_S + n)
    names.put(published("app:current", 4, NOW_S + 5))
    await versions.remember(names, {artifact(n) for n in range(1, 5)})

    async def surplus(*, trial: bool) -> set[ArtifactId]:
        saved, last = (
            SavedHistory("app", replace(history, trial=trial)),
            names.records()[-1].version,
        )
        names.put(withdrawal_of(saved, last, NOW_S))
        await versions.update(names)
        return versions.surplus()

    assert await surplus(trial=False) == {artifact(1)}
    versions.succeeded("app", artifact(4))
    assert await surplus(trial=True) == {artifact(1)}, "it may still fail on other machines"
    assert await surplus(trial=False) == {artifact(1), artifact(2)}


async def test_a_deleted_version_is_not_wanted_for_a_rollback_unless_an_origin_has_it(
    tmp_path: Path,
) -> None:
    """The first activation makes it the way back, when all machines may have deleted it."""
    names, versions = NameIndex(), Versions(tmp_path, 1, None)
    for number in (1, 2):
        names.put(published(f"app:{number}", number, NOW_S + number))
    await versions.update(names)
    await versions.remember(names, {artifact(1), artifact(2)})
    names.put(published("app:current", 2, NOW_S + 4))
    history = History().activating(artifact(1), NOW_S).activating(artifact(2), NOW_S)
    names.put(withdrawal_of(SavedHistory("app", history), names.records()[-1].version, NOW_S))
    await versions.update(names)
    assert versions.surplus() == {artifact(1)}

    await versions.remember(names, {artifact(2)})
    assert await deleted(Versions(tmp_path, 1, None), *names.records()) == [1], "after a restart"

    names.put(published("app:previous", 1, NOW_S + 3))
    await versions.update(names)
    assert not versions.surplus()


async def test_the_last_version_that_succeeded_is_kept(tmp_path: Path) -> None:
    """Also after a restart, and until a newer one has succeeded."""
    names = NameIndex()
    for n in range(1, 7):
        names.put(published(f"app:{n}", n, NOW_S + n))
    versions = Versions(tmp_path, 2, None)
    versions.succeeded("app", artifact(1))
    versions.succeeded("app", artifact(2))
    await versions.update(names)
    assert versions.surplus() == {artifact(n) for n in (1, 3, 4)}
    await versions.remember(names, {artifact(n) for n in range(1, 7)})
    versions = Versions(tmp_path, 2, None)
    await versions.update(names)
    assert versions.surplus() == {artifact(n) for n in (1, 3, 4)}
    versions.succeeded("app", artifact(5))
    await versions.update(names)
    assert versions.surplus() == {artifact(n) for n in (1, 2, 3, 4)}


async def test_what_is_published_again_or_active_is_kept(tmp_path: Path) -> None:
    names = [published(f"app:{n}", n, NOW_S + n) for n in range(1, 6)]
    versions = Versions(tmp_path, 2, None)
    assert await deleted(versions, *names) == [1, 2, 3]
    versions = Versions(tmp_path, 2, None)
    assert await deleted(versions, *names, published("app:1", 1, NOW_S + 9)) == [2, 3, 4]
    versions = Versions(tmp_path, 1, None)
    assert await deleted(versions, *names, published("app:current.canary", 2, NOW_S)) == [1, 3, 4]


async def test_a_change_of_one_name_is_seen_without_reading_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = NameIndex()
    for n in range(1, 4):
        names.put(published(f"app:{n}", n, NOW_S + n))
        names.put(published(f"web:{n}", n, NOW_S + n))
    versions = Versions(tmp_path, 2, None)
    await versions.update(names)
    assert versions.surplus() == {artifact(1)}
    monkeypatch.setattr(names, "records", None)
    names.put(published("web:1", 1, NOW_S + 9))
    await versions.update(names)
    assert not versions.surplus(), "web keeps it"
    names.put(published("web:1", 1, NOW_S + 10, expires_s=TAKEN_BACK_S))
    await versions.update(names)
    assert versions.surplus() == {artifact(1)}


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_clock_that_is_ahead_for_a_while_deletes_nothing(
    tmp_path: Path, clock: dict[str, float], *, restarts: bool
) -> None:
    """Neither at the start nor later. An age that is confirmed counts."""
    names = NameIndex()
    for n in range(1, 4):
        names.put(published(f"app:{n}", n, NOW_S - DAY_S + n))
    here = {artifact(n) for n in range(1, 4)}
    versions = Versions(tmp_path, None, 30 * DAY_S)
    await versions.update(names)
    await versions.remember(names, here)
    clock["time"] += 90 * DAY_S
    if restarts:
        clock["monotonic"] = 7.0
        versions = Versions(tmp_path, None, 30 * DAY_S)
    for _ in range(50):
        clock["time"] += 30.0
        clock["monotonic"] += 30.0
        await versions.update(names)
        await versions.remember(names, here)
        assert not versions.surplus()
    clock["time"] -= 90 * DAY_S
    await versions.update(names)
    assert not versions.surplus()
    clock["time"] += 31 * DAY_S  # the machine was asleep, or off
    clock["monotonic"] += 60.0
    await versions.update(names)
    assert not versions.surplus()
    clock["time"] += CONFIRMED_S
    clock["monotonic"] += CONFIRMED_S
    await versions.update(names)
    assert versions.surplus() == {artifact(1), artifact(2)}


async def test_a_version_from_a_machine_without_a_clock_ages_from_its_number(
    tmp_path: Path,
) -> None:
    """It was published in 1970, so the one before seems to be old since then."""
    old = published("app:1", 1, NOW_S - 60.0)
    new = published("app:2", 2, NOW_S - 59.0)
    new = Publication(**{**{f: getattr(new, f) for f in new.__struct_fields__}, "published_s": 9.0})
    assert await deleted(Versions(tmp_path, None, DAY_S), old, new) == []


def test_a_clock_is_believed_after_as_long_as_it_was_stopped() -> None:
    clock = SafeClock(known_s=1000.0, wall_s=1060.0, steady_s=0.0)
    assert clock.read(1090.0, 30.0) == 1030.0
    assert clock.read(1130.0, 70.0) == 1130.0
    assert clock.read(900.0, 80.0) == 900.0, "it was set back"


async def test_staged_versions_do_not_push_out_the_one_to_roll_back_to(tmp_path: Path) -> None:
    tags = (("0", 0), ("1", 1), ("2", 2), ("previous", 1), ("current", 2), ("3", 3), ("4", 4))
    names = [published(f"app:{tag}", n, NOW_S + at_s) for at_s, (tag, n) in enumerate(tags)]
    versions = Versions(tmp_path, 3, None)
    assert await deleted(versions, *names) == [0]
    assert [(known.name, known.up_to) for known in versions.deleted()] == [
        ("app", names[0].version)
    ]


async def test_names_that_arrive_during_an_update_are_judged_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a start they come in parts. An old one that is not judged would be downloaded."""
    names, versions = NameIndex(), Versions(tmp_path, 1, None)
    names.put(published("app:2", 2, NOW_S))

    async def arrive(_: object) -> None:
        names.put(published("app:1", 1, NOW_S - 1.0))

    monkeypatch.setattr("strew.api.server.loop_turns.LoopTurns.step", arrive)
    await versions.update(names)
    assert versions.surplus() == {artifact(1)}
