"""What users of cp, rsync and scp expect of `strew cp`. Those programs are the judges."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.client.copy.local_hosts import WEIGHTS, Hosts, portrait
from tests.client.copy.local_hosts import hosts as hosts
from tests.support.processes import call
from tests.support.programs import program
from tests.support.users import OTHER, OWNER, ROOT_ONLY


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("-n m a:x", "unknown flag '-n' (use --dry-run)"),
        ("-an m a:x", "(use --dry-run)"),
        ("m a:x -e ssh", "unknown flag '-e' (use --rsh"),
        ("m --progress a:x", "unknown flag '--progress' (leave it out"),
        ("m a:x --exclude-from=list", "'--exclude-from' (give each pattern with --exclude"),
        ("m a:x --dryrun", "(did you mean --dry-run?)"),
        ("m a:x --zzz", "('strew cp --help' lists all)"),
        ("-notes a:x", "(use ./-NAME"),
        ("a:x .", "copies only to hosts, not from them (fetch files from a host with scp"),
        ("m/w.bin a:new.bin", "(give -T if it is the name of the copy"),
        ("-T m a:", "-T needs a path after the colon"),
        ("-T m/w.bin a:x/", "names a folder, and the source is a file"),
        ("m a:x --group web", "--group needs an inventory"),
        ("https://127.0.0.1:1/w a:x --keep-owners", "--keep-owners is for paths"),
    ],
)
def test_habits_get_their_hint_before_any_login(hosts: Hosts, words: str, said: str) -> None:
    (hosts.folder / "-notes").touch()
    done = call("cp", *shlex.split(words), *hosts.flags, env=hosts.env, cwd=hosts.folder)
    assert done.code == 2 and said in done.err
    assert not (hosts.folder / "commands").exists()


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        ("m/ dead:www/m/", "the copy becomes 'www/m/m' (with -T, it becomes 'www/m/')"),
        ("m dead:www/m", "the copy becomes 'www/m/m' (with -T"),
        ("m/. dead:html", "the copy becomes 'html/m' (with -T"),
        ("m dead:x --at 127.0.0.1:1 --rate-down 1M", "this kind of source: --at, --rate-down"),
        ("m dead:www/m/", ""),
        ("-T m/ dead:www/m/", ""),
    ],
)
def test_warnings_come_before_the_copy(hosts: Hosts, words: str, warning: str) -> None:
    done = call("cp", *words.split(), *hosts.flags, "--json", env=hosts.env, cwd=hosts.folder)
    first = done.events[0]
    assert (first["type"] == "warning") == bool(warning) and warning in first.get("message", "")


def test_the_help_has_no_flag_of_fleets(hosts: Hosts) -> None:
    shown = call("cp", "--help", env=hosts.env, cwd=hosts.folder).out
    assert "--keep-owners" in shown
    for word in ("--fleet-key", "--trust", "--profile", "--tls-", "ublish", "origin", "node"):
        assert word not in shown


def tree(top: Path) -> dict[str, bytes | None]:
    paths = (path for path in top.rglob("*") if ".before-strew" not in path.parts)
    return {
        str(path.relative_to(top)): None if path.is_dir() else path.read_bytes() for path in paths
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "path"), [("m/", "www/html/"), ("m", "."), ("m/w.bin", "www/other"), ("m", "-")]
)
def test_the_path_is_the_copy_itself_as_with_cp(hosts: Hosts, source: str, path: str) -> None:
    for top in (hosts.folder / "hosts", hosts.folder / "by-cp"):
        (top / "new/www").mkdir(parents=True)
        (top / "used/www/html").mkdir(parents=True)
        (top / "used/www/html/mine").write_text("mine")
    done = hosts.cp("-T", source, f"new,used:{path}")
    assert done.code == 0, done.err
    for host in ("new", "used"):
        theirs = hosts.folder / "by-cp" / host
        subprocess.run(["cp", "-aT", hosts.folder / source, theirs / path], check=True)
        assert tree(hosts.folder / "hosts" / host) == tree(theirs)
        assert f"{host}: {hosts.folder / 'hosts' / host / path}\n" in done.out


@pytest.mark.guard("invariant 14")
@pytest.mark.slow
def test_an_exact_path_never_leads_to_a_change_of_the_source(hosts: Hosts) -> None:
    links = {"same": "m", "inside": "m/sub", "above": ".", "other": "home"}
    for host, target in links.items():
        (hosts.folder / "hosts" / host).mkdir()
        (hosts.folder / "hosts" / host / "to").symlink_to(hosts.folder / target)
    before = portrait(hosts.folder / "m")
    done = hosts.cp("-T", "m", "same,inside,above:to", "--delete", "--json")
    assert [host["host"] for host in done.final["copied"]] == ["same"]
    inside, above = (host["message"] for host in done.final["failed"])
    assert "is inside the source" in inside and "contains the source" in above
    done = hosts.cp("-T", "m/w.bin", "other:to", "--replace")
    assert done.code == 8 and "is a folder, and the source is a file" in done.err
    assert portrait(hosts.folder / "m") == before


def rights(top: Path) -> dict[str, object]:
    def of(path: Path) -> object:
        status, names = path.lstat(), os.listxattr(path, follow_symlinks=False)
        attributes = {name: os.getxattr(path, name) for name in names if name != "user.strew"}
        return status.st_uid, status.st_gid, status.st_mode, attributes

    return {str(path.relative_to(top)): of(path) for path in (top, *top.rglob("*"))}


@pytest.mark.system
@ROOT_ONLY
@pytest.mark.slow
def test_owners_are_kept_as_rsync_keeps_them(hosts: Hosts) -> None:
    source, copy = hosts.folder / "m", hosts.folder / "hosts/a/m"

    def give(name: str, user: int, group: int, mode: int) -> None:
        os.chown(source / name, user, group)
        os.chmod(source / name, mode)

    def compare() -> None:
        done = hosts.cp("m", "a:", "--keep-owners")
        assert done.code == 0 and "warning" not in done.err, done.err
        subprocess.run([program("rsync"), "-aHX", source, hosts.folder / "by-rsync"], check=True)
        assert rights(copy) == rights(hosts.folder / "by-rsync/m")

    (source / "link").symlink_to("w.bin")
    (source / "sub/twin").hardlink_to(source / "w.bin")
    os.lchown(source / "link", OTHER, OTHER)
    os.setxattr(source / "sub/notes", "user.colour", b"red")
    give(".", OWNER, OTHER, 0o750)
    give("sub", OWNER, OTHER, 0o3770)
    give("w.bin", OWNER, OWNER, 0o4755)
    compare()

    give("w.bin", OWNER, OWNER, 0o755)
    give("sub/notes", OTHER, 0, 0o644)
    before = rights(copy)
    done = hosts.cp("m", "a:", "--keep-owners", "--dry-run")
    assert "would replace 2 files, adjust 1 file" in done.out
    assert rights(copy) == before
    compare()

    (source / "sub/notes").write_text("changed")
    (source / "sub/new").write_text("new")
    give("sub/new", OWNER, OWNER, 0o2711)
    compare()

    (hosts.folder / "hosts/a/etc/mine").mkdir(parents=True)
    assert hosts.cp("-T", "m", "a:etc", "--keep-owners").code == 0
    assert [(copy.parent / name).stat().st_uid for name in ("etc", "etc/sub")] == [0, OWNER]


@pytest.mark.system
@ROOT_ONLY
@pytest.mark.slow
def test_a_host_that_may_not_set_owners_fails(hosts: Hosts) -> None:
    """So it is on NFS with root_squash. The file must not become a set-uid program of root."""
    os.chown(hosts.folder / "m/w.bin", OWNER, OWNER)
    os.chmod(hosts.folder / "m/w.bin", 0o4755)
    hosts.without_forks()
    weak = f"{program('setpriv')} --bounding-set -chown strew"
    done = hosts.cp("m", "a:", "--keep-owners", "--remote-strew", weak)
    assert done.code == 8 and "cannot set the owners of" in done.err
    assert (hosts.folder / "hosts/a/m/w.bin").stat().st_mode & 0o7777 == 0o755


@pytest.mark.slow
def test_a_wrong_clock_does_not_stop_a_copy(hosts: Hosts) -> None:
    shifts = (
        'case $PWD in */behind) by=-45d;; */ahead) by=+2y;; *) by="@1970-01-02 00:00:00";; esac'
    )
    variables = "NO_FAKE_STAT=1 FAKETIME_FORCE_MONOTONIC_FIX=0"
    late = f'{variables} exec {program("faketime")} --exclude-monotonic -m -f "$by"'
    hosts.program("strew", f'#!/bin/sh\n{shifts}\n{late} {sys.executable} -m strew "$@"\n')
    done = hosts.cp("m", "behind,ahead,unset:", "--json")
    assert done.code == 0 and "brought" not in done.out, done.out
    assert [path.read_bytes() for path in hosts.folder.glob("hosts/*/m/w.bin")] == 3 * [WEIGHTS]


@pytest.mark.slow
def test_a_host_is_not_silent_while_the_sender_is_suspended(hosts: Hosts) -> None:
    """The clock of the sender is put forward, as it finds it after `fg`."""
    jump = (
        "import os, sys; from strew import clocks; from strew.cli.main import main\n"
        "real = clocks.monotonic_s\n"
        "clocks.monotonic_s = lambda: real() + 80 * os.path.exists('woken')\n"
        "sys.exit(main(sys.argv[sys.argv.index('cp') :]))"
    )
    hosts.program("strew", f'#!/bin/sh\ntouch ../../woken\nexec {sys.executable} -m strew "$@"\n')
    done = hosts.cp(
        "m", "a:", "--remote-strew", "sleep 2; strew", wrapped=[sys.executable, "-c", jump]
    )
    assert done.code == 0, done.err
