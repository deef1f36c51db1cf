"""The rule for the life of credentials, on a clock that the tests move."""

from __future__ import annotations

import asyncio
import threading

import pytest

from strew.errors import ConfigurationError, DeniedError, StrewError, UnavailableError
from strew.mirrors.sources.clouds import credentials
from strew.mirrors.sources.clouds.credentials import (
    ANONYMOUS,
    RETRY_S,
    Credentials,
    RequestSigner,
    fixed,
)

VALID_S = 3600.0


class Server:
    """Gives new credentials unless it has a `failure`. It also is the clock."""

    def __init__(self) -> None:
        self.now_s, self.valid_s, self.logins = 0.0, VALID_S, 0
        self.failure: StrewError | None = None
        self.answers = threading.Event()
        self.answers.set()

    def monotonic_s(self) -> float:
        return self.now_s

    def log_in(self) -> RequestSigner:
        self.logins += 1
        assert self.answers.wait(60)
        if self.failure is not None:
            raise self.failure
        return RequestSigner(ANONYMOUS.sign, self.valid_s)


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Server:
    monkeypatch.setattr(credentials, "clocks", server := Server())
    return server


@pytest.fixture
def held(server: Server) -> Credentials:
    return Credentials(server.log_in, "the hint")


async def test_credentials_are_renewed_after_half_of_their_time(
    server: Server, held: Credentials
) -> None:
    first = await held.current()
    server.now_s = VALID_S / 2 - 1
    assert await held.current() is first
    server.now_s = VALID_S / 2
    assert await held.current() is not first and server.logins == 2


@pytest.mark.parametrize("kind", [UnavailableError, DeniedError, ConfigurationError])
async def test_valid_credentials_are_kept_while_their_server_fails(
    server: Server, held: Credentials, kind: type[StrewError]
) -> None:
    first, server.failure = await held.current(), kind("the cause")
    for server.now_s in (VALID_S / 2, VALID_S / 2 + RETRY_S - 1, VALID_S - 1):
        assert await held.current() is first
    assert server.logins == 3
    server.now_s = VALID_S
    with pytest.raises(kind, match="the cause"):
        await held.current()
    server.failure = None
    assert await held.current() is not first


async def test_no_other_request_waits_for_a_renewal(server: Server, held: Credentials) -> None:
    first, server.now_s = await held.current(), VALID_S / 2
    server.answers.clear()
    renewing = asyncio.create_task(held.current())
    await asyncio.sleep(0)
    assert await held.current() is first
    server.answers.set()
    assert await renewing is not first


async def test_requests_that_are_refused_together_share_one_login(
    server: Server, held: Credentials
) -> None:
    first = await held.current()
    assert all(await asyncio.gather(*(held.replace(first) for _ in range(20))))
    assert await held.replace(first) and server.logins == 2

    second, server.failure = await held.current(), UnavailableError("away")
    errors = await asyncio.gather(
        *(held.replace(second) for _ in range(20)), return_exceptions=True
    )
    assert {type(error) for error in errors} == {UnavailableError} and server.logins == 3


async def test_fixed_credentials_have_no_replacement() -> None:
    held = Credentials(fixed(ANONYMOUS), "")
    assert not await held.replace(await held.current())


async def test_a_wrong_clock_does_not_cause_a_login_for_each_request(
    server: Server, held: Credentials
) -> None:
    server.valid_s = -VALID_S
    assert await held.current() is await held.current()


async def test_a_login_that_never_ends_is_reported(
    server: Server, held: Credentials, monkeypatch: pytest.MonkeyPatch
) -> None:
    await held.current()
    monkeypatch.setattr(credentials, "WITHIN_S", 0.01)
    server.now_s = VALID_S
    server.answers.clear()
    with pytest.raises(UnavailableError, match="no credentials within"):
        await held.current()
    with pytest.raises(ConfigurationError, match="no credentials within"):
        await Credentials(server.log_in, "").current()
    server.answers.set()
