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
from strew.client.downloads import remembered_manifest, remembered_name
from strew.client.this_machine import snapshots
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, Link, Name, Reference
from strew.errors import DatabaseAwayError, NotFoundError, StrewError
from strew.fleet import FleetKey
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.protocol.publication import Publication
from strew.settings.settings import Settings
from strew.tasks import in_thread

OUTAGE: Final = (NoAnswerError, DatabaseAwayError)

FIRST_ANSWER_S = 10.0
"""How long to retry an address that has never answered this process, and may be mistyped."""

_T = TypeVar("_T")

_answered: BoundedMap[tuple[Address, ...], None] = BoundedMap(64)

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
    try:
        async with connected(settings, reference) as client:
            return await resolve_trusted(client, reference, settings, key)
    except OUTAGE as error:
        for known in await _versions_here(settings, key, name):
            with suppress(StrewError):
                await require_trusted(known, settings, key)
                _log.warning("using the version on this machine", name=str(name), reason=str(error))
                return Found(known.artifact, known.reference, known)
        raise


async def _versions_here(settings: Settings, key: FleetKey, name: Name) -> list[Publication]:
    """The versions of a name that programs have downloaded or nodes have, the latest first."""
    found: list[Publication] = []
    downloaded = await in_thread(remembered_name, settings.data, key, str(name))
    if downloaded is not None:
        raw = await in_thread(remembered_manifest, settings.data, downloaded.artifact)
        found += [downloaded] if raw is not None else []
    async with member_clients(settings, key) as clients:
        for node, state in await snapshots(clients, key):
            with suppress(StrewError):
                if (known := await node.resolve(name)).artifact in state.swarms:
                    found.append(known)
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
