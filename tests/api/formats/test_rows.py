"""What is wanted on a machine, what is active there, and how that is counted."""

import random
from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from strew.agent.observe.release_metrics import NAMES_MAX, counts_of
from strew.api.formats.releases import releases_of
from strew.api.formats.rows import (
    NOT_REPORTED,
    NameRecords,
    ReleaseRow,
    alike_rows_of,
    most_urgent,
    records_by_name,
    rows_of,
)
from strew.api.formats.values import NodeReport
from strew.protocol.messages import PeerId
from strew.protocol.publication import TAKEN_BACK_S, Publication
from strew.protocol.releases import RELEASES_MAX, Deployment, Release, number_of
from strew.telemetry.steps import at_once
from tests.api.formats.makers import PEERS, named, node
from tests.discovery.announce.makers import artifact_id

ROLLOUT = (
    named("1.1", "1.1", 1),
    named("1.2", "1.2", 2),
    named("previous", "1.1", 3),
    named("current", "1.2", 4),
    named("2.0", "2.0", 5),
    named("current.canary", "2.0", 6),
    named("2.1", "2.1", 7),
)
"""1.2 is active, 2.0 is on the canaries, and 2.1 is staged."""


def all_rows(names: Sequence[Publication], *nodes: NodeReport) -> list[ReleaseRow]:
    return at_once(rows_of(at_once(records_by_name(names)).values(), nodes))


def reporting(machine: NodeReport, **fields: object) -> NodeReport:
    return replace(machine, deployment=replace(machine.deployment, **fields))


@pytest.mark.parametrize(
    ("layout", "wave", "patterns", "wanted"),
    [
        ("releases", "", "app:*", "1.2"),
        ("releases", "canary", "a*", "2.0"),
        ("releases", "canary", "app:current", "1.2"),
        ("releases", "canary", "app:current app:2.*", "2.0"),
        ("releases", "", "app:1.*", "1.2"),
        ("releases", "canary", "app:2.*", "2.0"),
        ("releases", "", "app:2.*", None),
        ("flat", "", "*", "1.2"),
        ("flat", "canary", "*", "2.0"),
        ("flat", "canary", "app:current app:2.*", "1.2"),
        ("flat", "canary", "app:current", "1.2"),
        ("flat", "", "app:current*", "1.2"),
        ("flat", "", "app:1.*", "1.2"),
        ("flat", "", "app:previous", "1.1"),
        ("flat", "", "app:previous app:1.2", "1.2"),
        ("flat", "", "other:*", None),
    ],
)
def test_layout_wave_and_patterns_decide_what_is_wanted(layout, wave, patterns, wanted) -> None:
    machine = replace(
        node(PEERS[0], "1.1", wave=wave, layout=layout), follows=tuple(patterns.split())
    )
    rows = all_rows(ROLLOUT, machine)
    assert [(row.wanted_tag, row.active_tag) for row in rows] == [(wanted, "1.1")] * bool(wanted)


def test_equal_files_under_two_tags_have_one_tag_in_a_row() -> None:
    names = [named("1", "1", 1), named("stable", "1", 2)]
    [row] = all_rows(names, node(PEERS[0], "1", layout="flat"))
    assert (row.wanted_tag, row.active_tag, row.state) == ("stable", "stable", "done")


def test_on_a_flat_machine_names_with_equal_files_share_a_place() -> None:
    """The earlier NAME keeps the result of its own hook."""
    trial = replace(named("1", "1", 1), reference="trial:1")
    app = Release(name="app", tag="1", artifact=trial.artifact, version=2)
    failure = replace(app, name="trial", version=1, state="failed", line="no such unit")
    machine = replace(node(PEERS[0], "1", layout="flat"), follows=("*",))
    machine = reporting(machine, releases=(app,), failures=(failure,))
    rows = all_rows([trial, named("1", "1", 2)], machine)
    assert {row.name: (row.state, row.reason) for row in rows} == {
        "app": ("done", ""),
        "trial": ("failed", "no such unit"),
    }


def test_a_name_whose_place_is_taken_has_failed() -> None:
    app, docs = named("1", "1", 1), replace(named("2", "2", 2), reference="docs:2")
    own = Release(name="app", tag="1", artifact=app.artifact, version=1)
    refused = Release(
        name="docs", tag="2", artifact=docs.artifact, version=2, state="failed", is_refused=True
    )
    machine = replace(node(PEERS[0], "1", layout="flat"), follows=("*",))
    rows = all_rows([app, docs], reporting(machine, releases=(own, refused)))
    assert {row.name: (row.state, row.active_tag) for row in rows} == {
        "app": ("done", "1"),
        "docs": ("failed", ""),
    }


def test_a_failed_hook_is_pending_once_its_version_is_activated_again() -> None:
    machine, version = node(PEERS[0], "1", "failed"), named("1", "1", 1)
    [failed] = all_rows([version, named("current", "1", machine_version(machine))], machine)
    [again] = all_rows([version, named("current", "1", machine_version(machine) + 1)], machine)
    assert (failed.state, failed.reason) == ("failed", "why")
    assert (again.state, again.hook) == ("pending", "failed")


def machine_version(machine: NodeReport) -> int:
    return machine.deployment.releases[0].version


def test_a_machine_is_stuck_only_for_a_reason_of_the_wanted_version() -> None:
    machine = node(PEERS[0], "1.1")
    reports = [
        replace(machine, troubles={artifact_id("1.2"): "disk full"}),
        replace(machine, troubles={artifact_id("2.1"): "disk full"}),
        replace(machine, troubles={artifact_id("1.2"): "its hook exited with code 1"}),
        replace(machine, deployment=None),
    ]
    rows = [NameRecords("app", ROLLOUT).row_of(report) for report in reports]
    assert {row.state for row in rows} == {"pending"}
    assert [row.reason for row in rows] == ["disk full", "", "", NOT_REPORTED]


def test_a_version_that_cannot_be_linked_has_failed_and_is_not_active() -> None:
    machine = node(PEERS[0], "1.2", "failed")
    refused = replace(machine.deployment.releases[0], is_refused=True)
    [row] = all_rows(ROLLOUT, reporting(machine, releases=(refused,)))
    assert (row.state, row.active, row.hook) == ("failed", "", "")


@pytest.mark.parametrize(
    ("canary", "is_stopped"),
    [
        (node(PEERS[0], "1.2", wave="canary"), False),
        (node(PEERS[0], "2.0", "running", wave="canary"), False),
        (node(PEERS[0], "2.0", wave="canary"), True),
        (node(PEERS[0], "2.0", "failed", wave="canary"), True),
        (replace(node(PEERS[0], "1.2", wave="canary"), away_s=9.0), True),
        (
            replace(node(PEERS[0], "1.2", wave="canary"), troubles={artifact_id("2.0"): "full"}),
            True,
        ),
    ],
)
def test_a_partial_rollout_has_stopped_unless_a_machine_works_on_it(canary, is_stopped) -> None:
    [release] = at_once(releases_of(ROLLOUT, [canary, node(PEERS[1], "1.2")]))
    assert release.is_stopped is is_stopped
    undone = [*ROLLOUT[:5], named("current.canary", "2.0", 8, expires_s=TAKEN_BACK_S)]
    assert not at_once(releases_of(undone, [canary]))[0].is_stopped


@pytest.mark.parametrize("seed", range(5))
def test_machines_that_are_counted_together_have_the_rows_that_each_has_alone(seed) -> None:
    rng = random.Random(seed)
    names = [*ROLLOUT, named(f"current.{number_of(PEERS[rng.randrange(20)]):04}", "2.0", 8)]
    machines = [
        replace(
            node(
                PeerId(f"{number:032x}"),
                rng.choice(["1.2", "2.0"]),
                rng.choice(["done", "done", "failed"]),
                wave=rng.choice(["", "canary"]),
                layout=rng.choice(["flat", "releases"]),
            ),
            port=1000 + number,
            follows=rng.choice([("*",), ("app:current",)]),
            away_s=rng.choice([0.0, 5.0]),
            heard_s=rng.random(),
        )
        for number in range(300)
    ]
    records = NameRecords("app", names)
    groups = at_once(alike_rows_of([records], machines))["app"]
    assert len(groups) < len(machines) / 2
    alone = set(map(records.row_of, machines))
    assert set(at_once(most_urgent(groups, 300)).rows) == alone
    first = at_once(most_urgent(groups, 7))
    assert ([row.state for row in first.rows], first.total) == (["failed"] * 7, 300)
    [counts] = at_once(counts_of(names, machines))
    assert counts.machines["away"] == sum(row.is_away for row in alone)
    assert sum(counts.machines.values()) == sum(wave.machines for wave in counts.waves) == 300


def test_of_more_names_than_a_machine_reports_the_old_ones_are_not_pending() -> None:
    names = [
        replace(named("1", str(n), n), reference=f"app{n}:1", name=f"file{n}")
        for n in range(1, 1001)
    ]
    releases = [
        Release(name=f"app{r.version}", tag="1", artifact=r.artifact, version=r.version)
        for r in (names[0], *names[-RELEASES_MAX:-1])
    ]
    releases[0] = replace(releases[0], state="failed")
    machine = replace(node(PEERS[0], "1"), follows=("*",), deployment=Deployment())
    machine = reporting(machine, releases=tuple(releases))
    unfinished = {row.name: row.state for row in all_rows(names, machine) if row.state != "done"}
    assert unfinished == {"app1": "failed", "app1000": "pending"}
    counts = at_once(counts_of(names, [machine]))
    assert (len(counts), counts[0].name, counts[0].is_stopped) == (NAMES_MAX, "app1", True)
