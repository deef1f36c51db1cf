"""The places outside the store to which an artifact can be downloaded."""

from __future__ import annotations

from pathlib import Path
from typing import Protocol

import msgspec

from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.protocol.publication import Publication
from strew.store.values import StoredArtifact

NEWER_ARE_KEPT = "newer versions are kept"
WAS_REMOVED = "its version was removed"


class GivenPath(msgspec.Struct, frozen=True):
    """A path given on the command line."""

    path: Path


class Followed(msgspec.Struct, frozen=True):
    """A place in the folder of a node that follows names.

    With a name's hold it allows files there to be replaced. The follower asks for that only after
    it has checked that the name is followed and trusted, and not older than the last version. With
    a notice's hold, `publication` is the notice, and only the hidden `.part` may be written.
    """

    folder: Path
    publication: Publication
    is_release: bool = False
    """Whether the folder is for this version alone. If the artifact is a folder, it is that
    folder."""

    def target(self, manifest: Manifest) -> Path:
        """The path of the installed file or folder."""
        if self.is_release and manifest.is_tree:
            return self.folder
        return self.folder / manifest.root.path


class FollowedFolder(Protocol):
    """The keeper of the folder of followed names: strew.agent.install.following."""

    def wants(self, artifact: ArtifactId) -> bool:
        """Whether an artifact belongs in the folder."""

    def keeps(self, stored: StoredArtifact) -> bool:
        """Whether a surplus artifact stays for now: it is active, or is about to be replaced."""

    def why_unwanted(self, stored: StoredArtifact) -> str:
        """Why the followed names no longer keep an installed version; empty if it stays."""

    def installed(self, publication: Publication, path: Path) -> bool:
        """Note that an artifact was put into the folder. Returns True if the follower reports its
        state."""

    def damaged(self, artifact: ArtifactId) -> None:
        """Note that an artifact in the folder has lost chunks."""


class NoFolder:
    """The `FollowedFolder` of a process that follows no names."""

    def wants(self, artifact: ArtifactId) -> bool:
        return False

    def keeps(self, stored: StoredArtifact) -> bool:
        return False

    def why_unwanted(self, stored: StoredArtifact) -> str:
        return ""

    def installed(self, publication: Publication, path: Path) -> bool:
        return False

    def damaged(self, artifact: ArtifactId) -> None:
        pass
