"""A small artifact, and ways to bring it into the store of a node."""

import random
import threading

from strew.content.manifest import Manifest
from strew.lifecycle.holds import HoldKind, Inside
from strew.protocol.publication import Publication
from strew.store.disk import DiskStore
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.scanning import PLAIN, scan
from tests.agent.gossiping_fleet import WITHIN_S, write

DATA = random.Random(1).randbytes(200_000)


def want(node, manifest, place=Inside.STORE, kind=None):
    kinds = {Inside.CACHE: HoldKind.CACHE, Inside.STORE: HoldKind.REQUEST}
    kind = kind or kinds.get(place, HoldKind.PATH)
    return node.artifacts.want(manifest.id, kind, place, manifest=manifest)


async def download(node, manifest, place=Inside.STORE, kind=None):
    await (wish := want(node, manifest, place, kind)).joined()
    receive_all(node, manifest)
    return await wish.finished


class Stalling(DiskStore):
    """`stall` makes the next call of a method wait until `go_on` is set, before it does its work
    or after."""

    def stall(self, name, *, after=False):
        self.has_stalled, self.go_on = threading.Event(), threading.Event()
        work = getattr(self, name)

        def stalled(*arguments, **options):
            delattr(self, name)
            result = work(*arguments, **options) if after else None
            self.has_stalled.set()
            assert self.go_on.wait(WITHIN_S)
            return result if after else work(*arguments, **options)

        setattr(self, name, stalled)


def manifest_of(folder, data=DATA, name="app"):
    return read_manifest(scan(write(folder / f"input/{name}", data), None, PLAIN), None)


def put_all(store, manifest, data=DATA):
    for index, length in enumerate(manifest.lengths):
        store.put(manifest.id, index, data[manifest.offset(index) :][:length])


def receive_all(node, manifest, data=DATA):
    put_all(node.store, manifest, data)
    node.swarms.offer(manifest.id, node.store.bitfield(manifest.id))


def named(manifest: Manifest) -> Publication:
    """A name for it, which nobody judged."""
    return Publication(
        reference="file:1",
        artifact=manifest.id,
        version=1,
        size_bytes=manifest.size_bytes,
        chunk_count=manifest.chunk_count,
        published_s=1.0,
        name=manifest.name,
    )
