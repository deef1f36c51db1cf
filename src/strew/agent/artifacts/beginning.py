"""Opens the store's copy for a transfer, at the place where the artifact is to be."""

from __future__ import annotations

import os
from pathlib import Path

from strew.agent.artifacts.transfer import Awaited, Followed, GivenPath, Transfer
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.errors import DiskError, UsageError
from strew.store.store import ChunkStore


def begin(store: ChunkStore, transfer: Transfer, manifest: Manifest) -> Bitfield:
    """The chunks that are here, with those of its predecessor. The copy may replace files at the
    transfer's place, but no others that were put in place. To be called in a thread. DiskError,
    UsageError."""
    place, predecessor = transfer.place, transfer.predecessor
    target = None
    match place:
        case None:
            _require_untouched(store, manifest)
            _abandon_elsewhere(store, manifest, None)
        case GivenPath():
            target = place.path
        case Followed() | Awaited():
            followed = place.followed if isinstance(place, Awaited) else place
            target = followed.target(manifest)
            if isinstance(place, Awaited):
                _require_new(store, manifest, target)
            _open_folder(store, target.parent, followed)
            _abandon_elsewhere(store, manifest, target)
    provisional = predecessor.artifact if predecessor is not None else None
    if provisional is None and not transfer.is_cached:
        return store.begin(manifest, target)
    return store.begin(manifest, target, provisional=provisional, cached=transfer.is_cached)


def _abandon_elsewhere(store: ChunkStore, manifest: Manifest, target: Path | None) -> None:
    """Delete an interrupted download to another place, which the store would otherwise finish."""
    stored = store.find(manifest.id)
    if stored is None or stored.state != "partial":
        return
    if target is None:
        is_there = stored.kind == "held"
    else:
        is_there = os.path.realpath(target) == os.path.realpath(stored.path or "")
    if not is_there:
        store.abandon(manifest.id)


def _require_untouched(store: ChunkStore, manifest: Manifest) -> None:
    """UsageError if the artifact is in place here but damaged or edited: fetching it into the
    store would overwrite these files."""
    stored = store.find(manifest.id)
    if stored is None or stored.kind != "installed" or stored.state != "complete":
        return
    whole = store.bitfield(manifest.id).complete and not store.edited(manifest.id)
    if not whole or store.discrepancies(manifest.id):
        raise UsageError(
            f"{manifest.name} is installed here, but was edited",
            hint="the next version of it can be fetched",
        )


def _require_new(store: ChunkStore, manifest: Manifest, target: Path) -> None:
    """UsageError if the store could repair files in place, or take a user's files at the target for
    the artifact. Only a name permits that."""
    stored = store.find(manifest.id)
    if stored is not None and stored.state == "complete":
        raise UsageError(f"{manifest.id} is on this machine already")
    if not os.path.lexists(target):
        return
    path = Path(os.path.realpath(target))
    beside = store.artifacts_below(path.parent)
    if not any(other.path == path and other.state == "complete" for other in beside):
        raise UsageError(f"{str(target)!r} was not installed by strew")


def _open_folder(store: ChunkStore, folder: Path, place: Followed) -> None:
    """Create the folder of followed names, or of one version, if it is missing."""
    problem = store.disk_problem(folder)
    if place.is_release and not problem:  # the folder is new: ask about those of other versions
        others = store.artifacts_below(place.folder.parent)
        beside = {stored.path.parent for stored in others if stored.path is not None}
        problem = next(filter(None, map(store.disk_problem, beside)), "")
    if problem:
        raise DiskError(problem, hint="mount it; the download then continues")
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise DiskError(
            f"cannot create folder {str(folder)!r}: {error.strerror}",
            hint="create it, and let this user write to it",
        ) from None
