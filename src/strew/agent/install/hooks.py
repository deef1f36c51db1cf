"""Runs the hook of this node's settings after a new version of a followed name was installed.

What is run comes from the settings alone, never from the network. Each place, the file or NAME that
versions replace, is in one of these states:

    state     entered when                                   left when
    waiting   a version is in place whose hook has not       no other hook of this NAME runs:
              ended                                          running
    running   its turn has come                              the hook ends: done or failed; the
                                                             process is stopped: waiting
    done      the hook succeeded                             another version is in place: waiting
    failed    it returned another code than 0, was ended     the same version is pushed or activated
              by a signal or the timeout, cannot be run, or  again, or another one is in place:
              was cut short STARTS_MAX times                 waiting

A version is a tag, so another tag with the same files has a hook of its own. A hook waits while its
tag is in doubt (strew.protocol.tags).

The last hook that ended is saved for each place. So a restart continues in the same state, and a
hook that was running or waiting then runs again; if the version before comes back, its hook runs.
Nothing else runs a failed hook again. Starts are counted on disk, because a hook that
restarts its own node never ends.
"""

from __future__ import annotations

import asyncio
import os
import random
import re
import signal
import tempfile
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO, NamedTuple

import msgspec

from strew import clocks
from strew.agent.driver import Driver
from strew.agent.install.installer import REPORT_WITHIN_S
from strew.agent.observe.metrics import AgentMetrics
from strew.content.digest import ArtifactId
from strew.content.reference import Name, parse_name
from strew.discovery.announce.patterns import name_of
from strew.discovery.announce.protocol import spread_of
from strew.logs import Logger
from strew.protocol.messages import StateChanged, swarm_key_of
from strew.protocol.publication import ArtifactText, Publication, reason_text
from strew.protocol.releases import (
    HOOK_RUNS,
    ITS_HOOK,
    RELEASES_MAX,
    REPLACED_MAX,
    STAGED_MAX,
    Deleted,
    Deployment,
    DeploymentChanged,
    Pods,
    Release,
    ReleaseState,
    Running,
    is_pointer,
)
from strew.protocol.tags import Meaning
from strew.regexes import regex
from strew.settings.hook import SHELL, Hook, hook_for
from strew.settings.settings import Settings
from strew.store.system.saved import NeededFile, SavedFile
from strew.tasks import in_thread

HOOKS_FILE = "hooks.json"
STARTS_FILE = "hook-starts.json"
FAILURES_FILE = "hook-failures.json"

RECENT_KEPT = RELEASES_MAX // 4
"""This many of the releases that changed last are reported however old they are: a command may wait
for them."""

STARTS_MAX = 2
"""How often a hook is started without ending. Lower: one power cut makes it fail; higher: a
hook that restarts its node does so more often."""

OUTPUT_BYTES_MAX = 16 << 10
"""The end of the output that is written to the log."""

LINE_CHARS_MAX = 160
"""Longest last line that is reported to the fleet."""

STOP_WITHIN_S = 5.0
"""Time between SIGTERM and SIGKILL for a hook that takes too long."""

STOP_CHECK_S = 0.05

TAG_WITHIN_S = 3.0
"""How long a hook waits for the records that say which tag a pointer means. Lower: it may run with
an earlier tag of the files, and then again; higher: it starts later if no such record comes."""

_POINTS_ELSEWHERE = regex(r"\s*(?:see|try|run|for more|hint:)\s", re.IGNORECASE)
"""Lines with which programs end after the cause, such as systemctl's "See system logs"."""

_log = Logger(__name__)


class Ended(msgspec.Struct, frozen=True, omit_defaults=True):
    """The last hook that ended at a place. `problem` is empty if it succeeded, `line` is the
    gist of its output. `version`, `published_s` and `name` are those of the record for which it
    ran; empty until a record with these files is known. `is_outdated`: another version may have
    been started since. `previous` is the other version that ran its hook there last. `tag` is the
    one that the hook got, from the record with the version `tagged`; empty if that is not known."""

    artifact: ArtifactText
    problem: str = ""
    line: str = ""
    version: int = 0
    published_s: float = 0.0
    is_outdated: bool = False
    name: str = ""
    previous: str = ""
    tag: str = ""
    tagged: int = 0

    def is_over(self, installed: Installed) -> bool:
        """Whether no hook has to run for a version: it succeeded for these files, or failed
        and nobody has pushed or activated that again since. A tracker that only renews signatures
        keeps the time of publication. A later name of the same file has a hook of its own."""
        record = installed.pushed
        if self.artifact != record.artifact or self.is_outdated:
            return False
        if self.name not in ("", name_of(record.reference)):
            return not self.problem and record.published_s <= self.published_s
        is_other_tag = installed.meant.is_exact and self.tag not in ("", installed.name.tag)
        if is_other_tag and installed.record.version >= self.tagged:
            return False
        is_again = record.version > self.version and record.published_s != self.published_s
        return not (self.problem and self.version and is_again)


class Started(msgspec.Struct, frozen=True):
    """A hook that was started `times` times and has not ended. `result` is what is reported if
    it is not started again."""

    result: Ended
    times: int


class Installed(NamedTuple):
    """A version in its place. `name` is that of the version, `record` the newest that puts it
    there, `pushed` the one for which the hook runs. `notes` are the store's messages about it:
    the store may have replaced the version by the time its hook ends. `replaced` is the pointer
    that had the same files there before `record`."""

    name: Name
    record: Publication
    path: Path
    pushed: Publication
    notes: tuple[str, ...] = ()
    meant: Meaning = Meaning("")
    replaced: Publication | None = None

    @property
    def artifact(self) -> ArtifactId:
        return self.record.artifact


class Hooks:
    """Runs the user's hook for each installed version, at most one at a time for each NAME. It
    reports to the fleet what is installed, also without hooks, and how each hook ended.
    `notes` gives the store's messages about an installed artifact."""

    def __init__(
        self,
        settings: Settings,
        driver: Driver,
        metrics: AgentMetrics,
        notes: Callable[[ArtifactId], tuple[str, ...]],
    ) -> None:
        self._hooks: tuple[Hook, ...] = settings.run
        self._timeout_s = settings.run_timeout_s
        path = settings.data / HOOKS_FILE if settings.data is not None else None
        self._file = NeededFile(path, dict[str, Ended])
        self._starts_file = NeededFile(path and path.with_name(STARTS_FILE), dict[str, Started])
        self._started = self._starts_file.load() or {}
        self._driver = driver
        self._metrics = metrics
        self._notes = notes
        self.on_success: Callable[[str, ArtifactId], None] = lambda name, artifact: None
        """Called with NAME and version when a hook succeeded, or none is set."""
        self.meaning: Callable[[Publication, Publication | None], Meaning] = lambda *_: Meaning("")
        """Finds the tag that a record means, as Tags.meaning."""
        self.owner_at: Callable[[str], str] = lambda place: ""
        """Gives the NAME that owns a file name."""
        self._due_changed = asyncio.Event()
        self._started_unix_s = clocks.unix_s()
        self._failures_file = SavedFile(path and path.with_name(FAILURES_FILE), list[Release])
        self._saved_failures = tuple(self._failures_file.load() or ())[-REPLACED_MAX:]
        self.deployment = Deployment(
            layout=settings.layout, labels=settings.label, failures=self._saved_failures
        )
        self._releases: dict[str, Release] = {}
        """The release of each place."""
        self._reported: dict[str, Release] = {}
        """As many releases as fit into a report, in the order of their last change."""
        self._installed: dict[str, Installed] = {}
        """What each place has."""
        self._due: dict[str, Installed] = {}
        """By place, what is installed and whose hook has not ended."""
        self._running: set[str] = set()
        self._withdrawn: set[str] = set()
        """Places that were forgotten while their hook ran. Its end must not count for a file
        that comes back."""
        self._locks: dict[str, asyncio.Lock] = {}
        """The lock of each NAME, because a NAME may have several places."""
        self._reports_soon = False
        self._ended: dict[str, Ended] = self._file.load() or {}
        metrics.hooks_failed.set_function(self._count_failed)

    def apply(self, settings: Settings) -> None:
        """Take over new hooks and labels. As after a restart, a hook runs for each installed
        version for which none has ended."""
        self._timeout_s = settings.run_timeout_s
        if settings.follow or settings.label != self.deployment.labels:
            self.deployment = msgspec.structs.replace(self.deployment, labels=settings.label)
            self._driver.tell(DeploymentChanged(self.deployment, urgent=True))
        if settings.run == self._hooks:
            return
        self._hooks = settings.run
        for place, (name, record, path, pushed, *_) in list(self._installed.items()):
            if self._releases[place].state == "failed" and not hook_for(settings.run, str(name)):
                self._tell(record, "seeding", "")
            self.installed(place, name, record, path, pushed=pushed, urgent=True)

    def outdate(self, has_other: Callable[[str, ArtifactId], bool]) -> None:
        """Let hooks run again at the places that have another version when the process starts. The
        service may have started with that one, although its hook has not run."""
        outdated = {
            place: msgspec.structs.replace(ended, is_outdated=True)
            for place, ended in self._ended.items()
            if not ended.is_outdated and has_other(place, ended.artifact)
        }
        if outdated:
            self._ended |= outdated
            self._file.save(self._ended)

    def at(self, place: str) -> ArtifactId | None:
        """The artifact that is known to be installed at a place."""
        installed = self._installed.get(place)
        return installed.artifact if installed is not None else None

    def installed(
        self,
        place: str,
        name: Name,
        record: Publication,
        path: Path,
        *,
        pushed: Publication | None = None,
        urgent: bool = False,
    ) -> bool:
        """Run the hook for a version that is in place, unless a hook has ended for it already.
        `pushed`: see Installed; by default it is `record`. The tag of `name` counts only if the
        names do not tell which one was activated.

        Returns whether this reports the state of the artifact to the fleet. If not, `urgent` says
        whether to report at once that it is installed."""
        earlier = self._installed.get(place)
        replaced = _replaced_by(record, earlier)
        meant, notes = self.meaning(record, replaced), self._notes(record.artifact)
        name = Name(name.name, meant.tag or name.tag)
        installed = Installed(name, record, path, pushed or record, notes, meant, replaced)
        self._installed[place] = installed
        is_news = earlier is not None and earlier.record.published_s != record.published_s
        if earlier is not None and is_news and record.published_s > self._started_unix_s:
            self._adopt_tag(place, earlier)
        self._due_changed.set()
        if not hook_for(self._hooks, str(name)):
            before = self._releases.get(place)
            failed = before if before is not None and before.state == "failed" else None
            if failed and failed.artifact == record.artifact and failed.name != name.name:
                self._tell(record, "seeding", "")  # that was the hook of another NAME
            self.on_success(name.name, installed.artifact)
            self._report(place, installed, "done", urgent=urgent)
            return False
        due, ended = self._due.get(place), self._ended.get(place)
        if due is not None and due.artifact == installed.artifact:
            self._due[place] = installed
            if due.name != name:
                self._report(place, installed, "running")
            return True
        may_be_due = is_news and meant.is_in_doubt
        if due is None and ended is not None and ended.is_over(installed) and not may_be_due:
            if not (ended.version and ended.name):
                self._ended[place] = _for_record(ended, installed.pushed)
            state: ReleaseState = "failed" if ended.problem else "done"
            self._report(place, installed, state, _failure_text(ended), urgent=urgent)
            if ended.problem:
                self._tell(record, "failed", _failure_text(ended))
            else:
                self.on_success(name.name, installed.artifact)
            return bool(ended.problem)
        if ended is not None and ended.problem and ended.artifact != installed.artifact:
            self._driver.tell(StateChanged(ended.artifact, "seeding"))  # it is not here any more
        started = self._started.get(place)
        if due is not None and (started is None or started.result.artifact != due.artifact):
            self._report_kept(due)  # its hook will not run
        self._due[place] = installed
        self._report(place, installed, "running")
        self._tell(record, "fetching", HOOK_RUNS)
        if place not in self._running:
            self._running.add(place)
            self._driver.spawn(self._run(place))
        return True

    def _adopt_tag(self, place: str, installed: Installed) -> None:
        """Count a hook whose tag is not known for the tag that was in place until now."""
        ended = self._ended.get(place)
        if ended is not None and not ended.tag and ended.artifact == installed.artifact:
            self._ended[place] = _with_tag(ended, installed)

    def update_tags(self, changed: Collection[str] | None) -> None:
        """Apply what the records with these references, or all, say of the installed tags."""
        names = None if changed is None else set(map(name_of, changed))
        for place, installed in list(self._installed.items()):
            name, record, path, pushed, _, before, replaced = installed
            if (names is not None and name.name not in names) or self._releases[place].is_refused:
                continue
            meant = self.meaning(record, replaced)
            # the mark of a pointer may be gone before its successor arrives
            if meant != before and (before.is_in_doubt or not before.tag or not meant.is_in_doubt):
                self.installed(place, name, record, path, pushed=pushed, urgent=True)

    def is_pushed_again(self, place: str, version: Publication) -> bool:
        """Whether the record of a version is a later push of the files that a place has."""
        installed = self._installed.get(place)
        return (
            installed is not None
            and installed.artifact == version.artifact
            and installed.pushed.version < version.version
            and installed.pushed.published_s < version.published_s
        )

    def pushed(self, place: str, record: Publication, *, urgent: bool = False) -> None:
        """Handle a name that was published. If its version is in place already and its hook has
        failed, the hook runs again. If the files are there under another NAME, the hook of the
        published NAME runs."""
        installed = self._installed.get(place)
        if (
            installed is not None
            and installed.artifact == record.artifact
            and installed.pushed.version < record.version
        ):
            newest = max(installed.record, record, key=lambda candidate: candidate.version)
            name = installed.name
            if name_of(newest.reference) != name_of(record.reference):
                return  # a later name has the place
            if name.name != name_of(record.reference):
                name = parse_name(record.reference)
            self.installed(place, name, newest, installed.path, pushed=record, urgent=urgent)

    def activated(self, place: str, pointer: Publication) -> None:
        """Handle a published pointer on a machine with the layout `flat`. The first pointer after a
        push belongs to that push. A further one counts as `pushed`."""
        installed = self._installed.get(place)
        before = installed.record if installed is not None else pointer
        is_later = before.version < pointer.version and before.published_s != pointer.published_s
        if is_later and before.reference == pointer.reference:
            self.pushed(place, pointer)

    def correct_reports(self) -> None:
        """Report again each hook that has failed or not ended, if its version counts as done. That
        happens when the version's swarm is opened anew, as after a restart or a repair."""
        for place, release in self._releases.items():
            if release.state == "done" or self.at(place) != release.artifact:
                continue
            installed, ended = self._installed[place], self._ended.get(place)
            part = self._driver.participation(swarm_key_of(installed.artifact))
            if part is None or part.state != "seeding":
                continue
            if place in self._due:
                self._tell(installed.record, "fetching", HOOK_RUNS)
            elif ended is not None and ended.problem and ended.is_over(installed):
                self._tell(installed.record, "failed", _failure_text(ended))

    def refused(
        self, place: str, name: Name, record: Publication, reason: str, runs: Running | None = None
    ) -> None:
        """Report that a version cannot be put into its place. `runs` is what is there from before
        the start."""
        if (installed := self._installed.get(place)) and installed.name.name == name.name:
            runs = Running(installed.artifact, installed.name.tag)
        name = Name(name.name, self.meaning(record, None).tag or name.tag)
        release = _release(Installed(name, record, Path(), record), "failed", reason)
        release = msgspec.structs.replace(release, is_refused=True, runs=runs)
        self._report_release(place, release, urgent=True)

    async def _run(self, place: str) -> None:
        """Run the hook for what is at a place, and again if that was replaced, or pushed again
        after a failure, meanwhile."""
        try:
            while (waiting := self._due.get(place)) is not None:
                async with self._locks.setdefault(waiting.name.name, asyncio.Lock()):
                    await self._until_tag_is_known(place)
                    due = self._due.get(place)
                    if due is None:
                        break  # its name was withdrawn meanwhile
                    self._withdrawn.discard(place)
                    if (ended := self._ended.get(place)) is not None and ended.is_over(due):
                        self._finish(place, self._due.pop(place), ended)
                        break
                    ended = await self._count_start(place, due) or await self._execute(place, due)
                if place not in self._withdrawn:
                    self._ended[place] = ended
                self._started.pop(place, None)
                state: ReleaseState = "failed" if ended.problem else "done"
                self._note_result(_release(due, state, _failure_text(ended)))
                await in_thread(self._save_end)
                self._metrics.hook_ended("failed" if ended.problem else "done")
                now = self._due.get(place)
                if now is not None and place not in self._withdrawn and ended.is_over(now):
                    del self._due[place]
                    self._finish(place, now, ended)
                elif now is not None and now.artifact != due.artifact:
                    self._report_replaced(due, ended)
                    self._report_kept(due)
                elif now is not None and now.name.tag != due.name.tag:
                    self._report_replaced(due, ended)
        finally:
            self._running.discard(place)
            self._withdrawn.discard(place)

    async def _until_tag_is_known(self, place: str) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(TAG_WITHIN_S):
                while (due := self._due.get(place)) is not None and due.meant.is_in_doubt:
                    self._due_changed.clear()
                    await self._due_changed.wait()

    async def _count_start(self, place: str, installed: Installed) -> Ended | None:
        """Save that a hook starts. Returns its failure instead if it was cut short too often."""
        started, times = self._started.get(place), 0
        if started is not None and started.result.is_over(installed):
            times = started.times
            if times >= STARTS_MAX:
                problem = started.result.problem
                _log.warning("command failed", reference=str(installed.name), reason=problem)
                return _for_record(started.result, installed.pushed)
        problem = (
            f"was cut short {STARTS_MAX} times because the node stopped; a hook must not "
            "restart its own node"
        )
        result = Ended(installed.artifact, problem, previous=self._previous(place, installed))
        result = _with_tag(_for_record(result, installed.pushed), installed)
        self._started[place] = Started(result, times + 1)
        await in_thread(self._starts_file.save, self._started)
        return None

    def _previous(self, place: str, installed: Installed) -> str:
        """The version that was at a place before this one, also if its hook runs again."""
        ended = self._ended.get(place)
        if ended is None:
            return ""
        return ended.previous if ended.artifact == installed.artifact else ended.artifact

    def _save_end(self) -> None:
        """Save that a hook has ended. Its starts count until that is on disk."""
        if self._file.save(self._ended):
            self._starts_file.save(self._started)
        failures = self.deployment.failures
        if failures != self._saved_failures and self._failures_file.save(list(failures)):
            self._saved_failures = failures

    def _note_result(self, release: Release) -> None:
        """Remember a failed hook beyond the time of its version, until it succeeds."""
        known = self.deployment.failure_of(release.name, release.artifact)
        failures = [other for other in self.deployment.failures if other is not known]
        if release.state == "failed":
            failures.append(release)
        last = tuple(failures[-REPLACED_MAX:])
        self.deployment = msgspec.structs.replace(self.deployment, failures=last)

    def report_deleted(self, deleted: tuple[Deleted, ...]) -> None:
        """Report the versions that this machine's settings do not keep."""
        if deleted != self.deployment.deleted:
            self.deployment = msgspec.structs.replace(self.deployment, deleted=deleted)
            self._driver.tell(DeploymentChanged(self.deployment))
            self._hurry()

    def report_volumes(self, volumes: tuple[Pods, ...]) -> None:
        """Report the versions that the pods of this machine use."""
        if volumes != self.deployment.volumes:
            self.deployment = msgspec.structs.replace(self.deployment, volumes=volumes)
            self._driver.tell(DeploymentChanged(self.deployment))
            self._hurry()

    def report_staged(self, answer: Release, *, urgent: bool) -> None:
        """Report the answer to a push, until its version is activated or it is withdrawn."""
        staged = (*self._staged_without(answer), answer)[-STAGED_MAX:]
        self.deployment = msgspec.structs.replace(self.deployment, staged=staged)
        self._driver.tell(DeploymentChanged(self.deployment))
        if urgent:
            self._hurry()

    def withdraw_staged(self, answer: Release) -> None:
        """Stop reporting the answer to a push."""
        if answer in self.deployment.staged:
            staged = self._staged_without(answer)
            self.deployment = msgspec.structs.replace(self.deployment, staged=staged)
            self._driver.tell(DeploymentChanged(self.deployment))

    def _staged_without(self, release: Release) -> tuple[Release, ...]:
        """The answers to pushes, without those that this report of their files replaces."""
        return tuple(
            other
            for other in self.deployment.staged
            if (other.name, other.artifact) != (release.name, release.artifact)
            or other.version > release.version
        )

    def keep_only(self, places: Collection[str]) -> None:
        """Forget what was installed at other places, and is not any more."""
        for place in self._releases.keys() - places:
            del self._releases[place]
            self._reported.pop(place, None)
            self._installed.pop(place, None)
            self._ended.pop(place, None)
            self._started.pop(place, None)
            self._due.pop(place, None)
            if place in self._running:
                self._withdrawn.add(place)

    def keep_followed(self, is_followed: Callable[[Publication], bool]) -> None:
        """Run no hook again for what other records have installed. What has ended is remembered,
        in case their names are followed again."""
        self._installed = {
            place: installed
            for place, installed in self._installed.items()
            if is_followed(installed.record)
        }

    def releases(self) -> Iterator[Release]:
        """The version in each place, whatever became of its hook."""
        return (_release(installed, "done") for installed in self._installed.values())

    def _count_failed(self) -> int:
        """At how many places the last hook has failed. Only installed names with a hook count."""
        return sum(
            bool(self._ended[place].problem and hook_for(self._hooks, str(installed.name)))
            for place, installed in self._installed.items()
            if place in self._ended
        )

    def _finish(self, place: str, installed: Installed, ended: Ended) -> None:
        """Report the result of a hook."""
        if ended.problem:
            self._report(place, installed, "failed", _failure_text(ended))
            self._tell(installed.record, "failed", _failure_text(ended))
            return
        self.on_success(installed.name.name, installed.artifact)
        self._report(place, installed, "done", ended.line)
        notes = (*installed.notes, ended.line)
        self._tell(installed.record, "seeding", "; ".join(filter(None, notes)))

    def _report_replaced(self, installed: Installed, ended: Ended) -> None:
        """Report the result of a hook whose version was replaced while it ran."""
        release = _release(installed, "failed" if ended.problem else "done")
        others = [
            other
            for other in self.deployment.replaced
            if (other.name, other.artifact) != (release.name, release.artifact)
        ]
        last = (*others, release)[-REPLACED_MAX:]
        self.deployment = msgspec.structs.replace(self.deployment, replaced=last)
        self._driver.tell(DeploymentChanged(self.deployment))

    def _report_kept(self, replaced: Installed) -> None:
        """Report that a replaced version, which stays beside the active one, no longer waits for
        its hook."""
        if self.deployment.layout == "releases":
            self._driver.tell(StateChanged(replaced.artifact, "seeding"))

    def _tell(self, record: Publication, state: str, reason: str) -> None:
        count = record.chunk_count
        self._driver.tell(StateChanged(record.artifact, state, reason, count, count))

    def _report(
        self,
        place: str,
        installed: Installed,
        state: ReleaseState,
        line: str = "",
        *,
        urgent: bool = False,
    ) -> None:
        """Report what is installed at a place, with the next report if it is not `urgent`."""
        release, owner = _release(installed, state, line), self.owner_at(place)
        if owner not in ("", release.name):
            release = msgspec.structs.replace(release, owner=owner)
        self._report_release(place, release, urgent=urgent)

    def _report_release(self, place: str, release: Release, *, urgent: bool) -> None:
        if self._releases.get(place) == release:
            return
        reported = self._reported
        reported.pop(place, None)
        reported[place] = self._releases[place] = release
        if len(reported) > RELEASES_MAX:
            earlier = list(reported)[:-RECENT_KEPT]
            del reported[min(earlier, key=lambda other: _importance(reported[other]))]
        if release.state == "done":
            self._note_result(release)
        last, staged = tuple(reported.values()), self._staged_without(release)
        self.deployment = msgspec.structs.replace(self.deployment, releases=last, staged=staged)
        self._driver.tell(DeploymentChanged(self.deployment))
        if urgent:
            self._hurry()

    def _hurry(self) -> None:
        if not self._reports_soon:
            self._reports_soon = True
            self._driver.spawn(self._report_soon())

    async def _report_soon(self) -> None:
        """Report after a random time: the whole fleet activates a version at once."""
        gossip = self._driver.node.gossip if self._driver.node is not None else None
        spread_s = spread_of(gossip.living if gossip is not None else 0)
        await asyncio.sleep(random.uniform(0.0, max(REPORT_WITHIN_S, spread_s)))
        self._reports_soon = False
        self._driver.tell(DeploymentChanged(self.deployment, urgent=True))

    async def _execute(self, place: str, installed: Installed) -> Ended:
        """Run one hook to its end, or end it after the timeout. When this is cancelled, the
        hook is ended too."""
        hook = hook_for(self._hooks, str(installed.name))
        before, previous = self._ended.get(place), self._previous(place, installed)
        is_same = before is not None and before.artifact == installed.artifact
        if before is not None and not (is_same and before.tag in ("", installed.name.tag)):
            outdated = msgspec.structs.replace(
                before, is_outdated=True, previous=previous if is_same else installed.artifact
            )
            self._ended[place] = outdated
            await in_thread(self._file.save, self._ended)
        environ = os.environ | {
            "STREW_NAME": installed.name.name,
            "STREW_TAG": installed.name.tag,
            "STREW_PATH": str(installed.path),
            "STREW_ARTIFACT": installed.artifact,
            "STREW_PREVIOUS": previous,
        }
        environ.pop("STREW_JOIN_TOKEN", None)  # it may let further machines in
        fields = {"reference": str(installed.name), "command": hook}
        _log.info("command started", **fields)
        lines: list[str] = []
        try:
            # a file, because a program that it leaves running would die of a closed pipe
            with tempfile.TemporaryFile("a+b") as output:
                process = await asyncio.create_subprocess_exec(
                    SHELL,
                    "-c",
                    hook,
                    stdin=asyncio.subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    env=environ,
                    start_new_session=True,
                )
                problem = await self._wait(process)
                lines = await in_thread(_last_lines, output)
        except OSError as error:
            problem = f"cannot run: {error.strerror}"
        for line in lines:
            _log.info("output", **fields, line=line)
        line = _gist(lines, has_failed=bool(problem))[:LINE_CHARS_MAX]
        ended = Ended(installed.artifact, problem, line, previous=previous)
        if problem:
            _log.warning("command failed", **fields, reason=problem)
        else:
            _log.info("command ended", **fields)
        return _with_tag(_for_record(ended, installed.pushed), installed)

    async def _wait(self, process: asyncio.subprocess.Process) -> str:
        """Wait for a hook, and return its problem, if it has one. After a timeout or a
        cancellation, the hook and all that it started are ended."""
        code: int | None = None
        try:
            async with asyncio.timeout(self._timeout_s):
                code = await process.wait()
        except TimeoutError:
            _signal(process, signal.SIGTERM)
            with suppress(TimeoutError):
                async with asyncio.timeout(STOP_WITHIN_S):
                    await process.wait()
                    while _signal(process, 0):  # what the shell started may outlive it
                        await asyncio.sleep(STOP_CHECK_S)
            return f"took longer than {self._timeout_s:g} s"
        finally:
            if code is None and _signal(process, signal.SIGKILL):
                with suppress(TimeoutError):  # a process of another user, as after sudo, survives
                    async with asyncio.timeout(STOP_WITHIN_S):
                        await process.wait()
        if code < 0:
            return f"was killed by {_signal_name(-code)}"
        return f"exited with code {code}" if code else ""


def _release(installed: Installed, state: ReleaseState, line: str = "") -> Release:
    return Release(
        name=installed.name.name,
        tag=installed.name.tag,
        artifact=installed.artifact,
        version=installed.record.version,
        state=state,
        line=reason_text(line),
    )


def _importance(release: Release) -> tuple[bool, int]:
    """Sort key: the oldest release that is done is the first to be left out of a full report."""
    return release.state != "done", release.version


def _for_record(ended: Ended, record: Publication) -> Ended:
    name = name_of(record.reference)
    return msgspec.structs.replace(
        ended, version=record.version, published_s=record.published_s, name=name
    )


def _with_tag(ended: Ended, installed: Installed) -> Ended:
    return msgspec.structs.replace(ended, tag=installed.name.tag, tagged=installed.record.version)


def _replaced_by(record: Publication, earlier: Installed | None) -> Publication | None:
    """Installed.replaced for a record that follows what was installed `earlier`."""
    if earlier is None or earlier.artifact != record.artifact:
        return None
    before = earlier.record
    if (before.reference, before.published_s) == (record.reference, record.published_s):
        return earlier.replaced
    return before if is_pointer(before.reference) else None


def _failure_text(ended: Ended) -> str:
    """The result of a hook in one line."""
    if not ended.problem:
        return ended.line
    return ITS_HOOK + ended.problem + (f": {ended.line}" if ended.line else "")


def _gist(lines: list[str], *, has_failed: bool) -> str:
    """The last line of a hook's output; after a failure, the last that may name the cause."""
    causes = [line for line in lines if not (has_failed and _POINTS_ELSEWHERE.match(line))]
    return (causes or lines or [""])[-1]


def _signal(process: asyncio.subprocess.Process, number: int) -> bool:
    """Send a signal to a hook and all that it started. Returns False if none of these processes
    is left, or only those of other users, as after sudo."""
    try:
        os.killpg(process.pid, number)
    except (ProcessLookupError, PermissionError):
        return False
    return True


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:  # real-time signals have none
        return f"signal {number}"


def _last_lines(output: IO[bytes]) -> list[str]:
    """The end of what a hook printed, without empty lines."""
    fd = output.fileno()  # whose position belongs to the hook, and to what it left running
    start = max(0, os.fstat(fd).st_size - OUTPUT_BYTES_MAX)
    text = os.pread(fd, OUTPUT_BYTES_MAX, start).decode(errors="replace")
    return [line.rstrip() for line in text.splitlines() if line.strip()]
