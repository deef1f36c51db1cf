"""The recording of a transfer to a whole fleet, for reports and simulations.

A JSON document with the artifact, a row per machine with its lost time by cause, the activity of
the fleet's uplinks, and the timeline of the last machine. Times are seconds since the publication,
except for those named unix."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Final, Literal

import msgspec

from strew.errors import ProtocolError
from strew.protocol.publication import (
    ArtifactText,
    Count,
    HostText,
    PeerText,
    ReferenceText,
    Seconds,
    ZoneText,
)
from strew.telemetry.bound import LinkFrom
from strew.telemetry.causes import CAUSES
from strew.telemetry.protocol import (
    TICKS_PER_S,
    PayloadCounters,
    Rate,
    Timeline,
    Uplink,
    Width,
    link_share,
)

RECORDING_BYTES_MAX: Final = 8 << 20
"""Maximum size of a recording: MACHINES_MAX rows of about 500 bytes, and the rest."""

MACHINES_MAX: Final = 8192
"""Maximum number of machines; the first ones in larger fleets."""

FLEET_BINS_MAX: Final = 256
"""Maximum number of bins for the fleet's uplinks."""

FleetBins = Annotated[tuple[Count, ...], msgspec.Meta(max_length=FLEET_BINS_MAX)]
Lost = Annotated[
    tuple[Annotated[float, msgspec.Meta(ge=-1e9, le=1e12)], ...],
    msgspec.Meta(max_length=len(CAUSES)),
]


Kind = Literal["fleet", "sim", "lab"]
"""The recorded fleet: real, simulated, or in the lab."""


class RecordedMachine(PayloadCounters, frozen=True, omit_defaults=True, kw_only=True):
    """One machine. `begun_s`: start of its download; `done_s`: when the file was installed, None if
    it was not; rates are 0 without a limit; `lost_s`: seconds by cause, in the order of Cause,
    empty without a timeline."""

    id: PeerText
    host: HostText = ""
    port: Annotated[int, msgspec.Meta(ge=0, le=65535)] = 0
    zone: ZoneText = ""
    origin: bool = False
    held: bool = False
    """Whether the machine had the artifact from the start."""
    failed: bool = False
    begun_s: Seconds = 0.0
    done_s: Seconds | None = None
    rate_down_bytes_per_s: Rate = 0.0
    rate_up_bytes_per_s: Rate = 0.0
    link_bytes_per_s: Rate = 0.0
    """The link's rate for which `lost_s` was calculated."""
    lost_s: Lost = ()
    link_site: Annotated[str, msgspec.Meta(max_length=300)] = ""
    """The machine's site, if the site's link limits `link_bytes_per_s`."""
    site_link_from: LinkFrom = ""

    @property
    def is_measured(self) -> bool:
        """Whether the causes of its time are known."""
        whole = len(self.lost_s) == len(CAUSES) and self.done_s is not None
        return whole and self.link_bytes_per_s > 0.0


class FleetTimeline(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Activity of all uplinks, including the origin's, in bins of `width_s`: time in each state of
    Uplink in ticks, and payload."""

    width_s: Width = 1.0
    up_ticks: Annotated[tuple[FleetBins, ...], msgspec.Meta(max_length=len(Uplink))] = ()
    sent_bytes: FleetBins = ()
    origin_ticks: FleetBins = ()
    """Observed time of origins."""
    origin_busy_ticks: FleetBins = ()
    origin_sent_bytes: FleetBins = ()

    def up_s(self) -> tuple[float, ...]:
        """Total time in each state of Uplink."""
        rows = [sum(row) / TICKS_PER_S for row in self.up_ticks]
        return (*rows, *([0.0] * (len(Uplink) - len(rows))))


class Recording(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """See the module. `partial`: why the recording is incomplete, empty if it is not. `bound_s`:
    the lower bound for the last machine, if known better than by formula."""

    artifact: ArtifactText
    reference: ReferenceText | Literal[""] = ""
    name: Annotated[str, msgspec.Meta(max_length=255)] = ""
    kind: Kind = "fleet"
    size_bytes: Count
    chunk_count: Count
    published_unix_s: Seconds
    latency_s: Seconds = 0.0
    link_from: LinkFrom = ""
    bound_s: Seconds | None = None
    machines: Annotated[tuple[RecordedMachine, ...], msgspec.Meta(max_length=MACHINES_MAX)] = ()
    fleet: FleetTimeline = FleetTimeline()
    last: Timeline | None = None
    partial: Annotated[str, msgspec.Meta(max_length=256)] = ""

    @property
    def followers(self) -> list[RecordedMachine]:
        """Machines that had to download the artifact."""
        return [machine for machine in self.machines if not (machine.origin or machine.held)]


def link_share_of(machines: Iterable[RecordedMachine]) -> float:
    """The share of the content that travelled to the machines other than origins."""
    takers = [machine for machine in machines if not machine.origin]
    saved_bytes = sum(machine.received_saved_bytes for machine in takers)
    return link_share(sum(machine.fetched_bytes for machine in takers), saved_bytes)


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(Recording)


def encode_recording(recording: Recording) -> bytes:
    return _encoder.encode(recording)


def decode_recording(body: bytes) -> Recording:
    """Decode a recording. ProtocolError names the invalid field."""
    if len(body) > RECORDING_BYTES_MAX:
        raise ProtocolError(f"recording of more than {RECORDING_BYTES_MAX} bytes")
    try:
        return _decoder.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ProtocolError(f"bad recording: {error}") from None
    except RecursionError:
        raise ProtocolError("bad recording: nested too deep") from None
