"""What a command has reported was true then, and a command fails only for a reason."""

from tests.fleets.checkers.causes import (
    CONFIGURATION,
    DEADLINE,
    DESTROYING,
    NOT_FOUND,
    PARTIAL,
    USAGE,
    Causes,
)
from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.names import CHANGING, SPREADS_S, possible
from tests.fleets.contents import Content, digest_of
from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import RECOVERS_S
from tests.fleets.source import Source
from tests.support.virtual_fleet import Command

FRESH_S = 60.0
"""A mirror checks its source again after this time (docs/reference/mirrors.md)."""


class Reports:
    def __init__(self, fleet: JudgedFleet, installed: Installed, source: Source | None) -> None:
        self._fleet, self._records = fleet, fleet.records
        self._installed, self._source = installed, source
        self._causes = Causes(fleet)

    def check(self) -> None:
        fleet = self._fleet
        for command in self._records.commands:
            if (judge := getattr(self, f"_{command.kind}", None)) is None:
                continue
            fleet.judged("command ran")
            if command.code == 0:
                fleet.judged(f"{command.kind} succeeded")
                fleet.judged("a command outlasts an outage", self._causes.has_outlasted(command))
                judge(command)
            elif command.kind == "use_revoked":
                fleet.judged("a revoked token stays revoked", self._must_be_refused(command))
            elif self._causes.was_cut(command):
                fleet.judged("a failure follows from a signal or a deadline")
            elif self._has_reason(command):
                fleet.judged("a failure follows from other commands")
            elif self._causes.excuse(command, command.code):
                fleet.judged("a failure follows from a fault")
            else:
                fleet.violated("no-cause", f"{command} has failed without a reason")

    def _use_revoked(self, command: Command) -> None:
        if self._must_be_refused(command):
            self._untrue(command, "its token was revoked")

    def _must_be_refused(self, command: Command) -> bool:
        """A restored tracker must reach a node that has heard of the revocation (trackers.md)."""
        since_s = command.arguments["revoked_s"]
        return not any(
            fault.kind != "restore"
            and fault.began_s <= command.ended_s
            and since_s <= fault.ended_s + RECOVERS_S
            for fault in self._records.disturbances
        )

    def _untrue(self, command: Command, text: str) -> None:
        self._fleet.violated("false-success", f"{command}, but {text}")

    def _possible(self, command: Command) -> set[Content | None]:
        """While its trackers are away, a download takes the last version that it knows."""
        times, origins = (command.began_s, command.ended_s), self._fleet.shape.origins
        is_away = not all(self._records.is_calm(*times, origin) for origin in origins)
        began_s = 0.0 if is_away and command.kind == "get" else command.began_s
        return possible(self._fleet, command.version, began_s, command.ended_s)

    def _rivals(self, command: Command, *kinds: str) -> list[Command]:
        others = self._records.of(*kinds or CHANGING, name=command.name)
        return [other for other in others if other is not command and other.overlaps(command)]

    def _has_reason(self, command: Command) -> bool:
        """A failing hook, another command, or a version that is not there."""
        records, shape = self._records, self._fleet.shape
        others = [c for c in records.of(*CHANGING, name=command.name) if c is not command]
        is_raced = any(
            other.overlaps(command, SPREADS_S * (len(shape.origins) > 1)) for other in others
        )
        contents = self._possible(command)
        is_blind = not shape.trackers or self._causes.is_reconnecting(command)
        if command.code == CONFIGURATION and shape.has_nat and is_blind:  # see releases.md
            return True
        match command.kind:
            case "push" if command.code == NOT_FOUND:
                keeps_one = any(shape.settings.get(o, {}).get("keep") == 1 for o in shape.origins)
                is_overtaken = keeps_one and "was removed, so" in command.last.get("message", "")
                removing = ("remove", "push") if is_overtaken else ("remove",)
                return command.arguments["source"] == "id" or bool(self._rivals(command, *removing))
            case "push":
                is_bad = command.arguments["content"].is_bad
                return command.code == PARTIAL and (is_bad or is_raced)
            case "activate" if command.code == PARTIAL:  # it refuses while a machine lacks it
                is_bad = any(content and content.is_bad for content in contents)
                return is_bad or is_raced or not self._is_everywhere(command, contents)
            case "activate" if command.code == USAGE:  # two waves have the same machines
                return command.arguments["waves"] != "100%"
            case "activate":
                return command.code == NOT_FOUND and (is_raced or None in contents)
            case "rollback":  # tests.fleets.checkers.rollbacks judges its target
                return command.code == PARTIAL and is_raced
            case "get" if command.code == USAGE:  # the tag was moved from a folder to a file
                is_file = any(content and "" in content.entries for content in contents)
                return command.arguments["way"] == ("include" if is_file else "open") or (
                    command.arguments["way"] == "open" and len(contents) > 1
                )
            case "get":  # only `rm` ends a download that has begun
                is_missing = command.code == NOT_FOUND and any(
                    content is None or self._may_lack_file(command, content) for content in contents
                )
                return is_missing or bool(self._rivals(command, "remove"))
            case "repair" if command.last.get("code") == "changed":  # the next version has come
                return any(other.overlaps(command, SPREADS_S) for other in others)
            case "receive":
                return False
        return None in contents and command.code in (NOT_FOUND, DEADLINE)

    def _may_lack_file(self, command: Command, content: Content) -> bool:
        """`include` asks for *.bin, and `open` for a file of some push of the version."""
        if command.arguments["way"] == "include":
            return not any(path.endswith(".bin") for path in content.entries)
        pushes = [push for push in self._records.of("push") if push.version == command.version]
        paths = {path for push in pushes for path in push.arguments["content"].entries}
        return command.arguments["way"] == "open" and not paths <= content.entries.keys()

    def _is_everywhere(self, command: Command, contents: set[Content | None]) -> bool:
        """Whether all nodes had had the version for a while when the command began."""
        times = (command.began_s - SPREADS_S, command.began_s)
        return all(
            contents <= view.present
            for machine in self._fleet.shape.node_names
            for view in self._installed.during(machine, command.name, *times)
        )

    def _has_reached(self, command: Command, content: Content, machines: list[str]) -> None:
        """Each of these machines had the version, had switched, and its hook had succeeded."""
        times, records = (command.began_s, command.ended_s), self._records
        artifact, is_staged = command.last["artifact"], command.arguments.get("stages")
        is_raced = bool(self._rivals(command))
        if command.last.get("overtaken") and is_raced:
            return
        warnings = " ".join(e["message"] for e in command.events if e["type"] == "warning")
        for machine in machines:
            if not all(records.is_calm(*times, m) for m in (machine, *self._fleet.shape.origins)):
                continue
            if machine in warnings or self._fleet.hosts[machine].machine.host in warnings:
                continue
            self._fleet.judged("a machine has what a command has reported")
            views = self._installed.during(machine, command.name, *times)
            if not any(content in view.present for view in views):
                self._untrue(command, f"{machine} did not have the version")
            elif not is_staged and not any(view.active is content for view in views):
                self._untrue(command, f"the version was not active on {machine}")
            elif self._fleet.shape.has_hooks and not is_staged:
                self._fleet.judged("a hook has succeeded as a command has reported")
                runs = [
                    r for r in records.hook_runs if (r.machine, r.artifact) == (machine, artifact)
                ]
                if not any(run.succeeded and run.ended_s <= command.ended_s for run in runs):
                    self._untrue(command, f"the hook had not succeeded on {machine}")

    def _push(self, command: Command) -> None:
        content, nodes = command.arguments["content"], self._fleet.shape.node_names
        if command.arguments.get("waits"):
            self._has_reached(command, content, nodes)
            views = [
                self._installed.during(node, command.name, 0, command.ended_s) for node in nodes
            ]
            has_had = [any(content in view.present for view in own) for own in views]
            if self._rivals(command, "push"):  # an origin has it, and may install only the next
                origins = self._fleet.shape.origins
                has_had = [has or node in origins for has, node in zip(has_had, nodes, strict=True)]
            count = sum(has_had)
            # a node that has lost its data returns as another one
            count += sum(fault.kind == "lose_data" for fault in self._records.disturbances)
            if count < (command.last.get("nodes_done") or 0):
                self._untrue(command, f"only {count} machines have ever had the version")

    def _activate(self, command: Command) -> None:
        content = self._records.contents.get(command.last["artifact"])
        if content is not None and content not in self._possible(command):
            self._untrue(command, f"that version was not {content}")
        elif content is not None and not any(w["overtaken"] for w in command.last["waves"]):
            nodes = self._fleet.shape.node_names
            is_whole = command.arguments["waves"].endswith("100%")
            self._has_reached(command, content, nodes if is_whole else nodes[:1])

    def _rollback(self, command: Command) -> None:
        if (content := self._records.contents.get(command.last["artifact"])) is not None:
            self._has_reached(command, content, self._fleet.shape.node_names)

    def _remove(self, command: Command) -> None:
        if self._possible(command) == {None} and not self._records.of("push", name=command.name):
            self._untrue(command, "the version was not published")

    def _get(self, command: Command) -> None:
        """`get` and `open` give the bytes of the version that the tag names."""
        way, found = command.arguments["way"], command.found
        others = [c for c in self._rivals(command, "get") if c.arguments["way"] == way]
        if any(other.arguments["machine"] == command.arguments["machine"] for other in others):
            return  # they have one target
        if way == "open" and self._records.has_happened(("rot",), [command.arguments["machine"]]):
            return  # it does not hash an installed file again
        self._fleet.judged(f"a download by {way} has the right files")
        if way == "dry-run":
            if found:
                self._fleet.violated("read", f"{command} has written {sorted(found)}")
            return
        for content in self._possible(command) - {None}:
            if way == "open":
                is_right = {digest for _, digest in found} <= {
                    digest for _, digest in content.files
                }
            elif way == "include":
                is_right = {f for f in content.files if ".bin" in f[0]} <= found
            else:
                is_right = found == content.files
            if is_right:
                return
        self._fleet.violated("read", f"{command} gave {sorted(found)}")

    def _receive(self, command: Command) -> None:
        self._fleet.judged("a download by ticket has the right files")
        if command.found != command.arguments["content"].files:
            self._fleet.violated("read", f"{command} gave {sorted(command.found)}")

    def _monitor(self, command: Command) -> None:
        """What a dashboard and Prometheus ask for is there, or does not exist."""
        is_calm = self._records.is_calm(command.began_s, command.ended_s)
        for path, status in command.last["statuses"].items():
            if status not in (200, 404) and (is_calm or status == 500):
                self._fleet.violated("no-cause", f"{command} got {status} for {path}")

    def _wait_for(self, command: Command) -> None:
        files = frozenset(map(tuple, command.last["files"]))
        is_right = any(content and content.files == files for content in self._possible(command))
        self._fleet.judged("wait_for gives the right files", not self._is_tampered(command))
        if not is_right and not self._is_tampered(command):
            self._fleet.violated("read", f"{command} gave other files than that version has")
        self._is_unchanged(command)

    def _use(self, command: Command) -> None:
        """`keep` never deletes a version that a program uses."""
        if not self._records.of("remove", name=command.name):
            self._is_unchanged(command)

    def _is_unchanged(self, command: Command) -> None:
        is_judged = command.last.get("is_used", True) and not self._is_tampered(command)
        self._fleet.judged("files in use stay", is_judged)
        if not command.last["is_same"] and not self._is_tampered(command):
            self._fleet.violated("in-use", f"the files of {command} changed while it used them")

    def _is_tampered(self, command: Command) -> bool:
        return self._records.has_happened(DESTROYING, [command.arguments["machine"]])

    def _repair(self, command: Command) -> None:
        content = self._records.contents.get(command.last["artifact"])
        if content and not self._rivals(command):
            self._fleet.judged("a repair gives the right files")
            if command.found != content.files:
                self._fleet.violated("repair", f"{command} has left {sorted(command.found)}")

    def _mirror(self, command: Command) -> None:
        """A mirror gives the bytes of one version, which is at most a minute out of date."""
        answer, is_calm = command.last, self._records.is_calm(command.began_s, command.ended_s)
        first_s = command.began_s - FRESH_S - SPREADS_S if is_calm else 0.0
        versions = self._source.between(first_s, command.ended_s)
        skipped_bytes = 1000 * command.arguments["is_range"]
        if answer["status"] in (200, 206):
            self._fleet.judged("a mirror gives a recent version")
            if answer["digest"] not in [digest_of(data[skipped_bytes:]) for data in versions]:
                self._fleet.violated("mirror", f"{command} gave bytes of no recent version")
        elif is_calm and len(versions) == 1:
            self._fleet.violated("no-cause", f"{command} has failed without a reason")
