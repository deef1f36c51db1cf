"""The history of a NAME: its last activations with their results, and where a rollback leads.

The history is saved as a record (strew.protocol.records), so nothing is downloaded for it.
`NAME:previous` follows from the history. Of two records that are saved at once without a shared
database, the later replaces the other.

A version is a tag, and a *build* is a tag with the artifact that it named. Each activation is of
one build. The tags are saved in a second record (strew.protocol.tags).

The records may lag behind. What is active now follows from the other names
(strew.protocol.releases), and strew.protocol.current_history adds it.

Two neighbouring activations are a rollout: the version before it, and the version after it. A
rollback first marks the activation that it is `leaving`, and only then moves the names. So nobody
sees its target active without knowing that a rollback has led there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Annotated, Final, Literal

import msgspec
from msgspec.structs import replace

from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.protocol.publication import Count
from strew.protocol.releases import (
    Deployment,
    Release,
)
from strew.protocol.tags import Mark, files_key, moment_key, tag_key

ACTIVATIONS_MAX: Final = 10
"""The most activations in a history: as many as fit into the 255 characters of a file name."""

Result = Literal["unknown", "succeeded", "failed"]
"""The result of an activation. `failed`: the hook has failed on at least half of the machines on
which it ended, or the rollout undid itself. `unknown`: no machine has reported a result."""

ID_BYTES: Final = 12
"""The record has only the beginning of each artifact's id. To make another artifact that begins
alike takes 2**96 attempts."""

_ShortId = Annotated[str, msgspec.Meta(pattern=r"^blake3:[0-9a-f]{24}(?:[0-9a-f]{40})?\Z")]


class Activation(msgspec.Struct, frozen=True, kw_only=True):
    """A version became active at `activated_s`, in unix time: on all machines, or if it is
    `partial`, on some waves only. `rolled_back`: a rollback has left it for an earlier version.
    `leaving`: a rollback has begun to leave it, and no command has seen that succeed. `aborted`:
    that rollback was a command of its own, and the rollout had not ended. `undone`: the rollout
    has undone itself, and no `strew rollback NAME` has continued that.

    Unless it `is_exact`, the `tag` was not saved: it is one of several with these files, or empty.
    A `removed` build was unpublished, or is stored nowhere since its tag was pushed again; then
    only the beginning of `artifact` may be known."""

    artifact: _ShortId
    activated_s: Count
    result: Result = "unknown"
    partial: bool = False
    rolled_back: bool = False
    leaving: bool = False
    tag: Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9._-]{0,128}\Z")] = ""
    removed: bool = False
    is_exact: bool = False
    aborted: bool = False
    undone: bool = False

    @property
    def build(self) -> tuple[str, str]:
        """The beginning of the artifact's id, and the tag."""
        return short_id(self.artifact), self.tag

    @property
    def is_unnamed(self) -> bool:
        """Whether only the beginning of the artifact's id is known."""
        return self.artifact == short_id(self.artifact)

    def is_of(self, artifact: str, tag: str = "") -> bool:
        """Whether this is an activation of that build. A tag that is not known matches any."""
        is_other = bool(tag and self.tag) and tag != self.tag
        return short_id(self.artifact) == short_id(artifact) and not is_other


class History(msgspec.Struct, frozen=True, kw_only=True):
    """The activations of a NAME, the oldest first; the last one is in force.

    `staging`: the newest version was staged, so it is not active without `NAME:current`. `trial`: a
    rollout has begun, and has not ended."""

    activations: Annotated[tuple[Activation, ...], msgspec.Meta(max_length=ACTIVATIONS_MAX)] = ()
    staging: bool = False
    trial: bool = False

    # --- where a rollback leads ------------------------------------------------------------------

    @property
    def active(self) -> Activation | None:
        """The last activation on all machines."""
        return next((entry for entry in reversed(self.activations) if not entry.partial), None)

    @property
    def last(self) -> Activation | None:
        """The last activation, on all machines or on some."""
        return self.activations[-1] if self.activations else None

    @property
    def left(self) -> Activation | None:
        """The activation that the last one has replaced."""
        return self.activations[-2] if len(self.activations) > 1 else None

    @property
    def is_rolling_back(self) -> bool:
        """Whether the last change is a rollback that has not succeeded. One from a failed version
        to another failed one is over: there is nothing to wait for."""
        is_begun = self.left is not None and self.left.leaving
        return is_begun and not all(map(self.has_failed, self.activations[-2:]))

    def is_released(self, artifact: str, tag: str) -> bool:
        """Whether a version is active on all machines, and the rollout that led there has ended."""
        active = self.active
        is_active = active is not None and active.is_of(artifact, tag)
        return is_active and not (self.trial and active is self.last)

    def last_of(self, artifact: str, tag: str) -> Activation | None:
        """The last activation of a build, or without an `artifact`, of any build of the tag."""
        entries = reversed(self.activations)
        return next(
            (e for e in entries if (e.is_of(artifact, tag) if artifact else e.tag == tag)), None
        )

    def success_of(self, entry: Activation) -> Activation | None:
        """The last activation in which the version of `entry` has succeeded on all machines."""
        found = (e for e in reversed(self.activations) if e.is_of(*entry.build) and not e.partial)
        return next((other for other in found if other.result == "succeeded"), None)

    def has_failed(self, entry: Activation) -> bool:
        """Whether an activation has failed, and its version has never succeeded. A failed return to
        a good version says more about the machines, or a service that they need."""
        return entry.result == "failed" and self.success_of(entry) is None

    def is_rejected(self, entry: Activation) -> bool:
        """Whether only a push or an activation may make the version of `entry` active again."""
        return entry.rolled_back or self.has_failed(entry)

    def earlier(self) -> list[Activation]:
        """The versions that were active on all machines, are fit for it, and have other files than
        the last activation. The last comes first."""
        return [
            entry
            for entry in self._replaced()
            if not (self.is_rejected(entry) or entry.removed)
            if not entry.is_of(self.activations[-1].artifact)
        ]

    def rollback_target(self) -> Activation | None:
        """Where a rollback leads. After a partial rollout, that is what the other machines have."""
        if self.activations and self.activations[-1].partial:
            return self.active
        return next(iter(self.earlier()), None)

    def before_tag(self) -> Activation | None:
        """Where a rollback leads that leaves every build of the last activation's tag."""
        ways = self.rollback_target(), *self.earlier()
        tag = self.last.tag if self.last is not None else ""
        return next((way for way in ways if way and not (tag and way.tag == tag)), None)

    def repeats_rollback(self, *, further: bool = False) -> bool:
        """Whether `strew rollback NAME` repeats the last change: a rollback that has not succeeded,
        or without `further`, one that a command has made."""
        left = self.left
        is_by_command = left is not None and left.rolled_back and not left.undone
        return self.is_rolling_back or (is_by_command and not further)

    def next_rollback(self, *, further: bool = False) -> Activation | None:
        """Where `strew rollback NAME` leads."""
        return self.last if self.repeats_rollback(further=further) else self.rollback_target()

    def before_rollout(self) -> Activation | None:
        """Where the undoing of a failed rollout leads: to what was active before it, whatever its
        result. If that is gone, or was rolled back, to the version before it."""
        before = next(iter(self._replaced()), None)
        if before is None or before.removed or before.rolled_back or self.activations[-1].partial:
            return self.rollback_target()
        return before

    def last_good(self) -> Activation | None:
        """The first of the `earlier` versions that is known to have succeeded."""
        return next(filter(self.success_of, self.earlier()), None)

    def _replaced(self) -> list[Activation]:
        """The last activation on all machines of each inactive build, the last first."""
        last: dict[tuple[str, str], Activation] = {}
        for entry in reversed(self.activations):
            if not entry.partial:
                last.setdefault(entry.build, entry)
        return list(last.values())[1:]

    # --- changes ---------------------------------------------------------------------------------

    def activating(
        self,
        artifact: str,
        at_s: float,
        tag: str = "",
        *,
        is_exact: bool = True,
        partial: bool = False,
    ) -> History:
        """The history with one more activation. If the last activation is of the same build, it
        is continued instead."""
        entries = list(self.activations)
        if entries and entries[-1].is_of(artifact, tag):
            entries[-1] = replace(entries[-1], partial=partial and entries[-1].partial)
        else:
            entries = [replace(entry, leaving=False) for entry in entries]
            if not partial and (way := self._target_of_begun_rollback(artifact, tag)) is not None:
                entries[-1] = replace(entries[-1], leaving=True, rolled_back=True)
                for place in self._builds_passed(way):
                    entries[place] = replace(entries[place], rolled_back=True)
            new = Activation(artifact=artifact, activated_s=int(at_s), partial=partial)
            entries.append(replace(new, tag=tag, is_exact=is_exact and bool(tag)))
        longer = replace(self, activations=tuple(entries))
        if len(entries) <= ACTIVATIONS_MAX:
            return longer
        # a row of failures must not push out the versions that a rollback needs
        ways = (longer.rollback_target(), longer.before_tag(), longer.last_good())
        needed = [entry for entry in (longer.active, *longer.earlier()[:2], *ways) if entry]
        needed += filter(None, [longer.success_of(entry) for entry in needed])
        spare = (n for n, old in enumerate(entries[:-2]) if all(old is not e for e in needed))
        del entries[next(spare, 0)]
        return replace(self, activations=tuple(entries))

    def _target_of_begun_rollback(self, artifact: str, tag: str) -> Activation | None:
        """The earlier activation of a build, if a rollback has begun that may lead there."""
        if self.last is None or not self.last.leaving:
            return None
        ways = self.rollback_target(), self.before_rollout(), self.before_tag()
        return next((way for way in ways if way is not None and way.is_of(artifact, tag)), None)

    def _builds_passed(self, way: Activation) -> Iterator[int]:
        """The places of the other builds that a rollback to `way` leaves too: those of the last tag
        since then, and all with the last files."""
        *earlier, last = self.activations
        leaves_tag, leaves_files = last.tag not in ("", way.tag), not way.is_of(last.artifact)
        for place, entry in reversed(list(enumerate(earlier))):
            leaves_tag &= entry is not way
            if entry.tag == last.tag:
                if leaves_tag:
                    yield place
            elif leaves_files and entry.is_of(last.artifact):
                yield place

    def leaving(self, artifact: str, tag: str = "", *, failed: bool = False) -> History:
        """The history in which a rollback begins, if the last activation is of this build. A
        rollout that has `failed` undoes itself."""
        last = self.last
        if last is None or not last.is_of(artifact, tag):
            return self
        is_undone = failed or (last.leaving and not last.aborted and last.result == "failed")
        result = "failed" if failed else last.result
        is_aborted = self.trial and not is_undone
        last = replace(last, leaving=True, result=result, aborted=is_aborted, undone=failed)
        return replace(self, activations=(*self.activations[:-1], last))

    def continuing(self) -> History:
        """The history in which `strew rollback NAME` continues the last rollback."""
        if self.left is None:
            return self
        continued = replace(self.left, undone=False), self.activations[-1]
        return replace(self, activations=(*self.activations[:-2], *continued))

    def aborting(self, artifact: str, tag: str) -> History:
        """The history in which the last rollout of a build is aborted, if a rollback leaves it."""
        own = self.last_of(artifact, tag)
        if own is None or not (own.rolled_back or own.leaving):
            return self
        entries = (replace(e, aborted=True) if e is own else e for e in self.activations)
        return replace(self, activations=tuple(entries))

    def arrived(self, artifact: str) -> History:
        """The history with the rollback to an artifact marked as successful, if that is the last
        change."""
        left, last = self.left, self.last
        if left is None or last is None or not last.is_of(artifact):
            return self
        arrived = replace(left, leaving=False), last
        return replace(self, activations=(*self.activations[:-2], *arrived))

    def with_results(self, name: str, deployments: Iterable[Deployment | None]) -> History:
        """The history with the results that machines report of this NAME: that of the last
        activation, and those that were not known yet when their version was replaced. Without
        reports a saved result stays."""
        reported = [deployment for deployment in deployments if deployment is not None]
        active = [r for deployment in reported for r in deployment.releases if r.name == name]
        late = [r for deployment in reported for r in deployment.replaced if r.name == name]
        # nothing else has a failure if the machines were away when the next version came
        failures = [r for deployment in reported for r in deployment.failures if r.name == name]
        machines = sum(any(r.name == name for r in (*d.releases, *d.failures)) for d in reported)
        entries = list(self.activations)
        for place in {entry.build: n for n, entry in enumerate(entries)}.values():
            entry = entries[place]
            if place == len(entries) - 1:
                entries[place] = _with_result(entry, self._about(place, active))
            elif entry.result == "unknown":
                entries[place] = _with_result(entry, self._about(place, active + late))
                failed = len(self._about(place, failures))
                if entries[place].result == "unknown" and failed and 2 * failed >= machines:
                    entries[place] = replace(entry, result="failed")
        return replace(self, activations=tuple(entries))

    def _about(self, place: int, releases: Iterable[Release]) -> list[Release]:
        """The reports about an activation: those of its files, unless they have the tag of another
        activation."""
        entry = self.activations[place]
        others = {e.tag for e in self.activations if e.is_of(entry.artifact)} - {entry.tag}
        return [r for r in releases if entry.is_of(r.artifact) and r.tag not in others]

    def marks(self) -> tuple[Mark, ...]:
        """The tags of the activations, to be saved."""
        return tuple(
            Mark(
                kind="activation",
                files=files_key(entry.artifact),
                moment=moment,
                tag=tag_key(entry.tag),
                is_exact=entry.is_exact,
                aborted=entry.aborted,
            )
            for entry, moment in with_moments(self)
            if entry.tag
        )


class SavedHistory(msgspec.Struct, frozen=True):
    """The record with the history of a NAME. It has no tags, and only the beginnings of ids."""

    name: str
    history: History


def _with_result(entry: Activation, releases: Iterable[Release]) -> Activation:
    states = [release.state for release in releases]
    failed, done = states.count("failed"), states.count("done")
    if not (failed or done):
        return entry
    return replace(entry, result="succeeded" if failed < done else "failed")


def with_moments(history: History) -> Iterator[tuple[Activation, int]]:
    """Each activation with its Mark.moment. Its place would not do: the history and the marks are
    separate records, and one may be saved without the other."""
    seen: Counter[tuple[str, int]] = Counter()
    for entry in history.activations:
        key = short_id(entry.artifact), entry.activated_s
        yield entry, moment_key(entry.activated_s, seen[key])
        seen[key] += 1


def short_id(artifact: str) -> str:
    """The part of an id that the record of a history keeps."""
    return artifact[: len(ARTIFACT_ID_PREFIX) + 2 * ID_BYTES]
