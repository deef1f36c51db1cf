"""Only published bytes are ever installed.

A version's files appear in one step, complete, or not at all (SECURITY.md). After an outage either
the old or the new version is in place, and `current` never dangles (docs/reference/releases.md).
This looks at a machine after every rename and every deletion, so it sees all that a program, or a
restart after a kill, could see.
"""

import contextlib
import math
import posix
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.fleets.contents import Content, Files
from tests.fleets.fleet import Fleet
from tests.virtual.machines import Machine

NAMES = ("app", "web")


@dataclass(frozen=True)
class View:
    """What a machine has of one name, from a moment on."""

    since_s: float = field(compare=False)
    active: Content | None = None
    present: frozenset[Content] = frozenset()


class Installed:
    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._has_releases = fleet.shape.layout == "releases"
        self._published: dict[tuple[str, Files], Content] = {}
        self._tampered: dict[tuple[str, str, Files], tuple[Content, bool]] = {}
        """What users and rot have made of a version on a machine, and whether that may stay."""
        self._is_tampering = False
        self.views: dict[tuple[str, str], list[View]] = defaultdict(lambda: [View(0.0)])
        fleet.world.disks.on_change = self._changed

    def expect(self, name: str, content: Content) -> None:
        """Somebody is about to publish this."""
        files = content.files
        if self._has_releases:
            files = frozenset((path or name, digest) for path, digest in files)
        self._published[name, files] = content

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
        if content is not None and self._has_releases:
            root = (root / "current").resolve() / (name if "" in content.entries else "")
        return root, content if self.is_intact(machine) else None

    def is_intact(
        self, machine: str, names: Iterable[str] = NAMES, *, but_for_what_stays: bool = False
    ) -> bool:
        found = [(machine, n, files) for n in names for files in self._places(machine, n).values()]
        tampered = [self._tampered[key] for key in found if key in self._tampered]
        return all(stays and but_for_what_stays for _, stays in tampered)

    @contextlib.contextmanager
    def tampering(self, machine: str, *, stays: bool) -> Iterator[None]:
        """What changes meanwhile is not strew's doing."""
        before = {name: self._places(machine, name) for name in NAMES}
        self._is_tampering = True
        yield
        self._is_tampering = False
        for name, places in before.items():
            for path, files in places.items():
                after = self._fleet.reader.files(path)
                if after != files and (name, files) in self._published:
                    self._tampered[machine, name, after] = self._published[name, files], stays

    def _places(self, machine: str, name: str) -> dict[str, Files]:
        root = f"{self._fleet.hosts[machine].into}/{name}"
        paths = [root]
        if self._has_releases:
            paths = []
            with contextlib.suppress(FileNotFoundError):
                tags = sorted(posix.listdir(f"{root}/releases"))
                tags = [tag for tag in tags if tag[0] != "." and ".before-strew" not in tag]
                paths = [f"{root}/releases/{tag}" for tag in tags]
        return {path: self._fleet.reader.files(path) for path in paths}

    def _changed(self, machine: Machine) -> None:
        if machine.name.startswith("node") and not self._is_tampering:
            for name in {name: None for name, _ in self._published}:
                self._look(machine.name, name)

    def _is_rest(self, machine: str, name: str, files: Files) -> bool:
        """A version with files of a user is deleted one file at a time, and these stay."""
        if not self._fleet.records.has_happened(("add", "edit", "rot"), [machine]):
            return False
        known = [key[-1] for key in (*self._published, *self._tampered) if key[-2] == name]
        return any(files < version for version in known)

    def _is_set_aside(self, machine: str) -> bool:
        """A place is empty for a moment when a user's file is moved aside (files.md). A node
        without its index takes any changed version for that."""
        has_happened = self._fleet.records.has_happened
        kinds = ("add", "rot") * has_happened(("lose_data",), [machine])
        return has_happened(("edit", "delete", *kinds), [machine])

    def _look(self, machine: str, name: str) -> None:
        fleet, contents = self._fleet, {}
        for path, files in self._places(machine, name).items():
            # an edited file stays in a folder whose next version has none of its name
            edited = {(p, d) for p, d in files if (machine, d) in fleet.records.users_files}
            content = self._published.get((name, files - edited))
            if content is None:
                content, _ = self._tampered.get((machine, name, files), (None, False))
            if content is not None:
                contents[path] = content
            elif files and not self._is_rest(machine, name, files - edited):
                fleet.violated("mixture", f"{path} is no published version: {sorted(files)}")
        active = root = f"{fleet.hosts[machine].into}/{name}"
        if self._has_releases:
            with contextlib.suppress(FileNotFoundError):
                active = f"{root}/{posix.readlink(f'{root}/current')}"
                if active not in contents and not self._is_set_aside(machine):
                    fleet.violated("gap", f"{root}/current leads to {active}, which is not there")
        view = View(fleet.now, contents.get(active), frozenset(contents.values()))
        before = self.views[machine, name][-1]
        if view != before:
            self.views[machine, name].append(view)
            others = sorted(content.about for content in view.present - {view.active})
            fleet.log(f"{machine} has {name}: {view.active}, and {others}")
            may_be_gone = fleet.records.of("remove", name=name) or self._is_set_aside(machine)
            if before.active and not view.active and not may_be_gone:
                fleet.violated("gap", f"{machine} has no version of {name} any more")
