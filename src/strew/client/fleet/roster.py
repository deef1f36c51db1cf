"""The machines of a fleet that a command waits for, and how its messages name them."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final, Generic, TypeAlias, TypeVar

from strew.api.formats.values import NodeReport, SwarmNode
from strew.client.fleet.addresses import Node, label_of
from strew.client.fleet.waiting import Awaited, KeyedRoster, StallTimer
from strew.client.output.text import first_few
from strew.protocol.messages import PeerId

_M = TypeVar("_M", bound=Awaited)


@dataclass(slots=True)
class Machine(Awaited, Generic[Node]):
    """A machine of a fleet that is waited for. `listed_s` is the time of the last report with
    it."""

    node: Node
    listed_s: float
    download: StallTimer

    def on_download(self, report: SwarmNode, now: float) -> None:
        amount = report.have_chunks, report.received_bytes
        self.download.update(amount, now, is_busy=report.received_bytes_per_s > 0.0)
        self.download.update_pause(report.have_chunks, now, is_paused=report.state == "paused")


Roster: TypeAlias = KeyedRoster[PeerId, _M]
"""The machines of a fleet that a command waits for, by their peer ids."""

NAMED_MAX: Final = 20
"""Machines named one by one; `strew status` shows all."""


def tell_of(
    machines: Sequence[Machine[Node]], say: Callable[[str], None], more: str, one: str = ""
) -> None:
    """Say a line about each machine. `more` follows the number of those left out, `one` each
    name."""
    for machine in machines[:NAMED_MAX]:
        say(f"{label_of(machine.node)}{one}: {machine.explanation}")
    if len(machines) > NAMED_MAX:
        say(f"and {len(machines) - NAMED_MAX} more {more}")


def listed(nodes: Iterable[NodeReport]) -> str:
    """Some machines, for a message."""
    return first_few(list(map(label_of, nodes)), NAMED_MAX)
