"""What a user asks of a push: the source, the name and the flags."""

import os
import shlex
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import BinaryIO

from strew.client.source_addresses import digest_in, file_name_in, is_address, name_in
from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.content.image import is_image_address
from strew.content.reference import LATEST, Name, parse_name
from strew.errors import UsageError, quoted
from strew.store.ingest.scanning import PLAIN, KeptAttributes
from strew.store.system.textfile import expanded


@dataclass(frozen=True, slots=True, kw_only=True)
class Push:
    """What to publish, and what to wait for; the fields are the flags of `strew push`. Raises
    UsageError if they do not fit together."""

    source: str | BinaryIO
    """A path, an address, the id of a stored artifact, or standard input."""
    name: str | None = None
    wait: bool = False
    expect: int | None = None
    fail_if_away: bool = False
    stage: bool = False
    background: bool = False
    digest: str | None = None
    size_bytes: int | None = None
    hf_cache: bool = False
    file_name: str | None = None
    kept: KeptAttributes = PLAIN
    zone: str | None = None
    wave: str | None = None
    base: str | None = None

    def __post_init__(self) -> None:
        if self.expect is not None and self.expect < 0:
            raise UsageError(f"--expect {self.expect}: must be 0 or more")
        text = self.source if isinstance(self.source, str) else ""
        is_stream = not isinstance(self.source, str)
        if self.sha256 and not (is_stream or text.lower().startswith("http")):
            raise UsageError("--digest is for https:// addresses and standard input")
        if self.size_bytes and not is_stream:
            raise UsageError("--size is for standard input, unless it is 0")
        if self.base is not None and not (is_stream or is_path(text)):
            raise UsageError("--base is for paths and standard input")
        if self.hf_cache and not text.lower().startswith("hf://"):
            raise UsageError("--hf-cache is for hf:// addresses")
        if self.kept.selection and (is_stream or is_id(text)):
            raise UsageError("--include and --exclude are for paths and addresses")
        has_attributes = self.kept.times is not False or self.kept.owners
        if has_attributes and not self.kept.archive and (is_id(text) or is_address(text)):
            raise UsageError("--times and --keep-owners are for paths and standard input")
        file_name_in(self.file_name, text)
        if is_image_address(text):
            if self.stage or self.kept != PLAIN or self.size_bytes is not None:
                raise UsageError("--stage and the flags for files are not for images")
            if self.background:
                raise UsageError(
                    "--background is not for images", hint="set 'background' on the nodes instead"
                )
        elif self.zone is not None or self.wave is not None:
            raise UsageError("--zone and --wave are for images, such as oci://alpine:3")

    @property
    def sha256(self) -> str:
        """The SHA-256 in `digest`; empty if none was given."""
        return digest_in(self.digest) if self.digest is not None else ""

    @property
    def waits(self) -> bool:
        """Whether the push waits for nodes."""
        return self.wait or self.expect is not None or self.fail_if_away


def times_of(text: str) -> bool | int:
    """Parse `--times`, see strew.store.ingest.scanning.KeptAttributes. Raises UsageError if
    it is not a time that a manifest can have."""
    word = text.strip().lower()
    if word in ("keep", ""):
        return word == "keep"
    try:
        moment = datetime.fromisoformat(text.strip())
        moment = moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)
    except ValueError:
        raise UsageError(
            f"--times {quoted(text)}: not a time", hint="keep, or a date such as 2026-01-31"
        ) from None
    time_ns = int(moment.timestamp()) * 1_000_000_000
    if time_ns.bit_length() > 63:
        raise UsageError(f"--times {quoted(text)}: out of range", hint="use the years 1678 to 2261")
    return time_ns


def is_path(source: str) -> bool:
    """Whether a source is neither empty, nor an id, nor a URL of any kind."""
    return bool(source) and not (is_id(source) or is_address(source) or "://" in source)


def is_id(source: str) -> bool:
    """Whether a source is the id of a stored artifact."""
    return source.lower().startswith(ARTIFACT_ID_PREFIX)


def name_to_publish(source: str | BinaryIO, name: str | None) -> Name:
    """Parse the given name, or derive a name from the source. Raises UsageError."""
    if not isinstance(source, str):
        if name is not None:
            return parse_name(name, LATEST)
        raise UsageError(
            "standard input needs a NAME:TAG",
            hint="strew push - NAME:TAG; NAME is also the file name",
        )
    if name is not None:
        is_name = ":" in source and not (is_id(source) or is_address(source))
        if is_name and not os.path.lexists(expanded(source)) and os.path.exists(expanded(name)):
            raise UsageError(
                f"there is no file {quoted(source)}; the path comes first",
                hint=f"strew push {shlex.quote(name)} {shlex.quote(source)}",
            )
        return parse_name(name, LATEST)
    if is_id(source):
        raise UsageError(
            f"{quoted(source)}: publishing a stored artifact needs a NAME:TAG",
            hint="strew push ID NAME:TAG",
        )
    base = name_in(source) if is_address(source) else os.path.basename(os.path.abspath(source))
    try:
        return parse_name(f"{base}:latest")
    except UsageError as error:
        raise UsageError(
            error.message, hint="give a name and a tag: strew push PATH NAME:TAG"
        ) from None
