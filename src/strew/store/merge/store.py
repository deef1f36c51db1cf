"""The store of a command that downloads one artifact to a user's path.

A node owns its folder, and an index tells it what is there. A command has neither: it compares the
target with the artifact, and downloads the rest into a `.part` that has links to the files that are
there already. It then merges that into the target."""

import contextlib
import os
from array import array
from collections.abc import Callable
from pathlib import Path

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import InputChangedError, NoRoomError
from strew.store.chunks.copy import LocalCopy, OldVersion
from strew.store.chunks.placement import SIGNATURE_WORDS, Placement, sign
from strew.store.disk import DiskStore
from strew.store.merge import messages
from strew.store.merge.change_set import ChangeSet
from strew.store.merge.merging import Merging
from strew.store.merge.rules import Merged, MergeRules
from strew.store.merge.survey import ContentMatch, Survey
from strew.store.merge.target_paths import TargetPaths
from strew.store.reuse.conversion import Conversion
from strew.store.reuse.copying import LocalFilling, OnContent
from strew.store.system.folders import kind_at
from strew.store.system.linking import have_same_content
from strew.store.system.posix import as_disk_errors, inode_at
from strew.store.system.room import KeepFree
from strew.store.target import leftovers, parts, repair
from strew.store.target.hard_links import Linker, chunks_without, link_same
from strew.store.values import Kind


class MergingStore(DiskStore):
    """Downloads to one place. `merged` says what it has done there."""

    def __init__(
        self, folder: Path, place: TargetPaths, rules: MergeRules, keep_free: KeepFree = None
    ) -> None:
        super().__init__(folder, keep_free=keep_free)
        self.merged = Merged()
        self._place, self._rules = place, rules
        self._survey: Survey | None = None
        self._merging: Merging | None = None
        self._notes: list[str] = []
        for row in self._catalogue.index.all():  # the target may have changed since
            self._catalogue.forget(row, keep_files=True)

    def compare(self, manifest: Manifest, step: Callable[[], None] = lambda: None) -> Survey:
        """Compare the target with an artifact. `begin` does that if it was not done, but cannot be
        ended by what `step` raises. Raises DiskError if the target cannot be read."""
        place = self._place
        with as_disk_errors("read", place.root):
            survey = Survey(place, manifest, place.read_mark(), self._catalogue.pool)
            survey.placement.room = self._catalogue.room
            survey.run(reads_all=self._rules.reads_all, step=step)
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
        self.flush(artifact)  # first, so that the change set is fresh when it is carried out
        with self._changing(artifact, "install"):
            copy, survey = self._catalogue.downloads.get(artifact), self._survey
            if copy is not None and survey is not None and copy.have.complete:
                _decide(survey, copy)
                survey.mark = self._place.read_mark()
                self._merging = Merging(self._decide_changes(survey))
        super().finish(artifact)
        merging, self._merging = self._merging, None
        if merging is not None:
            with self._changing(artifact, "install"):
                self._settle(merging)
                self._catalogue.places(artifact)[0].set_signatures(merging.signatures)
        return Path(self._place.root)

    def notes(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Messages for the user about the merge, a line each."""
        return (*super().notes(artifact), *self._notes)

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
        if not (change_set.has_new_entries or change_set.leaving):
            self._adopt_complete(change_set)
            return None
        if conversion is not None:
            if moved := conversion.move(root, kind, None):
                return moved
            conversion.release_space()
        try:
            return self._open_part(survey)
        except NoRoomError as error:
            if self._remove_other_parts(manifest.id):
                return self._begin_at(manifest, root, kind, None)
            raise messages.with_remedies(error, change_set) from None

    def _decide_changes(self, survey: Survey) -> ChangeSet:
        """Decide what the merge changes. Raises InputChangedError if a repair finds something else
        at its target."""
        change_set, root, checked = (
            ChangeSet(survey, self._rules),
            self._place.root,
            self._rules.only_over,
        )
        if checked is not None and change_set.has_new_entries and inode_at(root) != checked:
            raise InputChangedError(
                f"{root!r} was replaced or removed during the repair", hint="verify it again"
            )
        return change_set

    def _open_part(self, survey: Survey) -> LocalCopy:
        manifest, linker = survey.manifest, None
        if manifest.is_tree and any(survey.contents):
            linker = _SurveyLinker(survey)
        try:
            return self._catalogue.open_part(manifest, self._place.anchor, "installed", linker)
        finally:
            survey.placement.close_files()

    def _adopt_complete(self, change_set: ChangeSet) -> None:
        """Serve a target that has all files, and needs no `.part`."""
        manifest, catalogue, anchor = (
            change_set.survey.manifest,
            self._catalogue,
            self._place.anchor,
        )
        self._remove_other_parts(None)
        self._settle(merging := Merging(change_set))
        placement = Placement(catalogue.pool, anchor, manifest.is_tree)
        copy = catalogue.open_complete(manifest, placement, "installed", merging.signatures)
        catalogue.record_complete(copy)

    def _take_place(
        self, copy: LocalCopy, former: LocalCopy | None, keep: Callable[[str], None] | None
    ) -> OldVersion | None:
        assert self._merging is not None
        self._merging.take_place(copy)
        copy.set_signatures(self._merging.signatures[:])
        return self._merging.old

    def _settle(self, merging: Merging) -> None:
        change_set, in_one_step = merging.change_set, merging.is_one_step
        self.merged = change_set.summary(in_one_step=in_one_step)
        self._notes += messages.of_merge(change_set, merging.aside, in_one_step=in_one_step)
        with repair.excluded(self._place.anchor, repair.WAIT_S):
            mark = merging.settle()
            try:
                if (
                    change_set.has_new_entries
                    or change_set.leaving
                    or not mark.is_in(change_set.survey.mark)
                ):
                    self._place.write_mark(mark)
            except OSError as error:
                if change_set.has_new_entries:
                    self._notes.append(messages.of_lost_mark(error, self._place))
            merging.settle_root()
        self._notes += messages.of_old_version(merging.old, self._place)
        self._notes += messages.of_refusals(merging.refusals, self._place)

    def _other_parts(self, artifact: ArtifactId | None) -> list[str]:
        """The paths of the interrupted downloads to the target, except that of an artifact."""
        own = parts.part_path(self._place.anchor, artifact) if artifact is not None else ""
        found = (part for anchor in self._place.anchors for part in leftovers.parts_for(anchor))
        return [part for part in found if part != own]

    def _remove_other_parts(self, artifact: ArtifactId | None) -> bool:
        """Delete the other interrupted downloads to the target, except those that a process uses.
        Returns whether any was deleted."""
        found = self._other_parts(artifact)
        for part in found:
            with contextlib.suppress(OSError):
                leftovers.remove_unused_part(part)
        return any(not kind_at(part) for part in found)


class _SurveyLinker(Linker):
    """Links the files of a target that may have the right content into a `.part`."""

    old_artifact = None

    def __init__(self, survey: Survey) -> None:
        self._survey, self._entries = survey, survey.manifest.entries
        self._missing = array("I")
        self.signatures = array("Q", bytes(8 * SIGNATURE_WORDS * len(self._entries)))

    def link(self, index: int, entry: Entry, folder_fd: int, *, replaces: bool = False) -> bool:
        survey = self._survey
        with contextlib.suppress(OSError):  # another user's, on another disk, or no hard links
            if survey.contents[index]:
                with survey.placement.folder_of(entry.path) as (old_fd, name):
                    status = os.stat(name, dir_fd=old_fd, follow_symlinks=False)
                    if survey.may_stay(index, status) and link_same(
                        old_fd, name, folder_fd, status
                    ):
                        sign(self.signatures, index, status)
                        return True
        self._missing.append(index)
        return False

    def expects(self, index: int) -> bool:
        return bool(self._survey.contents[index])

    @property
    def size_bytes(self) -> int:
        return sum(entry.data_bytes for i, entry in enumerate(self._entries) if self.expects(i))

    def chunks(self) -> Bitfield:
        return chunks_without(self._survey.chunks, self._survey.manifest, self._missing)


def _decide(survey: Survey, copy: LocalCopy) -> None:
    """Compare the undecided files of a target with those of its finished download."""
    for index, content in enumerate(survey.contents):
        if content != ContentMatch.UNDECIDED:
            continue
        is_same = copy.placement.is_shared(index)
        if not is_same:
            with (
                contextlib.suppress(OSError),
                copy.placement.opened(survey.manifest, index) as new_fd,
                survey.placement.opened(survey.manifest, index) as old_fd,
            ):
                is_same = have_same_content(new_fd, old_fd)
        survey.contents[index] = ContentMatch.SAME if is_same else ContentMatch.DIFFERS
    copy.placement.close_files()
