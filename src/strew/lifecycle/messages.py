"""The events that an artifact's life handles, and the actions with which it answers."""

from __future__ import annotations

from enum import Enum
from typing import Literal, NamedTuple

from msgspec import Struct

from strew.errors import NoRoomError, StrewError
from strew.lifecycle.holds import Demand, Hold, HoldKind, HostPort
from strew.lifecycle.states import LifeState
from strew.security.trust.notice import Notice

Outcome = Literal["done", "failed", "stopped"]
"""How a transfer ended. It is stopped when nobody wants it any more, or the process ends."""


class Serving(NamedTuple):
    """How a complete copy is offered to peers."""

    listed: bool = True
    origin: bool = False


class Chunks(Enum):
    """The chunks with which a swarm is opened."""

    NONE = "none yet: the runner offers them as the store finds them"
    STORED = "those in the store"
    ALL = "all"


class Terms(NamedTuple):
    """How this process takes part in a swarm; see strew.protocol.messages.Opened."""

    chunks: Chunks
    listed: bool
    origin: bool
    notice: Notice | None = None
    sources: tuple[HostPort, ...] = ()
    only_sources: bool = False


# --- events from holders -------------------------------------------------------------------------


class HoldTaken(Struct, frozen=True):
    """Somebody holds the artifact from now on."""

    hold: Hold


class HoldReleased(Struct, frozen=True):
    """A hold has ended. With `is_void`, peers that download by the notice end too."""

    hold: Hold
    is_void: bool = False


class HoldsRevoked(Struct, frozen=True):
    """All holds of these kinds end against their holders' will."""

    kinds: frozenset[HoldKind]


class NoticeGiven(Struct, frozen=True):
    """The origin announces the coming name to its swarm; None when that name has come."""

    notice: Notice | None


# --- events about the copy in the store ----------------------------------------------------------


class CopyFound(Struct, frozen=True):
    """The store has an intact complete copy, which is to be served."""

    serving: Serving


class CopyLost(Struct, frozen=True):
    """At `seen_s` the complete copy was gone, damaged, or no longer worth a swarm."""

    seen_s: float


class DeletionWanted(Struct, frozen=True):
    """Delete the artifact, unless it is held or has changed since the store was read at `seen_s`.

    `standing` are the holds that names, peers and readers over HTTP have on it at this moment.
    With `keeps_serving`, the work may only hide the files, so the swarm stays until `CopyLost`."""

    seen_s: float
    standing: frozenset[HoldKind] = frozenset()
    keeps_serving: bool = False


class Abandoned(Struct, frozen=True):
    """Nobody is going to resume the incomplete data that an earlier download has left."""


# --- events from the swarm and the clock ---------------------------------------------------------


class Filled(Struct, frozen=True):
    """The swarm has all chunks."""


class WriteFailed(Struct, frozen=True):
    """A received chunk could not be written."""

    error: StrewError


class Deadline(Struct, frozen=True):
    """The time that `Life.deadline` named has come. `progress_s` is when the last chunk came, and
    `linked` are the addresses of the peers in the swarm."""

    progress_s: float
    linked: frozenset[HostPort]


# --- results of work -----------------------------------------------------------------------------


class Located(Struct, frozen=True):
    """The manifest is here."""

    is_provisional: bool


class Prepared(Struct, frozen=True):
    """The result of `Begin` or `Reuse`: whether the copy has all chunks now."""

    is_whole: bool


class Pinned(Struct, frozen=True):
    """Sent during `Settle`: this process is the origin of the finished artifact."""


class RoomMade(Struct, frozen=True):
    """The result of `MakeRoom`: whether another attempt may succeed now."""

    is_enough: bool


class WorkDone(Struct, frozen=True):
    """The result of other work, and of work that was cancelled. `remains` is set if a deletion or a
    cancelled `Finish` has left an intact complete copy in the store."""

    remains: Serving | None = None


class WorkFailed(Struct, frozen=True):
    """Work has raised an error. If it `is_passing`, such as a full disk, a retry may succeed."""

    error: StrewError
    is_passing: bool = False


WorkResult = Located | Prepared | RoomMade | WorkDone | WorkFailed

LifeEvent = (
    HoldTaken
    | HoldReleased
    | HoldsRevoked
    | NoticeGiven
    | CopyFound
    | CopyLost
    | DeletionWanted
    | Abandoned
    | Filled
    | WriteFailed
    | Deadline
    | Pinned
    | WorkResult
)

# --- actions: work, each answered by one result --------------------------------------------------


class Locate(Struct, frozen=True):
    """Get the manifest from a wish, from the store or from the fleet."""


class Begin(Struct, frozen=True):
    """Open the store's copy at the place of `lead`, with the files that `converting` brings."""

    lead: Hold
    converting: Hold | None


class Reuse(Struct, frozen=True):
    """Copy the chunks that other artifacts on this machine have."""


class Flush(Struct, frozen=True):
    """Bring the copy to the disk, so that finishing it later is quick."""


class Finish(Struct, frozen=True):
    """Put the copy in its place."""


class Settle(Struct, frozen=True):
    """Do what follows from a finished download, which fulfils wishes of these `kinds`."""

    lead: Hold
    kinds: frozenset[HoldKind]


class MakeRoom(Struct, frozen=True):
    """Delete other artifacts, as far as the wish `lead` may."""

    lead: Hold
    error: NoRoomError


class Delete(Struct, frozen=True):
    """Delete the artifact. With `only_incomplete`, a complete copy stays."""

    only_incomplete: bool


class SetAside(Struct, frozen=True):
    """Close a download that has ended, and free the space of its missing chunks. The others stay
    for later downloads."""


Work = Locate | Begin | Reuse | Flush | Finish | Settle | MakeRoom | Delete | SetAside


class CancelWork(Struct, frozen=True):
    """Cancel the work under way. Its result is still to be sent, after its thread has ended."""


# --- actions: the swarm --------------------------------------------------------------------------


class OpenSwarm(Struct, frozen=True):
    """Join the swarm. If it is open, it is left first."""

    terms: Terms


class ChangeSwarm(Struct, frozen=True):
    """Change the terms of the open swarm; its links and the chunks under way are kept."""

    before: Terms
    terms: Terms


class CloseSwarm(Struct, frozen=True):
    """Leave the swarm. For `is_void` see `HoldReleased`."""

    is_void: bool


# --- actions: reports ----------------------------------------------------------------------------


class TransferBegan(Struct, frozen=True):
    """A transfer begins: one download to one place, with all its attempts."""

    demand: Demand


class DemandChanged(Struct, frozen=True):
    """The wishes of the running transfer have changed."""

    demand: Demand


class StateEntered(Struct, frozen=True):
    """The running transfer is in another state. `error` is the cause of a pause."""

    state: LifeState
    error: StrewError | None = None


class TransferEnded(Struct, frozen=True):
    """The running transfer has ended. Wishes that remain get another one."""

    outcome: Outcome
    error: StrewError | None = None


class WishEnded(Struct, frozen=True):
    """A wish is fulfilled, has failed, or was given up."""

    hold: Hold
    outcome: Outcome
    error: StrewError | None = None


LifeAction = (
    Work
    | CancelWork
    | OpenSwarm
    | ChangeSwarm
    | CloseSwarm
    | TransferBegan
    | DemandChanged
    | StateEntered
    | TransferEnded
    | WishEnded
)
