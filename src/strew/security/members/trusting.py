"""The trusted keys and the signing keys of a process, from its settings and its data folder.

Tracker and node both check names here. A refused name is logged and counted once, not each time
that gossip repeats it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from strew import clocks
from strew.content.digest import ArtifactId
from strew.content.reference import RECORD_NAMES
from strew.errors import ConfigurationError, IntegrityError, StrewError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.protocol.publication import Publication, Signature, is_withdrawn
from strew.security.fleet_key import FleetKey
from strew.security.key_files import publisher_key, read_signing_key
from strew.security.signed_records import SignedRecords
from strew.security.trust.anchors import Anchor, PublicKey
from strew.security.trust.keys import SigningKey, member_key
from strew.security.trust.policy import Floor, Refusal, Trust
from strew.security.trust.signing import UNSIGNED, Signatory
from strew.security.trust_file import Policy, TrustFile
from strew.settings.settings import Settings
from strew.tasks import in_thread, next_beat_when

LOOK_EVERY_S = 1.0
"""How often the trust file is checked; a change takes effect within 2 s. Lower: a stolen key is
revoked sooner, for one `stat` each time."""

REFUSED_MAX = 1024
"""Refusals kept, so that each is logged once."""

_log = Logger(__name__)


class Trusting:
    """Decides which names and manifests this process trusts. `records` is None in a process that
    runs for one transfer."""

    def __init__(
        self,
        trust: Trust,
        signatory: Signatory,
        *,
        configured: Sequence[Anchor] = (),
        file: TrustFile | None = None,
        records: SignedRecords | None = None,
        publisher: SigningKey | None = None,
    ) -> None:
        self.trust = trust
        self.signatory = signatory
        self.publisher = publisher
        """The own signing key, which a tracker gives to the trackers that join it."""
        self.records = records
        self.on_refusal: Callable[[str], None] = lambda kind: None
        self.on_change: Callable[[], None] = lambda: None
        """Called when the trusted keys have changed."""
        self._configured = tuple(configured)
        self._file = file
        self._stamp = file.stamp() if file is not None else ()
        self._refused: BoundedMap[tuple[str, int, str], None] = BoundedMap(REFUSED_MAX)
        self._tracker_origin_s = math.inf
        """The unix time of the tracker that answered last, less the monotonic time."""
        if records is not None:
            trust.recall(records.floors())
        self._policy = Policy()
        if file is not None:
            self._apply(file.read())

    # --- names -----------------------------------------------------------------------------------

    def admits(self, publication: Publication) -> bool:
        """Whether a publication is trusted (strew.protocol.publication.Admits)."""
        refusal = self.trust.refusal(publication)
        if refusal is not None:
            self._report_refusal(publication, refusal)
        return refusal is None

    def set_tracker_date(self, date_s: float) -> None:
        """Note the unix time in a tracker's response; 0 if it had none."""
        is_date = 1.0 < date_s < math.inf  # withdrawn names expire at 1
        self._tracker_origin_s = date_s - clocks.monotonic_s() if is_date else math.inf

    def expiry(self, publication: Publication, now_s: float) -> Refusal | None:
        """Why a name has expired; None if it has not. Where the fleet key may sign, a tracker could
        renew any name, so its clock counts too: a clock that is far ahead here does no harm."""
        if self.trust.trusts_members:
            now_s = min(now_s, self._tracker_origin_s + clocks.monotonic_s())
        return self.trust.expiry(publication, now_s)

    def notice_refusal(self, notice: Publication, now_s: float) -> Refusal | None:
        """Why a notice starts no download at this unix time; None if it does."""
        return self.trust.notice_refusal(notice) or self.expiry(notice, now_s)

    async def begin(self, publications: Sequence[Publication], now_s: float) -> list[Publication]:
        """Return the publications that may be downloaded at this unix time. Their minimum versions
        are on disk by then, and so are those of withdrawn names. Raises DiskError if these cannot
        be saved; no download may begin then."""
        good, floors = self._select(publications, now_s)
        if floors and self.records is not None:
            await in_thread(self.records.keep_floors, floors)
        self.trust.recall(floors)
        return good

    def _select(
        self, publications: Sequence[Publication], now_s: float
    ) -> tuple[list[Publication], list[Floor]]:
        """The publications that may be downloaded, and the minimum versions to record before."""
        good: list[Publication] = []
        accepted: list[Publication] = []
        for publication in publications:
            refusal = self.trust.refusal(publication)
            if refusal is None and is_withdrawn(publication):
                accepted.append(publication)
                continue
            refusal = refusal or self.expiry(publication, now_s)
            if refusal is None:
                good.append(publication)
            else:
                self._report_refusal(publication, refusal)
        accepted += good
        return good, [floor for record in accepted for floor in self.trust.floors_of(record)]

    def require(self, publication: Publication, now_s: float) -> None:
        """Accept one publication like `begin`, but blocking. Raises IntegrityError if it is
        refused."""
        good, floors = self._select([publication], now_s)
        if floors and self.records is not None:
            self.records.keep_floors(floors)
        self.trust.recall(floors)
        if not good:
            refusal = self.trust.refusal(publication) or self.expiry(publication, now_s)
            assert refusal is not None
            date = datetime.fromtimestamp(now_s, UTC).date()
            raise IntegrityError(refusal.message, hint=_REMEDY[refusal.kind].format(date=date))

    def _report_refusal(self, publication: Publication, refusal: Refusal) -> None:
        key = (publication.reference, publication.version, refusal.kind)
        if key in self._refused:
            return
        self._refused[key] = None
        self.on_refusal(refusal.kind)
        # gossip, trackers and saved names each bring records that have been replaced meanwhile; if
        # the newer record is missing, the follower warns that it cannot download
        log = _log.debug if refusal.kind == "older" else _log.warning
        log("name refused", reason=refusal.message, artifact=publication.artifact)

    def problem(self) -> StrewError | None:
        """Why a tracker can neither publish nor evict: its own signing key is revoked."""
        if self.publisher is None or self.publisher.public.id not in self.trust.revoked:
            return None
        return ConfigurationError(
            "the signing key of this tracker is revoked, so it can neither publish nor evict",
            hint="start it with --sign-with and a new key that the fleet trusts",
        )

    def shared_anchors(self) -> list[Anchor]:
        """The keys that a joining machine should trust: that of this process, if it has one, and
        the configured ones."""
        anchors = dict.fromkeys((*map(Anchor, self.trust.own), *self.trust.anchors))
        return [anchor for anchor in anchors if anchor.key.id not in self.trust.revoked]

    def adopt(self, publication: Publication) -> Publication:
        """Sign a saved name that has no signature, if that of the fleet key suffices. All its
        holders make the same signature."""
        if publication.signatures or self.trust.is_chosen:
            return publication
        return self.signatory.sign(publication, publication.published_s)

    # --- manifests -------------------------------------------------------------------------------

    def witness(
        self, artifact: ArtifactId, manifest: bytes, signatures: tuple[Signature, ...] = ()
    ) -> None:
        """Save the signatures of a manifest, or those of this process if it has none. Raises
        IntegrityError if no signature is by a trusted key."""
        if self.records is None:
            return
        if not signatures:
            signatures = self.signatory.sign_manifest(manifest)
        if not signatures:
            return
        if not self.trust.manifest_signers(signatures, manifest):
            raise IntegrityError(f"the manifest of {artifact} has no signature by a trusted key")
        self.records.keep_signatures(artifact, signatures)

    # --- changes ---------------------------------------------------------------------------------

    def require_key(self, settings: Settings) -> None:
        """Raises ConfigurationError if these settings leave a process with a hand-made certificate
        without a trusted key. No issuer gives it any."""
        if settings.tls_cert and not (settings.trust or self._policy.anchors or self.trust.own):
            raise ConfigurationError(
                "a hand-made certificate needs a trusted key, and none is configured",
                hint="give --trust KEY, or 'strew key trust KEY': 'strew serve' prints its own",
            )

    def apply(self, settings: Settings) -> bool:
        """Take over the setting `trust`, and return whether it has changed. Raises as
        `require_key`, and changes nothing then."""
        if settings.trust == self._configured:
            return False
        self.require_key(settings)
        self._configured = settings.trust
        self._apply(self._policy)
        return True

    def tell_commands(self, settings: Settings) -> None:
        """Let the commands of this machine trust the keys of the settings trust and sign-with."""
        own = map(Anchor, self.trust.own if settings.sign_with is not None else ())
        TrustFile(settings.data_folder).note_configured((*self._configured, *own))

    def set_member(self, member: PublicKey | None) -> None:
        """Set the signing key that follows from the fleet key; None if no fleet key counts."""
        if member != self.trust.member:
            self.trust.member = member
            self._apply(self._policy)
            self.on_change()

    def inherit(self, anchors: Sequence[Anchor], *, is_welcome: bool = False) -> None:
        """Take the trusted keys of an issuer, its own first, and save them. Raises StrewError if
        they hold only until the process ends.

        After its welcome, a process takes them only while it has none, or trusts the fleet key,
        which is worth as much as the authority. One with keys of its own choice takes only the
        issuer's, and only for the records that take access away."""
        trust = self.trust
        if trust.is_chosen and not is_welcome:
            names = [n for n in RECORD_NAMES if anchors and not self._has(anchors[0].key, n)]
            anchors = [Anchor(anchors[0].key, f"{name}:*") for name in names]
        elif trust.anchors and not (is_welcome or trust.trusts_members):
            return
        if not (new := [anchor for anchor in anchors if anchor not in self._policy.anchors]):
            return
        self._apply(self._policy.inheriting(new))
        self.on_change()
        if self._file is not None:
            self._file.change(lambda policy: policy.inheriting(new))

    def _has(self, key: PublicKey, name: str) -> bool:
        return self.trust.trusts(key.id, f"{name}:any")

    async def watch(self) -> None:
        """Load the trust file whenever it changes, until cancelled. A missing or invalid file
        changes nothing."""
        logged, file = "", self._file
        while file is not None:
            await next_beat_when(lambda: file.stamp() != self._stamp, LOOK_EVERY_S)
            stamp = file.stamp()
            try:
                policy = file.read()  # first: it gives the cause if the disk fails
                if not stamp:
                    raise ConfigurationError(f"{file.path} is missing")
                self._apply(policy)
            except StrewError as error:
                if isinstance(error, ConfigurationError):  # else the disk fails: read it again
                    self._stamp = stamp
                if str(error) != logged:
                    logged = str(error)
                    _log.error(
                        "cannot load the trust file, keeping the trusted keys", reason=logged
                    )
                continue
            self._stamp, logged = stamp, ""
            _log.info(
                "trust changed", anchors=len(self.trust.anchors), revoked=len(self.trust.revoked)
            )
            self.on_change()

    def _apply(self, policy: Policy) -> None:
        self._policy = policy
        self._refused.clear()
        is_inherited = policy.is_inherited and not self._configured
        anchors = *self._configured, *policy.anchors
        self.trust.change(anchors, policy.revoked, is_inherited=is_inherited)


_REMEDY = {
    "unsigned": "update 'strew serve', which signs its versions at the start, or push it again",
    "untrusted": "to trust its publisher, give this node the public key with --trust or "
    "'strew key trust'; 'strew serve' and 'strew key new' print theirs",
    "older": "an old record was replayed, or its origin lost its state: push it again",
    "expired": "check the clock of this machine, which says {date}; if it is right, push it again",
}


def fleet_key_of(settings: Settings) -> FleetKey | None:
    """The fleet key that the operator has set. Raises ConfigurationError if it is invalid."""
    return FleetKey.parse(settings.fleet_key) if settings.fleet_key is not None else None


def _member_key_of(settings: Settings) -> SigningKey | None:
    """The signing key of the fleet key. With hand-made certificates that key signs nothing."""
    key = fleet_key_of(settings) if settings.tls_cert is None else None
    return member_key(key) if key is not None else None


def signatory_of(settings: Settings, publisher: SigningKey | None) -> Signatory:
    """Build a signatory that signs with the key of `publisher`, and with the fleet key."""
    keys = filter(None, (publisher, _member_key_of(settings)))
    return Signatory(list(keys), settings.name_life_s)


def trusting_of(
    settings: Settings,
    *,
    publisher: SigningKey | None = None,
    records: SignedRecords | None = None,
) -> Trusting:
    """Build the trust of a process whose own key is `publisher`. It trusts the fleet key of the
    settings, until `set_member` says what the authority names. Raises ConfigurationError if the
    trust file is invalid."""
    if publisher is None and settings.sign_with is not None:
        publisher = read_signing_key(settings.sign_with)
    own = (publisher.public,) if publisher is not None else ()
    member = _member_key_of(settings)
    return Trusting(
        Trust(settings.trust, member=member.public if member is not None else None, own=own),
        signatory_of(settings, publisher),
        configured=settings.trust,
        file=TrustFile(settings.data) if settings.data is not None else None,
        records=records,
        publisher=publisher,
    )


def trust_nobody() -> Trusting:
    """Trust no key. This is for a process that transfers one artifact by its id."""
    return Trusting(Trust(), UNSIGNED)


@contextmanager
def open_trusting(
    settings: Settings, folder: Path, *, publishes: bool = False
) -> Iterator[Trusting]:
    """The keys of a process that saves minimum versions and signatures in `folder`. With
    `publishes` it has its own key, created at its first start."""
    publisher = None
    if publishes and settings.sign_with is None:
        publisher = publisher_key(folder)
    records = SignedRecords(folder)
    try:
        yield trusting_of(settings, publisher=publisher, records=records)
    finally:
        records.close()
