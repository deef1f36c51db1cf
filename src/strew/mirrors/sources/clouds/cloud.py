"""How this machine reaches a bucket. `aws`, `gcs` and `azure` find that out for their clouds."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal

from yarl import URL

from strew.errors import ConfigurationError, DeniedError
from strew.mirrors.sources.clouds.credentials import LogIn
from strew.mirrors.sources.http.upstream import Allowed
from strew.mirrors.sources.http.web import REASON_CHARS_MAX
from strew.mirrors.sources.login_policy import LoginPolicy


@dataclass(frozen=True, slots=True, kw_only=True)
class BucketAccess:
    """The settings for one bucket. Only `log_in` and `relocated` make requests or run programs."""

    scheme: Literal["s3", "gs", "az"]
    bucket: str
    endpoint: URL
    url: str
    """The URL of the bucket. The URL of an object is this, a slash and its key."""
    service: str
    """Tells this bucket from others of the same name."""
    upstreams: tuple[str, ...]
    """The names of which --mirror-upstream must allow one. A refusal recommends the last. With
    credentials, the host of a public cloud is not among them: it is often listed for public
    downloads, which must not open private buckets."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Headers that are sent with each request."""
    asks_for_checksums: bool = False
    """Whether the store names checksums only on request, and may be asked."""
    authorities: str = field(default="", repr=False)
    """Certificates that are trusted besides those of the system."""
    log_in: LogIn = field(repr=False)
    credentials_hint: str
    relocated: Callable[[str], BucketAccess | None] = lambda region: None
    """Gives other settings after the first request was invalid: those for the bucket's region,
    which the answer may have named, or with the project that pays."""
    warnings: tuple[str, ...] = ()
    """Warnings that name the settings that are left out."""

    def check(self, allowed: Allowed) -> None:
        """Raise DeniedError unless the bucket is allowed. Whoever started this process said where
        the store is, so its address is not checked."""
        *others, recommended = self.upstreams
        for name in others:
            with suppress(DeniedError):
                allowed.check_host(name)
                return
        allowed.check_host(recommended)


def in_brackets(*texts: str) -> str:
    """The first lines of what a server or a program has said, to be added to a message."""
    said = ": ".join(text.strip().splitlines()[0] for text in texts if text.strip())
    return f" ({said[:REASON_CHARS_MAX]!a})" if said else ""


def is_on(text: str | None) -> bool:
    """Whether the value of a variable means true."""
    return (text or "").lower() in ("true", "1", "yes", "y", "on")


def skips_login(policy: LoginPolicy, variable: str) -> bool:
    """Whether requests go without credentials, by the policy or by a cloud's own variable."""
    return policy is LoginPolicy.ANONYMOUS or is_on(os.environ.get(variable))


def credentials_hint(policy: LoginPolicy, variable: str, *, personal: str, named: str) -> str:
    """The hint that says where the credentials come from. `variable` turns them off."""
    if policy is LoginPolicy.ANONYMOUS:
        return "no credentials were sent"
    sources = personal if policy is LoginPolicy.PERSONAL else named
    return f"it uses {sources}; set {variable} to true to use none"


def first_of(environ: Mapping[str, str], *names: str) -> str:
    """The value of the first of these variables that has one."""
    return next(filter(None, map(environ.get, names)), "")


def endpoint_from(text: str, service: str) -> URL:
    """Parse the URL of an endpoint. Raises ConfigurationError, which does not quote the text, as
    that may have a secret."""
    try:
        url = URL(text.rstrip("/"))
    except ValueError:
        url = URL()
    if url.scheme not in ("http", "https") or not url.host or url.query_string:
        raise ConfigurationError(
            f"the endpoint of {service} on that machine is not valid",
            hint="write https://HOST or https://HOST:PORT/PATH",
        )
    return url
