"""The endpoint and credentials for Google Cloud Storage: Application Default Credentials."""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from strew.errors import ConfigurationError
from strew.mirrors.sources.cloud import Access, endpoint_from, first_of

GOOGLE_HOST = "storage.googleapis.com"

_TYPES = ("service_account", "authorized_user")
"""The files of credentials that the library can use."""

_LEFT_OUT = ("CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT", "GOOGLE_CLOUD_QUOTA_PROJECT")


class _Credentials(msgspec.Struct):
    type: str = ""
    universe_domain: str = "googleapis.com"


def access_to(bucket: str) -> Access:
    """To be called in a thread. Raises ConfigurationError if the settings cannot be used."""
    config: dict[str, str] = {}
    credentials = _Credentials()
    if url := os.environ.get("STORAGE_EMULATOR_HOST", ""):
        url = url if "://" in url else f"http://{url}"
        config["skip_signature"] = "true"  # the credentials are for Google
    elif path := _credentials_file():
        credentials = _read(path)
        config["application_credentials"] = str(path)
    url = url or first_of(os.environ, "GOOGLE_BASE_URL", "CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE")
    universe = os.environ.get("GOOGLE_CLOUD_UNIVERSE_DOMAIN") or credentials.universe_domain
    url = url.rstrip("/").removesuffix("/storage/v1") or f"https://storage.{universe}"
    endpoint = endpoint_from(url, "Google Cloud Storage")
    host = endpoint.host or ""
    return Access(
        kind="GCSStore",
        bucket=bucket,
        endpoint=endpoint,
        service=host,
        # Google's host is often listed for public downloads, which must not open private buckets.
        upstreams=(f"{bucket}.{host}",) if host == GOOGLE_HOST else (f"{bucket}.{host}", host),
        config=config | {"base_url": url},
        credentials_hint="it uses GOOGLE_APPLICATION_CREDENTIALS, 'gcloud auth application-default "
        "login' or its service account; set GOOGLE_SKIP_SIGNATURE to true to use none",
        warnings=tuple(f"{name} is not used" for name in _LEFT_OUT if os.environ.get(name)),
    )


def _credentials_file() -> Path | None:
    if named := os.environ.get("GOOGLE_APPLICATION_CREDENTIALS"):
        return Path(named)
    folder = os.environ.get("CLOUDSDK_CONFIG") or os.path.expanduser("~/.config/gcloud")
    path = Path(folder, "application_default_credentials.json")
    return path if os.path.exists(path) else None


def _read(path: Path) -> _Credentials:
    hint = "set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account"
    try:
        found = msgspec.json.decode(path.read_bytes(), type=_Credentials)
    except OSError as error:
        reason = error.strerror
    except (msgspec.DecodeError, UnicodeDecodeError):
        reason = "it is not a file of credentials"
    else:
        if found.type in _TYPES:
            return found
        reason = f"strew does not support the type {found.type[:50]!a}"
    raise ConfigurationError(f"cannot use {str(path)!a}: {reason}", hint=hint)
