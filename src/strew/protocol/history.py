"""The history of a NAME: its last activations with their results, and where a rollback leads.

The history is saved as a record (strew.protocol.records), so nothing is downloaded for it.
A tag for each activation would have released nodes install old versions, and a new field would be
unsigned. `NAME:previous` follows from the history, because it holds the files on released nodes.
Of two records that are saved at once without a shared database, the later replaces the other.

A version is a tag, and a *build* is a tag with the artifact that it named. Each activation is of
one build. The tags are saved in a second record (strew.protocol.tags).

The records may lag behind. What is active now follows from the other names
(strew.protocol.releases), and `history_of` adds it. So a command may be killed at any point,
released commands may take turns with it, and a NAME that is pushed only once needs no record.

Two neighbouring activations are a rollout: the version before it, and the version after it. A
rollback first marks the activation that it is `leaving`, and only then moves the names. So nobody
sees its target active without knowing that a rollback has led there.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Annotated, Final, Literal

import msgspec
from msgspec.structs import replace

from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.protocol.publication import Count, Publication, is_withdrawn, rank
from strew.protocol.releases import (
    CURRENT,
    PREVIOUS,
    Deployment,
    Release,
    is_active_name,
    is_pointer,
)
from strew.protocol.tags import Mark, Tags, files_key, moment_key, tag_in, tag_key

if TYPE_CHECKING:
    from strew.protocol.name_index import NameIndex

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
    that rollback was a command of its own, and the rollout had not ended.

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

    @property
    def build(self) -> tuple[str, str]:
        """The beginning of the artifact's id, and the tag."""
        return _short(self.artifact), self.tag

    @property
    def is_unnamed(self) -> bool:
        """Whether only the beginning of the artifact's id is known."""
        return self.artifact == _short(self.artifact)

    def is_of(self, artifact: str, tag: str = "") -> bool:
        """Whether this is an activation of that build. A tag that is not known matches any."""
        is_other = bool(tag and self.tag) and tag != self.tag
        return _short(self.artifact) == _short(artifact) and not is_other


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

    def earlier(self, *, further: bool = False) -> list[Activation]:
        """The other versions that were active on all machines and are fit for it, the last first.

        A version that a rollback has left counts only if that rollback was the last change, so that
        a second rollback undoes the first. With `further` it does not count at all."""
        return [
            entry
            for entry in self._replaced()
            if not (self.has_failed(entry) or entry.removed)
            if not entry.rolled_back or (entry is self.left and not further)
        ]

    def rollback_target(self, *, further: bool = False) -> Activation | None:
        """Where a rollback leads. After a partial rollout, that is what the other machines have."""
        if self.activations and self.activations[-1].partial:
            return self.active
        return next(iter(self.earlier(further=further)), None)

    def before_tag(self) -> Activation | None:
        """Where a rollback leads that leaves every build of the last activation's tag."""
        ways = self.rollback_target(further=True), *self.earlier(further=True)
        tag = self.last.tag if self.last is not None else ""
        return next((way for way in ways if way and not (tag and way.tag == tag)), None)

    def next_rollback(self, *, further: bool = False) -> Activation | None:
        """Where `strew rollback NAME` leads: it continues a rollback that has not succeeded."""
        return self.last if self.is_rolling_back else self.rollback_target(further=further)

    def before_rollout(self) -> Activation | None:
        """Where the undoing of a failed rollout leads: to what was active before it, whatever its
        result. If that is gone, or was rolled back, to the version before it."""
        before = next(iter(self._replaced()), None)
        if before is None or before.removed or before.rolled_back or self.activations[-1].partial:
            return self.rollback_target(further=True)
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
                # one that undoes another rollback goes forward
                entries[-1] = replace(entries[-1], leaving=True, rolled_back=not way.rolled_back)
                for place in self._builds_passed(way):
                    entries[place] = replace(entries[place], rolled_back=True)
            new = Activation(artifact=artifact, activated_s=int(at_s), partial=partial)
            entries.append(replace(new, tag=tag, is_exact=is_exact and bool(tag)))
        longer = replace(self, activations=tuple(entries))
        if len(entries) <= ACTIVATIONS_MAX:
            return longer
        # a row of failures must not push out the versions that a rollback needs
        ways = (longer.rollback_target(further=True), longer.before_tag(), longer.last_good())
        needed = [entry for entry in (longer.active, *longer.earlier()[:2], *ways) if entry]
        needed += filter(None, [longer.success_of(entry) for entry in needed])
        spare = (n for n, old in enumerate(entries[:-2]) if all(old is not e for e in needed))
        del entries[next(spare, 0)]
        return replace(self, activations=tuple(entries))

    def _target_of_begun_rollback(self, artifact: str, tag: str) -> Activation | None:
        """The earlier activation of a build, if a rollback has begun that may lead there."""
        if self.last is None or not self.last.leaving:
            return None
        ways = [self.rollback_target(), self.rollback_target(further=True)]
        ways += self.before_rollout(), self.before_tag()
        return next((way for way in ways if way is not None and way.is_of(artifact, tag)), None)

    def _builds_passed(self, way: Activation) -> Iterator[int]:
        """The places of the earlier builds of the last tag that a rollback to `way` leaves too."""
        *earlier, last = self.activations
        for place, entry in reversed(list(enumerate(earlier))):
            if entry is way or last.tag in ("", way.tag):
                return
            if entry.tag == last.tag:
                yield place

    def leaving(self, artifact: str, tag: str = "", *, failed: bool = False) -> History:
        """The history in which a rollback begins, if the last activation is of this build. A
        rollout that has `failed` undoes itself."""
        last = self.last
        if last is None or not last.is_of(artifact, tag):
            return self
        is_undone = failed or (last.leaving and not last.aborted and last.result == "failed")
        result = "failed" if failed else last.result
        last = replace(last, leaving=True, result=result, aborted=self.trial and not is_undone)
        return replace(self, activations=(*self.activations[:-1], last))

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
        """The reports about an activation. Released nodes report equal files by their oldest tag.
        So if no report has the tag, all count for the last activation of these files."""
        entry, *later = self.activations[place:]
        alike = [release for release in releases if entry.is_of(release.artifact)]
        own = [release for release in alike if release.tag == entry.tag]
        others = {e.tag for e in self.activations if e.is_of(entry.artifact)} - {entry.tag}
        if own or any(other.is_of(entry.artifact) for other in later):
            return [release for release in alike if release.tag not in others]
        return alike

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
            for entry, moment in _with_moments(self)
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


def _with_moments(history: History) -> Iterator[tuple[Activation, int]]:
    """Each activation with its Mark.moment. Its place would not do: released commands drop
    activations, and leave the marks as they are."""
    seen: Counter[tuple[str, int]] = Counter()
    for entry in history.activations:
        key = _short(entry.artifact), entry.activated_s
        yield entry, moment_key(entry.activated_s, seen[key])
        seen[key] += 1


def state_of(records: Iterable[Publication]) -> int:
    """A number that changes with each record of a NAME that may decide what is active. A change
    names it as the state that it replaces."""
    return max(
        (
            record.version
            for record in records
            if is_active_name(record.reference)
            or not (is_withdrawn(record) or is_pointer(record.reference))
        ),
        default=0,
    )


def history_of(
    names: NameIndex,
    name: str,
    stored: Iterable[str] = (),
    former_tag: Callable[[str], str] = lambda _: "",
) -> History:
    """The history of a NAME, from its records and all its tags. `stored` are artifacts that can be
    activated although their tag was pushed again. `former_tag` may know the tag of such an artifact
    if a released command has saved its activation."""
    by_tag = {tag_in(record): record for record in sorted(names.current_tags(name), key=rank)}
    saved, tags = names.find(SavedHistory, name), names.tags(name)
    describe = _Describer(by_tag, tags, stored, former_tag)
    history = _with_marks(saved.record.history, tags) if saved is not None else History()
    present = {tag: record for tag, record in by_tag.items() if not is_withdrawn(record)}
    current = present.get(CURRENT)
    if current is not None:
        bases = [current]
    elif history.staging:
        bases = []
    else:  # machines install each version as it is pushed
        versions = [r for r in present.values() if r.name and not is_pointer(r.reference)]
        unsaved = [r for r in versions[:-1] if saved is None or _is_later(r, saved.envelope)]
        bases = [*unsaved, *versions[-1:]][-ACTIVATIONS_MAX:]
    wave = _wave_in_force(list(present.values()), bases, tags)
    for record in filter(None, (*bases[-1:], wave)):
        if saved is not None and not _is_later(record, saved.envelope):
            history = _with_tag(
                history, history.last if record is wave else history.active, record, tags
            )
    history = describe(history)
    if current is not None and (previous := present.get(PREVIOUS)) is not None:
        # a `previous` that is newer than `current` belongs to an activation that is under way
        is_news = saved is None or current.version > max(previous.version, saved.envelope.version)
        history = _with_previous(history, previous, current, tags) if is_news else history
    for base in bases:
        active, (tag, is_exact, _) = history.active, tags.meaning(base)
        if active is None or not active.is_of(base.artifact, tag):
            history = history.activating(base.artifact, base.published_s, tag, is_exact=is_exact)
        elif wave is None and history.activations[-1].partial:  # the waves were withdrawn
            at_s = max(r.published_s for r in by_tag.values() if is_active_name(r.reference))
            history = history.activating(base.artifact, at_s, tag, is_exact=active.is_exact)
    if wave is not None:
        at_s, (tag, is_exact, _) = wave.published_s, tags.meaning(wave)
        history = history.activating(wave.artifact, at_s, tag, is_exact=is_exact, partial=True)
    return describe(history)


def _with_marks(history: History, tags: Tags) -> History:
    """Add the saved tags to a saved history."""
    entries = [
        replace(entry, tag=tag, is_exact=mark.is_exact, aborted=mark.aborted)
        if (mark := tags.mark("activation", entry.artifact, moment))
        and (tag := tags.tag_of(mark, entry.artifact))
        else entry
        for entry, moment in _with_moments(history)
    ]
    return replace(history, activations=tuple(entries))


def _with_tag(history: History, entry: Activation | None, name: Publication, tags: Tags) -> History:
    """Give an activation that was saved without a tag that of the name which keeps it in force."""
    if entry is None or entry.tag or not entry.is_of(name.artifact):
        return history
    tag, is_exact, _ = tags.meaning(name)
    new = replace(entry, tag=tag, is_exact=is_exact)
    entries = (new if other is entry else other for other in history.activations)
    return replace(history, activations=tuple(entries))


def _is_later(record: Publication, other: Publication) -> bool:
    """Whether a record was published after another. A renewal of its signature does not count."""
    return record.version > other.version and record.published_s >= other.published_s


def _wave_in_force(
    present: Sequence[Publication], bases: Sequence[Publication], tags: Tags
) -> Publication | None:
    """The last pointer, if it activates another version on some machines than the last of `bases`
    does on all."""
    pointer = next((r for r in reversed(present) if is_active_name(r.reference)), None)
    if pointer is None or not bases or pointer.artifact != bases[-1].artifact:
        return pointer
    return pointer if tags.meaning(pointer).tag != tags.meaning(bases[-1]).tag else None


def _with_previous(
    history: History, previous: Publication, current: Publication, tags: Tags
) -> History:
    """Add what was active before `current`, if the record does not know it: a released command has
    activated it, or one that could not save the history."""
    known = [entry for entry in history.activations if entry.is_of(previous.artifact)]
    way = history.activating(current.artifact, 0, tags.meaning(current).tag).rollback_target()
    if previous.artifact == current.artifact or (way is not None and way.is_of(previous.artifact)):
        return history
    if known and (known[-1].removed or known[-1].rolled_back or history.has_failed(known[-1])):
        return history
    tag = tags.meaning(previous).tag
    return history.activating(previous.artifact, previous.published_s, tag, is_exact=False)


class _Describer:
    """Completes activations with the whole id, a missing tag, and whether they were removed."""

    def __init__(
        self,
        by_tag: dict[str, Publication],
        tags: Tags,
        stored: Iterable[str],
        former_tag: Callable[[str], str],
    ) -> None:
        self._by_tag = by_tag
        self._tags = tags
        self._former_tag = former_tag
        self._known = {_short(artifact): (artifact, "", False) for artifact in stored}
        # the last counts: a pointer, a removed version, a version; of several tags the oldest
        for tag, record in sorted(
            by_tag.items(),
            key=lambda item: (
                not is_pointer(item[1].reference),
                not is_withdrawn(item[1]),
                -item[1].version,
            ),
        ):
            if not is_pointer(record.reference):
                self._known[_short(record.artifact)] = record.artifact, tag, is_withdrawn(record)
            elif not is_withdrawn(record):
                self._known[_short(record.artifact)] = record.artifact, "", False

    def __call__(self, history: History) -> History:
        return replace(history, activations=tuple(map(self._described, history.activations)))

    def _described(self, entry: Activation) -> Activation:
        artifact, tag, removed = self._known.get(_short(entry.artifact), (entry.artifact, "", True))
        tag = entry.tag or tag or self._former_tag(artifact)
        if (own := self._by_tag.get(tag)) is not None and entry.is_of(own.artifact):
            removed = is_withdrawn(own)
        is_exact = entry.is_exact or self._tags.of_artifact(artifact) == [tag]
        return replace(entry, artifact=artifact, tag=tag, removed=removed, is_exact=is_exact)


def _short(artifact: str) -> str:
    return artifact[: len(ARTIFACT_ID_PREFIX) + 2 * ID_BYTES]
