"""The account, endpoint and credentials for Azure Blob Storage, from the variables of the command
`az` and of Azure's SDKs."""

from __future__ import annotations

import base64
import hmac
import os
import re
import shutil
from email.utils import formatdate
from functools import partial
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

from aiohttp import hdrs
from yarl import URL

from strew import clocks
from strew.errors import ConfigurationError
from strew.mirrors.sources.clouds.cloud import (
    BucketAccess,
    credentials_hint,
    endpoint_from,
    first_of,
    is_on,
    skips_login,
)
from strew.mirrors.sources.clouds.credentials import (
    ANONYMOUS,
    LogIn,
    RequestSigner,
    fixed,
    with_token,
)
from strew.mirrors.sources.login_policy import LoginPolicy

AZURE_SUFFIX = "core.windows.net"
CONNECTION_STRING = "AZURE_STORAGE_CONNECTION_STRING"
API_VERSION = "2023-11-03"

_OTHER_SUFFIXES = (".core.usgovcloudapi.net", ".core.chinacloudapi.cn", ".storage.azure.net")
_SKIP = "AZURE_SKIP_SIGNATURE"
_LEFT_OUT = ("AZURE_USERNAME",)


class _Account(NamedTuple):
    """A storage account and its credentials. `log_in` counts if there is neither a key nor a shared
    access signature."""

    name: str
    endpoint: str
    log_in: LogIn
    key: str = ""
    signature: str = ""


def access_to(container: str, policy: LoginPolicy = LoginPolicy.NAMED) -> BucketAccess:
    """Read this machine's settings for an Azure container. Call it in a thread. Raises
    ConfigurationError if the settings cannot be used."""
    text = os.environ.get(CONNECTION_STRING)
    account = _from_connection_string(text) if text else _from_variables(policy)
    endpoint = endpoint_from(account.endpoint, "Azure Blob Storage")
    host = endpoint.host or ""
    name = account.name or endpoint.name or host.partition(".")[0]
    log_in = account.log_in
    if is_unsigned := skips_login(policy, _SKIP):
        log_in = fixed(ANONYMOUS)
    elif account.key:
        log_in = fixed(_with_key(name, account.key))
    elif account.signature:
        log_in = fixed(_with_signature(account.signature))
    own = f"{container.removeprefix('$')}.{host}"
    needs_name = host.endswith(f".{AZURE_SUFFIX}") or (
        host.endswith(_OTHER_SUFFIXES) and not is_unsigned
    )
    return BucketAccess(
        scheme="az",
        bucket=container,
        endpoint=endpoint,
        url=str(endpoint / container),
        service=f"{host}/{name}",
        upstreams=(own,) if needs_name else (own, host),
        headers={"x-ms-version": API_VERSION},
        log_in=log_in,
        credentials_hint=credentials_hint(
            policy,
            _SKIP,
            personal="AZURE_* variables, 'az login' or its managed identity",
            named="AZURE_* variables or its managed identity, and 'az login' only with "
            "AZURE_STORAGE_AUTH_MODE=login",
        ),
        warnings=tuple(f"{name} is not used" for name in _LEFT_OUT if os.environ.get(name)),
    )


def _value(*names: str) -> str:
    return first_of(os.environ, *names)


def _from_connection_string(text: str) -> _Account:
    """The account in a connection string. Nothing else is read, because credentials in other
    variables may be those of another account."""
    pairs = (part.partition("=") for part in text.strip("\"' \n").split(";"))
    fields = {key.strip().lower(): value.strip() for key, _, value in pairs}
    if is_on(fields.get("usedevelopmentstorage")):
        raise _no_shorthand("UseDevelopmentStorage")
    name = fields.get("accountname", "")
    endpoint = fields.get("blobendpoint") or _endpoint_of(
        name,
        fields.get("defaultendpointsprotocol", "https"),
        fields.get("endpointsuffix", AZURE_SUFFIX),
    )
    key, signature = fields.get("accountkey", ""), fields.get("sharedaccesssignature", "")
    return _Account(name, endpoint, fixed(ANONYMOUS), key, signature)


def _from_variables(policy: LoginPolicy) -> _Account:
    if is_on(_value("AZURE_STORAGE_USE_EMULATOR")):
        raise _no_shorthand("AZURE_STORAGE_USE_EMULATOR")
    name = _value("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME")
    endpoint = _value("AZURE_STORAGE_SERVICE_ENDPOINT", "AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT")
    endpoint = endpoint.rstrip("/") or _endpoint_of(name)
    if _value("AZURE_STORAGE_AUTH_MODE").lower() == "login":
        return _Account(name, endpoint, _log_in_as_person)
    key = _value("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY")
    signature = _value("AZURE_STORAGE_SAS_TOKEN", "AZURE_STORAGE_SAS_KEY")
    token = _value("AZURE_STORAGE_TOKEN")
    log_in = fixed(with_token(token)) if token else partial(_log_in, policy)
    return _Account(name, endpoint, log_in, key, signature)


def _log_in(policy: LoginPolicy) -> RequestSigner:
    from strew.mirrors.sources.clouds import azure_tokens

    tenant = _value("AZURE_TENANT_ID", "AZURE_STORAGE_TENANT_ID")
    client = _value("AZURE_CLIENT_ID", "AZURE_STORAGE_CLIENT_ID")
    secret = _value("AZURE_CLIENT_SECRET", "AZURE_STORAGE_CLIENT_SECRET")
    file = _value("AZURE_FEDERATED_TOKEN_FILE", "AZURE_CLIENT_CERTIFICATE_PATH")
    if tenant and client and (file or secret):
        return azure_tokens.of_application(tenant, client, secret)
    wish = _value("AZURE_USE_AZURE_CLI")
    may_look = policy is LoginPolicy.PERSONAL or _value("AZURE_CONFIG_DIR")
    if is_on(wish) if wish else may_look and _is_logged_in():
        return azure_tokens.of_command()
    return azure_tokens.of_machine(client)


def _log_in_as_person() -> RequestSigner:
    from strew.mirrors.sources.clouds import azure_tokens

    return azure_tokens.of_command()


def _with_key(account: str, key: str) -> RequestSigner:
    """Azure's scheme Shared Key, for requests without a body and without conditions."""
    try:
        secret = base64.b64decode(key.strip(), validate=True)
    except ValueError:
        raise ConfigurationError(
            f"the key of the storage account {account!a} is not in base64",
            hint=f"check AZURE_STORAGE_KEY and {CONNECTION_STRING}",
        ) from None

    def sign(method: str, url: URL, headers: dict[str, str]) -> URL:
        headers["x-ms-date"] = formatdate(clocks.unix_s(), usegmt=True)
        lines = [method, *[""] * 10, headers.get(hdrs.RANGE, "")]
        lines += (f"{name}:{headers[name]}" for name in sorted(headers) if name.startswith("x-ms-"))
        lines.append(f"/{account}{url.raw_path}")
        lines += (f"{name}:{text}" for name, text in sorted(url.query.items()))
        digest = hmac.digest(secret, "\n".join(lines).encode(), "sha256")
        headers[hdrs.AUTHORIZATION] = f"SharedKey {account}:{base64.b64encode(digest).decode()}"
        return url

    return RequestSigner(sign)


def _with_signature(signature: str) -> RequestSigner:
    """A signer that adds a shared access signature to URLs. Tools print one with or without a
    question mark and quoting."""
    pairs = (part.partition("=") for part in signature.strip().lstrip("?").split("&") if part)
    query = "&".join(f"{quote(name)}={quote(unquote(text), safe='')}" for name, _, text in pairs)

    def sign(_method: str, url: URL, _headers: dict[str, str]) -> URL:
        return URL(f"{url}{'&' if url.raw_query_string else '?'}{query}", encoded=True)

    return RequestSigner(sign)


def _endpoint_of(account: str, scheme: str = "https", suffix: str = AZURE_SUFFIX) -> str:
    if not re.fullmatch("[a-zA-Z0-9]{3,24}", account):
        raise ConfigurationError(
            "that machine names no valid storage account of Azure",
            hint=f"set AZURE_STORAGE_ACCOUNT or {CONNECTION_STRING} for that process",
        )
    return f"{scheme}://{account}.blob.{suffix}"


def _is_logged_in() -> bool:
    """Whether the command `az` is installed, and its profile file has a user: `az logout` leaves
    the file without one. If this process cannot read the file, neither can the command that it
    would run."""
    folder = os.environ.get("AZURE_CONFIG_DIR") or os.path.expanduser("~/.azure")
    try:
        has_user = b'"user"' in Path(folder, "azureProfile.json").read_bytes()
    except OSError:
        return False
    return has_user and shutil.which("az") is not None


def _no_shorthand(name: str) -> ConfigurationError:
    return ConfigurationError(
        f"strew does not support {name}",
        hint=f"write AccountName, AccountKey and BlobEndpoint in {CONNECTION_STRING}",
    )
