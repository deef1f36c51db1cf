"""Answers each push of a version on a node with the layout `releases`: files that are here already
are checked, and the result is reported for a while. `push --stage --wait` waits for it.

A push that is activated needs no answer, because the activation checks the files. Of the pushes
from before the start, only the last one of each NAME is answered, and only if it is staged.
"""

from collections import deque
from collections.abc import Collection

from strew import clocks
from strew.agent.install.damage import DamageCheck
from strew.agent.install.followed_names import FollowedNames
from strew.agent.install.hooks import Hooks
from strew.agent.install.installer import HINTS_MAX
from strew.content.reference import parse_name
from strew.discovery.announce.patterns import name_of
from strew.errors import StrewError
from strew.limits.bounded import BoundedMap
from strew.protocol.name_index import rank
from strew.protocol.publication import Publication, reason_text
from strew.protocol.releases import Release, active_versions

REPORTED_FOR_S = 120.0
"""How long an answer is reported. Lower: a push that has lost its tracker misses it; higher: more
reports have it."""


class StagedChecks:
    """The pushes that are still to be answered. The follower says when their files can be
    checked."""

    def __init__(self, hooks: Hooks, damage: DamageCheck) -> None:
        self._hooks = hooks
        self._damage = damage
        self._started_unix_s = clocks.unix_s()
        self._seen: BoundedMap[str, float] = BoundedMap(HINTS_MAX)
        """By reference, the time of its last push. A renewed record keeps that time."""
        self._first: BoundedMap[str, int] = BoundedMap(HINTS_MAX)
        """By NAME, the newest version among the records that came first in this run."""
        self._open: dict[str, Publication] = {}
        self._answers: deque[tuple[float, Release]] = deque()
        """What was reported, with the end of that."""

    def on_name(self, record: Publication) -> None:
        """Note the record of a version."""
        if self._seen.get(record.reference) != record.published_s:
            self._seen[record.reference] = record.published_s
            self._open[record.reference] = record

    def due(self, names: FollowedNames, now: float) -> list[Publication]:
        """The pushes to answer. This forgets the others, and withdraws old answers."""
        while self._answers and self._answers[0][0] <= now:
            self._hooks.withdraw_staged(self._answers.popleft()[1])
        by_name: dict[str, list[Publication]] = {}
        for record in self._open.values():
            by_name.setdefault(name_of(record.reference), []).append(record)
        self._open = {
            record.reference: record
            for name, records in by_name.items()
            for record in self._staged(name, records, names)
        }
        return list(self._open.values())

    def _staged(
        self, name: str, records: Collection[Publication], names: FollowedNames
    ) -> list[Publication]:
        pointer = active_versions(names.pointers(name), *names.position).get(name)
        last = max(records, key=rank)
        if name not in self._first:
            self._first[name] = last.version
        staged = []
        for record in records:
            present = names.get(record.reference)
            if present is None or present.artifact != record.artifact:
                continue
            if pointer is not None and rank(pointer) > rank(record):
                is_due = pointer.artifact != record.artifact and self._is_recent(record)
            else:
                is_due = record is last or self._is_recent(record)
            if is_due:
                staged.append(record)
        return staged

    def _is_recent(self, record: Publication) -> bool:
        """Whether a push came after the start. The order of records shows that too, in case the
        clock of this machine is ahead."""
        is_later = record.version > self._first[name_of(record.reference)]
        return is_later or record.published_s > self._started_unix_s

    async def answer(self, record: Publication, now: float, *, has_files: bool) -> None:
        """Report on a push. Without files, the reports of their download say the rest."""
        problem = ""
        if has_files:
            try:
                await self._damage.require_intact(record.artifact, record)
            except StrewError as error:
                problem = str(error)
        if self._open.get(record.reference) is record:  # else another push came during the check
            del self._open[record.reference]
        name = parse_name(record.reference)
        answer = Release(
            name=name.name,
            tag=name.tag,
            artifact=record.artifact,
            version=record.version,
            state="failed" if problem else "done",
            line=reason_text(problem),
        )
        self._answers.append((now + REPORTED_FOR_S, answer))
        self._hooks.report_staged(answer, urgent=has_files)
