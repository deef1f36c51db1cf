"""What other parts tell the one that installs followed names, and the limits that they share."""

from collections.abc import Iterable
from typing import Protocol

from strew.agent.artifacts.running.targets import FollowedFolder, NoFolder
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.limits.backoff import Backoff
from strew.node import Obtain
from strew.protocol.messages import Declined, Invited
from strew.protocol.publication import Publication
from strew.settings.settings import Settings

START_WITHIN_S = 20.0
"""The node spreads the starts of a large fleet over time (`Obtain`). A download starts at the
latest this long after its name was known."""

RETRY = Backoff(5.0, 300.0)
"""Wait after a failed download, doubled each time."""

REPORT_WITHIN_S = 0.2
"""Longest wait before an activation is reported, in a small fleet. Lower: these reports keep
machines busy that have not switched yet; higher: 'strew activate' ends later."""

HINTS_MAX = 1024
REFUSED_MAX = 64
"""How many hints and how many refused publications are kept; the oldest are dropped."""


class Installer(FollowedFolder, Protocol):
    """Installs followed names. strew.agent.install.following describes the methods."""

    def apply(self, settings: Settings) -> None: ...
    def on_name(self, obtain: Obtain) -> None: ...
    def on_invited(self, invited: Invited) -> None: ...
    def on_voided(self, artifact: ArtifactId) -> None: ...
    def refused(self, publication: Publication) -> None: ...
    def trust_changed(self) -> None: ...
    def names_changed(self) -> None: ...
    def not_begun(self) -> Iterable[ArtifactId]: ...
    async def on_fetch_request(self, artifact: ArtifactId) -> Transfer | None: ...


class NoInstaller(NoFolder):
    """The `Installer` of a process that installs no names. It declines all invitations."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver

    def on_invited(self, invited: Invited) -> None:
        self._driver.tell(Declined(invited.artifact))

    def not_begun(self) -> Iterable[ArtifactId]:
        return ()

    def apply(self, settings: Settings) -> None: ...
    def on_name(self, obtain: Obtain) -> None: ...
    def on_voided(self, artifact: ArtifactId) -> None: ...
    def refused(self, publication: Publication) -> None: ...
    def trust_changed(self) -> None: ...
    def names_changed(self) -> None: ...
    async def on_fetch_request(self, artifact: ArtifactId) -> None: ...
