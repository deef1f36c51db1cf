"""A command uses its user's logins, a service those that are named, and a scoped token none."""

import json
import os
from contextlib import aclosing
from pathlib import Path

import pytest

from strew.errors import DeniedError, StrewError
from strew.mirrors.sources.buckets.buckets import Buckets
from strew.mirrors.sources.http.upstream import Allowed
from strew.mirrors.sources.hub.models import at_hub
from strew.mirrors.sources.hub.repositories import HubCaller, HubRepository, Repositories
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.retries import ONCE
from tests.mirrors.hub import COMMIT, FILES, REPOSITORY, publish, serving_hub
from tests.mirrors.sources.clouds import Store, printing
from tests.mirrors.sources.clouds import own_environment as own_environment
from tests.mirrors.sources.clouds import store as store

pytestmark = pytest.mark.guard("A service lends no login that was not named to it")

KEYS = "aws_access_key_id = personal\naws_secret_access_key = made-up\n"


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def log_in(tool: str, home: Path, store: Store) -> tuple[str, dict[str, str]]:
    """Save a login as a tool does. Returns an address, and the variables that name the login."""
    os.environ["AWS_ENDPOINT_URL"] = os.environ["GOOGLE_BASE_URL"] = store.url
    os.environ.update(AZURE_STORAGE_ACCOUNT="account", AZURE_STORAGE_SERVICE_ENDPOINT=store.url)
    match tool:
        case "aws keys":
            write(path := home / ".aws/credentials", f"[default]\n{KEYS}")
            return "s3://models/a", {"AWS_SHARED_CREDENTIALS_FILE": str(path)}
        case "aws program":
            keys = printing(home / "keys", Version=1, AccessKeyId="personal", SecretAccessKey="x")
            write(home / ".aws/config", f"[default]\ncredential_process = {keys}")
            return "s3://models/a", {"AWS_PROFILE": "default"}
        case "boto":
            write(path := home / ".boto", f"[Credentials]\n{KEYS}")
            return "s3://models/a", {"BOTO_CONFIG": str(path)}
        case "gcloud":
            user = dict.fromkeys(("client_id", "client_secret", "refresh_token"), "made-up")
            user |= {"type": "authorized_user", "token_uri": f"{store.url}/token"}
            path = home / ".config/gcloud/application_default_credentials.json"
            write(path, json.dumps(user))
            return "gs://models/a", {"GOOGLE_APPLICATION_CREDENTIALS": str(path)}
    write(home / ".azure/azureProfile.json", '{"subscriptions": [{"user": {}}]}')
    printing(home / "az", accessToken="personal", expires_on=4_000_000_000)
    return "az://models/a", {"AZURE_CONFIG_DIR": str(home / ".azure")}


async def read(address: str, policy: LoginPolicy):
    async with aclosing(Buckets(Allowed(["127.0.0.1"]))) as buckets:
        return await buckets.remote(address, policy=policy)


@pytest.mark.slow
@pytest.mark.parametrize("tool", ["aws keys", "aws program", "boto", "gcloud", "az"])
async def test_the_login_of_a_cloud(store: Store, tmp_path: Path, tool: str, monkeypatch) -> None:
    monkeypatch.setattr("strew.mirrors.sources.buckets.object_stores._FIRST_LOGIN", ONCE)
    address, naming = log_in(tool, tmp_path, store)
    await read(address, LoginPolicy.PERSONAL)
    assert store.seen[-1].headers["Authorization"]
    store.seen.clear()
    with pytest.raises(StrewError) as refused:
        await read(address, LoginPolicy.NAMED)
    assert not store.seen
    assert any(name in str(refused.value) for name in ("AWS_PROFILE", "GOOGLE_APP", "AUTH_MODE"))
    os.environ.update(naming)
    named = await read(address, LoginPolicy.NAMED)
    assert store.seen[-1].headers["Authorization"]
    anonymous = await read(address, LoginPolicy.ANONYMOUS)
    assert "Authorization" not in store.seen[-1].headers
    assert anonymous.mark != named.mark, "the keys of the cache are made of the marks"


async def test_a_mirror_reads_with_its_users_login_only_for_that_user(tmp_path: Path) -> None:
    write(tmp_path / ".cache/huggingface/token", "hf_personal")
    with serving_hub() as hub:
        os.environ["HF_ENDPOINT"] = hub.url("")
        publish(hub, COMMIT, FILES, gated="manual")
        repositories, model = Repositories(hub.url("")), HubRepository("models", REPOSITORY)

        async def location(token: str):
            snapshot = await repositories.snapshot(model, "main", HubCaller(token))
            return snapshot.location(await snapshot.file("config.json"))

        try:
            assert (await location("hf_personal")).token == "hf_personal"
            with pytest.raises(DeniedError, match="HF_TOKEN_PATH"):
                await location("hf_other")
        finally:
            await repositories.close()


async def test_a_hub_that_does_not_say_what_is_gated_shares_nothing_with_the_anonymous() -> None:
    with serving_hub() as hub:
        publish(hub, COMMIT, FILES, gated=None)
        repositories, address = Repositories(hub.url("")), f"hf://{REPOSITORY}"
        try:
            callers = HubCaller("hf_named", is_machine=True), HubCaller(is_machine=True)
            one, other = [await at_hub(repositories, address, c, as_cache=False) for c in callers]
            assert one.mark != other.mark
        finally:
            await repositories.close()
