"""Only published bytes are ever installed.

A version's files appear in one step, complete, or not at all (SECURITY.md). After an outage either
the old or the new version is in place, and `current` never dangles (docs/reference/releases.md).
This looks at a machine after every rename and every deletion, so it sees all that a program, or a
restart after a kill, could see.
"""

import contextlib
import math
import posix
import posixpath
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.fleets.contents import Content, Files
from tests.fleets.fleet import JudgedFleet
from tests.virtual.machines import Machine


@dataclass(frozen=True)
class View:
    """What a machine has of one name, from a moment on."""

    since_s: float = field(compare=False)
    active: Content | None = None
    present: frozenset[Content] = frozenset()


class Installed:
    def __init__(self, fleet: JudgedFleet) -> None:
        self._fleet = fleet
        self._published: dict[str, dict[tuple[str, Files], Content]] = {"flat": {}, "releases": {}}
        """For each layout, by the folder below `into` and the files that it makes of a version."""
        self._file_names: dict[str, dict[Content, str]] = {}
        """What was published under each name, the latest last."""
        self._tampered: dict[tuple[str, str, Files], tuple[Content, bool]] = {}
        """What users and rot have made of a version on a machine, and whether that may stay."""
        self._is_tampering = False
        self.views: dict[tuple[str, str], list[View]] = defaultdict(lambda: [View(0.0)])
        fleet.world.disks.on_change = self._changed

    def expect(self, name: str, content: Content, file_name: str = "") -> None:
        """Somebody is about to publish this. Its file or folder is called like the name, unless
        `file_name` is given."""
        file_name, own = file_name or name, self._file_names.setdefault(name, {})
        own.pop(content, None)
        own[content] = file_name
        in_folder = frozenset((path or file_name, digest) for path, digest in content.files)
        self._published["flat"][file_name, content.files] = content
        self._published["releases"][name, in_folder] = content
        if file_name != name:  # machines may have it already
            for host in self._fleet.nodes:
                self._changed(host.machine)

    def _known(self, machine: str) -> dict[tuple[str, Files], Content]:
        return self._published[self._fleet.hosts[machine].layout]

    def _has_releases(self, machine: str) -> bool:
        return self._fleet.hosts[machine].layout == "releases"

    def _folders(self, machine: str) -> list[str]:
        """What may be below `into`."""
        return list(dict.fromkeys(folder for folder, _ in self._known(machine)))

    def active(self, machine: str, name: str) -> Content | None:
        return self.views[machine, name][-1].active

    def during(self, machine: str, name: str, first_s: float, last_s: float) -> list[View]:
        views = self.views[machine, name]
        ends = [view.since_s for view in views[1:]] + [math.inf]
        pairs = zip(views, ends, strict=True)
        return [view for view, end_s in pairs if view.since_s <= last_s and first_s <= end_s]

    def intact(self, machine: str, name: str) -> tuple[Path, Content | None]:
        """The root of the active version, and its content if nobody has touched the machine."""
        root, content = self._fleet.hosts[machine].into / name, self.active(machine, name)
        if content is not None and self._has_releases(machine):
            root = (root / "current").resolve() / (
                self._file_names[name][content] if "" in content.entries else ""
            )
        return root, content if self.is_intact(machine) else None

    def is_intact(
        self, machine: str, names: Iterable[str] | None = None, *, but_for_what_stays: bool = False
    ) -> bool:
        names = self._folders(machine) if names is None else names
        found = [(machine, n, files) for n in names for files in self._places(machine, n).values()]
        tampered = [self._tampered[key] for key in found if key in self._tampered]
        return all(stays and but_for_what_stays for _, stays in tampered)

    @contextlib.contextmanager
    def tampering(self, machine: str, *, stays: bool) -> Iterator[None]:
        """What changes meanwhile is not strew's doing."""
        before = {name: self._places(machine, name) for name in self._folders(machine)}
        known = self._known(machine)
        self._is_tampering = True
        yield
        self._is_tampering = False
        for name, places in before.items():
            for path, files in places.items():
                after = self._fleet.reader.files(path)
                if after != files and (name, files) in known:
                    self._tampered[machine, name, after] = known[name, files], stays

    def _places(self, machine: str, name: str) -> dict[str, Files]:
        root = f"{self._fleet.hosts[machine].into}/{name}"
        paths = [root]
        if self._has_releases(machine):
            paths = []
            with contextlib.suppress(FileNotFoundError):
                tags = sorted(posix.listdir(f"{root}/releases"))
                tags = [tag for tag in tags if tag[0] != "." and ".before-strew" not in tag]
                paths = [f"{root}/releases/{tag}" for tag in tags]
        return {path: self._fleet.reader.files(path) for path in paths}

    def _changed(self, machine: Machine) -> None:
        host = self._fleet.hosts.get(machine.name)
        if host is not None and host.role == "node" and not self._is_tampering:
            found = {folder: self._read(host.name, folder) for folder in self._folders(host.name)}
            for name in self._file_names:
                self._look(host.name, name, found)

    def _is_rest(self, machine: str, name: str, files: Files) -> bool:
        """A version with files of a user is deleted one file at a time, and these stay."""
        if not self._fleet.records.has_happened(("add", "edit", "rot"), [machine]):
            return False
        known = [key[-1] for key in (*self._known(machine), *self._tampered) if key[-2] == name]
        return any(files < version for version in known)

    def _is_set_aside(self, machine: str) -> bool:
        """A place is empty for a moment when a user's file is moved aside (files.md). A node
        without its index takes any changed version for that."""
        has_happened = self._fleet.records.has_happened
        kinds = ("add", "rot") * has_happened(("lose_data",), [machine])
        return has_happened(("edit", "delete", *kinds), [machine])

    def _read(self, machine: str, name: str) -> dict[str, Content]:
        """The versions in one folder below `into`, by their paths."""
        fleet, contents = self._fleet, {}
        for path, files in self._places(machine, name).items():
            # an edited file stays in a folder whose next version has none of its name
            edited = {(p, d) for p, d in files if (machine, d) in fleet.records.users_files}
            content = self._known(machine).get((name, files - edited))
            if content is None:
                content, _ = self._tampered.get((machine, name, files), (None, False))
            if content is not None:
                contents[path] = content
            elif files and not self._is_rest(machine, name, files - edited):
                fleet.violated("mixture", f"{path} is no published version: {sorted(files)}")
        return contents

    def _look(self, machine: str, name: str, found: dict[str, dict[str, Content]]) -> None:
        """Two names with equal files share one copy, which may be in the folder of either. With
        the layout flat, a name may have several files, of which the latest counts as active."""
        fleet, own = self._fleet, self._file_names[name]
        host, active = fleet.hosts[machine], None
        contents = {path: c for places in found.values() for path, c in places.items()}
        present = frozenset(content for content in contents.values() if content in own)
        if self._has_releases(machine):
            with contextlib.suppress(FileNotFoundError):
                link = f"{host.into}/{name}/current"
                path = posixpath.normpath(f"{host.into}/{name}/{posix.readlink(link)}")
                active = contents.get(path)
                if active not in own and not self._is_set_aside(machine):
                    fleet.violated("gap", f"{link} leads to {path}, which is no version of {name}")
        elif host.follows(name):
            active = next((content for content in reversed(own) if content in present), None)
        view = View(fleet.now, active, present if host.follows(name) else frozenset())
        before = self.views[machine, name][-1]
        if view != before:
            self.views[machine, name].append(view)
            fleet.judged("a version appears or goes in one step")
            others = sorted(content.about for content in view.present - {view.active})
            fleet.log(f"{machine} has {name}: {view.active}, and {others}")
            may_be_gone = fleet.records.of("remove", name=name) or self._is_set_aside(machine)
            if not self._has_releases(machine):  # a version of another name may replace its file
                may_be_gone = may_be_gone or found.get(own.get(before.active))
            if before.active and not view.active and not may_be_gone:
                fleet.violated("gap", f"{machine} has no version of {name} any more")
