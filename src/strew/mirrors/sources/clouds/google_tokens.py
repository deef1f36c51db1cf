"""Gets Google's tokens with google-auth. All functions block, and raise as `LogIn` does."""

from __future__ import annotations

import math
import os
from datetime import UTC
from typing import Any

from google.auth import (
    aws,
    compute_engine,
    external_account_authorized_user,
    identity_pool,
    impersonated_credentials,
    pluggable,
)
from google.auth.transport.requests import Request
from google.oauth2 import credentials as users
from google.oauth2 import service_account
from yarl import URL

from strew.errors import StrewError, UnavailableError
from strew.mirrors.sources.clouds.cloud import endpoint_from
from strew.mirrors.sources.clouds.credentials import RequestSigner, with_token
from strew.mirrors.sources.clouds.token_session import TokenSession, asking

_SCOPES = ["https://www.googleapis.com/auth/cloud-platform"]
_HINT = "check GOOGLE_APPLICATION_CREDENTIALS, or run 'gcloud auth application-default login'"


class _Machine(compute_engine.Credentials):
    def _retrieve_info(self, request: Any) -> None:
        """Do not ask for the account's address. Some proxies of the service give only tokens."""


def from_file(name: str, info: dict[str, Any]) -> RequestSigner:
    """The token for the content of a file of credentials."""
    with asking(ascii(name), _HINT) as session:
        return _refreshed(_credentials_in(info), session)


def of_machine() -> RequestSigner:
    """The token of the machine or the pod. Its server has a name and, in case DNS fails, an IP."""
    try:
        return _from_metadata("GCE_METADATA_HOST", "metadata.google.internal")
    except UnavailableError as error:
        if os.environ.get("GCE_METADATA_HOST") and not os.environ.get("GCE_METADATA_IP"):
            raise
        try:
            return _from_metadata("GCE_METADATA_IP", "169.254.169.254")
        except StrewError:
            raise error from None


def _from_metadata(variable: str, default: str) -> RequestSigner:
    server = endpoint_from(f"http://{os.environ.get(variable) or default}", variable)

    def redirect(url: URL) -> URL:
        return server.join(url.relative()) if url.scheme == "http" else url

    with asking("the metadata service", _HINT, redirect) as session:
        return _refreshed(_Machine(), session)  # type: ignore[no-untyped-call,unused-ignore]


def _refreshed(credentials: Any, session: TokenSession) -> RequestSigner:
    credentials.refresh(Request(session))
    expiry = credentials.expiry
    return with_token(
        credentials.token, expiry.replace(tzinfo=UTC).timestamp() if expiry else math.inf
    )


def _credentials_in(info: dict[str, Any]) -> Any:
    """The library's own function for this would also ask Google for the project."""
    match info.get("type") or "service_account":
        case "service_account":
            return _service_account(info)
        case "authorized_user":
            user = users.Credentials.from_authorized_user_info(info)
            return user.with_token_uri(info["token_uri"]) if info.get("token_uri") else user
        case "external_account":
            source = info.get("credential_source") or {}
            module: Any = aws if "environment_id" in source else identity_pool
            module = pluggable if "executable" in source else module
            return module.Credentials.from_info(info, scopes=_SCOPES)
        case "external_account_authorized_user":
            return external_account_authorized_user.Credentials.from_info(info)
        case "impersonated_service_account":
            url = info["service_account_impersonation_url"]
            return impersonated_credentials.Credentials(
                _credentials_in(info["source_credentials"]),
                url.rpartition("/")[2].partition(":")[0],
                _SCOPES,
                info.get("delegates"),
                iam_endpoint_override=url,
            )
        case other:
            raise ValueError(f"strew does not support the type {other}")


def _service_account(info: dict[str, Any]) -> Any:
    """It signs its own tokens, which needs no request."""
    try:
        return service_account.Credentials.from_service_account_info(
            {"token_uri": "", **info}, scopes=_SCOPES, always_use_jwt_access=True
        )
    except (ValueError, TypeError, LookupError):  # their messages may quote the key
        raise ValueError("it lacks client_email, or a private_key in PEM format") from None
