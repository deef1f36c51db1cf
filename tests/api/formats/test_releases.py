"""What is active where, by names and by what nodes report."""

from msgspec.structs import replace

from strew.api.formats.releases import releases_of
from strew.api.formats.values import NodeReport
from strew.protocol.messages import PeerId
from strew.protocol.publication import TAKEN_BACK_S, Publication
from strew.protocol.releases import Deployment, Release, ReleaseState, number_of
from strew.telemetry.steps import at_once
from tests.discovery.announce.makers import artifact_id

PEERS = sorted((PeerId(f"{number:032x}") for number in range(20)), key=number_of)
"""The first ones belong to the smallest share."""


def named(tag: str, version: str, place: int, *, expires_s: float = 0.0) -> Publication:
    return Publication(
        reference=f"app:{tag}",
        artifact=artifact_id(version),
        version=place,
        size_bytes=1,
        chunk_count=1,
        published_s=float(place),
        name="app",
        expires_s=expires_s,
    )


def node(
    peer: PeerId, version: str, state: ReleaseState = "done", *, wave: str = "", layout: str = ""
) -> NodeReport:
    release = Release(
        name="app", tag=version, artifact=artifact_id(version), version=9, state=state, line="why"
    )
    return NodeReport(
        id=peer,
        host="10.0.0.1",
        port=7301,
        zone="",
        follows=("app:*",),
        holdings=0,
        complete=0,
        fetching=0,
        up_s=0.0,
        heard_s=0.0,
        lease_s=0.0,
        deployment=Deployment(
            layout=layout or "releases",
            labels=(f"wave={wave}",) if wave else (),
            releases=(release,),
        ),
    )


VERSIONS = (named("1.2", "1.2", 1), named("1.3", "1.3", 3))


def test_machines_with_the_flat_layout_count_for_the_version_that_they_install() -> None:
    names = [*VERSIONS, named("current", "1.2", 4)]
    [release] = at_once(releases_of(names, [node(PEERS[0], "1.2", layout="flat")]))
    assert [(wave.machines, wave.done) for wave in release.waves] == [(1, 1)]
    staged = [*names, named("1.4", "1.4", 5)]
    series = replace(node(PEERS[1], "1.4", layout="flat"), follows=("app:1.*",))
    [release] = at_once(releases_of(staged, [node(PEERS[0], "1.2", layout="flat"), series]))
    waves = [(wave.wave, wave.version, wave.machines, wave.done) for wave in release.waves]
    assert waves == [("flat", "1.4", 1, 1), ("100%", "1.2", 1, 1)]


def test_a_wave_counts_its_own_machines_and_names_those_that_failed() -> None:
    share = f"current.{number_of(PEERS[4]):04}"
    names = [
        *VERSIONS,
        named("current", "1.2", 2),
        named("current.canary", "1.3", 4),
        named(share, "1.3", 5),
        named("previous", "1.2", 2),
        named("current.old", "1.1", 9, expires_s=TAKEN_BACK_S),
    ]
    nodes = [
        node(PEERS[0], "1.3"),
        node(PEERS[1], "1.3", "running"),
        node(PEERS[2], "1.3", "failed"),
        node(PEERS[3], "1.2"),
        node(PEERS[4], "1.3"),
        *(node(peer, "1.2") for peer in PEERS[5:15]),
        node(PEERS[15], "1.3", wave="canary"),
        node(PEERS[16], "1.2", layout="flat"),
    ]
    [release] = at_once(releases_of(names, nodes))
    rows = [
        (wave.version, wave.machines, wave.done, wave.running, wave.failed)
        for wave in release.waves
    ]
    assert rows == [("1.3", 1, 1, 0, 0), ("1.3", 5, 2, 1, 1), ("1.2", 11, 11, 0, 0)]
    first, second, last = (wave.wave for wave in release.waves)
    assert (first, last) == ("canary", "100%") and second.endswith("%")
    [failure] = release.waves[1].failures
    assert (failure.id, failure.address, failure.why) == (PEERS[2], "10.0.0.1:7301", "why")


def test_without_an_activation_there_is_no_release() -> None:
    assert at_once(releases_of(VERSIONS, [node(PEERS[0], "1.3")])) == []
    flat = [node(PEERS[0], "1.3", layout="flat")]
    assert at_once(releases_of(VERSIONS, flat)) == []
    [pushed] = at_once(releases_of(VERSIONS, flat, with_pushed=True))
    assert (pushed.references, pushed.changed) == (("app:1.3",), "published")
