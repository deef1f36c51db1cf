"""Finds the version that a volume names. Its signature is checked as that of a followed name."""

import asyncio
import contextlib
from collections.abc import Callable

from strew import clocks
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.trackers import Trackers
from strew.agent.volumes.calls import Take
from strew.api.client.client import NodeClient
from strew.api.formats.current import current_of, is_current
from strew.content.name_patterns import any_matches
from strew.content.reference import Link, Name, parse_reference
from strew.errors import DeniedError, NotFoundError, StrewError, UsageError
from strew.logs import Logger
from strew.protocol.publication import Publication
from strew.protocol.releases import Position, is_active_name
from strew.security.members.trusting import Trusting

TRACKERS_WITHIN_S = 1.0
"""How long the trackers may take to say what a name means. Lower: a busy one is passed over, and a
tag that has moved a moment ago may be missed; higher: pods start later while they hang."""

_log = Logger(__name__)


class Resolver:
    """Answers from the names that this node knows, so it also works while all trackers are away."""

    def __init__(
        self,
        names: KnownNames,
        trackers: Trackers,
        trusting: Trusting,
        position: Callable[[str], Position],
    ) -> None:
        """`position` gives that of this machine in the rollouts of a NAME."""
        self._position = position
        self._names = names
        self._trackers = trackers
        self._trusting = trusting
        self._is_current = True
        """Whether a tracker answered the last question."""

    async def resolve(self, take: Take) -> Publication:
        """Find the publication that a volume's reference means. Raises UsageError, DeniedError,
        NotFoundError, or IntegrityError for a name that is not trusted."""
        reference = parse_reference(take.reference)
        if isinstance(reference, Link):
            raise UsageError(f"{reference} names a tracker", hint="write NAME:TAG")
        if isinstance(reference, Name):
            record = await self._named(reference, take)
        else:
            names = self._names.index().of_artifact(reference)
            if not (allowed := [it for it in names if any_matches(take.allowed, it.reference)]):
                raise NotFoundError(f"{reference} has no name that this namespace may read")
            record = allowed[-1]
        if not record.name:
            raise UsageError(f"{record.reference} is a container image")
        if not await self._trusting.begin([record], clocks.unix_s()):
            self._trusting.require(record, clocks.unix_s())  # raises the reason
        return record

    async def _named(self, name: Name, take: Take) -> Publication:
        if not any_matches(take.allowed, str(name)):
            raise DeniedError(
                f"this namespace may not read {name}",
                hint="add the name to volumes.namespaces in the values of strew's chart",
            )
        if not take.is_repeated:
            self._is_current = await self._ask_trackers(name)
        names = self._names.index()
        record = names.named(str(name))
        if is_current(str(name)):
            current = current_of(names, str(name), self._position(name.name))
            record = current.record if current is not None else record
        if record is None:
            unsure = "" if self._is_current else ", as far as is known while no tracker answers"
            raise NotFoundError(f"{name} is not published{unsure}")
        if not (self._is_current or take.is_repeated):
            _log.warning("no tracker answers: using the last known version", reference=str(name))
        return record

    async def _ask_trackers(self, name: Name) -> bool:
        """Learn of a push that gossip has not brought yet. Returns False if there are trackers, and
        none answers."""
        trackers = self._trackers
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TRACKERS_WITHIN_S):
                for tracker in sorted(trackers.names, key=lambda it: it != trackers.answering):
                    try:
                        records = await _records_of(name, trackers.client(tracker))
                    except NotFoundError:
                        return True
                    except StrewError:
                        continue
                    break
                else:
                    return not trackers.names
            for record in records:
                if self._trusting.admits(record):
                    self._names.add(record)
                elif record.reference == str(name) and self._names.index().get(str(name)) is None:
                    self._trusting.require(record, clocks.unix_s())  # raises the reason
            return True
        return False


async def _records_of(name: Name, tracker: NodeClient) -> list[Publication]:
    """The records that decide what a name means. For `NAME:current` those of waves do too."""
    if not is_current(str(name)):
        return [await tracker.resolve(name)]
    return [
        record for record in await tracker.deciding(str(name)) if is_active_name(record.reference)
    ]
