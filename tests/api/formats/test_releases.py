"""What is active where, by names and by what nodes report."""

from msgspec.structs import replace

from strew.api.formats.releases import releases_of
from strew.protocol.publication import TAKEN_BACK_S
from strew.protocol.releases import number_of
from strew.telemetry.steps import at_once
from tests.api.formats.makers import PEERS, named, node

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
