"""All kinds of sources that one process reads from."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from strew.content.reference import BUCKET_SCHEMES, unknown_scheme
from strew.content.selection import EVERYTHING, Selection
from strew.errors import UsageError
from strew.mirrors.sources.buckets.buckets import Buckets
from strew.mirrors.sources.http.signed_urls import without_signature
from strew.mirrors.sources.http.upstream import Allowed, Upstream, url_from
from strew.mirrors.sources.http.urls import Urls
from strew.mirrors.sources.hub.hub_token import renewed_token
from strew.mirrors.sources.hub.models import at_hub, parse_address
from strew.mirrors.sources.hub.repositories import HubCaller, Repositories
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.remote import Remote
from strew.mirrors.sources.reading.retries import LONG, Patience, retried
from strew.mirrors.sources.reading.stored_first import FindStored
from strew.settings.settings import Settings
from strew.tasks import in_thread

_RATE_LIMITS_ONLY = Patience(1, LONG.limited_s)
"""Retries only after rate limits. Each request to a hub is retried already, but only as long as its
clients would wait."""


def lasting_part(address: str) -> str:
    """What stays of a valid address from one version to the next: it has neither the revision of a
    model nor the signature of a URL."""
    scheme = address.partition("://")[0].lower()
    if scheme == "hf":
        parsed = parse_address(address)
        return f"hf://{parsed.repository.name}/{parsed.path}"
    is_url = scheme in ("http", "https")
    return str(without_signature(url_from(address))) if is_url else address.rstrip("/")


class Sources:
    """All kinds of sources of one process. It must be created inside the event loop, and closed.
    `on_bytes` is told what sources send. Files of hubs and buckets that `find_stored` finds are not
    read from there. `policy` says which logins they are read with."""

    def __init__(
        self,
        settings: Settings,
        on_bytes: Callable[[int], None],
        find_stored: FindStored | None = None,
        policy: LoginPolicy = LoginPolicy.NAMED,
    ) -> None:
        self._policy = policy
        hosts = settings.mirror_upstream
        self.upstream = Upstream(Allowed(hosts), on_bytes)
        self.urls = Urls(self.upstream)
        self._buckets = Buckets(self.upstream.allowed, on_bytes, find_stored)
        self.repositories = Repositories(
            settings.hf_upstream, hosts, on_bytes, find_stored, policy=policy
        )
        self._published = {
            each: Repositories(
                settings.hf_upstream, hosts, on_bytes, find_stored, always_asks=True, policy=each
            )
            for each in (policy, LoginPolicy.ANONYMOUS)
        }
        """The repositories for what is to be published: no earlier answer names its commit."""

    async def close(self) -> None:
        """End all requests."""
        await self.urls.close()
        await self._buckets.aclose()
        await self.repositories.close()
        for repositories in self._published.values():
            await repositories.close()
        await self.upstream.close()

    async def remote(
        self,
        address: str,
        *,
        publishes: bool,
        is_anonymous: bool = False,
        sha256: str = "",
        file_name: str = "",
        hf_cache: bool = False,
        selection: Selection = EVERYTHING,
    ) -> Remote:
        """What is at an address. Private repositories are read only for a caller that `publishes`,
        and no login is used for one that also `is_anonymous`. Raises SourceRefused if the source
        refuses, NotFoundError if nothing is selected, or another StrewError if it cannot be
        read."""
        policy = LoginPolicy.ANONYMOUS if is_anonymous else self._policy
        scheme = address.partition("://")[0].lower()
        if hf_cache and scheme != "hf":
            raise UsageError("--hf-cache is for hf:// addresses")
        if scheme == "hf":
            repositories = self._published[policy] if publishes else self.repositories
            token = await renewed_token(repositories.base, policy)
            caller = HubCaller(token, is_machine=True) if publishes else HubCaller()
            finding = partial(
                at_hub, repositories, address, caller, as_cache=hf_cache, selection=selection
            )
            return await retried(finding, _RATE_LIMITS_ONLY)
        if scheme in BUCKET_SCHEMES:
            return await self._buckets.remote(address, selection, policy)
        remote = await self._at_server(scheme, address, sha256, file_name, policy)
        try:
            part = await in_thread(replace(remote, warnings=()).selected, selection)
            return replace(part, warnings=remote.warnings + part.warnings)
        except BaseException:
            await remote.aclose()
            raise

    async def _at_server(
        self, scheme: str, address: str, sha256: str, name: str, policy: LoginPolicy
    ) -> Remote:
        if scheme not in ("http", "https"):
            raise unknown_scheme(scheme)
        try:
            url = url_from(address)
        except ValueError:
            raise UsageError("the address is not a valid URL") from None
        return await self.urls.remote(url, sha256, name, policy)
