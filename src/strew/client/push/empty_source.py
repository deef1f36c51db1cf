"""Keeps an empty source from replacing a version that has content.

A build or a pipe that fails often leaves an empty folder or file, and nothing else shows that.
"""

from strew.api.client.client import NodeClient
from strew.client.push.notice import UploadNotice
from strew.client.push.tracker_steps import Delivered, PushStep
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Name
from strew.discovery.announce.patterns import name_of
from strew.errors import IntegrityError
from strew.protocol.publication import Publication
from strew.protocol.releases import is_active_name, is_pointer


class EmptySourceCheck(PushStep):
    """Refuses an empty artifact in place of one with content. If the user `expects_empty`, it
    refuses any other artifact instead. It must be the first step that changes anything."""

    def __init__(self, name: Name, *, expects_empty: bool) -> None:
        self._name = name
        self._expects_empty = expects_empty

    async def before_name(
        self, tracker: NodeClient, delivered: Delivered, notice: UploadNotice
    ) -> None:
        """Raises IntegrityError."""
        is_empty = not has_content(Manifest.parse(delivered.raw, is_checked=True))
        if self._expects_empty and not is_empty:
            raise IntegrityError(
                f"the source of {self._name} is not empty, but --size is 0",
                hint="nothing was published; leave out --size",
            )
        if self._expects_empty or not is_empty:
            return
        for record in replaced_by(self._name, await tracker.names()):
            if record.size_bytes or has_content(
                Manifest.parse(await tracker.manifest(ArtifactId(record.artifact)))
            ):
                raise IntegrityError(
                    f"the source of {self._name} is empty, and would replace {record.reference}, "
                    "which has content",
                    hint="nothing was published; check the program that made the source, or push "
                    "with --size 0 (in Python, size=0) if it is meant to be empty",
                )


def has_content(manifest: Manifest) -> bool:
    """Whether an artifact has more than folders and empty files."""
    return manifest.size_bytes > 0 or any(
        entry.size_bytes or entry.kind == "link" for entry in manifest.entries
    )


def replaced_by(name: Name, names: list[Publication]) -> list[Publication]:
    """What machines may have in the place of a new version: the newest version of its NAME, the one
    with its tag, and the active ones. `names` come oldest first."""
    own = [record for record in names if name_of(record.reference) == name.name]
    newest = [record for record in own if not is_pointer(record.reference)][-1:]
    return newest + [
        record
        for record in own
        if record.reference == str(name) or is_active_name(record.reference)
    ]
