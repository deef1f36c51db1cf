"""A small CA: what it makes, issues and renews."""

from __future__ import annotations

import base64
import datetime
import os
import stat
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from strew.errors import ConfigurationError, DeniedError, UsageError
from strew.security.certificates.authority import (
    CERTIFICATE_FILE,
    CLOCK_SKEW_S,
    EVICTED_FILE,
    ISSUED_FOR_MAX_S,
    KEY_FILE,
    Authority,
    Issued,
    request_of,
    signer_in,
)
from strew.security.certificates.parsing import certified_by
from tests.security.certificates.issued import WEEK_S, Issuer, company, utc


def names_in(certificate: x509.Certificate) -> list[str]:
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(name.value) for name in names]


@pytest.fixture
def issuer(tmp_path: Path) -> Issuer:
    return Issuer(tmp_path / "ca")


def test_it_is_made_once_and_opened_again(issuer: Issuer) -> None:
    assert Authority.open(issuer.folder).certificate == issuer.authority.certificate
    key, root = issuer.folder / KEY_FILE, issuer.folder / CERTIFICATE_FILE
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    assert stat.S_IMODE(root.stat().st_mode) == 0o644
    with pytest.raises(UsageError, match="exists already"):
        Authority.make(issuer.folder, "again", utc())


def test_it_signs_machines_and_no_further_authorities(issuer: Issuer) -> None:
    constraints = issuer.authority.certificate.extensions.get_extension_for_class(
        x509.BasicConstraints
    ).value
    assert constraints.ca and constraints.path_length == 0
    issued = issuer.authority.issue("box", (), utc())
    own = x509.load_pem_x509_certificate(issued.certificate)
    assert not own.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert issuer.authority.issued(own)


def test_a_node_has_its_peer_id_its_addresses_and_loopback(issuer: Issuer) -> None:
    issued = issuer.authority.issue("box", ["10.0.0.7", "Box.Example.com", "fd00::7"], utc())
    own = x509.load_pem_x509_certificate(issued.certificate)
    assert certified_by(own).digits == issued.peer
    assert names_in(own) == [
        f"strew:node:{issued.peer}",
        *("10.0.0.7", "box.example.com", "fd00::7"),
        *("localhost", "127.0.0.1", "::1"),
    ]
    life = own.not_valid_after_utc - own.not_valid_before_utc
    assert life.total_seconds() == WEEK_S + CLOCK_SKEW_S
    assert load_pem_private_key(issued.key, None).public_key() == own.public_key()


def test_the_same_name_is_the_same_peer_of_this_authority_alone(
    issuer: Issuer, tmp_path: Path
) -> None:
    peer = issuer.authority.issue("box", (), utc()).peer
    assert Authority.open(issuer.folder).issue("box", ["10.0.0.1"], utc()).peer == peer
    assert issuer.authority.issue("box2", (), utc()).peer != peer
    assert Issuer(tmp_path / "other").authority.issue("box", (), utc()).peer != peer
    user = issuer.authority.issue("box", (), utc(), is_user=True).peer
    assert len(user) == 16 and not peer.startswith(user)


@pytest.mark.parametrize("name", ["", " box", "a" * 65, "a\nb", "\0"])
def test_a_name_that_no_certificate_can_have_is_refused(issuer: Issuer, name: str) -> None:
    with pytest.raises(UsageError, match="name for a certificate"):
        issuer.authority.issue(name, (), utc())


@pytest.mark.parametrize(
    "host", ["", "10.0.0.7:7300", "a b", "-a", "a..b", "300.1.1.1", "*.example.com", "a" * 64, "ü"]
)
def test_a_host_that_nobody_can_dial_is_refused(issuer: Issuer, host: str) -> None:
    with pytest.raises(UsageError, match="host name"):
        issuer.authority.issue("box", [host], utc())


@pytest.mark.parametrize("for_s", [0.0, -1.0, ISSUED_FOR_MAX_S + 1])
def test_a_life_without_end_is_refused(issuer: Issuer, for_s: float) -> None:
    with pytest.raises(UsageError, match="at most"):
        issuer.authority.issue("box", (), utc(), for_s=for_s)


def test_nothing_outlives_its_authority(issuer: Issuer) -> None:
    root = issuer.authority.certificate
    almost = root.not_valid_after_utc.timestamp() - utc().timestamp() - 60
    issued = issuer.authority.issue("box", (), utc(almost))
    assert issued.until == root.not_valid_after_utc
    with pytest.raises(ConfigurationError, match="no longer valid"):
        issuer.authority.issue("box", (), utc(almost + 61))


@pytest.mark.parametrize("broken", [KEY_FILE, CERTIFICATE_FILE])
def test_a_folder_that_lacks_a_file_or_has_another_says_which(
    issuer: Issuer, tmp_path: Path, broken: str
) -> None:
    (issuer.folder / broken).write_text("nonsense")
    with pytest.raises(ConfigurationError, match="is damaged"):
        Authority.open(issuer.folder)
    (issuer.folder / broken).write_bytes((Issuer(tmp_path / "b").folder / broken).read_bytes())
    with pytest.raises(ConfigurationError, match="is not the key of"):
        Authority.open(issuer.folder)
    (issuer.folder / broken).unlink()
    with pytest.raises(ConfigurationError, match=broken):
        Authority.open(issuer.folder)


def test_a_key_others_may_read_is_refused(issuer: Issuer) -> None:
    (issuer.folder / KEY_FILE).chmod(0o640)
    with pytest.raises(ConfigurationError, match="read by others") as refused:
        Authority.open(issuer.folder)
    assert "chmod 600" in refused.value.hint


# --- renewing -------------------------------------------------------------------------------------


def test_a_renewal_keeps_names_and_length_and_takes_the_key_that_is_asked_for(
    issuer: Issuer,
) -> None:
    old = issuer.authority.issue("box", ["10.0.0.7"], utc(-5 * 86_400.0))
    current = x509.load_pem_x509_certificate(old.certificate)
    new = x509.load_pem_x509_certificate(
        issuer.authority.renew(request_of(old.key), current, utc())
    )
    assert names_in(new) == names_in(current) and new.subject == current.subject
    assert new.public_key() == current.public_key()
    assert new.not_valid_after_utc - new.not_valid_before_utc == (
        current.not_valid_after_utc - current.not_valid_before_utc
    )
    assert new.serial_number != current.serial_number
    other = issuer.authority.issue("unrelated", (), utc())
    moved = issuer.authority.renew(request_of(other.key), current, utc())
    named = x509.load_pem_x509_certificate(moved)
    assert certified_by(named) == certified_by(current), "a request names nobody"
    assert named.public_key() != current.public_key()


def test_a_renewal_keeps_what_can_be_read(issuer: Issuer) -> None:
    reads = ("app:*", "lib/[a-c]?:1", "!")
    issued = issuer.authority.issue("one", (), utc(), reads=reads)
    current = x509.load_pem_x509_certificate(issued.certificate)
    renewed = issuer.authority.renew(request_of(issued.key), current, utc())
    for certificate in (current, x509.load_pem_x509_certificate(renewed)):
        assert certified_by(certificate).reads == reads


def test_short_lives_are_renewed_to_the_same_length(issuer: Issuer) -> None:
    old = issuer.authority.issue("box", (), utc(), for_s=60.0)
    current = x509.load_pem_x509_certificate(old.certificate)
    for _ in range(5):
        current = x509.load_pem_x509_certificate(
            issuer.authority.renew(request_of(old.key), current, utc())
        )
    life = current.not_valid_after_utc - current.not_valid_before_utc
    assert 60 <= life.total_seconds() <= 68


def test_a_persons_certificate_ends_when_it_was_to_end(issuer: Issuer) -> None:
    old = issuer.authority.issue("eve", (), utc(), for_s=60.0, is_user=True)
    with pytest.raises(DeniedError, match="users are not renewed"):
        issuer.authority.renew(
            request_of(old.key), x509.load_pem_x509_certificate(old.certificate), utc()
        )


def test_what_an_evicted_machine_had_is_not_renewed_and_a_new_one_is(issuer: Issuer) -> None:
    def renewed(issued: Issued) -> bytes:
        current = x509.load_pem_x509_certificate(issued.certificate)
        return Authority.open(issuer.folder).renew(request_of(issued.key), current, utc())

    old, other = (issuer.authority.issue(name, (), utc()) for name in ("box", "other"))
    issuer.authority.evict_all({old.peer: "the\nbox"}, utc())
    issuer.authority.evict_all({issuer.authority.peer_of("third"): ""}, utc())
    with pytest.raises(DeniedError, match=f"{old.peer} was evicted"):
        renewed(old)
    assert renewed(other)
    again = issuer.authority.issue("box", (), utc())
    assert again.peer == old.peer and renewed(again)


def test_who_is_evicted_can_be_read_by_the_process_or_nothing_is_renewed(issuer: Issuer) -> None:
    issued = issuer.authority.issue("box", (), utc())
    before = os.umask(0o077)
    issuer.authority.evict_all({"0" * 32: ""}, utc())
    os.umask(before)
    file = issuer.folder / EVICTED_FILE
    assert stat.S_IMODE(file.stat().st_mode) == 0o644
    file.write_text("nonsense\n")
    with pytest.raises(ConfigurationError, match="nonsense"):
        issuer.authority.renew(
            request_of(issued.key), x509.load_pem_x509_certificate(issued.certificate), utc()
        )


def test_an_eviction_can_follow_a_line_without_a_line_break(issuer: Issuer) -> None:
    (issuer.folder / EVICTED_FILE).write_text("1" * 32 + " 1700000000")
    issuer.authority.evict_all({"2" * 32: ""}, utc())
    evicted = issuer.authority.evicted()
    assert evicted["1" * 32] == 1700000000.0 and "2" * 32 in evicted


def test_evictions_at_the_same_time_are_all_kept(issuer: Issuer) -> None:
    peers = [f"{number:032x}" for number in range(16)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda peer: issuer.authority.evict_all({peer: ""}, utc()), peers))
    assert sorted(issuer.authority.evicted()) == peers


def test_another_authoritys_certificate_is_not_renewed(issuer: Issuer, tmp_path: Path) -> None:
    other = Issuer(tmp_path / "other").authority.issue("box", (), utc())
    current = x509.load_pem_x509_certificate(other.certificate)
    with pytest.raises(DeniedError, match="another authority"):
        issuer.authority.renew(request_of(other.key), current, utc())


def test_a_request_must_be_signed_by_its_own_key(issuer: Issuer) -> None:
    issued = issuer.authority.issue("box", (), utc())
    current = x509.load_pem_x509_certificate(issued.certificate)
    good = x509.load_pem_x509_csr(request_of(issued.key))
    der = bytearray(good.public_bytes(Encoding.DER))
    der[-1] ^= 1
    forged = (
        b"-----BEGIN CERTIFICATE REQUEST-----\n"
        + base64.encodebytes(bytes(der))
        + b"-----END CERTIFICATE REQUEST-----\n"
    )
    for request in (forged, b"", b"nonsense", issued.certificate):
        with pytest.raises(UsageError, match="certificate request"):
            issuer.authority.renew(request, current, utc())


def test_requests_are_made_for_keys_of_a_company_too() -> None:
    signed = company("box")
    csr = x509.load_pem_x509_csr(request_of(signed.key_pem))
    assert csr.is_signature_valid
    assert isinstance(csr.public_key(), ec.EllipticCurvePublicKey)
    with pytest.raises(ConfigurationError, match="PEM"):
        request_of(b"nonsense")


def test_an_authority_without_alternative_names_is_read_without_an_empty_extension(monkeypatch):
    """cryptography refuses to make one from version 51 on."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name = x509.Name.from_rfc4514_string("CN=authority")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now)
    certificate = builder.sign(key, hashes.SHA256())
    monkeypatch.setattr(x509.SubjectAlternativeName, "__init__", None)
    assert signer_in(certificate) is None
