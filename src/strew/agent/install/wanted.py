"""What belongs in the folder of a node that follows names, by place.

It depends on the known names, the patterns and the layout, and on the owner of a place that several
NAMEs want. After a change of names, only the places are looked at that the changed names name, or
named before, and those that are refused to a NAME.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from strew.agent.install.followed_names import FollowedNames
from strew.agent.install.places import Places
from strew.api.server.loop_turns import LoopTurns
from strew.discovery.announce.patterns import name_of
from strew.logs import Logger
from strew.protocol.envelope import is_history
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import Position, is_active_name

_log = Logger(__name__)


class InstalledEarlier(NamedTuple):
    """The record by which something was put in place before a restart."""

    version: int
    reference: str


class Refusal(NamedTuple):
    """The version of a NAME that may not have its place."""

    record: Publication
    reason: str


class Wanted:
    """Keeps track of the version that belongs in each place. `by_place` and `refused` are valid
    after each `update`."""

    def __init__(self, places: Places) -> None:
        self._terms: tuple[tuple[str, ...], Position] | None = None
        """The patterns and the machine's position at the last `update`."""
        self._places = places
        self.by_place: dict[str, Publication] = {}
        self.refused: dict[str, list[Refusal]] = {}
        self._by_artifact: dict[str, str] = {}
        """The place of each artifact in `by_place`: there is one for each file name or artifact."""
        self._named: dict[str, str] = {}
        """The place of each followed name that is not withdrawn."""
        self._revision: int | None = None
        self._surplus: Collection[str] = frozenset()
        self._earlier: dict[str, InstalledEarlier] = {}
        """By place, what was installed before a restart, until its name is known again. No older
        version may take its place."""
        self._due: set[str] = set()
        """Places to look at."""
        self._moved: set[str] = set()
        """Places where something else belongs since the last `update` that was not cancelled."""

    def __contains__(self, artifact: object) -> bool:
        return artifact in self._by_artifact

    def places_of(self, artifacts: Iterable[str]) -> set[str]:
        """The places of those of these artifacts that belong in one."""
        return {self._by_artifact[artifact] for artifact in artifacts if artifact in self}

    def set_earlier(self, earlier: Mapping[str, InstalledEarlier]) -> None:
        """Replace what was put in place before a restart."""
        self._due |= self._earlier.keys() | earlier.keys()
        self._earlier = dict(earlier)

    def look_again(self, place: str) -> None:
        """Have the next `update` look at a place, whose owner may have changed."""
        self._due.add(place)

    async def update(self, names: FollowedNames, surplus: Collection[str]) -> set[str]:
        """Take over changed names; `surplus` are artifacts that are not to be kept. Returns the
        places where something else belongs now, or the same by another record."""
        terms = names.patterns, names.position
        changed = names.changed_since(self._revision if terms == self._terms else None)
        self._terms, self._revision = terms, names.revision
        if changed is None:
            changed = [*self._named, *names.references()]
        due = self._due
        if changed:  # an owner may have given up a name that was not known since the start
            due.update(self.refused)
        for reference in changed:
            record = names.get(reference)
            before = self._named.pop(reference, None)
            if before is not None:
                due.add(before)
            if record is not None and record.name and not is_withdrawn(record):
                self._named[reference] = self._places.place_of(record)
                due.add(self._named[reference])
        deciding = (r for r in changed if (is_active_name(r) or is_history(r)) and names.has(r))
        for name in set(map(name_of, deciding)):
            due.update(map(self._places.place_of, names.one_of_each_file(name)))  # may be held back
        if surplus != self._surplus:
            for artifact in set(surplus) ^ set(self._surplus):
                due.update(map(self._places.place_of, names.of_artifact(artifact)))
            self._surplus = surplus
        if self._earlier:
            known = set(changed)
            due.update(
                place
                for place, publication in self._earlier.items()
                if publication.reference in known
            )
        pace = LoopTurns()
        while due:
            place = due.pop()
            try:
                await self._places.find_owner(place, names)
            except BaseException:
                due.add(place)
                raise
            record = self._at(place, names)
            if record != self.by_place.get(place):
                self._put(place, record)
                self._moved.add(place)
            await pace.step()
        moved, self._moved = self._moved, set()
        return moved

    def _at(self, place: str, names: FollowedNames) -> Publication | None:
        """The record that says what belongs in a place."""
        record = self._admitted(place, names)
        earlier = self._earlier.get(place)
        if earlier is not None:
            known = names.get(earlier.reference)
            is_known = known is not None and known.version >= earlier.version
            if is_known or not names.has(earlier.reference):
                del self._earlier[place]
            elif record is not None and record.version < earlier.version:
                _log.warning(
                    "not installed: the version in its place has a later date",
                    reference=record.reference,
                    installed=earlier.reference,
                    hint="this is harmless if the installed version was pushed last. If not, "
                    "push again; if a clock was ahead, delete the installed files and restart",
                )
                return None  # the name of the installed one is not known again yet
        return record

    def _admitted(self, place: str, names: FollowedNames) -> Publication | None:
        """The first record of a place that is kept and not refused. Notes the refused ones."""
        by_name: dict[str, Publication] = {}
        for record in self._places.names_at(place, names):
            if record.artifact not in self._surplus:
                by_name.setdefault(name_of(record.reference), record)
        judged = [Refusal(r, self._places.refusal(r, names)) for r in by_name.values()]
        self.refused.pop(place, None)
        if refused := [refusal for refusal in judged if refusal.reason]:
            self.refused[place] = refused
        return next((record for record, reason in judged if not reason), None)

    def _put(self, place: str, record: Publication | None) -> None:
        before = self.by_place.pop(place, None)
        if before is not None and self._by_artifact.get(before.artifact) == place:
            del self._by_artifact[before.artifact]
        if record is not None:
            self.by_place[place] = record
            self._by_artifact[record.artifact] = place
