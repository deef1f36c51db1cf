"""Uploads from the process of a test, as `strew push` does."""

from pathlib import Path
from unittest import mock

import msgspec

from strew.agent.process import Process
from strew.client.push.local_input import ingested, source_store
from strew.client.push.notice import UploadNotice
from strew.client.push.upload import PublishingNode, Uploaded, upload
from strew.content.reference import Name
from tests.agent.gossiping_fleet import (
    publisher_at,
)
from tests.support.node_settings import KEY, settings_in


async def pushed(origin: Process, path: Path, out: mock.Mock | None = None) -> Uploaded:
    """Upload a file as `strew push` does."""
    out, folder = out or mock.Mock(), path.with_name("publisher")
    settings = msgspec.structs.replace(settings_in(folder), fleet_key=KEY.text)
    client = publisher_at(origin)
    async with source_store(folder) as store, ingested(path, store, out) as source:
        notice = UploadNotice(client, Name("app", "2"), None)
        return await upload(PublishingNode(settings, store), client, source, out, notice)


def only_copy(origin: Process) -> Path:
    (stored,) = origin.store.artifacts()
    path = origin.store.path_of(stored.artifact)
    assert path is not None
    return path
