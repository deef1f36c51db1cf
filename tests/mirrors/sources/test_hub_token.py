"""Which hub is read, and which hub gets this machine's token."""

import json
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from strew.errors import ConfigurationError
from strew.mirrors.sources.hub.hub_token import token_of_machine
from strew.settings.config import load
from strew.settings.hub import PUBLIC_HUB
from tests.mirrors.hub import COMMIT, FILES, LARGE, REPOSITORY, publish
from tests.mirrors.sources.readings import node_in
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet
from tests.support.processes import Running, environment

COMPANY = "https://hub.corp.test/api/models-remote"
MIRROR = "http://127.0.0.1:7301/hf"


@pytest.fixture(autouse=True)
def _no_login(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("HF_ENDPOINT", "HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HF_TOKEN_PATH", str(tmp_path / "token"))


@pytest.fixture
def hub() -> Iterator[Source]:
    with Source({}) as hub:
        publish(hub, COMMIT, FILES)
        yield hub


def tokens_at(hub: Source) -> set[str | None]:
    return {headers.get("Authorization") for *_, headers in hub.requests}


@pytest.mark.parametrize(
    ("endpoint", "read"),
    [
        (f'"{COMPANY}/"', COMPANY),
        ("https://proxy.corp.test/hf", "https://proxy.corp.test/hf"),
        *((own, PUBLIC_HUB) for own in (f"{MIRROR}/", "http://10.0.0.7:8000/hf", "", "no url")),
    ],
)
def test_the_endpoint_is_the_default_unless_it_is_a_mirror(endpoint: str, read: str) -> None:
    environ = {"HF_ENDPOINT": endpoint}
    assert load(environ=environ).settings.hf_upstream == read
    named = load({"hf-upstream": "https://other.test"}, environ=environ)
    assert named.settings.hf_upstream == "https://other.test"


@pytest.mark.parametrize("is_saved", [False, True], ids=["variable", "login"])
@pytest.mark.parametrize(
    ("endpoint", "token", "gets_it"),
    [
        (COMPANY, "hf_own", {COMPANY}),
        ("https://HUB.corp.test:443", "own", {COMPANY}),
        ("http://hub.corp.test", "own", set()),
        (PUBLIC_HUB, "hf_own", {PUBLIC_HUB}),
        (MIRROR, "hf_own", {PUBLIC_HUB, COMPANY}),
        (MIRROR, "own", {COMPANY}),
        ("", "hf_own", {PUBLIC_HUB, COMPANY}),
    ],
)
def test_a_token_goes_only_to_the_hub_that_it_was_given_for(
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    endpoint: str,
    token: str,
    gets_it: set[str],
    is_saved: bool,
) -> None:
    monkeypatch.setenv("HF_ENDPOINT", endpoint)
    if is_saved:
        (tmp_path / "token").write_text(f"{token}\r\n")
    else:
        monkeypatch.setenv("HF_TOKEN", token)
    wanted = {PUBLIC_HUB} if is_saved and not endpoint else gets_it
    sent = {hub: token_of_machine(hub) for hub in (PUBLIC_HUB, COMPANY)}
    assert sent == {hub: token if hub in wanted else "" for hub in sent}


@pytest.mark.parametrize("endpoint", ["hub.corp.test", "https://me:password@hub.corp.test"])
def test_an_invalid_endpoint_is_not_replaced_by_the_public_hub(
    monkeypatch: pytest.MonkeyPatch, endpoint: str
) -> None:
    monkeypatch.setenv("HF_ENDPOINT", endpoint)
    with pytest.raises(ConfigurationError, match=r"^HF_ENDPOINT: ") as refused:
        token_of_machine(PUBLIC_HUB)
    assert "password" not in str(refused.value)


@pytest.mark.slow
@pytest.mark.virtual
def test_share_reads_from_the_endpoint_with_its_token(hub: Source, tmp_path: Path) -> None:
    env = environment(tmp_path, HF_ENDPOINT=hub.url(""), HF_TOKEN="own")
    sharer = Running("share", f"hf://{REPOSITORY}", "--listen", "127.0.0.1", env=env, cwd=tmp_path)
    try:
        sharer.event("shared")
    finally:
        assert sharer.stop() == 0
    assert "Bearer own" in tokens_at(hub)
    assert not [event for event in sharer.events if event["type"] == "warning"]


@pytest.mark.slow
@pytest.mark.guard("Secrets stay private")
@pytest.mark.virtual
def test_a_tracker_with_another_hub_sends_it_no_token_and_commands_say_so(
    hub: Source, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.env |= {"HF_ENDPOINT": "http://127.0.0.1:1", "HF_TOKEN": "own"}
        fleet.env["STREW_AT"] = fleet.tracker("serve", "--hf-upstream", hub.url("")).at
        for words in (("push", f"hf://{REPOSITORY}", "model:1"), ("get", f"hf://{REPOSITORY}")):
            done = fleet.call(*words)
            assert done.code == 0 and "HF_ENDPOINT is not used" in done.out
        assert "HF_ENDPOINT is not used" in fleet.call("get", "hf://org/none").final["hint"]
    assert tokens_at(hub) == {None}


def refuse_token(hub: Source, token: str) -> None:
    """Like the real hub, refuse an expired token also for public files."""

    def before(request: BaseHTTPRequestHandler) -> None:
        if request.headers.get("Authorization") == f"Bearer {token}":
            request.path = "/expired"

    hub.before, hub.guarded["/expired"] = before, ()


@pytest.mark.slow
@pytest.mark.parametrize("path", ["", "/model.safetensors"])
async def test_an_expired_token_does_not_hide_public_files(
    hub: Source, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    monkeypatch.setenv("HF_TOKEN", "old")
    refuse_token(hub, "old")
    async with node_in(tmp_path / "data", monkeypatch, hub.url("")) as node:
        assert LARGE in await node.published(f"hf://{REPOSITORY}{path}")


@pytest.mark.slow
async def test_a_token_that_is_refused_during_a_reading_is_read_again(
    hub: Source, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def expire(path: str, first: int) -> int:
        if path.endswith("/model.safetensors") and first > len(LARGE) // 2:
            with suppress(FileNotFoundError):  # the thread of another range has moved it
                (tmp_path / "new").replace(tmp_path / "token")
            hub.guarded["/"] = ("new",)
        return 0

    (tmp_path / "token").write_text("old")
    (tmp_path / "new").write_text("new")
    monkeypatch.setenv("HF_ENDPOINT", hub.url(""))
    hub.refusing, hub.guarded["/"] = expire, ("old",)
    async with node_in(tmp_path / "data", monkeypatch, hub.url("")) as node:
        assert LARGE in await node.published(f"hf://{REPOSITORY}")
    assert {"Bearer old", "Bearer new"} <= tokens_at(hub)


@pytest.mark.slow
@pytest.mark.system
def test_the_library_renews_a_login_that_has_expired(hub: Source, tmp_path: Path) -> None:
    pytest.importorskip("huggingface_hub")
    (tmp_path / "token").write_text("old")
    saved = "[login]\nhf_token = old\nrefresh_token = lasting\nexpires_at = 1700000000\n"
    (tmp_path / "stored_tokens").write_text(saved)
    hub.files["/oauth/token"] = json.dumps({"access_token": "new", "expires_in": 86400}).encode()
    hub.received["/oauth/token"] = b""
    hub.guarded = dict.fromkeys(("/api/", f"/{REPOSITORY}/"), ("new",))
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.env |= {"HF_ENDPOINT": hub.url(""), "HF_TOKEN_PATH": str(tmp_path / "token")}
        at = fleet.tracker("serve").at
        done = fleet.call("push", f"hf://{REPOSITORY}", "model:1", "--at", at)
        assert done.code == 0, done.final
    assert b"refresh_token=lasting" in hub.received["/oauth/token"]
