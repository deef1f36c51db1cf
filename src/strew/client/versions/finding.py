"""Finds the version that a reference means, and its manifest.

Only the fleet can say what a name means now, so a name needs the tracker, or a node of a fleet
without one. An id that is on this machine needs neither. A program may run for weeks, and an outage
must not end it, so it repeats its requests until the tracker is back."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from strew.api.client.arriving import Arriving
from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.api.formats.current import (
    Current,
    current_of,
    has_waves,
    is_current,
    patterns_by_name,
    takes_part,
)
from strew.api.formats.values import NodeSnapshot
from strew.client.access import OUTAGE, Access
from strew.client.connection import Found, require_trusted, resolve_trusted
from strew.client.deadlines import Deadline, Reached
from strew.client.fleet import waiting
from strew.client.local_nodes import nodes_here
from strew.client.versions.records import remembered_manifest, remembered_names
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, Link, Name, Reference
from strew.discovery.announce.patterns import follows, name_of
from strew.errors import DeniedError, NotFoundError, StrewError, UnavailableError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.protocol.messages import PeerId
from strew.protocol.name_index import NameIndex, rank
from strew.protocol.releases import NOWHERE, Position, number_of
from strew.tasks import in_thread

FIRST_ANSWER_S = 10.0
"""How long to retry an address that has never answered this process, and may be mistyped."""

_T = TypeVar("_T")

_answered: BoundedMap[tuple[Address, ...], None] = BoundedMap(64)

_positions: BoundedMap[tuple[str, str], Position] = BoundedMap(64)
"""By fleet and NAME, the last position of this machine's node. A program on a canary must not go
back to the earlier version while that node restarts."""

_log = Logger(__name__)


def outage_of(trackers: Sequence[Address], limit: Deadline | None = None) -> waiting.Retry:
    """The rule for one request of a program, which begins again while these trackers do not answer.
    A caller that has set a timeout gets the full time also for the first answer."""
    limit, known = limit or Deadline(), tuple(trackers)
    reached, has_failed = limit.reached, False

    def on_error(error: StrewError, failures: int) -> None:
        nonlocal has_failed
        has_failed, state = True, Reached(error.message, error.hint)
        limit.reached = lambda: state
        if failures == 1:
            _log.warning("no answer, trying again", reason=error.message)

    def on_answer() -> None:
        _answered[known] = None
        if has_failed:
            limit.reached = reached

    within_s = None if known in _answered or limit.within_s is not None else FIRST_ANSWER_S
    return waiting.Retry(OUTAGE, within_s, on_error=on_error, on_answer=on_answer)


async def find_version(access: Access, reference: Reference) -> Found:
    """What a reference means. `NAME:current` is the version that is active for this machine, with
    its own tag. Raises what `resolve_trusted` raises."""
    if not isinstance(reference, Name | Link):
        return Found(reference, "", None)
    name = reference.name if isinstance(reference, Link) else reference
    if str(name).startswith(ARTIFACT_ID_PREFIX):
        return Found(ArtifactId(str(name)), "", None)

    async def ask(client: NodeClient) -> Found:
        found = await _current(client, str(name), access) if is_current(str(name)) else None
        return found or await resolve_trusted(client, name, access.settings)

    return await ask_fleet(access, ask)


async def find_current(access: Access, pattern: str) -> Found:
    """The current version for this machine, of those that match. During an outage, a node of this
    machine that follows it says which that is. Raises NotFoundError if there is none, and what
    `resolve_trusted` raises."""

    async def ask(client: NodeClient) -> Found:
        if (found := await _current(client, pattern, access)) is None:
            raise NotFoundError(f"no current version matches {pattern}")
        return found

    return await ask_fleet(access, ask, lambda node: follows(node.follows, pattern))


async def ask_fleet(
    access: Access,
    ask: Callable[[NodeClient], Awaitable[_T]],
    may_answer: Callable[[NodeSnapshot], bool] = lambda _: False,
) -> _T:
    """The answer of the tracker. If there is none, that of an own node whose fleet has no tracker,
    or that `may_answer` in its place."""

    async def at_own_node(outage: StrewError) -> _T:
        async with access.clients() as clients:
            for node, state in await access.snapshots(clients):
                if not state.has_tracker or may_answer(state):
                    return await ask(node)
        raise outage

    return await access.ask(ask, at_own_node)


async def _current(client: NodeClient, pattern: str, access: Access) -> Found | None:
    """The current version of a pattern, by the records of a process. Of several NAMEs, the one that
    has changed last counts."""
    names = NameIndex()
    for record in await client.deciding(pattern):
        names.put(record)
    found: list[Current] = []
    for each in patterns_by_name(names, pattern):
        if current := current_of(names, each, await _position(access, names, name_of(each))):
            found.append(current)
    if not found:
        return None
    reference, record = max(found, key=lambda current: rank(current.record))
    await require_trusted(record, access.settings)
    return Found(record.artifact, reference, record)


async def _position(access: Access, names: NameIndex, name: str) -> Position:
    """The position of this machine in the rollout of a NAME, which is that of its node."""
    if not has_waves(names, name):
        return NOWHERE
    async with access.clients() as clients:
        for _, node in await access.snapshots(clients, nodes_here(access.settings)):
            if node.deployment is not None and takes_part(node.follows, names, name):
                position = Position(node.deployment.wave, number_of(PeerId(node.id)))
                _positions[access.fleet, name] = position
                break
    return _positions.get((access.fleet, name), NOWHERE)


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

    await access.certify()  # all that downloads begins here
    if access.sources and access.is_peer:  # it also finds out whether they have it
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
