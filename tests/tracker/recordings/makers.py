"""Recordings of one transfer at different times."""

from __future__ import annotations

import msgspec

from strew.telemetry.recording import Recording
from tests.telemetry.fleets import PUBLISHED, recorded_fleet

RECORDING = recorded_fleet().snapshot().recording()


def recording_at(number: int) -> Recording:
    """A recording of a publication so many seconds later."""
    return msgspec.structs.replace(RECORDING, published_unix_s=PUBLISHED + number)
