"""The names under which container images are published (strew.protocol.prefetches)."""

from collections.abc import Iterable
from contextlib import suppress

from strew.api.client.client import NodeClient
from strew.client.naming import own_signatory, withdraw
from strew.client.output.listener import Listener
from strew.client.release.waves import WaveRule
from strew.content.image import Image
from strew.content.reference import Name
from strew.discovery.announce.patterns import follows, name_of
from strew.errors import DeniedError, NotFoundError, UsageError
from strew.protocol.prefetches import (
    TAG_KEPT_S,
    TAGS_KEPT,
    Group,
    is_image_name,
    is_too_old,
)
from strew.protocol.publication import Publication
from strew.settings.settings import Settings

WITHDRAWN_MAX = 16
"""Old images that one push withdraws; the next one goes on."""


async def name_for(
    client: NodeClient,
    image: Image,
    zone: str,
    wave: WaveRule | None,
    out: Listener,
) -> Name:
    """Choose the name that the mirrors of a zone and a wave follow. Warns if there are none: they
    may join later. A wave such as 10% is a share of the present mirrors. Raises UsageError if that
    share means no machine."""
    name, nodes = Group(zone, wave.label if wave else "").name_for(image), await client.nodes()
    mirrors = [node for node in nodes if follows(node.follows, str(name))]
    where = f" in the zone {zone}" if zone else ""
    where += f" with the label wave={wave.label}" if wave and wave.label else ""
    nobody = f"no node{where} runs with --mirror oci"
    if wave is not None and wave.share is not None and not wave.is_all:
        if not (mirrors and wave.share.value):
            raise UsageError(f"--wave {wave.text} means no machine", hint="" if mirrors else nobody)
        name = Group(zone, wave.select(mirrors)[0].partition(".")[2]).name_for(image)
    if not mirrors:
        out.warn(f"{nobody}; those that join later fetch the image")
    return name


def outdated(names: Iterable[Publication], pushed: Publication) -> list[Publication]:
    """The names that a push makes obsolete: older tags of its repository for the same machines, and
    all images that machines no longer fetch. `names` come lowest version first."""
    nameless = [record for record in names if not record.name]
    images = [record for record in nameless if is_image_name(record.reference)]
    repository, now_s = name_of(pushed.reference), pushed.published_s
    tags = [record for record in images if name_of(record.reference) == repository]
    old = [record for record in tags[:-TAGS_KEPT] if now_s - record.published_s >= TAG_KEPT_S]
    old += (record for record in images if is_too_old(record.published_s, now_s))
    artifacts = {record.artifact for record in old[:WITHDRAWN_MAX]}
    return [record for record in nameless if record.artifact in artifacts]


async def withdraw_outdated(
    client: NodeClient, pushed: Publication, settings: Settings, out: Listener
) -> None:
    """Withdraw the outdated names, as far as the caller may."""
    signatory = own_signatory(settings)
    for record in outdated(await client.names(), pushed):
        with suppress(NotFoundError, DeniedError):
            await withdraw(client, record, signatory)
            out.note(f"withdrew the older {record.reference}")
