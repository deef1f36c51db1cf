"""Machines that should have a version, and are away."""

import pytest
from msgspec.structs import replace

from strew.api.formats.values import NodeReport
from strew.cli.terminal.output import Output
from strew.client.fleet.away import Demand, finish
from strew.discovery.announce.protocol import MachineFacts


def away(number: int, silent_s: float, *, name: str = "", follows: str = "app:*") -> NodeReport:
    return NodeReport(
        id=f"{number:032x}",
        host=f"10.0.0.{number}",
        port=7301,
        zone="",
        follows=(follows,),
        holdings=0,
        complete=0,
        fetching=0,
        up_s=0.0,
        heard_s=silent_s,
        lease_s=0.0,
        machine=MachineFacts(name=name),
        away_s=silent_s,
    )


def test_one_machine_is_named_with_its_silence(capsys: pytest.CaptureFixture[str]) -> None:
    assert finish(Output(), {}, [away(9, 90.0, name="n9")], "app:1.4") == 0
    warning = capsys.readouterr().err
    assert "1 machine that follows app:* is away: n9, silent for 90 s" in warning


def test_of_many_some_are_named(capsys: pytest.CaptureFixture[str]) -> None:
    machines = [away(number, 3600.0 * number, follows="*") for number in range(1, 9)]
    machines.append(away(9, 1e6))
    assert finish(Output(), {}, machines, "app:1.4") == 0
    warning = capsys.readouterr().err
    assert "9 machines that follow app:1.4 are away: 10.0.0.1:7301, silent for 60 min; " in warning
    assert "10.0.0.5:7301, silent for 5 h; and 4 more" in warning


@pytest.mark.guard("false success")
def test_a_refused_machine_fails_a_command_unless_enough_others_were_expected() -> None:
    refused = replace(away(2, 5.0, name="n2"), is_refused=True, trouble="it has another protocol")
    machines = [away(1, 90.0, name="n1"), refused]
    for demand in (Demand(), Demand(expect=4)):
        failure = demand.failure("app:1", 3, machines)
        assert failure is not None and failure.message == (
            "n2 (10.0.0.2:7301) is refused: it has another protocol; "
            "1 machine that follows app:* is away: n1, silent for 90 s"
        )
    assert Demand(expect=3).failure("app:1", 3, machines) is None
