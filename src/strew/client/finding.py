"""Finds the version that a reference means, and its manifest, for a program that may run for weeks.

An outage of the tracker must not end such a program. What is on this machine is found without the
tracker, and other requests are repeated until it is back."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from strew.api.connection import NoAnswerError
from strew.client import waiting
from strew.client.connection import (
    Deadline,
    Found,
    Reached,
    connected,
    member_clients,
    require_trusted,
    resolve_trusted,
)
from strew.client.downloads import remembered_manifest, remembered_names
from strew.client.this_machine import snapshots
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, Link, Name, Reference, parse_name
from strew.discovery.announce.patterns import follows
from strew.errors import DatabaseAwayError, NotFoundError, StrewError
from strew.fleet import FleetKey
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.protocol.publication import Publication
from strew.protocol.releases import is_pointer
from strew.settings.settings import Settings
from strew.tasks import in_thread

OUTAGE: Final = (NoAnswerError, DatabaseAwayError)

FIRST_ANSWER_S = 10.0
"""How long to retry an address that has never answered this process, and may be mistyped."""

_T = TypeVar("_T")

_answered: BoundedMap[tuple[Address, ...], None] = BoundedMap(64)

_last_used: BoundedMap[str, ArtifactId | None] = BoundedMap(64)
"""What each name or pattern has meant in the present outage. A program that waits for the next
version asks every second, and is warned only once."""

_log = Logger(__name__)


async def patiently(
    work: Callable[[], Awaitable[_T]], trackers: Sequence[Address], limit: Deadline | None = None
) -> _T:
    """The result of work, which begins again while these trackers do not answer. A caller that has
    set a timeout gets the full time also for the first answer."""
    limit = limit or Deadline()
    reached, is_reported = limit.reached, False

    async def attempt() -> _T:
        nonlocal is_reported
        try:
            return await work()
        except OUTAGE as error:
            state = Reached(error.message, error.hint)
            limit.reached = lambda: state
            if not is_reported:
                _log.warning("no answer, trying again", reason=error.message)
                is_reported = True
            raise
        except NotFoundError:
            _answered[tuple(trackers)] = None
            raise

    is_patient = tuple(trackers) in _answered or limit.within_s is not None
    result = await waiting.retrying(attempt, OUTAGE, None if is_patient else FIRST_ANSWER_S)
    _answered[tuple(trackers)] = None
    if is_reported:
        limit.reached = reached
    return result


async def find_version(settings: Settings, key: FleetKey, reference: Reference) -> Found:
    """What a reference means. During an outage it is the latest version on this machine, if that is
    still trusted. Raises what `resolve_trusted` raises."""
    if not isinstance(reference, Name | Link):
        return Found(reference, "", None)
    name = reference.name if isinstance(reference, Link) else reference
    if str(name).startswith(ARTIFACT_ID_PREFIX):
        return Found(ArtifactId(str(name)), "", None)

    async def ask() -> Found:
        async with connected(settings, reference) as client:
            return await resolve_trusted(client, reference, settings, key)

    return await _asked_or_here(
        ask, str(name), lambda known: known.reference == str(name), settings, key
    )


async def find_newest(settings: Settings, key: FleetKey, pattern: str) -> Found:
    """The name that was published last of those that match; during an outage, of those on this
    machine. Raises NotFoundError if none matches, and what `resolve_trusted` raises."""

    def is_meant(known: Publication) -> bool:
        is_of_files = bool(known.name) and not is_pointer(known.reference)
        return is_of_files and follows([pattern], known.reference)

    async def ask() -> Found:
        async with connected(settings) as client:
            meant = filter(is_meant, await client.names())
            if (newest := max(meant, key=lambda known: known.version, default=None)) is None:
                raise NotFoundError(f"no version matches {pattern}")
            return await resolve_trusted(client, parse_name(newest.reference), settings, key)

    return await _asked_or_here(ask, pattern, is_meant, settings, key)


async def _asked_or_here(
    ask: Callable[[], Awaitable[Found]],
    text: str,
    is_meant: Callable[[Publication], bool],
    settings: Settings,
    key: FleetKey,
) -> Found:
    """The tracker's answer for a name or a pattern. During an outage it is the latest trusted
    version on this machine that is meant."""
    try:
        found = await ask()
    except OUTAGE as error:
        for known in await versions_here(settings, key, is_meant):
            with suppress(StrewError):
                await require_trusted(known, settings, key)
                if _last_used.get(text) != known.artifact:
                    _last_used[text] = known.artifact
                    _log.warning(
                        "using the version on this machine", name=known.reference, reason=str(error)
                    )
                return Found(known.artifact, known.reference, known)
        raise
    _last_used[text] = None
    return found


async def versions_here(
    settings: Settings, key: FleetKey, is_meant: Callable[[Publication], bool]
) -> list[Publication]:
    """The versions that are meant, of those that programs have downloaded or nodes have, the latest
    first. Their signatures are not checked."""
    found = [
        known
        for known in filter(is_meant, await in_thread(remembered_names, settings.data, key))
        if await in_thread(remembered_manifest, settings.data, known.artifact) is not None
    ]
    async with member_clients(settings, key) as clients:
        for node, state in await snapshots(clients, key):
            with suppress(StrewError):
                meant = filter(is_meant, await node.names())
                found += (known for known in meant if known.artifact in state.swarms)
    return sorted(found, key=lambda publication: publication.version, reverse=True)


async def find_manifest(
    settings: Settings, key: FleetKey, reference: Reference, artifact: ArtifactId
) -> Manifest:
    """The manifest of a download on this machine, or else that of the tracker. During an outage the
    nodes of this machine are asked. Raises NotFoundError or UnavailableError."""
    raw = await in_thread(remembered_manifest, settings.data, artifact)
    return await in_thread(Manifest.parse, raw or await _ask(settings, key, reference, artifact))


async def _ask(
    settings: Settings, key: FleetKey, reference: Reference, artifact: ArtifactId
) -> bytes:
    try:
        async with connected(settings, reference) as client:
            return await client.manifest(artifact)
    except OUTAGE:
        async with member_clients(settings, key) as clients:
            for node, _ in await snapshots(clients, key):
                with suppress(StrewError):
                    return await node.held_manifest(artifact)
        raise
