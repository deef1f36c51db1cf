"""Passes on what the node learns about names: to the trusted keys, and to the downloads that follow
names."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from strew import clocks
from strew.agent.artifacts.contents.cached import CachedSwarms
from strew.agent.artifacts.retention.retention import Retention
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.install.images import Prefetches
from strew.agent.install.installer import Installer
from strew.errors import DiskError
from strew.logs import Logger
from strew.node import Obtain, TrustChanged, Withdrawn
from strew.protocol.messages import Invited, Voided
from strew.protocol.publication import Publication
from strew.security.members.protection import Protection
from strew.security.members.trusting import Trusting

_log = Logger(__name__)


class NameEvents:
    """Routes the node's events about names."""

    def __init__(
        self,
        driver: Driver,
        names: KnownNames,
        trusting: Trusting,
        retention: Retention,
        cached: CachedSwarms,
        installer: Installer,
        prefetches: Prefetches,
        protection: Protection,
    ) -> None:
        self._driver = driver
        self._trusting = trusting
        self._retention = retention
        self._cached = cached
        self._installer = installer
        self._names = names
        self._prefetches = prefetches
        self._protection = protection

    def handlers(self) -> dict[type, Callable[[Any], None]]:
        """What carries out each type of action."""
        return {
            Obtain: self._obtain,
            Withdrawn: self._withdrawn,
            Invited: self._invited,
            Voided: self._voided,
        }

    def _obtain(self, action: Obtain) -> None:
        if not action.publication.name:  # a record without a file name is a container image
            self._prefetches.on_name(action)
        else:
            self._installer.on_name(action)

    def _invited(self, action: Invited) -> None:
        if not action.listed:
            self._driver.spawn(self._cached.on_invited(action))
        else:
            self._installer.on_invited(action)

    def _voided(self, action: Voided) -> None:
        self._installer.on_voided(action.artifact)

    def _withdrawn(self, action: Withdrawn) -> None:
        self._protection.on_withdrawal(action.publication)
        self._driver.spawn(self._forget(action.publication))

    async def _forget(self, publication: Publication) -> None:
        """Delete what a withdrawn name named, once its minimum version is recorded."""
        try:
            await self._trusting.begin([publication], clocks.unix_s())
        except DiskError as error:
            _log.warning("cannot save that a name was withdrawn", reason=str(error))
        self._retention.named(publication)
        self._installer.names_changed()

    def admits(self, publication: Publication) -> bool:
        """Whether a publication is trusted; if not, the installer reports that."""
        if self._trusting.trust.is_only_kept(publication):
            return False  # gossip would not take the countersigned record in its place
        self._names.refresh_soon()
        is_trusted = self._trusting.admits(publication)
        if not is_trusted:
            self._installer.refused(publication)
        self._prefetches.on_record(publication, is_trusted=is_trusted)
        return is_trusted

    def trust_changed(self) -> None:
        """Pass a change of the trusted keys on to all parts that act on names."""
        self._driver.tell(TrustChanged())
        self._installer.trust_changed()
        self._prefetches.trust_changed()
        trust, names = self._trusting.trust, self._names.index()
        for record in filter(trust.admits, names.access_records()):
            self._protection.on_withdrawal(record)
        accepted = filter(trust.has_accepted, names.records())
        self._driver.spawn(self._accept_again(list(filter(trust.admits, accepted))))

    async def _accept_again(self, records: list[Publication]) -> None:
        """Record the minimum versions of accepted names again. They are kept for each key, so a
        newly trusted key has none yet."""
        try:
            await self._trusting.begin(records, clocks.unix_s())
        except DiskError as error:
            _log.warning("cannot save the minimum versions of a new key", reason=str(error))
