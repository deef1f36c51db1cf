"""Finds the version that a reference means, and its manifest.

What is on this machine is found without the tracker. A program may run for weeks, and an outage
must not end it, so it repeats other requests until the tracker is back."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from strew.api.client.arriving import Arriving
from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.client.access import OUTAGE, Access
from strew.client.connection import Found, require_trusted, resolve_trusted
from strew.client.deadlines import Deadline, Reached
from strew.client.fleet import waiting
from strew.client.versions.records import forget_name, remembered_manifest, remembered_names
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, Link, Name, Reference, parse_name
from strew.discovery.announce.patterns import follows, name_of
from strew.errors import DeniedError, NotFoundError, StrewError, UnavailableError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.protocol.publication import Publication
from strew.protocol.releases import is_pointer
from strew.tasks import in_thread

FIRST_ANSWER_S = 10.0
"""How long to retry an address that has never answered this process, and may be mistyped."""

_T = TypeVar("_T")

Warn = Callable[[str], None]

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


async def find_version(access: Access, reference: Reference, warn: Warn = _log.warning) -> Found:
    """What a reference means. During an outage it is the latest version on this machine, if that is
    still trusted. Raises what `resolve_trusted` raises."""
    if not isinstance(reference, Name | Link):
        return Found(reference, "", None)
    name = reference.name if isinstance(reference, Link) else reference
    if str(name).startswith(ARTIFACT_ID_PREFIX):
        return Found(ArtifactId(str(name)), "", None)

    async def ask(client: NodeClient) -> Found:
        try:
            return await resolve_trusted(client, name, access.settings, access.own_key)
        except NotFoundError:
            await in_thread(forget_name, access.settings.data, access.fleet, str(name))
            raise

    return await _asked_or_here(
        ask, str(name), lambda known: known.reference == str(name), access, warn
    )


async def find_newest(access: Access, pattern: str) -> Found:
    """The name that was published last of those that match; during an outage, of those on this
    machine. Raises NotFoundError if none matches, and what `resolve_trusted` raises."""

    def is_meant(known: Publication) -> bool:
        is_of_files = bool(known.name) and not is_pointer(known.reference)
        return is_of_files and follows([pattern], known.reference)

    async def ask(client: NodeClient) -> Found:
        meant = filter(is_meant, await client.names())
        if (newest := max(meant, key=lambda known: known.version, default=None)) is None:
            raise NotFoundError(f"no version matches {pattern}")
        name = parse_name(newest.reference)
        return await resolve_trusted(client, name, access.settings, access.own_key)

    return await _asked_or_here(ask, pattern, is_meant, access, _log.warning)


async def _asked_or_here(
    ask: Callable[[NodeClient], Awaitable[Found]],
    text: str,
    is_meant: Callable[[Publication], bool],
    access: Access,
    warn: Warn,
) -> Found:
    """The tracker's answer for a name or a pattern. During an outage it is the latest trusted
    version on this machine that is meant."""

    async def asked(client: NodeClient) -> Found:
        found = await ask(client)
        _last_used[text] = None
        return found

    async def here(outage: StrewError) -> Found:
        why = ""
        if access.key is None and (nodes := ", ".join(map(str, access.own_nodes()))):
            why = f"{nodes} lacks {text}, or does not accept the token"
        for known in await versions_here(access, is_meant):
            try:
                await require_trusted(known, access.settings, access.own_key)
            except StrewError as error:
                why = error.message
                continue
            if _last_used.get(text) != known.artifact:
                _last_used[text] = known.artifact
                warn(
                    f"using the last known version of {known.reference}, whose tag may have been "
                    f"moved or removed since: {outage.message}"
                )
            return Found(known.artifact, known.reference, known)
        raise type(outage)("; ".join(filter(None, (outage.message, why))), hint=outage.hint)

    return await access.ask(asked, here)


async def versions_here(
    access: Access, is_meant: Callable[[Publication], bool]
) -> list[Publication]:
    """The versions that are meant, of those that were downloaded or that the own nodes have, the
    latest first. Their signatures are not checked."""
    data = access.settings.data
    found = [
        known
        for known in filter(is_meant, await in_thread(remembered_names, data, access.fleet))
        if await in_thread(remembered_manifest, data, known.artifact) is not None
    ]
    async with access.clients() as clients:
        for node, state in await access.snapshots(clients):
            with suppress(StrewError):
                meant = filter(is_meant, await node.names())
                found += (known for known in meant if known.artifact in state.swarms)
    return sorted(found, key=lambda publication: publication.version, reverse=True)


async def find_manifest(access: Access, found: Found) -> Manifest:
    """The manifest of a download on this machine, or else that of the tracker. The own nodes are
    asked during an outage, and in place of the tracker if the download is to link to only them.
    Raises NotFoundError, UnavailableError or DeniedError."""

    async def at_tracker(tracker: NodeClient) -> bytes:
        base = await in_thread(_earlier_manifest, access, found)
        return await tracker.manifest(found.artifact, Arriving(base))

    async def here(outage: StrewError) -> bytes:
        with suppress(StrewError):
            return await _manifest_at_own_node(access, found)
        raise outage

    await access.borrow_key()  # all that downloads begins here
    if access.sources and access.key is not None:  # it also finds out whether they have it
        raw = await _manifest_at_own_node(access, found)
    elif known := await in_thread(remembered_manifest, access.settings.data, found.artifact):
        raw = known
    else:
        raw = await access.ask(at_tracker, here)
    return await in_thread(Manifest.parse, raw)


def _earlier_manifest(access: Access, found: Found) -> Manifest | None:
    """The manifest of the newest version of the same NAME that was downloaded to this machine."""
    data, name = access.settings.data, name_of(found.reference)
    known = remembered_names(data, access.fleet) if name else []
    for each in sorted(known, key=lambda each: -each.version):
        if name_of(each.reference) == name and (raw := remembered_manifest(data, each.artifact)):
            with suppress(StrewError):
                return Manifest.parse(raw, is_checked=True)
    return None


async def _manifest_at_own_node(access: Access, found: Found) -> bytes:
    failure: StrewError = NotFoundError(f"{found.shown}: no node to download from")
    async with access.clients() as clients:
        for address in access.own_nodes():
            try:
                return await access.client_at(clients, address).held_manifest(found.artifact)
            except NotFoundError:
                failure = NotFoundError(
                    f"{address} does not have {found.shown}",
                    hint=f"'strew status {found.shown}' shows which nodes have it",
                )
            except NoAnswerError as error:  # the client calls every server a tracker
                reason = error.message.partition(str(address))[2]
                hint = "check that strew runs there"
                failure = NoAnswerError(f"node {address}{reason}", hint=hint)
            except (UnavailableError, DeniedError) as error:
                failure = error
    raise failure
