"""Tables for terminals of different widths, and for pipes."""

import pytest

from strew.api.formats.values import NodeReport, SwarmNode
from strew.cli.commands.status import _versions
from strew.cli.terminal.tables import table
from strew.cli.terminal.text import columns_of
from strew.client.fleet.addresses import with_addresses
from strew.content.reference import Address
from strew.discovery.announce.protocol import MachineFacts

TITLES = ("NODE", "NAME", "ADDRESS", "STATE", "IN")
ROWS = [
    (
        "eff02423a5cd",
        "gpu-worker-0012.rack1.eu-central.example.internal",
        "10.0.0.2:7301",
        "paused",
        "0 B/s",
    ),
    ("a9c024995386", "db", "10.0.0.3:7301", "seeding", "10 MiB/s"),
]
WHY = "no space for '/srv/models': need 700000000 bytes, 20971520 are free; free some space"


def shown(columns: int | None, *notes: str) -> list[str]:
    return table(
        [TITLES, *ROWS],
        right=("IN",),
        cuts=("NAME",),
        drops=("NODE",),
        notes=notes,
        columns=columns,
    )


@pytest.mark.parametrize("columns", [60, 80, 120])
def test_a_table_fits_its_terminal(columns: int) -> None:
    lines = shown(columns, WHY, "")
    assert all(columns_of(text) <= columns for text in lines)
    assert " ".join(" ".join(lines[2:-1]).split()) == WHY, "all of the reason, below its row"
    assert ("NODE" in lines[0]) is (columns >= 80)
    assert "gpu-worker-0012" in lines[1]


def test_a_table_is_aligned_also_with_wide_characters() -> None:
    rows = [("NAME", "SIZE"), ("日本", "10"), ("a  b", "5")]
    assert table(rows, right=(1,)) == ["NAME  SIZE", "日本    10", "a  b     5"]


def test_a_terminal_gets_no_empty_column_but_the_titles_of_an_empty_table() -> None:
    assert table([("KEY", "ID"), ("a", "")], columns=80) == ["KEY", "a"]
    assert table([("KEY", "ID")], columns=80) == ["KEY  ID"]


def test_a_pipe_gets_all_of_it_in_one_line_each() -> None:
    lines = shown(None, WHY, "")  # the test has no terminal
    assert lines[0].split() == [*TITLES, "WHY"]
    assert ROWS[0][1] in lines[1] and lines[1].endswith(WHY)
    assert len(lines) == 3


def node(host: str) -> SwarmNode:
    numbers = dict.fromkeys(
        ("have_chunks", "received_bytes", "received_origin_bytes", "duplicate_bytes", "sent_bytes"),
        0,
    )
    rates = dict.fromkeys(("received_bytes_per_s", "sent_bytes_per_s", "heard_s"), 0.0)
    return SwarmNode(
        id="0" * 32,  # type: ignore[arg-type]
        host=host,
        port=7300,
        zone="",
        state="seeding",
        follows=True,
        origin=False,
        **numbers,
        **rates,
    )


def test_a_node_beside_the_tracker_has_the_address_that_others_use() -> None:
    def hosts(tracker: str, *known: str) -> list[str]:
        found = with_addresses([node(host) for host in known], Address(tracker, 7300))
        return [machine.host for machine in found]

    assert hosts("10.0.0.1", "127.0.0.1", "10.0.0.2") == ["10.0.0.1", "10.0.0.2"]
    assert hosts("127.0.0.1", "127.0.0.1", "127.0.0.1") == ["127.0.0.1"] * 2


def test_status_says_how_far_an_upgrade_is() -> None:
    def machine(name: str, version: str) -> NodeReport:
        numbers = dict.fromkeys(("port", "holdings", "complete", "fetching"), 0)
        return NodeReport(
            id="0" * 32,  # type: ignore[arg-type]
            host="10.0.0.9",
            zone="",
            follows=(),
            machine=MachineFacts(name=name, version=version) if name else None,
            **numbers,
            **dict.fromkeys(("up_s", "heard_s", "lease_s"), 0.0),
        )

    new, old = "0.2.0.dev20261223034648", "0.2.0.dev20261201000000"
    assert _versions([machine("a", new), machine("b", new)]) == []
    found = _versions([machine("a", old), machine("b", new), machine("c", new), machine("", "")])
    assert found[-1] == (f"versions: {new} on 2 machines; {old} on 1 (a); unknown on 1 (10.0.0.9)")
