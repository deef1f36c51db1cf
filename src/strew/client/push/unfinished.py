"""Keeps the beginning of a file that is still being written from replacing a published one."""

from strew.api.client.client import NodeClient
from strew.client.output.text import first_few
from strew.client.push.empty_source import replaced_by
from strew.client.push.local_input import LocalInput
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Name
from strew.errors import InputChangedError


async def require_not_shorter(tracker: NodeClient, name: Name, source: LocalInput) -> None:
    """Raises InputChangedError if a version that the source would replace has a longer file at the
    path of an unfinished one."""
    for record in replaced_by(name, await tracker.names()):
        old = Manifest.parse(await tracker.manifest(ArtifactId(record.artifact)))
        if shorter := [
            repr(path)
            for path in source.unfinished
            if _size_of(source.manifest, path) < _size_of(old, path)
        ]:
            raise InputChangedError(
                f"a program is still writing {first_few(shorter, 3)}, of which {record.reference} "
                "has a longer version",
                hint="nothing was published; push again when it is complete, or --exclude it",
            )


def _size_of(manifest: Manifest, path: str) -> int:
    """The length of the file at a path; 0 if there is none."""
    try:
        entry = manifest.entries[manifest.find(path)]
    except KeyError:
        return 0
    return _size_of(manifest, entry.target) if entry.kind == "hard" else entry.size_bytes
