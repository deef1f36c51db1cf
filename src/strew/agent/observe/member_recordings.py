"""Collects the recording of a transfer from the members, where no tracker has one."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from strew import clocks
from strew.api.client.client import Clients
from strew.content.reference import Address
from strew.discovery.gossip.protocol import Member
from strew.errors import NotFoundError, ProtocolError, StrewError
from strew.protocol.publication import Publication
from strew.tasks import in_thread, together
from strew.telemetry.protocol import SwarmTelemetry, Telemetry
from strew.telemetry.recorder import MachineAddress, Recorder
from strew.telemetry.recording import Recording
from strew.tracker.recordings.recordings import QUIET_S

MEMBERS_MAX: Final = 256
"""Members asked of a larger fleet."""

REQUESTS_AT_ONCE: Final = 16
"""Requests at the same time; an answer has some 10 kB."""

FROM_MEMBERS: Final = "members were asked, and report their uplinks only until they were done"


class _MemberReport(NamedTuple):
    """What a member reported, at `at_s`."""

    member: Member
    swarm: SwarmTelemetry
    at_s: float

    @property
    def ended_s(self) -> float:
        """When its download was over."""
        timeline = self.swarm.timeline
        duration_s = timeline.elapsed_s if timeline is not None else 0.0
        return self.at_s - max(0.0, self.swarm.elapsed_s - duration_s)


async def recording_of(
    names: Sequence[Publication],
    me: Member,
    own: SwarmTelemetry | None,
    members: list[Member],
    clients: Clients,
) -> Recording:
    """Collect the timelines of the last transfer of an artifact with these names: this node's
    `own`, and those that members have. Raises NotFoundError if there are none."""
    semaphore = asyncio.Semaphore(REQUESTS_AT_ONCE)
    reports: list[_MemberReport] = []

    async def ask(member: Member) -> None:
        client = clients.at(Address(member.host, member.port))
        try:
            async with semaphore:
                swarm = (await client.transfer(names[0].artifact)).telemetry
            if swarm is not None and swarm.timeline is not None:
                reports.append(_MemberReport(member, swarm, clocks.unix_s()))
        except StrewError:
            return  # it did not fetch the artifact, or is unreachable

    if own is not None and own.timeline is not None:
        reports.append(_MemberReport(me, own, clocks.unix_s()))
    others = [member for member in members if member.id != me.id]
    await together(map(ask, others[:MEMBERS_MAX]))
    recorder = Recorder(_begun_by(names, reports))
    for report in reports:
        address = MachineAddress(
            report.member.id, report.member.host, report.member.port, report.member.zone
        )
        telemetry = Telemetry(node=report.member.id, at_s=0.0, swarms=(report.swarm,))
        with contextlib.suppress(ProtocolError):  # the member reports another artifact
            recorder.add(address, telemetry, report.swarm, report.at_s)
    if recorder.is_empty:
        raise NotFoundError(
            f"no known node has downloaded {names[0].artifact} since it started",
            hint="a node forgets its transfers when it restarts",
        )
    return await in_thread(recorder.snapshot(FROM_MEMBERS).recording)


def _begun_by(names: Sequence[Publication], reports: Sequence[_MemberReport]) -> Publication:
    """The publication with which the last transfer began. Another name, given while machines were
    downloading or soon after, does not begin a new one."""
    in_order = sorted(names, key=lambda name: name.published_s)
    ended_s = [report.ended_s for report in reports if not report.swarm.origin]
    begun = in_order[0]
    for name in in_order[1:]:
        since_s = [name.published_s - at_s for at_s in ended_s]
        if min(since_s, default=0.0) < 0.0 and not any(0.0 <= s < QUIET_S for s in since_s):
            begun = name
    if ended_s and max(ended_s) < begun.published_s:  # the name was given again since
        first_s = min(report.at_s - report.swarm.elapsed_s for report in reports)
        return msgspec.structs.replace(begun, published_s=first_s)
    return begun
