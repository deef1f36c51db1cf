"""The settings of each cloud's own tools decide where a request goes, and with what credentials."""

from __future__ import annotations

import asyncio
import base64
import json
import os
import random
import re
import ssl
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from yarl import URL

from strew.errors import ConfigurationError, DeniedError, StrewError
from strew.mirrors.sources import aws, object_stores
from strew.mirrors.sources.buckets import Buckets, access_to
from strew.mirrors.sources.remote import Remote
from strew.mirrors.sources.upstream import Allowed
from tests.security.certificates.issued import Issuer

botocore_session = pytest.importorskip("botocore.session")

KEYS = {"AWS_ACCESS_KEY_ID": "variable", "AWS_SECRET_ACCESS_KEY": "made-up"}
NOWHERE = "127.0.0.1:1"

shared_loader = cache(botocore_session.create_loader)
"""Each session of botocore would parse megabytes that describe the services, and no settings."""


@pytest.fixture(autouse=True)
def own_environment(tmp_path: Path) -> Iterator[None]:
    """No settings of whoever runs the tests, and no library asks a real metadata service."""
    (tmp_path / ".aws").mkdir()
    environ = {"HOME": str(tmp_path), "PATH": str(tmp_path), "AWS_EC2_METADATA_DISABLED": "true"}
    environ |= {"GCE_METADATA_HOST": NOWHERE, "GCE_METADATA_IP": NOWHERE}
    environ |= dict.fromkeys(("AWS_METADATA_ENDPOINT", "AZURE_MSI_ENDPOINT"), f"http://{NOWHERE}")
    with (
        mock.patch.dict(os.environ, environ, clear=True),
        mock.patch.object(botocore_session, "create_loader", shared_loader),
    ):
        yield


class Store:
    """Has every object, unless `answer` says otherwise, and keeps the requests."""

    def __init__(self) -> None:
        self.url = ""
        self.seen: list[web.BaseRequest] = []
        self.forms: list[tuple[web.BaseRequest, dict[str, Any]]] = []
        """The requests for tokens."""
        self.answer: Callable[[web.BaseRequest], web.Response | None] = lambda _: None

    async def handle(self, request: web.BaseRequest) -> web.Response:
        self.seen.append(request)
        if "token" in request.path:
            self.forms.append((request, dict(await request.post())))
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
    async with aclosing(Buckets(Allowed(["127.0.0.1", "store.test"]))) as buckets:
        return await buckets.remote(address)


async def signed_head(address: str, below: str) -> tuple[str, dict[str, str]]:
    """The URL and the headers of a request for what is below the URL of a bucket."""
    access, headers = access_to(address), dict[str, str]()
    signer = await access.log_in(mock.Mock())
    return str(signer.sign("HEAD", URL(access.url + below, encoded=True), headers)), headers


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
async def test_endpoint_addressing_and_credentials_are_those_of_botocore(
    seed: int, tmp_path: Path
) -> None:
    chance = random.Random(seed)
    draw_settings(chance, tmp_path)
    bucket = chance.choice(("models", "models", "my_models", "my.models", "Models"))
    if (theirs := request_of_botocore(bucket)) is None:
        with pytest.raises(ConfigurationError, match="AWS settings"):
            access_to(f"s3://{bucket}")
        return
    url, headers = await signed_head(f"s3://{bucket}", "/a/b%20c")
    reachable = theirs.url.replace(f"{bucket}.192.0.2.1:9000", f"192.0.2.1:9000/{bucket}")
    assert url == reachable
    key, _, region, *_ = headers["Authorization"].partition("=")[2].split("/")
    assert re.search(rf"={key}/\d+/{region}/s3/", theirs.headers["Authorization"].decode())
    token = "X-Amz-Security-Token"
    assert headers.get(token, "") == theirs.headers.get(token, b"").decode()


async def test_variables_of_other_tools_and_of_the_command_count_too(store: Store) -> None:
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


async def test_an_endpoint_without_tls_is_reached_through_the_proxy(store: Store) -> None:
    proxy = store.url.replace("//", "//user:word@")
    os.environ.update(KEYS, AWS_ENDPOINT_URL="http://store.test:9000", HTTP_PROXY=proxy)
    assert "=variable/" in await store.shown_for("s3://models/a")
    assert store.seen[0].headers["Host"] == "store.test:9000"
    assert store.seen[0].headers["Proxy-Authorization"] == "Basic dXNlcjp3b3Jk"


async def test_a_redirect_to_another_server_carries_no_credentials(store: Store) -> None:
    other = Store()
    async with RawTestServer(other.handle) as server:
        moved = {"Location": f"http://127.0.0.1:{server.port}/a"}
        store.answer = lambda _: web.Response(status=302, headers=moved)
        os.environ.update(KEYS, AWS_ENDPOINT_URL=store.url, AWS_SESSION_TOKEN="t")
        assert (await look_up("s3://models/a")).size_bytes == len("content")
    assert not {"authorization", "x-amz-security-token"} & set(
        map(str.lower, other.seen[0].headers)
    )


async def test_the_authority_in_the_ca_bundle_is_trusted(tmp_path: Path) -> None:
    files = Issuer(tmp_path / "ca").files("store", "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    server = RawTestServer(Store().handle)
    await server.start_server(ssl=context)
    async with server:
        os.environ.update(KEYS, AWS_ENDPOINT_URL=f"https://127.0.0.1:{server.port}")
        with pytest.raises(ConfigurationError, match=r"certificate of 127\.0\.0\.1"):
            await look_up("s3://models/a")
        os.environ["AWS_CA_BUNDLE"] = str(files.ca)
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


async def test_credentials_are_renewed_before_they_expire(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(aws, "CREDENTIALS_LAST_S", 0.0)
    os.environ["AWS_ENDPOINT_URL"] = store.url
    soon = (datetime.now(UTC) + timedelta(minutes=8)).isoformat()
    (tmp_path / ".aws/config").write_text(f"[default]\ncredential_process = {tmp_path}/keys")
    printing_keys(tmp_path / "keys", "first", Expiration=soon)
    async with aclosing(Buckets(Allowed(["127.0.0.1", "store.test"]))) as buckets:
        remote = await buckets.remote("s3://models/a")
        printing_keys(tmp_path / "keys", "second", Expiration=soon)
        assert [piece async for piece in remote.read()] == [b"content"]
    shown = [request.headers["Authorization"] for request in store.seen]
    assert "=first/" in shown[0] and "=second/" in shown[1]


async def test_a_directory_bucket_is_read_in_a_session(store: Store) -> None:
    granted = (
        "<CreateSessionResult><Credentials><AccessKeyId>session</AccessKeyId>"
        "<SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>"
        "<Expiration>2099-01-01T00:00:00Z</Expiration></Credentials></CreateSessionResult>"
    )
    store.answer = lambda request: web.Response(text=granted) if request.query else None
    os.environ.update(KEYS, AWS_ENDPOINT_URL=store.url, AWS_REGION="us-east-1")
    shown = await store.shown_for("s3://models--use1-az4--x-s3/a")
    assert re.search(r"=session/\d+/us-east-1/s3express/.*x-amz-s3session-token", shown)
    assert store.seen[-1].headers["x-amz-s3session-token"] == "t"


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
    monkeypatch.setattr(object_stores, "CREDENTIALS_WITHIN_S", 0.01)
    monkeypatch.setattr(aws, "_credentials", lambda _: ended.wait(60))
    os.environ.update(AWS_ENDPOINT_URL=store.url)
    with pytest.raises(ConfigurationError, match="no credentials within"):
        await look_up("s3://models/a")
    ended.set()


# --- Google and Azure ----------------------------------------------------------------------------


@pytest.mark.slow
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
    with mock.patch.dict(os.environ, GOOGLE_SKIP_SIGNATURE="true"):
        assert await store.shown_for("gs://models/a") == ""

    private = rsa.generate_private_key(65537, 2048)
    key = private.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    account = {"type": "service_account", "private_key_id": "1", "client_email": "a@b.test"}
    (tmp_path / "key").write_text(json.dumps(account | {"private_key": key.decode()}))
    os.environ["GOOGLE_APPLICATION_CREDENTIALS"] = str(tmp_path / "key")
    token = (await store.shown_for("gs://models/a")).removeprefix("Bearer ")  # it signs its own
    header, claims, signature = (base64.urlsafe_b64decode(f"{part}==") for part in token.split("."))
    signed = token.rpartition(".")[0].encode()
    private.public_key().verify(signature, signed, padding.PKCS1v15(), hashes.SHA256())
    assert json.loads(header) == {"alg": "RS256", "typ": "JWT", "kid": "1"}
    said = json.loads(claims)
    assert said["iss"] == said["sub"] == "a@b.test" and said["exp"] - said["iat"] == 3600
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


def identity_at(kind: str, url: str, folder: Path) -> dict[str, str]:
    """The variables for an identity whose tokens come from `url`."""
    account = {"AZURE_STORAGE_ACCOUNT_NAME": "own", "AZURE_STORAGE_ENDPOINT": url}
    application = {"AZURE_TENANT_ID": "t", "AZURE_CLIENT_ID": "c", "AZURE_AUTHORITY_HOST": url}
    (folder / "federated").write_text("assertion")
    federated = {"AZURE_FEDERATED_TOKEN_FILE": str(folder / "federated")}
    managed = {"IDENTITY_ENDPOINT": f"{url}/token", "AZURE_MSI_ENDPOINT": f"{url}/token"}
    return {
        "secret": account | application | {"AZURE_CLIENT_SECRET": "a+b &"},
        "workload": account | application | federated,
        "managed": account | managed | {"AZURE_CLIENT_ID": "c", "IDENTITY_HEADER": "h"},
        "machine": {"GOOGLE_BASE_URL": url, "GCE_METADATA_HOST": URL(url).authority},
    }[kind]


@pytest.mark.system
@pytest.mark.parametrize("kind", ["secret", "workload", "managed", "machine"])
async def test_a_token_is_asked_for_as_another_client_does(
    kind: str, store: Store, tmp_path: Path
) -> None:
    pytest.importorskip("obstore")
    os.environ.update(identity_at(kind, store.url, tmp_path))
    scheme, theirs = ("gs", "GCSStore") if kind == "machine" else ("az", "AzureStore")
    asking = f"from obstore.store import {theirs} as S\n"
    asking += "S('models', client_options={'allow_http': True}).head('a')"
    assert not await (await asyncio.create_subprocess_exec(sys.executable, "-c", asking)).wait()
    assert await store.shown_for(f"{scheme}://models/a") == "Bearer issued"
    names = ("Metadata", "Metadata-Flavor", "X-Identity-Header", "Content-Type")
    first, second = (
        (
            *(request.method, request.path, form, [request.headers.get(name) for name in names]),
            {name: text for name, text in request.query.items() if name != "audience"},
        )
        for request, form in store.forms
    )
    assert first == second


async def test_a_user_of_google_is_told_why_no_token_comes(store: Store, tmp_path: Path) -> None:
    user = {"client_id": "c", "client_secret": "hunter2", "refresh_token": "r"}
    file = user | {"type": "authorized_user", "token_uri": f"{store.url}/token"}
    (tmp_path / "user").write_text(json.dumps(file))
    os.environ.update(GOOGLE_APPLICATION_CREDENTIALS=f"{tmp_path}/user", GOOGLE_BASE_URL=store.url)
    assert await store.shown_for("gs://models/a") == "Bearer issued"
    assert store.forms[0][1] == user | {"grant_type": "refresh_token"}

    (tmp_path / "user").write_text(json.dumps(file | {"token_uri": f"{store.url}/revoked"}))
    store.answer = lambda _: web.json_response({"error": "invalid_grant"}, status=400)
    with pytest.raises(DeniedError, match=r"127\.0\.0\.1 answered 400 \('invalid_grant'\)"):
        await look_up("gs://models/a")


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
        access.check(Allowed([f"other.{host}", host]))
    assert refused.value.hint.endswith(f" models.{host}")


@pytest.mark.guard("security hole")
@pytest.mark.parametrize(
    ("scheme", "host"),
    [
        ("s3", "s3.eu-west-1.amazonaws.com"),
        ("s3", "s3.cn-north-1.amazonaws.com.cn"),
        ("gs", "storage.europe-west3.rep.googleapis.com"),
        ("az", "own.blob.core.usgovcloudapi.net"),
        ("az", "own.blob.core.chinacloudapi.cn"),
        ("az", "own.z1.blob.storage.azure.net"),
    ],
)
def test_a_host_for_public_downloads_gets_no_credentials(scheme: str, host: str) -> None:
    """Only the settings are read. Nothing is sent."""
    for name in ("AWS_ENDPOINT_URL", "GOOGLE_BASE_URL", "AZURE_STORAGE_SERVICE_ENDPOINT"):
        os.environ[name] = f"https://{host}"
    access = access_to(f"{scheme}://models")
    access.check(Allowed([f"models.{host}"]))
    with pytest.raises(DeniedError):
        access.check(Allowed([host]))
    os.environ.update({f"{cloud}_SKIP_SIGNATURE": "true" for cloud in ("AWS", "GOOGLE", "AZURE")})
    access_to(f"{scheme}://models").check(Allowed([host]))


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
