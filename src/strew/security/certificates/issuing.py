"""Decides which certificates a tracker issues by itself, and for which node ids.

A machine with a join token gets a digest of its public key as its id, so it cannot choose that of
another. A machine with the fleet key issues its own first certificate, and is listed when it shows
that. A machine that proves the key of a certificate gets it renewed, however long ago it expired,
unless it was evicted or is ephemeral.

A revocation ends a token, and keeps the machines that came with it before. No clock decides which
those are. The record is dated after all of them (`end_of`). And a tracker that learns of a record
which it had lost, as after a restored backup, evicts the machines that it has let in without
knowing it (`let_in_unawares`).

The caller checks the token. All methods may block.
"""

import threading
from collections.abc import Iterable

from cryptography import x509
from msgspec.structs import replace

from strew import clocks
from strew.errors import DatabaseAwayError, DeniedError, NotFoundError, UsageError
from strew.security.access.joining import NOT_ENROLLED
from strew.security.access.tokens import FLEET_KEY_TOKEN, Record
from strew.security.certificates.authority import (
    ISSUED_FOR_S,
    LOOPBACK_HOSTS,
    Applicant,
    Authority,
    applicant_in,
    digest_of,
    hosts_in,
    pem_of,
    pin_of_authority,
    request_of,
    signer_in,
)
from strew.security.certificates.eviction import Evictions
from strew.security.certificates.holders import CertificateHolders, Holder
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.identity import (
    NODE_HOST,
    TRACKER_HOST,
    Certified,
    Enrolment,
    digits_of,
    is_due,
    is_lasting,
    term_of,
)
from strew.security.certificates.parsing import UNREADABLE, certified_by
from strew.security.certificates.uses import TokenUse, recount
from strew.security.vault import Vault

_AGAIN = "a new join token lets it in again: strew token new --role join"


class Issuer:
    """An authority, which its successor may replace, and the machines that it has enrolled."""

    def __init__(self, authority: Authority, holders: CertificateHolders) -> None:
        self.authority = authority
        self.holders = holders
        self.evictions = Evictions()
        """The known evictions. The process replaces this object with its own."""
        self.strayed: set[str] = set()
        """The enrolled machines that have shown a certificate of an unknown authority."""
        self._let_in: dict[str, set[str]] | None = {}
        """The machines of this run, by the credential that has let them in."""
        self._using = threading.Lock()

    @property
    def pem(self) -> bytes:
        """The certificate of the authority."""
        return pem_of(self.authority.certificate)

    @property
    def pin(self) -> bytes:
        """The pin by which tokens identify the authority."""
        return pin_of_authority(self.authority.certificate)

    @property
    def pins(self) -> list[bytes]:
        """That pin, and then those of the authorities that this one has replaced."""
        return [self.pin, *map(pin_of_authority, self.authority.lineage[1:])]

    # --- certificates ----------------------------------------------------------------------------

    def for_itself(
        self, holding: HeldCertificate, node: str, zone: str, name: str, hosts: Iterable[str]
    ) -> None:
        """Give this tracker a new certificate, in memory. Raises DeniedError if it was evicted, and
        DiskError if it has no key yet and cannot save one."""
        if self.is_evicted(node):
            raise evicted_tracker()
        public = applicant_in(request_of(holding.key())).public
        key, known = digest_of(public), self.holders.get_here(node)
        holder = known if known is not None and known.key == key else Holder(node, key, zone, 0)
        holder = replace(holder, zone=zone, name=name, is_tracker=True, renewed_s=_now_ms() // 1000)
        self.holders.claim(holder, replaces=True)
        names = (TRACKER_HOST, NODE_HOST, *LOOPBACK_HOSTS, *hosts)
        own = self.authority.certify(Certified(node, zone=zone), public, names, clocks.utc_now())
        holding.take(own + self.authority.lineage_pem, self.pem)

    def newcomer(
        self, applicant: Applicant, node: str, zone: str, token: Record, maker: str = ""
    ) -> Holder:
        """What a machine with a join token would be enrolled as. It keeps its id if its key holds
        that already. The token of `admin.token` lets in nodes and trackers. `maker` says who made
        the token. Raises DeniedError if this key was evicted,
        or the token does not fit."""
        as_tracker = applicant.is_tracker if token.is_owners else token.tracker
        if as_tracker and not applicant.is_tracker:
            raise DeniedError(
                f"join token {token.id} is for a tracker",
                hint="give it to 'strew serve'; for a node, make one without --tracker",
            )
        if applicant.is_tracker and not as_tracker:
            raise DeniedError(
                f"join token {token.id} is for nodes",
                hint="on a tracker's machine, run: strew token new --role join --tracker",
            )
        key, known = digest_of(applicant.public), self.holders.get(node)
        if known.key != key if known is not None else token.id != FLEET_KEY_TOKEN:
            node = digits_of(b"key", key)
            known = self.holders.get(node)
        self._refuse_evicted(node)
        has = (known.has or known.token) if known is not None else ""
        holder = Holder(
            node, key, zone, _now_ms(), token.id, has, token_name=token.name, token_maker=maker
        )
        if known is not None and known.is_same_enrolment(holder):
            return known
        return replace(holder, is_tracker=as_tracker, is_ephemeral=token.ephemeral)

    def use_token(self, vault: Vault, use: TokenUse) -> int | None:
        """Give a machine the next use of its token, and list it. Returns the number of that use, or
        None if the token has ended. A machine that asks again, as after a lost answer, keeps its
        number. Raises StrewError."""
        with self._using:
            record, holder = vault.record(use.token), use.holder
            if record is None or record.revoked_s or 0 < record.expires_s <= vault.now():
                return None
            known = self.holders.get(holder.node) if holder is not None else None
            if holder is not None and known is not None and known.is_same_enrolment(holder):
                return known.use
            vault.raise_uses(use.token, use.joined)
            recount(vault, CertificateHolders.all(self.holders))  # no scan of a database
            number = vault.use(use.token, use.source)
            if number is not None and holder is not None:
                now_s = max(holder.at_ms, _now_ms()) // 1000
                if self.holders.claim(
                    replace(holder, use=number, source=use.source, renewed_s=now_s)
                ):
                    self._note_let_in(holder, known)
            return number

    def enrol(self, holder: Holder, applicant: Applicant, source: str) -> bytes:
        """The first certificate of a machine at the address `source`. Raises DeniedError if another
        key holds its id."""
        known = self.holders.get(holder.node)
        certificate = self._issue(holder, applicant, source)
        self._note_let_in(holder, known)
        return certificate

    def _note_let_in(self, holder: Holder, known: Holder | None) -> None:
        if self._let_in is not None and (known is None or known.token != holder.token):
            self._let_in.setdefault(holder.token, set()).add(holder.node)

    def renew(self, current: bytes, request: bytes, source: str) -> tuple[str, bytes]:
        """The node id and the certificate that follows `current`, for a request signed by the same
        key. That is `current` itself while it is young. Without `current`, the list of holders must
        have the key. Raises NotFoundError if it was not enrolled here, DeniedError if it was
        evicted, and UsageError."""
        applicant = applicant_in(request)
        key = digest_of(applicant.public)
        if not current:
            return self._by_key(self.holders.with_key(key), applicant, source)
        try:
            certificate = x509.load_pem_x509_certificate(current)
            is_same = certificate.public_key() == applicant.public
        except UNREADABLE:
            raise UsageError("not a certificate in PEM") from None
        if not self.authority.issued(certificate):
            return self._renew_foreign(certificate, applicant, source, is_same=is_same)
        certified = certified_by(certificate)
        node, enrolment, zone = certified.digits, certified.enrolment, certified.zone or ""
        known = self.holders.get(node) if certified.is_node else None
        if not certified.is_node or (enrolment is None and not (known and known.key == key)):
            raise _not_enrolled()
        if not is_same:
            raise DeniedError("the request is not signed by the key of this certificate")
        self._refuse_evicted(node)
        now = clocks.utc_now()
        if enrolment is None:  # a command of a tracker whose disk has refused the new one
            hosts = hosts_in(certificate)
            return node, self.authority.certify(certified, applicant.public, hosts, now)
        if self.evictions.rejects(certificate):
            raise _too_late(node)
        holder = replace(
            Holder(node, key, zone, enrolment.at_ms, enrolment.token),
            is_ephemeral=certified.is_ephemeral,
            use=certified.use,
            renewed_s=int(term_of(certificate)[0].timestamp()),
        )
        if self._has_issued_anew(holder, known):
            self.holders.claim(holder, replaces=True)
        elif known is not None and known.key == key:  # it may have enrolled again since
            holder = known
        is_young = is_lasting(certificate) and not is_due(certificate, now)
        if (holder.zone, holder.at_ms) == (zone, enrolment.at_ms) and is_young:
            self._claim(holder, applicant, source)
            return node, current
        return node, self._next(holder, applicant, source)

    def _has_issued_anew(self, holder: Holder, known: Holder | None) -> bool:
        """Whether a listed machine has used the fleet key again, as after the loss of its own key,
        or for another zone."""
        is_newer = known is not None and not known.is_tracker and known.at_ms < holder.at_ms
        return is_newer and not holder.token and signer_in(self.authority.certificate) is not None

    def _renew_foreign(
        self, certificate: x509.Certificate, applicant: Applicant, source: str, *, is_same: bool
    ) -> tuple[str, bytes]:
        """Renew the certificate of a replaced authority. Only the list counts, as whoever has the
        key of that authority can issue any certificate."""
        key = digest_of(applicant.public)
        is_earlier = self.authority.predecessor_issued(certificate)
        if is_same and (listed := self.holders.with_key(key)) is not None and not is_earlier:
            self.strayed.add(listed.node)
        if not (is_same and is_earlier):
            raise _not_enrolled()
        listed = self.holders.get(certified_by(certificate).digits)
        return self._by_key(listed, applicant, source)

    def for_token(self, record: Record, request: bytes) -> bytes:
        """A user's certificate for the holder of a valid token, with the id of that token. Raises
        DeniedError if it was evicted, and UsageError."""
        self._refuse_evicted(record.id)
        certified = Certified(
            record.id,
            tuple(record.scope.split(",")) if record.scope else (),
            enrolment=Enrolment(0, record.id, record.id),
            publishes=record.role in ("publish", "admin"),
        )
        now = clocks.utc_now()
        left_s = record.expires_s - now.timestamp() if record.expires_s else ISSUED_FOR_S
        for_s = max(1.0, min(left_s, ISSUED_FOR_S))
        own = self.authority.certify(certified, applicant_in(request).public, (), now, for_s)
        return own + self.authority.lineage_pem

    def _by_key(
        self, holder: Holder | None, applicant: Applicant, source: str
    ) -> tuple[str, bytes]:
        if holder is None or holder.key != digest_of(applicant.public):
            raise _not_enrolled()
        self._refuse_evicted(holder.node)
        if self.evictions.is_after_end(Enrolment(holder.at_ms, holder.node, holder.token)):
            raise _too_late(holder.node)
        return holder.node, self._next(holder, applicant, source)

    def _next(self, holder: Holder, applicant: Applicant, source: str) -> bytes:
        if holder.has_lapsed:
            raise DeniedError(
                f"{holder.node} is ephemeral, and has been away for too long", hint=_AGAIN
            )
        return self._issue(holder, applicant, source)

    def _issue(self, holder: Holder, applicant: Applicant, source: str) -> bytes:
        renewed_s = max(holder.renewed_s, _now_ms() // 1000)  # the clock may be behind
        self._claim(replace(holder, renewed_s=renewed_s), applicant, source)
        enrolment = Enrolment(holder.at_ms, holder.node, holder.token)
        certified = Certified(
            holder.node, (), holder.zone, enrolment, holder.is_ephemeral, holder.use
        )
        hosts = (NODE_HOST, *LOOPBACK_HOSTS, source)
        return self.authority.certify(certified, applicant.public, hosts, clocks.utc_now())

    def _claim(self, holder: Holder, applicant: Applicant, source: str) -> None:
        self.strayed.discard(holder.node)
        if not self.holders.claim(
            replace(holder, source=source, name=applicant.name or holder.name)
        ):
            raise DeniedError(
                f"the node id {holder.node} belongs to another key",
                hint="if this data folder is a copy, or has lost its key, delete node.id and the "
                "folder tls in it",
            )

    def is_evicted(self, holder: str) -> bool:
        """Whether a node id or a token has ended for good."""
        return self.evictions.has(holder) or holder in self.authority.evicted()

    def _refuse_evicted(self, holder: str) -> None:
        if self.is_evicted(holder):
            raise DeniedError(f"{holder} was evicted from this fleet", hint=_AGAIN)

    # --- credentials that end --------------------------------------------------------------------

    def end_of(self, token: str) -> float:
        """Note that this tracker ends a token. Returns a unix
        time that is after all enrolments with it, whatever the clock said at each of them."""
        if self._let_in is not None:
            self._let_in.pop(token, None)
        try:
            holders = self.holders.all()
        except DatabaseAwayError:  # a revocation must not wait for it
            holders = CertificateHolders.all(self.holders)
        times_ms = (holder.at_ms for holder in holders if holder.token == token)
        return max(clocks.unix_s(), max(times_ms, default=0) / 1000)

    def let_in_unawares(self) -> list[str]:
        """The machines that this run has let in with a credential that had ended, and that are not
        evicted yet. Does not block."""
        evictions, let_in = self.evictions, dict(self._let_in or {})
        ended = [sorted(let_in[token]) for token in let_in if evictions.has_ended(token)]
        return [node for nodes in ended for node in nodes if not evictions.has(node)]

    def has_fellows(self) -> None:
        """Note that another tracker has the same tokens and machines. It may end a credential at
        any time, and keeps this one from letting anybody in with it afterwards."""
        self._let_in = None

    def drop_lapsed(self) -> None:
        """Remove the ephemeral machines that are no members any more."""
        lapsed = {holder.node for holder in self.holders.all() if holder.has_lapsed}
        self.holders.drop(lapsed)
        self.strayed -= lapsed
        for nodes in list((self._let_in or {}).values()):
            nodes -= lapsed


def issue_by_key(
    authority: Authority, holding: HeldCertificate, node: str, zone: str, hosts: Iterable[str]
) -> None:
    """Give a machine a certificate of the authority of its fleet key, in memory. Raises DiskError
    if it has no key of its own yet and cannot save one."""
    public = applicant_in(request_of(holding.key())).public
    certified = Certified(node, zone=zone, enrolment=Enrolment(_now_ms(), node))
    own = authority.certify(
        certified, public, (NODE_HOST, *LOOPBACK_HOSTS, *hosts), clocks.utc_now()
    )
    holding.take(own, pem_of(authority.certificate))


def evicted_tracker() -> DeniedError:
    """The error of a tracker that has learned of its own eviction."""
    return DeniedError(
        "this tracker was evicted from its fleet",
        hint="to let it in again, start it with a new data folder, and the token of "
        "'strew token new --role join --tracker'",
    )


def _not_enrolled() -> NotFoundError:
    return NotFoundError(NOT_ENROLLED, hint=_AGAIN)


def _too_late(node: str) -> DeniedError:
    return DeniedError(
        f"{node} was let in after its credential had expired or was revoked", hint=_AGAIN
    )


def _now_ms() -> int:
    return int(clocks.unix_s() * 1000)
