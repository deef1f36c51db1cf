"""The states of an artifact's download, and the transitions between them.

In a state with *work*, exactly one step of the runner is under way, and its result ends the state.
The other states wait for the swarm, for a wish or for a deadline. Whether a complete copy is being
served is independent of these states: it goes on during a download to a second place.

    state      work             ends when
    idle                        a wish comes, or the artifact is to be deleted
    locating   get the manifest
    beginning  open the copy
    reusing    copy local chunks
    filling                     all chunks have come, the disk fails, or the wishes time out
    flushing   flush the copy
    waiting                     the name or the final artifact comes, or the wishes time out
    finishing  put it in place
    settling   pin, keep limits
    clearing   make room
    paused                      it is time for the next attempt
    stopping   a cancelled step
    deleting   delete the files
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final


class LifeState(Enum):
    """The state of an artifact's download; the module lists them."""

    IDLE = auto()
    LOCATING = auto()
    BEGINNING = auto()
    REUSING = auto()
    FILLING = auto()
    FLUSHING = auto()
    WAITING = auto()
    FINISHING = auto()
    SETTLING = auto()
    CLEARING = auto()
    PAUSED = auto()
    STOPPING = auto()
    DELETING = auto()


_S = LifeState

TRANSITIONS: Final = {
    _S.IDLE: {_S.LOCATING, _S.BEGINNING, _S.CLEARING, _S.PAUSED, _S.DELETING},
    _S.LOCATING: {_S.IDLE, _S.STOPPING},
    _S.BEGINNING: {_S.REUSING, _S.FILLING, _S.IDLE, _S.STOPPING},
    _S.REUSING: {_S.FILLING, _S.IDLE, _S.STOPPING},
    _S.FILLING: {_S.FINISHING, _S.FLUSHING, _S.WAITING, _S.IDLE},
    _S.FLUSHING: {_S.WAITING, _S.IDLE, _S.STOPPING},
    _S.WAITING: {_S.FINISHING, _S.IDLE},
    _S.FINISHING: {_S.SETTLING, _S.IDLE, _S.STOPPING},
    _S.SETTLING: {_S.IDLE},
    _S.CLEARING: {_S.IDLE, _S.STOPPING},
    _S.PAUSED: {_S.IDLE},
    _S.STOPPING: {_S.IDLE},
    _S.DELETING: {_S.IDLE},
}
"""The states that may follow each state. An attempt that ends early returns to idle, where the
machine decides on the next one from the wishes that it has then."""

WORKING: Final = frozenset(_S) - {_S.IDLE, _S.FILLING, _S.WAITING, _S.PAUSED}
"""The states with work."""

IN_SWARM: Final = frozenset({_S.FILLING, _S.FLUSHING, _S.WAITING, _S.FINISHING})
"""The states in which a download takes part in the artifact's swarm."""
