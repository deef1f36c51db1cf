"""Completes the saved history of a NAME with what its other records say.

The saved history may lag behind. So a command may be killed at any point, and a NAME that is
pushed only once needs no saved history.
"""

from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from strew.protocol.history import (
    ACTIVATIONS_MAX,
    Activation,
    History,
    SavedHistory,
    short_id,
    with_moments,
)
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication, is_withdrawn, rank
from strew.protocol.releases import CURRENT, PREVIOUS, is_active_name, is_pointer
from strew.protocol.tags import Tags, tag_in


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
    if its activation was saved without a mark."""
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
        for entry, moment in with_moments(history)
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
    """Add what was active before `current`, if the record does not know it because its activation
    was not saved in the history."""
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
        self._known = {short_id(artifact): (artifact, "", False) for artifact in stored}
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
                self._known[short_id(record.artifact)] = record.artifact, tag, is_withdrawn(record)
            elif not is_withdrawn(record):
                self._known[short_id(record.artifact)] = record.artifact, "", False

    def __call__(self, history: History) -> History:
        return replace(history, activations=tuple(map(self._described, history.activations)))

    def _described(self, entry: Activation) -> Activation:
        artifact, tag, removed = self._known.get(
            short_id(entry.artifact), (entry.artifact, "", True)
        )
        tag = entry.tag or tag or self._former_tag(artifact)
        if (own := self._by_tag.get(tag)) is not None and entry.is_of(own.artifact):
            removed = is_withdrawn(own)
        is_exact = entry.is_exact or self._tags.of_artifact(artifact) == [tag]
        return replace(entry, artifact=artifact, tag=tag, removed=removed, is_exact=is_exact)
