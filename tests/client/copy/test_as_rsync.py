"""`strew cp -a` and `rsync -aH` update two equal hosts as an ordinary user, for several rounds.

`RSYNC_SEEDS=100-199,781 pytest tests/client/copy/test_as_rsync.py -k login` runs other seeds.
"""

import os
import random
import shlex
import subprocess
import sys
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.client.copy import drawn_trees as trees
from tests.client.copy.drawn_trees import GROUPS, JOB_OUTPUT, USER, Entry, picture
from tests.support.processes import environment
from tests.support.programs import program
from tests.support.users import entered_by_all, masked

pytestmark = [pytest.mark.system, pytest.mark.slow]

ROUNDS = 4
EXCLUSIONS = ((), (), (), ("*.log",), ("/b/", ".env"), ("a",), ("c", JOB_OUTPUT))


@dataclass
class Differences:
    """All intended differences from rsync, except that pictures leave out strew's hidden files.
    `sent` is the selected part of the source, and `host` is the host before the copy."""

    sent: dict[str, Entry]
    host: dict[str, Entry]
    flags: list[str]

    def obstacles(self, by_rsync: dict[str, Entry]) -> set[str]:
        """Return the paths for which strew may fail."""
        deletes, found = "--delete" in self.flags, set()
        folders = {path for path, entry in self.host.items() if entry.kind == "folder"}
        foreign = {path for path in folders if self.host[path].owner != USER}
        for path in self.sent.keys() | (self.host.keys() if deletes else ()):
            new, old, left = self.sent.get(path), self.host.get(path), by_rsync.get(path)
            if new and left and new.kind != left.kind == "folder":  # rsync cannot remove it either
                found.add(path)
            if not new or not old or new[:6] != old[:6] or set(new.names) - set(old.names):
                found |= foreign & {path, os.path.dirname(path)}
            if f"--exclude={JOB_OUTPUT}" in self.flags and path[2:].endswith(f"/{JOB_OUTPUT}"):
                found.add(path)  # only in rsync does the pattern match below the top
        return found

    def prepare(self, top: Path, by_strew: dict[str, Entry]) -> None:
        """Change rsync's host so that rsync adjusts and replaces the same files as strew."""
        for path, new in self.sent.items():
            old = self.host.get(path)
            if not old or not old.kind == new.kind != "folder":
                continue
            looks_equal = (old.size, old.time) == (new.size, new.time)
            is_shared = len(old.names) > 1 or old.owner != USER
            needs_adjusting = old.mode != new.mode or old.group != new.group in GROUPS
            is_edit_found = old.content != by_strew.get(path, old).content
            if old.kind == "link":
                if is_shared and (needs_adjusting or not looks_equal):  # it is replaced
                    _unlink(top / path)
            elif old.content != new.content and len(new.names) > 1 and is_edit_found:
                _unlink(top / path)  # then rsync too links it to a name that is unchanged
            elif not looks_equal:
                if old.content == new.content and not is_shared:  # it is adjusted in place
                    os.utime(top / path, ns=(new.time, new.time))
            elif (is_shared and needs_adjusting) or is_edit_found:  # it is replaced
                _unlink(top / path)

    @staticmethod
    def comparable(found: dict[str, Entry]) -> dict[str, Entry]:
        """A file with names in several folders gets the default ACL of any of them."""
        return {
            path: entry._replace(attributes={})
            if len({*map(os.path.dirname, entry.names or ())}) > 1
            else entry
            for path, entry in found.items()
        }


def _unlink(path: Path) -> None:
    """Remove a file, and keep the mode and time of its folder."""
    status = path.parent.stat()
    path.parent.chmod(status.st_mode | 0o200)
    path.unlink()
    path.parent.chmod(status.st_mode)
    os.utime(path.parent, ns=(status.st_atime_ns, status.st_mtime_ns))


def _users_folder(path: Path) -> Path:
    os.chown(entered_by_all(path), USER, GROUPS[0])
    return path


def _inodes(top: Path) -> dict[str, tuple[int, int]]:
    statuses = {str(path.relative_to(top)): path.lstat() for path in trees.walk(top)}
    return {path: (status.st_ino, status.st_ctime_ns) for path, status in statuses.items()}


def _contents(found: dict[str, Entry]) -> set[str]:
    return {entry.content for entry in found.values() if entry.size}


def _mismatches(found: dict[str, Entry], wanted: dict[str, Entry], by: str) -> list[tuple]:
    lines = [(path, f"is there, unlike {by}") for path in found.keys() - wanted.keys()]
    lines += [(path, f"is missing, unlike {by}") for path in wanted.keys() - found.keys()]
    return lines + [
        (path, f"has the {field} {ours!a}, but {theirs!a} {by}")
        for path in found.keys() & wanted.keys()
        for field, ours, theirs in zip(Entry._fields, found[path], wanted[path], strict=True)
        if ours != theirs
    ]


def _lacking(
    found: dict[str, Entry], by_rsync: dict[str, Entry], sent: dict[str, Entry], obstacles: set[str]
) -> list[tuple]:
    """The content that rsync has brought in spite of the obstacles, and strew has not."""
    return [
        (path, "has not arrived, unlike with rsync")
        for path, new in sent.items()
        if new.kind == "file" and path in by_rsync and by_rsync[path].content == new.content
        if path not in found or found[path].content != new.content
        if not any(
            f"{name}/".startswith(f"{top}/") for top in obstacles for name in (path, *new.names)
        )
    ]


class Trial:
    """Copies `source/m` to `host/m`. In each round, rsync gets a new copy of strew's host."""

    def __init__(self, folder: Path, bytecode: Path, seed: int, *way: str) -> None:
        self.folder, self.way, self.rng = _users_folder(folder / "w"), way, random.Random(seed)
        self.source, self.host, home, remote, tools, tmp = (
            _users_folder(self.folder / name)
            for name in ("source", "host", "home", "remote", "bin", "tmp")
        )
        for name, line in (
            ("rsh", f'shift; HOME={shlex.quote(str(remote))} exec "$@"'),
            ("strew", f'exec {shlex.quote(sys.executable)} -m strew "$@"'),
        ):
            (tools / name).write_text(f"#!/bin/sh\n{line}\n")
            (tools / name).chmod(0o755)
        self.env = environment(
            home, PATH=f"{tools}:/usr/bin:/bin", TMPDIR=str(tmp), PYTHONPYCACHEPREFIX=str(bytecode)
        )
        self.umask = self.rng.choice((0o022, 0o022, 0o002, 0o077))
        self.story = [f"seed {seed} with umask {self.umask:03o} in {self.folder}"]
        self.ever_sent: set[str] = set()

    def run(self, *words: str) -> subprocess.CompletedProcess:
        if trees.IS_ROOT:
            ids = (f"--reuid={USER}", f"--regid={GROUPS[0]}", f"--groups={GROUPS[1]}")
            words = (program("setpriv"), *ids, *words)
        options = {"env": self.env, "cwd": self.folder, "umask": self.umask, "timeout": 120}
        return subprocess.run(words, input="", capture_output=True, errors="replace", **options)

    def strew(self, flags: list[str]) -> subprocess.CompletedProcess:
        target = f"h:{self.host}/m" if "-T" in flags else f"h:{self.host}"
        local = ("--rsh", str(self.folder / "bin/rsh"), "--listen", "127.0.0.1")
        return self.run("strew", "cp", "-a", "source/m", target, *flags, *local, *self.way)

    def rsync(self, flags: list[str], host: Path) -> subprocess.CompletedProcess:
        """With incremental recursion, rsync 3.5 hangs if a folder is in the way of a hard link."""
        if "-T" in flags:
            words = [*(flag for flag in flags if flag != "-T"), "source/m/", f"{host}/m"]
        else:  # rsync's paths begin with the name of the folder
            words = [*(flag.replace("=/", "=/m/") for flag in flags), "source/m", f"{host}/"]
        done = self.run(program("rsync"), "-aH", "--no-inc-recursive", *words)
        assert done.returncode in (0, 23), done.stderr  # 23 means that some files failed
        return done

    def change(self, top: Path, kinds: tuple[str, ...], count: int) -> None:
        if count:
            with masked(0o022):
                told = trees.change(self.rng, top / "m", kinds, count)
            self.story.append(f"  {top.name}: {', '.join(told)}")

    def play(self) -> None:
        rng = self.rng
        self.change(self.source, trees.ADDITIONS, 14)
        for number in range(1, ROUNDS + 1):
            self.change(self.source, trees.CHANGES, rng.choice((0, 1, 6, 10)))
            self.change(self.host, trees.HOST_CHANGES, rng.choice((0, 4 * (number > 1), 10)))
            flags = [flag for flag in ("-T", "--delete") if rng.random() < 0.35]
            flags += [f"--exclude={pattern}" for pattern in rng.choice(EXCLUSIONS)]
            self.story.append(f"copy {number}: strew cp -a {shlex.join([*flags, *self.way])}")
            with ExitStack() as held:
                for path in trees.walk(self.host):  # the number of an open inode is not used again
                    held.callback(os.close, os.open(path, os.O_PATH | os.O_NOFOLLOW))
                report = self.copy(number, flags)
            if report:
                text = "\n".join([*self.story, *report]).replace("n" * 255, "n{255}")
                pytest.fail(text, pytrace=False)

    def copy(self, number: int, flags: list[str]) -> list[str]:
        """Run both programs, and return a report if strew has done something wrong."""
        judge, empty = self.folder / f"rsync-{number}", self.folder / f"selected-{number}"
        subprocess.run(["cp", "-a", self.host, judge], check=True)
        source, before = picture(self.source), picture(self.host)
        assert picture(judge) == before
        self.rsync(flags, _users_folder(empty)).check_returncode()
        sent = {path: source[path] for path in picture(empty)}
        self.ever_sent |= _contents(sent)
        intended = Differences(sent, before, flags)
        inodes, rsyncs_inodes = _inodes(self.host), _inodes(judge)

        ours = self.strew(flags)
        found = picture(self.host)
        # Without the preparation, rsync shows which content it keeps.
        subprocess.run(["cp", "-a", judge, plain := self.folder / f"plain-{number}"], check=True)
        theirs, kept = self.rsync(flags, plain), picture(plain)
        faults = _mismatches(picture(self.source), source, "in the source before")
        if ours.returncode:
            obstacles, untouched = intended.obstacles(kept), before.keys()
            self.story.append(f"  refused, with the obstacles {sorted(obstacles)!a}")
            if "all else is up to date" in ours.stderr:
                untouched = {}
                faults += _lacking(found, kept, sent, obstacles)
            else:
                faults += _mismatches(found, before, "before the refusal")
            if not obstacles or "Traceback" in ours.stderr:
                faults.append(("m", "was not copied"))
        else:
            intended.prepare(judge, found)
            theirs = self.rsync(flags, judge)
            obstacles, untouched = set(), dict(_inodes(judge).items() & rsyncs_inodes.items())
            faults += _mismatches(*map(intended.comparable, (found, picture(judge))), "after rsync")

        now, remaining = _inodes(self.host), _contents(picture(self.host, hidden=True))
        lost = _contents(kept) - remaining
        for path, old in before.items():
            if old.kind == "folder":
                if (
                    path in found
                    and found[path].kind == "folder"
                    and now[path][0] != inodes[path][0]
                ):
                    faults.append((path, "is another folder"))
            elif path in untouched and now.get(path) != inodes[path]:
                faults.append((path, "has another inode or ctime"))
            # strew may update its own copy, where rsync overlooks an edit of the source
            if old.content in lost and not (path in sent and old.content in self.ever_sent):
                faults.append((path, "has lost content that rsync keeps"))
        if not faults:
            for path in sorted(obstacles):
                with suppress(PermissionError):
                    trees.remove(self.host / path)
            return []
        first = min(faults)[0]
        return [
            f"strew ended with {ours.returncode}: {ours.stderr.strip()[-1500:]}",
            f"rsync ended with {theirs.returncode}: {theirs.stderr.strip()[:400]}",
            *(f"WRONG: {path!a} {text}" for path, text in sorted(faults)[:8]),
            f"{first!a} in the source: {source.get(first)!a}",
            f"{first!a} on the host before: {before.get(first)!a}",
        ]


@pytest.fixture(scope="module")
def bytecode(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The user cannot write to the checkout, and would compile strew for each command."""
    return _users_folder(tmp_path_factory.mktemp("bytecode") / "cache")


def seeds(default: str) -> list[int]:
    spans = (span.split("-") for span in os.environ.get("RSYNC_SEEDS", default).split(","))
    return [seed for span in spans for seed in range(int(span[0]), int(span[-1]) + 1)]


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("seed", seeds("0-15,27"))
def test_through_the_login(tmp_path: Path, bytecode: Path, seed: int) -> None:
    Trial(tmp_path, bytecode, seed).play()


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("seed", seeds("0-1"))
def test_through_nodes(tmp_path: Path, bytecode: Path, seed: int) -> None:
    Trial(tmp_path, bytecode, seed, "--pack", "always").play()


@pytest.mark.guard("lost data")
@pytest.mark.parametrize(("mode", "pack"), [(0, "auto"), (0o444, "auto"), (0, "always")])
def test_nothing_is_deleted_while_a_folder_cannot_be_read(
    tmp_path: Path, bytecode: Path, mode: int, pack: str
) -> None:
    trial = Trial(tmp_path, bytecode, 0, "--pack", pack)
    trial.run("mkdir", "-p", "source/m/private", "host/m/z").check_returncode()
    trial.run("touch", "source/m/private/f", "source/m/new", "host/m/z/f").check_returncode()
    (trial.source / "m/private").chmod(mode)
    done = trial.strew(["--delete"])
    assert done.returncode == 7 and "--delete was skipped" in done.stderr
    assert {"m/z/f", "m/new"} <= picture(trial.host).keys()
    assert trial.strew(["--delete", "--exclude=private"]).returncode == 0
    assert "m/z" not in picture(trial.host)
