"""Reads and replaces the key and the certificate of an enrolled machine
(strew.security.certificates.own)."""

import contextlib
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from strew import clocks
from strew.errors import DeniedError, ProtocolError
from strew.security.certificates.authority import new_key
from strew.security.certificates.credentials import RENEW_AT_RATIO
from strew.security.certificates.files import is_there, private_bytes
from strew.security.certificates.identity import Certified
from strew.security.certificates.own import files_in
from strew.security.certificates.parsing import UNREADABLE, certified_by
from strew.store.system.posix import as_disk_errors, write_whole
from strew.store.system.private import make_private, make_private_folder


class Holding:
    """The files in one data folder. `certificate` is None if it is missing or damaged."""

    def __init__(self, folder: Path) -> None:
        self.files = files_in(folder)
        self.certificate: x509.Certificate | None = None
        self.certified: Certified | None = None
        with contextlib.suppress(OSError, DeniedError, *UNREADABLE):
            make_private(self.files.key)  # Kubernetes opens the files of a volume to its group
            certificate = x509.load_pem_x509_certificate(self.files.certificate.read_bytes())
            _check(certificate, self.files.ca.read_bytes(), self.files.key.read_bytes())
            self.certificate, self.certified = certificate, certified_by(certificate)

    def is_valid(self) -> bool:
        """Whether there is a certificate that is valid now."""
        own, now = self.certificate, clocks.utc_now()
        return own is not None and own.not_valid_before_utc <= now < own.not_valid_after_utc

    def is_due(self) -> bool:
        """Whether to ask for a certificate now."""
        return self.certificate is None or is_due(self.certificate)

    def key(self) -> bytes:
        """The private key in PEM, which the first call makes. Raises DiskError, and
        ConfigurationError if it cannot be read."""
        if not is_there(self.files.key):
            _write(self.files.key, new_key())
        make_private(self.files.key)
        return private_bytes(self.files.key, "check its owner")

    def keep(self, certificate: bytes, authority: bytes = b"", key: bytes = b"") -> Certified:
        """Save a certificate, with a new authority and key if they are given. Raises ProtocolError,
        and changes nothing, unless the three belong together. Raises DiskError."""
        files = self.files
        with as_disk_errors("read", files.ca):
            issuer = authority or files.ca.read_bytes()
        try:
            own = x509.load_pem_x509_certificate(certificate)
            _check(own, issuer, key or self.key())
            certified = certified_by(own)
        except (DeniedError, *UNREADABLE):
            raise ProtocolError(
                "the tracker sent a certificate for another key, or of another authority"
            ) from None
        if own != self.certificate:
            for path, raw in ((files.key, key), (files.ca, authority)):
                if raw:
                    _write(path, raw)
            _write(files.certificate, certificate)
        self.certificate, self.certified = own, certified
        return certified


def _write(path: Path, raw: bytes) -> None:
    with as_disk_errors("write", path):
        make_private_folder(path.parent)
        write_whole(path, raw)


def is_due(certificate: x509.Certificate) -> bool:
    """Whether to renew a certificate. One that is not valid yet was made by a clock that was
    ahead."""
    since, until = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return not since <= clocks.utc_now() < since + RENEW_AT_RATIO * (until - since)


def _check(certificate: x509.Certificate, authority: bytes, key: bytes) -> None:
    """Raises one of UNREADABLE unless the three belong together."""
    certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(authority))
    if serialization.load_pem_private_key(key, None).public_key() != certificate.public_key():
        raise ValueError("another key")
