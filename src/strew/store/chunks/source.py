"""What a user gives to `cp`, `share` or `push`: files that are served from where they are.

A source is no `LocalCopy`, and its files are no `Placement`. So nothing that repairs, resizes,
moves or deletes accepts one. A chunk that has changed there is lost for good."""

from collections.abc import Callable

from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.store.chunks.copy import ReadableCopy
from strew.store.chunks.placement import Files
from strew.store.chunks.states import CopyState
from strew.store.system.posix import changed, disk_error
from strew.store.system.signatures import is_signed


class PublishedSource(ReadableCopy):
    """A publisher's own file or folder."""

    def __init__(
        self,
        manifest: Manifest,
        files: Files,
        load_manifest: Callable[[ArtifactId], Manifest],
        on_loss: Callable[[ReadableCopy], None],
    ) -> None:
        super().__init__(
            manifest,
            files,
            root=files.root,
            kind="external",
            state=CopyState.COMPLETE,
            load_manifest=load_manifest,
            on_loss=on_loss,
        )

    def require_all_chunks(self) -> None:
        """Raises InputChangedError if a chunk was lost because a file has changed, and DiskError if
        one cannot be read. Both name the file."""
        for index in self.have.missing():
            raise self._cause_of_loss(index)

    def _cause_of_loss(self, index: int) -> StrewError:
        manifest, path = self.manifest, self.root
        self.files.close_files()  # the user may have replaced those that are open
        for entry_index, offset_bytes, length_bytes in manifest.spans(index):
            name = manifest.entries[entry_index].path
            file_path = f"{self.root}/{name}" if manifest.is_tree else self.root
            try:
                status = self.files.stat(name)
                if entry_index in self._signed_anew or not (
                    self.signatures is None or is_signed(self.signatures, entry_index, status)
                ):
                    return changed(file_path)
                file = self.files.acquire(manifest, entry_index)
                self.files.read_released(file, offset_bytes, memoryview(bytearray(length_bytes)))
            except (FileNotFoundError, NotADirectoryError):
                return changed(file_path, "was removed")
            except OSError as error:
                return disk_error(error, "read", file_path)
            if length_bytes == manifest.lengths[index]:
                path = file_path
        return changed(path)
