"""Whatever happens to a machine's disk, in any order: no file of a user is lost, the newest version
is in place, and the disk holds nothing that nobody keeps.

Versions come to a real store while users edit, delete and add files where they lie, also at any
step of an installation, calls to the disk fail, and the store is closed and opened. Hypothesis
looks for the shortest such story that breaks a law, and prints it.
"""

import ctypes
import errno
import os
import shutil
import tempfile
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    rule,
    run_state_machine_as_test,
)

from strew.content.manifest import Manifest
from strew.errors import DiskError
from strew.store.disk import DiskStore
from strew.store.system.posix import libc
from strew.store.target import swap
from tests.faults.followed_folder import PATHS, Files, FollowedFolder, files_in
from tests.store.makers import copy_chunks, fetch, noise
from tests.support.memory_store import MemoryStore

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_flushes", "no_other_processes")]

CALLS = (
    "chmod",
    "fsync",
    "link",
    "mkdir",
    "open",
    "pwrite",
    "rename",
    "replace",
    "rmdir",
    "unlink",
)
CALLS_OF_LIBC = ("renameat2", "syncfs")

TRIES = 3
"""Of an installation whose disk fails once."""

WHICH = st.integers(0, 20)
"""One of some things, however many there are."""

Event = int | tuple[int] | None
"""The number of an error, or which file is edited."""


@contextmanager
def before_call(number: int, act: Callable[[], None]) -> Iterator[None]:
    """Do something before the call to the disk with this number, which fails with its OSError."""
    left = number

    def counted(real: Callable[..., Any], *, is_c: bool = False) -> Callable[..., Any]:
        def call(*words: Any, **more: Any) -> Any:
            nonlocal left
            left -= 1
            if left == 0:
                try:
                    act()
                except OSError as error:
                    if not is_c:
                        raise
                    ctypes.set_errno(error.errno or 0)
                    return -1
            return real(*words, **more)

        return call

    calls = {name: counted(getattr(os, name)) for name in CALLS}
    calls_of_libc = {name: counted(getattr(libc, name), is_c=True) for name in CALLS_OF_LIBC}
    with mock.patch.multiple(os, **calls), mock.patch.multiple(libc, **calls_of_libc):
        yield


class Disk(RuleBasedStateMachine):
    """One machine, its users, and what is published."""

    def __init__(self) -> None:
        super().__init__()
        self.folder = Path(tempfile.mkdtemp(prefix="strew-laws-"))
        self.into = FollowedFolder(self.folder / "into")
        self.origin = MemoryStore()
        self.store = DiskStore(self.folder / "store")
        self.versions: list[tuple[Manifest, Files]] = []
        self.installed = -1
        self.kept: set[int] = set()
        """Versions to keep, of which nobody changed anything."""

    def teardown(self) -> None:
        self.store.close()
        self.origin.close()
        shutil.rmtree(self.folder)

    # --- what is published ------------------------------------------------------------------------

    @initialize()
    def first(self) -> None:
        self.new_version(["app/a", "app/b"])

    @rule(
        paths=st.just(["app"]) | st.lists(st.sampled_from(PATHS), min_size=1, unique=True),
        old_paths=st.sets(st.sampled_from(PATHS)),
        call_number=st.integers(1, 200),
        event=st.none() | st.sampled_from((errno.EIO, errno.ENOSPC)) | st.tuples(WHICH),
        keeps=st.booleans(),
    )
    def new_version(
        self,
        paths: list[str],
        old_paths: Collection[str] = (),
        call_number: int = 0,
        event: Event = None,
        keeps: bool = False,
    ) -> None:
        """A version comes that has these files, some of them as before. Meanwhile a call to the
        disk fails, or a user edits a file."""
        number = len(self.versions)
        files = {path: noise(20_000, number * 10 + n) for n, path in enumerate(sorted(paths))}
        if number:
            before = self.versions[self.installed][1]
            files |= {path: before[path] for path in old_paths if path in files and path in before}
        source = self.folder / "source"
        for path, content in files.items():
            (source / path).parent.mkdir(parents=True, exist_ok=True)
            (source / path).write_bytes(content)
        manifest = self.origin.ingest(source / "app")
        shutil.rmtree(source)
        known = [version.id for version, _ in self.versions]
        if manifest.id in known:
            self.old_version(known.index(manifest.id))
            return
        self.versions.append((manifest, files))
        self.install(number, call_number, event, keeps=keeps)

    @rule(which=WHICH)
    def old_version(self, which: int) -> None:
        """Another tag is given to a version that was there before."""
        which %= len(self.versions)
        if which != self.installed:  # else there is nothing to fetch
            self.install(which)

    def install(
        self, which: int, call_number: int = 0, event: Event = None, *, keeps: bool = False
    ) -> None:
        """With `keeps`, the version that is in place is to be kept since a moment after this one
        began to come."""
        manifest, files = self.versions[which]
        users = set(self.into.users)
        # a touched file that shares a chunk with a deleted one has been taken for edited
        has_asides = any(self.into.at.glob("app/**/*.before-strew*"))

        def act() -> None:
            if isinstance(event, int):
                self.into.untidy = True
                raise OSError(event, os.strerror(event))
            if event is not None:
                self.into.edit(event[0])
                self.kept.discard(self.installed)

        for _ in range(TRIES):
            try:
                with before_call(call_number, act):
                    self.store.begin(manifest, self.into.at / "app")
                    if keeps:
                        self.keep(True)
                    copy_chunks(self.origin, self.store, manifest)
                    self.store.finish(manifest.id)
                break
            except DiskError:
                call_number = 0
                self.into.untidy = True
        else:
            raise AssertionError("a passing error lasts")
        if "app" in files and (self.into.users or has_asides):
            self.kept.discard(self.installed)  # a folder with users' files is set aside whole
        self.installed = which
        self.into.comes(files, meanwhile=self.into.users.keys() - users)
        self.into.notes += "\n".join(self.store.notes(manifest.id))

    # --- what users do ----------------------------------------------------------------------------

    @rule(which=WHICH)
    def edit(self, which: int) -> None:
        self.into.edit(which)

    @rule(which=WHICH)
    def touch(self, which: int) -> None:
        self.into.touch(which)

    @rule(which=WHICH)
    def delete(self, which: int) -> None:
        self.into.delete(which)

    @rule()
    def delete_all(self) -> None:
        self.into.delete_all()

    @rule(path=st.sampled_from((*PATHS, "app", "app/own", "other")))
    def add(self, path: str) -> None:
        self.into.add(path)

    # --- what happens to the machine --------------------------------------------------------------

    @rule()
    def restart(self) -> None:
        for _ in range(2):  # what the first life finds to delete is gone when it ends
            self.store.close()
            self.store = DiskStore(self.folder / "store")
        self.into.untidy = False

    @rule(kept=st.booleans())
    def keep(self, kept: bool) -> None:
        """Keep the version that is in place, or let it go when the next one comes."""
        manifest, _ = self.versions[self.installed]
        if manifest.id in {stored.artifact for stored in self.store.artifacts()}:
            self.store.set_kept(manifest.id, kept)
            self.kept.discard(self.installed)
            if kept and self.into.untouched == self.into.version:
                self.kept.add(self.installed)

    @rule()
    def make_room(self) -> None:
        """Drop all that need not be there."""
        self.store.gc(limit_bytes=0, dry_run=False)
        stored = self.store.artifacts()
        held = [entry for entry in stored if entry.kind == "held"]
        assert all(entry.kept for entry in held)
        # after a swap that failed, these are copied into the store in the background
        coming = [entry for entry in stored if entry.path.name.endswith(".kept")]
        on_disk = {path.name for path in (self.folder / "store/held").iterdir()}
        ids, may_be = (
            {entry.artifact.partition(":")[2] for entry in some} for some in (held, coming)
        )
        assert ids <= on_disk <= ids | may_be

    # --- the laws ---------------------------------------------------------------------------------

    @invariant()
    def the_folder_is_as_it_should_be(self) -> None:
        assert not self.into.broken_laws()

    @invariant()
    def what_is_kept_can_be_fetched(self) -> None:
        if self.into.untouched != self.into.version:
            self.kept.discard(self.installed)
        for manifest, _ in (self.versions[which] for which in self.kept):
            for index in range(manifest.chunk_count):
                assert self.store.read(manifest.id, index) == self.origin.read(manifest.id, index)


class Killed(BaseException):
    """The process ends here, as far as its store can tell."""


@pytest.mark.parametrize("path", ["app", "app/a"])
@pytest.mark.parametrize("error", [Killed(), OSError(errno.EIO, "broken")])
def test_a_kept_version_outlives_a_swap_that_ends_at_any_call(
    tmp_path: Path, path: str, error: BaseException
) -> None:
    """And a restart after it."""
    origin = MemoryStore()
    versions = []
    for number in (1, 2):
        source = tmp_path / f"{number}" / path
        source.parent.mkdir(parents=True)
        source.write_bytes(noise(3000, number))
        versions.append(origin.ingest(tmp_path / f"{number}/app"))
    old, new = versions
    is_hit = True
    call_number = 0

    def act() -> None:
        nonlocal is_hit
        is_hit = True
        raise error

    while is_hit:
        call_number += 1
        is_hit = False
        into = tmp_path / f"into {call_number}"
        into.mkdir()
        store = DiskStore(tmp_path / f"store {call_number}")
        fetch(store, origin, old, into / "app")
        store.set_kept(old.id, True)
        store.begin(new, into / "app")
        copy_chunks(origin, store, new)
        with suppress(Killed, DiskError), before_call(call_number, act):
            store.finish(new.id)
        for _ in range(2):
            store.close()
            store = DiskStore(tmp_path / f"store {call_number}")
        fetch(store, origin, new, into / "app")
        assert store.read(old.id, 0) == origin.read(old.id, 0), call_number
        assert (into / path).read_bytes() == noise(3000, 2)
        store.close()
        DiskStore(tmp_path / f"store {call_number}").close()
        assert os.listdir(into) == ["app"], call_number
    assert call_number > 5


@pytest.mark.guard("invariant 3")
@pytest.mark.timeout(600)  # dozens of installations
@pytest.mark.parametrize("exchanges", [True, False])
def test_files_of_a_user_are_in_place_after_a_kill_at_any_call_of_a_swap(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, exchanges: bool
) -> None:
    """Also where two names cannot be exchanged in one step, as on NFS."""
    origin = MemoryStore()
    versions = []
    for number in (1, 2):
        source = tmp_path / f"{number}/app"
        (source / "sub").mkdir(parents=True)
        (source / "sub/a").write_bytes(noise(3000, number))
        versions.append(origin.ingest(source))
    old, new = versions
    if not exchanges:
        monkeypatch.setattr(
            libc, "renameat2", lambda *words: (ctypes.set_errno(errno.EINVAL), -1)[1]
        )
    call_number, is_hit = 0, True

    def act() -> None:
        nonlocal is_hit
        is_hit = True
        raise Killed

    real = swap.take_place

    def take_place(*words: Any, **more: Any) -> Any:
        with before_call(call_number, act):
            return real(*words, **more)

    while is_hit:
        call_number, is_hit = call_number + 1, False
        app = tmp_path / f"into {call_number}/app"
        app.parent.mkdir()
        store = DiskStore(tmp_path / f"store {call_number}")
        fetch(store, origin, old, app)
        (app / "sub/own").write_text("own")
        store.begin(new, app)
        copy_chunks(origin, store, new)
        with suppress(Killed), mock.patch.object(swap, "take_place", take_place):
            store.finish(new.id)
        store.close()
        store = DiskStore(tmp_path / f"store {call_number}")
        fetch(store, origin, new, app)
        store.close()
        DiskStore(tmp_path / f"store {call_number}").close()
        assert files_in(app.parent) == {"app/sub/a": noise(3000, 2), "app/sub/own": b"own"}, (
            call_number
        )
    assert call_number > 5


def tell_stories(number: int, steps: int) -> None:
    run_state_machine_as_test(
        Disk,
        settings=settings(
            max_examples=number, stateful_step_count=steps, report_multiple_bugs=False
        ),
    )


@pytest.mark.guard("invariant 3")
def test_the_laws_of_disks() -> None:
    tell_stories(25, steps=8)


@pytest.mark.timeout(1800)
def test_the_laws_of_disks_in_many_long_stories() -> None:
    tell_stories(500, steps=25)
