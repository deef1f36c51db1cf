"""The certificates in the fleet of a ticket. They are valid at any date.

Whoever has the ticket can issue one, and its key ends with the command that made it. So dates would
protect nothing, and would only shut out a machine whose clock is wrong.
"""

import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes

from strew import clocks
from strew.fleet_key import FleetKey
from strew.security.certificates.authority import ALWAYS, Authority, pem_of
from strew.security.certificates.files import write_private, write_public


class Certificates(NamedTuple):
    """The files of one machine."""

    ca: Path
    certificate: Path
    key: Path


class _Timeless(Authority):
    def without_dates(self, certificate: x509.Certificate) -> bytes:
        """Issue a certificate of this authority again, valid at any date, and return it in PEM."""
        since, until = ALWAYS
        builder = x509.CertificateBuilder(
            issuer_name=certificate.issuer,
            subject_name=certificate.subject,
            public_key=certificate.public_key(),
            serial_number=certificate.serial_number,
            not_valid_before=since,
            not_valid_after=until,
            extensions=list(certificate.extensions),
        )
        return pem_of(builder.sign(self._key, hashes.SHA256()))


def write_certificates(key: FleetKey, folder: Path, hosts: Sequence[str]) -> Certificates:
    """Issue the certificate of a machine with these addresses. Raises DiskError."""
    now = clocks.utc_now()
    authority = _Timeless.derived(key.proof(b"ticket authority"), folder, "strew ticket", now)
    assert isinstance(authority, _Timeless)
    issued = authority.issue(secrets.token_hex(16), hosts, now)
    own = x509.load_pem_x509_certificate(issued.certificate)
    files = Certificates(folder / "ca.pem", folder / "node.pem", folder / "node.key")
    write_public(files.ca, authority.without_dates(authority.certificate))
    write_public(files.certificate, authority.without_dates(own))
    write_private(files.key, issued.key)
    return files
