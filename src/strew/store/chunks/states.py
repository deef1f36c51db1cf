"""The states of the files of an artifact at one place.

`LocalCopy.advance` makes only the transitions of this table, and
`tests/store/chunks/test_states.py` checks that a store makes each of them.

A state is kept in memory only. After an error it is the same as before, and the next attempt
continues from there. The next process starts with `filling` if it finds a `.part`, and with
`complete` if it finds the files at their place."""

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple


class CopyState(Enum):
    """The state of a `LocalCopy`."""

    FILLING = "filling"
    """A `.part` beside the place, with a list of its chunks."""
    STALE = "stale"
    """A `.part` that the next attempt opens anew."""
    PLACED = "placed"
    """In place, not yet in the index."""
    COMPLETE = "complete"
    """In place; chunks can be lost."""
    REPAIRING = "repairing"
    """In place and locked."""


class CopyEvent(Enum):
    """What changes the state."""

    FILE_MISSED = "a file is missing"
    SWAPPED = "verified, flushed and renamed"
    RECORDED = "flushed and recorded"
    REPAIR_BEGUN = "edits are copied aside"


class Rules(NamedTuple):
    """What applies in a state. `is_hidden` says that the files are in a `.part`, where users do not
    write."""

    is_hidden: bool
    takes_chunks: bool
    transitions: Mapping[CopyEvent, CopyState]


STATES: Mapping[CopyState, Rules] = {
    CopyState.FILLING: Rules(
        is_hidden=True,
        takes_chunks=True,
        transitions={CopyEvent.FILE_MISSED: CopyState.STALE, CopyEvent.SWAPPED: CopyState.PLACED},
    ),
    CopyState.STALE: Rules(
        is_hidden=True,
        takes_chunks=True,
        transitions={CopyEvent.SWAPPED: CopyState.PLACED},
    ),
    CopyState.PLACED: Rules(
        is_hidden=False,
        takes_chunks=False,
        transitions={CopyEvent.RECORDED: CopyState.COMPLETE},
    ),
    CopyState.COMPLETE: Rules(
        is_hidden=False,
        takes_chunks=False,
        transitions={CopyEvent.REPAIR_BEGUN: CopyState.REPAIRING},
    ),
    CopyState.REPAIRING: Rules(
        is_hidden=False,
        takes_chunks=True,
        transitions={
            CopyEvent.REPAIR_BEGUN: CopyState.REPAIRING,
            CopyEvent.RECORDED: CopyState.COMPLETE,
        },
    ),
}
