"""The folders in which commands keep files for their next run."""

from typing import Final

PUSHED: Final = "pushed"
SCANNED: Final = "scanned"

KEPT: Final = {
    PUSHED: "copy of a source, for patches",
    SCANNED: "digests of a source's files",
}
"""The folders in a data folder whose files only speed up the next run, and what each file is."""
