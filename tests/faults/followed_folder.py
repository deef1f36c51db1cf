"""The folder that a node fills, with a user who edits, deletes and adds files there.

It knows what users wrote and what was published, and says which laws are broken: no file of a user
is lost, the newest version is in place as far as nobody touched it, and nothing else is there.
"""

import contextlib
import io
import os
import shutil
from collections.abc import Collection, Iterator
from pathlib import Path

Files = dict[str, bytes]
"""Path below a folder -> content."""

PATHS = ("app/a", "app/b", "app/sub/c", "app/sub/d")
"""Few, so that what a user adds and what a version brings meet."""


def files_in(folder: Path) -> Files:
    """All files below; what goes while one looks is not there."""
    files: Files = {}
    for parent, _, names in os.walk(folder):
        for path in (f"{parent}/{name}" for name in names):
            with (
                contextlib.suppress(FileNotFoundError, NotADirectoryError),
                io.FileIO(path) as file,
            ):
                files[path.removeprefix(f"{folder}/")] = file.readall()
    return files


class FollowedFolder:
    """Versions are of `app`, a file or a folder."""

    def __init__(self, path: Path) -> None:
        self.at = path
        self.at.mkdir(exist_ok=True)
        self.version: Files = {}
        """What the newest version brought."""
        self.untouched: Files = {}
        """What of it must be there, for nobody touched it since."""
        self.users: dict[bytes, str] = {}
        """What users wrote, and where they put it."""
        self.touched: set[bytes] = set()
        """What was published and has another time now. A chunk may span several files: if one of
        them is changed, nobody can tell whether the others are."""
        self.unsure: set[bytes] = set()
        self.notes = ""
        """All that was said of files that were set aside."""
        self.untidy = False
        """The disk failed: what was there before may lie there, hidden, until the next start."""
        self._count = 0

    def comes(self, files: Files, meanwhile: Collection[bytes] = ()) -> None:
        """Another version came to its place. What users wrote `meanwhile` may be in it."""
        present = files_in(self.at)
        if self.untouched != self.version:
            self.unsure |= self.touched
        self.version = files
        self.untouched = {
            path: content for path, content in files.items() if present.get(path) not in meanwhile
        }

    # --- what users do ----------------------------------------------------------------------------

    def edit(self, which: int) -> None:
        """Add a line to one of the files that are there."""
        for path, content in self._choose(which):
            self._count += 1
            with (self.at / path).open("ab") as file:
                file.write(b"edit %d" % self._count)
            self._touched(path, content)

    def touch(self, which: int) -> None:
        """Give one of the files that are there another time, as a backup or a copy does."""
        for path, content in self._choose(which):
            os.utime(self.at / path, (which, which))
            self.touched.add(content)

    def delete(self, which: int) -> None:
        """Delete one of the files that are there."""
        for path, content in self._choose(which):
            (self.at / path).unlink()
            self._touched(path, content)

    def delete_all(self) -> None:
        """Delete what was published, with all that is in it."""
        present = files_in(self.at)
        if (self.at / "app").is_dir():
            shutil.rmtree(self.at / "app")
        else:
            (self.at / "app").unlink(missing_ok=True)
        for path, content in present.items():
            if path.split("/")[0] == "app":
                self._touched(path, content)

    def add(self, path: str) -> None:
        """Put a file there, if nothing is in its way."""
        target = self.at / path
        if target.parent.is_dir() and not target.exists():
            self._count += 1
            target.write_bytes(b"own %d" % self._count)
            self._touched(path, b"")

    def _choose(self, which: int) -> Iterator[tuple[str, bytes]]:
        present = sorted(file for file in files_in(self.at).items() if file[0][0] != ".")
        yield from present[which % len(present) :][:1] if present else ()

    def _touched(self, path: str, was: bytes) -> None:
        self.users.pop(was, None)
        if (self.at / path).exists():
            self.users[(self.at / path).read_bytes()] = path
        self.untouched.pop(path, None)

    # --- the laws ---------------------------------------------------------------------------------

    def broken_laws(self) -> list[str]:
        """A line for each file that is not as it should be."""
        present = files_in(self.at)
        where = {content: path for path, content in present.items()}
        broken = []
        for content, path in self.users.items():
            if present.get(path) == content:
                continue
            if content not in where:
                broken.append(f"{content[-10:]!r}, which a user had at {path}, is gone")
            elif not self.untidy and not any(
                name in self.notes for name in {*where[content].split("/")} - {*path.split("/")}
            ):
                broken.append(f"nobody said that {path} of a user lies at {where[content]} now")
        for path, content in self.untouched.items():
            if present.get(path) != content:
                broken.append(
                    f"{path} of the newest version is {'wrong' if path in present else 'gone'}"
                )
        known = {*self.version.values(), *self.users, *self.unsure}
        for path, content in present.items():
            top, _, below = path.partition("/")
            # a folder that users changed is set aside whole, where a file takes its place
            is_aside = below and ".before-strew" in top
            is_hidden = self.untidy and (".old" in path or ".kept" in path)
            if content not in known and not is_aside and not is_hidden:
                broken.append(f"{path} is left over")
        return broken
