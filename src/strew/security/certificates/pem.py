"""A certificate with its key and its authorities, in files or in memory. Importing this module is
quick."""

from __future__ import annotations

import os
import ssl
import tempfile
from contextlib import ExitStack
from pathlib import Path

import msgspec

from strew.errors import ConfigurationError
from strew.store.system.textfile import decode_text


class TlsBytes(msgspec.Struct, frozen=True):
    """In PEM: the authorities to trust, a certificate followed by its chain, and its key."""

    ca: bytes
    chain: bytes
    key: bytes

    def __repr__(self) -> str:
        return "TlsBytes(...)"

    def read(self) -> TlsBytes:
        """These bytes, so that they can stand for TlsFiles."""
        return self

    def load_into(self, context: ssl.SSLContext) -> None:
        """Have a context show the certificate and trust the authorities. Raises OSError."""
        if self.ca:
            context.load_verify_locations(cadata=self.ca.decode("ascii", "ignore"))
        with ExitStack() as stack:
            context.load_cert_chain(_file_with(self.chain, stack), _file_with(self.key, stack))


class TlsFiles(msgspec.Struct, frozen=True):
    """The contents of `TlsBytes` in three files, such as those of the settings tls-ca, tls-cert and
    tls-key."""

    ca: Path
    certificate: Path
    key: Path

    def read(self) -> TlsBytes:
        """The contents, which are not checked. Raises ConfigurationError."""
        paths = (self.ca, self.certificate, self.key)
        try:
            return TlsBytes(*(decode_text(path.read_bytes(), path).encode() for path in paths))
        except OSError as error:
            raise ConfigurationError(
                f"cannot load the certificate {str(self.certificate)!r}: {error}"
            ) from None

    def stamp(self) -> tuple[object, ...]:
        """A value that changes whenever one of the files is changed."""
        stamps: list[object] = []
        for path in (self.ca, self.certificate, self.key):
            try:
                found = path.stat()
            except OSError:
                stamps.append(None)  # being replaced right now
            else:
                stamps.append((found.st_mtime_ns, found.st_ino, found.st_size))
        return tuple(stamps)


def _file_with(raw: bytes, stack: ExitStack) -> str:
    """The path of a file that lasts as long as `stack`. `ssl` reads keys only from files, so this
    one is in memory where the system allows that."""
    if hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd"):
        fd = os.memfd_create("strew-tls")
        stack.callback(os.close, fd)
        path = f"/proc/self/fd/{fd}"
    else:
        file = stack.enter_context(tempfile.NamedTemporaryFile())  # noqa: SIM115
        fd, path = file.fileno(), file.name
    os.write(fd, raw)
    return path
