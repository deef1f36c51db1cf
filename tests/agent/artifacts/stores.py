"""A small artifact, and ways to bring it into the store of a node."""

from strew.lifecycle.holds import HoldKind, Inside
from tests.agent.artifacts.test_holds import receive_all


def want(node, manifest, place=Inside.STORE, kind=None):
    kinds = {Inside.CACHE: HoldKind.CACHE, Inside.STORE: HoldKind.REQUEST}
    kind = kind or kinds.get(place, HoldKind.PATH)
    return node.artifacts.want(manifest.id, kind, place, manifest=manifest)


async def download(node, manifest, place=Inside.STORE, kind=None):
    await (wish := want(node, manifest, place, kind)).joined()
    receive_all(node, manifest)
    return await wish.finished
