"""Files of a data folder are for the user whose process runs there, whoever made them."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from strew.errors import DiskError
from strew.store.disk import DiskStore
from strew.store.system.posix import write_whole
from strew.store.system.private import hand_back, keep_database_private, keeper_of
from tests.store.makers import open_to_others
from tests.support.users import OTHER, OWNER, ROOT_ONLY, as_user, entered_by_all, masked


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A data folder that others may enter and look into."""
    return entered_by_all(tmp_path / "data")


@pytest.mark.guard("Secrets stay private")
@pytest.mark.parametrize("umask", [0, 0o022, 0o077])
def test_others_read_and_write_nothing_in_a_folder_they_may_enter(folder: Path, umask: int) -> None:
    with masked(umask):
        store = DiskStore(folder)
        write_whole(folder / "node.id", b"x")
        assert open_to_others(folder) == []
        store.close()
    assert open_to_others(folder) == []


def test_what_an_earlier_version_left_open_is_closed_and_what_is_foreign_stays(
    folder: Path,
) -> None:
    for name in ("node.id", "tracker.sqlite", "tracker.sqlite-wal", "ca.pem"):
        (folder / name).touch()
        (folder / name).chmod(0o666)
    DiskStore(folder).close()
    assert open_to_others(folder) == ["ca.pem"]


@pytest.mark.system
@ROOT_ONLY
@pytest.mark.parametrize("umask", [0o022, 0o077])
def test_what_root_leaves_belongs_to_the_folders_owner(folder: Path, umask: int) -> None:
    os.chown(folder, OWNER, OWNER)
    with masked(umask):
        DiskStore(folder).close()  # as `gc` does
        write_whole(folder / "names.json", b"[]")
    everything = [folder, *folder.rglob("*")]
    assert {path.stat().st_uid for path in everything} == {OWNER}
    assert as_user(OWNER, lambda: DiskStore(folder).close()) == 0


@pytest.mark.system
@ROOT_ONLY
def test_in_a_folder_of_roots_the_lock_says_who_runs_there(folder: Path) -> None:
    folder.chmod(0o777)
    assert as_user(OWNER, lambda: DiskStore(folder).close()) == 0
    assert keeper_of(folder) == (OWNER, OWNER)
    write_whole(folder / "names.json", b"[]")
    assert as_user(OWNER, (folder / "names.json").read_bytes) == 0
    assert as_user(OTHER, (folder / "names.json").read_bytes) != 0


@pytest.mark.system
@ROOT_ONLY
def test_who_cannot_give_a_file_to_the_process_is_refused(folder: Path) -> None:
    os.chown(folder, OWNER, OWNER)
    folder.chmod(0o777)

    def write() -> None:
        with pytest.raises(PermissionError, match=f"{OWNER}, who runs strew there"):
            write_whole(folder / "names.json", b"[]")
        assert os.listdir(folder) == []
        with pytest.raises(DiskError, match=f"run this as {OWNER} or as root"):
            keep_database_private(folder / "signed.sqlite")

    assert as_user(OTHER, write) == 0


@pytest.mark.system
@ROOT_ONLY
def test_a_folder_of_roots_that_all_may_write_to_is_anybodys(folder: Path) -> None:
    """Such as /tmp."""
    folder.chmod(0o1777)

    def use() -> None:
        keep_database_private(folder / "signed.sqlite")
        write_whole(folder / "names.json", b"[]")

    assert as_user(OTHER, use) == 0
    assert open_to_others(folder) == []


@pytest.mark.system
@ROOT_ONLY
def test_root_gives_away_no_file_that_has_another_name(folder: Path, tmp_path: Path) -> None:
    """Whoever owns the folder may have put it there to get at it."""
    secret = tmp_path / "secret"
    secret.write_text("x")
    os.link(secret, folder / "names.json")
    os.chown(folder, OWNER, OWNER)
    hand_back(folder)
    assert secret.stat().st_uid == 0


@pytest.mark.system
@ROOT_ONLY
def test_another_user_than_before_hears_what_to_do(folder: Path) -> None:
    os.chown(folder, OWNER, OWNER)
    assert as_user(OWNER, lambda: DiskStore(folder).close()) == 0

    def refused(hint: str) -> None:
        with pytest.raises(DiskError) as caught:
            DiskStore(folder)
        assert hint in caught.value.hint

    assert as_user(OTHER, lambda: refused(f"run this as {OWNER} or as root")) == 0
    os.chown(folder / "held", 0, 0)
    assert as_user(OWNER, lambda: refused(f"sudo chown -R {OWNER} {folder}")) == 0


@pytest.mark.system
@ROOT_ONLY
def test_a_version_that_its_user_can_no_longer_reach_is_named(folder: Path) -> None:
    os.chown(folder, OWNER, OWNER)
    data, home = folder / "data", folder / "home"

    def publish() -> None:
        home.mkdir(mode=0o700)
        (home / "file").write_text("content")
        with closing(DiskStore(data)) as store:
            store.ingest(home / "file")

    def refused() -> None:
        with pytest.raises(DiskError, match=f"has a version at '{home}/file': Permission denied"):
            DiskStore(data)

    assert as_user(OWNER, publish) == 0
    os.chown(home, OTHER, OTHER)
    assert as_user(OWNER, refused) == 0
