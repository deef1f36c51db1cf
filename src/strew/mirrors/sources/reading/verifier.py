"""Compares files with the sizes and digests that their source names."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

from strew.errors import IntegrityError
from strew.mirrors.sources.reading.checksums import Hasher
from strew.mirrors.sources.reading.description import Expected

_GIT_SHA1_CHARS = 40


def git_hasher(expected: Expected) -> hashlib._Hash:
    """A hasher that gives `expected.git_blob` for the right content."""
    algorithm = "sha1" if len(expected.git_blob) == _GIT_SHA1_CHARS else "sha256"
    return hashlib.new(algorithm, b"blob %d\0" % (expected.size_bytes or 0), usedforsecurity=False)


class Verifier:
    """Takes the bytes of files, one after the other, in pieces of any length. `files` has the name
    of each for messages, and what it must be; only the last may be of unknown size.

    It hashes in the caller's thread. Its methods raise IntegrityError."""

    def __init__(self, files: Iterable[tuple[str, Expected]]) -> None:
        self._files = iter(files)
        self._is_begun = False
        """Whether the present file has had bytes. A store names its checksum just before."""
        self._begin_next()

    def update(self, data: bytes | memoryview) -> None:
        """Hash the next bytes. Each file is compared as soon as it is complete."""
        rest = memoryview(data)
        while True:
            if self._file is None:
                if rest:
                    raise IntegrityError("the source sent more bytes than it announced")
                return
            count = len(rest) if self._left_bytes is None else min(len(rest), self._left_bytes)
            if count and not self._is_begun:
                self._is_begun = True
                if (stated := self._file[1].stated) and (checksum := stated.checksum):
                    self._digests.append((*checksum, checksum.hasher()))
            for _, _, hasher in self._digests:
                hasher.update(rest[:count])
            rest = rest[count:]
            if self._left_bytes is None:
                return
            self._left_bytes -= count
            if self._left_bytes:
                return
            self._compare()

    def finish(self) -> None:
        """Check that all files are complete, after the last byte."""
        self.update(b"")
        if self._file is not None and self._left_bytes is None:
            self._compare()
        if self._file is not None:
            raise IntegrityError(f"the source sent only a part of {self._file[0][:200]!a}")

    def _begin_next(self) -> None:
        self._file = next(self._files, None)
        expected = self._file[1] if self._file is not None else Expected()
        self._left_bytes = expected.size_bytes
        self._is_begun = False
        self._digests: list[tuple[str, str, Hasher]] = []
        if expected.sha256:
            self._digests.append(("sha256", expected.sha256, hashlib.sha256()))
        if expected.sha512:
            self._digests.append(("sha512", expected.sha512, hashlib.sha512()))
        if expected.git_blob:
            self._digests.append(("git", expected.git_blob, git_hasher(expected)))

    def _compare(self) -> None:
        assert self._file is not None
        name, stated = self._file[0][:200], self._file[1].stated
        if stated and stated.checksum and self._is_begun and not self._digests:
            raise IntegrityError(
                f"the checksum of {name!a} came too late to be compared", hint="try again"
            )
        for kind, wanted, hasher in self._digests:
            if (found := hasher.hexdigest()) != wanted:
                raise IntegrityError(
                    f"the digest of {name!a} is {kind}:{found}, not {kind}:{wanted}",
                    hint="try again; if it fails again, upload the object anew" if stated else "",
                )
        self._begin_next()
