"""The machines that need attention, in `strew status`."""

from strew.api.formats.releases import ReleaseReport
from strew.api.formats.rows import ReleaseRow, RowState
from strew.cli.views.releases import release_lines


def away_from(name: str, state: RowState) -> ReleaseReport:
    """A release whose only machine is away."""
    row = ReleaseRow(
        name=name,
        id="a" * 32,
        address="10.0.0.4:7301",
        host_name="",
        wave="",
        layout="releases",
        reference=f"{name}:current",
        wanted="",
        wanted_tag="2",
        active="",
        active_tag="1" if state == "pending" else "2",
        hook="",
        state=state,
        reason="no such unit" if state == "failed" else "",
        heard_s=725.0,
        is_away=True,
    )
    return ReleaseReport(
        name=name, references=(row.reference,), waves=(), troubles=(row,), trouble_count=1
    )


def shown(**states: RowState) -> str:
    return " ".join(" ".join(release_lines(away_from(*each) for each in states.items())).split())


def test_a_machine_that_is_away_has_one_row_for_a_name_that_it_lacks() -> None:
    text = shown(config="done", app="pending", model="pending")
    assert text.count("10.0.0.4") == 1
    assert text.endswith(
        "app away 1 2 silent for 12:05; also behind on model; up to date on config"
    )


def test_each_failure_of_such_a_machine_keeps_its_row() -> None:
    text = shown(config="done", app="failed", model="failed")
    assert text.count("10.0.0.4") == text.count("no such unit") == 2
    assert text.count("up to date on config") == 1
