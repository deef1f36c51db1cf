"""The endpoint and credentials for Google Cloud Storage: Application Default Credentials."""

from __future__ import annotations

import base64
import os
from functools import partial
from pathlib import Path

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa

from strew import clocks
from strew.errors import ConfigurationError, UnavailableError
from strew.mirrors.sources.cloud import (
    ANONYMOUS,
    BucketAccess,
    LogIn,
    RequestSigner,
    endpoint_from,
    first_of,
    fixed,
    granted,
    is_on,
    with_token,
)
from strew.mirrors.sources.store_client import StoreClient

GOOGLE_HOST = "storage.googleapis.com"

OWN_TOKEN_S = 3600
"""The life of a token that a service account signs itself. Google accepts no other."""

_SCOPE = "https://www.googleapis.com/auth/cloud-platform"
_METADATA_PATH = "computeMetadata/v1/instance/service-accounts/default/token"
_LEFT_OUT = ("CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT", "GOOGLE_CLOUD_QUOTA_PROJECT")


class _Credentials(msgspec.Struct):
    """The file of a service account or of a user."""

    type: str = ""
    universe_domain: str = "googleapis.com"
    client_email: str = ""
    private_key: str = ""
    private_key_id: str = ""
    client_id: str = ""
    client_secret: str = ""
    refresh_token: str = ""
    token_uri: str = "https://oauth2.googleapis.com/token"


def access_to(bucket: str) -> BucketAccess:
    """Read this machine's settings for a bucket at Google. Call it in a thread. Raises
    ConfigurationError if the settings cannot be used."""
    log_in, credentials = fixed(ANONYMOUS), _Credentials()
    if url := os.environ.get("STORAGE_EMULATOR_HOST", ""):  # the credentials are for Google
        url = url if "://" in url else f"http://{url}"
    elif not is_on(os.environ.get("GOOGLE_SKIP_SIGNATURE")):
        log_in, credentials = _default_credentials()
    url = url or first_of(os.environ, "GOOGLE_BASE_URL", "CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE")
    universe = os.environ.get("GOOGLE_CLOUD_UNIVERSE_DOMAIN") or credentials.universe_domain
    url = url.rstrip("/").removesuffix("/storage/v1") or f"https://storage.{universe}"
    endpoint = endpoint_from(url, "Google Cloud Storage")
    host = endpoint.host or ""
    has_credentials = not is_on(os.environ.get("GOOGLE_SKIP_SIGNATURE"))
    is_public = host == f"storage.{universe}" or host.endswith(".rep.googleapis.com")
    needs_name = host == GOOGLE_HOST or (is_public and has_credentials)
    return BucketAccess(
        scheme="gs",
        bucket=bucket,
        endpoint=endpoint,
        url=str(endpoint / bucket),
        service=host,
        upstreams=(f"{bucket}.{host}",) if needs_name else (f"{bucket}.{host}", host),
        log_in=log_in,
        credentials_hint="it uses GOOGLE_APPLICATION_CREDENTIALS, 'gcloud auth application-default "
        "login' or its service account; set GOOGLE_SKIP_SIGNATURE to true to use none",
        warnings=tuple(f"{name} is not used" for name in _LEFT_OUT if os.environ.get(name)),
    )


def _default_credentials() -> tuple[LogIn, _Credentials]:
    if token := os.environ.get("GOOGLE_BEARER_TOKEN"):
        return fixed(with_token(token)), _Credentials()
    if text := os.environ.get("GOOGLE_SERVICE_ACCOUNT_KEY"):
        return _parsed(os.fsencode(text), "GOOGLE_SERVICE_ACCOUNT_KEY")
    names = ("GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_PATH")
    named = first_of(os.environ, *names, "GOOGLE_APPLICATION_CREDENTIALS")
    folder = os.environ.get("CLOUDSDK_CONFIG") or os.path.expanduser("~/.config/gcloud")
    path = named or os.path.join(folder, "application_default_credentials.json")
    try:
        content = Path(path).read_bytes()
    except OSError as error:
        # A service may be kept out of all home folders. A login there is not meant for it.
        if named or os.path.exists(path):
            raise _unusable(path, error.strerror) from None
        return _of_machine, _Credentials()
    return _parsed(content, path)


def _parsed(content: bytes, name: str) -> tuple[LogIn, _Credentials]:
    try:
        found = msgspec.json.decode(content, type=_Credentials)
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise _unusable(name, "it is not a file of credentials") from None
    if found.type == "authorized_user":
        return partial(_of_user, found), found
    if found.type != "service_account" and (found.type or not found.private_key):
        raise _unusable(name, f"strew does not support the type {found.type[:50]!a}")
    try:
        key = serialization.load_pem_private_key(found.private_key.encode(), None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        key = None  # the library's message may quote the key
    if not isinstance(key, rsa.RSAPrivateKey):
        raise _unusable(name, "its private_key is not an RSA key in PEM format")
    return partial(_of_service_account, found, key), found


def _unusable(name: str, reason: str | None) -> ConfigurationError:
    return ConfigurationError(
        f"cannot use {name!a}: {reason}",
        hint="set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account",
    )


async def _of_service_account(
    account: _Credentials, key: rsa.RSAPrivateKey, _http: StoreClient
) -> RequestSigner:
    """A self-signed JSON Web Token (RFC 7519), which needs no request."""

    def encoded(part: bytes) -> bytes:
        return base64.urlsafe_b64encode(part).rstrip(b"=")

    now_s, email = int(clocks.unix_s()), account.client_email
    header = {"alg": "RS256", "typ": "JWT", "kid": account.private_key_id}
    claims = {"iss": email, "sub": email, "scope": _SCOPE, "iat": now_s, "exp": now_s + OWN_TOKEN_S}
    signed = b".".join(encoded(msgspec.json.encode(part)) for part in (header, claims))
    signature = encoded(key.sign(signed, padding.PKCS1v15(), hashes.SHA256()))
    return with_token(f"{signed.decode()}.{signature.decode()}", OWN_TOKEN_S / 2)


async def _of_user(user: _Credentials, http: StoreClient) -> RequestSigner:
    form = {"grant_type": "refresh_token", "refresh_token": user.refresh_token}
    form |= {"client_id": user.client_id, "client_secret": user.client_secret}
    return await granted(http, endpoint_from(user.token_uri, "Google's tokens"), {}, form)


async def _of_machine(http: StoreClient) -> RequestSigner:
    """The token of the machine or the pod. Its server has a name and, in case DNS fails, an IP."""

    async def ask(variable: str, default: str) -> RequestSigner:
        server = endpoint_from(f"http://{os.environ.get(variable) or default}", variable)
        return await granted(http, server / _METADATA_PATH, {"Metadata-Flavor": "Google"})

    try:
        return await ask("GCE_METADATA_HOST", "metadata.google.internal")
    except UnavailableError:
        if os.environ.get("GCE_METADATA_HOST") and not os.environ.get("GCE_METADATA_IP"):
            raise
    return await ask("GCE_METADATA_IP", "169.254.169.254")
