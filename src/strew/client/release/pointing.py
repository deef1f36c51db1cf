"""Publishes the names that activate a version, and saves the history of its NAME.

Everything is said by published names (strew.protocol.releases), so a rollout can be continued by
the same command, from any machine.
"""

import contextlib
from functools import partial

from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.client.fleet import waiting
from strew.client.naming import keep_published, own_signatory, publish, publishing, withdraw
from strew.client.output.listener import Listener
from strew.client.release.history import (
    Change,
    NameState,
    read_history,
    save_history,
    save_result,
    version_text,
)
from strew.client.release.pointers import Pointers, in_force, pointers_in, waves_in
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Name
from strew.errors import NotFoundError, UnavailableError
from strew.protocol.history import Activation, History
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, PREVIOUS
from strew.protocol.tags import tag_in
from strew.settings.settings import Settings


async def require_files(process: NodeClient, name: str, artifact: str, shown: str) -> None:
    """Raises NotFoundError if the process cannot publish a version for lack of its files. Only a
    tracker's `keep` withdraws the names of what it deletes, so a published version may be gone."""
    try:
        draft = partial(process.draft, Name(name, CURRENT), ArtifactId(artifact))
        await waiting.retrying(draft, *publishing(None))
    except NoAnswerError:
        raise
    except (NotFoundError, UnavailableError):
        await process.names()  # raises if the process itself is unavailable
        raise NotFoundError(
            f"{process.address} no longer has the files of {shown}",
            hint="push it again, name a machine that has it with --at, or choose another version: "
            "strew activate NAME:TAG",
        ) from None


class Pointing:
    """Points the names of a NAME to one version, which has the tag `version`."""

    def __init__(
        self,
        client: NodeClient,
        settings: Settings,
        name: str,
        artifact: ArtifactId,
        version: str = "",
    ) -> None:
        self.client = client
        self._signatory = own_signatory(settings)
        self._name = name
        self._artifact = artifact
        self._named: dict[str, tuple[Publication, Address]] = {}
        """What was published here by tag, and at which tracker."""
        self._version = version
        self._saves_tags = True
        """False for a token that is limited to some tags, which may not read or save them."""

    @property
    def build(self) -> tuple[ArtifactId, str]:
        """The artifact and the tag by which the history knows the version."""
        return self._artifact, self._version if self._saves_tags else ""

    async def pointers(self) -> Pointers:
        """The names that say what is active. Raises UnavailableError if the tracker stays away."""

        async def ask() -> Pointers:
            names, address = await self.client.names(), self.client.address
            if any(address != known_at for _, known_at in self._named.values()):
                await self.keep_names()
                names = await self.client.names()
            return pointers_in(names, self._name)

        return await waiting.retrying(ask, waiting.FAILOVER)

    async def publish(
        self, tag: str, artifact: ArtifactId | None = None, replaces: int | None = None
    ) -> Publication:
        """Publish NAME:TAG for this version, or for another artifact. Raises InputChangedError if
        the NAME is no longer in the state that this `replaces`."""
        name, artifact = Name(self._name, tag), artifact or self._artifact
        record: Publication | None = None
        if self._signatory is None:
            with contextlib.suppress(UnavailableError):  # it may lack the manifest
                record = await self.client.publish(name, artifact, 0.0, replaces)
        if record is None:
            raw, signatory = await self.client.manifest(artifact), self._signatory
            named = await publish(self.client, name, artifact, raw, signatory, replaces=replaces)
            record = named.publication
        self._named[tag] = record, self.client.address
        return record

    def has_published(self, record: Publication) -> bool:
        """Whether a record is from this run."""
        return any(record == own for own, _ in self._named.values())

    async def keep_names(self) -> None:
        """Have another tracker know what was published at one that died."""
        for tag, (record, address) in self._named.items():
            if address != self.client.address:
                raw = await self.client.manifest(ArtifactId(record.artifact))
                await keep_published(self.client, record, raw, self._signatory)
                self._named[tag] = record, self.client.address

    async def state(self, out: Listener | None = None) -> NameState:
        """The history as it is now; for `out` see `read_history`. Raises UnavailableError if the
        tracker stays away."""
        state = await waiting.retrying(lambda: read_history(self.client, self._name, out))
        self._saves_tags = state.tags is not None
        return state

    def in_force(self, known: Pointers, tag: str, state: NameState) -> Publication | None:
        """The pointer by which the version is active on the wave of a tag, if there is one."""
        meant = state.tags.pointers if state.tags is not None and self._version else {}
        others = [t for t in self._foreign(known) if meant.get(t, "") not in ("", self._version)]
        return in_force(known, tag, self._artifact, others)

    async def is_in_force(self, tag: str) -> bool:
        """Whether the version is active on the wave of a tag now."""
        known = await self.pointers()
        state = await self.state() if self._foreign(known) else NameState(History())
        return self.in_force(known, tag, state) is not None

    def _foreign(self, known: Pointers) -> list[str]:
        """The tags of the pointers to these files that other commands have published."""
        alike = (t for t, r in known.items() if r.artifact == self._artifact and t != PREVIOUS)
        return [tag for tag in alike if not self.has_published(known[tag])]

    async def _mark(self, tag: str, known: Pointers, state: NameState, out: Listener) -> None:
        """Save which version the next pointer with this tag means, unless that is evident. Also
        save the last rollback: if its command was cut, only the present pointers show it."""
        if state.tags is None or not self._version:
            return
        evident, before = state.tags.evident, known.get(tag)
        is_evident = evident is not None and (evident.artifact, tag_in(evident)) == self.build
        is_repeated = before is not None and before.artifact == self._artifact
        left = state.history.left
        if not is_evident or is_repeated or (left is not None and left.leaving):
            await self._save_with_mark(lambda now: now, out)

    async def _save_with_mark(self, change: Change, out: Listener, needed_for: str = "") -> None:
        build = self.build if self._version else None
        await save_history(
            self.client, self._name, change, self._signatory, out, build, needed_for=needed_for
        )

    async def roll_back(
        self, left: Activation, known: Pointers, state: NameState, out: Listener, *, failed: bool
    ) -> Publication:
        """Like `make_current`, for a rollback. For `failed` see History.leaving."""

        def change(now: History) -> History:
            return now.leaving(*left.build, failed=failed)

        if state.number is not None:  # a failed rollout is undone in any case
            await self._save_with_mark(change, out, "" if failed else "a rollback")
        return await self._point_all(known, out, state._replace(history=change(state.history)))

    async def save_activation(self, before: History, out: Listener) -> None:
        """Save the history as it was `before` the version was activated, with that activation."""

        def change(now: History) -> History:
            last = now.last
            if last is None or not last.is_of(*self.build) or last.leaving:
                return now  # another command has overtaken this one
            left = now.left  # the push that a rollback has overtaken may have marked it meanwhile
            known = before.aborting(*left.build) if left and left.aborted else before
            return known.activating(
                self._artifact, last.activated_s, last.tag, partial=last.partial
            )

        await save_history(self.client, self._name, change, self._signatory, out)

    async def save_continuation(self, out: Listener) -> None:
        """Save that `strew rollback NAME` continues the last rollback, which leads here."""

        def change(now: History) -> History:
            return now.continuing() if now.last and now.last.is_of(*self.build) else now

        await save_history(self.client, self._name, change, self._signatory, out)

    async def save_wave_success(self, at_s: int, out: Listener) -> None:
        """Date the partial activation to the success of its last wave. If that cannot be saved, a
        continued rollout pauses for the whole time."""

        def change(now: History) -> History:
            last = now.last
            if last is None or not (last.partial and last.is_of(*self.build)):
                return now
            dated = replace(last, activated_s=at_s)
            return replace(now, activations=(*now.activations[:-1], dated))

        with contextlib.suppress(UnavailableError):
            await save_history(self.client, self._name, change, self._signatory, out)

    async def save_result(self, out: Listener, *, has_succeeded: bool = False) -> None:
        """As strew.client.release.history.save_result."""
        arrived = self._artifact if has_succeeded else ""
        await save_result(self.client, self._name, self._signatory, out, arrived, self.build[1])

    async def activate(
        self, tag: str, state: NameState, known: Pointers, out: Listener, *, again: bool
    ) -> Publication:
        """The record that activates the version on the wave of a tag: that of an earlier run if it
        still counts, else a new one. With `again` it is always new, so that failed hooks run again.

        `known` are the pointers, read after the `state`. Raises InputChangedError if that has been
        replaced since."""
        record = self.in_force(known, tag, state)
        if record is not None and record is known.get(CURRENT):
            if again:
                await self._mark(CURRENT, known, state, out)
                record = await self.publish(CURRENT, replaces=state.number)
            await self.withdraw_waves(known)  # an earlier run may have ended before this
            return record
        if tag == CURRENT:
            return await self.make_current(known, out, state)
        if record is None or again:
            await self._mark(tag, known, state, out)
            return await self.publish(tag, replaces=state.number)
        return record

    async def make_current(
        self, known: Pointers, out: Listener, state: NameState | None = None
    ) -> Publication:
        """Activate the version on all machines. `known` are the pointers until now. Without the
        `state` that the caller has decided by, the version replaces whatever is active."""
        if state is None:
            state = (await self.state())._replace(number=None)
        await self._mark(CURRENT, known, state, out)
        return await self._point_all(known, out, state)

    async def _point_all(self, known: Pointers, out: Listener, state: NameState) -> Publication:
        way = state.history.activating(self._artifact, 0, self.build[1]).rollback_target()
        # first: machines with one version of each file install what is published last
        outdated = await self._point_back(known, way, state.number, out)
        # A withdrawal deletes files without another name, so `current` must have those first.
        is_target = outdated is not None and outdated.artifact == self._artifact
        if outdated is not None and not is_target:
            await self._withdraw(outdated)
        named = await self.publish(CURRENT, replaces=state.number)
        if outdated is not None and is_target:
            await self._withdraw(outdated)
        await self.withdraw_waves(known)
        return named

    async def _point_back(
        self, known: Pointers, way: Activation | None, replaces: int | None, out: Listener
    ) -> Publication | None:
        """Have `previous` name the version to which a rollback leads. That keeps its files on all
        machines, also without a tag. Returns its present record if that cannot be replaced, and
        must be withdrawn."""
        before = known.get(PREVIOUS)
        if way is not None:
            if before is not None and way.is_of(before.artifact):
                return None
            try:
                await self.publish(PREVIOUS, ArtifactId(way.artifact), replaces)
                return None
            except (NotFoundError, UnavailableError) as error:
                version = version_text(self._name, way)
                out.warn(f"a rollback to {version} may fail: {error.message}")
        return before

    async def _withdraw(self, record: Publication) -> None:
        with contextlib.suppress(NotFoundError):
            await withdraw(self.client, record, self._signatory)

    async def withdraw_waves(self, known: Pointers) -> None:
        """Withdraw the names of waves: what is current counts on all machines then. The oldest
        goes first, or its version would become active again for a moment."""
        for record in sorted(waves_in(known), key=lambda record: record.version):
            self._named.pop(record.reference.rpartition(":")[2], None)
            await self._withdraw(record)
