"""What a process remembers of one machine, and how it reports a machine that is away."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from strew.api.formats.values import NodeReport
from strew.discovery.announce.protocol import MachineFacts
from strew.protocol.messages import PeerId
from strew.protocol.publication import Seconds
from strew.protocol.releases import Deployment, Pods
from strew.protocol_number import UNNUMBERED, Build, MismatchError


class KnownFollower(msgspec.Struct, frozen=True, omit_defaults=True):
    """What is remembered of a machine. `heard_s`: the unix time at which it last showed that it
    lives; 0 while it is here. `came_s`: when it came here last, if that is known. The machine
    has reported its `deployment` at `reported_s`. For `incarnation` and `outlived` see
    `is_forgotten`."""

    host: str
    port: int
    follows: tuple[str, ...]
    zone: str = ""
    name: str = ""
    heard_s: Seconds = 0.0
    came_s: float = 0.0
    deployment: Deployment | None = None
    incarnation: int = 0
    outlived: int = 0
    reported_s: Seconds = 0.0
    is_tracker: bool = False

    @property
    def volumes(self) -> tuple[Pods, ...]:
        """The versions that its pods use."""
        return self.deployment.volumes if self.deployment is not None else ()

    def reporting(self, deployment: Deployment | None, at_s: float) -> KnownFollower:
        """The same machine with what it has reported at that unix time."""
        return replace(self, deployment=deployment, reported_s=at_s)

    def dated_later(self, by_s: float) -> KnownFollower:
        """The same machine with the times of a clock that is ahead. Unknown times stay 0."""
        heard_s, came_s, reported_s = (
            max(1.0, at_s + by_s) if at_s else 0.0
            for at_s in (self.heard_s, self.came_s, self.reported_s)
        )
        return replace(self, heard_s=heard_s, came_s=came_s, reported_s=reported_s)

    def away_report(self, peer: PeerId, now: float) -> NodeReport:
        """The report of this machine while it is away."""
        silent_s = max(0.1, now - self.heard_s)
        return NodeReport(
            id=peer,
            host=self.host,
            port=self.port,
            zone=self.zone,
            follows=self.follows,
            holdings=0,
            complete=0,
            fetching=0,
            up_s=0.0,
            heard_s=silent_s,
            lease_s=0.0,
            deployment=self.deployment,
            machine=MachineFacts(name=self.name),
            away_s=silent_s,
            is_tracker=self.is_tracker,
        )

    def refused_report(self, peer: PeerId, now: float, build: Build) -> NodeReport:
        """The report of this machine while it runs another protocol."""
        return replace(
            self.away_report(peer, now),
            machine=MachineFacts(name=self.name, version=build.version * (build != UNNUMBERED)),
            trouble=str(MismatchError(build)),
            is_refused=True,
        )
