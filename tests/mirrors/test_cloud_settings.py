"""The settings of each cloud's own tools decide where a request goes, and with what credentials."""

from __future__ import annotations

import json
import os
import random
import re
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from yarl import URL

from strew.errors import ConfigurationError, DeniedError, StrewError
from strew.mirrors.sources import buckets
from strew.mirrors.sources.buckets import access_to, at_bucket
from strew.mirrors.sources.remote import Remote
from strew.mirrors.sources.upstream import Allowed, Upstream

obstore = pytest.importorskip("obstore")
botocore_session = pytest.importorskip("botocore.session")

KEYS = {"AWS_ACCESS_KEY_ID": "variable", "AWS_SECRET_ACCESS_KEY": "made-up"}
NOWHERE = "127.0.0.1:1"


@pytest.fixture(autouse=True)
def own_environment(tmp_path: Path) -> Iterator[None]:
    """No settings of whoever runs the tests, and no library asks a real metadata service."""
    (tmp_path / ".aws").mkdir()
    environ = {"HOME": str(tmp_path), "PATH": str(tmp_path), "AWS_EC2_METADATA_DISABLED": "true"}
    environ |= {"GCE_METADATA_HOST": NOWHERE, "GCE_METADATA_IP": NOWHERE}
    environ |= dict.fromkeys(("AWS_METADATA_ENDPOINT", "AZURE_MSI_ENDPOINT"), f"http://{NOWHERE}")
    with mock.patch.dict(os.environ, environ, clear=True):
        yield


class Store:
    """Has every object, unless `answer` says otherwise, and keeps the requests."""

    def __init__(self) -> None:
        self.url = ""
        self.seen: list[web.BaseRequest] = []
        self.answer: Callable[[web.BaseRequest], web.Response | None] = lambda _: None

    async def handle(self, request: web.BaseRequest) -> web.Response:
        self.seen.append(request)
        if "token" in request.path:
            expires = {"expires_in": 3600, "expires_on": "4000000000"}
            return web.json_response({"access_token": "issued", **expires})
        headers = {"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        answer = self.answer(request)
        return web.Response(body=b"content", headers=headers) if answer is None else answer

    async def shown_for(self, address: str) -> str:
        await look_up(address)
        return self.seen[-1].headers.get("Authorization", "")


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    store = Store()
    async with RawTestServer(store.handle) as server:
        store.url = f"http://127.0.0.1:{server.port}"
        yield store


async def look_up(address: str) -> Remote:
    upstream = Upstream(Allowed(["127.0.0.1"]), lambda _: None)
    try:
        return await at_bucket(upstream, address)
    finally:
        await upstream.close()


def printing(path: Path, **values: object) -> Path:
    """A program that prints JSON."""
    path.write_text(f"#!/bin/sh\necho '{json.dumps(values)}'\n")
    path.chmod(0o755)
    return path


def printing_keys(path: Path, name: str, **more: str) -> Path:
    return printing(path, Version=1, AccessKeyId=name, SecretAccessKey="made-up", **more)


# --- AWS -----------------------------------------------------------------------------------------


def draw_settings(chance: random.Random, home: Path) -> None:
    def some(*choices: Any) -> list[Any]:
        return [choice for choice in choices if chance.random() < 0.25]

    config = ["[services own]\ns3 =\n  endpoint_url = https://services.test/below"]
    credentials = []
    for name in ("default", "work"):
        region = chance.choice(("eu-west-1", "us-east-1", "cn-north-1", "aws-global"))
        config += ["[default]" if name == "default" else f"[profile {name}]"]
        config += [f"aws_access_key_id = config-{name}\naws_secret_access_key = made-up"]
        config += some(
            f"region = {region}",
            f"endpoint_url = https://{name}.test:9000/",
            "services = own",
            "use_dualstack_endpoint = true",
            "ignore_configured_endpoint_urls = true",
            f"credential_process = {printing_keys(home / name, name, SessionToken='printed')}",
        )
        config += [f"s3 =\n  addressing_style = {chance.choice(('auto', 'path', 'virtual'))}"]
        credentials += some(f"[{name}]\naws_access_key_id = file-{name}\naws_secret_access_key = x")
    (home / ".aws/config").write_text("\n".join(config))
    (home / ".aws/credentials").write_text("\n".join(credentials))
    for variables in some(
        KEYS,
        {"AWS_SESSION_TOKEN": "exported"},
        {chance.choice(("AWS_PROFILE", "AWS_DEFAULT_PROFILE")): "work"},
        {"AWS_DEFAULT_REGION": "us-west-2"},
        {"AWS_ENDPOINT_URL": "http://192.0.2.1:9000"},
        {"AWS_ENDPOINT_URL_S3": "https://variable.test"},
        {"AWS_USE_FIPS_ENDPOINT": chance.choice(("true", "false"))},
    ):
        os.environ.update(variables)


def request_of_botocore(bucket: str) -> Any:
    """The request as it would be sent; None if botocore refuses the settings."""
    from botocore.awsrequest import AWSResponse
    from botocore.exceptions import BotoCoreError

    requests = []

    def answer(request: Any, **_: Any) -> Any:
        requests.append(request)
        return AWSResponse(request.url, 200, {}, mock.Mock(stream=lambda: ()))

    try:
        client = botocore_session.Session().create_client("s3")
        client.meta.events.register("before-send", answer)
        client.head_object(Bucket=bucket, Key="a/b c")
    except BotoCoreError:
        return None
    return requests[0]


@pytest.mark.parametrize("seed", range(55, 75))
def test_endpoint_addressing_and_credentials_are_those_of_botocore(
    seed: int, tmp_path: Path
) -> None:
    """The library reads variables too, so its signed URL is compared, not what strew gives it."""
    chance = random.Random(seed)
    draw_settings(chance, tmp_path)
    bucket = chance.choice(("models", "models", "my_models", "my.models", "Models"))
    if (theirs := request_of_botocore(bucket)) is None:
        with pytest.raises(ConfigurationError, match="AWS settings"):
            access_to(f"s3://{bucket}")
        return
    ours = URL(obstore.sign(access_to(f"s3://{bucket}").open(), "HEAD", "a/b c", timedelta(1)))
    reachable = theirs.url.replace(f"{bucket}.192.0.2.1:9000", f"192.0.2.1:9000/{bucket}")
    assert str(ours.with_query(None)) == reachable
    key, _, region, *_ = ours.query["X-Amz-Credential"].split("/")
    assert re.search(rf"={key}/\d+/{region}/s3/", theirs.headers["Authorization"].decode())
    token = "X-Amz-Security-Token"
    assert ours.query.get(token, "") == theirs.headers.get(token, b"").decode()


async def test_variables_of_the_library_and_of_the_command_count_too(store: Store) -> None:
    os.environ.update(KEYS, AWS_ENDPOINT=store.url, AWS_REGION="own", AWS_DEFAULT_REGION="other")
    assert "/own/s3/" in await store.shown_for("s3://models/a")
    os.environ.update(AWS_SKIP_SIGNATURE="true", AWS_VIRTUAL_HOSTED_STYLE_REQUEST="true")
    assert await store.shown_for("s3://models/a") == ""
    assert [request.path for request in store.seen] == ["/models/a", "/a"]


@pytest.mark.parametrize("status", [301, 400])
async def test_a_bucket_in_another_region_is_found(store: Store, status: int) -> None:
    def answer(request: web.BaseRequest) -> web.Response | None:
        if "/eu-west-1/" in request.headers.get("Authorization", ""):
            return None
        return web.Response(status=status, headers={"x-amz-bucket-region": "eu-west-1"})

    store.answer = answer
    os.environ.update(KEYS, AWS_ENDPOINT_URL=store.url)
    assert (await look_up("s3://models/a")).size_bytes == len("content")


async def test_a_role_needs_neither_a_region_nor_the_command(store: Store, tmp_path: Path) -> None:
    (tmp_path / ".aws/config").write_text(
        "[default]\nrole_arn = arn:aws:iam::123456789012:role/reader\nsource_profile = own\n"
        "[profile own]\naws_access_key_id = own\naws_secret_access_key = made-up"
    )
    granted = (
        "<Response><AssumeRoleResult><Credentials><AccessKeyId>role</AccessKeyId>"
        "<SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>"
        "<Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult></Response>"
    )
    store.answer = lambda request: web.Response(text=granted) if request.method == "POST" else None
    os.environ["AWS_ENDPOINT_URL"] = store.url
    assert "=role/" in await store.shown_for("s3://models/a")


def test_credentials_are_renewed_before_they_expire(tmp_path: Path) -> None:
    soon = (datetime.now(UTC) + timedelta(minutes=8)).isoformat()
    (tmp_path / ".aws/config").write_text(f"[default]\ncredential_process = {tmp_path}/keys")
    credentials = access_to("s3://models").credentials
    for name in ("first", "second"):
        printing_keys(tmp_path / "keys", name, Expiration=soon)
        assert credentials and credentials()["access_key_id"] == name


async def test_a_profile_is_never_ignored(store: Store, tmp_path: Path) -> None:
    (tmp_path / ".aws/config").write_text(
        "[profile mfa]\nrole_arn = arn\nmfa_serial = 1\ns3 =\n  max_bandwidth = 1MB/s\n"
        "[profile fails]\ncredential_process = /bin/sh -c 'echo hunter2 >&2; exit 1'\n"
        "[profile empty]\n[profile ca]\nca_bundle = /missing"
    )
    for name, reason in {
        "other": "other.* not be found",
        "fails": "'fails' gave no credentials",
        "empty": "has no credentials",
        "ca": "CA bundle '/missing'",
        "mfa": "needs the command 'aws'",
    }.items():
        os.environ.update(AWS_PROFILE=name, AWS_ENDPOINT_URL=store.url)
        with pytest.raises(ConfigurationError, match=reason) as refused:
            await look_up("s3://models/a")
        assert not re.search(r"hunter2|\*\*\*", f"{refused.value} {refused.value.hint}")
    assert not store.seen
    printing_keys(tmp_path / "aws", "command")
    assert "max_bandwidth" in (await look_up("s3://models/a")).warnings[0]
    assert "=command/" in store.seen[0].headers["Authorization"]


async def test_credentials_that_never_come_are_reported(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    ended = threading.Event()
    monkeypatch.setattr(buckets, "CREDENTIALS_WITHIN_S", 0.01)
    monkeypatch.setattr(buckets.Access, "open", lambda _: ended.wait(60))
    os.environ.update(STORAGE_EMULATOR_HOST=store.url)
    with pytest.raises(ConfigurationError, match="no credentials within"):
        await look_up("gs://models/a")
    ended.set()


# --- Google and Azure ----------------------------------------------------------------------------


async def test_the_default_credentials_of_google(store: Store, tmp_path: Path) -> None:
    os.environ["CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE"] = f"{store.url}/storage/v1/"
    with pytest.raises(StrewError, match="no credentials"):
        await look_up("gs://models/a")
    os.environ["GCE_METADATA_HOST"] = URL(store.url).authority
    assert await store.shown_for("gs://models/a") == "Bearer issued"

    os.environ["CLOUDSDK_CONFIG"] = str(tmp_path)
    (tmp_path / "application_default_credentials.json").write_text('{"type": "external_account"}')
    with pytest.raises(ConfigurationError, match="'external_account'"):
        await look_up("gs://models/a")

    key = rsa.generate_private_key(65537, 2048).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    account = {"type": "service_account", "private_key_id": "1", "client_email": "a@b.test"}
    (tmp_path / "key").write_text(json.dumps(account | {"private_key": key.decode()}))
    os.environ["GOOGLE_APPLICATION_CREDENTIALS"] = str(tmp_path / "key")
    assert (await store.shown_for("gs://models/a")).startswith("Bearer ey")  # it signs its own
    os.environ["STORAGE_EMULATOR_HOST"] = URL(store.url).authority
    assert await store.shown_for("gs://models/a") == ""


async def test_the_credentials_of_azure_from_last_to_first(store: Store, tmp_path: Path) -> None:
    address = "az://models/a"
    with pytest.raises(ConfigurationError, match="storage account"):
        await look_up(address)
    os.environ.update(AZURE_STORAGE_ACCOUNT="own", AZURE_STORAGE_SERVICE_ENDPOINT=store.url)
    os.environ.update(AZURE_MSI_ENDPOINT=f"{store.url}/token", AZURE_CONFIG_DIR=str(tmp_path))
    assert await store.shown_for(address) == "Bearer issued"

    (tmp_path / "azureProfile.json").write_text('{"subscriptions": [{"user": {}}]}')
    ends = "2099-01-01 00:00:00.000000"
    printing(tmp_path / "az", accessToken="login", tokenType="Bearer", expiresOn=ends)
    assert await store.shown_for(address) == "Bearer login"

    os.environ.update(AZURE_TENANT_ID="tenant", AZURE_CLIENT_ID="c", AZURE_CLIENT_SECRET="s")
    os.environ.update(AZURE_AUTHORITY_HOST=store.url)
    assert await store.shown_for(address) == "Bearer issued"
    assert store.seen[-2].path.startswith("/tenant/")

    os.environ["AZURE_STORAGE_SAS_TOKEN"] = "?sv=1&sig=a%2Bb"
    assert await store.shown_for(address) == "" and store.seen[-1].query["sig"] == "a+b"
    os.environ["AZURE_STORAGE_KEY"] = "bWFkZS11cA=="
    assert (await store.shown_for(address)).startswith("SharedKey own:")
    os.environ["AZURE_STORAGE_AUTH_MODE"] = "login"
    assert await store.shown_for(address) == "Bearer login"
    os.environ["AZURE_STORAGE_CONNECTION_STRING"] = f"BlobEndpoint={store.url}/other"
    assert await store.shown_for(address) == "" and store.seen[-1].path_qs == "/other/models/a"


async def test_an_error_does_not_quote_a_shared_access_signature(store: Store) -> None:
    store.answer = lambda _: web.Response(status=400)
    text = f"BlobEndpoint={store.url};SharedAccessSignature=sig=hunter2"
    os.environ["AZURE_STORAGE_CONNECTION_STRING"] = text
    with pytest.raises(StrewError, match="400") as error:
        await look_up("az://models/a")
    assert store.seen[0].query["sig"] == "hunter2" and "hunter2" not in str(error.value)


@pytest.mark.parametrize(
    ("scheme", "host"),
    [
        ("s3", "s3.amazonaws.com"),
        ("gs", "storage.googleapis.com"),
        ("az", "own.blob.core.windows.net"),
    ],
)
def test_a_bucket_is_allowed_by_its_name(scheme: str, host: str) -> None:
    os.environ.update(AZURE_STORAGE_ACCOUNT="own", AWS_REGION="eu-west-1")
    access = access_to(f"{scheme}://models")
    access.check(Allowed([f"models.{host}"]))
    with pytest.raises(DeniedError) as refused:
        access.check(Allowed([f"other.{host}", *([host] if scheme != "s3" else [])]))
    assert refused.value.hint.endswith(f" models.{host}")


@pytest.mark.parametrize("status", [403, 400])
async def test_an_empty_object_is_no_file_while_the_listing_below_it_fails(
    store: Store, status: int
) -> None:
    """Azure Data Lake and blobfuse give each folder an empty object of its own name."""

    def answer(request: web.BaseRequest) -> web.Response:
        headers = {"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        if request.method == "HEAD":
            return web.Response(headers=headers | {"Content-Length": "0"})
        return web.Response(status=status)

    store.answer = answer
    os.environ.update(STORAGE_EMULATOR_HOST=store.url)
    with pytest.raises(DeniedError if status == 403 else StrewError):
        await look_up("gs://models/llama")
    assert store.seen[-1].query["prefix"] == "llama/"
