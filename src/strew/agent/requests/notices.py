"""Gives notice of a name at the origin of an upload, so that machines download while it runs.

The notice (strew.security.trust.notice) goes to the machines that follow the name with the swarm's
Join; strew.agent.install.early_downloads acts on it there. No tracker and no gossip keeps it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

from strew import clocks
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.fleet.known_names import KnownNames
from strew.api.formats.problem import refusal_of_decision, untrusted_record
from strew.api.formats.values import NoticeRequest
from strew.discovery.announce.naming import misfit, next_version
from strew.discovery.announce.protocol import Peer
from strew.discovery.announce.records import ArtifactFacts
from strew.errors import NotFoundError, UsageError
from strew.net.sockets.paths import is_own_address
from strew.protocol.messages import NOTICE_BYTES_MAX
from strew.protocol.publication import Publication
from strew.security.members.trusting import Trusting
from strew.security.trust.notice import Notice, encode_notice

FollowersOf = Callable[[str], Awaitable[Iterable[Peer]]]
"""Finds the machines that follow a name, besides those that gossip knows."""


async def no_followers(reference: str) -> Iterable[Peer]:
    return ()


class Notices:
    """Checks and signs notices."""

    def __init__(
        self,
        artifacts: Artifacts,
        names: KnownNames,
        trusting: Trusting,
        followers_of: FollowersOf,
    ) -> None:
        self._artifacts = artifacts
        self._names = names
        self._trusting = trusting
        self._followers_of = followers_of

    async def give(self, reference: str, request: NoticeRequest) -> Publication:
        """Implements strew.api.handlers.transfers.Transfers.give_notice."""
        artifact = request.artifact
        transfer = self._artifacts.running.get(artifact)
        if transfer is not None and transfer.is_filling:
            await transfer.located.wait()
        if transfer is None or not transfer.is_filling or transfer.manifest is None:
            raise NotFoundError(f"{artifact} is not being uploaded here")
        manifest, now_s = transfer.manifest, clocks.unix_s()
        notice = request.record or self._trusting.signatory.sign_notice(
            reference, manifest, next_version(self._names.last_version(), now_s), now_s
        )
        if (notice.reference, notice.artifact) != (reference, artifact):
            raise UsageError(f"the notice is not that of {artifact} as {reference}")
        if self._trusting.notice_refusal(notice, now_s) is not None:
            raise untrusted_record(reference)
        refused = misfit(notice, ArtifactFacts.from_manifest(manifest, now_s))
        if refused is not None:
            raise refusal_of_decision(refused)
        publisher = next(iter(transfer.demand.sources), None)
        if publisher is not None and is_own_address(publisher[0]):
            publisher = None  # the upload uses no link
        passed_on = Notice(notice, publisher)
        if len(encode_notice(passed_on)) > NOTICE_BYTES_MAX:
            raise UsageError(f"the notice of {reference} has more than {NOTICE_BYTES_MAX} bytes")
        followers = await self._followers_of(reference)
        if transfer.is_filling:  # it may have ended meanwhile
            self._artifacts.give_notice(artifact, passed_on)
            self._artifacts.name_peers(transfer, followers)
        return notice
