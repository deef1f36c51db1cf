"""Downloads what is about to be published under a followed name, while it is uploaded.

A peer's Join brings a notice (strew.security.trust.notice). If this machine would accept the name,
it downloads to the hidden `.part` of the place, and no more: the follower takes the transfer over
when the name comes. Until then nothing is installed, deleted, or recorded about the name.

An early download gives way to every other. It ends at any error, when a named one needs its place
or its disk space, and when it makes no progress (strew.lifecycle.life). The machine then waits for
the name. The chunks that it has stay for that download, or for that of another version.
"""

from __future__ import annotations

import contextlib

from msgspec import Struct

from strew import clocks
from strew.agent.artifacts.running.holds import Wish
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.targets import Followed
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.install.followed_names import FollowedNames
from strew.agent.install.places import Places
from strew.content.digest import ArtifactId
from strew.discovery.announce.announcer import Nudge
from strew.discovery.announce.patterns import follows, name_of
from strew.discovery.announce.protocol import spread_of
from strew.errors import StrewError
from strew.lifecycle.holds import HoldKind
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.sockets.paths import is_own_address
from strew.protocol.addresses import is_loopback
from strew.protocol.messages import Declined, Invited
from strew.protocol.publication import Publication
from strew.protocol.releases import is_pointer
from strew.security.members.trusting import Trusting
from strew.security.trust.notice import decode_notice
from strew.tasks import in_thread

RUNNING_MAX = 8
"""Early downloads at one time. Higher: more disk space for pushes that may be given up."""

REMEMBERED_MAX = 64
"""Early downloads that are remembered, also when they have ended."""

ANNOUNCE_WITHIN_S = 1.0
"""When trackers, and so dashboards, learn of an early download in a small fleet."""

_log = Logger(__name__)


class _Early(Struct):
    """A download by a notice whose name has not come. It may have ended."""

    wish: Wish
    place: Followed
    has_data: bool = True
    """False once its data was deleted, or given to the download of its final artifact."""


class EarlyDownloads:
    """Acts on the notices of names that match `patterns`."""

    def __init__(
        self,
        patterns: tuple[str, ...],
        places: Places,
        driver: Driver,
        artifacts: Artifacts,
        names: KnownNames,
        trusting: Trusting,
    ) -> None:
        self._patterns = patterns
        self._places = places
        self._driver = driver
        self._artifacts = artifacts
        self._names = names
        self._trusting = trusting
        self._begun: BoundedMap[ArtifactId, _Early] = BoundedMap(REMEMBERED_MAX)

    async def on_invited(self, invited: Invited) -> None:
        """Begin the download, or decline."""
        try:
            passed_on = decode_notice(invited.notice)
            notice = passed_on.record
            reason = self._objection(notice, invited)
            if not reason:
                place = await in_thread(self._places.upcoming, notice)
                known = self._artifacts.running.get(invited.artifact)
                if known is not None and not (known.demand.is_early and known.demand.only_sources):
                    return  # it joins the swarm soon
                reason = "it comes from the publisher on this machine" if known is not None else ""
                reason = self._objection(notice, invited) or reason or self._obstacle(place)
        except StrewError as error:
            reason = error.message
        if reason:
            _log.debug("notice declined", artifact=invited.artifact, reason=reason)
            self._driver.tell(Declined(invited.artifact))
            return
        _log.info("fetching early", reference=notice.reference, artifact=notice.artifact)
        publisher = passed_on.publisher
        # from a publisher on this machine it takes all chunks, and sends none before the name has
        # come, because the upload needs all of the uplink
        sources = (publisher,) if publisher is not None and _is_here(publisher[0], invited) else ()
        if sources:
            self._driver.tell(Declined(notice.artifact))  # so that no plan counts on this machine
        wish = self._artifacts.want(
            notice.artifact,
            HoldKind.NOTICE,
            place,
            sources=sources,
            only_sources=bool(sources),
            holder=invited.address if invited.address[1] else None,
            notice=passed_on,
            converts=self.end_others_at(place),
        )
        self._begun[notice.artifact] = _Early(wish, place)
        with contextlib.suppress(StrewError):  # its end is logged
            await wish.joined()
            gossip = self._driver.node.gossip if self._driver.node is not None else None
            members = gossip.living if gossip is not None else 0
            self._driver.tell(Nudge(ANNOUNCE_WITHIN_S + spread_of(members)))

    def _objection(self, notice: Publication, invited: Invited) -> str:
        """Why a notice starts no download; empty if it does."""
        reference = notice.reference
        if notice.artifact != invited.artifact or not notice.name:
            return "it is not that of this artifact"
        if is_pointer(reference) or not follows(self._patterns, reference):
            return f"{reference} is no version of a followed name"
        refusal = self._trusting.notice_refusal(notice, clocks.unix_s())
        if refusal is not None:
            return refusal.message
        if self._names.index().has_artifact(notice.artifact):
            return "the artifact has a name already"
        return self._places.refusal(notice, FollowedNames(self._names.index(), self._patterns))

    def _obstacle(self, place: Followed) -> str:
        """Why no early download to a place can begin now; empty if it can."""
        version = place.publication.version
        for early in self._begun.values():
            # otherwise machines that gave up a download would invite each other to it again
            if _is_same(early.place, place) and early.place.publication.version >= version:
                return "a download by this notice, or by a later one, has begun before"
        running = self._artifacts.running.values()
        named = (transfer.followed for transfer in running if not transfer.demand.is_early)
        if any(other is not None and _is_same(other, place) for other in named):
            return "another version is being downloaded to its place"
        if sum(transfer.demand.is_early for transfer in running) >= RUNNING_MAX:
            return f"{RUNNING_MAX} downloads wait for their names already"
        return ""

    def named(self, artifact: ArtifactId) -> Wish | None:
        """Note that the name of an artifact has come. Returns the wish of its early download, which
        the caller releases once the name holds the artifact."""
        early = self._begun.pop(artifact, None)
        return early.wish if early is not None else None

    def end_others_at(self, place: Followed) -> Wish | None:
        """End the early downloads of other artifacts to a place where a download begins. A running
        provisional download of the same name is returned instead, to be converted."""
        record, provisional = place.publication, None
        for artifact, early in self._begun.items():
            if artifact == record.artifact or not early.has_data:
                continue
            notice = early.place.publication
            facts = (name_of(record.reference), record.name, record.size_bytes)
            is_alike = facts == (name_of(notice.reference), notice.name, notice.size_bytes)
            transfer = early.wish.transfer
            if is_alike and transfer.is_provisional and transfer.is_running and provisional is None:
                provisional, early.has_data = early.wish, False
            elif _is_same(early.place, place):
                early.wish.release()
        return provisional

    def on_voided(self, artifact: ArtifactId) -> None:
        """End the download of a provisional artifact whose reader has failed, and tell the
        neighbours. If the report of the failure is false, this machine gets the rest when the name
        comes."""
        early = self._begun.get(artifact)
        if early is not None and early.wish.transfer.is_provisional:
            early.wish.release(is_void=True)

    def trust_changed(self) -> None:
        """Delete what was downloaded by notices that are no longer trusted."""
        for early in self._begun.values():
            if self._trusting.trust.notice_refusal(early.place.publication):
                self._drop(early)

    def follow(self, patterns: tuple[str, ...]) -> None:
        """Change the patterns, and delete what was downloaded by notices that none matches."""
        self._patterns = patterns
        for early in self._begun.values():
            if not follows(patterns, early.place.publication.reference):
                self._drop(early)

    def _drop(self, early: _Early) -> None:
        if early.has_data:
            early.has_data = False
            early.wish.release()
            self._artifacts.abandon(early.wish.artifact)


def _is_here(publisher: str, invited: Invited) -> bool:
    """Whether a publisher is on this machine. Another machine's loopback address is not."""
    if is_loopback(publisher):
        return is_loopback(invited.address[0])
    return is_own_address(publisher)


def _is_same(one: Followed, other: Followed) -> bool:
    """Whether what is installed at one place would replace the other."""
    is_same_file = one.is_release or one.publication.name == other.publication.name
    return one.folder == other.folder and is_same_file
