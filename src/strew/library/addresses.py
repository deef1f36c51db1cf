"""The ways to write a version or a file in it, which are the same for all functions and for fsspec.

    NAME:TAG[/PATH]    blake3:<64 hex digits>[/PATH]    HOST:PORT/ before either

Each may begin with `strew://`. Some texts have two meanings: `data:2026/a:b` is a file of a name,
or else a link. The first meaning that exists counts."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import NamedTuple, TypeVar

import msgspec

from strew.client.access import Access
from strew.client.chunks.reader import GoneError
from strew.client.connection import Found, trackers_of
from strew.client.deadlines import Deadline
from strew.client.fleet.waiting import retrying
from strew.client.versions.finding import find_version, outage_of
from strew.content.digest import ARTIFACT_ID_PREFIX, parse_artifact_id
from strew.content.name_patterns import parse_pattern
from strew.content.reference import (
    LINK_PREFIX,
    Address,
    Link,
    Name,
    Reference,
    is_ticket,
    parse_address,
    parse_reference,
    refuse_ticket,
)
from strew.errors import (
    ConfigurationError,
    DeniedError,
    NotFoundError,
    StrewError,
    UnavailableError,
    UsageError,
    quoted,
)
from strew.protocol.addresses import parse_ip
from strew.settings.settings import Settings

PORT_MIN = 1024
"""Where a number could be a tag or a port, one below this is a tag, as in `model:1/a:b`, unless an
IP address stands before it."""

_T = TypeVar("_T")


class Meaning(NamedTuple):
    """A version, and a path inside it."""

    reference: Reference
    inside: str = ""
    is_unlikely: bool = False
    """Whether the text is a link only if a word is a host, as in `strew://team/app:1`. Its errors
    are ignored."""


def is_model(text: str) -> bool:
    """Whether a text is the address of a model at the hub."""
    return text.lower().startswith("hf://")


def meanings_of_path(path: str) -> list[Meaning]:
    """The meanings of a text without `strew://` in which tag and port are written out."""
    parts = path.strip("/").split("/")
    ends = [number + 1 for number, part in enumerate(parts) if ":" in part][:2]
    found: list[Meaning] = []
    for prefix, end in zip(("", LINK_PREFIX), ends, strict=False):
        with suppress(UsageError):
            reference = _parse(prefix, parts[:end])
            meaning = Meaning(reference, "/".join(parts[end:]))
            if not isinstance(reference, Link):
                found.append(meaning)
            elif _is_surely_host(reference.addresses[0]):
                return [meaning]
            elif reference.addresses[0].port >= PORT_MIN or not found:
                found.append(meaning)
    return found


def _parse(prefix: str, parts: list[str]) -> Reference:
    """Parse the parts of a path as a reference. Commands know no link to an id. Here it is a link
    to the reserved name `blake3`."""
    if prefix and len(parts) == 2 and parts[1].startswith(ARTIFACT_ID_PREFIX):
        addresses = tuple(map(parse_address, parts[0].split(",")))
        return Link(addresses, Name(*parse_artifact_id(parts[1]).split(":")))
    return parse_reference(prefix + "/".join(parts))


def meanings_of(text: str) -> list[Meaning]:
    """The meanings of a function's argument, which may also be written as for a command: without
    the tag `latest` or the default port. Raises UsageError if there is none."""
    path = text.removeprefix(LINK_PREFIX)
    found = meanings_of_path(path) if "://" not in path else []
    try:
        reference = parse_reference(text)
    except UsageError:
        if found:
            return found
        raise
    if not found or not isinstance(reference, Link) or _is_surely_host(reference.addresses[0]):
        return [Meaning(reference)]
    if Meaning(reference) in found:
        return found
    first = reference.addresses[0]
    has_port = path.startswith(str(first)) and first.port >= PORT_MIN
    return [*found, Meaning(reference, is_unlikely=not has_port and "." not in first.host)]


def _is_surely_host(address: Address) -> bool:
    return address.host == "localhost" or parse_ip(address.host) is not None


def without_tracker(path: str, settings: Settings) -> tuple[str, Settings]:
    """The rest of a path that surely begins with HOST:PORT/, and settings with those trackers.
    Another path is returned as it is."""
    first, _, rest = path.partition("/")
    if ":" in first:
        with suppress(UsageError):
            addresses = tuple(map(parse_address, first.split(",")))
            if _is_surely_host(addresses[0]):
                return rest, msgspec.structs.replace(settings, at=addresses)
    return path, settings


def versions_meant(text: str) -> list[Meaning]:
    """The meanings without a path. Raises UsageError if there is none."""
    meanings = meanings_of(text)
    whole = [meaning for meaning in meanings if not meaning.inside]
    if not whole or (whole[0].is_unlikely and ":" not in text.rpartition("/")[2]):
        raise UsageError(
            f"{quoted(text)} names a path inside a version",
            hint="strew.open reads one file, and strew.get(ref, include=PATH) downloads some",
        )
    return [whole[0]._replace(is_unlikely=False), *whole[1:]]


async def first_found(
    meanings: Sequence[Meaning],
    find: Callable[[Reference], Awaitable[_T]],
    settings: Settings,
    limit: Deadline,
) -> tuple[_T, str]:
    """What `find` gives for the first meaning that exists, and the path inside that. If none does,
    the last meaning decides the error, as it has an address. An outage is waited for."""

    async def attempt() -> tuple[_T, str]:
        errors: list[StrewError] = []
        for reference, inside, is_unlikely in meanings:
            try:
                return await find(reference), inside
            except GoneError:
                raise
            except (NotFoundError, UnavailableError, ConfigurationError, DeniedError) as error:
                if not is_unlikely:
                    errors.append(error)
        raise errors[-1]

    likely = [meaning.reference for meaning in meanings if not meaning.is_unlikely]
    return await retrying(attempt, outage_of(trackers_of(settings, likely[-1]), limit))


async def version_found(text: str, settings: Settings, limit: Deadline) -> tuple[Reference, Found]:
    """The first meaning of a text that exists, and its version. Raises StrewError."""

    async def existing(reference: Reference) -> tuple[Reference, Found]:
        return reference, await find_version(Access.of(settings, reference), reference)

    return (await first_found(versions_meant(text), existing, settings, limit))[0]


async def version_meant(text: str, settings: Settings, limit: Deadline) -> tuple[str, Settings]:
    """A version as commands write it, and settings with the trackers of a link. The fleet is only
    asked if the text has two meanings. Raises UsageError if it has none, and NotFoundError if
    neither exists."""
    if is_model(text) or is_ticket(text):
        return text, settings
    first, *others = versions_meant(text)
    reference = (await version_found(text, settings, limit))[0] if others else first.reference
    return _without_link(reference, settings)


def pattern_meant(text: str, settings: Settings) -> tuple[str, Settings]:
    """A pattern such as `app:*`, and settings with the trackers that stand before it. Raises
    UsageError if it is invalid."""
    path = text.removeprefix(LINK_PREFIX)
    refuse_ticket(path)
    first, slash, rest = path.partition("/")
    if slash and ":" in first:
        path = rest
        settings = msgspec.structs.replace(settings, at=tuple(map(parse_address, first.split(","))))
    return parse_pattern(path), settings


def name_meant(text: str, settings: Settings) -> tuple[str, Settings]:
    """A name that is to be changed, without `strew://`, and settings with the trackers of a link.
    Raises UsageError if it is no version."""
    if not text.startswith(LINK_PREFIX) and (text.count(":") < 2 or "://" in text):
        return text, settings
    return _without_link(versions_meant(text)[0].reference, settings)


def _without_link(reference: Reference, settings: Settings) -> tuple[str, Settings]:
    if isinstance(reference, Link):
        return str(reference.name), msgspec.structs.replace(settings, at=reference.addresses)
    return str(reference), settings
