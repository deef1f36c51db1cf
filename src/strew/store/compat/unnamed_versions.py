"""Finds kept versions whose swap was interrupted in a release that did not record hidden names."""

import contextlib
import os
from functools import cache

from strew.errors import StrewError
from strew.store.chunks.placement import Placement
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow
from strew.store.system.folders import inode_at
from strew.store.system.signatures import SIGNATURE_WORDS
from strew.store.target import hidden, parts


def find_without_name(catalogue: Catalogue) -> None:
    """Set the `kept_name` of versions whose swap was interrupted in a release that did not record
    it. They are known by the inodes of their files."""
    old_names_in = cache(parts.old_names_in)  # a folder may have thousands of artifacts
    for row in catalogue.index.all():
        if not row.is_installed or not row.stays or row.is_beside_target or row.kept_name:
            continue
        folder, name = os.path.split(row.root)
        own = catalogue.own_root(row.artifact, row.name)
        with contextlib.suppress(OSError, StrewError):
            paths = [f"{folder}/{old}" for old in old_names_in(folder) if hidden.is_of(old, name)]
            for path in filter(os.path.lexists, (*paths, own)):
                if _is_at(catalogue, row, path) and not _is_at(catalogue, row, row.root):
                    kept_name = hidden.of_inode(name, inode_at(path), hidden.KEPT)
                    catalogue.index.set_kept_name(row.artifact, kept_name)


def _is_at(catalogue: Catalogue, row: IndexRow, path: str) -> bool:
    copy = catalogue.known(row.artifact)
    if copy is None or copy.signatures is None:
        return False
    try:
        found = Placement(catalogue.pool, path, row.is_tree).signatures(copy.manifest)
    except OSError:
        return False
    return found[1::SIGNATURE_WORDS] == copy.signatures[1::SIGNATURE_WORDS]
