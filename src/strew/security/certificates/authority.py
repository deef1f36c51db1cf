"""A small certificate authority in a folder: a key and a root certificate, without a database.

It issues certificates for the machines and users of one fleet. Those of machines are short-lived
and renewed; those of users are not renewed. The file `evicted` lists evicted peers, whose earlier
certificates are not renewed. The peer id is a digest of the authority's public key and the name, so
a name always gets the same id, and there is no state to lose or copy.

`strew serve` keeps an authority of its own in one file, and enrols machines with it
(strew.security.certificates.issuing). Such an authority can be replaced by a *successor*, whose key
it certifies under its own name (RFC 4210, section 4.4). These certificates, the newest first and
then the first root, are the *lineage*. It follows each certificate in a handshake, so whoever
trusts an earlier authority accepts those of its successors, but not the other way round.

All keys are P-256 with SHA-256 (FIPS 186-5). Signing takes 25 us, about the same as with Ed25519,
but browsers do not support Ed25519 certificates.
"""

import contextlib
import datetime
import hashlib
import hmac
import ipaddress
import re
import threading
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from strew.errors import ConfigurationError, DeniedError, UsageError, quoted
from strew.regexes import regex
from strew.security.access.tokens import PIN_BYTES, is_proved
from strew.security.certificates.files import (
    is_there,
    private_pem,
    public_bytes,
    write_private,
    write_public,
)
from strew.security.certificates.identity import (
    EPHEMERAL_URI,
    LASTING,
    NODE_URI,
    PUBLISH_URI,
    SIGNER_URI,
    USE_URI,
    USER_DIGITS,
    USER_URI,
    Certified,
    digits_of,
    read_uri,
    zone_uri,
)
from strew.security.certificates.parsing import UNREADABLE, certified_by, names_in
from strew.security.certificates.pem import TlsBytes
from strew.security.fleet_key import FleetKey
from strew.security.trust import anchors
from strew.security.trust.keys import member_key
from strew.store.system.private import make_private

AUTHORITY_NAME = "strew fleet"

KEY_FILE = "ca.key"
CERTIFICATE_FILE = "ca.pem"
EVICTED_FILE = "evicted"
"""One line per eviction: peer id, unix time, and for users the name."""

AUTHORITY_FOR_S = 3650 * 86_400.0
"""Lifetime of the root: ten years. Lower: every machine needs a new CA file sooner; higher: a key
that leaked unnoticed is trusted for longer."""

ALWAYS = (
    datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC),
    datetime.datetime(9999, 12, 31, 23, 59, 59, tzinfo=datetime.UTC),
)
"""The validity of a root without an end (RFC 5280, section 4.1.2.5)."""

ISSUED_FOR_S = 7 * 86_400.0
"""Lifetime of certificates: a week. Lower: a machine that is off, or cannot renew, is excluded
sooner; higher: a stolen certificate is valid for longer."""

ISSUED_FOR_MAX_S = 398 * 86_400.0
"""The longest lifetime of a certificate: thirteen months. Browsers require shorter lifetimes only
from public CAs."""

CLOCK_SKEW_S = 300.0
"""Certificates begin this long before they are issued, because clocks differ. For lifetimes under
an hour it is a tenth of the lifetime. Higher: it would hide a wrong clock."""

SKEW_PARTS = 10

NAME_CHARS_MAX = 64
"""Maximum length of a common name (RFC 5280, appendix A: ub-common-name)."""

HOSTS_MAX = 32

LINEAGE_MAX = 9
"""Certificates in a lineage, each 450 bytes of every handshake. A machine that was off during more
replacements than eight needs a join token."""

_TRACKER_UNIT = "tracker"
_NO_HOST_NAME = regex(r"[^A-Za-z0-9._+-]", re.ASCII)

LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
"""Hosts in every node's certificate, for commands on the same machine."""

PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey

_STATEMENT = b"strew statement 1\0"
"""Precedes all that an authority signs besides certificates, which begin with another byte."""


class Issued(msgspec.Struct, frozen=True):
    """A certificate, and its private key if the authority created it, both in PEM."""

    certificate: bytes
    key: bytes
    peer: str
    until: datetime.datetime


class Applicant(NamedTuple):
    """What a certificate request says: its key, the host name that its machine claims, and whether
    that machine asks to be a tracker."""

    public: PublicKey
    name: str = ""
    is_tracker: bool = False


class Authority:
    """The certificate authority in a folder. Use `make`, `open`, `in_file` or `of_key`."""

    def __init__(
        self,
        key: ec.EllipticCurvePrivateKey,
        certificate: x509.Certificate,
        folder: Path | None,
        lineage: Sequence[x509.Certificate] = (),
    ) -> None:
        self._key = key
        self.certificate = certificate
        self.lineage = tuple(lineage)
        self.lineage_pem = b"".join(map(pem_of, lineage))
        self._folder = folder
        self._evicting = threading.Lock()

    @classmethod
    def make(cls, folder: Path, name: str, now: datetime.datetime) -> "Authority":
        """Create an authority in `folder`. Raises UsageError if there is one already, and DiskError
        if it cannot be written."""
        for file in (KEY_FILE, CERTIFICATE_FILE):
            if is_there(folder / file):
                raise UsageError(
                    f"{str(folder / file)!r} exists already: it is not replaced",
                    hint="name another folder, or remove it if nothing trusts it any more",
                )
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = _root_certificate(key, name, now)
        write_private(folder / KEY_FILE, _key_pem(key))
        write_public(
            folder / CERTIFICATE_FILE, certificate.public_bytes(serialization.Encoding.PEM)
        )
        return cls(key, certificate, folder)

    @classmethod
    def of_key(cls, secret: FleetKey) -> "Authority":
        """The authority that follows from a fleet key or a ticket. All holders of the secret have
        it, and accept each other's certificates. Its certificate names the signing key that
        follows from the same secret; see `signer_in`."""
        number = int.from_bytes(secret.proof(b"authority")[:31]) + 1  # below the curve's order
        key = ec.derive_private_key(number, ec.SECP256R1())
        uri = x509.UniformResourceIdentifier(SIGNER_URI + member_key(secret).public.raw.hex())
        return cls(key, _root_certificate(key, AUTHORITY_NAME, None, names=[uri]), None)

    @classmethod
    def open(cls, folder: Path) -> "Authority":
        """Load the authority in `folder`. Raises ConfigurationError if it is missing or damaged."""
        return cls._load(
            folder / KEY_FILE, folder / CERTIFICATE_FILE, f"make one with: strew key ca {folder}"
        )

    @classmethod
    def in_file(cls, path: Path, name: str) -> "Authority":
        """The authority whose key and certificate are in one file, which is created if it is
        missing. It never ends: nobody would replace it, and the clock may be wrong at a first
        start. Raises ConfigurationError if it is damaged, and DiskError if it cannot be saved."""
        if not is_there(path):
            key = ec.generate_private_key(ec.SECP256R1())
            write_private(path, _key_pem(key) + pem_of(_root_certificate(key, name, None)))
        make_private(path)  # Kubernetes opens the files of a volume to its group
        return cls._load(path, path, "restore it from a copy")

    @classmethod
    def _load(cls, key_path: Path, path: Path, hint: str) -> "Authority":
        return cls.parse(private_pem(key_path, hint), public_bytes(path, hint), key_path, path)

    @classmethod
    def parse(cls, key_pem: bytes, pem: bytes, key_path: Path, path: Path) -> "Authority":
        """The authority in the contents of two files, which may be the same one. Raises
        ConfigurationError if they are damaged."""
        folder = path.parent
        try:
            key = serialization.load_pem_private_key(key_pem, None)
            certificate, *lineage = x509.load_pem_x509_certificates(pem)
        except UNREADABLE:
            raise ConfigurationError(
                f"{str(folder)!r}: {' or '.join(dict.fromkeys((key_path.name, path.name)))} is "
                "damaged",
                hint="restore the authority from a copy",
            ) from None
        if not isinstance(key, ec.EllipticCurvePrivateKey) or (
            key.public_key() != certificate.public_key()
        ):
            raise ConfigurationError(
                f"{str(key_path)!r} is not the key of {str(path)!r}", hint="restore both"
            )
        return cls(key, certificate, folder, lineage if key_path == path else ())

    @property
    def file_content(self) -> bytes:
        """The key, the certificate and the lineage, as `in_file` reads them."""
        return _key_pem(self._key) + pem_of(self.certificate) + self.lineage_pem

    def successor(self, following: "Authority | None" = None) -> "Authority":
        """An authority that this one vouches for: a new one, or `following`. It is not saved."""
        name = str(self.certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)
        key = following._key if following else ec.generate_private_key(ec.SECP256R1())
        root = following.certificate if following else _root_certificate(key, name, None)
        link = _root_certificate(key, name, None, signer=self._key)
        lineage = (link, *(self.lineage or (self.certificate,)))[:LINEAGE_MAX]
        return Authority(key, root, self._folder, lineage)

    def succeeds(self, other: x509.Certificate) -> bool:
        """Whether this is the authority with that certificate, or has replaced it."""
        return succeeds(self.certificate, self.lineage, other)

    def peer_of(self, name: str, *, is_user: bool = False) -> str:
        """The id that `name` gets; see the function `peer_of`."""
        return peer_of(self.certificate, name, is_user=is_user)

    def issue(
        self,
        name: str,
        hosts: Sequence[str],
        now: datetime.datetime,
        *,
        for_s: float = ISSUED_FOR_S,
        is_user: bool = False,
        reads: Sequence[str] = (),
    ) -> Issued:
        """Create a key and its certificate for a machine or a user called `name`.

        `hosts` are the names and addresses at which others reach the machine. `reads` are patterns
        of readable names; empty for all names. Raises UsageError.
        """
        common = _common_name(name)
        peer = self.peer_of(common, is_user=is_user)
        uri = x509.UniformResourceIdentifier((USER_URI if is_user else NODE_URI) + peer)
        names: list[x509.GeneralName] = [uri]
        if not is_user:
            names += map(_host, dict.fromkeys((*hosts, *LOOPBACK_HOSTS)))
        names += [x509.UniformResourceIdentifier(read_uri(pattern)) for pattern in reads]
        if len(names) > HOSTS_MAX:
            raise UsageError(f"{len(names)} names in one certificate, at most {HOSTS_MAX}")
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common)])
        evicted = datetime.datetime.fromtimestamp(self.evicted().get(peer, 0.0), datetime.UTC)
        certificate = self._sign(
            subject,
            key.public_key(),
            x509.SubjectAlternativeName(names),
            now,
            for_s,
            after=evicted,
        )
        return Issued(
            certificate.public_bytes(serialization.Encoding.PEM),
            _key_pem(key),
            peer,
            certificate.not_valid_after_utc,
        )

    def certify(
        self,
        certified: Certified,
        public: PublicKey,
        hosts: Iterable[str],
        now: datetime.datetime | None,
        for_s: float = ISSUED_FOR_S,
    ) -> bytes:
        """Issue a certificate, in PEM, that says `certified` of a key. Of `hosts`, those are left
        out that a certificate cannot name. That of a machine, or one without `now`, is valid at any
        date. Raises UsageError if it has too many patterns."""
        uris = [(NODE_URI if certified.is_node else USER_URI) + certified.digits]
        uris += map(read_uri, certified.reads)
        if certified.zone is not None:
            uris.append(zone_uri(certified.zone))
        if certified.enrolment is not None:
            uris.append(certified.enrolment.uri)
        if certified.is_ephemeral:
            uris.append(EPHEMERAL_URI)
        if certified.use:
            uris.append(f"{USE_URI}{certified.use}")
        if certified.publishes:
            uris.append(PUBLISH_URI)
        if len(uris) > HOSTS_MAX:
            raise UsageError(f"{len(uris)} names in one certificate, at most {HOSTS_MAX}")
        names: list[x509.GeneralName] = list(map(x509.UniformResourceIdentifier, uris))
        for host in dict.fromkeys(hosts):
            with contextlib.suppress(UsageError):
                names.append(_host(host))
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, certified.digits)])
        alternatives = x509.SubjectAlternativeName(names[:HOSTS_MAX])
        return pem_of(
            self._sign(subject, public, alternatives, now, for_s, lasts=certified.is_node)
        )

    def in_memory(self, certified: Certified, hosts: Iterable[str] = ()) -> TlsBytes:
        """A new key with a certificate that is valid at any date, for a process that saves
        neither. Its issuer could make another at any time, so dates would protect nothing."""
        key = ec.generate_private_key(ec.SECP256R1())
        own = self.certify(certified, key.public_key(), hosts, None)
        return TlsBytes(pem_of(self.certificate), own + self.lineage_pem, _key_pem(key))

    def secret(self, label: bytes) -> bytes:
        """32 bytes that only holders of this authority can compute."""
        private = self._key.private_numbers().private_value.to_bytes(66, "big")
        return hmac.digest(private, b"strew secret 1\0" + label, "sha256")

    def sign(self, statement: bytes) -> bytes:
        """A signature that `is_signed_by` checks."""
        return self._key.sign(_STATEMENT + statement, ec.ECDSA(hashes.SHA256()))

    def renew(self, request: bytes, current: x509.Certificate, now: datetime.datetime) -> bytes:
        """Issue a certificate like `current` for the public key of a request (PKCS #10, PEM).

        The caller must have proved that it holds `current`. Names are taken from there, not from
        the request. Raises DeniedError or UsageError.
        """
        public = applicant_in(request).public
        if not self.issued(current):
            raise DeniedError(
                "the certificate to renew is from another authority",
                hint="renew it where it was issued",
            )
        certified = certified_by(current)
        if not certified.is_node:
            raise DeniedError(
                "certificates of users are not renewed",
                hint="issue another: strew key issue --user",
            )
        if certified.enrolment is not None:
            raise DeniedError("an enrolled certificate is renewed only for its own key")
        if current.not_valid_before_utc.timestamp() <= self.evicted().get(certified.digits, 0.0):
            raise DeniedError(
                f"{certified.digits} was evicted from this fleet",
                hint="a new certificate lets it in again: strew key issue",
            )
        names = current.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        life_s = (current.not_valid_after_utc - current.not_valid_before_utc).total_seconds()
        for_s = life_s - min(CLOCK_SKEW_S, life_s / (SKEW_PARTS + 1))
        renewed = self._sign(current.subject, public, names, now, for_s)
        return renewed.public_bytes(serialization.Encoding.PEM)

    def evict_all(self, names: Mapping[str, str], now: datetime.datetime) -> None:
        """Stop renewing the certificates issued until now to some peers, which are given with their
        names. Thread-safe. Raises DiskError."""
        assert self._folder is not None
        path, at = self._folder / EVICTED_FILE, str(int(now.timestamp()))
        added = [" ".join([peer, at, *name.split()]).encode() for peer, name in names.items()]
        with self._evicting:
            self.evicted()  # an invalid file must not be overwritten
            lines = public_bytes(path, "").splitlines() if is_there(path) else []
            write_public(path, b"\n".join([*lines, *added]) + b"\n")

    def evicted(self) -> dict[str, float]:
        """Times of evictions by peer id, in unix seconds. Raises ConfigurationError if the file is
        invalid, and DiskError; then nothing is renewed."""
        if self._folder is None or not is_there(path := self._folder / EVICTED_FILE):
            return {}
        hint = "each line must have a peer id and a unix time: correct it"
        until_s: dict[str, float] = {}
        for line in public_bytes(path, hint).decode().splitlines():
            try:
                peer, at_s = line.split()[:2]
                until_s[peer] = float(at_s)
            except ValueError:
                raise ConfigurationError(f"{str(path)!r}: {quoted(line)}", hint=hint) from None
        return until_s

    def issued(self, certificate: x509.Certificate) -> bool:
        """Whether this authority has issued a certificate."""
        return is_issued_by(certificate, self.certificate)

    def predecessor_issued(self, certificate: x509.Certificate) -> bool:
        """Whether an authority that this one has replaced has issued a certificate."""
        return any(is_issued_by(certificate, earlier) for earlier in self.lineage[1:])

    def _sign(
        self,
        subject: x509.Name,
        public: PublicKey,
        names: x509.SubjectAlternativeName,
        now: datetime.datetime | None,
        for_s: float,
        *,
        after: datetime.datetime | None = None,
        lasts: bool = False,
    ) -> x509.Certificate:
        """Build and sign a certificate. With `after`, it begins later than that time. One that
        `lasts` has the dates of strew.security.certificates.identity.LASTING."""
        if not 0 < for_s <= ISSUED_FOR_MAX_S:
            raise UsageError(f"a certificate lasts at most {ISSUED_FOR_MAX_S / 86_400:.0f} days")
        (since, until), ca_until = ALWAYS, self.certificate.not_valid_after_utc
        if now is not None:
            since = now - datetime.timedelta(seconds=min(CLOCK_SKEW_S, for_s / SKEW_PARTS))
            until = now + datetime.timedelta(seconds=for_s)
            if ca_until <= now:
                raise ConfigurationError("the authority's own certificate is no longer valid")
        if after is not None and since <= after:
            since = after + datetime.timedelta(seconds=1)
        until = min(until, ca_until)
        if lasts and now is not None:
            since, until = ALWAYS[0], now + LASTING
        issuer = self.certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        usage = x509.ExtendedKeyUsage(
            [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        )
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self.certificate.subject)
            .public_key(public)
            .serial_number(x509.random_serial_number())
            .not_valid_before(since)
            .not_valid_after(until)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(signs_certificates=False), critical=True)
            .add_extension(usage, critical=False)
            .add_extension(names, critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(issuer.value),
                critical=False,
            )
            .sign(self._key, hashes.SHA256())
        )


def _root_certificate(
    key: ec.EllipticCurvePrivateKey,
    name: str,
    now: datetime.datetime | None,
    signer: ec.EllipticCurvePrivateKey | None = None,
    names: Sequence[x509.GeneralName] = (),
) -> x509.Certificate:
    """The certificate of an authority, signed by its own key or by that of its predecessor."""
    signer = signer or key
    since, until = ALWAYS
    if now is not None:
        since = now - datetime.timedelta(seconds=CLOCK_SKEW_S)
        until = now + datetime.timedelta(seconds=AUTHORITY_FOR_S)
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, _common_name(name))])
    own = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(since)
        .not_valid_after(until)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .add_extension(own, critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder.sign(signer, hashes.SHA256())


def signer_in(authority: x509.Certificate) -> anchors.PublicKey | None:
    """The public signing key of the fleet key from which an authority follows; None if it follows
    from no key. So a fleet key counts exactly as long as its authority does."""
    for uri in names_in(authority, x509.UniformResourceIdentifier):
        if uri.startswith(SIGNER_URI):
            return anchors.PublicKey(bytes.fromhex(uri.removeprefix(SIGNER_URI)))
    return None


def is_issued_by(certificate: x509.Certificate, authority: x509.Certificate) -> bool:
    """Whether the authority with the second certificate has issued the first."""
    with contextlib.suppress(*UNREADABLE):
        certificate.verify_directly_issued_by(authority)
        return True
    return False


def succeeds(
    authority: x509.Certificate, lineage: Sequence[x509.Certificate], known: x509.Certificate
) -> bool:
    """Whether an authority is the `known` one, or its lineage proves that it has replaced it."""
    if authority.public_key() == known.public_key():
        return True
    if not lineage or lineage[0].public_key() != authority.public_key():
        return False
    for link, earlier in pairwise(lineage):
        if not is_issued_by(link, earlier):
            return False
        if earlier.public_key() == known.public_key():
            return True
    return False


def hosts_in(certificate: x509.Certificate) -> list[str]:
    """The host names and addresses in a certificate that an authority of strew has issued."""
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(name.value) for name in names if isinstance(name, x509.DNSName | x509.IPAddress)]


def peer_of(authority: x509.Certificate, name: str, *, is_user: bool = False) -> str:
    """The peer id, or half an id for a user, that `name` always gets from the authority with this
    certificate."""
    public = authority.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    if is_user:
        return digits_of(b"user", public, name.encode())[:USER_DIGITS]
    return digits_of(b"node", public, name.encode())


def pin_of_authority(certificate: x509.Certificate) -> bytes:
    """The pin by which tokens identify the authority with this certificate."""
    return digest_of(certificate.public_key())


def pinned_in(pem: bytes, pin: bytes) -> str | None:
    """The one of these certificates that has a pin, in PEM."""
    with contextlib.suppress(*UNREADABLE):
        for certificate in x509.load_pem_x509_certificates(pem):
            if pin_of_authority(certificate) == pin:
                return pem_of(certificate).decode()
    return None


def proved_in(answer: bytes, token: str) -> str | None:
    """The first of these certificates in PEM, if the line before them proves that it is the
    authority of a token that pins none (strew.security.access.tokens.proof_for)."""
    with contextlib.suppress(*UNREADABLE):
        line, _, pem = answer.partition(b"\n")
        authority = x509.load_pem_x509_certificates(pem)[0]
        if is_proved(token, pin_of_authority(authority), bytes.fromhex(line.decode())):
            return pem_of(authority).decode()
    return None


def digest_of(public: CertificatePublicKeyTypes) -> bytes:
    """The beginning of the SHA-256 digest of a public key, as in RFC 7469, section 2.4."""
    raw = public.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha256(raw).digest()[:PIN_BYTES]


def is_signed_by(authority: x509.Certificate, statement: bytes, signature: bytes) -> bool:
    """Whether the authority with this certificate has signed a statement."""
    public = authority.public_key()
    if isinstance(public, ec.EllipticCurvePublicKey):
        with contextlib.suppress(*UNREADABLE):
            public.verify(signature, _STATEMENT + statement, ec.ECDSA(hashes.SHA256()))
            return True
    return False


def pem_of(certificate: x509.Certificate) -> bytes:
    """A certificate as it is written to files."""
    return certificate.public_bytes(serialization.Encoding.PEM)


def new_key() -> bytes:
    """A private key in PEM."""
    return _key_pem(ec.generate_private_key(ec.SECP256R1()))


def applicant_in(request: bytes) -> Applicant:
    """Read a certificate request (PKCS #10, PEM), and check its signature. Raises UsageError."""
    try:
        csr = x509.load_pem_x509_csr(request)
        public = csr.public_key()
        is_own = csr.is_signature_valid
        said = {attribute.oid: str(attribute.value) for attribute in csr.subject}
    except UNREADABLE:
        raise UsageError("not a certificate request (PKCS #10, PEM)") from None
    if not is_own or not isinstance(public, PublicKey):
        raise UsageError("the certificate request is not signed by its own key")
    is_tracker = said.get(NameOID.ORGANIZATIONAL_UNIT_NAME) == _TRACKER_UNIT
    return Applicant(public, host_name(said.get(NameOID.COMMON_NAME, "")), is_tracker)


def host_name(text: str) -> str:
    """A host name as lists show it."""
    return _NO_HOST_NAME.sub("", text)[:NAME_CHARS_MAX]


def request_of(key_pem: bytes, name: str = "", *, is_tracker: bool = False) -> bytes:
    """Make a certificate request for a private key (PKCS #10, PEM). Its subject has the other
    fields of an Applicant. Raises ConfigurationError."""
    try:
        key = serialization.load_pem_private_key(key_pem, None)
    except UNREADABLE:
        raise ConfigurationError("the private key must be in PEM without a passphrase") from None
    alone = ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey
    if not isinstance(key, alone | ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise ConfigurationError("TLS does not support this type of private key")
    unit = _TRACKER_UNIT if is_tracker else ""
    said = {NameOID.COMMON_NAME: host_name(name), NameOID.ORGANIZATIONAL_UNIT_NAME: unit}
    subject = x509.Name([x509.NameAttribute(oid, text) for oid, text in said.items() if text])
    request = x509.CertificateSigningRequestBuilder().subject_name(subject)
    signed = request.sign(key, None if isinstance(key, alone) else hashes.SHA256())
    return signed.public_bytes(serialization.Encoding.PEM)


def _common_name(name: str) -> str:
    if not name or len(name) > NAME_CHARS_MAX or not name.isprintable() or name != name.strip():
        raise UsageError(
            f"{quoted(name)} is not a valid name for a certificate",
            hint=f"up to {NAME_CHARS_MAX} printable characters, such as node-7.example.com",
        )
    return name


def _host(text: str) -> x509.GeneralName:
    """A DNS name or IP address for a certificate. Raises UsageError."""
    with contextlib.suppress(ValueError):
        return x509.IPAddress(ipaddress.ip_address(text))
    labels = text.split(".")
    good = all(
        0 < len(label) <= 63
        and label.isascii()
        and label.replace("-", "").isalnum()
        and not label.startswith("-")
        and not label.endswith("-")
        for label in labels
    )
    if not good or len(text) > 253 or labels[-1].isdigit():
        raise UsageError(
            f"{quoted(text)} is neither a host name nor an IP address",
            hint="without port, such as --host 10.0.0.7 --host node-7.example.com",
        )
    return x509.DNSName(text.lower())


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
