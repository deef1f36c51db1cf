"""The tables of the protocol's README match the code."""

import re
from importlib import import_module

import pytest

from strew.protocol import codec
from tests.docs.pages import PAGES, PROTOCOL_PAGE

PROTOCOL = PAGES[PROTOCOL_PAGE]


def test_every_control_message_is_listed_with_its_module() -> None:
    rows = re.findall(r"^\| [\w ]+ \| ([\w, ]+) \| `protocol/(\w+)\.py` \|$", PROTOCOL, re.M)
    documented = {
        name: f"strew.protocol.{module}" for names, module in rows for name in names.split(", ")
    }
    assert documented == {kind.__name__: kind.__module__ for kind in codec._TYPES.values()}


def test_a_slice_is_as_long_as_the_page_says() -> None:
    assert f"slices of up to {codec.SLICE_BYTES_MAX:,} bytes" in PROTOCOL


def constants() -> list[tuple[str, str]]:
    """Each row of a table that names a constant: the constant, and the row."""
    return [
        (name, row)
        for row in PROTOCOL.splitlines()
        for name in re.findall(r"`([a-z_.]+\.[A-Z][A-Z_]+)`", row)
        if row.startswith("|")
    ]


@pytest.mark.parametrize(("name", "row"), constants())
def test_a_constant_has_the_value_in_its_row(name: str, row: str) -> None:
    module, _, constant = name.rpartition(".")
    value = getattr(import_module(f"strew.{module}"), constant)
    numbers = {float(text.replace(",", "")) for text in re.findall(r"(?<!\w)\d[\d,.]*\d|\d", row)}
    assert float(value) in numbers, f"{name} is {value}"
