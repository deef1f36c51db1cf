"""Which machines each wave of a rollout has, and how the wait for them ends."""

import asyncio

import pytest
from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport
from strew.client.fleet import waiting
from strew.client.release.rollout import Rollout
from strew.client.release.wave_progress import WAIT_FOR_ALL, WaveProgress
from strew.client.release.waves import parse_share, parse_waves
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Name
from strew.errors import NotFoundError, StrewError, UnavailableError, UsageError
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.releases import Deployment, Release, applies, number_of
from strew.settings.config import load

ARTIFACT = ArtifactId("blake3:" + "0" * 64)


def machine(number: int, *labels: str) -> NodeReport:
    return NodeReport(
        id=PeerId(f"{number:032x}"),
        host="10.0.0.1",
        port=7301,
        zone="",
        follows=("app:*",),
        holdings=0,
        complete=0,
        fetching=0,
        up_s=1.0,
        heard_s=0.0,
        lease_s=30.0,
        deployment=Deployment(layout="releases", labels=labels),
    )


@pytest.mark.parametrize("total", [1, 2, 4, 20, 300])
def test_the_name_of_a_wave_applies_to_exactly_its_machines(total: int) -> None:
    """Each wave has the machines of the share before it, and at least one."""
    nodes = [machine(n, *["wave=canary"] * (n == 0)) for n in range(total)]
    before: set[str] = set()
    for wave in parse_waves("Canary, 1%,10 %,50%,100%"):
        tag, chosen = wave.select(nodes)
        ids = {node.id for node in chosen}
        deployments = {node.id: node.deployment for node in nodes}
        assert ids == {
            peer
            for peer, deployment in deployments.items()
            if deployment and applies(f"app:{tag}", deployment.wave, number_of(peer))
        }
        if wave.share is None:
            assert ids == {nodes[0].id}
            continue
        assert len(ids) >= max(1, wave.share.among(total)) and ids >= before
        assert len(ids) <= wave.share.among(total) + 1 + total // 100, "two may have one number"
        before = ids
    assert len(before) == total


def test_a_label_that_no_machine_has_is_refused() -> None:
    with pytest.raises(UsageError, match="wave=canary"):
        parse_waves("canary")[0].select([machine(1)])


@pytest.mark.parametrize("text", ["", "ten", "0.5", "101%", "-1%", "1%%"])
def test_what_is_no_share_is_refused(text: str) -> None:
    with pytest.raises(UsageError):
        parse_share(text)


def test_a_machine_that_does_not_follow_the_name_is_not_counted() -> None:
    facts = {"size_bytes": 1, "chunk_count": 1, "published_s": 1.0, "name": "app"}
    record = Publication(reference="app:current", artifact=ARTIFACT, version=1, **facts)
    release = Release(name="app", tag="2", artifact=ARTIFACT, version=1)
    follower = replace(machine(1), deployment=Deployment(layout="releases", releases=(release,)))
    other = replace(follower, id=machine(2).id, follows=("prod:*",))
    progress = WaveProgress(record, [], 0.0, WAIT_FOR_ALL)
    progress.update([follower, other], (), 0.0)
    assert list(progress.machines) == [follower.id] and progress.done == 1


class Tracker(NodeClient):
    """Answers, but never holds the file."""

    def __init__(self, port: int, error: StrewError) -> None:
        self._address = Address("127.0.0.1", port)
        self._error = error

    async def nodes(self, *, deployments: bool = False) -> list[NodeReport]:
        return [machine(1)]

    async def publish(self, name: Name, artifact: ArtifactId, *_: object) -> Publication:
        return Publication(
            reference=str(name),
            artifact=artifact,
            version=1,
            size_bytes=1,
            chunk_count=1,
            published_s=1.0,
            name="app",
        )

    async def manifest(self, artifact: ArtifactId, arriving: object = None) -> bytes:
        raise self._error


@pytest.mark.parametrize("error", [UnavailableError("no space"), NotFoundError("unknown")])
@pytest.mark.virtual
async def test_the_wait_ends_if_no_tracker_can_take_over(error: StrewError) -> None:
    settings = load({}, environ={}, role="client").settings
    rollout = Rollout(Tracker(1, error), settings, "app", ARTIFACT)
    named = await rollout.pointing.publish("current")
    rollout.pointing.client = Tracker(2, error)
    with pytest.raises(type(error)):
        async with asyncio.timeout(2 * waiting.TRACKER_S):
            await rollout.wait(named, [machine(1)])
