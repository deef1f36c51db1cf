"""Publishing and withdrawing names at a tracker, signed by the tracker or by the publisher.

A name can only be published if the tracker has the artifact's manifest and a living node has all of
the artifact. Otherwise nodes would wait for it in vain. To withdraw a name, a last version is
published that starts no download (strew.protocol.publication.is_withdrawn). It is kept until the
name is published again, so that older versions cannot return.

Versions are unix milliseconds. They increase over all names, also those that only nodes know. If a
clock was ahead once, each new version is one more than the last, until the time has caught up."""

from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follower_of, name_of
from strew.discovery.announce.records import (
    ArtifactFacts,
    Decision,
    Enrol,
    PutPublication,
    Refused,
    RegistryView,
)
from strew.errors import ProtocolError
from strew.protocol.envelope import envelope_of
from strew.protocol.messages import PeerId
from strew.protocol.name_index import CLOCK_MAX_S
from strew.protocol.publication import Publication, ReferenceText, is_withdrawn, rank
from strew.protocol.records import FleetRecord, Withdrawal
from strew.protocol.releases import is_active_name

AHEAD_MAX_S = 86_400.0
"""How far a version that was signed elsewhere may be ahead of this machine's clock. Lower:
publishers with a wrong time zone are rejected; higher: one wrong clock moves all later versions
into the future."""


REFERENCES_MAX = 100_000
"""Maximum number of names at a tracker, with about 700 bytes of memory each."""

_MS_PER_S = 1000


class Signer(Protocol):
    """Signs with the keys of this process (strew.security.trust.signing.Signatory)."""

    def sign(self, publication: Publication, now_s: float) -> Publication: ...

    def sign_withdrawal(self, withdrawal: Publication) -> Publication: ...

    def vouches(self, publication: Publication) -> bool: ...

    def is_current(self, publication: Publication, now_s: float) -> bool: ...


class PublishAsked(msgspec.Struct, frozen=True):
    """Publish a name for an artifact. A `draft` is not stored; the caller signs it and sends it
    back. `above`: the highest version that nodes know."""

    reference: ReferenceText
    artifact: ArtifactId
    draft: bool = False
    above: int = 0


class RecordGiven(msgspec.Struct, frozen=True):
    """Store a name or withdrawal that was signed elsewhere with a trusted key. `above` as in
    PublishAsked."""

    publication: Publication
    above: int = 0


class WithdrawAsked(msgspec.Struct, frozen=True):
    """Withdraw a name or store a record; `present` as in `withdrawal_of`. `draft` and `above` as
    in PublishAsked. It is dated `not_before_s`, in unix time, if the clock says less."""

    present: Publication | FleetRecord
    draft: bool = False
    above: int = 0
    not_before_s: float = 0.0


def next_version(last: int, now_s: float) -> int:
    """The version that follows `last`."""
    return max(last + 1, int(now_s * _MS_PER_S))


def is_too_far(version: int, last: int, now_s: float) -> bool:
    """Whether a version is explained neither by the time nor by the previous version, `last`."""
    return version > max(last + 1, (now_s + AHEAD_MAX_S) * _MS_PER_S)


def version_to_sign(
    draft: Publication, present: Publication | None, signatory: Signer, now_s: float
) -> int:
    """The version for a record that the tracker drafted and this process signs. `present` is the
    name's previous record.

    Raises ProtocolError if the clocks of the two machines differ. If they agree, a version in the
    future comes from a clock that was wrong earlier, and is accepted. A version beyond the range of
    clocks leaves no room for later ones. It is accepted only if the previous record, signed with
    the same keys, already has such a version.
    """
    version = max(draft.version, int(now_s * _MS_PER_S))
    if not is_too_far(version, 0, now_s):
        return version
    if abs(draft.published_s - now_s) > AHEAD_MAX_S:
        raise ProtocolError(
            f"{draft.reference} cannot be signed: the clocks of this machine and of the one that "
            f"is asked differ by {abs(draft.published_s - now_s) / 3600:.0f} hours",
            hint="set the one that is wrong",
        )
    own = present.version if present is not None and signatory.vouches(present) else 0
    if is_too_far(version, own, CLOCK_MAX_S):
        raise ProtocolError(
            f"{draft.reference} cannot be signed: version {version} is asked for, which no clock "
            "can have caused",
            hint="is that process a tracker of this fleet?",
        )
    return version


def publish(event: PublishAsked, view: RegistryView, now: float, signatory: Signer) -> Decision:
    """Decide on a PublishAsked. The same artifact under the same name again is a new version, too:
    nodes run its hook again, and it becomes the current one."""
    facts = view.facts(event.artifact)
    if facts is None:
        return Decision(_unknown(event.artifact))
    refused = _refusal(event.artifact, view)
    if refused is not None:
        return Decision(refused)
    version = next_version(max(view.last_version(), event.above), now)
    draft = draft_of(event.reference, facts, version, now)
    return Decision(draft) if event.draft else _stored(signatory.sign(draft, now), view)


def record(event: RecordGiven, view: RegistryView, now: float) -> Decision:
    """Decide on a RecordGiven."""
    given = event.publication
    if view.publication(given.reference) == given:
        return Decision(given)
    if not is_withdrawn(given):
        facts = view.facts(given.artifact)
        if facts is None:
            return Decision(_unknown(given.artifact))
        refused = _refusal(given.artifact, view) or misfit(given, facts)
        if refused is not None:
            return Decision(refused)
    refused = out_of_order(given, max(view.last_version(), event.above), now)
    return Decision(refused) if refused is not None else _stored(given, view)


def withdraw(event: WithdrawAsked, view: RegistryView, now: float, signatory: Signer) -> Decision:
    """Decide on a WithdrawAsked."""
    last = max(view.last_version(), event.above)
    draft = withdrawal_of(event.present, last, now, event.not_before_s)
    return Decision(draft) if event.draft else _stored(signatory.sign_withdrawal(draft), view)


def draft_of(reference: str, facts: ArtifactFacts, version: int, published_s: float) -> Publication:
    """An unsigned record that names an artifact."""
    return Publication(
        reference=reference,
        artifact=facts.artifact,
        version=version,
        size_bytes=facts.size_bytes,
        chunk_count=facts.chunk_count,
        published_s=published_s,
        name=facts.name,
    )


def withdrawal_of(
    present: Publication | FleetRecord, last: int, now_s: float, not_before_s: float = 0.0
) -> Publication:
    """The unsigned publication that withdraws the name of `present`, or holds it if it is a record.
    `last` is the highest version so far."""
    record = Withdrawal.of(present) if isinstance(present, Publication) else present
    return envelope_of(record, next_version(last, now_s), max(now_s, not_before_s))


def misfit(record: Publication, facts: ArtifactFacts) -> Refused | None:
    """The error if a record that was signed elsewhere does not match its artifact."""
    claimed = (record.size_bytes, record.chunk_count, record.name)
    if claimed == (facts.size_bytes, facts.chunk_count, facts.name):
        return None
    return Refused("invalid", f"{record.reference}: sizes in record and manifest differ")


def out_of_order(record: Publication, last: int, now: float) -> Refused | None:
    """The error if a record that was signed elsewhere cannot follow version `last`."""
    if record.version <= last:
        return Refused(
            "conflict",
            f"{record.reference}: version {record.version} is not above {last}",
            "another push took the tag meanwhile: push again",
        )
    if is_too_far(record.version, last, now):
        return Refused(
            "invalid",
            f"{record.reference}: version {record.version} is more than a day ahead",
            "set the clock of the machine that signs",
        )
    return None


def renewals(
    names: Sequence[Publication],
    now: float,
    signatory: Signer,
    is_own: Callable[[Publication], bool],
) -> list[Publication]:
    """Choose the names to sign again now, the newest first. A name is due if it `is_own`, and
    expires soon or lacks the signature of a current key.

    A renewal raises the version by one (`renewed`). So a name keeps its position among the others,
    and no node installs anything for it. The next name with the same NAME or file name may have
    exactly that version. Then that name is renewed too; if others have signed it, both stay as they
    are. If it decides what machines run, it goes ahead, and the earlier name waits for the next
    call."""
    moving: dict[str, Publication] = {}
    above: dict[str, list[Publication]] = {}
    """By reference, the later names whose version a renewal would reach."""
    last: dict[str, Publication] = {}
    for name in sorted(names, key=rank):
        is_due = not signatory.is_current(name, now)
        for group in _version_group(name):
            before, last[group] = last.get(group), name
            if before and before.reference in moving and before.version + 1 >= name.version:
                above.setdefault(before.reference, []).append(name)
                is_due = True
        if is_due and is_own(name):
            moving[name.reference] = name
    newest = {name.reference for name in last.values()}
    chosen: dict[str, Publication] = {}
    for reference, name in reversed(moving.items()):
        later = [other.reference for other in above.get(reference, ())]
        can_wait = bool(name.signatures) and now < name.expires_s
        waits = can_wait and any(other in newest or is_active_name(other) for other in later)
        if not waits and all(other in chosen for other in later):
            chosen[reference] = name
    return list(chosen.values())


def renewed(name: Publication, now: float, signatory: Signer) -> Publication:
    """Sign a name again, with the next version and the same time of publication."""
    return signatory.sign(msgspec.structs.replace(name, version=name.version + 1), now)


def _version_group(publication: Publication) -> set[str]:
    """What versions of the same thing share: NAME of NAME:TAG, and the file name."""
    return {f"{name_of(publication.reference)}:", publication.name}


def _stored(publication: Publication, view: RegistryView) -> Decision:
    changed = frozenset((publication.artifact,))
    if is_withdrawn(publication):
        return Decision(publication, (PutPublication(publication),), changed)
    enrol = Enrol(publication.artifact, followers_of(publication.reference, view))
    return Decision(publication, (PutPublication(publication), enrol), changed)


def _unknown(artifact: ArtifactId) -> Refused:
    return Refused(
        "conflict", f"the manifest of {artifact} is not known here", "upload the manifest first"
    )


def _refusal(artifact: ArtifactId, view: RegistryView) -> Refused | None:
    if view.has_complete(artifact):
        return None
    return Refused(
        "conflict",
        f"no node that is alive holds all of {artifact}",
        "start a machine that has it, or push it again",
        retry_after_s=1.0,
    )


def followers_of(reference: ReferenceText, view: RegistryView) -> tuple[PeerId, ...]:
    """The nodes that follow a name."""
    is_follower = follower_of([reference])
    return tuple(record.peer.id for record in view.nodes() if is_follower(record.follows))
