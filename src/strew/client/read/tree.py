"""The entries of a manifest by path, with links followed as a file system does."""

from functools import cached_property

from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import NotFoundError

LINKS_MAX = 40
"""Symbolic links in one path, as in Linux."""


class NoEntryError(NotFoundError, FileNotFoundError):
    """An artifact has nothing at a path."""


class Tree:
    """The entries of a manifest by path. A single file counts as a folder with that file. Links
    that lead out are not followed."""

    def __init__(self, manifest: Manifest) -> None:
        self.manifest = manifest

    def find(self, path: str) -> int | None:
        """The index of the regular file or folder at a path; None for the top. Raises
        NoEntryError."""
        entries = self.manifest.entries
        above: list[int] = []
        left, links = path.split("/")[::-1], 0
        try:
            while left:
                part = left.pop()
                if part == "..":
                    above.pop()
                elif part not in ("", "."):
                    index = self.manifest.find(
                        f"{entries[above[-1]].path}/{part}" if above else part
                    )
                    entry = entries[index]
                    if entry.kind != "link":
                        above.append(index)
                    elif entry.target.startswith("/") or (links := links + 1) > LINKS_MAX:
                        raise KeyError(path)
                    else:
                        left += entry.target.split("/")[::-1]
            if above and entries[above[-1]].kind == "hard":
                return self.manifest.find(entries[above[-1]].target)
        except LookupError:
            raise NoEntryError(
                f"{self.manifest.name!r} has no file {path!r}", hint="'strew show' lists its files"
            ) from None
        return above[-1] if above else None

    def children(self, folder: int | None) -> list[Entry]:
        """What is in the folder with this index."""
        path = self.manifest.entries[folder].path if folder is not None else ""
        return self._children.get(path, [])

    @cached_property
    def _children(self) -> dict[str, list[Entry]]:
        found: dict[str, list[Entry]] = {}
        for entry in self.manifest.entries:
            found.setdefault(entry.path.rpartition("/")[0], []).append(entry)
        return found
