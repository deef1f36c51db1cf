"""Copies the state of a tracker between a data folder and a PostgreSQL database.

Names are written last, all at once: a copy that was interrupted has none, and can be repeated.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from strew.discovery.announce.naming import REFERENCES_MAX
from strew.discovery.announce.records import PutPublication
from strew.errors import ConfigurationError, NotFoundError, UsageError, quoted
from strew.protocol.envelope import is_history
from strew.security.audit import AUDIT_FILE
from strew.security.key_files import PUBLISHER_FILE
from strew.security.trust_file import TRUST_FILE
from strew.security.vault import TOKENS_FILE
from strew.settings.config import AUTHORITY_FILE
from strew.store.disk import require_current_format
from strew.store.system.folder_format import UNFINISHED_FILE
from strew.store.system.posix import write_whole
from strew.store.system.private import make_private_folder
from strew.store.system.textfile import decode_text
from strew.telemetry.recording import Recording
from strew.tracker.recordings.recording_files import RecordingFiles
from strew.tracker.state.sqlite import SqliteState
from strew.tracker.state.state import StateStore

STATE_FILE: Final = "tracker.sqlite"

KEY_FILES: Final = (PUBLISHER_FILE, AUTHORITY_FILE)
FILES: Final = (*KEY_FILES, TRUST_FILE, TOKENS_FILE, UNFINISHED_FILE)
"""Small files of a data folder that another tracker needs."""


class Copied(NamedTuple):
    """What was copied."""

    names: int
    artifacts: int
    recordings: int
    audit_lines: int


class StateLocation(Protocol):
    """Where the state of a tracker is."""

    state: StateStore

    def file(self, name: str) -> bytes | None: ...
    def put_files(self, files: dict[str, bytes]) -> None: ...
    def recordings(self) -> Iterator[Recording]: ...
    def put_recording(self, recording: Recording) -> None: ...
    def audit(self) -> Iterable[bytes]: ...
    def put_audit(self, lines: Sequence[bytes]) -> None: ...


def copy_state(source: StateLocation, target: StateLocation) -> Copied:
    """Copy a tracker's state from one location to another. Raises UsageError if the target has
    names already."""
    if target.state.last_version():
        raise UsageError("the target already has names", hint="copy to an empty one")
    files = {name: content for name in FILES if (content := source.file(name)) is not None}
    target.put_files(files)
    named = {name.artifact for name in source.state.publications()}
    artifacts = [facts for facts in source.state.artifacts() if facts.artifact in named]
    for facts in artifacts:
        raw = source.state.manifest(facts.artifact)
        if raw is not None:
            target.state.put_manifest(facts, raw)
    recordings = 0
    for recording in source.recordings():
        target.put_recording(recording)
        recordings += 1
    lines = list(source.audit())
    target.put_audit(lines)
    names = source.state.publications_since(0, REFERENCES_MAX)
    if names:
        target.state.apply([PutPublication(name) for name in names])
    count = sum(not is_history(name.reference) for name in names)
    return Copied(count, len(artifacts), recordings, len(lines))


@contextmanager
def opened(location: str, *, is_source: bool) -> Iterator[StateLocation]:
    """A data folder of `strew serve`, or a database: its URL, or a file with it, as for the setting
    `state`. Raises NotFoundError if the source has no state; DiskError while a tracker uses the
    folder."""
    if "://" not in location and Path(location).is_file():
        location = decode_text(Path(location).read_bytes(), location).strip()
    if "://" in location:
        from strew.tracker.postgres.state_copy import DatabaseLocation

        with tempfile.TemporaryDirectory(prefix="strew-") as folder:
            database = DatabaseLocation(location, Path(folder))
            try:
                yield database
            finally:
                database.close()
        return
    folder_path = Path(location)
    if is_source and not (folder_path / STATE_FILE).is_file():
        raise NotFoundError(
            f"no tracker's state in {quoted(location)}",
            hint="give the data folder of 'strew serve'",
        )
    make_private_folder(folder_path)
    require_current_format(folder_path)
    opened_folder = FolderLocation(folder_path)
    try:
        yield opened_folder
    finally:
        opened_folder.state.close()


class FolderLocation:
    """A data folder whose tracker does not run."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.state: StateStore = SqliteState(folder / STATE_FILE)
        self._recordings = RecordingFiles(folder)

    def file(self, name: str) -> bytes | None:
        path = self._folder / name
        return path.read_bytes() if path.is_file() else None

    def put_files(self, files: dict[str, bytes]) -> None:
        """Write the small files into the data folder. Raises ConfigurationError if a key is there
        that differs."""
        for name, content in files.items():
            present = self.file(name)
            if name in KEY_FILES and present not in (None, content):
                raise ConfigurationError(
                    f"{self._folder / name} is another key", hint="copy to a new folder"
                )
            write_whole(self._folder / name, content)

    def recordings(self) -> Iterator[Recording]:
        for summary in reversed(self._recordings.summaries()):
            yield self._recordings.read(summary)

    def put_recording(self, recording: Recording) -> None:
        self._recordings.keep(recording)

    def audit(self) -> Iterable[bytes]:
        for name in (f"{AUDIT_FILE}.1", AUDIT_FILE):
            yield from (self.file(name) or b"").splitlines()

    def put_audit(self, lines: Sequence[bytes]) -> None:
        if lines:
            write_whole(self._folder / AUDIT_FILE, b"\n".join(lines) + b"\n")
