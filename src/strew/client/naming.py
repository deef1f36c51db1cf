"""Publishes and withdraws names for commands, signed here with `--sign-with` or by the process at
`--at`."""

from __future__ import annotations

import asyncio
import contextlib
import math
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from strew import clocks
from strew.api.client.client import NodeClient
from strew.api.formats.values import UPLOAD_MAX_S
from strew.client.fleet.waiting import Retry, retrying
from strew.client.output.listener import Listener
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Name, parse_name
from strew.discovery.announce.naming import draft_of, version_to_sign
from strew.discovery.announce.records import ArtifactFacts
from strew.errors import (
    DatabaseAwayError,
    DeniedError,
    IntegrityError,
    NotFoundError,
    StrewError,
    UnavailableError,
)
from strew.limits.backoff import Backoff
from strew.protocol.publication import Publication
from strew.settings.settings import Settings
from strew.tasks import in_detached_thread

if TYPE_CHECKING:
    from strew.security.trust.signing import Signatory

PUBLISH_WITHIN_S = 20.0
"""Time for the origin to announce the artifact to the tracker: at once, or 5 s after the last
one."""

_UNACCEPTED = Retry((UnavailableError,), PUBLISH_WITHIN_S, pauses=Backoff(0.1, 0.1))

DATABASE_PAUSES = Backoff(1.0, 1.0)


def own_signatory(settings: Settings) -> Signatory | None:
    """Read the key of --sign-with; None if the process at --at signs."""
    if settings.sign_with is None:
        return None
    from strew.security.key_files import read_signing_key
    from strew.security.members.trusting import signatory_of

    return signatory_of(settings, read_signing_key(settings.sign_with))


class PublishedName(msgspec.Struct, frozen=True):
    """A published name. `requested_s` is the time of the request on the event loop's clock; None if
    the name was already published, and valid for long enough."""

    publication: Publication
    requested_s: float | None


async def publish(
    client: NodeClient,
    name: Name,
    artifact: ArtifactId,
    raw: bytes,
    signatory: Signatory | None,
    out: Listener | None = None,
    begun_s: float | None = None,
    *,
    replaces: int | None = None,
) -> PublishedName:
    """Store the manifest at the tracker, then publish the name. With `signatory` the record is
    signed here, otherwise by the process. It is dated back to `begun_s`, on the event loop's clock,
    if machines have been downloading by a notice since then. For `replaces` see NodeClient.

    Retries until the origin's announce has reached the tracker, and for as long as the tracker has
    no database. Raises UnavailableError, and DeniedError if the process trusts none of the keys.
    """
    present: Publication | None = None
    with contextlib.suppress(NotFoundError):
        present = await client.resolve(name)
    # even if the name exists: a tracker that lost its state knows names from nodes, not manifests
    await retrying(partial(client.put_manifest, artifact, raw), *publishing(out))

    async def attempt() -> PublishedName:
        requested_s = asyncio.get_running_loop().time()
        upload_s = min(requested_s - begun_s, UPLOAD_MAX_S) if begun_s is not None else 0.0
        if signatory is None:
            record = await client.publish(name, artifact, upload_s, replaces)
        else:
            record = await _signed(client, name, artifact, present, signatory, upload_s, replaces)
        return PublishedName(record, None if record == present else requested_s)

    return await retrying(attempt, *publishing(out))


def publishing(out: Listener | None) -> tuple[Retry, Retry]:
    """The rules for a change of names. It is repeated for as long as the tracker has no database,
    and after that for PUBLISH_WITHIN_S."""

    def warn(error: StrewError, failures: int) -> None:
        if out is not None and failures == 1:
            out.warn(f"waiting to publish: {error}")

    return Retry((DatabaseAwayError,), math.inf, pauses=DATABASE_PAUSES, on_error=warn), _UNACCEPTED


async def keep_published(
    client: NodeClient, record: Publication, raw: bytes, signatory: Signatory | None
) -> None:
    """Have a tracker know a name that was published at another one, which died, by the same record.
    A newer record stays, also one that withdraws the name. With `signatory` the manifest is signed
    here, as the tracker's own key may not be trusted. Raises UnavailableError."""
    name, artifact = parse_name(record.reference), ArtifactId(record.artifact)
    present: Publication | None = None
    with contextlib.suppress(NotFoundError):
        if (present := await client.resolve(name)).version >= record.version:
            return
    await client.put_manifest(artifact, raw)
    signatures = await in_detached_thread(signatory.sign_manifest, raw) if signatory else ()

    async def is_accepted() -> bool:
        try:
            await client.hand_in(name, record, signatures)
        except DeniedError:  # also the answer to a record that is older than a withdrawal
            if present is None:
                with contextlib.suppress(NotFoundError):
                    if (await client.withdraw(name, draft=True)).version >= record.version:
                        return False
            raise
        except UnavailableError:
            if (await client.artifact(artifact)).held:
                return False  # other names were given there since
            raise
        return True

    with contextlib.suppress(UnavailableError):
        if await retrying(is_accepted, _UNACCEPTED):
            return
    try:
        await client.withdraw(name, draft=True)  # its last record, also if it is withdrawn
    except NotFoundError:
        await publish(client, name, artifact, raw, signatory)


async def _signed(
    client: NodeClient,
    name: Name,
    artifact: ArtifactId,
    present: Publication | None,
    signatory: Signatory,
    upload_s: float,
    replaces: int | None,
) -> Publication:
    """Sign the name here and hand it in. The process proposes version and sizes, which are not
    trusted: sizes come from the manifest, and the version must be close to this machine's clock."""
    now_s = clocks.unix_s()
    draft = await client.draft(name, artifact)
    raw = await client.manifest(artifact)
    facts = ArtifactFacts.from_manifest(Manifest.parse(raw), now_s)
    version = version_to_sign(draft, present, signatory, now_s)
    record = signatory.sign(draft_of(str(name), facts, version, now_s - upload_s), now_s)
    signature = await in_detached_thread(signatory.sign_manifest, raw)
    return await client.hand_in(name, record, signature, replaces)


async def withdraw(
    process: NodeClient, present: Publication, signatory: Signatory | None
) -> Publication:
    """Withdraw a name. Raises NotFoundError if it is unknown, and DeniedError if the process trusts
    none of the keys."""
    first_address = process.address
    if signatory is not None:
        return await _hand_in_withdrawal(process, present, signatory)
    try:
        return await process.withdraw(parse_name(present.reference))
    except NotFoundError:
        if process.address == first_address:
            raise
        return present  # a tracker that died had withdrawn it


async def _hand_in_withdrawal(
    process: NodeClient, present: Publication, signatory: Signatory
) -> Publication:
    """Withdraw a name with a record signed here."""
    name, now_s = parse_name(present.reference), clocks.unix_s()
    draft = await process.withdraw(name, draft=True)
    if (draft.reference, draft.artifact) != (present.reference, present.artifact):
        raise IntegrityError(f"{process.address} returned a record for another name than {name}")
    version = version_to_sign(draft, present, signatory, now_s)
    record = msgspec.structs.replace(draft, version=version, published_s=now_s)
    return await process.hand_in(name, signatory.sign_withdrawal(record), ())
