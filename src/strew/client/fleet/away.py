"""Machines that should have a version too, but are away, and the end of push,
activate and rollback, which names those that are away."""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport
from strew.client.fleet.addresses import address_of, label_of, name_of
from strew.client.output.listener import Listener
from strew.client.output.text import counted, first_few, one_line
from strew.discovery.announce.patterns import follower_of, follows
from strew.errors import PartialError, UsageError
from strew.protocol.prefetches import is_image_name

SHOWN_MAX: Final = 5
"""Machines named in the message; `strew status` lists all."""


async def away_from(
    client: NodeClient,
    reference: str,
    known: Collection[str] = (),
    *,
    returning: bool = False,
    pointer: str = "",
) -> list[NodeReport]:
    """Machines that follow a name, or the `pointer` to it, and are away, those that left last
    first, without `known` ids unless they are refused. NodeClient.away explains `returning`."""
    is_follower = follower_of(filter(None, (reference, pointer)))
    found = [
        machine
        for machine in await client.away(returning=returning)
        if (machine.is_refused or machine.id not in known) and is_follower(machine.follows)
    ]
    return sorted(found, key=lambda machine: machine.away_s)


@dataclass(frozen=True, slots=True)
class Demand:
    """The flags that say whom a command must reach: `expect` machines, by default one, and with
    `fail_if_away` also those that are away. Without `expect` none may be refused: such a machine
    runs, and does not catch up by itself. Raises UsageError."""

    expect: int | None = None
    fail_if_away: bool = False

    def __post_init__(self) -> None:
        if self.expect is not None and self.expect < 0:
            raise UsageError(f"--expect {self.expect}: must be 0 or more")

    def failure(self, reference: str, reached: int, away: list[NodeReport]) -> PartialError | None:
        """Why a command fails that has `reached` this many machines, none of which has failed."""
        refused = [machine for machine in away if machine.is_refused]
        if refused and (self.expect is None or reached < self.expect):
            hint = f"--expect {reached} accepts this result"
            return PartialError(away_text(away, reference), hint=hint)
        if reached >= (1 if self.expect is None else self.expect):
            if not (away and self.fail_if_away):
                return None
            hint = "start them, or leave out --fail-if-away"
            return PartialError(away_text(away, reference), hint=hint)
        message = f"{reference} has reached no machine"
        if reached:
            message = f"{reference} has reached {reached} of {self.expect} expected machines"
        if away:
            hint = "they get it when they are back; 'strew forget HOST' removes retired ones"
            return PartialError(f"{message}: {away_text(away, reference)}", hint=hint)
        hint = "check the name: 'strew status' lists what the running machines follow"
        return PartialError(message, hint=f"{hint}; --expect {reached} accepts this result")


def finish(
    out: Listener,
    facts: Mapping[str, Any],
    away: list[NodeReport],
    reference: str,
    failure: PartialError | None = None,
) -> int:
    """End a command that waited for machines: give its result, say why it fails if it does, and
    name the machines that are away. Returns the exit code."""
    give_result(out, {**facts, "away": away_facts(away)}, failure)
    if failure is not None:
        out.failure(failure)
    if away and (failure is None or away_text(away, reference) not in failure.message):
        out.warn(away_text(away, reference))
    return 0 if failure is None else failure.exit_code


def give_result(out: Listener, facts: Mapping[str, Any], failure: PartialError | None) -> None:
    """Give the result of a command. With --json nothing follows it, so the reason of a `failure`
    comes before it, as a warning."""
    if failure is not None:
        remedy = f" ({failure.hint})" if failure.hint else ""
        out.event("warning", message=one_line(failure.message + remedy))
    out.result(**facts)


def away_facts(away: list[NodeReport]) -> list[dict[str, Any]]:
    """The machines for --json."""
    return [
        {
            "node": machine.id,
            "address": address_of(machine),
            "name": name_of(machine),
            "silent_s": round(machine.away_s, 1),
            "refusal": machine.trouble if machine.is_refused else "",
        }
        for machine in away
    ]


def away_text(away: list[NodeReport], reference: str) -> str:
    """Describe the machines that are away, such as `1 machine that follows app:* is away: n9,
    silent for 90 s`. Those that are refused come first, with the reason."""
    silent = [machine for machine in away if not machine.is_refused]
    return "; ".join((*refusal_lines(away), *([_silent_text(silent, reference)] if silent else ())))


def refusal_lines(away: Iterable[NodeReport]) -> list[str]:
    """A line for the machines of each version of strew that has another protocol."""
    by_reason: dict[str, list[str]] = {}
    for machine in away:
        if machine.is_refused:
            by_reason.setdefault(machine.trouble, []).append(label_of(machine))
    return [
        f"{first_few(labels, SHOWN_MAX)} {'is' if len(labels) == 1 else 'are'} refused: "
        f"{one_line(reason)}"
        for reason, labels in by_reason.items()
    ]


def _silent_text(away: list[NodeReport], reference: str) -> str:
    patterns = {
        next((pattern for pattern in machine.follows if follows((pattern,), reference)), reference)
        for machine in away
    }
    followed = patterns.pop() if len(patterns) == 1 and not is_image_name(reference) else reference
    names = Counter([name_of(machine) for machine in away] + ["", socket.gethostname()])
    silent = [_silent(machine, is_unique=names[name_of(machine)] == 1) for machine in away]
    verbs = ("follows", "is") if len(away) == 1 else ("follow", "are")
    return (
        f"{counted(len(away), 'machine')} that {verbs[0]} {one_line(followed)} {verbs[1]} away: "
        f"{first_few(silent, SHOWN_MAX, '; ')}"
    )


def _silent(machine: NodeReport, *, is_unique: bool) -> str:
    """A machine and its silence; with its address, if the name is not unique."""
    shown = one_line(name_of(machine)) if is_unique else label_of(machine)
    return f"{shown}, silent for {_roughly(machine.away_s)}"


def _roughly(seconds: float) -> str:
    """Format a duration roughly: `90 s`, `12 min`, `5 h` or `3 days`."""
    for unit, length_s, from_s in (("days", 86_400, 172_800), ("h", 3600, 7200), ("min", 60, 120)):
        if seconds >= from_s:
            return f"{seconds // length_s:.0f} {unit}"
    return f"{seconds:.0f} s"
