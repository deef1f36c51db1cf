"""The parameters of a URL that only sign it or limit its time, and select no content."""

from __future__ import annotations

import hashlib
import math
import re
from datetime import UTC, datetime

from yarl import URL

_SIGNING = {
    # S3 and its likes, Google Cloud Storage
    "X-Amz-Signature": "X-Amz-(Algorithm|Credential|Date|Expires|SignedHeaders|Security-Token)",
    "X-Goog-Signature": "X-Goog-(Algorithm|Credential|Date|Expires|SignedHeaders)",
    # their earlier forms, CloudFront, Cloud CDN
    "Signature": "Expires|(AWS|OSS)AccessKeyId|GoogleAccessId|x-amz-security-token|Key-Pair-Id"
    "|KeyName|Policy",
    # Azure
    "sig": "s(v|s|rt|p|t|e|ip|pr|r|i|koid|ktid|kt|ke|ks|kv)",
}
"""By the parameter that has a signature: the others that belong to it, and select no content."""

_PROVING = "sig|signature|hmac|expires|expiry|__token__|hdnts|auth_key"
"""The usual names in links that servers sign in their own ways."""

_PROVING_BESIDE = "token|jwt|md5|nonce"
"""Parameters that may select a content, unless one in `_PROVING` shows that the link is signed."""


def without_signature(url: URL) -> URL:
    """The URL without the parameters of its signature; itself if it has none of a known kind."""
    patterns = [f"{name}|{_SIGNING[name]}" for name in _names_in(url) & set(_SIGNING)]
    return _without(url, re.compile("|".join(patterns))) if patterns else url


def resource_at(last: URL, requested: URL) -> str:
    """Names the resource to which the redirects of a request have led; empty for the requested one.
    It is a digest, as the link may have a secret of an unknown kind."""
    unsigned = _unsigned(last)
    if unsigned == _unsigned(requested):
        return ""
    return hashlib.sha256(str(unsigned).encode()).hexdigest()[:32]


def valid_for_s(url: URL, now_unix_s: float) -> float:
    """For how long a signed URL says that it works; infinite if it does not say that."""
    query = {name.lower(): value for name, value in url.query.items()}
    try:
        for prefix in ("x-amz-", "x-goog-"):
            if lifetime := query.get(f"{prefix}expires"):
                signed = query.get(f"{prefix}date")
                return int(lifetime) + (_unix_s(signed) - now_unix_s if signed else 0.0)
        if "sig" in query and "se" in query:
            return _unix_s(query["se"]) - now_unix_s
        return int(query["expires"]) - now_unix_s if "expires" in query else math.inf
    except (ValueError, OverflowError):
        return math.inf


def _unix_s(iso_time: str) -> float:
    moment = datetime.fromisoformat(iso_time)
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()


def _unsigned(url: URL) -> URL:
    is_signed = any(re.fullmatch(_PROVING, name, re.IGNORECASE) for name in _names_in(url))
    proving = re.compile(f"{_PROVING}|{_PROVING_BESIDE}", re.IGNORECASE)
    return _without(without_signature(url), proving) if is_signed else without_signature(url)


def _names_in(url: URL) -> set[str]:
    return {pair.partition("=")[0] for pair in url.raw_query_string.split("&")}


def _without(url: URL, names: re.Pattern[str]) -> URL:
    pairs = url.raw_query_string.split("&")
    query = "&".join(pair for pair in pairs if not names.fullmatch(pair.partition("=")[0]))
    return URL(f"{url.with_query(None)}?{query}".removesuffix("?"), encoded=True)
