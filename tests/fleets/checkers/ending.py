"""After an outage "you need do nothing": the fleet converges, and takes the next version
(docs/troubleshooting.md). No file of a user is lost, and what was removed leaves no files."""

import time

from strew.errors import DeniedError
from tests.fleets.checkers.causes import DESTROYING
from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.names import possible
from tests.fleets.contents import Content
from tests.fleets.fleet import JudgedFleet
from tests.fleets.operations import Operations
from tests.fleets.scenarios import GUEST
from tests.virtual.processes import Process

CONVERGES_S = 400.0
"""A node retries a failed transfer every five minutes at the latest."""


class Ending:
    def __init__(self, fleet: JudgedFleet, installed: Installed, operations: Operations) -> None:
        self._fleet, self._installed, self._operations = fleet, installed, operations
        self._without_copy: set[str] = set()
        """Versions of which `push ID` has warned that only other machines have them."""
        fleet.on_line.append(self._on_line)

    def _on_line(self, process: Process, line: str) -> None:
        if "has no intact copy" in line:
            self._without_copy.add(process.command.version)

    def converge(self) -> None:
        fleet, pause_s = self._fleet, 1.0
        end_s = fleet.now + CONVERGES_S
        while (problem := self._problem()) and not fleet.violations:
            if fleet.now >= end_s:
                fleet.violated("converge", f"{CONVERGES_S:g} s after the last step, {problem}")
            time.sleep(pause_s)
            pause_s = min(1.5 * pause_s, 30.0)
        if not fleet.records.has_happened(DESTROYING, fleet.shape.origins):
            fleet.judged("machines converge")
        fleet.judged("origins agree")

    def _problem(self) -> str:
        fleet, now = self._fleet, self._fleet.now
        listed, *others = [self._operations.listed([origin]) for origin in fleet.shape.origins]
        if listed is None or any(other != listed for other in others):
            return f"the origins list {[listed, *others]}"
        for version in dict.fromkeys(push.version for push in fleet.records.of("push")):
            content = fleet.records.contents.get(listed.get(version))
            is_known = content is not None or version not in listed
            if is_known and content not in possible(fleet, version, now, now):
                return f"{version} is {content}"
        if fleet.records.has_happened(DESTROYING, fleet.shape.origins):
            return ""  # the only copy may be gone
        for tracker in fleet.shape.tracker_names:  # "each tracker keeps a copy of every version"
            held = {digest for _, digest in fleet.reader.files(f"{fleet.hosts[tracker].data}/held")}
            for version, artifact in listed.items():
                content = fleet.records.contents.get(artifact)
                if content is None or (not others and version in self._without_copy):
                    continue
                if not {digest for _, digest in content.files} <= held:
                    return f"{tracker} has no copy of {version}"
        for host in fleet.nodes:
            for name in dict.fromkeys(push.name for push in fleet.records.of("push")):
                if host.follows(name) and (problem := self._difference(host.name, name, listed)):
                    return problem
            names = {v.partition(":")[0] for v in listed if v.partition(":")[2].isdigit()}
            if not self._installed.is_intact(host.name, sorted(names), but_for_what_stays=True):
                return f"a deleted file has not returned on {host.name}"
        return ""

    def _difference(self, machine: str, name: str, listed: dict[str, str]) -> str:
        fleet, view = self._fleet, self._installed.views[machine, name][-1]
        tags = {v.partition(":")[2]: a for v, a in listed.items() if v.startswith(f"{name}:")}
        if not {*tags.values()} <= fleet.records.contents.keys():
            return ""  # a push has ended before it told the id
        wanted = [a for tag, a in tags.items() if tag != "previous"][-1:] or [*tags.values()]
        if fleet.shape.layout == "releases":
            wanted = []
            for tag, artifact in tags.items():
                if tag == "current" or (tag == "current.canary" and machine == "node1"):
                    wanted = [artifact]
                elif tag.removeprefix("current.").isdigit() and "." in tag:
                    wanted += [artifact] if wanted else [artifact, None]
        contents = [fleet.records.contents.get(artifact) for artifact in wanted] or [None]
        is_touched = fleet.records.has_happened((*DESTROYING, "add"), [machine])
        if not tags and self._has_lost_its_tag(view.active, name):
            return ""
        if view.active not in contents and (wanted or not (is_touched or tags)):
            return f"{machine} has {view.active} of {name}, and not {contents}"
        published = {fleet.records.contents.get(artifact) for artifact in tags.values()}
        if not is_touched and not tags and view.present - published:
            return f"{machine} has files of {name} that were removed"
        return ""

    def _has_lost_its_tag(self, content: Content | None, name: str) -> bool:
        """With the layout flat, `rm` does not reach what its tag named earlier."""
        pushes = self._fleet.records.of("push", name=name)
        return self._fleet.shape.layout == "flat" and any(
            push.arguments["content"] is content and later.version == push.version
            for place, push in enumerate(pushes)
            for later in pushes[place + 1 :]
        )

    def push_again(self) -> None:
        fleet = self._fleet
        content = Content("last", {"": b"the last version"})
        given = {"waits": True, "expects": fleet.shape.nodes, "by_python": True}
        command = self._operations.push(version="app:last", content=content, **given)
        if command.code != 0 and not fleet.records.is_calm(command.began_s, command.began_s):
            time.sleep(60.0)
            command = self._operations.push(version="app:last", content=content, **given)
        fleet.judged("a further version arrives")
        if command.code != 0:
            fleet.violated("converge", f"the fleet takes no further version: {command}")

    def refuse_evicted(self) -> None:
        """An evicted machine gets nothing, and cannot come back with what it has. A fault may have
        kept the eviction from all nodes until the tracker lost it."""
        fleet, records = self._fleet, self._fleet.records
        for eviction in records.of("evict"):
            is_lost = records.has_happened(("restore",), fleet.shape.origins) and not (
                records.is_calm(eviction.began_s, eviction.ended_s + 1.0)
            )
            if eviction.code != 0 or is_lost:
                continue
            while not records.is_calm(fleet.now, fleet.now):
                time.sleep(5.0)
            for host in fleet.servers:
                given, env = {"at": [host.name]}, {"STREW_DATA": str(fleet.hosts[GUEST].data)}
                if fleet.command("as_evicted", given, ["ls"], machine=GUEST, env=env).code == 0:
                    fleet.violated("evicted", f"{host.name} answers an evicted machine")
            fleet.judged("an evicted machine is refused")
            node = fleet.start_guest()
            time.sleep(5.0)
            if node.is_alive or node.returncode != DeniedError.exit_code:
                fleet.violated("evicted", "an evicted machine is not refused at its start")

    def find_users_files(self) -> None:
        fleet = self._fleet
        for machine, digest in fleet.records.users_files:
            files = fleet.reader.files(str(fleet.hosts[machine].machine.folder), with_others=True)
            fleet.judged("a file of a user stays")
            if not any(found == digest and not path.startswith("data/") for path, found in files):
                fleet.violated("lost", f"a file that a user wrote on {machine} is gone")
