"""The tables of docs/protocol.md and docs/scheduling.md match the code."""

import re
from importlib import import_module
from pathlib import Path

import pytest

from strew.protocol import codec
from strew.swarm.state.timing import Timeout

DOCS = Path(__file__).parents[2] / "docs"
PROTOCOL = (DOCS / "protocol.md").read_text()


def test_every_control_message_has_its_number_and_its_fields() -> None:
    rows = re.findall(r"^\| (0x[1-3]\w) \| (\w+) \| ([^|]*)\|", PROTOCOL, re.MULTILINE)
    documented = {
        int(number, 16): (name, re.findall(r"(\w+) (?:str|int|bin|bool|float|map|\[)", fields))
        for number, name, fields in rows
    }
    assert documented == {
        number: (kind.__name__, [field for field in kind.__struct_fields__ if field != "swarm"])
        for number, kind in codec._TYPES.items()
    }


def test_a_slice_is_as_long_as_the_page_says() -> None:
    assert f"| data | 28 + {codec.SLICE_BYTES_MAX:,} |" in PROTOCOL
    assert f"slices of up to {codec.SLICE_BYTES_MAX:,} bytes" in PROTOCOL


def constants() -> list[tuple[str, str, str]]:
    """Each row of a table that names a constant: its page, the constant, and the row."""
    return [
        (page, name, row)
        for page in ("protocol.md", "scheduling.md")
        for row in (DOCS / page).read_text().splitlines()
        for name in re.findall(r"`([a-z_.]+\.[A-Z][A-Z_]+)`", row)
        if row.startswith("|")
    ]


@pytest.mark.parametrize(("page", "name", "row"), constants())
def test_a_constant_has_the_value_in_its_row(page: str, name: str, row: str) -> None:
    module, _, constant = name.rpartition(".")
    value = getattr(import_module(f"strew.{module}"), constant)
    numbers = {float(text.replace(",", "")) for text in re.findall(r"(?<!\w)\d[\d,.]*\d|\d", row)}
    expected = {part for part in value if part} if isinstance(value, Timeout) else {float(value)}
    assert expected <= numbers, f"{page}: {name} is {value}"
