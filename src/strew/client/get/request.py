"""What a command or a program asks of a download, and the target that follows from that."""

import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from strew.client.get.bookkeeping import IN_DATA_FOLDER, Bookkeeping
from strew.client.get.procedures import DOWNLOAD, Procedure
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.content.selection import EVERYTHING, Selection
from strew.errors import UsageError
from strew.store.merge.rules import MergeRules
from strew.store.merge.target_paths import as_path_errors, require_replaceable
from strew.store.system.textfile import expanded

STANDARD_OUTPUT = "-"


class Wording(NamedTuple):
    """How messages name the arguments of the command or function that downloads."""

    output: str
    replace: str


FLAGS = Wording("--output", "--replace")

REPAIRING = MergeRules(reads_all=True)
"""A download reads all that is at its target, so that it also repairs damaged files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Get:
    """The flags of `strew get`, and the parts that the caller has chosen. With STANDARD_OUTPUT the
    file is kept in the download folder."""

    reference: str = field(repr=False)
    """What to download. It may be a ticket, which is secret."""
    output: str | None = None
    replace: bool = False
    rules: MergeRules = REPAIRING
    hf_cache: bool = False
    selection: Selection = EVERYTHING
    sources: tuple[Address, ...] = ()
    has_deadline: bool = False
    """Whether a hub that is away is waited for without a limit, as the caller has one."""
    waits_for_restart: bool = False
    """Whether to wait for a tracker that restarts. A program does that around the download."""
    procedure: Procedure = DOWNLOAD
    bookkeeping: Bookkeeping = IN_DATA_FOLDER
    wording: Wording = FLAGS

    @property
    def is_model(self) -> bool:
        """Whether the reference is the address of a model at the hub."""
        return self.reference.lower().startswith("hf://")


def target_for(request: Get, manifest: Manifest) -> Path | None:
    """The target path; None for standard output. Raises UsageError if it cannot be replaced."""
    output, wording = request.output, request.wording
    if output == STANDARD_OUTPUT:
        if manifest.is_tree:
            raise UsageError(
                f"{manifest.name!r} is a folder: it cannot go to standard output",
                hint="give --output a folder",
            )
        return None
    path = expanded(output) if output else Path()
    with as_path_errors(wording.output, path):
        if output and output.endswith("/") and not request.rules.is_dry_run:
            path.mkdir(parents=True, exist_ok=True)
        inside = not output or output.endswith("/") or (path.is_dir() and not manifest.is_tree)
        target = path / manifest.root.path if inside else path
        if target.name in ("", ".."):  # the folder's own name is needed for the files beside it
            target = Path(os.path.realpath(target, strict=True))
        require_replaceable(target, wording.replace * (manifest.is_tree and not request.replace))
    return target
