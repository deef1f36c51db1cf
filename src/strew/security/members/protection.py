"""What a process shows to others, and whom it refuses: its keyring, and the evictions."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from strew.api.client.negotiating import Negotiator
from strew.logs import Logger
from strew.protocol.envelope import decode
from strew.protocol.messages import PeerId
from strew.protocol.name_index import CLOCK_MAX_S
from strew.protocol.publication import Publication
from strew.protocol.records import Eviction, Revocation
from strew.security.certificates.identity import EVICTED_BACK_S
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import FleetKey
from strew.security.members.trusting import Trusting, fleet_key_of
from strew.settings.settings import Settings

if TYPE_CHECKING:
    from strew.security.certificates.eviction import Evictions
    from strew.security.certificates.holding import HeldCertificate
    from strew.security.members.hand_made import HandMade

_log = Logger(__name__)


class Protection:
    """The keyring of a process, and the source of its certificate: the `hand_made` one of the
    settings, or the `holding` in the data `folder` of a process that lasts. `key` is the operator's
    fleet key, or that of a ticket. strew.security.members.keeper keeps the keyring up to date."""

    def __init__(
        self,
        keyring: Keyring,
        trusting: Trusting,
        *,
        hand_made: HandMade | None = None,
        folder: Path | None = None,
        holding: HeldCertificate | None = None,
        key: FleetKey | None = None,
    ) -> None:
        self.keyring, self.trusting, self.key = keyring, trusting, key
        self.hand_made, self.folder, self.holding = hand_made, folder, holding
        self.on_evicted: Callable[[PeerId, float], None] = lambda peer, until_s: None
        """Called with each peer that is evicted, and the unix time from which it may start anew."""
        self.follow_authority()

    @classmethod
    def of_member(
        cls, settings: Settings, trusting: Trusting, holding: HeldCertificate | None = None
    ) -> Protection:
        """Load the certificate of a process that lasts, unless its `holding` is loaded already.
        Raises ConfigurationError or DiskError."""
        from strew.security.certificates.eviction import evictable  # commands do without
        from strew.security.certificates.holding import HeldCertificate

        folder, key = settings.data_folder, fleet_key_of(settings)
        if (hand_made := hand_made_for(settings)) is not None:
            trusting.require_key(settings)
            return cls(hand_made.keyring, trusting, hand_made=hand_made, folder=folder, key=key)
        holding = holding or HeldCertificate(folder)
        keyring = Keyring(new_context=lambda protocol: evictable(built.evictions, protocol))
        built: Protection = cls(keyring, trusting, folder=folder, holding=holding, key=key)
        if holding.pem is not None:
            keyring.use(holding.pem)
        return built

    @property
    def key_counts(self) -> bool:
        """Whether the present authority follows from a fleet key."""
        return self.holding is not None and self.holding.signer is not None

    def follow_authority(self) -> None:
        """Trust the signing key of a fleet key exactly while the authority is that key's."""
        if self.holding is not None:
            from strew.security.certificates.unnumbered import context_for_refusals  # slow to load

            self.trusting.set_member(self.holding.signer)
            key = self.key if self.key_counts else None
            self.keyring.for_refusals = cache(partial(context_for_refusals, key)) if key else None

    @cached_property
    def for_clients(self) -> Negotiator:
        return Negotiator(self.keyring)

    @cached_property
    def evictions(self) -> Evictions:
        """The evicted peers. The connections of this process end with the eviction of their
        peer."""
        from strew.security.certificates.eviction import Evictions  # commands do without

        return self.hand_made.evictions if self.hand_made is not None else Evictions()

    def authority(self) -> bytes:
        """The certificates by which a client can verify this process, in PEM. Those of a lineage
        come after its authority, for tokens that pin an earlier one."""
        if (holding := self.holding) is not None and holding.pem is not None:
            return holding.pem.ca + holding.lineage_pem
        return self.keyring.files.ca if self.keyring.files is not None else b""

    def on_withdrawal(self, record: Publication) -> None:
        """Handle a trusted record that withdraws a name: some of these evict a peer."""
        if not (self.folder or self.hand_made):
            return
        at_s = record.published_s
        match decode(record):
            case Revocation(token, spent) if spent.is_revoked:
                self.evictions.end_credential(token, at_s)
            case Eviction(peer, for_good) if self.evictions.add(peer, at_s, for_good):
                _log.warning("evicted", peer=peer)
                self.on_evicted(PeerId(peer), CLOCK_MAX_S if for_good else at_s + EVICTED_BACK_S)


def hand_made_for(settings: Settings) -> HandMade | None:
    """The hand-made certificate that the settings name, if they do. Raises ConfigurationError if
    one of its three settings is missing."""
    if not any((settings.tls_ca, settings.tls_cert, settings.tls_key)):
        return None
    from strew.security.members.hand_made import HandMade  # slow to import

    return HandMade.from_settings(settings)
