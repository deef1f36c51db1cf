"""`strew cp`, with a script as the remote shell. tests/experiments/lab has it with a real sshd."""

import os
import random
import shlex
import signal
import subprocess
import sys

import pytest

from strew.errors import IntegrityError
from strew.protocol_number import OWN
from strew.store.chunks.claims import ClaimList
from tests.client.copy.local_hosts import WEIGHTS, Hosts, portrait
from tests.client.copy.local_hosts import hosts as hosts
from tests.mirrors.web_server import Source
from tests.packing.contents import program, rebuilt
from tests.support.machines import Fleet
from tests.support.processes import Running, call, environment, run, until
from tests.support.rot import hide_write


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_hosts_that_fail_are_named_and_the_others_finish(hosts: Hosts) -> None:
    hosts.without_forks()
    (hosts.folder / "list").write_bytes(b"busy\r\nold\r\n")
    done = hosts.cp("m", "a,dead,locked,odd:~/in here", "--hosts", "list", "--json")
    assert done.code == 8
    assert [host["host"] for host in done.final["copied"]] == ["a", "busy"]
    for host in ("a", "busy"):
        assert hosts.files(host) == [
            f"in here{path}" for path in ("", "/m", "/m/sub", "/m/sub/notes", "/m/w.bin")
        ]
        assert (hosts.folder / "hosts" / host / "in here/m/w.bin").read_bytes() == WEIGHTS
    failed = {host["host"]: f"{host['message']}; {host['hint']}" for host in done.final["failed"]}
    assert "No route to host; check that the host is up" in failed["dead"]
    assert "(publickey).; ssh must log in without a prompt" in failed["locked"]
    assert "exited with code 3; check that this works: " in failed["odd"]
    assert "do not work together; upgrade the older one to" in failed["old"]
    assert {line.split(" ", 1)[1] for line in (hosts.folder / "commands").open()} == {"sh\n"}
    assert hosts.leftovers() == []


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("m", 2, "HOSTS:FOLDER is missing"),
        ("-r m a:/x", 2, "unknown flag '-r'"),
        ("-z m a:/x", 2, "unknown flag '-z'"),
        ("m/w.bin m/sub a:/x", 2, "2 sources, but strew cp copies one"),
        ("m a:/x b:/x", 2, "there is only one"),
        ("m/w.bin a:x/w.bin", 2, "would become 'x/w.bin/w.bin'"),
        ("m/w.bin a:new.bin", 2, "would become 'new.bin/w.bin'"),
        ("m :/x", 2, "this is not a Slurm job"),
        ("- a:/x", 2, "standard input needs a name"),
        ("oci://alpine a:/x", 2, "a container image is not a file"),
        ("m a:/x --delete --no-delete", 2, "--delete does not go with --no-delete"),
        ("m a:/x --rsh nowhere", 9, "cannot find the program 'nowhere'"),
        ("m a:/x --rsh ''", 2, "--rsh is not a command"),
        ("missing mute:/x --rsh rsh --listen 127.0.0.1", 3, "missing"),
    ],
)
def test_mistakes(hosts: Hosts, words: str, code: int, message: str) -> None:
    done = call("cp", *shlex.split(words), "--json", env=hosts.env, cwd=hosts.folder)
    assert done.code == code and message in done.final["message"]
    assert not hosts.processes()


def test_the_source_is_not_read_to_its_end_if_no_host_is_left(hosts: Hosts) -> None:
    with Source({"/w": WEIGHTS}, rate=1000) as source:
        done = hosts.cp(source.url("/w"), "dead[1-2]:", "--json")
    assert (done.code, done.final["artifact"], len(done.final["failed"])) == (8, None, 2)
    assert hosts.leftovers() == []


@pytest.mark.guard("invariant 14")
@pytest.mark.slow
def test_a_host_may_be_the_machine_with_the_source(hosts: Hosts) -> None:
    """So it is in most Slurm jobs. The other host is still served afterwards."""
    source = hosts.folder / "hosts/own/m"
    source.parent.mkdir()
    (hosts.folder / "m").rename(source)
    (source / "w.bin").write_bytes(WEIGHTS[:500_000])
    assert hosts.cp(str(source), "own,slow:", "--exclude", "notes").code == 0
    assert hosts.cp(str(source / "w.bin"), "own,slow2:m").code == 0
    assert hosts.files("own") == ["m", "m/sub", "m/sub/notes", "m/w.bin"]
    for host in ("own", "slow", "slow2"):
        assert (hosts.folder / "hosts" / host / "m/w.bin").read_bytes() == WEIGHTS[:500_000]


@pytest.mark.slow
def test_the_nodes_of_hosts_also_work_without_tls(hosts: Hosts) -> None:
    done = hosts.cp("m", "a[1-2]:", "--no-tls", "--pack", "always")  # so not through the login
    assert done.code == 0, done.err
    for host in ("a1", "a2"):
        assert (hosts.folder / "hosts" / host / "m/w.bin").read_bytes() == WEIGHTS


@pytest.mark.slow
def test_a_second_run_sends_only_what_changed(hosts: Hosts) -> None:
    first = hosts.cp("m", "a[1-2]:")
    assert first.code == 0 and "\nm (2.00 MiB) is on 2 of 2 hosts after " in first.out
    assert hosts.cp("m", "a[1-2]:", "--json").final["sent_bytes"] == 0
    changed = WEIGHTS[:1000] + b"new" + WEIGHTS[1000:]
    (hosts.folder / "m/w.bin").write_bytes(changed)
    (hosts.folder / "m/sub/notes").unlink()
    (hosts.folder / "hosts/a1/m/mine").touch()
    done = hosts.cp("m", "a[1-2]:", "--json", "--no-tls")
    assert all(0 < host["fetched_bytes"] < len(WEIGHTS) / 4 for host in done.final["copied"])
    assert hosts.files("a1/m") == ["mine", "sub", "w.bin"]
    assert (hosts.folder / "hosts/a2/m/w.bin").read_bytes() == changed
    assert hosts.leftovers() == []


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_a_failed_pipe_is_not_copied(hosts: Hosts) -> None:
    failed, words = ["sh", "-c", 'false | "$@"', "sh"], ("-", "a:", "--file-name", "piped")
    done = hosts.cp(*words, wrapped=failed)
    assert done.code == 4 and "standard input is empty" in done.out + done.err
    assert hosts.cp(*words, "--size", "0", wrapped=failed).code == 0


@pytest.mark.slow
def test_all_kinds_of_sources(hosts: Hosts, tmp_path_factory: pytest.TempPathFactory) -> None:
    assert hosts.cp("m", "a:some", "--include", "sub/").code == 0
    piped = ["sh", "-c", 'cat m/w.bin | "$@"', "sh"]
    assert hosts.cp("-", "a:", "--file-name", "piped", wrapped=piped).code == 0
    with Source({"/read": WEIGHTS}) as source:
        assert hosts.cp(source.url("/read"), "a:").code == 0
    with Fleet(tmp_path_factory.mktemp("fleet"), with_key=True) as fleet:
        at = ("--at", fleet.at, "--fleet-key", fleet.key.text)
        pushed = run("push", "m/w.bin", "--json", *at, env=hosts.env, cwd=hosts.folder)
        assert hosts.cp(pushed.final["artifact"], "a:", *at).code == 0
    for name in ("piped", "read", "w.bin"):
        assert (hosts.folder / "hosts/a" / name).read_bytes() == WEIGHTS
    assert hosts.files("a/some") == ["m", "m/sub", "m/sub/notes"]


def claimed(hosts: Hosts) -> list[int]:
    """The number of chunks that each unfinished download has."""
    return [ClaimList.count(str(path)) for path in hosts.folder.glob("hosts/*/new/folder/.*.have")]


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGKILL])
def test_only_the_parts_remain_after_a_signal(hosts: Hosts, number: int) -> None:
    hosts.without_forks()
    named = "slow[1-2]" if number == signal.SIGKILL else "slow[1-2],mute"
    words = ("cp", "m", f"{named}:new/folder", *hosts.flags)
    unignored = ("env", "--default-signal=HUP")  # the tests may run under nohup
    running = Running(*words, env=hosts.env, cwd=hosts.folder, wrapped=unignored)
    try:
        until(lambda: len(claimed(hosts)) == 2 and all(claimed(hosts)), "downloads")
        assert not [line for line in hosts.processes() if "ticket" in line]
    finally:
        code = running.stop(number)
    if number == signal.SIGKILL:  # the next command deletes the sharer's folder
        until(lambda: not hosts.processes(), "the end of the hosts")
        assert len(os.listdir(hosts.folder / "tmp")) == 1
    else:
        assert code == 130 and hosts.leftovers() == []
    parts = [*hosts.folder.glob("hosts/*/new/folder/*")]
    assert len(parts) == 4 and all(part.name.startswith(".strew-m-") for part in parts)
    if number == signal.SIGINT:
        (hosts.folder / "hosts/slow1").rename(hosts.folder / "hosts/a")
        assert hosts.cp("m", "a:new/folder", "--json").final["sent_bytes"] < len(WEIGHTS)
        assert os.listdir(hosts.folder / "hosts/a/new/folder") == ["m"]
        there = environment(hosts.folder / "hosts/slow2", TMPDIR=str(hosts.folder / "tmp"))
        assert "part of an interrupted download" in run("gc", env=there, cwd=hosts.folder).out
        assert os.listdir(hosts.folder / "hosts/slow2/new/folder") == []


@pytest.mark.slow
def test_gc_deletes_the_parts_of_a_killed_host(hosts: Hosts) -> None:
    hosts.program("strew", f'#!/bin/sh\necho $$ > pid\nexec {sys.executable} -m strew "$@"\n')
    home = hosts.folder / "hosts/slow"
    running = Running("cp", "m", "slow:new/folder", *hosts.flags, env=hosts.env, cwd=hosts.folder)
    try:
        until(lambda: any(claimed(hosts)), "the download")
        os.kill(int((home / "pid").read_text()), signal.SIGKILL)
    finally:
        running.stop()
    there = environment(home, TMPDIR=str(hosts.folder / "tmp"))
    assert "part of an interrupted download" in run("gc", env=there, cwd=hosts.folder).out
    assert os.listdir(home / "new/folder") == []


@pytest.mark.slow
def test_a_copy_may_bring_the_folders_above_the_data_folder(hosts: Hosts) -> None:
    (hosts.folder / "m/.local/share").mkdir(parents=True)
    assert hosts.cp("m/.local", "a:").code == 0
    assert hosts.files("a") == [".local", ".local/share"]


@pytest.mark.guard("false success")
@pytest.mark.slow
def test_the_deadline_names_the_hosts_that_lack_it(hosts: Hosts) -> None:
    done = hosts.cp("m", "mute:", "--deadline", "3s", "--json")
    assert done.code == 10 and "it is missing on mute" in done.final["hint"]
    assert hosts.leftovers() == []


@pytest.mark.slow
def test_a_host_without_strew(hosts: Hosts) -> None:
    done = hosts.cp("m", "a:", "--remote-strew", "/nowhere/strew")
    assert done.code == 8
    assert "a: cannot find '/nowhere/strew' there: " in done.err
    assert "/nowhere/strew: not found (check --remote-strew)" in done.err


@pytest.mark.slow
def test_hosts_with_an_odd_umask_a_terminal_or_a_wrong_setting(hosts: Hosts) -> None:
    hosts.without_forks()
    done = hosts.cp("m", "masked,terminal,wrong:", "--json")
    assert [host["host"] for host in done.final["copied"]] == ["masked", "terminal"]
    assert done.final["failed"][0]["message"].startswith("STREW_RATE")
    assert "brought" not in [event["type"] for event in done.events]


CROWD = """#!/bin/sh
touch logins/$1; ls logins | wc -l >> counts; rm logins/$1
read script; echo '{"type":"shell"}'; echo '{"type":"ready","protocol":"%s"}'; read order
echo '{"type":"fetched","artifact":"","path":"","size_bytes":1,"fetched_bytes":1,'\\
'"reused_bytes":0,"seconds":1,"from_origin_ratio":1}'
read end
""".replace("%s", OWN.text)
"""A host that has the files at once, as no machine can run a thousand nodes."""


@pytest.mark.slow
def test_a_thousand_hosts_with_few_descriptors(hosts: Hosts) -> None:
    hosts.program("rsh", CROWD)
    hosts.as_ssh()
    (hosts.folder / "logins").mkdir()
    done = hosts.cp("m", "n[1-1000]:", "--json", wrapped=["prlimit", "--nofile=256"])
    assert done.code == 0 and len(done.final["copied"]) == 1000
    assert max(map(int, (hosts.folder / "counts").read_text().split())) < 10
    assert hosts.leftovers() == []


@pytest.mark.slow
def test_hosts_that_take_turns_all_get_the_files(hosts: Hosts) -> None:
    hosts.without_forks()
    assert hosts.cp("m", "n[1-5]:", wrapped=["prlimit", "--nofile=138"]).code == 0
    assert [path.read_bytes() for path in hosts.folder.glob("hosts/*/m/w.bin")] == 5 * [WEIGHTS]


@pytest.mark.slow
def test_a_second_copy_over_a_slow_link_is_a_patch(hosts: Hosts) -> None:
    first, shares = program(1_000_000), []
    for content in (first, rebuilt(first)):
        (hosts.folder / "app").write_bytes(content)
        final = hosts.cp("app", "a:", "--rate", "1Mbit", "--json").final
        assert (hosts.folder / "hosts/a/app").read_bytes() == content
        shares.append((final["sent_bytes"] - final["saved_bytes"]) / len(content))
    assert 0.2 < shares[0] < 0.45 and shares[1] < 0.01
    assert len(list(hosts.folder.glob("home/**/pushed/*"))) == 1


@pytest.mark.guard("invariant 14")
@pytest.mark.slow
def test_a_source_that_strew_installed_is_never_changed(hosts: Hosts) -> None:
    assert hosts.cp("m", "own:").code == 0
    source = hosts.folder / "hosts/own/m"
    (hosts.folder / "hosts/inside").symlink_to(source / "sub")
    before = portrait(source)
    done = hosts.cp(str(source), "own,inside,other:", "--exclude", "*.bin", "--replace", "--json")
    assert [host["host"] for host in done.final["copied"]] == ["own", "other"]
    assert "is inside the source" in done.final["failed"][0]["message"]
    assert portrait(source) == before
    assert hosts.files("other") == ["m", "m/sub", "m/sub/notes"]


@pytest.mark.slow
def test_an_installed_folder_is_updated_whatever_is_in_it(hosts: Hosts) -> None:
    assert hosts.cp("m", "a:").code == 0
    names = [f"log{number}" for number in range(5)]
    for name in names:
        (hosts.folder / "hosts/a/m" / name).touch()
    (hosts.folder / "m/sub").rename(hosts.folder / "m/new")
    assert hosts.cp("m", "a:", "--exclude", "*.bin").code == 0
    assert hosts.files("a/m") == [*names, "new", "new/notes", "sub", "w.bin"]
    (hosts.folder / "m/w.bin").unlink()
    assert hosts.cp("m", "a:").code == 0
    assert hosts.files("a/m") == [*names, "new", "new/notes"]
    assert (hosts.folder / "hosts/a/.before-strew/2/m/w.bin").read_bytes() == WEIGHTS


@pytest.mark.guard("invariant 3")
@pytest.mark.slow
def test_folders_that_strew_did_not_install(hosts: Hosts) -> None:
    for path in ("similar/m/w.bin", "similar/m/log", "other/m/letter"):
        (hosts.folder / "hosts" / path).parent.mkdir(parents=True, exist_ok=True)
        (hosts.folder / "hosts" / path).write_text("mine")
    done = hosts.cp("m", "similar,other:")
    assert "similar: kept 1 file ('w.bin') that was replaced in" in done.err
    assert (hosts.folder / "hosts/similar/.before-strew/1/m/w.bin").read_text() == "mine"
    assert "m/log" in hosts.files("similar")
    assert hosts.files("other") == ["m", "m/letter", "m/sub", "m/sub/notes", "m/w.bin"]
    done = hosts.cp("m", "similar,other:", "--delete")
    assert "similar, other: deleted 1 file that is not in the source" in done.out
    assert hosts.files("other") == ["m", "m/sub", "m/sub/notes", "m/w.bin"]


@pytest.mark.guard("lost data")
@pytest.mark.slow
def test_a_job_in_the_folder_stays_in_it(hosts: Hosts) -> None:
    hosts.without_forks()
    assert hosts.cp("m", "busier,idle:").code == 0
    folder, job = hosts.folder / "hosts/busier/m", ["sh", "-c", "read x; cp sub/notes result"]
    with subprocess.Popen(job, cwd=folder, stdin=subprocess.PIPE):
        (hosts.folder / "m/sub/notes").write_text("changed")
        done = hosts.cp("m", "busier,idle:")
    assert done.code == 0
    assert (folder / "result").read_text() == "changed"


@pytest.mark.guard("lost data")
@pytest.mark.slow
def test_another_source_of_the_same_name_deletes_nothing(hosts: Hosts) -> None:
    assert hosts.cp("m", "a:").code == 0
    (hosts.folder / "feb/m").mkdir(parents=True)
    (hosts.folder / "feb/m/w.bin").write_bytes(WEIGHTS)
    done = hosts.cp("feb/m", "a:")
    assert done.code == 0 and "that the source lacks" in done.err
    assert (hosts.folder / "hosts/a/.before-strew/1/m/sub/notes").read_text() == "text"


@pytest.mark.guard("lost data")
@pytest.mark.slow
def test_a_dry_run_shows_the_plan_of_each_host_and_changes_nothing(hosts: Hosts) -> None:
    for name in ("gone", "same", "twin"):
        (hosts.folder / "m/sub" / name).write_text("1")
    assert hosts.cp("m", "a:").code == 0
    (hosts.folder / "m/sub/gone").unlink()
    (hosts.folder / "m/sub/twin").write_text("2")  # only its chunk tells it from `same`
    (hosts.folder / "hosts/b").mkdir()
    before = portrait(hosts.folder / "hosts")
    done = hosts.cp("m", "a,b:", "--dry-run")
    assert done.code == 0 and portrait(hosts.folder / "hosts") == before
    lines = [" ".join(line.split()) for line in done.out.replace(str(hosts.folder), "").split("\n")]
    assert lines[:4] == [
        "a: /hosts/a/m: would replace 1 file, keep aside 1 file, one file at a time",
        "keep aside sub/gone",
        "replace sub/twin",
        "b: /hosts/b/m: would add 4 files, in one step",
    ]
    merged = hosts.cp("m", "a:", "--no-delete", "--json").final["copied"][0]["merged"]
    assert (merged["replaced_files"], merged["deleted_files"]) == (1, 0)
    assert "m/sub/gone" in hosts.files("a")


@pytest.mark.slow
def test_only_checksum_finds_the_damage_of_a_disk(hosts: Hosts) -> None:
    (hosts.folder / "m/large").write_bytes(random.Random(2).randbytes(4 << 20))
    assert "kept the digests of m in" in hosts.cp("m", "a:").err
    status = (notes := hosts.folder / "hosts/a/m/sub/notes").stat()
    notes.write_text("TEXT")
    hide_write(notes, status)
    assert hosts.cp("m", "a:").code == 0 and notes.read_text() == "TEXT"
    verified = run("verify", "hosts/a/m", "--json", env=hosts.env, cwd=hosts.folder)
    assert verified.code == IntegrityError.exit_code
    assert hosts.cp("m", "a:", "--checksum").code == 0 and notes.read_text() == "text"
