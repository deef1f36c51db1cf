"""Finds the cause why a machine is slow, or slows down others, with an explanation and a remedy.

Clear causes come first: a paused or failed download, or silence, explained by a probe. Otherwise
the machine is compared with the median of its site; if all are equally slow, it has no cause of
its own, and may be waiting for the link of that site. If several causes apply, the most specific
one is chosen: bad chunks, then the disk, the link, and few neighbours.

Only a machine that needs others can lag: one that copies from its own disk, or installs what it
has, is not compared. Nor is a rate that was held for less than SETTLING_S."""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from strew.protocol.releases import is_about_hook
from strew.telemetry.bound import KEEPS_UP_RATIO
from strew.telemetry.protocol import Downlink, SwarmTelemetry, Uplink, link_share
from strew.telemetry.view import Cause, MachineState

Probe = Literal["", "refused", "cut-off", "stalled", "answers"]
"""Result of probing a silent machine: port closed, no connection, connection without an answer, or
an answer."""

SETTLING_S: Final = 3.0
"""Minimum duration of a download before it is compared with others."""

STARTING_S: Final = 12.0
"""Time after which a machine that follows the name should have started and reported it, also after
a restart; machines without telemetry announce every 10 s."""

PEERS_MIN: Final = 2
"""Minimum number of other machines for a comparison."""

SLOW_RATIO: Final = 0.5
"""Share of the median best rate below which a link counts as slow. Higher: normal differences are
reported; lower: a machine at 60 % delays all without being reported."""

DISK_SHARE: Final = 0.35
"""Minimum share of time spent waiting for the disk, or writing."""

DISK_BUSY: Final = 0.6
"""Minimum share of the download spent on hashing and writing, which a single thread does."""

BAD_CHUNKS_MIN: Final = 2
"""One bad chunk can be a transmission error; two mean that a peer has damaged data."""

BANNED_BY_PART: Final = 1 / 3
"""Share of the reporting machines that must have banned a machine before it is considered faulty,
rather than they."""

RECEIVING_SHARE: Final = 0.6
ONE_STREAM_RATIO: Final = 0.4
"""A machine with one child in a push forwards half of what it receives. One that has sent at this
share of its download rate keeps up with that, so its uplink does not count as slow."""

SENDING_SHARE: Final = 0.5
"""Minimum share of time in which a link was busy, to consider it the cause."""

FEW: Final = 2
FEW_RATIO: Final = 0.25
USUAL_MIN: Final = 4
"""Few neighbours means at most two, or this share of the median, if that is at least four."""

FEW_IDLE_SHARE: Final = 0.3
"""Minimum share of time spent waiting, to consider few neighbours the cause."""

BEHIND: Final = 0.02
"""Minimum difference to the median progress, to consider a machine slow."""

STILL_S: Final = 20.0
"""Time without any data after which a download has stopped."""

MIB: Final = 1 << 20

VERIFYING: Final = "verifying the data on its disk"
FAILED: Final = "its download or its hook failed"
"""Stands for the reason of a failure until that is known."""

INSTALLING: Final = "installing the files"
"""What a machine does that needs no other one, instead of a cause."""

SITE_LINK: Final = "it waits for the link of its site"
"""Shown instead of a cause if the machine keeps up with what enters its site."""

PORT_CLOSED: Final = "the process has stopped, the port is closed"
DOCTOR: Final = "run 'strew doctor' there: it tests ports, packet sizes and the disk"


class Diagnosis(msgspec.Struct, frozen=True):
    """A cause, an explanation, and what strew does about it or an operator can do."""

    cause: Cause
    why: str
    remedy: str


FINE = Diagnosis("", "", "")


class FleetMedians(msgspec.Struct, frozen=True):
    """Medians over the machines of a site that sent telemetry, and their number."""

    machines: int = 0
    part: float = 0.0
    """Progress of machines that are downloading."""
    received_bytes_per_s: float = 0.0
    """Best rate of each machine."""
    sent_bytes_per_s: float = 0.0
    senders: int = 0
    neighbours: float = 0.0
    fleet_machines: int = 0
    """`machines` of all sites together."""
    is_site: bool = False
    """Whether the fleet has other sites."""
    has_origin: bool = False
    leading_part: float = 1.0
    """`part` of the origin's site; 1 if it has no other machines."""
    entering_part: float | None = None
    """The best progress of the machines that are receiving from other sites, if any is."""


class Observation(msgspec.Struct, frozen=True):
    """The state of one machine."""

    state: MachineState
    is_origin: bool
    is_over: bool
    """Whether the transfer is over, so that complete machines need not answer."""
    reason: str
    silent_s: float
    is_silent: bool
    """Whether the machine has been silent for longer than the interval of its messages."""
    probe: Probe
    since_s: float
    """How long the machine could have been downloading."""
    part: float
    down: tuple[float, ...]
    up: tuple[float, ...]
    telemetry: SwarmTelemetry | None
    still_s: float = 0.0
    """Time since it last received data."""
    lost_chunks: int = 0
    """The machine's missing chunks that no live machine has."""
    banned_by: int = 0
    ban_reason: str = ""


def diagnose(machine: Observation, medians: FleetMedians) -> Diagnosis:
    """Find the cause for a machine; FINE if there is none."""
    if machine.state == "paused":
        why, remedy = parted(machine.reason or "its download is paused")
        again = "it tries again every few seconds"
        return Diagnosis("paused", why, f"{remedy or _for_disk(why)}; {again}")
    if machine.state == "failed":
        why, remedy = parted(machine.reason or FAILED)
        return Diagnosis(
            "failed", why, remedy or "see its log; it tries again when the version is pushed"
        )
    is_done = machine.state == "seeding"
    if is_done and not machine.is_origin:
        return Diagnosis("", machine.reason.strip(), "") if machine.reason else FINE
    if not (is_done and machine.is_over):
        verdict = _silence(machine)
        if verdict is not FINE:
            return verdict
    if machine.state == "gone":
        return FINE
    telemetry = machine.telemetry
    alone = "" if is_done or telemetry is None else _works_alone(machine, telemetry)
    if alone:  # a machine that waits has not reported since a restart
        return Diagnosis("", alone, "") if machine.state == "fetching" else FINE
    if telemetry is None or machine.since_s < SETTLING_S:
        return _beginning(machine)
    if not is_done:
        for judge in (_chunks, _disk, _site_link, _stopped, _peers, _downlink):
            verdict = judge(machine, telemetry, medians)
            if verdict is not FINE:
                return verdict
    return _uplink(machine, telemetry, medians)


def _works_alone(machine: Observation, telemetry: SwarmTelemetry) -> str:
    """What a machine does that needs no others; empty if it does need them."""
    if machine.part >= 1.0 or _share(machine.down, Downlink.FINISHING) >= DISK_SHARE:
        return INSTALLING
    is_reading = (
        not telemetry.fetched_bytes and _share(machine.down, Downlink.STORING) >= DISK_SHARE
    )
    return VERIFYING if is_reading else ""


def parted(reason: str) -> tuple[str, str]:
    """Split a machine's message into cause and remedy, which is in parentheses at the end. The
    output of a hook is left as it is."""
    text = reason.strip()
    if is_about_hook(text):
        return text, ""
    depth = 0
    for place in range(len(text) - 1, 0, -1):
        depth += (text[place] == ")") - (text[place] == "(")
        if not depth:
            why, remedy = text[:place].rstrip(), text[place + 1 : -1]
            return (why, remedy) if why and remedy and text[place] == "(" else (text, "")
    return text, ""


def _for_disk(why: str) -> str:
    """A remedy for the message of a paused machine that contains none."""
    is_full = any(word in why.lower() for word in ("no space", "quota", "bytes are free"))
    return "free some space on its disk" if is_full else "see its log, and check its disk"


def _silence(machine: Observation) -> Diagnosis:
    """The cause for a silent machine, from the result of a probe."""
    if not machine.is_silent and machine.state != "gone":
        return FINE
    silent = f"silent for {machine.silent_s:.0f} s"
    is_source = machine.is_origin and machine.part >= 1.0
    match machine.probe:
        case "refused":
            return Diagnosis(
                "ended",
                f"{silent}: {PORT_CLOSED}",
                "start it again" + ("" if is_source else "; it resumes the download"),
            )
        case "cut-off":
            return Diagnosis(
                "cut-off",
                f"{silent}: no answer from its address",
                "the others continue without it; check its power, network and firewall",
            )
        case "stalled":
            return Diagnosis(
                "stalled",
                f"{silent}: the port accepts connections, but the process does not answer",
                "the others continue without it; check whether the process is stopped, swapping "
                "or hanging",
            )
    if machine.state == "gone" and machine.part < 1.0 and machine.silent_s >= STARTING_S:
        return Diagnosis(
            "ended",
            f"{silent}: it has stopped, or cannot be reached",
            "start it again, or run 'strew doctor' on it; it resumes the download",
        )
    return FINE


def _beginning(machine: Observation) -> Diagnosis:
    """The cause for a machine without telemetry, or whose download has just started."""
    # it may have joined long after the publication
    since_s = min(machine.since_s, machine.still_s)
    if since_s < STARTING_S or machine.part > 0.0:
        return FINE
    if machine.state == "waiting":
        why = f"it follows the name, but has not started after {since_s:.0f} s"
        return Diagnosis("starting", why, f"{DOCTOR}; see its log")
    if machine.state == "fetching":
        why = f"it has started, but received nothing in {since_s:.0f} s"
        return Diagnosis("starting", why, DOCTOR)
    return FINE


def _stopped(machine: Observation, telemetry: SwarmTelemetry, _usual: FleetMedians) -> Diagnosis:
    """The cause for a download that has stopped or received nothing."""
    if machine.still_s < (STILL_S if machine.part > 0.0 else STARTING_S) or machine.part >= 1.0:
        return FINE
    others = (
        "no connected nodes" if not telemetry.neighbours else f"neighbours: {telemetry.neighbours}"
    )
    return Diagnosis(
        "few-neighbours" if not telemetry.neighbours else "starting",
        f"it has received nothing for {machine.still_s:.0f} s ({others})",
        DOCTOR,
    )


def _chunks(machine: Observation, telemetry: SwarmTelemetry, medians: FleetMedians) -> Diagnosis:
    """Lost chunks, corrupt chunks, and bans."""
    if machine.lost_chunks and machine.still_s >= SETTLING_S:
        return Diagnosis(
            "no-holder",
            f"{machine.lost_chunks} of its missing chunks are on no running machine",
            "restart a machine that has them, such as the origin, or push the same file again",
        )
    if telemetry.bad_chunks >= BAD_CHUNKS_MIN:
        return Diagnosis(
            "bad-chunks",
            f"{telemetry.bad_chunks} corrupt chunks received",
            "it downloads them again from other nodes, and bans a node that sent two",
        )
    reporting = max(medians.machines, medians.fleet_machines)
    if machine.banned_by >= 1 and machine.banned_by >= reporting * BANNED_BY_PART:
        return Diagnosis(
            "banned",
            f"{machine.banned_by} machines have banned it: {machine.ban_reason}",
            "bans expire after minutes; check its disk, memory and version",
        )
    return FINE


def _disk(machine: Observation, telemetry: SwarmTelemetry, medians: FleetMedians) -> Diagnosis:
    """The cause for a machine if its disk is slower than its link, or hashing and writing make it
    slower than others."""
    storing = _share(machine.down, Downlink.STORING)
    worked_s = telemetry.hash_s + telemetry.write_s
    is_busy = worked_s >= DISK_BUSY * telemetry.elapsed_s and _is_behind(machine, medians)
    if storing < DISK_SHARE and not is_busy:
        return FINE
    pace = f"{worked_s:.0f} s of {telemetry.elapsed_s:.0f} s were spent on hashing and writing"
    waits = f"its buffers were full for {storing:.0%} of the last seconds; " if storing else ""
    return Diagnosis(
        "slow-disk",
        f"{waits}{pace}",
        "other nodes send it less; run 'strew doctor' and iostat there",
    )


def _site_link(
    machine: Observation, _telemetry: SwarmTelemetry, medians: FleetMedians
) -> Diagnosis:
    entered = medians.entering_part
    is_waiting = entered is not None and machine.part >= entered - BEHIND
    keeps_up = medians.leading_part < 1.0 and medians.part >= KEEPS_UP_RATIO * medians.leading_part
    return Diagnosis("", SITE_LINK, "") if is_waiting and not keeps_up else FINE


def _peers(machine: Observation, telemetry: SwarmTelemetry, medians: FleetMedians) -> Diagnosis:
    """The cause for a machine that has too few neighbours, and receives less than others."""
    if (
        medians.machines < PEERS_MIN
        or medians.neighbours < USUAL_MIN
        or not _is_behind(machine, medians)
    ):
        return FINE
    if telemetry.neighbours > max(FEW, FEW_RATIO * medians.neighbours):
        return FINE
    rate = _now(telemetry, telemetry.fastest_received_bytes_per_s)
    if _idle(machine.down) < FEW_IDLE_SHARE and rate >= SLOW_RATIO * medians.received_bytes_per_s:
        return FINE
    count = {0: "no connected nodes", 1: "one connected node"}.get(
        telemetry.neighbours, f"{telemetry.neighbours} connected nodes"
    )
    return Diagnosis(
        "few-neighbours",
        f"it has {count}; others have {medians.neighbours:.0f}",
        "check that its port is open both ways (strew doctor)",
    )


def _downlink(machine: Observation, telemetry: SwarmTelemetry, medians: FleetMedians) -> Diagnosis:
    if medians.machines < PEERS_MIN:
        return FINE
    best, middle = telemetry.fastest_received_bytes_per_s, medians.received_bytes_per_s
    receiving = _share(machine.down, Downlink.RECEIVING)
    if (
        _is_behind(machine, medians)
        and receiving >= RECEIVING_SHARE
        and _now(telemetry, best) < SLOW_RATIO * middle
    ):
        rate = _now(telemetry, best)
        return Diagnosis(
            "slow-down",
            f"it receives {rate / MIB:.1f} MiB/s; others reached {middle / MIB:.1f} MiB/s",
            "check its network link and its --rate-down",
        )
    return FINE


def _uplink(machine: Observation, telemetry: SwarmTelemetry, medians: FleetMedians) -> Diagnosis:
    if medians.senders < PEERS_MIN or machine.is_over:
        return FINE
    if medians.is_site and (medians.part >= 1.0 or medians.entering_part is not None):
        return FINE  # it sends to other sites, or no faster than chunks enter its own
    best, middle = telemetry.fastest_sent_bytes_per_s, medians.sent_bytes_per_s
    busy = _share(machine.up, Uplink.SENDING) + _share(machine.up, Uplink.LIMITED)
    has_held = telemetry.sent_link_bytes >= SETTLING_S * best > 0
    if best >= ONE_STREAM_RATIO * telemetry.fastest_received_bytes_per_s > 0:
        return FINE
    if has_held and busy >= SENDING_SHARE and best < SLOW_RATIO * middle:
        return Diagnosis(
            "slow-up",
            f"it sends at most {best / MIB:.1f} MiB/s; others reached {middle / MIB:.1f} MiB/s",
            "check its network link and its --rate-up",
        )
    return FINE


def _now(telemetry: SwarmTelemetry, best: float) -> float:
    """The best receiving rate on its link, unless it has become much slower since."""
    mean = telemetry.fetched_bytes / max(telemetry.elapsed_s, 1.0)
    share = link_share(telemetry.fetched_bytes, telemetry.received_saved_bytes)
    return min(best, share * max(telemetry.received_bytes_per_s, mean))


def _is_behind(machine: Observation, medians: FleetMedians) -> bool:
    return machine.part < medians.part - BEHIND or medians.part >= 1.0


def _idle(down: tuple[float, ...]) -> float:
    waiting = (Downlink.STARTING, Downlink.ASKED, Downlink.UNOFFERED, Downlink.NOWHERE)
    return sum(_share(down, state) for state in waiting)


def _share(shares: tuple[float, ...], state: Downlink | Uplink) -> float:
    return shares[state] if state < len(shares) else 0.0
