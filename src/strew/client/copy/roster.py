"""The hosts that a copy waits for, and what the sender knows of each."""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from strew.client.deadlines import Reached
from strew.client.fleet.waiting import Awaited, KeyedRoster
from strew.client.get.downloaded import Downloaded
from strew.client.output.listener import TransferState
from strew.client.output.text import counted, first_few
from strew.errors import StrewError
from strew.store.merge.rules import failure_of

HOSTS_NAMED: Final = 5

UNSHARED: Final = (
    "no connection to the other hosts, so this machine sent all that it needed (open a port "
    "between the hosts for TCP and UDP, and give --listen :PORT)"
)


@dataclass(slots=True, eq=False)
class Host(Awaited):
    """A host that a copy waits for. It has an `outcome` once it is done, and the `code` of its
    error once it has failed."""

    name: str
    done_bytes: int = 0
    outcome: Downloaded | None = None
    code: str = ""
    after_s: float = 0.0
    notes: tuple[str, ...] = ()
    """The warnings about the host: those of this machine, and those of its `outcome`."""
    needs_node: bool = False
    lacks_all: bool = False
    """Whether it has said that nothing is at its target."""
    lacks_bundle: bool = False
    """Whether a node there would need the bundle first."""
    can_run_node: bool = True
    """False once a node has failed to start there, so that all must go through the login."""
    has_arrived: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when its node runs, or it is done or has failed."""
    told_of: list["Host"] = field(default_factory=list)
    has_met: bool | None = None
    """Whether the host has reached another host or was reached by one; None if that was not
    tried."""

    def on_met(self, index: object) -> None:
        """Note that the host has reached the node at this index of its introduction. None means
        that it has reached no node."""
        if isinstance(index, int) and 0 <= index < len(self.told_of):
            self.has_met = self.told_of[index].has_met = True
            return
        for host in (self, *self.told_of):
            host.has_met = bool(host.has_met)

    @property
    def could_not_share(self) -> bool:
        """Whether the host got everything from the sender, because it reaches no other host."""
        outcome = self.outcome
        return self.has_met is False and outcome is not None and outcome.from_origin_ratio > 0.9

    def start_again(self) -> None:
        """Forget an attempt that the sender has ended."""
        self.needs_node, self.has_met, self.told_of = False, None, []
        self.lacks_all = False
        self.has_arrived.clear()

    def warn(self, text: str) -> None:
        """Keep a warning about this host, which the user gets however the copy ends."""
        self.notes += (text,)

    def end(self, result: Downloaded | StrewError, after_s: float) -> None:
        """Note that the host is done, or has failed."""
        self.after_s = after_s
        self.has_arrived.set()
        if isinstance(result, Downloaded) and result.merged.failure:
            self.notes += result.notes
            result = failure_of(result.merged.failure)
        if isinstance(result, StrewError):
            self.has_failed, self.code = True, result.code
            self.why, self.remedy = result.message, result.hint
        else:
            self.is_done, self.outcome = True, result
            self.notes += result.notes

    def facts(self) -> dict[str, Any]:
        """The fields for --json of a host that has ended."""
        if self.outcome is None:
            return {"host": self.name, "code": self.code, "message": self.why, "hint": self.remedy}
        return {
            "host": self.name,
            "path": self.outcome.path,
            "fetched_bytes": self.outcome.fetched_bytes,
            "saved_bytes": self.outcome.saved_bytes,
            "reused_bytes": self.outcome.reused_bytes,
            "seconds": self.after_s,
            "notes": list(self.notes),
            "merged": msgspec.to_builtins(self.outcome.merged),
        }


class Hosts(KeyedRoster[str, Host]):
    """The hosts of one copy. Their own events say whether they are done or have failed."""

    def __init__(self, hosts: Iterable[Host]) -> None:
        super().__init__((host.name, host) for host in hosts)

    def reached(self) -> Reached:
        """Say how far the copy has come, for the error at its deadline."""
        lacking = first_few([host.name for host in self.missing], HOSTS_NAMED)
        have = f"{self.done} of {counted(self.total, 'host')} have it"
        return Reached(have, f"it is missing on {lacking}")

    def progress(self, size_bytes: int) -> TransferState:
        """Give the progress of the slowest host, as the copy ends with that host."""
        note = f"{self.done} of {counted(self.total, 'host')} done"
        if failed := [host.name for host in self.failed]:
            note += f", failed: {first_few(failed, 2)}"
        done_bytes = size_bytes if self.done else 0
        if awaited := self.awaited:
            slowest = min(awaited, key=lambda host: host.done_bytes)
            note, done_bytes = f"{note}, slowest: {slowest.name}", slowest.done_bytes
        return TransferState(done_bytes, size_bytes, note=note, stage="spreading")
