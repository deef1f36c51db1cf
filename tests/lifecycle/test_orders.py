"""What an artifact's state machine does in the orders of events that have a story."""

import pytest

from strew.lifecycle import life
from strew.lifecycle import messages as m
from strew.lifecycle.holds import WISHES, HoldKind, Inside
from strew.lifecycle.states import LifeState
from tests.lifecycle.world import FULL, OTHER, PASSING, PUBLISHER, REFUSED, World, upload

NOTICE = object()


def early(world, **fields):
    return world.take(HoldKind.NOTICE, "folder", notice=NOTICE, **fields)


def test_an_upload_that_ends_during_a_check_is_not_deleted_by_its_listing():
    world = World()
    upload(world)
    world.run_until(LifeState.FILLING)
    listed_s = world.now
    world.settle_down()
    assert not world.holds
    assert not world.delete(listed_s)
    assert world.swarm.chunks is m.Chunks.ALL
    assert world.delete()


@pytest.mark.parametrize(
    "kind", [k for k in HoldKind if k is not HoldKind.PEER], ids=lambda kind: kind.name
)
def test_a_held_artifact_is_not_deleted(kind):
    world = World()
    world.find()
    hold = world.take(kind)
    assert not world.delete()
    world.release(hold)
    world.settle_down()
    assert not world.delete(standing=[HoldKind.PEER])
    assert world.delete()


@pytest.mark.parametrize("state", [LifeState.LOCATING, LifeState.FILLING])
def test_a_reading_gives_its_bytes_to_a_repair_that_waits_for_peers(state):
    world = World()
    repair = world.take(HoldKind.REPAIR)
    world.run_until(state)
    reading = world.take(HoldKind.READING, has_manifest=True, converts=True)
    assert world.is_cancelled is (state is LifeState.LOCATING)
    while world.work is not None:
        world.end_work()
    assert world.ended == {repair: "done", reading: "done"}


def test_a_wish_that_comes_during_a_deletion_begins_after_it():
    world = World()
    world.find()
    assert world.delete()
    wish = world.take(HoldKind.REQUEST)
    assert isinstance(world.work, m.Delete)
    world.settle_down()
    assert world.ended == {wish: "done"}


def test_a_download_that_is_given_up_at_once_can_be_repeated():
    world = World()
    first = world.take(HoldKind.NAME, "folder")
    world.release(first)
    second = world.take(HoldKind.NAME, "folder")
    world.settle_down()
    assert world.ended == {first: "stopped", second: "done"}


def test_a_second_publisher_goes_on_where_the_first_one_left():
    world = World()
    first = upload(world)
    world.run_until(LifeState.FILLING)
    second = upload(world, OTHER)
    world.wait(life.PUBLISHER_GONE_S + 1, linked=[OTHER])
    assert (world.ended, world.swarm.sources, world.openings) == ({first: "failed"}, (OTHER,), 1)
    world.settle_down()
    assert world.ended[second] == "done"


@pytest.mark.parametrize(
    ("kind", "place"), [(HoldKind.UPLOAD, Inside.STORE), (HoldKind.CACHE, Inside.CACHE)]
)
@pytest.mark.parametrize("is_provisional", [False, True])
def test_a_download_keeps_its_chunks_after_a_timeout(kind, place, is_provisional):
    world = World(is_provisional=is_provisional)
    wish = world.take(kind, place)
    world.run_until(LifeState.FILLING)
    world.wait(life.IDLE_S + 1)
    world.settle_down()
    assert (world.ended, world.partial) == ({wish: "failed"}, place)


@pytest.mark.parametrize("is_abandoned", [False, True])
def test_a_cancelled_download_is_left_as_it_is_until_its_last_reader_has_left(is_abandoned):
    world = World()
    wish, program = world.take(HoldKind.CACHE, Inside.CACHE), world.take(HoldKind.PROGRAM)
    world.run_until(LifeState.FILLING)
    world.release(wish)
    if is_abandoned:
        world.tell(m.Abandoned())
    assert world.work is None
    world.release(program)
    assert world.work == (m.Delete(only_incomplete=True) if is_abandoned else m.SetAside())


def test_an_early_download_goes_on_in_its_swarm_when_its_name_comes():
    world = World()
    notice = early(world)
    world.settle_down()
    assert (world.life.state, world.swarm.notice) == (LifeState.WAITING, NOTICE)
    world.take(HoldKind.NAME, "folder")
    world.release(notice)
    assert (world.work, world.swarm.notice, world.openings) == (m.Finish(), None, 1)


def test_an_early_download_does_not_finish_for_a_name_of_another_folder():
    world = World()
    early(world)
    world.settle_down()
    world.take(HoldKind.NAME, "other folder")
    world.settle_down()
    assert world.complete == "other folder"


def test_a_name_that_comes_while_its_notice_is_refused_gets_an_attempt_of_its_own():
    world = World()
    notice = early(world)
    world.run_until(LifeState.BEGINNING)
    name = world.take(HoldKind.NAME, "folder")
    world.end_work(REFUSED)
    world.settle_down()
    assert world.ended == {notice: "failed", name: "done"}


def test_a_machine_beside_the_publisher_joins_the_others_when_the_publisher_has_left():
    world = World()
    early(world, sources=(PUBLISHER,), only_sources=True)
    world.run_until(LifeState.FILLING)
    world.wait(0.0, linked=[PUBLISHER])
    assert world.swarm.only_sources
    world.wait(0.0)
    assert (world.swarm.only_sources, world.swarm.sources) == (False, ())


def test_a_name_joins_a_download_into_the_cache_and_is_installed_from_there():
    world = World()
    cached = world.take(HoldKind.CACHE, Inside.CACHE)
    world.run_until(LifeState.FILLING)
    name = world.take(HoldKind.NAME, "folder")
    assert world.swarm.listed and world.partial is Inside.CACHE
    world.settle_down()
    assert (world.ended, world.complete) == ({cached: "done", name: "done"}, "folder")


@pytest.mark.parametrize("failure", [PASSING, FULL])
def test_a_name_waits_for_its_disk_and_a_mirror_does_not(failure):
    world = World()
    name, cached = world.take(HoldKind.NAME, "folder"), world.take(HoldKind.CACHE, Inside.CACHE)
    world.run_until(LifeState.BEGINNING)
    while world.work is not None:
        world.end_work(failure)
    assert (world.life.state, world.ended) == (LifeState.PAUSED, {cached: "failed"})
    assert world.life.deadline() == pytest.approx(world.now + life.DISK_RETRY_S)
    world.settle_down()
    assert world.ended[name] == "done"


def test_a_disk_that_is_too_full_to_make_room_on_is_waited_for():
    world = World()
    world.take(HoldKind.REQUEST)
    world.run_until(LifeState.BEGINNING)
    world.end_work(FULL)
    assert isinstance(world.work, m.MakeRoom)
    world.end_work(FULL)
    assert world.life.state is LifeState.PAUSED


def test_an_origin_goes_on_serving_when_a_download_to_a_second_place_is_given_up():
    world = World()
    world.find(origin=True)
    name = world.take(HoldKind.NAME, "folder")
    world.run_until(LifeState.BEGINNING)
    world.release(name)
    world.settle_down()
    assert (world.swarm.origin, world.openings) == (True, 1)


def test_an_origin_with_a_notice_is_in_its_swarm_while_it_reuses():
    world = World()
    upload(world)
    world.tell(m.NoticeGiven(NOTICE))
    world.run_until(LifeState.REUSING)
    assert world.swarm == m.Terms(m.Chunks.NONE, listed=True, origin=True, notice=NOTICE)
    world.settle_down()
    assert (world.swarm.origin, world.swarm.notice, world.openings) == (True, NOTICE, 1)


@pytest.mark.parametrize("is_converted", [True, False])
def test_peers_are_told_of_a_reading_that_ends_without_its_final_artifact(is_converted):
    world = World(is_provisional=True)
    world.take(HoldKind.READING)
    world.run_until(LifeState.FILLING)
    if is_converted:
        world.take(HoldKind.CONVERSION)
    world.revoke(WISHES)
    assert (world.was_void, world.work is None) == (not is_converted, is_converted)


def test_a_machine_that_only_has_a_hold_is_not_forgotten():
    world = World()
    hold = world.take(HoldKind.PROGRAM)
    assert not world.life.is_over
    world.release(hold)
    assert world.life.is_over


def test_a_copy_that_is_found_ends_the_search_for_the_manifest():
    world = World()
    world.take(HoldKind.REQUEST)
    world.find()
    assert isinstance(world.work, m.Locate) and world.is_cancelled


@pytest.mark.parametrize("is_provisional", [False, True])
def test_nothing_is_reused_for_a_copy_that_is_whole_or_provisional(is_provisional):
    world = World(is_provisional=is_provisional)
    if not is_provisional:
        world.find()
    world.take(HoldKind.REQUEST)
    world.run_until(LifeState.BEGINNING)
    world.end_work()
    assert not isinstance(world.work, m.Reuse)


def test_a_listing_from_before_the_end_of_cancelled_work_deletes_nothing():
    world = World()
    wish, program = world.take(HoldKind.REQUEST), world.take(HoldKind.PROGRAM)
    world.run_until(LifeState.BEGINNING)
    world.release(wish)
    listed_s = world.now + 0.0005
    world.end_work()
    world.release(program)
    world.settle_down()
    assert not world.delete(listed_s)


@pytest.mark.parametrize("other", ["notice", "other place"])
def test_files_are_not_put_in_place_once_the_name_that_allowed_it_has_gone(other):
    world = World()
    name = world.take(HoldKind.NAME, "folder")
    early(world) if other == "notice" else world.take(HoldKind.PATH, "elsewhere")
    world.run_until(LifeState.FILLING)
    world.fill()
    assert isinstance(world.work, m.Finish) and not world.is_cancelled
    world.release(name)
    assert world.is_cancelled


def test_a_cached_artifact_that_is_wanted_again_stays_unlisted():
    world = World()
    for _ in range(2):
        world.take(HoldKind.CACHE, Inside.CACHE)
        world.settle_down()
        assert not world.swarm.listed


@pytest.mark.parametrize("is_provisional", [False, True])
def test_only_the_end_of_a_provisional_reading_is_void(is_provisional):
    world = World(is_provisional=is_provisional)
    reading = world.take(HoldKind.READING)
    world.run_until(LifeState.FILLING)
    world.release(reading)
    assert world.was_void == is_provisional


def test_a_loss_that_was_seen_before_a_new_copy_came_does_not_end_its_swarm():
    world = World()
    seen_s = world.now
    world.find()
    world.tell(m.CopyLost(seen_s))
    assert world.swarm is not None
    world.lose()
    assert world.swarm is None
