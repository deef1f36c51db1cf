"""The exchange by which a machine is given its certificate."""

from __future__ import annotations

import msgspec
import pytest

from strew.errors import DeniedError
from strew.security.access.joining import (
    CHALLENGE_S,
    ChallengeRequest,
    Challenges,
    JoinRequest,
    Welcome,
    decrypt_welcome,
    encrypt_welcome,
    prove,
    proves,
)
from strew.security.access.tokens import id_of, verifier_of

TOKEN = "0123456789abcdef." + "S" * 43
VERIFIER = verifier_of(TOKEN)
REQUEST = ChallengeRequest(id_of(TOKEN), bytes(range(32)))
MACHINE = b"a certificate request"
WELCOME = Welcome("authority", "certificate", ("ed25519:abc",))


def issuer() -> Challenges:
    return Challenges(b"k" * 32)


def test_the_way_of_a_join() -> None:
    challenge = issuer().make(REQUEST, 100.0, b"d" * 16)
    proved = prove(VERIFIER, REQUEST, challenge, MACHINE)
    assert issuer().holds(proved, 100.5) and proves(VERIFIER, proved, MACHINE)
    assert decrypt_welcome(VERIFIER, proved, encrypt_welcome(VERIFIER, proved, WELCOME)) == WELCOME


def test_nothing_that_travels_holds_the_secret_or_the_welcome() -> None:
    challenge = issuer().make(REQUEST, 100.0, b"d" * 16)
    proved = prove(VERIFIER, REQUEST, challenge, MACHINE)
    sent = msgspec.json.encode(REQUEST) + challenge + msgspec.json.encode(proved)
    sent += encrypt_welcome(VERIFIER, proved, WELCOME)
    for secret in (b"S" * 43, VERIFIER, b"ed25519"):
        assert secret not in sent


@pytest.mark.parametrize("field", ["id", "nonce", "challenge", "proof"])
def test_a_proof_holds_for_one_exchange_alone(field: str) -> None:
    proved = prove(VERIFIER, REQUEST, issuer().make(REQUEST, 100.0, b"d" * 16), MACHINE)
    value = getattr(proved, field)
    changed = "f" * 16 if isinstance(value, str) else bytes([value[0] ^ 1]) + value[1:]
    other = msgspec.structs.replace(proved, **{field: changed})
    assert not (proves(VERIFIER, other, MACHINE) and issuer().holds(other, 100.0))
    assert not proves(VERIFIER, other, MACHINE)


def test_a_proof_holds_for_one_machine_alone() -> None:
    proved = prove(VERIFIER, REQUEST, issuer().make(REQUEST, 100.0, b"d" * 16), MACHINE)
    assert not proves(VERIFIER, proved, b"another request")


def test_a_proof_by_another_token_is_invalid() -> None:
    proved = prove(
        verifier_of(TOKEN[:-1] + "T"), REQUEST, issuer().make(REQUEST, 100.0, b"d" * 16), MACHINE
    )
    assert not proves(VERIFIER, proved, MACHINE)


@pytest.mark.parametrize(
    ("after_s", "holds"), [(0.0, True), (CHALLENGE_S - 1, True), (40.0, False)]
)
def test_a_challenge_holds_for_a_while(after_s: float, holds: bool) -> None:
    proved = prove(VERIFIER, REQUEST, issuer().make(REQUEST, 100.0, b"d" * 16), MACHINE)
    assert issuer().holds(proved, 100.0 + after_s) is holds


def test_a_challenge_of_ones_own_making_does_not_hold() -> None:
    forged = Challenges(b"x" * 32).make(REQUEST, 100.0, b"d" * 16)
    assert not issuer().holds(prove(VERIFIER, REQUEST, forged, MACHINE), 100.0)


def test_a_welcome_from_a_process_without_the_token_is_refused() -> None:
    proved = prove(VERIFIER, REQUEST, issuer().make(REQUEST, 100.0, b"d" * 16), MACHINE)
    false = encrypt_welcome(verifier_of(TOKEN[:-1] + "T"), proved, WELCOME)
    for sealed in (false, b"", b"x" * 100, encrypt_welcome(VERIFIER, proved, WELCOME)[:-1]):
        with pytest.raises(DeniedError, match="did not issue this join token"):
            decrypt_welcome(VERIFIER, proved, sealed)


def test_a_recorded_welcome_does_not_fit_another_exchange() -> None:
    first = prove(VERIFIER, REQUEST, issuer().make(REQUEST, 100.0, b"d" * 16), MACHINE)
    second = prove(VERIFIER, REQUEST, issuer().make(REQUEST, 100.0, b"e" * 16), MACHINE)
    with pytest.raises(DeniedError):
        decrypt_welcome(VERIFIER, second, encrypt_welcome(VERIFIER, first, WELCOME))


@pytest.mark.parametrize(
    "body",
    [
        b"{}",
        b'{"id": "0123456789abcdef", "nonce": "AA=="}',
        b'{"id": "../../../etc/pass", "nonce": ""}',
        b'{"id": 5}',
        b"[]",
    ],
)
def test_requests_of_another_form_are_not_read(body: bytes) -> None:
    for kind in (ChallengeRequest, JoinRequest):
        with pytest.raises(msgspec.ValidationError):
            msgspec.json.decode(body, type=kind)
