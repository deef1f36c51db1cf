"""The key, the certificate and the authority of an enrolled machine
(strew.security.certificates.own).

What counts is in memory, and the files follow it. So a machine whose disk refuses a new
certificate uses it all the same, and a file that is lost while the process runs is written again.
"""

import contextlib
import threading
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from strew import clocks
from strew.errors import DeniedError, ProtocolError
from strew.security.certificates.authority import (
    is_issued_by,
    new_key,
    pem_of,
    pin_of_authority,
    signer_in,
    succeeds,
)
from strew.security.certificates.files import is_there, private_bytes
from strew.security.certificates.identity import Certified, is_due, is_lasting, is_valid
from strew.security.certificates.own import files_in
from strew.security.certificates.parsing import UNREADABLE, certified_by
from strew.security.certificates.pem import TlsBytes
from strew.security.trust.anchors import PublicKey
from strew.store.system.posix import as_disk_errors, write_whole
from strew.store.system.private import make_private, make_private_folder


class HeldCertificate:
    """The key, the certificate and the authority in one data folder. Each part is None or empty if
    its file is missing or damaged. `certificate` is also None if it does not fit the key or the
    authority."""

    def __init__(self, folder: Path) -> None:
        self.files = files_in(folder)
        self.authority: x509.Certificate | None = None
        self.certificate: x509.Certificate | None = None
        self.certified: Certified | None = None
        self.lineage: list[x509.Certificate] = []
        """The certificates that lead from the authority to those that it has replaced."""
        self.pem: TlsBytes | None = None
        """What to present; None unless all three parts are there."""
        self._key = b""
        self._lock = threading.RLock()
        self._stamp: tuple[object, ...] | None = self.files.stamp()
        """The stamp of the files when they last matched the memory; None if they are behind."""
        with contextlib.suppress(OSError, *UNREADABLE):
            self.authority = x509.load_pem_x509_certificate(self.files.ca.read_bytes())
        with contextlib.suppress(OSError, DeniedError, *UNREADABLE):
            make_private(self.files.key)  # Kubernetes opens the files of a volume to its group
            key = self.files.key.read_bytes()
            serialization.load_pem_private_key(key, None)
            self._key = key
            chain = x509.load_pem_x509_certificates(self.files.certificate.read_bytes())
            self._use(chain, self.authority, key)

    @property
    def has_key(self) -> bool:
        """Whether the machine can prove who it is, given its certificate or its authority."""
        return bool(self._key) and not (self.certificate is None and self.authority is None)

    @property
    def lineage_pem(self) -> bytes:
        """The lineage in PEM."""
        return b"".join(map(pem_of, self.lineage))

    @property
    def signer(self) -> PublicKey | None:
        """The signing key of the fleet key from which the authority follows, if it does."""
        return signer_in(self.authority) if self.authority is not None else None

    @property
    def has_enrolled(self) -> bool:
        """Whether the certificate is that of a machine which has joined, and not an issuer's."""
        return self.certified is not None and self.certified.enrolment is not None

    def is_replaced(self, pin: bytes) -> bool:
        """Whether the authority has replaced the one with this pin."""
        return pin in map(pin_of_authority, self.lineage[1:])

    def is_valid(self) -> bool:
        """Whether there is a certificate that is valid now."""
        return self.certificate is not None and is_valid(self.certificate, clocks.utc_now())

    def is_due(self) -> bool:
        """Whether to ask for a certificate now."""
        own = self.certificate
        if self.pem is None or own is None:
            return True
        return not is_lasting(own) or is_due(own, clocks.utc_now())

    def key(self) -> bytes:
        """The private key in PEM. One that is missing or damaged is made and saved. Raises
        DiskError, and ConfigurationError if the file cannot be read."""
        with self._lock:
            if not self._key:
                if is_there(self.files.key):
                    self._key = _key_in(private_bytes(self.files.key, "check its owner"))
                if not self._key:
                    _write(self.files.key, key := new_key())
                    self._key = key
            return self._key

    def take(self, chain: bytes, authority: bytes = b"", key: bytes = b"") -> Certified:
        """Use a certificate, with a new authority and key if they are given. Raises ProtocolError,
        and changes nothing, unless the three belong together."""
        with self._lock:
            before = self.pem
            try:
                root = x509.load_pem_x509_certificate(authority) if authority else self.authority
                if root is None:
                    raise ValueError("no authority")
                certified = self._use(
                    x509.load_pem_x509_certificates(chain), root, key or self.key()
                )
            except (DeniedError, *UNREADABLE):
                raise _foreign() from None
            if self.pem != before:
                self._stamp = None
            return certified

    def require_known(self, chain: bytes, authority: bytes) -> x509.Certificate:
        """Check the authority in an answer that anybody may have sent, and return it. Raises
        ProtocolError unless it is the known one or its successor, or has issued the present
        certificate."""
        try:
            root = x509.load_pem_x509_certificate(authority)
            lineage = x509.load_pem_x509_certificates(chain)[1:]
        except UNREADABLE:
            raise _foreign() from None
        if self.authority is not None:
            is_known = succeeds(root, lineage, self.authority)
        else:
            own = self.certificate
            makers = (each for each in (root, *lineage) if own and is_issued_by(own, each))
            is_known = any(succeeds(root, lineage, maker) for maker in makers)
        if not is_known:
            raise _foreign()
        return root

    def is_saved(self) -> bool:
        """Whether the files are as the memory is."""
        return self.pem is None or self._stamp == self.files.stamp()

    def save(self) -> None:
        """Write the files that differ from the memory. Raises DiskError."""
        with self._lock:
            if self.pem is None:
                return
            files, pem = self.files, self.pem
            # after a crash between two files, a renewal brings the part that does not fit
            for path, raw in (
                (files.key, pem.key),
                (files.ca, pem.ca),
                (files.certificate, pem.chain),
            ):
                if not _has(path, raw):
                    _write(path, raw)
            self._stamp = files.stamp()

    def _use(
        self, chain: list[x509.Certificate], authority: x509.Certificate | None, key: bytes
    ) -> Certified:
        """Use a certificate with its authority and key, and return its identity. Raises DeniedError
        or one of UNREADABLE unless the three belong together."""
        own, *lineage = chain
        if serialization.load_pem_private_key(key, None).public_key() != own.public_key():
            raise ValueError("another key")
        if authority is not None:
            own.verify_directly_issued_by(authority)
        self.certified = certified_by(own)
        self.certificate, self.lineage, self.authority, self._key = own, lineage, authority, key
        if authority is not None:
            self.pem = TlsBytes(pem_of(authority), b"".join(map(pem_of, chain)), key)
        return self.certified


def _key_in(raw: bytes) -> bytes:
    """The bytes, if they are a private key."""
    try:
        serialization.load_pem_private_key(raw, None)
    except UNREADABLE:
        return b""
    return raw


def _has(path: Path, raw: bytes) -> bool:
    try:
        return path.read_bytes() == raw
    except OSError:  # writing it tells what is wrong
        return False


def _write(path: Path, raw: bytes) -> None:
    with as_disk_errors("write", path):
        make_private_folder(path.parent)
        write_whole(path, raw)


def _foreign() -> ProtocolError:
    return ProtocolError("the tracker sent a certificate for another key, or of another authority")
