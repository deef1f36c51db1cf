"""How this machine reaches a bucket. `aws`, `gcs` and `azure` find that out for their clouds."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal

from yarl import URL

from strew.errors import ConfigurationError, DeniedError
from strew.mirrors.sources.upstream import Allowed

if TYPE_CHECKING:
    from obstore.store import ObjectStore

LIBRARY_RETRIES = 3
"""Of each request, within a second or two. A `Source` adds its own, with longer pauses."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """The settings for one bucket. Only `open` and `relocated` make requests or run programs."""

    kind: Literal["S3Store", "GCSStore", "AzureStore"]
    bucket: str
    endpoint: URL
    service: str
    """Tells this bucket from others of the same name."""
    upstreams: tuple[str, ...]
    """The names of which --mirror-upstream must allow one. A refusal recommends the last."""
    config: Mapping[str, str] = field(repr=False)
    """It takes precedence over the variables that the library reads by itself."""
    client_options: Mapping[str, Any] = field(default_factory=dict)
    credentials: Callable[[], Mapping[str, Any]] | None = None
    """None if the library finds them."""
    credentials_hint: str
    relocated: Callable[[], Access | None] = lambda: None
    """Gives the settings for the bucket's region, if the store names another."""
    warnings: tuple[str, ...] = ()
    """They name the settings that are left out."""

    def check(self, allowed: Allowed) -> None:
        """Raise DeniedError unless the bucket is allowed. Whoever started this process said where
        the store is, so its address is not checked."""
        *others, recommended = self.upstreams
        for name in others:
            with suppress(DeniedError):
                allowed.check_host(name)
                return
        allowed.check_host(recommended)

    def open(self) -> ObjectStore:
        """To be called in a thread. Raises ConfigurationError, or an error of the library."""
        import obstore.store

        if self.credentials is not None:
            self.credentials()  # here, so that a failure keeps its message
        store: ObjectStore = getattr(obstore.store, self.kind)(
            self.bucket,
            config=self.config,
            client_options={"allow_http": self.endpoint.scheme == "http", **self.client_options},
            retry_config={"max_retries": LIBRARY_RETRIES},
            credential_provider=self.credentials,
        )
        return store


def is_on(text: str | None) -> bool:
    """Whether the library takes the value of a variable as true."""
    return (text or "").lower() in ("true", "1", "yes", "y", "on")


def first_of(environ: Mapping[str, str], *names: str) -> str:
    """The value of the first of these variables that has one."""
    return next(filter(None, map(environ.get, names)), "")


def endpoint_from(text: str, service: str) -> URL:
    """Raises ConfigurationError, which does not quote the text, as that may have a secret."""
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
