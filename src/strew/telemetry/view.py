"""Data types for displaying transfers, used by the API's server and clients.

Names that end in `_s` are seconds since the publication, `_unix_s` is unix time.
"""

from typing import Any, Final, Literal

import msgspec

from strew.protocol.publication import ArtifactText, HoldingState, PeerText
from strew.telemetry.series import Rates
from strew.telemetry.traffic import Traffic

MachineState = HoldingState | Literal["waiting", "gone"]
"""As announced; `waiting`: follows the name, but has not reported a state; `gone`: has left."""

Cause = Literal[
    "",
    "starting",
    "slow-down",
    "slow-up",
    "slow-disk",
    "few-neighbours",
    "bad-chunks",
    "banned",
    "no-holder",
    "stalled",
    "cut-off",
    "ended",
    "paused",
    "failed",
]
"""Why a machine is slow, or slows down others; empty if it is not."""

FLOWS_MAX: Final = 4096
"""Maximum number of flows in a board, the largest ones."""

FLOWS_PER_EVENT_MAX: Final = 1024
"""Maximum number of flows in an event: 16 bytes each, always sent completely."""

TRANSFERS_MAX: Final = 100
"""Maximum number of transfers in a list, newest first."""

EVENTS_SHOWN_MAX: Final = 200
"""Maximum number of events on a machine's page, newest first."""


class MachineRow(msgspec.Struct, array_like=True, kw_only=True):
    """A machine on a board. Its position in the list is its number."""

    id: PeerText
    host: str
    port: int
    zone_index: int
    state: MachineState
    is_origin: bool
    follows: bool
    have_chunks: int
    received_bytes_per_s: float
    sent_bytes_per_s: float
    done_s: float | None
    silent_s: float
    """Time since its last report."""
    cause: Cause
    why: str
    remedy: str
    received_bytes: int
    received_origin_bytes: int
    reused_bytes: int
    sent_bytes: int
    duplicate_bytes: int
    neighbours: int
    cells: str
    """A character for each column, see strew.telemetry.cells."""
    name: str = ""
    """The host name, as far as is known."""
    site: str = ""
    """The name of its site; empty if that is unknown, or the fleet is one site."""
    entered_bytes: int = 0
    """Bytes received from other sites, duplicates included."""
    received_saved_bytes: int = 0
    sent_saved_bytes: int = 0
    exited_bytes: int = 0
    """Bytes sent to other sites, after packing."""


class RarestChunk(msgspec.Struct, frozen=True):
    """The number of copies of the rarest chunk, how many chunks have so few, and the first of
    them."""

    copies: int
    chunks: int
    first: int


class Totals(msgspec.Struct, frozen=True, kw_only=True):
    """The figures of a transfer. `total` = done + failed + paused + fetching + waiting; origins
    count if they follow the name. `missing` is the part of `failed` that left and did not
    return."""

    total: int
    done: int
    failed: int
    paused: int
    fetching: int
    waiting: int
    done_bytes: int
    total_bytes: int
    eta_s: float | None
    rate_bytes_per_s: float
    origin_rate_bytes_per_s: float
    origin_sent_ratio: float
    """Content sent by origins, as a multiple of the artifact."""
    peer_share: float
    """Share of the received data that did not come from an origin."""
    duplicate_ratio: float
    line_seconds: float | None
    """F/B: the artifact through one link."""
    bound_seconds: float | None
    """The lower bound for any schedule on these links."""
    link_bytes_per_s: float | None
    """B, the rate used for both."""
    link_from: Literal["rate", "measured", ""]
    ratio_now: float | None
    """Expected duration divided by the bound."""
    ratio_end: float | None
    """Actual duration divided by the bound."""
    rarest: RarestChunk | None
    over: bool
    """Whether all machines that follow the name are done or have failed."""
    missing: int = 0
    away: int = 0
    """Machines that follow the name and are away, also since before the publication."""
    link_site: str = ""
    """The site whose link B is; empty if it is a machine's own."""
    received_bytes: int = 0
    received_saved_bytes: int = 0
    """The content that all machines received, and the part that packing kept off the links."""


class Previous(msgspec.Struct, frozen=True, kw_only=True):
    """The previous transfer of the same name, for comparison."""

    reference: str
    artifact: ArtifactText
    size_bytes: int
    published_unix_s: float
    total: int
    times_s: list[float]
    bound_seconds: float | None


Flow = tuple[int, int, int]
"""(sending row, receiving row, bytes in the last LINKS_OVER_S)."""


class BoardView(msgspec.Struct, frozen=True, kw_only=True):
    """A whole board."""

    event_id: int
    """Continue with the events after this one."""
    now_s: float
    published_unix_s: float
    artifact: ArtifactText
    references: list[str]
    name: str
    size_bytes: int
    chunk_count: int
    columns: int
    progress: Totals
    zones: list[str]
    machines: list[MachineRow]
    times_s: list[float]
    """Completion times of machines, sorted."""
    previous: Previous | None
    rates: Rates
    flows: list[Flow]


class BoardChange(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Data of a `board` event. All values are absolute, so that it can be applied twice. `machines`
    has [row, {field: value}], `cells` [row, start, text], `rates` one point."""

    artifact: ArtifactText
    now_s: float
    progress: Totals
    zones: list[str] | None = None
    """All zones, if there are new ones."""
    joined: list[MachineRow] = []
    machines: list[tuple[int, dict[str, Any]]] = []
    cells: list[tuple[int, int, str]] = []
    times_s: list[float] = []
    rates: tuple[float, float, float, list[float]] | None = None
    flows: list[Flow] | None = None


class TransferSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A transfer in a list. `reference` is its last name, `references` are all current ones.
    `missing` is the part of `failed` that left."""

    artifact: ArtifactText
    reference: str
    name: str
    size_bytes: int
    chunk_count: int
    published_unix_s: float
    state: Literal["running", "done", "partial"]
    total: int
    done: int
    failed: int
    seconds_last: float | None = None
    seconds_median: float | None = None
    line_seconds: float | None = None
    bound_seconds: float | None = None
    ratio_to_bound: float | None = None
    origin_sent_ratio: float | None = None
    recorded: bool = False
    references: list[str] = []
    missing: int = 0
    paused: int = 0
    away: int = 0
    """Machines that follow a name of it and are away, also since before the publication."""
    done_bytes: int = 0
    total_bytes: int = 0
    eta_s: float | None = None
    is_outside: bool = False
    """Whether the transfer comes from an address outside the fleet, `reference`, and has no page of
    its own."""
    is_retired: bool = False
    """True if no machine is expected to get the artifact any more: it has lost its name, or newer
    versions count."""


class MachineSwarm(Traffic, frozen=True, kw_only=True):
    """An artifact on a machine's page. `down` and `up` are shares of recent time, by the names of
    strew.telemetry.protocol.Downlink and Uplink."""

    artifact: ArtifactText
    reference: str
    name: str
    state: MachineState
    reason: str
    have_chunks: int
    chunk_count: int
    cells: str
    received_bytes_per_s: float
    sent_bytes_per_s: float
    down: dict[str, float]
    up: dict[str, float]
    received_near_bytes: int
    received_far_bytes: int
    reused_bytes: int
    bad_chunks: int
    neighbours: int
    nowhere: int
    hash_s: float
    write_s: float
    elapsed_s: float
    done_s: float | None


class MachineNeighbour(msgspec.Struct, frozen=True, kw_only=True):
    """A peer of a machine, with the traffic of the last LINKS_OVER_S."""

    id: PeerText
    host: str
    port: int
    zone: str
    sent_bytes: int
    received_bytes: int


class MachineBan(msgspec.Struct, frozen=True, kw_only=True):
    """A peer banned by a machine, for another `for_s`."""

    id: PeerText
    reason: str
    for_s: float


class MachineEvent(msgspec.Struct, frozen=True, kw_only=True):
    """An event at a machine."""

    at_unix_s: float
    text: str
