"""The account, endpoint and credentials for Azure Blob Storage, from the variables of the command
`az`. The library itself finds service principals, and workload and managed identities."""

from __future__ import annotations

import os
import re
import shutil
from functools import partial
from pathlib import Path

from strew.errors import ConfigurationError
from strew.mirrors.sources.cloud import Access, endpoint_from, first_of, is_on

AZURE_SUFFIX = "core.windows.net"
CONNECTION_STRING = "AZURE_STORAGE_CONNECTION_STRING"

_LEFT_OUT = ("AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_USERNAME")


def access_to(container: str) -> Access:
    """To be called in a thread. Raises ConfigurationError if the settings cannot be used."""
    text = os.environ.get(CONNECTION_STRING)
    config = _from_connection_string(text) if text else _from_variables()
    endpoint = endpoint_from(config["endpoint"], "Azure Blob Storage")
    host = endpoint.host or ""
    config["account_name"] = config["account_name"] or endpoint.name or host.partition(".")[0]
    own = f"{container.removeprefix('$')}.{host}"
    return Access(
        kind="AzureStore",
        bucket=container,
        endpoint=endpoint,
        service=f"{host}/{config['account_name']}",
        # An account may be listed for public downloads, which must not open private containers.
        upstreams=(own,) if host.endswith(f".{AZURE_SUFFIX}") else (own, host),
        config={key: value for key, value in config.items() if value},
        credentials_hint="it uses AZURE_* variables, 'az login' or its managed identity; "
        "set AZURE_SKIP_SIGNATURE to true to use none",
        warnings=tuple(f"{name} is not used" for name in _LEFT_OUT if os.environ.get(name)),
    )


def _from_connection_string(text: str) -> dict[str, str]:
    """It stands alone: credentials in other variables may be those of another account."""
    pairs = (part.partition("=") for part in text.strip("\"' \n").split(";"))
    fields = {key.strip().lower(): value.strip() for key, _, value in pairs}
    if is_on(fields.get("usedevelopmentstorage")):
        raise _no_shorthand("UseDevelopmentStorage")
    account = fields.get("accountname", "")
    endpoint = fields.get("blobendpoint") or _endpoint_of(
        account,
        fields.get("defaultendpointsprotocol", "https"),
        fields.get("endpointsuffix", AZURE_SUFFIX),
    )
    config = {"account_name": account, "endpoint": endpoint.rstrip("/"), "use_emulator": "false"}
    secret = _secret(fields.get("accountkey", ""), fields.get("sharedaccesssignature", ""))
    return config | (secret or {"skip_signature": "true"})


def _from_variables() -> dict[str, str]:
    value = partial(first_of, os.environ)
    if is_on(value("AZURE_STORAGE_USE_EMULATOR")):
        raise _no_shorthand("AZURE_STORAGE_USE_EMULATOR")
    account = value("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME")
    endpoint = value("AZURE_STORAGE_SERVICE_ENDPOINT", "AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT")
    config = {"account_name": account, "endpoint": endpoint.rstrip("/") or _endpoint_of(account)}
    if value("AZURE_STORAGE_AUTH_MODE").lower() == "login":
        return config | {"use_azure_cli": "true", "credential_type": "azure_cli"}
    if _is_logged_in() and not value("AZURE_USE_AZURE_CLI"):
        config["use_azure_cli"] = "true"  # the library prefers the credentials in variables
    key = value("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY")
    return config | _secret(key, value("AZURE_STORAGE_SAS_TOKEN"))


def _secret(key: str, signature: str) -> dict[str, str]:
    if key:
        return {"credential_type": "access_key", "account_key": key}
    return {"credential_type": "sas_token", "sas_key": signature} if signature else {}


def _endpoint_of(account: str, scheme: str = "https", suffix: str = AZURE_SUFFIX) -> str:
    if not re.fullmatch("[a-zA-Z0-9]{3,24}", account):
        raise ConfigurationError(
            "that machine names no valid storage account of Azure",
            hint=f"set AZURE_STORAGE_ACCOUNT or {CONNECTION_STRING} for that process",
        )
    return f"{scheme}://{account}.blob.{suffix}"


def _is_logged_in() -> bool:
    """`az logout` leaves the file, without a user."""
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
