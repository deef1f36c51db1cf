"""One story of the manual's usage, which the last release and this version both run.

The story judges nothing. It notes exit codes and files, and `test_usage.py` compares the notes of
two versions. So it may only look at a disk once nothing there is about to change.
"""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from tests.support import forks
from tests.support.processes import PATIENCE_S, Done, run, until
from tests.upgrade.upgrades import MixedFleet

Notes = dict[str, set[str]]
"""By step, lines such as `exit 0`, `PATH: TEXT`, `EXECUTABLE*: TEXT` and `LINK -> TARGET`."""

PROGRAM = """
import pathlib, strew
for tag in (1, 2, 3):
    strew.get(f"model:{tag}", "python/model")
    pathlib.Path("python/model/results").write_text("mine")
strew.push("python/model/results", "results:1")
strew.get("results:1", "python/results")
"""


def visible_in(folder: Path) -> Iterator[Path]:
    """All paths below a folder but strew's hidden ones, which it deletes in the background."""
    for path in folder.glob("*"):
        if not path.name.startswith(".strew-"):
            yield path
            if path.is_dir() and not path.is_symlink():
                yield from visible_in(path)


class Story(MixedFleet):
    """A fleet whose processes and commands all run one version."""

    def __init__(self, folder: Path, version: Sequence[str]) -> None:
        folder.mkdir()
        super().__init__(folder)
        self.version = version
        self.notes: Notes = {}

    def type(self, line: str, **env: str) -> Done:
        words = (*shlex.split(line), "--json")
        return run(*words, env=self.env | env, cwd=self.folder, wrapped=self.version)

    def step(self, line: str, *folders: str, called: str = "", **env: str) -> Done:
        """Run a command, and note its exit code and the files in some folders."""
        done = self.type(line, **env)
        self.note(called or line, *folders, code=done.code)
        return done

    def note(self, step: str, *folders: str, code: int | None = None) -> None:
        assert step not in self.notes
        lines = self.notes[step] = set() if code is None else {f"exit {code}"}
        for path in (path for folder in folders for path in visible_in(self.folder / folder)):
            name = str(path.relative_to(self.folder))
            if path.is_symlink():
                lines.add(f"{name} -> {os.readlink(path)}")
            elif path.is_file():
                lines.add(f"{name}{'*' * os.access(path, os.X_OK)}: {path.read_text()}")

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def build(self, name: str, tag: object) -> None:
        """Write a version of a folder. One file changes its text, and one its name."""
        shutil.rmtree(self.folder / name, ignore_errors=True)
        self.write(f"{name}/version", f"{name} {tag}")
        self.write(f"{name}/part-{tag}", str(tag))
        self.write(f"{name}/bin/start", "true")
        (self.folder / name / "bin/start").chmod(0o755)
        (self.folder / name / "start").symlink_to("bin/start")

    def note_series(self, step: str) -> None:
        """Note the files of the node `series`, for whose activations no command waits. It has
        acted on the pointers that it knows before it installs a version that is pushed later."""
        tracker, node = self.machines["tracker"], self.machines["series"]
        pointers = ("app:current", "test:current")
        until(lambda: all(node.names(it) == tracker.names(it) for it in pointers), "the pointers")
        self.write("later", step)
        assert self.type(f"push later later:{len(self.notes)} --wait").code == 0
        self.note(step, "series/app")

    def stop(self, name: str) -> None:
        self.note(f"the end of {name}", code=self.machines[name].running.stop())


def release(story: Story) -> None:
    """Roll out to a node that follows all versions, and one that follows a series."""
    story.build("app", "1.0")
    story.step("push app app:1.0 --wait", "all")
    story.build("app", "1.1")
    story.step("push app app:1.1 --stage --wait", "all")
    story.step("activate app:1.1 --waves canary,100%", "all")
    story.step("push app test:1 --wait")
    story.note_series("a series after its activation")
    story.note("equal files under a name that is not followed", "series/test")
    story.build("app", "2.0")
    story.step("push app app:2.0 --wait", "all")
    story.note_series("a series after the next one has begun")
    story.stop("series")
    story.step("rollback app", "all")
    story.build("app", "bad")
    story.step("push app app:bad --stage --wait")
    story.step("activate app:bad --rollback-on-failure", "all")
    story.step("rm app:bad")
    until(lambda: not (story.folder / "all/app/releases/bad").exists(), "app:bad to be deleted")
    story.note("a removed version", "all")
    story.stop("all")
    story.step("push app unfollowed:1 --wait")


def download(story: Story) -> None:
    """Update folders that also have files of their user: by a node, the command and Python."""
    for folder in ("got", "python", "some"):
        (story.folder / folder).mkdir()
    for tag in (1, 2, 3):
        story.build("model", tag)
        story.step(f"push model model:{tag} --wait", "flat")
        story.step(f"get model:{tag} -o got/model")
        for folder in ("flat", "got"):
            story.write(f"{folder}/model/results", "mine")
    story.stop("flat")
    story.step("gc", "got", called="three versions by get, and gc")
    words = [*story.version, sys.executable, "-c", PROGRAM]
    done = subprocess.run(words, env=story.env, cwd=story.folder, timeout=PATIENCE_S, check=False)
    story.note("three versions by strew.get", "python", code=done.returncode)
    story.step("get model:1 -o some/model --exclude bin/", "some")
    story.write("some/model/results", "mine")
    story.step("get model:2 -o some/model --delete", "some")
    story.write("some/model/version", "edited")
    story.step("verify some/model --as model:2", called="verify of an edited file")
    story.step("get model:2 -o some/model", "some", called="get over an edited file")
    story.step("get model:missing -o some/missing")
    story.write("empty", "")
    story.step("push empty results:1")


def copy(story: Story) -> None:
    """Update folders without the fleet: by ticket, and on a host that is this machine."""
    story.write("remote", f'#!/bin/sh\nexec {forks.in_shell(story.version)} "$@"')
    (story.folder / "remote").chmod(0o755)
    (story.folder / "ticket").mkdir()
    host = {"STREW_RSH": "sh -c 'exec sh'", "STREW_REMOTE_STREW": "./remote"}
    for tag in (1, 2):
        story.build("data", tag)
        sharing = story.start("share", "data", "--listen", "127.0.0.1", wrapped=story.version)
        ticket = sharing.event("shared")["ticket"]
        story.step(f"get {ticket} -o ticket/data", "ticket", called=f"ticket {tag}")
        story.note(f"share {tag}", "data", code=sharing.stop())
        story.step("cp data host:copied --listen 127.0.0.1", "copied", called=f"cp {tag}", **host)


def administer(story: Story) -> None:
    """Make tokens, use them on another machine, and take them away."""

    def holder(flags: str, **env: str) -> dict[str, str]:
        made = story.step(f"token new {flags}", **env).final
        return {"STREW_TOKEN": made["token"], "HOME": str(story.folder / made["id"])}

    laptop = holder("--role admin --name laptop")
    builder = holder("--role publish --scope data:*")
    story.step("token new --role read --scope ''")
    story.step("lock --force")
    viewer = holder("--role read --name viewer", **laptop)
    story.step("ls", called="the fleet key alone", HOME=str(story.folder / "elsewhere"))
    story.step("ls", called="a read token", **viewer)
    story.step("push data data:1", **builder)
    story.step(f"token revoke {builder['STREW_TOKEN'].partition('.')[0]}", called="token revoke")
    story.step("push data data:2", **builder)
    story.step("evict laptop")
    story.step("token ls", called="an evicted token", **laptop)
    story.step("ls", called="a token that the evicted one has made", **viewer)
    story.step(f"evict --off {'0' * 32}", called="evict of a mistyped id")


def notes_of(folder: Path, version: Sequence[str]) -> Notes:
    """Run the story in a new folder."""
    with Story(folder, version) as story:
        tracker = story.tracker("tracker", wrapped=version)
        story.env["STREW_AT"] = tracker.at
        member = partial(story.member, by=[tracker.at], wrapped=version)
        hook = f'echo $STREW_NAME:$STREW_TAG >> {folder}/all/hooks; test "$STREW_TAG" != bad'
        layout, canary = ("--layout", "releases"), ("--label", "wave=canary")
        member("all", *layout, *canary, "--run", hook, "--follow", "test:*", follow="app:*")
        member("series", *layout, "--follow", "later:*", follow="app:1.*")
        member("flat", follow="model:*")
        story.all_know()
        until(lambda: len(tracker.nodes()) == len(story.machines), "the nodes to join")
        for chapter in (release, download, copy, administer):
            chapter(story)
        return story.notes
