"""The one way into the folder of a node that follows names: one that is followed and believed."""

import ast
import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest

import strew
from strew.agent.install import following
from strew.agent.process import Process
from strew.agent.requests.transfers import require_member_at
from strew.content.reference import Address
from strew.errors import DeniedError
from strew.security.audit import AUDIT_FILE
from strew.security.trust.anchors import Anchor
from strew.security.trust_file import TrustFile
from strew.store.values import StoredArtifact
from tests.agent.gossiping_fleet import content, member, publish, until, write
from tests.support.keyrings import keyring_of
from tests.support.rot import rot

pytestmark = pytest.mark.virtual

GOOD, EVIL = b"good" * 1000, b"evil" * 1000


@pytest.mark.parametrize(
    ("place", "maker"),
    [("Followed", "agent/install/places.py"), ("GivenPath", "client/get/download.py")],
)
def test_a_place_outside_of_the_store_is_made_in_one_file(place: str, maker: str) -> None:
    source = Path(strew.__file__).parent
    makers = {
        str(path.relative_to(source))
        for path in source.rglob("*.py")
        if f"{place}(" in (text := path.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call)
        and (getattr(node.func, "id", "") or getattr(node.func, "attr", "")) == place
    }
    assert makers == {maker}


async def ask(node: Process, artifact: str, **more: Any) -> int:
    """POST /api/v1/transfers with the certificate of a machine; the status."""
    host, port = node.address
    url, tls = f"https://{host}:{port}/api/v1/transfers", keyring_of("1" * 32).client
    async with (
        aiohttp.ClientSession() as session,
        session.post(url, json={"artifact": artifact, **more}, ssl=tls) as answer,
    ):
        return answer.status


def stored(node: Process, artifact: str) -> StoredArtifact | None:
    return next((entry for entry in node.store.artifacts() if entry.artifact == artifact), None)


def is_held(node: Process, artifact: str) -> bool:
    entry = stored(node, artifact)
    return entry is not None and (entry.kind, entry.state) == ("held", "complete")


@asynccontextmanager
async def believing(tmp_path: Path) -> AsyncIterator[tuple[Process, Process, Process]]:
    """A publisher, a member that is not believed, and a node that follows app:* and trusts the
    first alone."""
    async with member(tmp_path / "origin") as origin, member(tmp_path / "other", origin) as other:
        key = origin.trusting.signatory.keys[0]
        TrustFile(tmp_path / "node").change(lambda policy: policy.trusting(Anchor(key)))
        async with member(tmp_path / "node", origin, other, into=tmp_path / "into") as node:
            assert node.node is not None and node.node.gossip is not None
            gossip = node.node.gossip
            await until(lambda: len(gossip.members()) == 2)
            yield origin, other, node


@pytest.mark.slow
@pytest.mark.guard("Only followed names are installed")
async def test_what_somebody_asks_for_stays_in_the_store_unless_a_name_wants_it(
    tmp_path: Path,
) -> None:
    """Neither what an unbelieved name names nor an older version comes to the folder."""
    into = tmp_path / "into"
    async with believing(tmp_path) as (origin, other, node):
        old = publish(origin, write(tmp_path / "1/app", GOOD), "app:1").artifact
        await until(lambda: content(into / "app") == GOOD)
        new = publish(origin, write(tmp_path / "2/app", GOOD * 2), "app:1").artifact
        await until(lambda: content(into / "app") == GOOD * 2)
        evil = publish(other, write(tmp_path / "3/app", EVIL), "app:1").artifact
        for artifact, holder in ((evil, other), (old, origin)):
            wanted = {"sources": [holder.address], "only_sources": True}
            assert await ask(node, artifact, **wanted, install=True) == 403
            assert stored(node, artifact) is None
            assert await ask(node, artifact, **wanted) == 202
            await until(lambda artifact=artifact: is_held(node, artifact))
        assert await ask(node, new, install=True) == 202
        assert content(into / "app") == GOOD * 2
        assert [path.name for path in into.iterdir() if path.is_file()] == ["app"]
    lines = [json.loads(line) for line in (tmp_path / "node" / AUDIT_FILE).open()]
    fetched = [line["artifact"] for line in lines if line["event"] == "fetch"]
    assert fetched == [evil, old, new], "who asked for what stands in the audit log"


@pytest.mark.guard("Only followed names are installed")
async def test_a_trusted_name_that_is_not_followed_is_not_installed(tmp_path: Path) -> None:
    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into) as node,
    ):
        other = publish(origin, write(tmp_path / "1/other", EVIL), "other:1").artifact
        publish(origin, write(tmp_path / "1/app", GOOD), "app:1")
        await until(lambda: content(into / "app") == GOOD)
        await until(lambda: node.names.index().has_artifact(other))
        assert await ask(node, other, install=True) == 403
        assert await ask(node, other, sources=[origin.address]) == 202
        await until(lambda: is_held(node, other))
        assert [path.name for path in into.iterdir() if path.is_file()] == ["app"]


@pytest.mark.guard("Only followed names are installed")
async def test_a_node_that_follows_nothing_installs_nothing(tmp_path: Path) -> None:
    async with member(tmp_path / "origin") as origin, member(tmp_path / "node", origin) as node:
        artifact = publish(origin, write(tmp_path / "1/app", GOOD), "app:1").artifact
        assert await ask(node, artifact, install=True) == 403
        assert await ask(node, artifact, sources=[origin.address]) == 202
        await until(lambda: is_held(node, artifact))


@pytest.mark.slow
@pytest.mark.parametrize("runs", [True, False])
async def test_a_fetch_that_somebody_asked_for_keeps_no_followed_name_waiting(
    tmp_path: Path, *, runs: bool
) -> None:
    """Whether it still runs, with nobody to fetch from, or broke off and left a part."""
    into = tmp_path / "into"
    async with believing(tmp_path) as (origin, other, node):
        path = write(tmp_path / "1/app", GOOD)
        manifest = other.store.ingest(path)
        if runs:
            assert await ask(node, manifest.id, only_sources=True, sources=[other.address]) == 202
        else:
            node.store.begin(manifest, None)
        publish(origin, path, "app:1")
        await until(lambda: content(into / "app") == GOOD)


@pytest.mark.slow
async def test_what_is_damaged_in_the_folder_is_mended_as_long_as_a_name_wants_it(
    tmp_path: Path,
) -> None:
    """Else it stays as it is, whoever asks, and after a restart too."""
    into, data = tmp_path / "into", tmp_path / "node"
    async with believing(tmp_path) as (origin, _, node):
        artifact = publish(origin, write(tmp_path / "1/app", GOOD), "app:1").artifact
        await until(lambda: artifact in node.artifacts.transfers)
        await node.artifacts.transfers[artifact].finished
        rot(into / "app")
        node.repairs.verify(node.store.manifest(artifact))
        await until(lambda: content(into / "app") == GOOD)
        key = origin.trusting.signatory.keys[0]
        TrustFile(data).change(lambda policy: policy.revoking(key.id))
        await until(lambda: not node.trusting.trust.trusts(key.id, "app:1"))
        rotten = rot(into / "app")
        await node.repairs.repair(node.store.manifest(artifact))
        assert await ask(node, artifact, sources=[origin.address]) == 202
        await until(lambda: node.artifacts.transfers[artifact].finished.done())
        assert content(into / "app") == rotten
    async with member(tmp_path / "origin") as origin, member(data, origin, into=into) as node:
        assert node.node is not None and node.node.gossip is not None
        gossip = node.node.gossip
        await until(gossip.members)
        assert node.follower is not None
        await asyncio.sleep(following.START_WITHIN_S)
        for _ in range(2):
            await node.follower.check()
            assert not node.artifacts.running
        assert content(into / "app") == rotten


@pytest.mark.guard("Nodes are not proxies")
def test_a_process_dials_known_members_alone_because_somebody_asks() -> None:
    """And nothing on its own machine or cable, whatever members say, unless it lives there."""
    addresses = [
        ("10.0.0.2", 7301),
        ("127.0.0.1", 22),
        ("169.254.169.254", 80),
        ("::ffff:10.0.0.3", 1),
    ]

    def may_dial(host: str, port: int, me: str = "10.0.0.1") -> bool:
        members = [SimpleNamespace(host=host, port=port) for host, port in addresses]
        gossip: Any = SimpleNamespace(
            me=SimpleNamespace(host=me, port=7301), members=lambda: members
        )
        try:
            require_member_at(Address(host, port), gossip, [Address("127.0.0.1", 7300)])
        except DeniedError:
            return False
        return True

    assert may_dial("10.0.0.2", 7301) and may_dial("10.0.0.1", 7301) and may_dial("10.0.0.3", 1)
    assert not may_dial("10.0.0.2", 22) and not may_dial("10.0.0.4", 7301)
    assert not may_dial("127.0.0.1", 22) and not may_dial("169.254.169.254", 80)
    assert not may_dial("::ffff:127.0.0.1", 22)
    assert may_dial("127.0.0.1", 22, me="127.0.0.1")
    assert may_dial("127.0.0.1", 7300), "it was started with that tracker"


@pytest.mark.guard("Nodes are not proxies")
async def test_a_node_refuses_a_source_that_is_not_a_member(tmp_path: Path) -> None:
    async with member(tmp_path / "origin") as origin, member(tmp_path / "node", origin) as node:
        artifact = publish(origin, write(tmp_path / "1/app", GOOD), "app:1").artifact
        assert await ask(node, artifact, sources=[["127.0.0.1", 9]]) == 403
        assert await ask(node, artifact, sources=[["localhost", 9]]) == 400
        assert not node.artifacts.transfers
