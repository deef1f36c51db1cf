"""Whatever happens to a fleet, in any order: no file of a user is lost, what the names say is in
place, and what a name means can be fetched.

Names are given and taken back, processes end in every way, disks fail, and a user works in the
folder that a node fills. Each seed is a story; one that breaks a law is told with the failure.
"""

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.faults.followed_folder import PATHS, Files, FollowedFolder
from tests.faults.injection import strace
from tests.store.makers import noise
from tests.support.members import Members, Process
from tests.support.processes import until

STEPS = 12
SETTLES_WITHIN_S = 45.0
"""A node that was not told when to begin does so by itself after 20 s."""

LOG_LINES = 20

TAGS = ("app:1", "app:2", "app:stable")


class Story:
    """An origin and a node that follows app:*. By the seed the origin is a tracker or not, follows
    app:* too, or keeps one version only."""

    def __init__(self, members: Members, seed: int) -> None:
        self.rng = random.Random(seed)
        self.members = members
        self.steps: list[str] = []
        self.keeps_one = seed % 4 == 3
        starts: list[Callable[[], Process]] = [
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
        number = len(self.steps)
        paths = self.rng.sample(PATHS, self.rng.randint(1, 4)) if self.rng.random() < 0.8 else ()
        files = {path: noise(20_000, number * 10 + n) for n, path in enumerate(paths or ("app",))}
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

    def start(self, process: Process, *wrapped: str) -> None:
        process._wrapped = wrapped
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


@pytest.mark.long
@pytest.mark.faults
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", range(12))
def test_the_laws_of_fleets(tmp_path: Path, seed: int) -> None:
    with Members(tmp_path) as members:
        story = Story(members, seed)
        try:
            for _ in range(STEPS):
                story.go_on()
            story.end()
        except AssertionError as error:
            steps = [*story.steps, str(error), *story.broken_laws()]
            log = story.lives[-1].errors.splitlines()[-LOG_LINES:]
            raise AssertionError("\n".join((*steps, "the node's log ends with:", *log))) from None
