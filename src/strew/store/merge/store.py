"""The store of a command that downloads one artifact to a user's path.

A node owns its folder, and an index tells it what is there. A command has neither: it compares the
target with the artifact, and downloads the rest into a `.part`, which is the stage of the merge.
The unchanged files are served from the target meanwhile."""

import contextlib
from collections.abc import Callable
from functools import partial
from pathlib import Path

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import DiskError, InputChangedError, NoRoomError
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.placement import Placement
from strew.store.chunks.states import CopyEvent
from strew.store.disk import DiskStore
from strew.store.install import installing
from strew.store.merge import messages, staging
from strew.store.merge.change_set import ChangeSet
from strew.store.merge.chunk_survey import ChunkSurvey
from strew.store.merge.merging import Merging
from strew.store.merge.rules import Merged, MergeRules
from strew.store.merge.survey import DIFFERS, SAME, UNDECIDED
from strew.store.merge.target_paths import TargetPaths
from strew.store.merge.tree import Tree, naming_paths
from strew.store.merge.unfinished import continues_in, hold_back
from strew.store.reuse.conversion import Conversion
from strew.store.reuse.copying import LocalFilling, OnContent
from strew.store.system.folders import kind_at
from strew.store.system.linking import have_same_content
from strew.store.system.posix import as_disk_errors
from strew.store.system.room import KeepFree
from strew.store.system.signatures import unsign
from strew.store.target import leftovers, parts
from strew.store.target.hard_links import Linker, chunks_without
from strew.store.target.hidden import parts_for
from strew.store.values import Kind


class MergingStore(DiskStore):
    """Downloads to one place. `merged` says what it has done there."""

    def __init__(
        self, folder: Path, place: TargetPaths, rules: MergeRules, keep_free: KeepFree = None
    ) -> None:
        super().__init__(folder, keep_free=keep_free)
        self.merged = Merged()
        self._place, self._rules = place, rules
        self._survey: ChunkSurvey | None = None
        self._notes: list[str] = []
        for row in self._catalogue.index.all():  # the target may have changed since
            self._catalogue.forget(row, keep_files=True)

    def compare(self, manifest: Manifest, step: Callable[[], None] = lambda: None) -> ChunkSurvey:
        """Compare the target with an artifact. `begin` does that if it was not done, but cannot be
        ended by what `step` raises. Raises DiskError if the target cannot be read."""
        place = self._place
        with as_disk_errors("read", place.root), naming_paths(place.root):
            survey = ChunkSurvey(place, self._rules, manifest, self._catalogue.pool)
            survey.run(step)
        self._survey = survey
        return survey

    def reuse(
        self,
        artifact: ArtifactId,
        on_chunk: Callable[[int], None],
        *,
        borrows: bool = False,
        on_content: OnContent = lambda manifest, path: None,
    ) -> int:
        """Copy missing chunks from the target, and from interrupted downloads of other versions,
        which are then deleted."""
        copy, survey = self._catalogue.downloads.get(artifact), self._survey
        if copy is None or survey is None or survey.manifest.id != artifact:
            return 0
        filling, root, former = LocalFilling(copy, on_chunk), self._place.root, survey.former
        filling.from_listed(survey.manifest, survey.placement, survey.chunks)
        if former is None:
            former = filling.from_content(root, survey.is_earlier_content)
        else:
            if former is not survey.manifest:
                filling.from_listed(former, survey.placement_before, range(former.chunk_count))
            filling.from_content(root, survey.is_unlisted_content)
        if former is not None and former is not survey.manifest:
            on_content(former, Path(root))
        for part in self._other_parts(artifact):
            # first by their offsets: cutting misses the chunk after each gap
            placement = Placement(self._catalogue.pool, part, survey.manifest.is_tree)
            filling.from_listed(survey.manifest, placement, list(copy.have.missing()))
            filling.from_content(part)
        self._remove_other_parts(artifact)
        return filling.filled_bytes

    def finish(self, artifact: ArtifactId, *, leaves_replaced: bool = False) -> Path:
        """Merge a complete download into the target. What that replaces is no artifact of this
        store, so nothing is left. Raises as `DiskStore.finish` does."""
        copy, survey = self._catalogue.downloads.get(artifact), self._survey
        if copy is not None and survey is not None and not copy.manifest.is_provisional:
            with self._changing(artifact, "install"), naming_paths(self._place.root):
                installing.require_all_chunks(copy)
                self._merge(survey, copy)
        super().finish(artifact)
        return Path(self._place.root)

    def flush(self, artifact: ArtifactId) -> None:
        """Do nothing, as the merge flushes its stage."""

    def _merge(self, survey: ChunkSurvey, copy: LocalCopy) -> None:
        manifest, placement = survey.manifest, copy.placement
        parts.require_same_part(copy)
        for index in filter(placement.is_shared, survey.refresh()):
            raise DiskError(
                f"files of {self._place.root!r} were edited while its next version was prepared, "
                f"such as {manifest.entries[index].path!r}",
                hint="repeat the command",
            )
        _decide(survey, copy)
        change_set = self._decide_changes(survey)
        for index in change_set.new:
            placement.copy_shared(manifest, index)
        installing.require_untouched(copy)
        stage = Tree(placement.root, is_tree=manifest.is_tree, inode=copy.part_inode)
        hold_back(change_set, self._rules.unfinished, partial(continues_in, stage, change_set))
        merging = Merging(change_set, placement.root, self._catalogue.room, copy.part_inode)
        try:
            merging.prepare()
        except OSError:
            installing.verify_from_disk(copy)
            raise
        assert placement.writes is not None
        placement.writes.compare_finished(survey.signatures)
        installing.require_untouched(copy)  # the flush may have taken long
        with placement.moving():
            placement.close_files()  # a file that is open for writing cannot be executed
            if not change_set.has_new_entries:
                staging.discard(placement.root)
            self._carry_out(merging, change_set)
            placement.root = copy.root
            placement.shared = placement.shared_at = placement.awaited = None
            copy.set_signatures(survey.signatures)
            copy.advance(CopyEvent.SWAPPED)
        self._catalogue.serve(copy)

    def notes(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Messages for the user about the merge, a line each."""
        return tuple(dict.fromkeys((*super().notes(artifact), *self._notes)))

    def _root_for(self, manifest: Manifest, target: Path | None, *, cached: bool) -> str:
        super()._root_for(manifest, Path(self._place.root), cached=cached)
        return self._place.anchor

    def _begin_at(
        self, manifest: Manifest, root: str, kind: Kind, conversion: Conversion | None
    ) -> LocalCopy | None:
        if manifest.is_provisional:
            return super()._begin_at(manifest, root, kind, conversion)
        self._catalogue.clean_beside(root, manifest.id)
        self._catalogue.manifest_files.add(manifest, durable=False)
        if (survey := self._survey) is None or survey.manifest.id != manifest.id:
            survey = self.compare(manifest)
        change_set = self._decide_changes(survey)
        if not change_set.has_new_entries:
            self._adopt_complete(manifest, change_set)
            return None
        if conversion is not None:
            if moved := conversion.move(root, kind, None):
                return moved
            conversion.release_space()
        try:
            return self._open_part(survey, change_set)
        except NoRoomError as error:
            if self._remove_other_parts(manifest.id):
                return self._begin_at(manifest, root, kind, None)
            raise messages.with_remedies(error, change_set) from None

    def _decide_changes(self, survey: ChunkSurvey) -> ChangeSet:
        """Decide what the merge changes. Raises InputChangedError if a repair finds something else
        at its target."""
        change_set, root, checked = ChangeSet(survey), self._place.root, self._rules.only_over
        if checked is not None and change_set.has_new_entries and self._place.occupant() != checked:
            raise InputChangedError(
                f"{root!r} was replaced or removed during the repair", hint="verify it again"
            )
        return change_set

    def _open_part(self, survey: ChunkSurvey, change_set: ChangeSet) -> LocalCopy:
        linker = None if change_set.is_one_step else _InPlace(survey, change_set)
        return self._catalogue.open_part(survey.manifest, self._place.anchor, "installed", linker)

    def _adopt_complete(self, manifest: Manifest, change_set: ChangeSet) -> None:
        """Serve a target that has all files, and needs no `.part`."""
        catalogue, anchor, survey = self._catalogue, self._place.anchor, change_set.survey
        self._remove_other_parts(None)
        self._carry_out(Merging(change_set, "", catalogue.room), change_set)
        placement = Placement(catalogue.pool, anchor, manifest.is_tree)
        copy = catalogue.open_complete(manifest, placement, "installed", survey.signatures)
        catalogue.record_complete(copy)

    def _carry_out(self, merging: Merging, change_set: ChangeSet) -> None:
        self._notes += merging.carry_out()
        self.merged = change_set.summary()

    def _other_parts(self, artifact: ArtifactId | None) -> list[str]:
        """The paths of the interrupted downloads to the target, except that of an artifact."""
        own = parts.part_path(self._place.anchor, artifact) if artifact is not None else ""
        found = (part for anchor in self._place.anchors for part in parts_for(anchor))
        return [part for part in found if part != own]

    def _remove_other_parts(self, artifact: ArtifactId | None) -> bool:
        """Delete the other interrupted downloads to the target, except those that a process uses.
        Returns whether any was deleted."""
        found = self._other_parts(artifact)
        for part in found:
            with contextlib.suppress(OSError):
                leftovers.remove_unused_part(part)
        return any(not kind_at(part) for part in found)


class _InPlace(Linker):
    """Shares the files of a target that may have the right content, and leaves them there. One that
    turns out to differ is copied into the `.part`."""

    old_artifact = None

    def __init__(self, survey: ChunkSurvey, change_set: ChangeSet) -> None:
        self._survey, entries = survey, survey.manifest.entries
        self.shared_at, self.staged = survey.placement, change_set.staged
        self.signatures = survey.signatures[:]
        self._written = {
            index
            for index in change_set.new
            if change_set.actions[index] != "unknown" and entries[index].kind == "file"
        }
        for index in (*self._written, *survey.with_content(DIFFERS)):
            unsign(self.signatures, index)

    def link(self, index: int, entry: Entry, folder_fd: int, *, replaces: bool = False) -> bool:
        return self.expects(index)

    def expects(self, index: int) -> bool:
        return index not in self._written

    @property
    def size_bytes(self) -> int:
        manifest = self._survey.manifest
        return manifest.size_bytes - sum(manifest.entries[i].data_bytes for i in self._written)

    def chunks(self) -> Bitfield:
        return chunks_without(self._survey.chunks, self._survey.manifest, self._written)


def _decide(survey: ChunkSurvey, copy: LocalCopy) -> None:
    """Compare the undecided files of a target with those of its finished download."""
    for index in list(copy.placement.patched):
        copy.placement.copy_shared(survey.manifest, index)
    for index in survey.with_content(UNDECIDED):
        is_same = copy.placement.is_shared(index)
        if not is_same:
            with (
                contextlib.suppress(OSError),
                copy.placement.opened(survey.manifest, index) as new_fd,
                survey.placement.opened(survey.manifest, index) as old_fd,
            ):
                is_same = have_same_content(new_fd, old_fd)
        survey.contents[index] = SAME if is_same else DIFFERS
    copy.placement.close_files()
    survey.placement.close_files()
