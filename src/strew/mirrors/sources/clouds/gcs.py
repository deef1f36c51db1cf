"""The endpoint and credentials for Google Cloud Storage: Application Default Credentials."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from strew.errors import ConfigurationError
from strew.mirrors.sources.clouds.cloud import (
    BucketAccess,
    credentials_hint,
    endpoint_from,
    first_of,
    skips_login,
)
from strew.mirrors.sources.clouds.credentials import ANONYMOUS, RequestSigner, fixed, with_token
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.store.system.textfile import decode_text

GOOGLE_HOST = "storage.googleapis.com"

_SKIP = "GOOGLE_SKIP_SIGNATURE"
_LEFT_OUT = ("CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT",)


def access_to(bucket: str, policy: LoginPolicy = LoginPolicy.NAMED) -> BucketAccess:
    """Read this machine's settings for a bucket at Google. Call it in a thread. Raises
    ConfigurationError if the settings cannot be used."""
    log_in, info = fixed(ANONYMOUS), dict[str, Any]()
    has_credentials = not skips_login(policy, _SKIP)
    if url := os.environ.get("STORAGE_EMULATOR_HOST", ""):  # the credentials are for Google
        url = url if "://" in url else f"http://{url}"
    elif has_credentials:
        if token := os.environ.get("GOOGLE_BEARER_TOKEN"):
            log_in = fixed(with_token(token))
        else:
            log_in, info = partial(_log_in, policy), _default_credentials(policy)[1]
    url = url or first_of(os.environ, "GOOGLE_BASE_URL", "CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE")
    universe = os.environ.get("GOOGLE_CLOUD_UNIVERSE_DOMAIN") or info.get("universe_domain")
    universe = universe or "googleapis.com"
    url = url.rstrip("/").removesuffix("/storage/v1") or f"https://storage.{universe}"
    endpoint = endpoint_from(url, "Google Cloud Storage")
    host = endpoint.host or ""
    is_public = host == f"storage.{universe}" or host.endswith(".rep.googleapis.com")
    needs_name = host == GOOGLE_HOST or (is_public and has_credentials)
    access = BucketAccess(
        scheme="gs",
        bucket=bucket,
        endpoint=endpoint,
        url=str(endpoint / bucket),
        service=host,
        upstreams=(f"{bucket}.{host}",) if needs_name else (f"{bucket}.{host}", host),
        log_in=log_in,
        credentials_hint=credentials_hint(
            policy,
            _SKIP,
            personal="GOOGLE_APPLICATION_CREDENTIALS, 'gcloud auth application-default login' or "
            "its service account",
            named="the file that GOOGLE_APPLICATION_CREDENTIALS names, or its service account",
        ),
        warnings=tuple(f"{name} is not used" for name in _LEFT_OUT if os.environ.get(name)),
    )
    # A project is named only to a bucket that asks for one, because that needs another permission.
    project = os.environ.get("GOOGLE_CLOUD_QUOTA_PROJECT") or info.get("quota_project_id")
    paying = replace(access, headers={"x-goog-user-project": str(project)}) if project else None
    return replace(access, relocated=lambda region: paying)


def _log_in(policy: LoginPolicy) -> RequestSigner:
    from strew.mirrors.sources.clouds import google_tokens

    name, info = _default_credentials(policy)  # again, because a key may have been rotated
    return google_tokens.from_file(name, info) if name else google_tokens.of_machine()


def _default_credentials(policy: LoginPolicy) -> tuple[str, dict[str, Any]]:
    """The name and the content of the file of credentials; both are empty if there is none."""
    if text := os.environ.get("GOOGLE_SERVICE_ACCOUNT_KEY"):
        return _parsed(text.removeprefix("\ufeff"), "GOOGLE_SERVICE_ACCOUNT_KEY")
    names = ("GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_PATH")
    named = first_of(os.environ, *names, "GOOGLE_APPLICATION_CREDENTIALS")
    folder = os.environ.get("CLOUDSDK_CONFIG")
    if not (named or folder or policy is LoginPolicy.PERSONAL):
        return "", {}
    folder = folder or os.path.expanduser("~/.config/gcloud")
    path = named or os.path.join(folder, "application_default_credentials.json")
    try:
        return _parsed(decode_text(Path(path).read_bytes(), path), path)
    except OSError as error:
        # A service may be kept out of all home folders. A login there is not meant for it.
        if named or os.path.exists(path):
            raise _unusable(path, error.strerror) from None
        return "", {}


def _parsed(content: str, name: str) -> tuple[str, dict[str, Any]]:
    with suppress(ValueError):
        if isinstance(info := json.loads(content), dict):
            return name, info
    raise _unusable(name, "it is not a file of credentials")


def _unusable(name: str, reason: str | None) -> ConfigurationError:
    shown = "the path in that variable, which looks like JSON" if "{" in name else ascii(name)
    return ConfigurationError(
        f"cannot use {shown}: {reason}",
        hint="set GOOGLE_APPLICATION_CREDENTIALS to the path of a file that gcloud has written",
    )
