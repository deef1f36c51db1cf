"""Copies that need no node, with a script as the remote shell."""

import os
import shutil
import subprocess
import sys

import pytest

from strew.client.copy import shells
from strew.client.copy.login.answers import Answers
from strew.store.ingest import snapshots
from tests.client.copy.local_hosts import WEIGHTS, portrait
from tests.client.copy.local_hosts import hosts as hosts
from tests.packing.contents import program, rebuilt
from tests.store.merges import picture, texts, write
from tests.support.processes import call
from tests.support.pythons import interpreter

pytestmark = pytest.mark.slow

HEAVY = {
    *("aiohttp", "cryptography", "cyclopts", "sqlite3", "strew.api.client", "strew.discovery"),
    *("strew.node", "strew.telemetry", "strew.store.disk"),
}

LISTING = """import os, sys; from strew.cli.main import main
def end(code, end=os._exit): print(*sys.modules, file=open("modules", "w"), flush=True); end(code)
os._exit = end; end(main())"""


def in_process(hosts, *words):
    return call("cp", *words, "--json", *hosts.flags, env=hosts.env, cwd=hosts.folder)


def test_a_small_copy_imports_no_node_at_either_end(hosts):
    hosts.program("strew", f"#!{sys.executable}\n{LISTING}")
    hosts.as_ssh()
    words = ["strew", "cp", "-aT", "m", "a:m", "--exclude", "notes", "--delete", *hosts.flags]
    variables = hosts.env | {"STREW_TRUST": f"ed25519:{'A' * 43}=app:*"}
    subprocess.run(words, env=variables, cwd=hosts.folder, check=True)
    here, there = ((hosts.folder / end / "modules").read_text().split() for end in ("", "hosts/a"))
    assert not HEAVY.intersection(here)
    assert not {*HEAVY, "asyncio", "msgspec", "blake3", "ssl"}.intersection(there)


@pytest.mark.parametrize(
    "python",
    [
        pytest.param(
            "own", marks=pytest.mark.guard("`strew cp` runs only the code that it has sent")
        ),
        "oldest host",
        "free-threaded",
    ],
)
def test_a_host_without_strew_needs_only_its_python(hosts, monkeypatch, python):
    (hosts.folder / "bin/python3").symlink_to(
        sys.executable if python == "own" else interpreter(python)
    )
    monkeypatch.setattr(shells.Shell, "script", lambda self: shells.SAY_BARE)
    source, target = hosts.folder / "m", hosts.folder / "hosts/a/m"
    os.link(source / "w.bin", source / "twin")
    for number, flags in enumerate([["--dry-run"], [], ["--delete", "--exclude", "[!a]*x*y"]]):
        write(source, {"sub/notes": str(number), "é": "text"})
        write(target, {"sub/notes": "mine", "other": "mine"})
        done = in_process(hosts, "-a", "m", "a:", *flags)
        assert done.code == 0 and "brought" not in [event["type"] for event in done.events]
    assert picture(target, times=True) == picture(source, times=True) and not hosts.leftovers()


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("flags", [[], ["-a"]])
def test_a_copy_without_changes_touches_nothing(hosts, flags):
    assert hosts.cp("m", "a:", *flags).code == 0
    before = portrait(hosts.folder / "hosts")
    assert hosts.cp("m", "a:", "--json", *flags).final["sent_bytes"] == 0
    assert portrait(hosts.folder / "hosts") == before


def test_hosts_with_different_earlier_versions_get_what_each_lacks(hosts):
    source = hosts.folder / "m"
    for number, host in enumerate("abc"):
        write(source, {"sub/notes": f"v{number}", host: host})
        assert hosts.cp("m", f"{host}:").code == 0
    copied = hosts.cp("m", "a,b,c:", "--json").final["copied"]
    assert [host["fetched_bytes"] for host in copied] == [4, 3, 0]
    assert all(picture(hosts.folder / "hosts" / host / "m") == picture(source) for host in "abc")


@pytest.mark.guard("false success")
def test_an_earlier_version_of_a_file_that_comes_back_is_not_taken_for_the_new_one(hosts):
    notes, saved = hosts.folder / "hosts/a/m/sub/notes", hosts.folder / "saved"
    assert hosts.cp("m", "a:").code == 0
    notes.rename(saved)
    write(hosts.folder / "m", {"sub/notes": "TEXT"})
    assert hosts.cp("m", "a:").code == 0
    saved.rename(notes)
    assert hosts.cp("m", "a:").code == 0 and notes.read_text() == "TEXT"


def test_hosts_that_share_a_disk_take_turns(hosts):
    target = hosts.folder / "shared"
    for text in ("first", "second"):
        write(hosts.folder / "m", {"sub/notes": text})
        done = hosts.cp("m", f"n[1-4]:{target}", "--json")
        assert (
            done.code == 0 and sum(host["fetched_bytes"] > 0 for host in done.final["copied"]) == 1
        )
        assert picture(target / "m") == picture(hosts.folder / "m") and os.listdir(target) == ["m"]


def test_a_copy_that_finds_the_files_of_a_quicker_one_leaves_their_mark(hosts, monkeypatch):
    entries, quicker = Answers.entries, []

    def after_another_copy(*given, **named):
        if not quicker:
            quicker.append(hosts.cp("m", "a:").code)
        return entries(*given, **named)

    monkeypatch.setattr(Answers, "entries", after_another_copy)
    assert in_process(hosts, "m", "a:").code == 0 and quicker == [0]
    write(hosts.folder / "m", {"sub/notes": "second"})
    assert hosts.cp("m", "a:").code == 0 and os.listdir(hosts.folder / "hosts/a") == ["m"]


def test_the_next_copy_deletes_the_stage_of_a_killed_host(hosts):
    assert hosts.cp("m", "a:").code == 0
    stage = f".strew-m-{os.geteuid():x}"
    write(hosts.folder / "hosts/a", {f"{stage}.part/w.bin": "half", f"{stage}.have": ""})
    assert hosts.cp("m", "a:").code == 0 and os.listdir(hosts.folder / "hosts/a") == ["m"]


@pytest.mark.guard("false success")
def test_bytes_that_the_remote_shell_damages_are_not_installed(hosts, monkeypatch):
    data = Answers._data
    monkeypatch.setattr(Answers, "_data", lambda *given: data(*given)[:-2] + b"??")
    (failed,) = in_process(hosts, "m", "a:").final["failed"]
    assert "has changed the data" in failed["message"] and hosts.files("a") == []


def test_the_space_that_a_host_keeps_free_applies(hosts):
    write(hosts.folder / "hosts/a", {".config/strew/config.toml": 'keep-free = "1000TB"'})
    hosts.env.pop("XDG_CONFIG_HOME", None)
    (failed,) = hosts.cp("m", "a:", "--json").final["failed"]
    assert "for keep-free" in failed["message"]


def test_a_small_change_in_between_does_not_cost_the_next_patch(hosts):
    first = program(1_000_000)
    for content, pack in ((first, "always"), (first + b"!", "auto"), (rebuilt(first), "always")):
        write(hosts.folder / "m", {"w.bin": content})
        final = hosts.cp("m", "a:", "--pack", pack, "--json").final
    assert final["sent_bytes"] - final["saved_bytes"] < len(first) / 100


@pytest.mark.guard("lost data")
def test_with_equal_times_an_edit_is_kept_and_strews_own_copy_is_not(hosts):
    def build(folder, text):
        os.utime(write(folder, {"sub/notes": text}) / "sub/notes", (1000, 1000))

    source, host = hosts.folder / "m", hosts.folder / "hosts/a"
    for text in "12":
        build(source, text)
        assert hosts.cp("-a", "m", "a:").code == 0 and os.listdir(host) == ["m"]
    build(host / "m", "X")
    write(host / "m", {"log": "mine"})
    build(source, "3")
    assert hosts.cp("-a", "m", "a:").code == 0
    assert texts(host / ".before-strew") == {"1/m/sub/notes": "X"}


def test_a_chmod_stays_and_is_no_edit(hosts):
    notes = hosts.folder / "hosts/a/m/sub/notes"
    assert hosts.cp("m", "a:").code == 0
    notes.chmod(0o600)
    write(hosts.folder / "m", {"sub/notes": "longer"})
    assert hosts.cp("m", "a:").code == 0 and os.listdir(hosts.folder / "hosts/a") == ["m"]
    assert (notes.read_text(), notes.stat().st_mode & 0o777) == ("longer", 0o600)


def test_an_archive_takes_over_the_folder_of_another_program(hosts):
    shutil.copytree(hosts.folder / "m", hosts.folder / "hosts/a/m")
    assert hosts.cp("-a", "m", "a:", "--json").final["sent_bytes"] == 0
    write(hosts.folder / "m", {"sub/notes": "new"})
    assert hosts.cp("-a", "m", "a:").code == 0 and os.listdir(hosts.folder / "hosts/a") == ["m"]


def test_a_dry_run_names_the_folders_that_would_change(hosts):
    assert hosts.cp("-a", "m", "a:").code == 0
    (hosts.folder / "m/new").mkdir()
    (hosts.folder / "m/sub").chmod(0o710)
    (hosts.folder / "hosts/a/m/gone").mkdir()
    assert "'gone', 'new', 'sub'" in hosts.cp("-a", "m", "a:", "--delete", "--dry-run").err


@pytest.mark.guard("false success")
def test_a_stage_that_was_exchanged_is_not_installed(hosts, monkeypatch):
    frames_for = Answers._frames_for

    def exchanging(*given):
        (stage,) = hosts.folder.glob("hosts/a/.*.part")
        stage.rename(hosts.folder / "moved")
        write(stage, {"w.bin": "other", "sub/notes": "other"})
        return frames_for(*given)

    monkeypatch.setattr(Answers, "_frames_for", exchanging)
    assert in_process(hosts, "-a", "m", "a:").code == 8 and hosts.files("a") == []


def dropped(hosts, *words):
    """Copy over a connection that ends after 800 kB."""
    hosts.program("drop", '#!/bin/bash\nexec rsh "$@" < <(exec stdbuf -o0 head -c 800000)\n')
    flags = "--rsh", str(hosts.folder / "bin/drop"), "--listen", "127.0.0.1"
    return call("cp", *words, *flags, env=hosts.env, cwd=hosts.folder)


@pytest.mark.parametrize(
    ("source", "is_update", "pack"),
    [("m", False, "auto"), ("m", True, "auto"), ("m/w.bin", False, "auto"), ("m", False, "always")],
)
def test_a_dropped_connection_loses_no_progress(hosts, source, is_update, pack):
    host = hosts.folder / "hosts/a"
    if is_update:
        write(host / "m", {"w.bin": WEIGHTS[::-1]})
    for _ in range(2):
        assert dropped(hosts, "-a", source, "a:").code == 8
    done = in_process(hosts, "-a", source, "a:", "--pack", pack)
    assert done.code == 0 and done.final["sent_bytes"] < len(WEIGHTS) - 900_000
    assert (host / ("m/w.bin" if source == "m" else "w.bin")).read_bytes() == WEIGHTS
    assert not list(host.glob(".strew-*"))


def test_a_file_that_changes_does_not_have_the_others_sent_again(hosts, monkeypatch):
    last, data = write(hosts.folder / "m", {"z": WEIGHTS[::-1]}) / "z", Answers._data

    def cutting(answers, pieces, packs):
        if pieces[0][0] > len(WEIGHTS):
            os.truncate(last, 1)
        return data(answers, pieces, packs)

    monkeypatch.setattr(snapshots, "FILE_BYTES_MAX", 0)
    monkeypatch.setattr(Answers, "_data", cutting)
    done = in_process(hosts, "-a", "m", "a:")
    assert done.code == 1 and done.final["copied"][0]["fetched_bytes"] < len(WEIGHTS) / 2
    assert hosts.files("a") == ["m", "m/sub", "m/sub/notes", "m/w.bin"]


@pytest.mark.guard("false success")
def test_nothing_wrong_in_the_stage_of_an_earlier_copy_arrives(hosts):
    names = "longer", "empty", "link", "twin", "was-folder", "was-file/f", "sparse"
    source = write(hosts.folder / "m", dict.fromkeys(names, "new") | {"empty": ""})
    os.truncate(source / "sparse", 4 << 20)
    outside = write(hosts.folder / "outside", {"link": "mine", "twin": "mine"})
    stale = dict.fromkeys(("longer", "empty", "was-folder/f", "was-file", "sub/gone"), "newer")
    stale |= {"w.bin": b"??" + WEIGHTS[2:], "sparse": WEIGHTS}
    stage = write(hosts.folder / f"hosts/a/.strew-m-{os.geteuid():x}.part", stale)
    (stage / "link").symlink_to(outside / "link")
    os.link(outside / "twin", stage / "twin")
    assert hosts.cp("-a", "m", "a:", "--json").final["sent_bytes"] < 200_000
    assert picture(hosts.folder / "hosts/a/m", times=True) == picture(source, times=True)
    assert set(texts(outside).values()) == {"mine"}


def test_a_folder_that_is_removed_on_the_host_meanwhile_is_named(hosts, monkeypatch):
    sub, frames_for = write(hosts.folder / "hosts/a/m/sub", {}), Answers._frames_for
    monkeypatch.setattr(Answers, "_frames_for", lambda *given: sub.rmdir() or frames_for(*given))
    (failed,) = in_process(hosts, "-a", "m", "a:").final["failed"]
    assert repr(str(sub)) in failed["message"] and "changed meanwhile" in failed["hint"]
    assert hosts.cp("-a", "m", "a:", "--json").final["sent_bytes"] == 0
    assert picture(sub.parent) == picture(hosts.folder / "m")
