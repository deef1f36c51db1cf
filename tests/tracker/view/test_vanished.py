"""Which ephemeral machines count as lost in an activation, and how they are reported."""

import pytest
from msgspec.structs import replace

from strew.api.formats.rows import NameRecords
from strew.protocol.history import Activation, History
from strew.protocol.name_index import NameIndex
from strew.protocol.releases import Deployment, Release, ReleaseState
from strew.tracker.view import vanished
from strew.tracker.view.vanished import FELL_SILENT, lost_in_activations
from tests.api.formats.makers import PEERS, named, node


@pytest.mark.parametrize(
    ("pointer", "tag", "state", "gone_s", "reason"),
    [
        ("current", "2", "running", 101.0, FELL_SILENT),
        ("current", "2", "failed", 101.0, "its hook failed"),
        ("current", "2", "done", 101.0, ""),
        ("current.canary", "2", "done", 101.0, FELL_SILENT),
        ("current", "1", "done", 101.0, FELL_SILENT),
        ("current", "1", "done", 99.0, ""),
    ],
)
def test_a_machine_that_is_lost_in_an_activation_has_failed_for_that_name(
    pointer: str, tag: str, state: ReleaseState, gone_s: float, reason: str
) -> None:
    records = [replace(r, published_s=100.0) for r in (named("2", "2", 1), named(pointer, "2", 2))]
    names = NameIndex()
    names.load(records)
    artifact = named(tag, tag, 0).artifact
    release = Release(name="app", tag=tag, artifact=artifact, version=int(tag), state=state)
    deployment = Deployment(layout="releases", labels=("wave=canary",), releases=(release,))
    machine = replace(
        node(PEERS[0], tag), follows=("*",), deployment=deployment, away_s=200.0 - gone_s
    )

    lost = list(lost_in_activations([machine], names, 200.0))

    assert [one.follows for one in lost] == [("app:*",)] * bool(reason)
    for row in map(NameRecords("app", records).row_of, lost):
        assert (row.state, row.reason, bool(row.active)) == ("failed", reason, tag == "2")


@pytest.mark.parametrize("gone_s", [49.5, 50.0, 50.5, 51.0, 60.0])
def test_a_canary_that_died_before_a_rollback_has_not_failed_in_it(gone_s: float, monkeypatch):
    good, bad = named("1", "1", 1), named("2", "2", 2)
    names = NameIndex()
    names.load([good, bad, replace(named("current", "1", 4), published_s=100.0)])
    activations = (
        Activation(artifact=good.artifact, activated_s=10, tag="1"),
        Activation(artifact=bad.artifact, activated_s=50, tag="2", partial=True, rolled_back=True),
        Activation(artifact=good.artifact, activated_s=100, tag="1"),
    )
    monkeypatch.setattr(vanished, "history_of", lambda *_: History(activations=activations))
    release = Release(name="app", tag="2", artifact=bad.artifact, version=3, state="done")
    deployment = Deployment(layout="releases", releases=(release,))
    machine = replace(node(PEERS[0], "2"), deployment=deployment, away_s=200.0 - gone_s)
    assert not list(lost_in_activations([machine], names, 200.0))


@pytest.mark.parametrize(("gone_s", "is_lost"), [(60.0, False), (100.5, True)])
def test_a_failure_in_an_earlier_activation_does_not_count(gone_s, is_lost, monkeypatch):
    """The machine has not reported the rollback in between."""
    good, bad = named("1", "1", 1), named("2", "2", 2)
    names = NameIndex()
    names.load([good, bad, replace(named("current", "2", 5), published_s=100.0)])
    activations = (
        Activation(artifact=bad.artifact, activated_s=10, tag="2", rolled_back=True),
        Activation(artifact=good.artifact, activated_s=50, tag="1"),
        Activation(artifact=bad.artifact, activated_s=100, tag="2"),
    )
    monkeypatch.setattr(vanished, "history_of", lambda *_: History(activations=activations))
    release = Release(name="app", tag="2", artifact=bad.artifact, version=3, state="failed")
    deployment = Deployment(layout="releases", releases=(release,))
    machine = replace(node(PEERS[0], "2"), deployment=deployment, away_s=200.0 - gone_s)
    assert bool(list(lost_in_activations([machine], names, 200.0))) == is_lost
