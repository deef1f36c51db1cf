"""Downloads what is about to be published under a followed name, while it is uploaded.

A peer's Join brings a notice (strew.security.trust.notice). If this machine would accept the name,
it downloads to the hidden `.part` of the place, and no more: the follower takes the transfer over
when the name comes. Until then nothing is installed, deleted, or recorded about the name.

An early download gives way to every other. It ends at any error, when a named one needs its place
or its disk space, and when it makes no progress (strew.agent.artifacts.attempts); the machine then
waits for the name. Retention deletes what it leaves.
"""

from __future__ import annotations

import asyncio
import contextlib
import time

from strew.agent.artifacts.fetches import Fetches
from strew.agent.artifacts.transfer import Awaited, Followed, Transfer
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.install.places import Places
from strew.agent.trust.trusting import Trusting
from strew.content.digest import ArtifactId
from strew.discovery.announce.announcer import Nudge
from strew.discovery.announce.patterns import follows
from strew.discovery.announce.protocol import spread_of
from strew.errors import StrewError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.protocol.addresses import is_loopback
from strew.protocol.messages import Declined, Invited
from strew.protocol.publication import Publication
from strew.protocol.releases import is_pointer
from strew.security.trust.notice import decode_notice
from strew.transfer.paths import is_own_address

RUNNING_MAX = 8
"""Early downloads at one time. Higher: more disk space for pushes that may be given up."""

REMEMBERED_MAX = 64
"""Early downloads that are remembered, also when they have ended."""

ANNOUNCE_WITHIN_S = 1.0
"""When trackers, and so dashboards, learn of an early download in a small fleet."""

_log = Logger(__name__)


class EarlyDownloads:
    """One for each node that follows the names that match `patterns`."""

    def __init__(
        self,
        patterns: tuple[str, ...],
        places: Places,
        driver: Driver,
        fetches: Fetches,
        names: KnownNames,
        trusting: Trusting,
    ) -> None:
        self._patterns = patterns
        self._places = places
        self._driver = driver
        self._fetches = fetches
        self._names = names
        self._trusting = trusting
        self._begun: BoundedMap[ArtifactId, Transfer] = BoundedMap(REMEMBERED_MAX)

    async def on_invited(self, invited: Invited) -> None:
        """Begin the download, or decline."""
        try:
            passed_on = decode_notice(invited.notice)
            notice = passed_on.record
            reason = self._objection(notice, invited)
            if not reason:
                place = await asyncio.to_thread(self._places.upcoming, notice)
                known = self._fetches.find(invited.artifact)
                if known is not None and not known.is_beside_publisher:
                    return  # it joins the swarm soon
                reason = self._objection(notice, invited) or self._obstacle(place, known)
        except StrewError as error:
            reason = error.message
        if reason:
            _log.debug("notice declined", artifact=invited.artifact, reason=reason)
            self._driver.tell(Declined(invited.artifact))
            return
        _log.info("fetching early", reference=notice.reference, artifact=notice.artifact)
        transfer = Transfer(
            notice.artifact,
            place=Awaited(place),
            notice=passed_on,
            holder=invited.address if invited.address[1] else None,
            chunk_count=notice.chunk_count,
            predecessor=self.make_way(place),
        )
        publisher = passed_on.publisher
        if publisher is not None and _is_here(publisher[0], invited):
            transfer.sources, transfer.is_beside_publisher = (publisher,), True
            self._driver.tell(Declined(notice.artifact))  # so that no plan counts on this machine
        self._begun[notice.artifact] = self._fetches.start(transfer)
        with contextlib.suppress(StrewError):  # its end is logged
            await transfer.joined()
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
        refusal = self._trusting.notice_refusal(notice, time.time())
        if refusal is not None:
            return refusal.message
        if self._names.index().has_artifact(notice.artifact):
            return "the artifact has a name already"
        return ""

    def _obstacle(self, place: Followed, known: Transfer | None) -> str:
        """Why no early download to a place can begin now; empty if it can."""
        if known is not None:
            return "it comes from the publisher on this machine"
        notice = place.publication
        for transfer in self._begun.values():
            other = _awaited(transfer)
            # else machines that gave up a download would invite each other to it again
            if other and _is_same(other, place) and other.publication.version >= notice.version:
                return "a download by this notice, or by a later one, has begun before"
        running = self._fetches.running.values()
        if any(isinstance(t.place, Followed) and _is_same(t.place, place) for t in running):
            return "another version is being downloaded to its place"
        if sum(transfer.is_early for transfer in running) >= RUNNING_MAX:
            return f"{RUNNING_MAX} downloads wait for their names already"
        return ""

    def make_way(self, place: Followed) -> Transfer | None:
        """A download to a place begins: delete what was downloaded early of other artifacts for the
        same place. A provisional one under the same name is returned instead, to be converted."""
        record, provisional = place.publication, None
        for transfer in self._begun.values():
            other = _awaited(transfer)
            if other is None or transfer.artifact == record.artifact or transfer.is_abandoned:
                continue
            notice = other.publication
            facts = (record.reference, record.name, record.size_bytes)
            is_alike = facts == (notice.reference, notice.name, notice.size_bytes)
            if is_alike and transfer.is_provisional and provisional is None:
                provisional = transfer
            elif _is_same(other, place):
                self._fetches.drop(transfer)
        return provisional

    def on_voided(self, artifact: ArtifactId) -> None:
        """The reader of a provisional artifact has failed: delete it, and tell the neighbours. If
        that is a lie, this machine gets all of it when the name comes."""
        transfer = self._begun.get(artifact)
        if transfer is not None and transfer.is_provisional and transfer.successor is None:
            self._fetches.drop(transfer, is_void=True)

    def trust_changed(self) -> None:
        """Delete what was downloaded by notices that are no longer trusted."""
        for transfer in self._begun.values():
            place = _awaited(transfer)
            if place is not None and self._trusting.trust.notice_refusal(place.publication):
                self._fetches.drop(transfer)


def _is_here(publisher: str, invited: Invited) -> bool:
    """Whether a publisher is on this machine. Another machine's loopback address is not."""
    if is_loopback(publisher):
        return is_loopback(invited.address[0])
    return is_own_address(publisher)


def _awaited(transfer: Transfer) -> Followed | None:
    """The place of a download that has not got its name."""
    return transfer.place.followed if isinstance(transfer.place, Awaited) else None


def _is_same(one: Followed, other: Followed) -> bool:
    """Whether what is installed at one place would replace the other."""
    is_same_file = one.is_release or one.publication.name == other.publication.name
    return one.folder == other.folder and is_same_file
