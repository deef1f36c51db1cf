"""What a tracker and the first node of a fleet without one do alike, as issuers."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from strew.api.server.gate import Handler
from strew.content.reference import Address
from strew.security.issuers.admitted import keep_ephemeral
from strew.security.issuers.custody import Custody
from strew.security.issuers.eviction import CertificateEviction
from strew.security.issuers.fellows import Fellows
from strew.security.issuers.revocations import Revocations

if TYPE_CHECKING:
    from strew.agent.member import MemberProcess
    from strew.security.members.issuers import RecordKeeper


class Duties:
    """Keeps the tokens of a `process` in step with the fleet's records, which `keeper` writes, and
    its authority in `custody` with that of the other issuers."""

    def __init__(
        self,
        process: MemberProcess,
        custody: Custody,
        keeper: RecordKeeper,
        evict: CertificateEviction,
    ) -> None:
        self._process = process
        trusting, vault = process.trusting, process.gate.guard.vault
        assert vault is not None
        self._revocations: Revocations | None = None
        if trusting.trust.own:  # else it has no key to sign with
            self._revocations = Revocations(
                keeper,
                vault,
                process.driver,
                process.names,
                process.clients,
                admits=process.admits,
                trust=trusting.trust,
                issuer=lambda: custody.issuer,
                evict=evict,
                can_sign=lambda: trusting.problem() is None,
            )
        self._fellows: Fellows | None = None
        if custody.is_shared:  # else a person has the authority
            self._fellows = fellows = Fellows(
                process.settings,
                process.identity.node,
                custody,
                process.gate,
                vault,
                process.names,
                trusting,
                address=self._address,
                publish=process.tell_of_issuer,
            )
            process.keeper.other_problem = lambda: (
                custody.problem() or fellows.problem() or trusting.problem()
            )

    def _address(self) -> Address:
        node = self._process.node
        assert node is not None and node.gossip is not None
        return Address(node.gossip.me.host, node.gossip.me.port)

    def handlers(self, others: Mapping[str, Handler]) -> dict[str, Handler]:
        """The handler for other issuers, and wrappers of those `others` that concern them."""
        return self._fellows.handlers(others) if self._fellows is not None else {}

    def start(self) -> None:
        """Start the tasks."""
        process, keep = self._process, self._process.driver.keep
        keep("ephemeral", partial(keep_ephemeral, lambda: process.issuer, process.fleet.followers))
        if self._revocations is not None:
            keep("revocations", partial(self._revocations.run, process.settings.join))
        if self._fellows is not None:
            keep("fellows", self._fellows.run)

    def stop(self) -> None:
        """Answer the requests of other issuers that wait."""
        if self._fellows is not None:
            self._fellows.stop()
