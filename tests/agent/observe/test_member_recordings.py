"""Recordings that are collected from members."""

from types import SimpleNamespace
from typing import Any
from unittest import mock

import msgspec
import pytest

from strew.agent.observe.member_recordings import recording_of
from strew.discovery.gossip.protocol import Member
from strew.errors import NotFoundError
from strew.telemetry.protocol import Downlink, SwarmTelemetry
from strew.telemetry.recording import Recording
from tests.telemetry.fleets import PUBLISHED, SPREAD, done, peer

ME = Member(peer(0), "10.0.0.9", 7000)
TOOK_S = 2.0


async def recorded(
    names_s: tuple[float, ...], ended_s: tuple[float, ...], now_s: float
) -> Recording:
    """The artifact got a name at each of `names_s`, and a member had it at each of `ended_s`; all
    in seconds after PUBLISHED."""
    names = [
        msgspec.structs.replace(
            SPREAD, reference=f"app:{number}", version=number, published_s=PUBLISHED + at_s
        )
        for number, at_s in enumerate(names_s)
    ]
    by_host: dict[str, SwarmTelemetry] = {
        f"10.0.0.{number}": done([Downlink.RECEIVING] * 2, (500, 500), ago_s=now_s - at_s)
        for number, at_s in enumerate(ended_s)
    }

    class Clients:
        def at(self, address: Any) -> Any:
            async def transfer(_artifact: str) -> Any:
                return SimpleNamespace(telemetry=by_host[address.host])

            return SimpleNamespace(transfer=transfer)

    members = [Member(peer(number + 1), host, 7000) for number, host in enumerate(by_host)]
    clients: Any = Clients()
    with mock.patch("time.time", lambda: PUBLISHED + now_s):
        return await recording_of(names, ME, None, members, clients)


@pytest.mark.parametrize(
    ("names_s", "ended_s", "reference", "done_s"),
    [
        ((0.0,), (3.0, 4.0), "app:0", [3.0, 4.0]),
        ((0.0, 10.0), (3.0, 4.0), "app:0", [3.0, 4.0]),  # a second name, seconds later
        ((0.0, 3.5), (3.0, 4.0), "app:0", [3.0, 4.0]),  # in the middle of the transfer
        ((0.0, 1000.0), (3.0, 1004.0), "app:1", [None, 4.0]),  # a transfer of its own
        ((50.0,), (3.0, 4.0), "app:0", [TOOK_S, TOOK_S + 1.0]),  # the name was given again
    ],
)
async def test_times_count_from_the_name_with_which_the_transfer_began(
    names_s: tuple[float, ...],
    ended_s: tuple[float, ...],
    reference: str,
    done_s: list[float | None],
) -> None:
    recording = await recorded(names_s, ended_s, max(*names_s, *ended_s) + 5.0)
    assert recording.reference == reference
    assert [machine.done_s for machine in recording.machines] == done_s


async def test_without_a_download_nothing_is_found() -> None:
    with pytest.raises(NotFoundError):
        await recorded((0.0,), (), 5.0)
