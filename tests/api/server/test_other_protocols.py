"""A later protocol is refused like an earlier one, and programs that send no number are served.
tests/upgrade/test_any_order.py has the last release."""

import msgspec
import pytest
from structlog.testing import capture_logs

from strew.api.server.other_protocols import RefusedMachine
from strew.protocol_number import HEADER, OWN, PROTOCOL, UNNUMBERED, Build, MismatchError
from tests.discovery.announce.makers import announce, peer_id
from tests.tracker.served import READER, Served, served

LATER = Build(PROTOCOL + 1, "9.1")

ANNOUNCE = {"node": peer_id(1), "port": 7301, "follows": ["app:*"], "holdings": "in a new form"}


def listening_for_refusals(at: Served) -> list[RefusedMachine]:
    refused: list[RefusedMachine] = []
    at.tracker.gate.on_refused = refused.append
    return refused


async def announced(
    at: Served, body: object = ANNOUNCE, token: str | None = None
) -> dict[str, str]:
    """Announce with a later protocol, with a certificate or else with a token. Returns the
    refusal."""
    headers = {HEADER: LATER.text} | ({"Authorization": f"Bearer {token}"} if token else {})
    url = (at.url if token is None else at.plain_url)("/api/v1/announce")
    async with at.session.post(url, json=body, headers=headers) as answer:
        assert (answer.status, answer.headers[HEADER]) == (400, OWN.text)
        return dict(await answer.json())


async def test_a_member_is_told_both_versions_and_is_logged_once() -> None:
    async with served() as at:
        refused = listening_for_refusals(at)
        with capture_logs() as lines:
            await announced(at)
            problem = await announced(at)
        assert not at.state.node_count()
    assert problem["code"] == "protocol" and problem["detail"] == str(MismatchError(LATER))
    assert OWN.version in problem["detail"] and "the older one to 9.1" in problem["detail"]
    assert {(it.peer.id, it.follows, it.build) for it in refused} == {
        (peer_id(1), ("app:*",), LATER)
    }
    assert [line["event"] for line in lines] == ["refusing a machine"]


@pytest.mark.guard("security hole")
@pytest.mark.parametrize("token", ["", "wrong", READER])
async def test_a_stranger_is_not_remembered(token: str) -> None:
    async with served() as at:
        refused = listening_for_refusals(at)
        assert (await announced(at, token=token))["code"] == "protocol"
    assert not refused


@pytest.mark.parametrize("body", [[], ANNOUNCE | {"node": "x"}, ANNOUNCE | {"leaving": True}])
async def test_an_announce_that_names_no_running_machine_is_only_refused(body: object) -> None:
    async with served() as at:
        refused = listening_for_refusals(at)
        assert (await announced(at, body))["code"] == "protocol"
    assert not refused


async def test_a_client_names_a_later_server_and_is_listed_there(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("strew.api.server.server.OWN", LATER)
    monkeypatch.setattr("strew.api.server.other_protocols.PROTOCOL", LATER.protocol)
    async with served() as at:
        refused = listening_for_refusals(at)
        for request in (at.client.greet(), at.client.names(), at.client.announce(announce(1))):
            with pytest.raises(MismatchError, match=r"strew 9\.1") as raised:
                await request
            assert raised.value.other == LATER
    assert [machine.build for machine in refused] == [OWN]


async def test_a_program_without_a_number_is_served_and_is_told_none() -> None:
    """It uses aiohttp, like strew."""
    headers = {"Authorization": f"Bearer {READER}"}
    async with served() as at, at.session.get(at.url("/api/v1/names"), headers=headers) as answer:
        assert msgspec.json.decode(await answer.read()) == [] and HEADER not in answer.headers


@pytest.mark.parametrize(
    "headers", [{"Signature": "strew=:AA==:"}, {"Authorization": "Bearer n." + "0" * 64}]
)
async def test_a_strew_without_a_number_gets_its_nonce_and_is_told_both_versions(
    headers: dict[str, str],
) -> None:
    async with served() as at:
        async with at.session.get(at.url("/healthz")) as answer:
            assert answer.headers["Replay-Nonce"]
        async with at.session.get(at.url("/api/v1/names"), headers=headers) as answer:
            assert (await answer.json())["detail"] == str(MismatchError(UNNUMBERED))
