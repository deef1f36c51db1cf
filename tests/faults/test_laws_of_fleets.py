"""Whatever happens to a fleet, in any order: no file of a user is lost, what the names say is in
place, and what a name means can be fetched.

Processes end in every way, disks fail or fill up, peers lie, and a user works in the folder that a
node fills. No process may grow meanwhile.
"""

import contextlib
import errno
import http.client
import os
import random
import signal
import stat
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import pytest

from strew.content.reference import parse_address
from strew.store.install import installing
from strew.store.system.pool import OPEN_FILES_MAX
from tests.faults.followed_folder import PATHS, Files, FollowedFolder
from tests.faults.injection import strace
from tests.faults.liars import KINDS, Liars
from tests.store.makers import noise
from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

# --- a user's files -------------------------------------------------------------------------------

STEPS = 12
SETTLES_WITHIN_S = 45.0
"""A node that was not told when to begin does so by itself after 20 s."""

LOG_LINES = 20

TAGS = ("app:1", "app:2", "app:stable")


class Story:
    """An origin and a node that follows app:*. By the seed the origin is a tracker or not, follows
    app:* too, or keeps one version only."""

    def __init__(self, members: Fleet, seed: int) -> None:
        self.rng = random.Random(seed)
        self.members = members
        self.steps: list[str] = []
        self.keeps_one = seed % 4 == 3
        starts: list[Callable[[], Machine]] = [
            lambda: members.member("origin"),
            lambda: members.tracker("origin"),
            lambda: members.member("origin", follow="app:*"),
            lambda: members.tracker("origin", "--keep", "1"),
        ]
        self.origin = starts[seed % 4]()
        self.node = members.member("node", by=[self.origin.at], follow="app:*")
        self.lives = [self.node.running]
        self.into = FollowedFolder(self.node.into)
        self.names: dict[str, tuple[str, Files]] = {}
        """Artifact and files by name, the newest last."""
        self.taken_back: dict[str, str] = {}
        """What names meant that were not given again."""

    def go_on(self) -> None:
        """One more step; what comes next may come in the middle of what follows from it."""
        steps = [self.push] * 4 + [self.push_again, self.take_back] + [self.use] * 5
        self.rng.choice([*steps, self.restart, self.kill, self.fail])()
        if self.rng.random() < 0.5:
            self.settle()

    def settle(self) -> None:
        until(lambda: not self.broken_laws(), "the laws to hold", SETTLES_WITHIN_S)

    def broken_laws(self) -> list[str]:
        """Those of the folder, and what the stores hold without need."""
        self.into.notes = "".join(life.errors for life in self.lives)
        named = {artifact for artifact, _ in self.names.values()}
        gone = {artifact.partition(":")[2] for artifact in {*self.taken_back.values()} - named}
        surplus = [path for path in (self.origin.data / "held").iterdir() if path.name in gone]
        surplus += (self.node.data / "held").iterdir()
        return [*self.into.broken_laws(), *(f"{path} is still there" for path in surplus)]

    # --- names ------------------------------------------------------------------------------------

    def push(self) -> None:
        """Publish a new version, a file or a folder."""
        paths = self.rng.sample(PATHS, self.rng.randint(1, 4)) if self.rng.random() < 0.8 else ()
        self.push_files(*paths or ["app"])

    def push_files(self, *paths: str) -> None:
        number = len(self.steps)
        files = {path: noise(20_000, number * 10 + n) for n, path in enumerate(paths)}
        source = self.members.folder / f"source{number}"
        for path, content in files.items():
            (source / path).parent.mkdir(parents=True, exist_ok=True)
            (source / path).write_bytes(content)
        self.name(str(source / "app"), files)

    def push_again(self) -> None:
        """Give another name to what has one."""
        if self.names:
            self.name(*self.rng.choice(list(self.names.values())))

    def name(self, source: str, files: Files) -> None:
        name = self.rng.choice(TAGS)
        self.steps.append(f"push {sorted(files)} {name}")
        pushed = self.members.call("push", source, name, "--at", self.origin.at)
        assert pushed.code == 0, pushed.err
        artifact = pushed.final["artifact"]
        if self.names.get(name, ("",))[0] != artifact:  # else nothing is new
            self.names.pop(name, None)
            self.taken_back.pop(name, None)
            self.names[name] = (artifact, files)
            for other, (older, _) in list(self.names.items()):
                if self.keeps_one and older != artifact:
                    self.taken_back[other], _ = self.names.pop(other)
            self.newest_changed()

    def take_back(self) -> None:
        if self.names:
            name = self.rng.choice(list(self.names))
            self.steps.append(f"rm {name}")
            taken = self.members.call("rm", name, "--at", self.origin.at)
            assert taken.code == 0, taken.err
            self.taken_back[name], _ = self.names.pop(name)
            self.newest_changed()

    def newest_changed(self) -> None:
        """The folder follows from the names."""
        newest = list(self.names.values())[-1][1] if self.names else {}
        if newest != self.into.version:
            self.into.comes(newest)

    # --- the user and the machines ----------------------------------------------------------------

    def use(self) -> None:
        """Work in the folder, as it is when nothing is under way."""
        self.settle()
        work = self.rng.choice(("edit", "touch", "delete", "delete_all", "add", "add"))
        which = self.rng.randrange(20)
        path = self.rng.choice((*PATHS, "app/own", "other"))
        self.steps.append(f"{work} {path if work == 'add' else which}")
        if work == "add":
            self.into.add(path)
        elif work == "edit":
            self.into.edit(which)
        elif work == "touch":
            self.into.touch(which)
        elif work == "delete":
            self.into.delete(which)
        else:
            self.into.delete_all()
            self.into.comes(self.into.version)  # it is put there again

    def restart(self) -> None:
        process = self.rng.choice((self.origin, self.node))
        self.steps.append(f"restart {process.name}")
        assert process.running.stop() == 0
        self.start(process)

    def kill(self) -> None:
        process = self.rng.choice((self.origin, self.node))
        self.steps.append(f"kill {process.name}")
        process.kill()
        self.start(process)

    def fail(self) -> None:
        """The node's disk fails once in the life that begins."""
        call = self.rng.choice(("fsync", "renameat2", "rename", "link,linkat", "unlink,unlinkat"))
        number = self.rng.randint(1, 6)
        self.steps.append(f"let the {number}th {call} fail")
        assert self.node.running.stop() == 0
        inject = f"inject={call}:error=EIO:when={number}"
        log = self.members.folder / "strace"
        self.start(self.node, *strace(log, f"trace={call}", inject, paths=[self.node.into]))
        self.into.untidy = True

    def start(self, process: Machine, *wrapped: str) -> None:
        process.wrapped = wrapped
        process.start()
        if process is self.node:
            self.lives.append(process.running)

    def end(self) -> None:
        """What a name means can be fetched."""
        self.settle()
        for name, (_, files) in self.names.items():
            copy = self.members.folder / "copies" / name / "app"
            copy.parent.mkdir(parents=True)
            done = self.members.call("get", name, "--at", self.origin.at, "--output", str(copy))
            assert done.code == 0, done.err
            assert all((copy.parent / path).read_bytes() == files[path] for path in files)


@contextlib.contextmanager
def told(folder: Path, seed: int) -> Iterator[Story]:
    """Start a story, and check its end. A failure lists its steps."""
    with Fleet(folder, empty=True) as members:
        story = Story(members, seed)
        try:
            yield story
            story.end()
        except AssertionError as error:
            steps = [*story.steps, str(error), *story.broken_laws()]
            log = story.lives[-1].errors.splitlines()[-LOG_LINES:]
            raise AssertionError("\n".join((*steps, "the node's log ends with:", *log))) from None


@pytest.mark.guard("invariant 3")
@pytest.mark.virtual
def test_no_file_of_a_user_is_lost(tmp_path: Path) -> None:
    """Versions replace an edited file, drop one, and bring one that the user has added. Then a
    file replaces the folder, and all names are removed."""
    with told(tmp_path, seed=1) as story:
        story.push_files("app/a", "app/b")
        story.settle()
        story.into.edit(0)
        story.into.edit(1)
        story.into.add("app/c")
        story.into.add("app/own")
        story.push_files("app/a", "app/c")
        story.node.kill()
        story.start(story.node)
        story.settle()
        story.push_files("app")
        story.settle()
        story.into.edit(0)
        while story.names:
            story.take_back()
        assert len(story.into.users) == 5


@pytest.mark.virtual
@pytest.mark.parametrize("end", ["error", "kill"])
def test_a_name_goes_back_while_an_update_ends_after_its_swap(tmp_path: Path, monkeypatch, end):
    with told(tmp_path, seed=1) as story:
        story.push_files("app/a", "app/b")
        story.settle()
        [first] = story.names.values()
        has_swapped, may_fail = threading.Event(), threading.Event()
        flush_folder = installing._flush_folder

        def fail_once(copy):
            if has_swapped.is_set() or not copy.root.startswith(str(story.node.into)):
                return flush_folder(copy)
            has_swapped.set()
            may_fail.wait()
            raise OSError(errno.EIO, os.strerror(errno.EIO))

        monkeypatch.setattr(installing, "_flush_folder", fail_once)
        story.into.untidy = True
        monkeypatch.setattr(story.rng, "choice", lambda _: "app:next")
        story.push_files("app/a", "app/c")
        assert has_swapped.wait(SETTLES_WITHIN_S)
        if end == "kill":
            story.node.kill()
        story.name(*first)
        if end == "kill":
            story.start(story.node)
        else:
            until(lambda: "download cancelled" in story.node.running.errors, "the cancellation")
            may_fail.set()


@pytest.mark.virtual
def test_an_update_that_is_cancelled_in_its_swap_names_the_files_that_it_moved(
    tmp_path: Path, monkeypatch
):
    with told(tmp_path, seed=1) as story:
        monkeypatch.setattr(story.rng, "choice", lambda _: "app:1")
        story.push_files("app")
        story.settle()
        story.into.edit(0)
        has_swapped, may_end = threading.Event(), threading.Event()
        flush_folder = installing._flush_folder

        def wait_for_removal(copy):
            if copy.root.startswith(str(story.node.into)):
                has_swapped.set()
                may_end.wait()
            return flush_folder(copy)

        monkeypatch.setattr(installing, "_flush_folder", wait_for_removal)
        story.push_files("app/a", "app/c")
        assert has_swapped.wait(SETTLES_WITHIN_S)
        story.take_back()
        until(lambda: "download cancelled" in story.node.running.errors, "the cancellation")
        may_end.set()


@pytest.mark.parametrize("seed", range(12))
def test_the_laws_of_fleets(tmp_path: Path, seed: int) -> None:
    with told(tmp_path, seed) as story:
        for _ in range(STEPS):
            story.go_on()


# --- leaks ----------------------------------------------------------------------------------------

PUBLICATIONS = 15

WITHIN_S = 90.0
"""For all to have a publication, whatever faults they had meanwhile."""

SETTLED_AFTER = 3
"""Publications after which a process is taken to have grown to its size."""

DESCRIPTORS_MORE_MAX = 24
"""Links come and go: a few more or fewer than before say nothing."""

FILES_MAX = OPEN_FILES_MAX + 16
"""Files of artifacts are kept open, up to a number that takes many publications to reach: these are
counted apart. Beside them the databases and what is being written."""

MEMORY_MORE_MAX_BYTES = 48 << 20
"""Buffers and the interpreter's own pools; what leaks grows with every publication."""


class Size(NamedTuple):
    """The size of a process. `descriptors` are those that are not files."""

    descriptors: int
    files: int
    memory_bytes: int


def size_of(process: Machine) -> Size:
    folder, is_file = Path(f"/proc/{process.running.process.pid}"), []
    for descriptor in (folder / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # closed meanwhile
            is_file.append(stat.S_ISREG(descriptor.stat().st_mode))
    pages = int((folder / "statm").read_text().split()[1])
    return Size(is_file.count(False), is_file.count(True), pages * os.sysconf("SC_PAGE_SIZE"))


def harm(node: Machine, rng: random.Random) -> None:
    print(node.name, fault := rng.choice(("killed", "frozen", "restarted")))
    if fault == "killed":
        node.kill()
        node.start()
    elif fault == "frozen":
        node.signal(signal.SIGSTOP)
        time.sleep(rng.uniform(0.2, 3.0))
        node.signal(signal.SIGCONT)
    else:
        node.restart()


def test_faults_during_many_publications_leave_nothing_behind(tmp_path: Path) -> None:
    rng, lives = random.Random(1), defaultdict(list)
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve", "--rate-up", "8M")
        nodes = [
            fleet.member(f"n{n}", "--rate", "8M", by=[serve.at], follow="app:*") for n in range(8)
        ]
        fleet.all_know()
        for number in range(PUBLICATIONS):
            size_bytes = rng.choice((200_000, 2_000_000, 6_000_000))
            file = make_file(tmp_path / "published/file", size_bytes, number)
            manifest = fleet.manifest(fleet.publish(file, f"app:{number}", serve), serve)
            with ExitStack() as stack:
                if number % 5 == 1:
                    print("a liar:", kind := rng.choice(list(KINDS)))
                    liar = KINDS[kind](fleet.keyring, parse_address(serve.at), manifest, number)
                    stack.enter_context(Liars([liar]))
                for node in rng.sample(nodes, rng.randrange(3)):
                    harm(node, rng)
                for node in nodes:
                    until(partial(node.shows, file), f"{node.name} to have app:{number}", WITHIN_S)
            for process in (serve, *nodes):
                lives[process.name, process.running.process.pid].append(size_of(process))
        for node in nodes:
            until(lambda at=node.into: os.listdir(at) == ["file"], f"a tidy {node.name}", WITHIN_S)
    for life, sizes in lives.items():
        settled, last = sizes[:SETTLED_AFTER][-1], sizes[-1]
        assert last.descriptors - settled.descriptors <= DESCRIPTORS_MORE_MAX, (life, sizes)
        assert last.files <= FILES_MAX, (life, sizes)
        assert last.memory_bytes - settled.memory_bytes <= MEMORY_MORE_MAX_BYTES, (life, sizes)


# --- small disks ----------------------------------------------------------------------------------

SIZES_BYTES = (30_000, 700_000, 2_000_000, 4_000_000)
CONTENTS, TAG_COUNT, NODES = 24, 3, 3
NODE_DISK, SERVE_DISK = "48M", "96M"
"""The contents of the source do not fit beside the releases, and old pushes fill serve's disk."""


class _Quiet(SimpleHTTPRequestHandler):
    def log_message(self, *arguments):
        pass


class _Source(ThreadingHTTPServer):
    def handle_error(self, request, client_address):
        """Its clients are killed."""


class Crowded:
    """Pushes, removals and mirror requests at the same time, while processes are killed."""

    def __init__(self, folder, seed):
        self.folder, self.seed = folder, seed
        self.counts = Counter()
        self.published = {}
        """By name, the file that the last command for it has published; None if that failed."""
        self.kills = Counter()
        """By process. The count is odd while it is away."""
        self.sizes = []
        self._ended = threading.Event()

    def run(self, seconds):
        with ExitStack() as stack:
            self.fleet = stack.enter_context(Fleet(self.folder, empty=True))
            self._start(stack)
            works = [partial(self._push, "app"), partial(self._push, "job"), self._kill]
            works += [partial(self._push, "tool"), self._request, self._request, self._request]
            with ThreadPoolExecutor(len(works)) as pool:
                running = [pool.submit(self._repeat, work, n) for n, work in enumerate(works)]
                self._ended.wait(seconds)
                self._ended.set()
            for work in running:
                work.result()
            self._check()

    def _start(self, stack):
        rng = random.Random(self.seed)
        self.contents = [
            make_file(self.folder / f"source/{n}", rng.choice(SIZES_BYTES), n)
            for n in range(CONTENTS)
        ]
        source = _Source(("127.0.0.1", 0), partial(_Quiet, directory=self.folder / "source"))
        threading.Thread(target=source.serve_forever, daemon=True).start()
        stack.callback(source.server_close)
        stack.callback(source.shutdown)
        self.source = f"127.0.0.1:{source.server_port}"
        names = ["serve", *(f"node{number}" for number in range(NODES))]
        for name in names:
            disk = self.folder / f"{name}.disk"
            disk.mkdir()
            size = SERVE_DISK if name == "serve" else NODE_DISK
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "none", disk], check=True)
            stack.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
            for link in (name, f"{name}.data"):
                (disk / link).mkdir(mode=0o700)
                (self.folder / link).symlink_to(disk / link)
                stack.callback((self.folder / link).unlink)
        upstream = ("--mirror-upstream", self.source)
        self.serve = self.fleet.tracker("serve", *upstream)
        self.nodes = [
            self.fleet.member(
                name, "--mirror", "url", *upstream, by=[self.serve.at], follow="app:*"
            )
            for name in names[1:]
        ]

    def _repeat(self, work, number):
        rng = random.Random(f"{self.seed} {number}")
        try:
            while not self._ended.is_set():
                work(rng)
        finally:
            self._ended.set()

    def _command(self, *words):
        """Returns whether it succeeded. It may fail only if serve was killed meanwhile."""
        kills = self.kills["serve"]
        done = self.fleet.run(*words, "--at", self.serve.at)
        assert done.code == 0 or kills % 2 or kills != self.kills["serve"], (words, done.err)
        self.counts[f"{words[0]} {'done' if done.code == 0 else 'cut by a kill'}"] += 1
        return done.code == 0

    def _push(self, name, rng):
        """The files of the names that nobody follows are all called the same."""
        tag = rng.randrange(TAG_COUNT)
        reference, file_name = f"{name}:{tag}", f"app{tag}" if name == "app" else "same"
        if self.published.get(reference) and rng.random() < 0.25:
            self.published[reference] = None
            self._command("rm", reference)
            return
        self.published[reference] = None
        if rng.random() < 0.3:
            path = rng.choice(self.contents)
            words = (f"http://{self.source}/{path.name}", reference, "--file-name", file_name)
        else:
            path = self.folder / f"input/{reference}/{file_name}"
            words = (str(make_file(path, rng.choice(SIZES_BYTES), rng.getrandbits(32))), reference)
        if self._command("push", *words):
            self.published[reference] = path
            self._get(reference)

    def _get(self, reference):
        copy = self.folder / f"copy of {reference.partition(':')[0]}"
        copy.unlink(missing_ok=True)
        if self._command("get", reference, "-o", str(copy)):
            assert copy.read_bytes() == self.published[reference].read_bytes(), reference

    def _request(self, rng):
        node, path = rng.choice(self.nodes), rng.choice(self.contents)
        kills, url = self.kills.copy(), f"http://{node.at}/url/http://{self.source}/{path.name}"
        try:
            with urllib.request.urlopen(url, timeout=WITHIN_S) as response:
                assert response.read() == path.read_bytes(), url
            outcome = "done"
        except urllib.error.HTTPError as error:
            outcome = f"refused with {error.code}"
            error.close()
        except (ConnectionError, urllib.error.URLError, http.client.HTTPException):
            is_killed = kills[node.name] % 2 or kills[node.name] != self.kills[node.name]
            outcome = "cut by a kill" if is_killed else "cut"
            if not is_killed:  # a release may take the room, or the reader may have been killed
                print(
                    f"{node.name} cut {path.name}:",
                    *node.running.errors.splitlines()[-5:],
                    sep="\n",
                )
        self.counts[f"request {outcome}"] += 1
        self._ended.wait(rng.uniform(0.0, 0.5))

    def _kill(self, rng):
        self.sizes.append(size_of(self.nodes[0]))
        if self._ended.wait(rng.uniform(5.0, 25.0)):
            return
        victim = self.serve if rng.random() < 0.2 else rng.choice(self.nodes[1:])
        self.kills[victim.name] += 1
        victim.kill()
        victim.start()
        self.kills[victim.name] += 1
        self.counts["kill"] += 1

    def _check(self):
        for reference, path in self.published.items():
            if path is None:
                continue
            self._get(reference)
            name, _, tag = reference.partition(":")
            for node in self.nodes if name == "app" else ():
                copy = node.into / f"app{tag}"

                def is_installed(copy=copy, path=path):
                    return copy.exists() and copy.read_bytes() == path.read_bytes()

                until(is_installed, f"{node.name} to have {reference}", WITHIN_S)
        for running in self.fleet.started:
            assert "internal error" not in running.errors, running.errors
        assert self.counts["request done"] and self.counts["get done"], self.counts
        settled = self.sizes[len(self.sizes) // 3]
        assert self.sizes[-1].memory_bytes - settled.memory_bytes < MEMORY_MORE_MAX_BYTES


@pytest.mark.system
@pytest.mark.skipif(os.geteuid() != 0, reason="small disks need root")
def test_pushes_removals_and_mirror_requests_share_little_space(tmp_path: Path) -> None:
    """No request hangs or gets wrong bytes, and every name that was pushed is served."""
    Crowded(tmp_path, seed=1).run(60.0)
