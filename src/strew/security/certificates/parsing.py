"""Reads the identity from an X.509 certificate; strew.security.certificates.identity says how it is
written there. Import this module late, because `cryptography.x509` is slow to load."""

from urllib.parse import unquote

from cryptography import x509
from cryptography.exceptions import InternalError, InvalidSignature, UnsupportedAlgorithm

from strew.errors import DeniedError
from strew.regexes import regex
from strew.security.certificates.identity import (
    ENROLLED_URI,
    EPHEMERAL_URI,
    NODE_DIGITS,
    NODE_URI,
    PUBLISH_URI,
    READ_URI,
    TRACKER_HOST,
    USE_URI,
    USER_DIGITS,
    USER_URI,
    ZONE_URI,
    Certified,
    Enrolment,
    digits_of,
    is_valid,
)

UNREADABLE = (
    ValueError,
    TypeError,
    UnsupportedAlgorithm,
    InternalError,
    InvalidSignature,
    x509.DuplicateExtension,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
)
"""Exceptions of `cryptography` for malformed or unusual certificates, requests and keys. Most of
these classes have no common base but Exception."""

_HEX = frozenset("0123456789abcdef")
_ENROLLED = regex(ENROLLED_URI + r"([0-9]{1,16}):([0-9a-f]{16,32}):([0-9a-f]{16}|)")
_USE = regex(USE_URI + r"([0-9]{1,9})")


def certified_by(certificate: x509.Certificate) -> Certified:
    """The identity in a certificate. Raises DeniedError if it has none, or several."""
    uris = names_in(certificate, x509.UniformResourceIdentifier)
    reads = tuple(unquote(uri.removeprefix(READ_URI)) for uri in uris if uri.startswith(READ_URI))
    named = [uri for uri in uris if uri.startswith((NODE_URI, USER_URI))]
    if len(named) > 1:
        raise DeniedError("the certificate has several peer ids", hint="issue one for each")
    if named:
        digits = named[0].rpartition(":")[2]
        wanted = NODE_DIGITS if named[0].startswith(NODE_URI) else USER_DIGITS
        if len(digits) != wanted or not _HEX.issuperset(digits):
            raise DeniedError(
                f"the certificate has an invalid peer id: {named[0][:80]!a}",
                hint=f"{NODE_URI} takes {NODE_DIGITS} hex digits, {USER_URI} {USER_DIGITS}",
            )
        zones = (unquote(uri.removeprefix(ZONE_URI)) for uri in uris if uri.startswith(ZONE_URI))
        zone = next(zones, None)
        use = next((int(match[1]) for match in map(_USE.fullmatch, uris) if match), 0)
        return Certified(
            digits,
            reads,
            zone,
            _enrolment_in(uris),
            EPHEMERAL_URI in uris,
            use,
            publishes=PUBLISH_URI in uris,
            is_issuer=TRACKER_HOST in names_in(certificate, x509.DNSName),
        )
    if not list(certificate.subject):
        raise DeniedError(
            "the certificate has no identity: no strew URI and an empty subject",
            hint="give each machine a subject of its own",
        )
    return Certified(digits_of(b"subject", certificate.subject.public_bytes()), reads)


def certified_by_der(der: bytes) -> Certified:
    """The identity in a certificate in DER. Raises DeniedError."""
    try:
        return certified_by(x509.load_der_x509_certificate(der))
    except UNREADABLE as error:
        raise DeniedError(f"the certificate cannot be read: {error}") from None


def is_outdated_by(old: bytes, new: bytes) -> bool:
    """Whether the issuer of a new certificate refuses an old one, by its dates or because another
    authority has issued it. Both are in PEM."""
    try:
        before, now = x509.load_pem_x509_certificate(old), x509.load_pem_x509_certificate(new)
        issuers = (
            each.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
            for each in (before, now)
        )
        return len(set(issuers)) > 1 or not is_valid(before, now.not_valid_before_utc)
    except (x509.ExtensionNotFound, *UNREADABLE):
        return False


def _enrolment_in(uris: list[str]) -> Enrolment | None:
    for uri in uris:
        if match := _ENROLLED.fullmatch(uri):
            return Enrolment(int(match[1]), match[2], match[3])
        if uri.startswith(ENROLLED_URI):
            raise DeniedError(f"the certificate has an invalid enrolment: {uri[:80]!a}")
    return None


def names_in(
    certificate: x509.Certificate, kind: type[x509.UniformResourceIdentifier | x509.DNSName]
) -> list[str]:
    """The subject alternative names of one kind. Raises DeniedError if they are malformed."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        return names.get_values_for_type(kind)
    except x509.ExtensionNotFound:
        return []
    except UNREADABLE as error:  # duplicated or malformed extension
        raise DeniedError(f"the names in the certificate cannot be read: {error}") from None
