"""Keeps `strew rm` from making a rejected version active again.

A machine with the layout `flat` installs the last name of each file, and one with the layout
`releases` activates the last pointer that applies to it. When that name is removed, the name before
it counts again, even if its hook has failed or it was rolled back.

The removal of NAME:current takes all pointers of its NAME with it, and never installs anything.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport
from strew.client.output.listener import Listener
from strew.client.release.history import read_history
from strew.client.release.pointing import Pointing, require_files
from strew.client.release.waves import keeps_versions
from strew.content.digest import ArtifactId
from strew.content.reference import Name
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
        return max(own, key=_precedence, default=None)


def _precedence(record: Publication) -> tuple[Any, ...]:
    """Sort key: the last record is the one that counts."""
    return not is_previous(record.reference), rank(record)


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

    def in_order(self, names: Sequence[Name]) -> list[Name]:
        """The order in which no machine returns to one of these names on the way: the oldest first,
        and NAME:current last. Pointers that go with it are left out."""
        ending = {n.name for n in names if n.tag == CURRENT and self._record_of(n) is not None}

        def turn(name: Name) -> tuple[bool, int]:
            record = self._record_of(name)
            return name.tag == CURRENT, record.version if record is not None else 0

        own = (
            n for n in names if n.name not in ending or n.tag == CURRENT or not is_pointer(str(n))
        )
        return sorted(own, key=turn)

    def _record_of(self, name: Name) -> Publication | None:
        return self._names.get(name.name, {}).get(str(name))

    def on_removed(self, record: Publication) -> None:
        self._names.get(name_of(record.reference), {}).pop(record.reference, None)

    async def prepare(self, removed: Publication) -> list[Publication]:
        """Return the records to withdraw, in order, to remove a name. Raises ConfigurationError,
        and changes nothing, if machines would install a version that they must not."""
        if tag_in(removed) != CURRENT:
            await self._keep_from_rejected(removed)
            return [removed]
        known = self._names.get(name_of(removed.reference), {})
        records = [*(r for r in known.values() if r.reference != removed.reference), removed]
        await self._require_no_install(removed, records)
        pointers = (record for record in records if is_pointer(record.reference))
        return sorted(pointers, key=_precedence)

    async def _require_no_install(
        self, current: Publication, records: Sequence[Publication]
    ) -> None:
        """Raises ConfigurationError if a machine with the layout `flat` would install a version
        once its NAME has no pointers."""
        versions = [record for record in records if not is_pointer(record.reference)]
        due: dict[str, Publication] = {}
        for follower in await self._followers_of([current]) if versions else ():
            if follower.wave is None:
                own = [
                    record for record in versions if follows(follower.patterns, record.reference)
                ]
                due |= {record.reference: record for record in _held_back_by(current, own)}
        if references := [record.reference for record in sorted(due.values(), key=rank)]:
            raise ConfigurationError(
                f"{current.reference} is not removed: machines would install {references[-1]}",
                hint=f"remove them together: strew rm {' '.join(references)} {current.reference}",
            )

    async def _keep_from_rejected(self, removed: Publication) -> None:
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
        pointing = Pointing(self._process, self._settings, name, artifact, tag_in(version))
        self._put(await pointing.make_current(await pointing.pointers(), self._out))
        self._out.warn(f"activated {version.reference}, because later versions have failed")


def _held_back_by(current: Publication, versions: Sequence[Publication]) -> list[Publication]:
    """The versions with other files that only this pointer keeps from being installed."""
    active = max((r.version for r in versions if r.artifact == current.artifact), default=0)
    return [
        record
        for record in versions
        if record.artifact != current.artifact
        and record.version > (active if record.name == current.name else current.version)
    ]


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
