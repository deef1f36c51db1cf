"""Keeps `strew rm` from making a rejected version active again.

A machine with the layout `flat` installs the last name of each file, and one with the layout
`releases` activates the last pointer that applies to it. When that name is removed, the name before
it counts again, even if its hook has failed or it was rolled back.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport
from strew.client.output.listener import Listener
from strew.client.release.history import read_history
from strew.client.release.pointing import Pointing, require_files
from strew.client.release.waves import keeps_versions
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follows, name_of
from strew.errors import ConfigurationError
from strew.protocol.history import History
from strew.protocol.publication import Publication, rank
from strew.protocol.releases import CURRENT, applies, is_pointer, is_previous, number_of
from strew.protocol.tags import tag_in
from strew.settings.settings import Settings


class _Follower(NamedTuple):
    """What decides which version a machine runs. Only the layout `releases` has a `wave`: the
    machine's label and its number."""

    patterns: tuple[str, ...]
    wave: tuple[str, int] | None = None

    def choice(self, records: Iterable[Publication], file: str) -> Publication | None:
        """The record that decides what the machine runs, or has under this `file` name."""
        if self.wave is None:
            own = (r for r in records if r.name == file and follows(self.patterns, r.reference))
        else:
            own = (r for r in records if applies(r.reference, *self.wave))
        return max(own, key=lambda r: (not is_previous(r.reference), rank(r)), default=None)


def _follower(node: NodeReport) -> _Follower:
    if node.deployment is None or not keeps_versions(node):
        return _Follower(tuple(node.follows))
    return _Follower(tuple(node.follows), (node.deployment.wave, number_of(node.id)))


class Removal:
    """Prepares the removal of some of these `names`, one after the other."""

    def __init__(
        self, process: NodeClient, settings: Settings, names: Iterable[Publication], out: Listener
    ) -> None:
        self._process = process
        self._settings = settings
        self._out = out
        self._names: dict[str, dict[str, Publication]] = {}
        """The records that are left, by NAME and reference."""
        for record in names:
            self._put(record)
        self._histories: dict[str, History] = {}
        self._followers: set[_Follower] | None = None

    def _put(self, record: Publication) -> None:
        self._names.setdefault(name_of(record.reference), {})[record.reference] = record

    def number_of(self, reference: str) -> int:
        """Sort key. If the oldest name is removed first, no machine returns to one on the way."""
        record = self._names.get(name_of(reference), {}).get(reference)
        return record.version if record is not None else 0

    def on_removed(self, record: Publication) -> None:
        self._names.get(name_of(record.reference), {}).pop(record.reference, None)

    async def prepare(self, removed: Publication) -> None:
        """If a NAME was only ever pushed, and its machines would return to a rejected version,
        activate the last good one. Raises ConfigurationError, and changes nothing, if a machine
        would return to a rejected version all the same."""
        name = name_of(removed.reference)
        records = self._names.get(name, {})
        if len(records) < 2 or not removed.name:
            return
        if name not in self._histories:
            self._histories[name] = (await read_history(self._process, name)).history
        history, current = self._histories[name], f"{name}:{CURRENT}"
        if not any(map(history.is_rejected, history.activations)):
            return
        before = list(records.values())
        after = [record for record in before if record.reference != removed.reference]
        followers, good = await self._followers_of(before), None
        if current not in records and not history.staging:
            followers.append(anyone := _Follower((f"{name}:*",)))  # programs follow it too
            if _rejected_for(anyone, removed, before, after, history):
                good = _last_good(history, after, removed.name)
        if good is not None:
            after.append(replace(good, reference=current, version=removed.version + 1))
        for follower in followers:
            if rejected := _rejected_for(follower, removed, before, after, history):
                raise ConfigurationError(
                    f"{removed.reference} is not removed: machines would return to "
                    f"{rejected.reference}, which has failed or was rolled back",
                    hint=f"remove both: strew rm {rejected.reference} {removed.reference}",
                )
        if good is not None:
            await self._activate(good)

    async def _followers_of(self, records: Sequence[Publication]) -> list[_Follower]:
        """The followers of any of these records, also those that are away."""
        if self._followers is None:
            running = await self._process.nodes(deployments=True)
            away = await self._process.away(returning=True)
            self._followers = set(map(_follower, (*running, *away)))
        patterns = {follower.patterns for follower in self._followers}
        followed = {own for own in patterns if any(follows(own, r.reference) for r in records)}
        return [follower for follower in self._followers if follower.patterns in followed]

    async def _activate(self, version: Publication) -> None:
        name, artifact = name_of(version.reference), ArtifactId(version.artifact)
        await require_files(self._process, name, artifact, version.reference)
        pointing = Pointing(
            self._process, self._settings, name, artifact, lambda _: None, tag_in(version)
        )
        self._put(await pointing.make_current(await pointing.pointers(), self._out))
        self._out.warn(f"activated {version.reference}, because later versions have failed")


def _rejected_for(
    follower: _Follower,
    removed: Publication,
    before: Sequence[Publication],
    after: Sequence[Publication],
    history: History,
) -> Publication | None:
    """The record of a rejected version to which a follower would change."""
    old, new = follower.choice(before, removed.name), follower.choice(after, removed.name)
    if old is None or new is None or new.artifact == old.artifact:
        return None
    entry = history.last_of(new.artifact, "" if is_pointer(new.reference) else tag_in(new))
    return new if entry is not None and history.is_rejected(entry) else None


def _last_good(history: History, records: Sequence[Publication], file: str) -> Publication | None:
    """The record of the last earlier version of a file that is fit to be active."""
    builds = {(str(r.artifact), tag_in(r)): r for r in records if r.name == file}
    return next(filter(None, (builds.get((e.artifact, e.tag)) for e in history.earlier())), None)
