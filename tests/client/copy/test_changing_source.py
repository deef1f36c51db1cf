"""A user changes the source at each step of a copy. The changed files may be left out, but the rest
arrives, the source stays as the user left it, and no host gets a file that the source never had."""

import os
import random
from contextlib import ExitStack
from pathlib import Path

import pytest

from strew.agent.fleet.publishing import GossipPublisher
from strew.client.copy import copying
from strew.client.copy.offer import Offer
from strew.content.manifest import Manifest
from strew.errors import DiskError, InputChangedError, UsageError
from strew.store.chunks.copy import ReadableCopy
from strew.store.chunks.placement import Files
from strew.store.disk import DiskStore
from strew.store.ingest import ingest, scanning, snapshots
from strew.store.ingest.in_use import SourceInUse
from tests.client.copy.local_hosts import WEIGHTS
from tests.client.copy.local_hosts import hosts as hosts
from tests.store.makers import append
from tests.store.merges import edit_unnoticed, write
from tests.support import sources
from tests.support.processes import call

STEPS = {
    "listing": (scanning._Looking, "entry_of"),
    "reading": (ingest.SourceStream, "readinto"),
    "comparing": (SourceInUse, "_revise"),
    "feeding": (SourceInUse, "chunk"),
    "recording": (DiskStore, "_add"),
    "publishing": (GossipPublisher, "give_name"),
    "ordering": (copying, "_order_for"),
    "sending": (Files, "acquire"),
    "reporting": (copying, "report"),
}

CHANGES = {
    "grow": lambda path: path.write_bytes(b"longer" + path.read_bytes()),
    "cut": lambda path: os.truncate(path, 1),
    "rewrite": lambda path: path.write_bytes(path.read_bytes()[::-1]),
    "remove": Path.unlink,
    "replace": lambda path: (
        path.with_name("new").write_text("saved") and path.with_name("new").replace(path)
    ),
    "make a folder": lambda path: path.unlink() or path.mkdir(),
}


def contents(folder):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in files}


def fill(folder, rng):
    folder.mkdir(exist_ok=True)
    for number in range(4):
        (folder / f"file-{number}").write_bytes(rng.randbytes(rng.choice([20, 300_000])))
    return sorted(folder.glob("file-*"))


@pytest.mark.slow
@pytest.mark.guard("invariant 14")
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("step", STEPS)
def test_a_source_that_changes_is_never_written_to(hosts, monkeypatch, step, seed):
    rng, source, left = random.Random(f"{step} {seed}"), hosts.folder / "m", []
    victims = rng.sample(fill(source, rng), 2)
    before, original = contents(source), getattr(*STEPS[step])
    by_nodes = step in ("recording", "publishing", "sending")
    is_dry_run = seed == 1 and not by_nodes and step != "feeding"

    def changing(*arguments, **keywords):
        if not left:
            left.append(None)
            for path in victims:
                CHANGES[rng.choice(sorted(CHANGES))](path)
            left[:] = sources.state_of(source), contents(source)
        return original(*arguments, **keywords)

    monkeypatch.setattr(*STEPS[step], changing)
    if seed == 0:  # all files count as large
        monkeypatch.setattr(snapshots, "FILE_BYTES_MAX", 0)
    words = ["cp", "m", "a:x", "--json", *["--pack=always"] * by_nodes, *["--dry-run"] * is_dry_run]
    done = call(*words, *hosts.flags, env=hosts.env, cwd=hosts.folder)

    assert left == [sources.state_of(source), contents(source)]
    copied = contents(hosts.folder / "hosts/a/x/m")
    assert done.code in (0, InputChangedError.exit_code) and len(done.final["copied"]) == 1
    assert all(content in (before[path], left[1].get(path)) for path, content in copied.items())
    missing = (
        before.keys()
        - copied.keys()
        - set(os.listdir(hosts.folder / "hosts/a/x/m") if copied else ())
    )
    if is_dry_run:
        assert not copied
    else:
        assert missing <= {path.name for path in victims} and (done.code or not missing)
        assert all(repr(path) in done.out for path in missing)


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.parametrize("pack", ["auto", "always"])
def test_delete_leaves_the_old_version_of_a_file_that_is_left_out(hosts, monkeypatch, pack):
    assert hosts.cp("m", "a:").code == 0
    (hosts.folder / "m/new").write_text("new")
    (hosts.folder / "m/w.bin").replace(hosts.folder / "m/sub/notes")
    read, notes = SourceInUse.read, hosts.folder / "m/sub/notes"
    monkeypatch.setattr(SourceInUse, "read", lambda *given: os.truncate(notes, 1) or read(*given))
    words = "cp", "m", "a:", "--delete", "--pack", pack, *hosts.flags
    done = call(*words, env=hosts.env, cwd=hosts.folder)
    assert done.code == InputChangedError.exit_code and "except 'sub/notes'" in done.err
    copied = contents(hosts.folder / "hosts/a/m")
    assert (copied["sub/notes"], copied["new"]) == (b"text", b"new") and "w.bin" in copied


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.parametrize("pack", ["auto", "always"])
def test_a_file_that_is_rotated_while_it_is_sent_is_named(hosts, monkeypatch, pack):
    acquire, path, rotated = Files.acquire, hosts.folder / "m/w.bin", hosts.folder / "w.1"

    def rotating(files, manifest, index):
        opened = acquire(files, manifest, index)
        if manifest.entries[index].path == "w.bin" and not rotated.exists():
            path.rename(rotated)
            path.write_text("new")
        return opened

    monkeypatch.setattr(snapshots, "FILE_BYTES_MAX", 0)
    monkeypatch.setattr(Files, "acquire", rotating)
    done = call("cp", "m", "a:", "--pack", pack, *hosts.flags, env=hosts.env, cwd=hosts.folder)
    assert done.code == InputChangedError.exit_code and "'w.bin'" in done.err


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.parametrize("pack", ["auto", "always"])
@pytest.mark.parametrize(
    ("source", "writer", "size_bytes"),
    [("m", "grows", 1000), ("m", "grows", 3 << 20), ("m", "pauses", 1000), ("m/w.bin", "grows", 9)],
)
def test_half_a_checkpoint_never_replaces_a_whole_one(
    hosts, monkeypatch, pack, source, writer, size_bytes
):
    (log := hosts.folder / "m/log").write_text("line\n")
    assert hosts.cp("-a", source, "a:").code == 0
    (checkpoint := hosts.folder / "m/w.bin").write_bytes(random.Random(2).randbytes(size_bytes))
    append(log)
    read = SourceInUse.read

    def growing(*given):
        read(*given)
        for path in (log, checkpoint) if writer == "grows" else (log,):
            append(path)

    monkeypatch.setattr(SourceInUse, "read", growing)
    with checkpoint.open("ab" if writer == "pauses" else "rb"):
        words = "cp", "-a", source, "a:", "--json", "--pack", pack, *hosts.flags
        done = call(*words, env=hosts.env, cwd=hosts.folder)
    (failed,) = done.final["failed"]
    assert done.code and "w.bin': it is still being written" in failed["message"]
    assert failed["code"] == "changed" and "--replace" in failed["hint"]
    copied = contents(hosts.folder / "hosts/a")
    assert copied[source.removeprefix("m/") if source != "m" else "m/w.bin"] == WEIGHTS
    assert source != "m" or copied["m/log"] == b"line\n" * 2
    monkeypatch.undo()
    assert hosts.cp("-a", source, "a:").code == 0
    assert checkpoint.read_bytes() in contents(hosts.folder / "hosts/a").values()
    assert not list(hosts.folder.glob("hosts/a/.before-strew"))


def copy(hosts, pack, *flags):
    words = "cp", "m", "a:", "--json", "--pack", pack, *flags, *hosts.flags
    return call(*words, env=hosts.env, cwd=hosts.folder)


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_an_open_file_that_is_new_or_has_the_same_length_is_named(hosts):
    source = hosts.folder / "m"
    assert copy(hosts, "auto").code == 0
    with (source / "new").open("wb", 0) as new, (source / "sub/notes").open("r+b", 0) as notes:
        new.write(b"half")
        notes.write(b"n")
        done = copy(hosts, "auto")
    (warning,) = (event for event in done.events if event["type"] == "warning")
    assert done.code == 0 and "incomplete: 'new', 'sub/notes'" in warning["message"]
    assert contents(hosts.folder / "hosts/a/m") == contents(source)


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.parametrize("pack", ["auto", "always"])
def test_a_rotated_log_needs_replace_and_a_dry_run_knows_it(hosts, pack):
    before = {"shorter": b"1\n2\n", "longer": b"1\n", "going": b"1\n", "large": WEIGHTS}
    after = {"shorter": b"3\n", "longer": b"2\n3\n", "going": b"1\n2\n", "large": WEIGHTS + b"2"}
    source, host = write(hosts.folder / "m", before), hosts.folder / "hosts/a"
    assert copy(hosts, "auto", "-a").code == 0
    with ExitStack() as stack:
        for path, content in after.items():
            stack.enter_context((source / path).open("wb", 0)).write(content)
        for flags in (["--dry-run"], []):
            (failed,) = copy(hosts, pack, "-a", *flags).final["failed"]
            assert failed["code"] == "changed" and "--replace" in failed["hint"]
            named = [path for path in after if f"{path}'" in failed["message"]]
            assert named == ["shorter", "longer"]
        assert copy(hosts, pack, "-a", "--replace").code == 0
    assert contents(host / "m") == contents(source)
    assert contents(host / ".before-strew/1/m") == {"shorter": b"1\n2\n", "longer": b"1\n"}


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.parametrize("pack", ["auto", "always"])
def test_a_file_that_was_held_back_stays_that_of_strew(hosts, pack):
    source, host = hosts.folder / "m", hosts.folder / "hosts/a"
    assert copy(hosts, "auto").code == 0
    with (source / "w.bin").open("wb", 0) as file, (source / "sub/notes").open("wb"):
        half = len(WEIGHTS) // 2
        file.write(WEIGHTS[:half][::-1])
        edit_unnoticed(host / "m/sub/notes", "mine")
        assert copy(hosts, pack).final["failed"]
        file.write(WEIGHTS[half:])
    assert copy(hosts, pack).code == 0
    assert contents(host / "m") == contents(source)
    assert contents(host / ".before-strew/1/m") == {"sub/notes": b"mine"}


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.parametrize(("pack", "code"), [("auto", 0), ("always", InputChangedError.exit_code)])
def test_growth_that_a_host_could_not_judge_is_an_error(hosts, monkeypatch, pack, code):
    assert hosts.cp("m", "a:").code == 0
    append(log := hosts.folder / "m/sub/notes")
    report = Offer.report
    monkeypatch.setattr(Offer, "report", lambda *given: append(log) or report(*given))
    words = "cp", "m", "a:", "--json", "--pack", pack, *hosts.flags
    done = call(*words, env=hosts.env, cwd=hosts.folder)
    (warning,) = (event for event in done.events if event["type"] == "warning")
    assert done.code == code and "'sub/notes'" in warning["message"]


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_links_that_leave_an_archive_are_named(hosts):
    for name, target in {"blob": "../blobs/1", "absolute": "/data/1", "inside": "w.bin"}.items():
        (hosts.folder / "m" / name).symlink_to(target)
    done = hosts.cp("-a", "m", "a:", "--json")
    (warning,) = (event for event in done.events if event["type"] == "warning")
    assert done.code == 0 and "'absolute', 'blob'; --follow-links" in warning["message"]
    assert os.readlink(hosts.folder / "hosts/a/m/blob") == "../blobs/1"


@pytest.mark.parametrize("is_reopened", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_a_store_repairs_a_changed_source_only_in_a_copy_of_its_own(tmp_path, change, is_reopened):
    victim = fill(source := tmp_path / "m", random.Random(0))[1]
    store, before = DiskStore(tmp_path / "data"), contents(source)
    manifest: Manifest = store.ingest(source)
    chunks = [store.read(manifest.id, index) for index in range(manifest.chunk_count)]
    if is_reopened:
        store.close()
        store = DiskStore(tmp_path / "data")
    CHANGES[change](victim)
    left = sources.state_of(source)

    with pytest.raises(InputChangedError, match=victim.name):
        store.begin(manifest, source)
    with pytest.raises(UsageError, match="takes no chunks"):
        store.put(manifest.id, 0, chunks[0])
    for index in store.begin(manifest, None).missing():
        store.put(manifest.id, index, chunks[index])
    assert contents(store.finish(manifest.id)) == before
    store.uninstall(manifest.id)
    store.close()
    assert sources.state_of(source) == left


def test_a_source_that_cannot_be_read_is_not_said_to_have_changed(tmp_path, monkeypatch):
    (tmp_path / "file").write_text("text")
    store = DiskStore(tmp_path / "data")
    manifest = store.ingest(tmp_path / "file")

    def fail(*arguments):
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "preadv", fail)
    assert store.verify(manifest.id) == [0]
    with pytest.raises(DiskError, match="file': Input/output error"):
        store.require_source(manifest.id)
    store.close()


def test_the_types_of_a_source_have_no_means_to_write():
    for name in ("write", "put", "put_verified", "open_writer", "advance", "copy_shared", "moving"):
        assert not hasattr(ReadableCopy, name) and not hasattr(Files, name)


@pytest.mark.slow
@pytest.mark.guard("invariant 14")
def test_the_home_folder_can_be_copied_twice_without_the_folders_of_strew(hosts):
    home = hosts.folder / "home"
    (home / "large").write_bytes(random.Random(0).randbytes(5 << 20))
    (home / "tmp").mkdir()
    DiskStore(home / "node").close()
    env = hosts.env | {"TMPDIR": str(home / "tmp")}
    for _ in range(2):
        done = call("cp", "home", "a:x", *hosts.flags, env=env, cwd=hosts.folder)
        assert done.code == 0, done.err
        assert list(contents(hosts.folder / "hosts/a/x/home")) == ["large"]
    assert list(home.glob(".local/share/strew/client/scanned/*"))
    for own in ("node", ".local/share/strew"):
        assert f"{str(home / own)!r} is left out" in done.err
    assert "strew-push" not in done.err
    own = (f"{home}/.local", f"{home}/tmp/strew-push-")
    sources.harmed[:] = (path for path in sources.harmed if not path.startswith(own))


@pytest.mark.slow
def test_a_second_copy_does_not_read_the_unchanged_source(hosts, monkeypatch):
    (hosts.folder / "m/w.bin").write_bytes(random.Random(0).randbytes(8 << 20))
    words = "cp", "m", "a:x", "--pack", "never", *hosts.flags
    assert call(*words, env=hosts.env, cwd=hosts.folder).code == 0
    read, preadv = [], os.preadv
    monkeypatch.setattr(os, "preadv", lambda *given: read.append(preadv(*given)) or read[-1])
    assert call(*words, env=hosts.env, cwd=hosts.folder).code == 0
    assert sum(read) < 1 << 20


def test_the_fixture_sees_a_write_by_strew_but_not_one_by_the_test(tmp_path):
    kept, edited, *_ = fill(tmp_path / "m", random.Random(0))
    watch = sources.Watch.of_command(["push", "--at", ".", "m", "app"], tmp_path)
    edited.write_text("by the test")
    DiskStore(tmp_path / "data").take(kept)
    watch.end()
    assert sources.harmed == [str(kept)]
    sources.harmed.clear()
