"""A rollback leads to the version that was active before, and skips those that have failed or were
removed (docs/reference/releases.md). Staging activates nothing.

Rollbacks are judged only while the commands of a name have followed each other, and no fault has
happened. The checker does not predict the history: it demands that no good version is passed over.
"""

from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.names import CHANGING, SPREADS_S, possible
from tests.fleets.contents import Content
from tests.fleets.fleet import Fleet
from tests.fleets.records import Command


class Rollbacks:
    def __init__(self, fleet: Fleet, installed: Installed) -> None:
        self._fleet, self._records, self._installed = fleet, fleet.records, installed

    def check(self) -> None:
        for (machine, name), views in self._installed.views.items():
            for view in views if self._fleet.shape.layout == "releases" else ():
                if view.active and not self._may_be_active(view.active, name, view.since_s):
                    self._fleet.violated("staged-active", f"{machine} activated {view.active}")
        for command in self._records.of("rollback"):
            commands = self._records.of(*CHANGING, name=command.name)
            earlier = [c for c in commands if c is not command and c.began_s <= command.ended_s]
            if self._is_orderly([*earlier, command]):
                self._judge(command, earlier)

    def _may_be_active(self, content: Content, name: str, at_s: float) -> bool:
        commands = [c for c in self._records.of("push", "activate", name=name) if c.began_s <= at_s]
        pushes = [c for c in commands if c.arguments.get("content") is content]
        activated = {c.version for c in commands if c.kind == "activate"}
        return any(not push.arguments.get("stages") or push.version in activated for push in pushes)

    def _is_orderly(self, commands: list[Command]) -> bool:
        slack_s = SPREADS_S * (len(self._fleet.shape.origins) > 1)
        return (
            self._records.is_calm(0.0, commands[-1].ended_s)
            and not any(c.may_be_cut for c in commands)
            and all(c.arguments.get("waits") for c in commands if c.kind == "push")
            and not any(a.overlaps(b, slack_s) for a in commands for b in commands if a is not b)
        )

    def _content_of(self, command: Command) -> Content | None:
        artifacts = [event["artifact"] for event in command.events if "artifact" in event]
        return self._records.contents.get(artifacts[0]) if artifacts else None

    def _judge(self, command: Command, earlier: list[Command]) -> None:
        activations = [
            c
            for c in earlier
            if c.kind != "remove" and not c.arguments.get("stages") and self._content_of(c)
        ]
        contents = [self._content_of(c) for c in activations]
        target = self._content_of(command)
        if target is not None and target not in contents:
            self._fleet.violated("rollback", f"{command} led to {target}, which was never active")
        if any(c.kind == "rollback" or not _was_for_all(c) for c in activations):
            return
        if any(c.kind == "remove" for c in earlier) and self._fleet.shape.layout == "flat":
            return  # there, the removal of the active version activates another
        if target is not None and target.is_bad:
            self._fleet.violated("rollback", f"{command} led to {target}, which had failed")
        for place in reversed(range(len(contents))):
            content, version = contents[place], activations[place].version
            is_there = possible(self._fleet, version, command.began_s, command.ended_s) == {content}
            if content is not contents[-1] and not content.is_bad and is_there:
                if target not in contents[place:] and not self._may_be_gone():
                    self._fleet.violated("rollback", f"{command} has passed over {version}")
                return

    def _may_be_gone(self) -> bool:
        """Without a tracker, `keep` of the nodes may have deleted the last copy."""
        fleet = self._fleet
        return not fleet.shape.trackers and any("keep" in host.settings for host in fleet.nodes)


def _was_for_all(command: Command) -> bool:
    is_undone = command.code != 0 and command.arguments.get("undoes")
    return command.arguments.get("waves", "100%") == "100%" and not is_undone
