"""Which version belongs in which place of the folder of followed names."""

import random
from contextlib import closing

import pytest

from strew.agent.install.followed_names import FollowedNames
from strew.agent.install.owners import Owners
from strew.agent.install.places import (
    FlatPlaces,
    VersionPlaces,
    installed_tag,
    release_folder,
    remove_unused_folders,
)
from strew.agent.install.wanted import InstalledEarlier, Wanted
from strew.content.digest import artifact_id_of
from strew.discovery.announce.naming import withdrawal_of
from strew.protocol.envelope import envelope_of
from strew.protocol.history import History, SavedHistory
from strew.protocol.name_index import NameIndex
from strew.protocol.releases import Position
from strew.store.disk import DiskStore
from tests.agent.artifacts.stores import manifest_of, put_all
from tests.agent.install.names import A, B, C, index_of, record_of, short


@pytest.mark.parametrize("seed", range(10))
async def test_each_file_has_the_last_kept_version_of_its_first_name(tmp_path, seed):
    rng, names, surplus, patterns = random.Random(seed), NameIndex(), frozenset(), ("a:*",)
    files = {artifact_id_of(b"%d" % number): f"file{number % 3}" for number in range(9)}
    wanted, before = Wanted(FlatPlaces(tmp_path, Owners(None))), {}
    for version in range(1, 100):
        move, reference = rng.random(), f"{rng.choice('ab')}:{rng.randrange(4)}"
        if move < 0.6:
            artifact = rng.choice(list(files))
            names.put(record_of(reference, artifact, version, files[artifact]))
        elif move < 0.75 and (known := names.get(reference)):
            names.put(withdrawal_of(known, version - 1, 0.0))
        elif move < 0.9:
            surplus = frozenset(rng.sample(list(files), 2))
        else:
            patterns = rng.choice([("a:*",), ("b:*",), ("a:*", "b:*")])
        moved = await wanted.update(FollowedNames(names, patterns), surplus)
        followed = [r for r in names.present() if f"{r.reference[0]}:*" in patterns]
        kept = [record for record in followed if record.artifact not in surplus]
        expected = wanted.by_place.copy()
        for file in set(files.values()):
            owner = next((r.reference[0] for r in followed if r.name == file), "")
            own = [r for r in followed if (r.name, r.reference[0]) == (file, owner)]
            if own and own[-1] in kept:
                assert expected[file].artifact == own[-1].artifact
            else:
                assert expected.get(file) == next((r for r in reversed(own) if r in kept), None)
        assert moved == {name for name in files.values() if before.get(name) != expected.get(name)}
        assert set(filter(wanted.__contains__, files)) == {r.artifact for r in expected.values()}
        assert wanted.places_of(files) == set(expected)
        before = expected


@pytest.mark.parametrize("is_withdrawn", [False, True])
async def test_no_older_version_replaces_one_whose_name_is_not_known_again(tmp_path, is_withdrawn):
    old, installed = record_of("app:1", A, 1), record_of("app:2", B, 5)
    wanted, names = Wanted(FlatPlaces(tmp_path, Owners(None))), index_of(old)
    followed = FollowedNames(names, ("app:*",))
    await wanted.update(followed, ())
    wanted.set_earlier({"app": InstalledEarlier(5, "app:2")})
    assert await wanted.update(followed, ()) == {"app"} and not wanted.by_place
    names.put(newer := record_of("app:3", C, 9))
    assert await wanted.update(followed, ()) == {"app"} and wanted.by_place == {"app": newer}
    names.remove("app:3"), names.put(record_of("app:2", C, 3))
    assert await wanted.update(followed, ()) == {"app"} and not wanted.by_place
    names.put(withdrawal_of(installed, 5, 0.0) if is_withdrawn else installed)
    await wanted.update(followed, ())
    assert wanted.by_place == {"app": old if is_withdrawn else installed}


async def test_a_flat_machine_passes_over_what_is_not_active_for_it(tmp_path):
    names = index_of(record_of("app:1", A, 1), record_of("app:2", B, 3, "renamed"))
    wanted = Wanted(FlatPlaces(tmp_path, Owners(None)))

    async def installed(wave=""):
        await wanted.update(FollowedNames(names, ("app:*",), Position(wave, 0)), ())
        return {place: record.artifact for place, record in wanted.by_place.items()}

    assert await installed() == {"app": A, "renamed": B}
    names.put(record_of("app:current", A, 2))
    assert await installed() == {"app": A}
    names.put(record_of("app:3", C, 4)), names.put(record_of("app:current.canary", C, 5))
    assert await installed() == {"app": A}
    assert (await installed("canary"))["app"] == C
    names.put(withdrawal_of(names.get("app:current.canary"), 5, 0.0))
    assert await installed("canary") == {"app": A}


def test_a_version_counts_before_a_pointer_to_it(tmp_path):
    records = [record_of("app:current", A, 1), record_of("app:1", A, 2)]
    names = index_of(*records, record_of("app:previous", B, 3))
    assert list(VersionPlaces(tmp_path, None).names_at(A, names)) == records[::-1]


@pytest.fixture
def store(tmp_path):
    with closing(DiskStore(tmp_path / "store")) as store:
        yield store


def install(store, folder):
    manifest = manifest_of(store.folder, folder.name.encode())
    folder.mkdir(parents=True)
    store.begin(manifest, folder / "app")
    put_all(store, manifest, folder.name.encode())
    store.finish(manifest.id)
    return manifest.id


def test_a_tag_that_was_moved_gets_another_folder_while_the_first_is_taken(tmp_path, store):
    releases = tmp_path / "into/app/releases"
    first, places = install(store, releases / "1"), VersionPlaces(tmp_path / "into", store)

    def folder_of(reference, artifact, under_way=()):
        [place] = places.targets([record_of(reference, artifact)], under_way)
        assert place.is_release and place.folder.parent == releases
        return place.folder.name

    assert places.upcoming(record_of("app:1", A)).folder.name == f"1-{short(A)}"
    assert places.upcoming(record_of("app:2", A)).folder.name == "2"
    assert folder_of("app:1", A) == f"1-{short(A)}"
    assert folder_of("app:1", first) == folder_of("app:other", first) == "1"
    assert folder_of("app:2", B) == "2"
    assert folder_of("app:2", C, [B]) == f"2-{short(C)}"
    assert folder_of("app:2", artifact_id_of(b"d")) == "2"
    assert folder_of("app:current", B) == short(B)


@pytest.mark.parametrize(("folder", "tag"), [("1", "1"), ("1-{}", "1"), ("{}", "current")])
def test_a_release_is_overtaken_when_its_tag_names_another_artifact(tmp_path, store, folder, tag):
    into, manifest = tmp_path / "into", manifest_of(tmp_path, b"data")
    path = into / "org/app/releases" / folder.format(short(manifest.id)) / "app"
    path.parent.mkdir(parents=True)
    store.begin(manifest, path)
    places, stored = VersionPlaces(into, store), store.find(manifest.id)
    assert installed_tag(path, into, manifest.id) == tag.replace("current", "")
    assert places.has(path) and not FlatPlaces(into, Owners(None)).has(path)
    for reference, artifact, expected in (
        (f"org/app:{tag}", A, A),
        (f"org/app:{tag}", manifest.id, None),
        ("org/app:2", A, None),
    ):
        assert places.successor(stored, index_of(record_of(reference, artifact))) == expected


@pytest.mark.parametrize("path", ["into/releases/1/app", "into/app/1/app", "other/app/releases/1"])
def test_other_paths_are_in_no_release(tmp_path, path):
    assert release_folder(tmp_path / path, tmp_path / "into") is None


def test_only_folders_of_releases_are_removed_when_they_are_empty(tmp_path):
    for folder in ("app/releases/1", "mine/old/1"):
        (tmp_path / folder).mkdir(parents=True)
        remove_unused_folders(tmp_path / folder / "app")
    assert (tmp_path / "mine/old/1").exists() and not (tmp_path / "app").exists()


@pytest.mark.parametrize("pushed", [[], [record_of("app:1", A, 1)]])
async def test_a_staged_version_waits_although_nothing_was_activated(tmp_path, pushed):
    history = History(staging=True)
    for record in pushed:
        history = history.activating(record.artifact, 1.0, "1")
    names = index_of(*pushed, envelope_of(SavedHistory("app", history), 2, 1.0))
    names.put(record_of("app:2", B, 3))
    wanted, followed = Wanted(FlatPlaces(tmp_path, Owners(None))), FollowedNames(names, ("app:*",))
    await wanted.update(followed, ())
    assert list(wanted.by_place.values()) == pushed
    names.put(record_of("app:current.canary", B, 4))
    await wanted.update(followed, ())
    assert list(wanted.by_place.values()) == pushed
    names.put(active := record_of("app:current", B, 5))
    await wanted.update(followed, ())
    assert wanted.by_place == {"app": active}


async def test_a_push_without_stage_ends_the_wait(tmp_path):
    names = index_of(envelope_of(SavedHistory("app", History(staging=True)), 1, 1.0))
    names.put(pushed := record_of("app:2", B, 2))
    wanted, followed = Wanted(FlatPlaces(tmp_path, Owners(None))), FollowedNames(names, ("app:*",))
    await wanted.update(followed, ())
    names.put(envelope_of(SavedHistory("app", History()), 3, 1.0))
    await wanted.update(followed, ())
    assert wanted.by_place == {"app": pushed}
