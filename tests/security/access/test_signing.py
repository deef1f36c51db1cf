"""Signatures of requests: their exact form, their nonces, and secrets in answers."""

import base64
import hashlib
import hmac
from itertools import count

import pytest

from strew.errors import DeniedError
from strew.fleet_key import FleetKey, Role
from strew.security.access import signing
from strew.security.access.signing import (
    NONCE_S,
    Freshness,
    Nonces,
    RequestKey,
    Signed,
    decrypt_secret,
    encrypt_secret,
    read,
    sign,
)

KEY = FleetKey(bytes(range(32)))
NODE = RequestKey.from_fleet_key(KEY, Role.NODE)
RANDOM_BYTES = bytes(16)


def nonces() -> Nonces:
    numbers = count(1)
    return Nonces(lambda: f"{next(numbers):032x}", 0.0)


def signed(nonce: str, random_bytes: bytes = RANDOM_BYTES) -> Signed:
    found = read("PUT", "/a?b=1", sign(NODE, "PUT", "/a?b=1", b"body", nonce, random_bytes))
    assert found is not None
    return found


def test_a_signature_is_made_as_rfc_9421_says() -> None:
    """Written out here as in section 2.5, for whoever signs with another program."""
    headers = sign(NODE, "PUT", "/a?b=1", b"body", "0" * 32, RANDOM_BYTES)
    digest = base64.b64encode(hashlib.sha256(b"body").digest()).decode()
    params = (
        f'("@method" "@request-target" "content-digest");keyid="n";nonce="{"0" * 32}.{"0" * 32}"'
    )
    base = (
        '"@method": PUT\n'
        '"@request-target": /a?b=1\n'
        f'"content-digest": sha-256=:{digest}:\n'
        f'"@signature-params": {params}'
    )
    mac = hmac.new(KEY.proof(b"request", b"n"), base.encode(), hashlib.sha256).digest()
    assert headers == {
        "Content-Digest": f"sha-256=:{digest}:",
        "Signature-Input": f"strew={params}",
        "Signature": f"strew=:{base64.b64encode(mac).decode()}:",
    }


def test_a_signature_holds_for_its_own_request_alone() -> None:
    headers = sign(NODE, "PUT", "/a?b=1", b"body", "0" * 32, RANDOM_BYTES)

    def proves(method: str = "PUT", target: str = "/a?b=1", **changed: str) -> bool:
        found = read(method, target, headers | {k.replace("_", "-"): v for k, v in changed.items()})
        return found is not None and found.proves(NODE.secret)

    other = sign(NODE, "PUT", "/a?b=1", b"other", "1" * 32, RANDOM_BYTES)
    assert proves()
    assert not proves(method="DELETE")
    assert not proves(target="/a?b=2")
    assert not proves(target="/a")
    for name in headers:
        assert not proves(**{name.replace("-", "_"): other[name]}), name
        assert not proves(**{name.replace("-", "_"): ""}), name
    assert not signed("0" * 32).proves(RequestKey.from_fleet_key(KEY, Role.PUBLISH).secret)


def test_bearer_tokens_do_not_give_the_key_to_sign_with() -> None:
    assert NODE.secret.hex() not in KEY.node_token()
    assert NODE.secret != KEY.proof(b"token", b"n")


def test_each_signature_is_taken_once() -> None:
    server = nonces()
    nonce = server.current(0.0)
    assert server.take(signed(nonce), 1.0) is Freshness.FRESH
    assert server.take(signed(nonce), 1.0) is Freshness.REPEATED
    assert server.take(signed(nonce, b"x" * 16), 1.0) is Freshness.FRESH
    assert server.take(signed(nonce), NONCE_S + 1) is Freshness.REPEATED
    assert server.take(signed("f" * 32), 1.0) is Freshness.STALE


@pytest.mark.parametrize("quiet", [True, False])
def test_a_nonce_is_valid_for_one_to_two_minutes(quiet: bool) -> None:
    """Also if nobody asked anything meanwhile."""
    server = nonces()
    nonce = server.current(NONCE_S - 0.1)
    if not quiet:
        assert server.take(signed(nonce), 2 * NONCE_S - 0.2) is Freshness.FRESH
    assert server.take(signed(nonce, b"x" * 16), 2 * NONCE_S) is Freshness.STALE


def test_what_is_remembered_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(signing, "SEEN_MAX", 10)
    server = nonces()
    for number in range(100):
        mark = signed(server.current(1.0), number.to_bytes(16))
        assert server.take(mark, 1.0) is Freshness.FRESH
        assert server.take(mark, 1.0) is not Freshness.FRESH
    assert sum(len(period.seen) for period in server._periods) <= 20


def test_a_secret_in_an_answer_is_for_its_caller() -> None:
    headers = sign(NODE, "POST", "/", b"", "0" * 32, RANDOM_BYTES)
    found = read("POST", "/", headers)
    assert found is not None
    sealed = encrypt_secret(NODE.secret, found.mac, "a token")
    assert b"a token" not in sealed
    assert decrypt_secret(NODE, headers, sealed) == "a token"
    again = sign(NODE, "POST", "/", b"", "0" * 32, b"x" * 16)
    for key, request in ((RequestKey("n", bytes(32)), headers), (NODE, again), (NODE, {})):
        with pytest.raises(DeniedError):
            decrypt_secret(key, request, sealed)
