"""A hand-made certificate, and how it changes while its process runs."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from cryptography import x509

from strew import clocks
from strew.errors import ConfigurationError, DiskError, NotFoundError, StrewError, UnavailableError
from strew.security.certificates.authority import Authority
from strew.security.certificates.files import write_public
from strew.security.members import hand_made
from strew.security.members.hand_made import HandMade, require_valid_today
from strew.security.members.keeper import IdentityKeeper
from strew.security.members.protection import Protection, hand_made_for
from strew.security.members.trusting import trust_nobody
from strew.settings.config import load
from tests.agent.gossiping_fleet import until
from tests.security.certificates.issued import Issuer, utc

pytestmark = pytest.mark.virtual


@pytest.fixture
def issuer(tmp_path: Path) -> Issuer:
    return Issuer(tmp_path / "ca")


@asynccontextmanager
async def kept(
    own: HandMade, ask: Callable[[bytes], Awaitable[bytes]]
) -> AsyncIterator[IdentityKeeper]:
    """While this lasts, the files are watched and the certificate is renewed."""
    own.renewer = ask
    keeper = IdentityKeeper(Protection(own.keyring, trust_nobody(), hand_made=own), own)
    task = asyncio.ensure_future(keeper.run())
    try:
        yield keeper
    finally:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task


async def looks_again(own: HandMade, monkeypatch: pytest.MonkeyPatch) -> None:
    """Wait until it has looked at its files and at the clock once more."""
    look, looks = own.has_news, []

    def counted() -> bool:
        looks.append(True)
        return look()

    with monkeypatch.context() as watched:
        watched.setattr(own, "has_news", counted)
        await until(lambda: len(looks) > 1)


async def nobody(_request: bytes) -> bytes:
    raise NotFoundError("no tracker is known that issues certificates")


def serial(own: HandMade) -> int:
    return own.certificate.serial_number


def test_all_three_files_are_needed_or_none(tmp_path: Path) -> None:
    assert hand_made_for(load({"data": str(tmp_path)}, environ={}).settings) is None
    for key in ("tls-ca", "tls-cert", "tls-key"):
        settings = load({key: str(tmp_path)}, environ={}).settings
        with pytest.raises(ConfigurationError, match="also needs --tls-"):
            hand_made_for(settings)


def test_an_issuer_must_have_issued_the_process_itself(issuer: Issuer, tmp_path: Path) -> None:
    files = issuer.files("serve")
    assert HandMade(files, issuer.authority).authority is issuer.authority
    other = Authority.make(tmp_path / "other", "other", utc())
    with pytest.raises(ConfigurationError, match="not issued by the CA in --tls-issuer"):
        HandMade(files, other)


async def test_a_replaced_certificate_is_taken_for_new_connections(issuer: Issuer) -> None:
    own = HandMade(issuer.files("box"), None)
    before, context = serial(own), own.keyring.server
    async with kept(own, nobody):
        issuer.files("box")
        await until(lambda: serial(own) != before)
        assert own.keyring.server is not context


async def test_half_of_a_replacement_waits_for_the_other_half(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = HandMade(issuer.files("box"), None)
    before = serial(own)
    async with kept(own, nobody):
        issued = issuer.authority.issue("box", (), utc())
        write_public(own.files.certificate, issued.certificate)
        await looks_again(own, monkeypatch)
        assert serial(own) == before, "the key does not belong to it"
        issuer.put("box", issued.certificate, issued.key)
        await until(lambda: serial(own) != before)


async def test_it_is_renewed_when_a_third_of_its_life_is_left_and_not_before(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests: list[bytes] = []

    async def renew(request: bytes) -> bytes:
        requests.append(request)
        return issuer.authority.renew(request, own.certificate, utc())

    own = HandMade(issuer.files("box", for_s=900, at_s=-560), None)
    async with kept(own, renew):
        await looks_again(own, monkeypatch)
        assert not requests
    own = HandMade(issuer.files("box", for_s=900, at_s=-610), None)
    before = serial(own)
    async with kept(own, renew):
        await until(lambda: serial(own) != before)
        await looks_again(own, monkeypatch)
    assert len(requests) == 1
    written = x509.load_pem_x509_certificate(own.files.certificate.read_bytes())
    assert written.serial_number == serial(own)


async def test_an_issuing_process_renews_its_own_and_asks_nobody(issuer: Issuer) -> None:
    own = HandMade(issuer.files("serve", for_s=900, at_s=-610), issuer.authority)
    before = serial(own)
    async with kept(own, nobody):
        await until(lambda: serial(own) != before)


async def test_an_issuing_process_renews_its_own_again_when_its_clock_is_set_back(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What it issued while its clock was ahead is not valid yet, so nobody could connect."""
    own = HandMade(issuer.files("serve", for_s=900, at_s=-610), issuer.authority)
    before = serial(own)
    async with kept(own, nobody):
        await until(lambda: serial(own) != before)
        earlier = utc() - datetime.timedelta(seconds=200)
        monkeypatch.setattr(clocks, "utc_now", lambda: earlier)
        async with asyncio.timeout(10.0):  # without the pause that follows a failure
            await until(lambda: own.certificate.not_valid_before_utc <= earlier)


@pytest.mark.parametrize("answer", ["nobody", "nonsense", "another node's", "another's key"])
async def test_a_renewal_that_fails_leaves_everything_as_it_was(
    issuer: Issuer, answer: str
) -> None:
    own = HandMade(issuer.files("box", for_s=900, at_s=-610), None)
    before, raw = serial(own), own.files.certificate.read_bytes()
    tries = 0

    async def ask(request: bytes) -> bytes:
        nonlocal tries
        tries += 1
        if answer == "nobody":
            return await nobody(request)
        if answer == "nonsense":
            return b"nonsense"
        other = issuer.authority.issue("other", (), utc())
        if answer == "another's key":
            return issuer.authority.issue("box", (), utc()).certificate
        current = x509.load_pem_x509_certificate(other.certificate)
        return issuer.authority.renew(request, current, utc())

    async with kept(own, ask):
        await until(lambda: tries >= 2)
    assert serial(own) == before
    assert own.files.certificate.read_bytes() == raw


async def test_a_renewed_certificate_is_used_while_the_disk_refuses_it(
    issuer: Issuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise DiskError("no space left")

    own = HandMade(issuer.files("serve", for_s=900, at_s=-610), issuer.authority)
    raw = own.files.certificate.read_bytes()
    async with kept(own, nobody) as keeper:
        with monkeypatch.context() as full:
            full.setattr(hand_made, "write_public", refuse)
            await until(lambda: keeper.standing().problem == "no space left")
            assert keeper.standing().is_usable and own.keyring.files.chain != raw
            assert own.files.certificate.read_bytes() == raw
        await until(lambda: not keeper.standing().problem)
        assert own.files.certificate.read_bytes() == own.keyring.files.chain


async def test_files_that_are_not_valid_yet_are_taken_when_their_time_has_come(
    issuer: Issuer,
) -> None:
    own = HandMade(issuer.files("box"), None)
    before = serial(own)
    async with kept(own, nobody) as keeper:
        issuer.files("box", at_s=305)
        await until(lambda: "is not valid before" in keeper.standing().problem)
        await until(lambda: serial(own) != before)


async def test_only_a_process_with_an_authority_renews_for_others(issuer: Issuer) -> None:
    with pytest.raises(StrewError, match="issues no certificates"):
        HandMade(issuer.files("box"), None).reissue(b"", asyncio.Transport())


@pytest.mark.parametrize(
    ("at_s", "reason"), [(0.0, ""), (-7200.0, "has expired"), (7200.0, "is not valid yet")]
)
def test_a_certificate_of_another_date_is_worth_another_start(
    at_s: float, reason: str, tmp_path: Path
) -> None:
    """A machine may have a wrong date when it boots."""
    files = Issuer(tmp_path / "ca").files("box", for_s=3600.0, at_s=at_s)
    given = {"tls-ca": files.ca, "tls-cert": files.certificate, "tls-key": files.key}
    texts = {key: str(path) for key, path in given.items()}
    settings = load(texts, environ={}).settings
    with pytest.raises(UnavailableError, match=reason) if reason else contextlib.nullcontext():
        require_valid_today(settings)
    files.certificate.unlink()
    require_valid_today(settings)  # whoever loads it says that it is missing
