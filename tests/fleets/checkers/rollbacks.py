"""A rollback leads to the version that was active before, and skips those that have failed
(docs/reference/releases.md). Staging activates nothing.

This judges a rollback that follows pushes alone, whatever faults it meets. The model in
tests/fleets/releasing judges all others.
"""

import math
from itertools import pairwise

from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.names import CHANGING, SPREADS_S, is_ordered
from tests.fleets.contents import Content
from tests.fleets.fleet import JudgedFleet
from tests.support.virtual_fleet import Command


class Rollbacks:
    def __init__(self, fleet: JudgedFleet, installed: Installed) -> None:
        self._fleet, self._records, self._installed = fleet, fleet.records, installed

    def check(self) -> None:
        fleet = self._fleet
        for (machine, name), views in self._installed.views.items():
            for view in views if fleet.hosts[machine].layout == "releases" else ():
                if view.active and not self._may_be_active(view.active, name, view.since_s):
                    fleet.violated("staged-active", f"{machine} activated {view.active}")
                elif any(not self._may_be_active(c, name, view.since_s) for c in view.present):
                    fleet.judged("staging activates nothing")
        for command in self._records.of("rollback"):
            fleet.judged("rollback ran")
            self._judge(command)

    def _may_be_active(self, content: Content, name: str, at_s: float) -> bool:
        commands = [c for c in self._records.of("push", "activate", name=name) if c.began_s <= at_s]
        pushes = [c for c in commands if c.arguments.get("content") is content]
        activated = {c.version for c in commands if c.kind == "activate"}
        return any(not push.arguments.get("stages") or push.version in activated for push in pushes)

    def _pushed_before(self, command: Command) -> list[Content]:
        """What the last pushes have activated in turn, while the fleet had no fault."""
        fleet, pushes = self._fleet, []
        for other in self._records.of(*CHANGING, name=command.name):
            if other is command or other.began_s > command.ended_s:
                continue
            is_plain = other.arguments.get("waits") and not other.arguments.get("stages")
            is_calm = self._records.is_calm(other.began_s, other.ended_s + self._spreads_s)
            is_known = is_plain and is_calm and other.ended_s + self._spreads_s <= command.began_s
            pushes = [*pushes, other] if is_known else []
        contents = [push.arguments["content"] for push in pushes]
        is_orderly = all(is_ordered(fleet, *pair) for pair in pairwise(pushes))
        return contents if is_orderly and len({*contents}) == len(contents) else []

    @property
    def _spreads_s(self) -> float:
        return SPREADS_S * (len(self._fleet.shape.origins) > 1)

    def _judge(self, command: Command) -> None:
        """The target is what the command names, and what machines change to before the next
        command. A fault may end the command before there is one."""
        fleet, contents = self._fleet, self._pushed_before(command)
        wanted = [content for content in contents[:-1] if not content.is_bad][-1:]
        later = [c.began_s for c in self._records.of(*CHANGING, name=command.name)]
        until_s = min((at_s for at_s in later if at_s > command.began_s), default=math.inf)
        targets = {
            self._records.contents.get(e["artifact"]) for e in command.events if "artifact" in e
        }
        for host in fleet.nodes:  # one that has lost files installs earlier versions for a moment
            if not self._records.has_happened(("lose_data",), [host.name]):
                views = self._installed.during(host.name, command.name, command.began_s, until_s)
                targets |= {view.active for view in views} - {None, *contents[-1:]}
        if wanted and targets:
            fleet.judged("rollback target judged")
            if targets != {*wanted}:
                fleet.violated("rollback", f"{command} led to {targets}, and not to {wanted}")
