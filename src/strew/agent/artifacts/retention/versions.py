"""Finds the versions of each NAME that the settings `keep` and `keep_for` no longer keep.

All tags of a NAME count together: `app:1.0`, `app:1.1`, and what `app:latest` named before. The
artifacts that moved tags named earlier are recorded in a file in the data folder, with the versions
that were in use successfully. Whatever the settings are, these versions are kept:

    the newest, and the one that was pushed last
    each that is active on some machine
    the one to which `strew rollback` leads, and the last earlier one that has succeeded, if a
        version was ever activated or `keep` is 2 or more
    those that undoing the rollout of an activated version needs, until that has proved itself
    the last one whose hook succeeded, or that was installed where no hook is set
    each that a pod has mounted or waits for (strew.agent.artifacts.retention.pod_use)

A version that is published or activated again counts as newest. Each NAME is judged by itself.
Files that several NAMEs share are *surplus* if none of them keeps these, and *unwanted* in the
folder of followed names if no followed NAME does.
"""

from __future__ import annotations

import asyncio
import heapq
import math
from collections import Counter
from collections.abc import Callable, Collection
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import msgspec

from strew.agent.artifacts.retention.safe_clock import SavedClock
from strew.agent.install.followed_names import all_tags
from strew.api.server.loop_turns import LoopTurns
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follows, name_of
from strew.protocol.current_history import history_of
from strew.protocol.name_index import NameIndex, rank
from strew.protocol.publication import ArtifactText, Publication, named_s
from strew.protocol.releases import (
    CURRENT,
    PREVIOUS,
    RELEASES_MAX,
    Deleted,
    is_pointer,
    is_previous,
)
from strew.settings.settings import Settings
from strew.store.system.saved import NeededFile
from strew.tasks import in_thread

VERSIONS_FILE = "versions.json"

JUDGE_EVERY_S: Final = 25.0
"""How often `keep_for` is applied to all names. Lower: more work for each name; higher: versions
are deleted later."""


class Version(msgspec.Struct, frozen=True, array_like=True, order=True, omit_defaults=True):
    """One artifact that a NAME named; the greater one was published later. `is_good`: it was in use
    successfully."""

    version: int
    published_s: float
    artifact: ArtifactText
    is_good: bool = False


class Outdated(NamedTuple):
    """A version of a NAME that is too old, unless pods use it."""

    name: str
    artifact: ArtifactId
    published_s: float


class PodUse(Protocol):
    """Knows which versions pods use. It calls `Versions.on_use_changed` if it learns more."""

    def may_use(self, version: Outdated) -> bool:
        """Whether a version has to be spared for pods."""

    def look_at(self, outdated: Collection[Outdated]) -> None:
        """Find out which of these versions pods use, at once or soon. No other is outdated."""


class _Verdict(NamedTuple):
    """Says which versions of one NAME are kept, and which are too old."""

    kept: set[ArtifactId]
    old: set[ArtifactId]
    judged: Collection[tuple[str, int]] = ()
    """The reference and the version of each record that it rests on."""
    outdated: Collection[Outdated] = ()
    """The versions that are too old, and those that are kept only for pods."""

    def without_pods(self) -> _Verdict:
        """The same verdict if no pod used any version."""
        outdated = {version.artifact for version in self.outdated}
        return _Verdict(self.kept - outdated, outdated)


class _Tally:
    """Counts in how many NAMEs an artifact is kept, and in how many it is too old."""

    def __init__(self) -> None:
        self.kept: Counter[ArtifactId] = Counter()
        self.old: Counter[ArtifactId] = Counter()

    def exchange(self, before: _Verdict, now: _Verdict) -> None:
        """Replace the earlier verdict of one NAME with its new verdict in the counts."""
        for counts, added, removed in (
            (self.kept, now.kept, before.kept),
            (self.old, now.old, before.old),
        ):
            counts.update(added - removed)
            for artifact in removed - added:
                counts[artifact] -= 1
                if not counts[artifact]:
                    del counts[artifact]

    def is_only_old(self, artifact: str) -> bool:
        return artifact in self.old and artifact not in self.kept

    def only_old(self) -> set[ArtifactId]:
        return self.old.keys() - self.kept.keys()


class Versions:
    """Knows which versions the settings keep. `update` finds out what is kept; the other methods
    answer from its last result."""

    def __init__(
        self,
        folder: Path | None,
        keep: int | None,
        keep_for_s: float | None,
        follow: Collection[str] = (),
        pods: PodUse | None = None,
    ) -> None:
        path = folder / VERSIONS_FILE if folder is not None else None
        self._file = NeededFile(path, dict[str, list[Version]])
        self._keep, self._keep_for_s = keep or 0, keep_for_s or 0.0
        self._followed = all_tags(follow)
        self._by_name = self._file.load() or {}
        """The versions that were on this machine at the last `remember`, by NAME."""
        times = [version.published_s for versions in self._by_name.values() for version in versions]
        self._clock = SavedClock(folder, known_s=max(times, default=math.inf))
        self._good: dict[str, set[str]] = {}
        """By NAME, the versions that were in use successfully."""
        for name, versions in self._by_name.items():
            self._good[name] = {version.artifact for version in versions if version.is_good}
        self.on_success: Callable[[], None] = lambda: None
        """Called when a version is first known to be good, or pods use other versions than before:
        an earlier one may be surplus now."""
        self._pods = pods
        self._updating = asyncio.Lock()
        self._revision: int | None = None
        """The revision of the names at the last `update`."""
        self._judged_s = 0.0
        """When all names were judged last."""
        self._due: set[str] = set()
        """NAMEs to judge."""
        self._verdicts: dict[str, _Verdict] = {}
        self._of_all, self._of_followed = _Tally(), _Tally()
        self._to_install = _Tally()
        """The tally of the followed NAMEs, without regard to pods."""
        self._old_up_to: dict[str, int] = {}
        """By NAME, the highest version that is outdated."""

    @property
    def is_limited(self) -> bool:
        """Whether `keep` or `keep_for` is set. Without them no version is surplus."""
        return bool(self._keep or self._keep_for_s)

    def apply(self, settings: Settings) -> None:
        """Take over new settings. No version is surplus until `update` has judged it by them."""
        rules = settings.keep or 0, settings.keep_for_s or 0.0, all_tags(settings.follow)
        if rules != (self._keep, self._keep_for_s, self._followed):
            self._keep, self._keep_for_s, self._followed = rules
            self._revision = None
            self._of_all, self._of_followed, self._to_install = _Tally(), _Tally(), _Tally()
            for results in (self._due, self._verdicts, self._old_up_to):
                results.clear()

    def is_surplus(self, artifact: str) -> bool:
        """Whether no setting keeps an artifact, under any NAME it has."""
        return self._of_all.is_only_old(artifact)

    def is_unwanted(self, artifact: str) -> bool:
        """Like `is_surplus`, for the NAMEs that this machine follows."""
        return self._of_followed.is_only_old(artifact)

    def is_old(self, record: Publication, names: NameIndex) -> bool:
        """Whether its own NAME no longer keeps a version, and has not named it again since."""
        name = name_of(record.reference)
        verdict = self._verdicts.get(name)
        own = (r for r in names.of_artifact(record.artifact) if name_of(r.reference) == name)
        is_old = verdict is not None and record.artifact in verdict.old
        return is_old and all(map(self.has_judged, own))

    def has_judged(self, record: Publication) -> bool:
        """Whether the last `update` has judged a record."""
        verdict = self._verdicts.get(name_of(record.reference))
        return verdict is not None and (record.reference, record.version) in verdict.judged

    def surplus(self) -> set[ArtifactId]:
        """All surplus artifacts."""
        return self._of_all.only_old()

    def unwanted(self) -> set[ArtifactId]:
        """The artifacts that are not to be installed: all unwanted ones, and those that only pods
        keep. A volume gets these by itself, so the folder would have a second copy."""
        return self._to_install.only_old()

    def is_followed(self, artifact: ArtifactId) -> bool:
        """Whether a followed NAME keeps an artifact."""
        return artifact in self._of_followed.kept

    def old(self) -> list[ArtifactId]:
        """The artifacts that at least one of their NAMEs no longer keeps."""
        return list(self._of_all.old)

    def deleted(self) -> tuple[Deleted, ...]:
        """The highest outdated version of each NAME. The fleet needs it, so that it does not miss
        the deleted artifacts on this machine."""
        last = heapq.nlargest(RELEASES_MAX, self._old_up_to.items(), key=itemgetter(1))
        return tuple(Deleted(name=name, up_to=up_to) for name, up_to in last)

    def known(self) -> set[ArtifactId]:
        """All recorded artifacts."""
        return {version.artifact for versions in self._by_name.values() for version in versions}

    def succeeded(self, name: str, artifact: str) -> None:
        """Record that a version of a NAME is in use somewhere, and that its hook, if any,
        succeeded."""
        good = self._good.setdefault(name, set())
        if artifact not in good:
            good.add(artifact)
            self._due.add(name)
            self.on_success()

    def look_for_pods(self) -> None:
        """Have the outdated versions compared with what pods use. The next `update` applies it."""
        if self._pods is not None:
            self._pods.look_at([v for verdict in self._verdicts.values() for v in verdict.outdated])
            self._note_use()

    def on_use_changed(self) -> None:
        """Note that more is known of the versions that pods use."""
        self._note_use()
        self.on_success()

    def _note_use(self) -> None:
        """Find the NAMEs that spare other versions than pods use."""
        for name, verdict in self._verdicts.items():
            if self._unused(verdict.outdated) != verdict.old:
                self._due.add(name)

    def _unused(self, outdated: Collection[Outdated]) -> set[ArtifactId]:
        return {v.artifact for v in outdated if self._pods is None or not self._pods.may_use(v)}

    # --- which are kept --------------------------------------------------------------------------

    async def update(self, names: NameIndex) -> None:
        """Judge the versions of the NAMEs that have changed; from time to time, of all. Names that
        arrive meanwhile are judged too, or the caller would take old versions for kept ones."""
        async with self._updating:
            now_s, pace = self._clock(), LoopTurns()
            if self._keep_for_s and abs(now_s - self._judged_s) >= JUDGE_EVERY_S:
                self._revision = None
            while self.is_limited and (self._due or self._revision != names.revision):
                if self._revision != names.revision:
                    self._note_changes(names, now_s)
                    continue
                name = self._due.pop()
                self._judge(name, names, now_s)
                await pace.step()

    def _note_changes(self, names: NameIndex, now_s: float) -> None:
        """Find the NAMEs that are due."""
        changed = names.changed_since(self._revision) if self._revision is not None else None
        self._revision = names.revision
        if changed is None:
            self._judged_s = now_s
            changed = [record.reference for record in names.records()]
            self._due |= self._by_name.keys() | self._verdicts.keys()
        self._due.update(map(name_of, changed))

    def _judge(self, name: str, names: NameIndex, now_s: float) -> None:
        """Find out which versions of a NAME are kept."""
        present = names.present(name)
        kept = {record.artifact for record in present if is_pointer(record.reference)}
        if pushed := [record for record in present if not is_pointer(record.reference)]:
            kept.add(max(pushed, key=rank).artifact)  # a rollback must not cost a staged version
        is_activated = any(record.reference == f"{name}:{CURRENT}" for record in present)
        if is_activated or self._keep > 1:
            kept.update(self._for_rollbacks(name, names, is_activated=is_activated))
        versions = self._versions_named(name, names)
        kept.update([version.artifact for version in versions if version.is_good][:1])
        newer_s = math.inf
        for place, version in enumerate(versions):
            is_young = self._keep_for_s > 0.0 and now_s - newer_s < self._keep_for_s
            if place < max(1, self._keep) or is_young:
                kept.add(version.artifact)
            newer_s = named_s(version.published_s, version.version, now_s)
        judged = {(record.reference, record.version) for record in present}
        outdated = [
            Outdated(name, v.artifact, v.published_s) for v in versions if v.artifact not in kept
        ]
        old = self._unused(outdated)
        kept.update(version.artifact for version in outdated if version.artifact not in old)
        verdict = _Verdict(kept, old, judged, outdated)
        self._old_up_to.pop(name, None)
        if (plain := verdict.without_pods()).old:
            self._old_up_to[name] = max(v.version for v in versions if v.artifact in plain.old)
        before = self._verdicts.pop(name, _Verdict(set(), set()))
        if versions:
            self._verdicts[name] = verdict
        self._of_all.exchange(before, verdict)
        if follows(self._followed, f"{name}:{CURRENT}"):
            self._of_followed.exchange(before, verdict)
            self._to_install.exchange(before.without_pods(), plain)

    def _for_rollbacks(
        self, name: str, names: NameIndex, *, is_activated: bool
    ) -> list[ArtifactId]:
        """The earlier versions that the history of a NAME needs. Only the one to which a rollback
        leads is fetched again. The others are needed if that one, or the active one, turns out to
        be bad."""
        here = {version.artifact for version in self._by_name.get(name, ())}
        history = history_of(names, name, here)
        earlier, active = history.earlier(), history.active
        is_rebuilt = active is not None and any(e.tag == active.tag for e in earlier[:1])
        has_proved = (
            active is not None
            and active.artifact in self._good.get(name, ())
            and active.result != "failed"
            and not history.trial
        )
        spare = [history.last_good(), history.before_tag() if is_rebuilt else None]
        if is_activated and not has_proved:
            spare += earlier[1:2]
            if history.trial or active is None or active.result != "failed":
                spare.append(history.before_rollout())  # the rollout may still undo itself
        needed = [] if history.repeats_rollback() else earlier[:1]
        needed += [entry for entry in (*earlier[:1], *spare) if entry and entry.artifact in here]
        previous = names.get(f"{name}:{PREVIOUS}")
        # the next activation begins by pointing `previous` at the active version
        names_no_earlier = previous is None or (active and previous.artifact == active.artifact)
        if self._keep <= 1 and names_no_earlier:
            # The first activation found no earlier version at its origin. Nothing was kept for a
            # rollback until then, so a version that was given up may be on no machine.
            kept = self._verdicts[name].kept if name in self._verdicts else here
            needed = [entry for entry in needed if entry.artifact in kept]
        return [ArtifactId(entry.artifact) for entry in needed]

    def _versions_named(self, name: str, names: NameIndex) -> list[Version]:
        """Recorded and present versions of a NAME: each artifact once, the newest first."""
        found = {version.artifact: version for version in self._by_name.get(name, ())}
        good = self._good.get(name, set())
        present = names.present(name)
        named = {record.artifact for record in present}
        for record in names.of_name(name):
            if record.artifact not in named:
                found.pop(record.artifact, None)
        for record in present:
            known = found.get(record.artifact)
            # `previous` comes just before `current`, and must not displace what that will name
            version = 0 if is_previous(record.reference) else record.version
            if known is None or known.version < version:
                found[record.artifact] = Version(version, record.published_s, record.artifact)
        versions = [
            msgspec.structs.replace(version, is_good=version.artifact in good)
            for version in found.values()
        ]
        return sorted(versions, reverse=True)

    # --- the record ------------------------------------------------------------------------------

    async def remember(self, names: NameIndex, stored: Collection[str]) -> None:
        """Record the versions that are on this machine."""
        due = {
            name_of(record.reference)
            for artifact in stored
            for record in names.of_artifact(artifact)
        }
        known: dict[str, list[Version]] = {}
        pace = LoopTurns()
        for name in due | self._by_name.keys():
            versions = [
                version
                for version in self._versions_named(name, names)
                if version.artifact in stored
            ]
            if versions:
                known[name] = versions
            await pace.step()
        if known != self._by_name:
            self._by_name = known
            await in_thread(self._save, known)
        elif self._clock.is_due():
            await in_thread(self._clock.save)

    def _save(self, known: dict[str, list[Version]]) -> None:
        """Save the clock and the known versions. A disk error is only logged: then a version whose
        tag has moved may be deleted too early."""
        self._clock.save()
        self._file.save(known)
