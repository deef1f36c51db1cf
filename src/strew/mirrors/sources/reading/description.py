"""What a source says about a content, and whether two of its answers are about the same bytes."""

from __future__ import annotations

import hashlib
import math
import re
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC
from email.utils import parsedate_to_datetime
from typing import NamedTuple, Self

from aiohttp import hdrs

from strew.mirrors.sources.reading.checksums import Stated
from strew.regexes import regex

SETTLED_S = 2.0
"""A time of modification names one version only if it was this old when the source gave it: the
file could have been written again within the same second (RFC 9110, section 8.8.2.2)."""

VERSION_CHARS = 32

_UNIQUE_ETAG = regex(r"[0-9a-f]{32}|\b0x[0-9a-f]{15}", re.IGNORECASE)
"""Matches the ETags of object stores and repositories: a digest, or Azure's number of a write. The
shorter ones of nginx, Apache and others are made of a time and a size."""

RESOURCE = "Strew-Resource"
"""The header of a Description that says where redirects have led; see signed_urls.resource_at.
No program gets it."""

JOINED_CHARS_MAX = 8000
"""The length limit of a header whose lines are joined. Clients refuse a header of more than 8
KiB."""

_LISTS = frozenset(
    (
        *("cache-control", "content-encoding", "content-language", "link", "pragma"),
        *("ratelimit", "ratelimit-policy", "vary"),
        "expires",  # no list, so two of them are invalid
    )
)


class Expected(NamedTuple):
    """What is known of a content before it is read. `git_blob` is git's digest of it as a file:
    SHA-1 or SHA-256, as its length says. `stated` is filled in before the first byte comes."""

    size_bytes: int | None = None
    sha256: str = ""
    git_blob: str = ""
    sha512: str = ""
    stated: Stated | None = None

    @property
    def digest(self) -> str:
        """One of the digests; empty if none is known."""
        return self.sha256 or self.git_blob or self.sha512


NOTHING_KNOWN = Expected()


@dataclass(frozen=True, slots=True)
class Description:
    """One version of a content. `size_bytes` is None if the source does not say it.

    `version` is equal on all machines if the source gives a validator or a digest, and random
    otherwise. `sha256` is the digest that the source names, if any."""

    version: str
    size_bytes: int | None
    headers: Mapping[str, str]
    sha256: str = ""

    @classmethod
    def from_answer(
        cls, size_bytes: int | None, headers: Mapping[str, str], sha256: str = ""
    ) -> Self:
        """The description in an answer, with its version."""
        found = cls(sha256[:VERSION_CHARS], size_bytes, headers, sha256)
        if sha256:
            return found
        if not found.has_validator:
            return replace(found, version=secrets.token_hex(VERSION_CHARS // 2))
        marks = f"{found.etag} {found.modified} {'' if size_bytes is None else size_bytes}"
        marks += f" {found.resource}" if found.resource else ""
        return replace(found, version=hashlib.sha256(marks.encode()).hexdigest()[:VERSION_CHARS])

    @property
    def etag(self) -> str:
        return self.headers.get(hdrs.ETAG, "")

    @property
    def modified(self) -> str:
        return self.headers.get(hdrs.LAST_MODIFIED, "")

    @property
    def resource(self) -> str:
        """Where redirects have led; empty without any. ETag and time say nothing about another
        resource (RFC 9110, section 8.8.1)."""
        return self.headers.get(RESOURCE, "")

    @property
    def validator(self) -> str:
        """The ETag or else the time of modification, if it changes with every byte of the content;
        empty otherwise (a strong validator, RFC 9110, section 8.8.1)."""
        if not self.etag:
            return self.modified if self._is_settled else ""
        # nginx gives two writes within one second the same ETag
        is_too_new = self.is_modified_since(self) and not _UNIQUE_ETAG.search(self.etag)
        return "" if is_too_new or self.etag.startswith("W/") else self.etag

    @property
    def has_validator(self) -> bool:
        """Whether parts of several answers can be told to be of this version."""
        return bool(self.validator or self.sha256)

    @property
    def is_resumable(self) -> bool:
        """Whether bytes from before a pause may be joined with later ones. Meanwhile the file may
        have been replaced by one of the same time and size."""
        return bool(self.sha256 or _UNIQUE_ETAG.search(self.validator))

    def is_named_by(self, validator: str) -> bool:
        """Whether a client that has this validator has bytes of this version (If-Range)."""
        is_time = validator == self.modified and self._is_settled
        return bool(validator) and (is_time or validator == self.validator)

    def contradicts(self, other: Description) -> bool:
        """Whether the other answer is about another version, by anything that both say."""
        # servers that agree on a strong ETag may each have their own time (RFC 9110, 15.3.7.3)
        is_tagged = bool(self.etag) and self.etag == self.validator == other.etag
        pairs = (
            (self.etag, other.etag),
            ("", "") if is_tagged else (self.modified, other.modified),
            (self.sha256, other.sha256),
            (self._encoding, other._encoding),
        )
        sizes = {self.size_bytes, other.size_bytes} - {None}
        return len(sizes) > 1 or any(one and two and one != two for one, two in pairs)

    def has_same_bytes(self, other: Description) -> bool:
        """Whether the other answer is certain to be about this version."""
        is_same_resource = self.resource == other.resource
        is_named = bool(self.validator and self.validator == other.validator and is_same_resource)
        is_named |= bool(self.sha256 and self.sha256 == other.sha256)
        return is_named and not self.contradicts(other)

    def is_modified_since(self, earlier: Description) -> bool:
        """Whether the content was written at about the time of the earlier answer, or later."""
        modified_s, answered_s = unix_s(self.modified), unix_s(earlier.headers.get(hdrs.DATE, ""))
        return modified_s is not None and (answered_s or math.inf) - modified_s < SETTLED_S

    @property
    def _is_settled(self) -> bool:
        return unix_s(self.modified) is not None and not self.is_modified_since(self)

    @property
    def _encoding(self) -> str:
        return self.headers.get(hdrs.CONTENT_ENCODING, "identity").lower()


def value_of(headers: Mapping[str, str], name: str) -> str:
    """A header's value; empty if there is none. The lines of a list are joined (RFC 9110, section
    5.3), as far as they fit into one."""
    if name.lower() not in _LISTS:
        return headers.get(name, "")
    lines = [line for key, line in headers.items() if line and key.lower() == name.lower()]
    joined = lines[0] if lines else ""
    for line in lines[1:]:
        if len(joined) + len(line) < JOINED_CHARS_MAX:
            joined += f", {line}"
    return joined


def unix_s(http_date: str) -> float | None:
    """The time in a header; None if it has none."""
    try:
        moment = parsedate_to_datetime(http_date)
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    except (ValueError, OverflowError):
        return None
