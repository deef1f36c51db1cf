"""google-auth, azure-identity and botocore get tokens from stand-ins for their servers.

Each test runs in a network namespace that has only loopback."""

from __future__ import annotations

import asyncio
import base64
import ctypes
import json
import os
import random
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from yarl import URL

from strew.client.push.request import Push
from strew.client.share import shared
from strew.client.share_request import Share
from strew.content.reference import Address
from strew.errors import ConfigurationError, DeniedError, StrewError, UnavailableError
from strew.limits.backoff import Backoff
from strew.mirrors.sources.reading import retries
from strew.settings.config import load
from tests.client.listening import Heard
from tests.mirrors.sources.clouds import (
    Store,
    granted,
    look_up,
    own_environment,
    printing,
    refusal,
    store,
)
from tests.mirrors.sources.readings import MARK, node_in
from tests.security.certificates.issued import Issuer
from tests.support.programs import program

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(os.geteuid() != 0, reason="needs a network namespace"),
]

__all__ = ["own_environment", "store"]

CLONE_NEWNET = 0x40000000

each_cloud = pytest.mark.parametrize("scheme", ["s3", "gs", "az"])


@pytest.fixture(autouse=True)
def only_loopback(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The threads and processes that the test starts inherit the namespace. The test fails if a
    library has looked for any other host."""
    monkeypatch.setattr(retries, "BACKOFF", Backoff(0.001, 0.001))
    monkeypatch.setattr(socket, "getaddrinfo", resolve := mock.Mock(wraps=socket.getaddrinfo))
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net", "rb") as own:
        assert libc.unshare(CLONE_NEWNET) == 0
        try:
            subprocess.run([program("ip"), "link", "set", "lo", "up"], check=True)
            yield
        finally:
            assert libc.setns(own.fileno(), CLONE_NEWNET) == 0
    assert {call.args[0] for call in resolve.call_args_list} <= {"127.0.0.1"}


@cache
def rsa_key() -> tuple[rsa.RSAPrivateKey, bytes]:
    private = rsa.generate_private_key(65537, 2048)
    return private, private.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


@pytest.fixture
async def with_tls(store: Store, tmp_path: Path) -> AsyncIterator[str]:
    """The host and port of the same server with TLS. SSL_CERT_FILE names its authority."""
    files = Issuer(tmp_path / "ca").files("login", "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    server = RawTestServer(store.handle)
    await server.start_server(ssl=context)
    async with server:
        os.environ["SSL_CERT_FILE"] = str(files.ca)
        yield f"127.0.0.1:{server.port}"


def use_machine_of(scheme: str, url: str) -> None:
    """Let the store and the server for the machine's own identity be at this URL."""
    os.environ.update(
        {
            "s3": {"AWS_ENDPOINT_URL": url, "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}/token"},
            "gs": {"GOOGLE_BASE_URL": url, "GCE_METADATA_HOST": URL(url).authority},
            "az": {"AZURE_STORAGE_ENDPOINT": url, "AZURE_POD_IDENTITY_AUTHORITY_HOST": url},
        }[scheme]
    )
    del os.environ["AZURE_MSI_ENDPOINT"]


def use_google_file(url: str, path: Path, content: dict[str, Any]) -> None:
    path.write_text(json.dumps(content))
    os.environ.update(GOOGLE_APPLICATION_CREDENTIALS=str(path), GOOGLE_BASE_URL=url)


# --- which login is used -------------------------------------------------------------------------


async def test_the_default_credentials_of_google(store: Store, tmp_path: Path) -> None:
    os.environ["CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE"] = f"{store.url}/storage/v1/"
    with pytest.raises(StrewError, match="no credentials"):
        await look_up("gs://models/a")
    os.environ["GCE_METADATA_HOST"] = URL(store.url).authority
    assert await store.shown_for("gs://models/a") == "Bearer issued"

    os.environ["CLOUDSDK_CONFIG"] = str(tmp_path)
    (tmp_path / "application_default_credentials.json").write_text('{"type": "another"}')
    with pytest.raises(ConfigurationError, match="type another"):
        await look_up("gs://models/a")
    with mock.patch.dict(os.environ, GOOGLE_SKIP_SIGNATURE="true"):
        assert await store.shown_for("gs://models/a") == ""

    private, key = rsa_key()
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


@pytest.mark.parametrize("kind", ["file", "url", "impersonation", "workforce", "impersonated"])
async def test_the_keyless_logins_of_google(
    kind: str, store: Store, with_tls: str, tmp_path: Path
) -> None:
    (tmp_path / "subject").write_text("of-the-job")
    account = f"https://{with_tls}/v1/projects/-/serviceAccounts/a@b.test:generateAccessToken"
    common = {"audience": "//pool.test/ci", "token_url": f"{store.url}/v1/token"}
    federated = common | {
        "type": "external_account",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "credential_source": {"file": str(tmp_path / "subject")},
    }
    user = {"client_id": "c", "client_secret": "s", "refresh_token": "of-the-job"}
    source = user | {"type": "authorized_user", "token_uri": common["token_url"]}
    impersonation = {"service_account_impersonation_url": account}
    files: dict[str, dict[str, Any]] = {
        "file": federated,
        "url": federated | {"credential_source": {"url": f"{store.url}/subject"}},
        "impersonation": federated | impersonation,
        "workforce": common | user | {"type": "external_account_authorized_user"},
        "impersonated": impersonation
        | {"type": "impersonated_service_account", "source_credentials": source},
    }
    use_google_file(store.url, tmp_path / "login", files[kind])
    store.answer = lambda one: web.Response(text="of-the-job") if one.path == "/subject" else None
    store.grant = lambda one: granted("account" if "a@b.test" in one.path else "own")
    wanted = "account" if kind.startswith("imperson") else "own"
    assert await store.shown_for("gs://models/a") == f"Bearer {wanted}"
    assert "of-the-job" in store.forms[0][1].values()
    assert store.forms[-1][0].headers.get("Authorization") == "Bearer own" or wanted == "own"


@pytest.mark.parametrize(
    ("variables", "header", "parameter"),
    [
        ("AZURE_POD_IDENTITY_AUTHORITY_HOST AZURE_CLIENT_ID", "Metadata", "client_id"),
        ("AZURE_MSI_ENDPOINT AZURE_MSI_RESOURCE_ID", "Metadata", "msi_res_id"),
        ("AZURE_IDENTITY_ENDPOINT AZURE_OBJECT_ID", "Metadata", "object_id"),
        ("IDENTITY_ENDPOINT AZURE_CLIENT_ID", "Metadata", "client_id"),
        ("IDENTITY_ENDPOINT IDENTITY_HEADER AZURE_CLIENT_ID", "X-Identity-Header", "client_id"),
        ("MSI_ENDPOINT MSI_SECRET AZURE_CLIENT_ID", "Secret", "clientid"),
    ],
)
async def test_the_managed_identities_of_azure(
    store: Store, variables: str, header: str, parameter: str
) -> None:
    server, *others = variables.split()
    del os.environ["AZURE_MSI_ENDPOINT"]
    os.environ.update(dict.fromkeys(others, "given"), AZURE_STORAGE_ENDPOINT=store.url)
    os.environ[server] = f"{store.url}/token"
    assert await store.shown_for("az://models/a") == "Bearer issued"
    [(request, _)] = store.forms
    assert request.headers[header] in ("true", "given") and request.query[parameter] == "given"


async def test_azure_arc_names_the_key_that_cannot_be_read(store: Store) -> None:
    challenge = {"WWW-Authenticate": "Basic realm=/missing/of-this-test.key"}
    store.grant = lambda _: web.Response(status=401, headers=challenge)
    os.environ.update(IDENTITY_ENDPOINT=f"{store.url}/token", IMDS_ENDPOINT=store.url)
    os.environ["AZURE_STORAGE_ENDPOINT"] = store.url
    with pytest.raises(ConfigurationError, match=r"of-this-test\.key': No such file"):
        await look_up("az://models/a")


async def test_google_gets_a_certificate_as_the_subject(
    store: Store, with_tls: str, tmp_path: Path
) -> None:
    files = Issuer(tmp_path / "workloads").files("job", "127.0.0.1")
    workload = {"cert_path": str(files.certificate), "key_path": str(files.key)}
    (tmp_path / "config").write_text(json.dumps({"cert_configs": {"workload": workload}}))
    source = {"certificate": {"certificate_config_location": str(tmp_path / "config")}}
    login = {"type": "external_account", "audience": "//pool.test/ci", "credential_source": source}
    login["subject_token_type"] = "urn:ietf:params:oauth:token-type:mtls"
    use_google_file(
        store.url, tmp_path / "login", login | {"token_url": f"https://{with_tls}/token"}
    )
    assert await store.shown_for("gs://models/a") == "Bearer issued"
    [shown] = json.loads(store.forms[0][1]["subject_token"])
    assert shown in "".join(files.certificate.read_text().split())


@pytest.mark.parametrize("sends_chain", [False, True])
async def test_a_certificate_for_azure(
    store: Store, with_tls: str, tmp_path: Path, sends_chain: bool
) -> None:
    (private, key), name = rsa_key(), x509.Name.from_rfc4514_string("CN=own")
    times = datetime(2020, 1, 1, tzinfo=UTC), datetime(2099, 1, 1, tzinfo=UTC)
    building = x509.CertificateBuilder(name, name, private.public_key(), 1, *times)
    certificate = building.sign(private, hashes.SHA256())
    (tmp_path / "own").write_bytes(key + certificate.public_bytes(serialization.Encoding.PEM))
    found = {
        f"{kind}_endpoint": f"https://{with_tls}/t/{kind}" for kind in ("token", "authorization")
    }
    found["issuer"] = f"https://{with_tls}/t/v2.0"
    store.answer = lambda one: web.json_response(found) if "openid" in one.path else None
    os.environ["AZURE_CLIENT_SEND_CERTIFICATE_CHAIN"] = str(sends_chain)
    os.environ.update(AZURE_STORAGE_ENDPOINT=store.url, AZURE_AUTHORITY_HOST=with_tls)
    os.environ.update(AZURE_TENANT_ID="t", AZURE_CLIENT_ID="c")
    os.environ["AZURE_CLIENT_CERTIFICATE_PATH"] = str(tmp_path / "own")
    assert await store.shown_for("az://models/a") == "Bearer issued"
    header, claims, _ = store.forms[0][1]["client_assertion"].split(".")
    assert ("x5c" in json.loads(base64.urlsafe_b64decode(f"{header}=="))) == sends_chain
    assert json.loads(base64.urlsafe_b64decode(f"{claims}=="))["sub"] == "c"
    del os.environ["SSL_CERT_FILE"]
    with pytest.raises(ConfigurationError, match=r"certificate of 127\.0\.0\.1 is not trusted"):
        await look_up("az://models/a")


# --- errors --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("scheme", "status", "kind"),
    [
        *((scheme, status, DeniedError) for scheme in ("gs", "az") for status in (400, 403)),
        *((scheme, status, UnavailableError) for scheme in ("gs", "az") for status in (429, 503)),
        ("gs", 404, DeniedError),
        ("az", 404, UnavailableError),
        ("az", 410, UnavailableError),
        ("s3", 403, DeniedError),
        ("s3", 503, UnavailableError),
    ],
)
async def test_an_outage_of_a_token_server_differs_from_a_refusal(
    store: Store, scheme: str, status: int, kind: type[StrewError], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("botocore.utils.ContainerMetadataFetcher.SLEEP_TIME", 0)
    use_machine_of(scheme, store.url)
    said = {"error": "the_cause", "refresh_token": "hunter2"}
    store.grant = lambda _: web.json_response(said, status=status)
    with pytest.raises(kind, match=f"no credentials: .*answered {status}") as failed:
        await look_up(f"{scheme}://models/a")
    assert "the_cause" in failed.value.message or scheme == "s3"
    assert "hunter2" not in failed.value.message and "SKIP_SIGNATURE" in failed.value.hint


@pytest.mark.parametrize(
    ("status", "kind", "words"),
    [
        (503, UnavailableError, "answered 503"),
        (429, UnavailableError, "answered 429"),
        (404, ConfigurationError, "no credentials for S3"),
    ],
)
async def test_a_busy_metadata_service_of_ec2_differs_from_a_missing_role(
    store: Store, status: int, kind: type[StrewError], words: str
) -> None:
    os.environ.update(AWS_ENDPOINT_URL=store.url, AWS_EC2_METADATA_SERVICE_ENDPOINT=store.url)
    del os.environ["AWS_EC2_METADATA_DISABLED"]
    store.answer = lambda _: web.Response(status=status)
    with pytest.raises(kind, match=words):
        await look_up("s3://models/a")


async def test_a_copy_waits_for_a_token_server_only_with_a_deadline(store: Store) -> None:
    use_machine_of("gs", store.url)
    store.grant = lambda _: web.Response(status=503) if len(store.forms) < 12 else granted("late")
    request = Share(push=Push(source="gs://models/a"), listen=Address("127.0.0.1", 0))
    with pytest.raises(UnavailableError, match="answered 503"):
        async with shared(request, load().settings, Heard()):
            pass
    async with shared(request, load().settings, Heard(), within_s=60.0) as offer:
        assert offer.manifest.size_bytes == len(b"content")


@pytest.mark.guard("Secrets stay private")
@pytest.mark.parametrize("scheme", ["gs", "az"])
@pytest.mark.parametrize("name", ["access_token", "other_token"])
async def test_an_answer_that_cannot_be_used_is_not_quoted(
    store: Store, scheme: str, name: str
) -> None:
    use_machine_of(scheme, store.url)
    store.grant = lambda _: web.json_response({name: "hunter2" * 5})
    with pytest.raises(DeniedError, match=r"answered 200, but .* gave no token \(") as failed:
        await look_up(f"{scheme}://models/a")
    assert "hunter2" not in failed.value.message


async def test_a_library_that_fails_after_its_first_request_gives_its_reason(
    store: Store, tmp_path: Path
) -> None:
    file = {"type": "external_account", "audience": "a", "subject_token_type": "t"}
    source = {
        "url": f"{store.url}/token",
        "format": {"type": "json", "subject_token_field_name": "v"},
    }
    content = file | {"token_url": f"{store.url}/token", "credential_source": source}
    use_google_file(store.url, tmp_path / "login", content)
    with pytest.raises(DeniedError, match="Unable to parse subject_token"):
        await look_up("gs://models/a")


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ({"private_key": "hunter2", "client_email": "a@b.test"}, "private_key in PEM format"),
        ({"type": "authorized_user", "client_secret": "hunter2"}, "missing fields"),
        ({"type": "impersonated_service_account"}, "service_account_impersonation_url"),
        ({"type": "external_account", "credential_source": {"file": "/missing"}}, "/missing"),
    ],
)
async def test_an_unusable_file_of_google_is_explained(
    store: Store, tmp_path: Path, content: dict[str, Any], cause: str
) -> None:
    common = {"audience": "a", "subject_token_type": "t", "token_url": f"{store.url}/token"}
    use_google_file(store.url, tmp_path / "login", common | content)
    with pytest.raises(ConfigurationError, match=f"login' gave no token.*{cause}") as failed:
        await look_up("gs://models/a")
    assert "hunter2" not in failed.value.message and not store.seen


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("echo 'the cause' >&2; exit 1", "the cause"),
        ("""echo '{"accessToken": "hunter2"}'""", "Unexpected output"),
    ],
)
async def test_a_failure_of_the_command_az_is_explained(
    store: Store, tmp_path: Path, script: str, cause: str
) -> None:
    printing(tmp_path / "az").write_text(f"#!/bin/sh\n{script}")
    os.environ.update(AZURE_STORAGE_ENDPOINT=store.url, AZURE_STORAGE_AUTH_MODE="login")
    with pytest.raises(ConfigurationError, match=f"'az' gave no token.*{cause}") as failed:
        await look_up("az://models/a")
    assert "hunter2" not in failed.value.message


# --- a long reading ------------------------------------------------------------------------------


class Expiring:
    """One object. Its token expires without notice after each fifth of it, three times."""

    def __init__(self, scheme: str, content: bytes) -> None:
        self.expiries = self.sent_bytes = 0
        self._scheme, self._content = scheme, content
        self._refused: set[str] = set()
        """The ranges that have not been asked for again. No token expires meanwhile."""

    def grant(self, _request: web.BaseRequest) -> web.Response:
        return granted(f"number-{self.expiries}")

    def answer(self, request: web.BaseRequest) -> web.Response:
        headers, size_bytes = request.headers, len(self._content)
        span = headers.get("Range", "")
        shown = headers.get("X-Amz-Security-Token") or headers["Authorization"]
        if not shown.endswith(f"number-{self.expiries}"):
            self._refused.add(span)
            return refusal(400, "ExpiredToken") if self._scheme == "s3" else refusal(401, "Expired")
        self._refused.discard(span)
        if not span:
            assert request.method == "HEAD"
            return web.Response(headers={"ETag": '"1"', "Content-Length": str(size_bytes)})
        first, body = request.http_range.start, self._content[request.http_range]
        self.sent_bytes += len(body)
        if not self._refused and self.expiries < min(3, self.sent_bytes * 5 // size_bytes):
            self.expiries += 1
        sent = {
            "ETag": '"1"',
            "Content-Range": f"bytes {first}-{first + len(body) - 1}/{size_bytes}",
        }
        return web.Response(status=206, body=body, headers=sent)


@pytest.mark.slow
@each_cloud
@pytest.mark.parametrize("failures", [0, 8])
async def test_a_push_survives_three_expiries_of_its_token(
    scheme: str, failures: int, store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before each token, its server may fail more often than one request is tried."""
    monkeypatch.setattr("botocore.utils.ContainerMetadataFetcher.SLEEP_TIME", 0)
    monkeypatch.setattr("botocore.utils.ContainerMetadataFetcher.RETRY_ATTEMPTS", 1)
    content = random.Random(1).randbytes(48 << 20)
    bucket = Expiring(scheme, content)
    store.answer = bucket.answer
    store.grant = lambda request: (
        web.Response(status=503) if len(store.forms) % (failures + 1) else bucket.grant(request)
    )
    use_machine_of(scheme, store.url)
    async with node_in(tmp_path / "data", monkeypatch) as node:
        is_same = await node.published(f"{scheme}://models/w", is_patient=True) == content
    assert is_same and bucket.expiries == 3 and len(store.forms) == 4 * (failures + 1)
    assert bucket.sent_bytes <= MARK * len(content)
