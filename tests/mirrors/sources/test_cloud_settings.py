"""The settings of each cloud's own tools decide where a request goes, and with what credentials."""

from __future__ import annotations

import os
import random
import re
import ssl
from contextlib import aclosing, nullcontext
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

from strew import clocks
from strew.errors import ConfigurationError, DeniedError, StrewError
from strew.mirrors.sources.buckets.buckets import Buckets, access_to
from strew.mirrors.sources.clouds import credentials
from strew.mirrors.sources.http.upstream import Allowed
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.retries import SourceRefused
from tests.mirrors.sources.clouds import Store, botocore_session, look_up, printing, refusal
from tests.mirrors.sources.clouds import own_environment as own_environment
from tests.mirrors.sources.clouds import store as store
from tests.security.certificates.issued import Issuer

KEYS = {"AWS_ACCESS_KEY_ID": "variable", "AWS_SECRET_ACCESS_KEY": "made-up"}


async def signed_head(address: str, below: str) -> tuple[str, dict[str, str]]:
    """The URL and the headers of a request for what is below the URL of a bucket."""
    access, headers = access_to(address, LoginPolicy.PERSONAL), dict[str, str]()
    signer = access.log_in()
    return str(signer.sign("HEAD", URL(access.url + below, encoded=True), headers)), headers


def printing_keys(path: Path, name: str, **more: str) -> Path:
    return printing(path, Version=1, AccessKeyId=name, SecretAccessKey="made-up", **more)


# --- AWS -----------------------------------------------------------------------------------------


def draw_settings(chance: random.Random, home: Path) -> None:
    def some(*choices: Any) -> list[Any]:
        return [choice for choice in choices if chance.random() < 0.25]

    config = ["[services own]\ns3 =\n  endpoint_url = https://services.test/below"]
    keys = []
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
        keys += some(f"[{name}]\naws_access_key_id = file-{name}\naws_secret_access_key = x")
    (home / ".aws/config").write_text("\n".join(config))
    (home / ".aws/credentials").write_text("\n".join(keys))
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


async def test_a_region_that_only_the_body_of_an_error_names_is_followed(store: Store) -> None:
    def answer(request: web.BaseRequest) -> web.Response:
        if "/eu-west-1/" not in request.headers["Authorization"]:
            return refusal(400, "AuthorizationHeaderMalformed", "<Region>eu-west-1</Region>")
        row = "<Contents><Key>m/a</Key><Size>7</Size></Contents>"
        return web.Response(text=f"<ListBucketResult>{row}</ListBucketResult>")

    store.answer = answer
    os.environ.update(KEYS, AWS_ENDPOINT_URL=store.url)
    assert (await look_up("s3://models/m/")).size_bytes == 7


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
    os.environ["AWS_ENDPOINT_URL"] = store.url
    later = (datetime.now(UTC) + timedelta(hours=1)).isoformat()
    (tmp_path / ".aws/config").write_text(f"[default]\ncredential_process = {tmp_path}/keys")
    printing_keys(tmp_path / "keys", "first", Expiration=later)
    async with aclosing(Buckets(Allowed(["127.0.0.1", "store.test"]))) as buckets:
        remote = await buckets.remote("s3://models/a", policy=LoginPolicy.PERSONAL)
        printing_keys(tmp_path / "keys", "second", Expiration=later)
        now_s = clocks.monotonic_s()
        monkeypatch.setattr(credentials, "clocks", mock.Mock(monotonic_s=lambda: now_s + 1800))
        assert [piece async for piece in remote.read()] == [b"content"]
    shown = [request.headers["Authorization"] for request in store.seen]
    assert "=first/" in shown[0] and "=second/" in shown[1]


@pytest.mark.parametrize("is_rotated", [False, True])
async def test_refused_keys_are_read_again_once(
    store: Store, tmp_path: Path, is_rotated: bool
) -> None:
    def write(name: str) -> None:
        keys = f"[default]\naws_access_key_id = {name}\naws_secret_access_key = made-up"
        (tmp_path / ".aws/credentials").write_text(keys)

    def answer(request: web.BaseRequest) -> web.Response | None:
        if request.method == "GET" and "=first/" in request.headers["Authorization"]:
            return refusal(403, "InvalidAccessKeyId")
        return None

    store.answer, os.environ["AWS_ENDPOINT_URL"] = answer, store.url
    write("first")
    async with aclosing(Buckets(Allowed(["127.0.0.1"]))) as buckets:
        remote = await buckets.remote("s3://models/a", policy=LoginPolicy.PERSONAL)
        write("second" if is_rotated else "first")
        with nullcontext() if is_rotated else pytest.raises(DeniedError, match="InvalidAccessKey"):
            assert [piece async for piece in remote.read()] == [b"content"]
    assert [request.method for request in store.seen] == ["HEAD", "GET", "GET"]


@pytest.mark.parametrize("no", ["when_required", "WHEN_REQUIRED"])
async def test_checksums_are_asked_for_unless_the_settings_say_no(store: Store, no: str) -> None:
    os.environ.update(KEYS, AWS_ENDPOINT_URL=store.url)
    await look_up("s3://models/a")
    os.environ["AWS_RESPONSE_CHECKSUM_VALIDATION"] = no
    await look_up("s3://models/a")
    assert [one.headers.get("x-amz-checksum-mode") for one in store.seen] == ["ENABLED", None]


@pytest.mark.parametrize("scheme", ["s3", "gs"])
async def test_a_store_that_lacks_the_api_is_not_waited_for(store: Store, scheme: str) -> None:
    os.environ.update(KEYS, AWS_ENDPOINT_URL=store.url, STORAGE_EMULATOR_HOST=store.url)
    store.answer = lambda _: web.Response(status=501)
    with pytest.raises(StrewError, match="answered 501") as refused:
        await look_up(f"{scheme}://models/a/")
    error = refused.value.for_command() if scheme == "s3" else refused.value
    assert isinstance(error, ConfigurationError) and len(store.seen) == 1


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


# --- Google and Azure ----------------------------------------------------------------------------


@pytest.mark.parametrize("address", ["gs://models/a", "gs://models/a/"])
async def test_a_project_is_named_only_to_a_bucket_whose_requester_pays(
    store: Store, address: str
) -> None:
    def answer(request: web.BaseRequest) -> web.Response | None:
        if request.headers.get("x-goog-user-project") != "mine":
            return refusal(400, "UserProjectMissing")
        row = "<Contents><Key>a/b</Key><Size>7</Size></Contents>"
        listed = web.Response(text=f"<ListBucketResult>{row}</ListBucketResult>")
        return listed if request.query else None

    store.answer = answer
    os.environ.update(GOOGLE_BASE_URL=store.url, GOOGLE_BEARER_TOKEN="given")
    with pytest.raises(DeniedError, match="UserProjectMissing") as refused:
        await look_up(address)
    assert "GOOGLE_CLOUD_QUOTA_PROJECT" in refused.value.hint
    os.environ["GOOGLE_CLOUD_QUOTA_PROJECT"], store.seen = "mine", []
    assert (await look_up(address)).size_bytes == 7
    assert ["x-goog-user-project" in one.headers for one in store.seen] == [False, True]


async def test_a_final_refusal_has_its_exit_code_and_the_settings_that_are_left_out(
    store: Store,
) -> None:
    store.answer = lambda _: refusal(400, "InvalidArgument")
    os.environ.update(GOOGLE_BASE_URL=store.url, GOOGLE_BEARER_TOKEN="given")
    os.environ["CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT"] = "a@b.test"
    with pytest.raises(SourceRefused, match="InvalidArgument") as refused:
        await look_up("gs://models/a/")
    error = refused.value.for_command()
    assert isinstance(error, ConfigurationError) and "SERVICE_ACCOUNT is not used" in error.hint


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
