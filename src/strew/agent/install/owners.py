"""Remembers which NAME owns each file name in the folder of a node with the layout `flat`.

Names alone do not tell that: the owner's first version may be removed or its tag moved, and after a
restart another NAME may be heard of first. strew.discovery.announce.places has the rules.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from strew.agent.install.followed_names import FollowedNames
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import name_of
from strew.protocol.publication import Publication
from strew.store.system.saved import NeededFile
from strew.tasks import in_thread

OWNERS_FILE = "owners.json"


class Claim(NamedTuple):
    """The owner's record of the version that is in a place."""

    version: int
    reference: str
    artifact: ArtifactId

    @property
    def name(self) -> str:
        return name_of(self.reference)


class Owners:
    """The owners of places, saved in the data `folder` if there is one."""

    def __init__(self, folder: Path | None) -> None:
        self._file = NeededFile(folder and folder / OWNERS_FILE, dict[str, Claim])
        self._claims = self._file.load() or {}
        self._is_saved = True

    def restore(self, placed: Mapping[ArtifactId, str], accepted: Mapping[str, Claim]) -> None:
        """Compare the saved claims with the artifacts that are `placed` at a start. `accepted` are
        claims by the first name of each of them, for what was installed but not saved here."""
        saved, self._claims = self._claims, {}
        for artifact, place in placed.items():
            claim = saved.get(place)
            if claim is None or claim.artifact != artifact:
                claim = accepted.get(place, claim)
            if claim is not None:
                self._claims[place] = claim
        self._is_saved = self._claims == saved

    def holder(self, place: str, names: FollowedNames) -> Claim | None:
        """The claim on a place, unless its NAME is known to have given the place up."""
        claim = self._claims.get(place)
        if claim is None or any(name_of(r.reference) == claim.name for r in names.of_file(place)):
            return claim
        if not names.has(claim.reference):
            return None
        known = names.get(claim.reference)
        if known is None or known.version < claim.version or names.awaits_successor(claim.artifact):
            return claim
        del self._claims[place]
        self._is_saved = False
        return None

    def name_at(self, place: str) -> str:
        """The NAME that has last claimed a place; empty if none has."""
        claim = self._claims.get(place)
        return claim.name if claim is not None else ""

    def installed(self, record: Publication, names: FollowedNames) -> None:
        """Note that the files of a record are in their place. Of their NAMEs the owner keeps the
        place, or else the first one gets it."""
        holder, alike = self.holder(record.name, names), names.of_artifact(record.artifact)
        alike += [record] if record not in alike else []
        owner = holder.name if holder is not None else name_of(alike[0].reference)
        if own := [other for other in alike if name_of(other.reference) == owner]:
            claim = Claim(own[-1].version, own[-1].reference, record.artifact)
            self._is_saved &= self._claims.get(record.name) == claim
            self._claims[record.name] = claim

    async def save(self) -> None:
        """Write the claims if they have changed."""
        if not self._is_saved:
            self._is_saved = True
            if not await in_thread(self._file.save, dict(self._claims)):
                self._is_saved = False
