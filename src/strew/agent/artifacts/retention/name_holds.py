"""Finds the stored artifacts that published names keep from being deleted."""

from __future__ import annotations

from strew.agent.artifacts.disk.deleting import is_only_installed
from strew.agent.artifacts.retention.versions import Versions
from strew.agent.artifacts.running.targets import FollowedFolder
from strew.agent.fleet.known_names import KnownNames
from strew.content.digest import ArtifactId
from strew.store.values import StoredArtifact


class NameHolds:
    """Says which artifacts are held by a published name."""

    def __init__(self, names: KnownNames, versions: Versions, folder: FollowedFolder) -> None:
        self._names = names
        self._versions = versions
        self._folder = folder

    def __contains__(self, stored: object) -> bool:
        """Whether a name holds an artifact. An incomplete artifact in the folder of followed names
        must also belong there, because an early download may get a name that this machine does not
        install."""
        if not isinstance(stored, StoredArtifact) or stored.replaced:
            return False
        is_for_folder = stored.state == "partial" and stored.kind == "installed"
        if is_for_folder and not self._folder.wants(stored.artifact):
            return False
        is_named = self._names.index().has_artifact(stored.artifact)
        if is_only_installed(stored):
            return is_named and not self._folder.why_unwanted(stored)
        return is_named and not self.is_surplus(stored.artifact)

    def is_surplus(self, artifact: ArtifactId) -> bool:
        """Whether the settings `keep` and `keep_for` no longer keep a version. One that was pushed
        or activated again since they were applied is kept."""
        records = self._names.index().of_artifact(artifact)
        return self._versions.is_surplus(artifact) and all(map(self._versions.has_judged, records))
