"""The tables of strew.swarm.states name classes and attributes that exist."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

import strew
from strew.swarm import states

TABLES = {
    "chunks": states.CHUNK_STATES,
    "sending": states.SENDING_STATES,
    "assignment": states.ASSIGNMENT_STATES,
    "peers": states.PEER_STATES,
    "neighbours": states.NEIGHBOUR_STATES,
}


@pytest.fixture(scope="module")
def defined() -> set[str]:
    """The classes of the scheduling code, alone and as `Class.attribute`."""
    found = set()
    top = Path(strew.__file__).parent
    for path in (*top.glob("swarm/*.py"), *top.glob("node/*.py"), top / "protocol/messages.py"):
        for kind in ast.parse(path.read_text()).body:
            if isinstance(kind, ast.ClassDef):
                members = re.findall(r"(?:self\.|def |^    )(\w+)", ast.unparse(kind), re.MULTILINE)
                found |= {kind.name, *(f"{kind.name}.{member}" for member in members)}
    return found


@pytest.mark.parametrize("name", TABLES)
def test_what_a_table_names_exists(name: str, defined: set[str]) -> None:
    cells = [cell for row in TABLES[name].values() for cell in row]
    named = {span for cell in cells for span in re.findall(r"`([\w.]+)`", cell)}
    assert named and not named - defined
