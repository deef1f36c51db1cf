"""The border between the fleet's records and the publications in which they travel.

A record is sent and stored as a withdrawn name, so it is verified, kept and relayed like one. The
reference has its kind and subject, and the field for the file name has a text. `_encoded` has the
reference and the text of each kind. A publication that has arrived is passed on as it is, never
encoded again.

A withdrawal, an eviction and a lock take something away, so they count whatever their text is. Any
other record with a damaged text is Unknown.
"""

from __future__ import annotations

import base64
import re
import struct
from collections.abc import Collection
from functools import lru_cache
from typing import Final

from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.reference import EVICTED_NAME, FLEET_NAME, RECORD_NAMES, REVOKED_NAME, Address
from strew.protocol.history import (
    ACTIVATIONS_MAX,
    ID_BYTES,
    Activation,
    History,
    Result,
    SavedHistory,
)
from strew.protocol.publication import COUNT_MAX, TAKEN_BACK_S, Publication, is_withdrawn
from strew.protocol.records import (
    ID_DIGITS,
    Action,
    Author,
    Eviction,
    FleetRecord,
    Forgetting,
    Issuing,
    NameChange,
    Page,
    Revocation,
    Spent,
    Successor,
    Unknown,
    Withdrawal,
)
from strew.protocol.tags import KEY_BYTES, Mark, MarkKind, SavedTags, Tags
from strew.regexes import regex

NOTHING: Final = ArtifactId("blake3:" + "0" * 64)
"""The artifact of all records but withdrawals."""

TEXT_CHARS_MAX: Final = 255
"""The length of a file name."""

DECODED_MAX: Final = 1024
"""The number of records that are kept decoded. A decoded history takes five times the memory of its
envelope."""

_FORGOTTEN_NAME: Final = "strew.forgotten"
_OWN_NAMES: Final = tuple(f"{name}:" for name in (*RECORD_NAMES, _FORGOTTEN_NAME))

_REFERENCES: Final[dict[type, str]] = {
    SavedHistory: "{}:strew.history",
    SavedTags: "{}:strew.history.9",  # ten pages are reserved, and eight are used
    Page: "{}:strew.history.",
    Revocation: REVOKED_NAME + ":{}",
    Eviction: EVICTED_NAME + ":{}",
    Issuing: FLEET_NAME + ":issuer-{}",
    Forgetting: _FORGOTTEN_NAME + ":{}",
}

_REVOKED: Final = "revoked"
_FOR_GOOD: Final = "for good"
_USED: Final = regex(r"used ([0-9]{1,9})")
_INCARNATION: Final = regex(r"incarnation ([0-9]{1,19})")
_ADDRESS: Final = regex(r"at ([\w.:%-]{1,240}) ([1-9][0-9]{0,4})", re.ASCII)
_SUCCESSOR: Final = regex(r"replaced by (\S+) ([0-9]{1,19})")

_HISTORY_REFERENCE: Final = regex(r"(.*):strew[.]history(?:[.]([0-9]))?")

_RESULTS: Final[tuple[Result, ...]] = ("unknown", "succeeded", "failed")

_ACTIVATION: Final = struct.Struct(f">{ID_BYTES}s5sB")
"""An activation: the beginning of the id, unix seconds, and the result with four flags."""

_RESULT_MASK, _PARTIAL, _ROLLED_BACK, _LEAVING, _UNDONE = 3, 4, 8, 16, 32
_STAGING, _TRIAL = 1, 2

HISTORY_PATTERN: Final = rf"^h([0-3])[.]((?:[A-Za-z0-9_-]{{24}}){{0,{ACTIVATIONS_MAX}}})\Z"
"""A saved history: its flags, and its entries in base64, the oldest first."""

_HISTORY: Final = regex(HISTORY_PATTERN)

TAGS_FORMAT: Final = "t1."

TAGS_PATTERN: Final = r"^t1[.][A-Za-z0-9_-]{11,251}\Z"
"""Saved tags: `after` and the marks, in base64 without padding."""

_AFTER: Final = struct.Struct(">Q")

_MARK: Final = struct.Struct(f">{KEY_BYTES}s{KEY_BYTES}sI")
"""A mark: the files, the moment, and the tag above four bits with the kind and two flags."""

_KINDS: Final[tuple[MarkKind, ...]] = ("activation", "pointer", "next")
_KIND_MASK, _EXACT, _ABORTED, _FLAG_BITS = 3, 4, 8, 4

_PAGE_FORMAT: Final = "c1"
_ACTIONS: Final[dict[str, Action]] = {
    "p": "published",
    "a": "activated",
    "b": "rolled back",
    "r": "removed",
}
_LETTERS: Final = {action: letter for letter, action in _ACTIONS.items()}

_CHANGE: Final = regex(
    rf"([pabr]),([0-9]{{1,11}}),([0-9a-f]{{{ID_DIGITS}}}),([\w.-]{{0,128}}),"
    r"([0-9a-f]{16}|),([\w.@-]{0,32}),([\w.:%-]{0,45})(?: =([\w.-]{1,128}))?",
    re.ASCII,
)
"""Action, unix seconds, artifact, tag, token, its name, and source. The longest one fits a page.
The version may follow as a word of its own."""


def reference_for(kind: type, subject: str = "") -> str:
    """Where the record about a token, a peer, a key or a NAME is. A page adds its number."""
    return _REFERENCES[kind].format(subject)


def subject_in(kind: type[FleetRecord], reference: str) -> str | None:
    """The reverse of `reference_for`, for a token, a peer or a key. None for other references."""
    start = reference_for(kind)
    return reference.removeprefix(start) if reference.startswith(start) else None


def is_name(publication: Publication) -> bool:
    """Whether a publication gives or withdraws a name, and is no other record."""
    return not is_withdrawn(publication) or not (
        publication.artifact == NOTHING or publication.reference.startswith(_OWN_NAMES)
    )


def is_history(reference: str) -> bool:
    """Whether a reference is kept for the history of its NAME, or for a page."""
    return _HISTORY_REFERENCE.fullmatch(reference) is not None


def takes_access(publication: Publication) -> bool:
    """Whether a record is about the fleet's issuers, an eviction or a token, even if it is
    Unknown."""
    return publication.reference.partition(":")[0] in RECORD_NAMES and is_withdrawn(publication)


def is_lasting(publication: Publication) -> bool:
    """Whether a record takes access away for ever. The record of a token ends with that token."""
    return takes_access(publication) and subject_in(Revocation, publication.reference) is None


# --- reading -------------------------------------------------------------------------------------


def decode(publication: Publication) -> FleetRecord | None:
    """The record in a publication; None if that gives a name. This checks no signature."""
    if not is_withdrawn(publication):
        return None
    kept = _last_decoded(publication.reference)
    for envelope, record in kept[:]:
        if envelope is publication or envelope == publication:
            return record
    record = _decoded(publication)
    kept[:] = [(publication, record)]
    return record


def tags_among(name: str, records: Collection[Publication]) -> Tags:
    """The tags of a NAME, from all its publications."""
    reference = reference_for(SavedTags, name)
    saved = next((decode(record) for record in records if record.reference == reference), None)
    return Tags(name, filter(is_name, records), saved if isinstance(saved, SavedTags) else None)


@lru_cache(DECODED_MAX)
def _last_decoded(_reference: str) -> list[tuple[Publication, FleetRecord]]:
    """The place for one record of this reference, so that no record stays which was replaced."""
    return []


def _decoded(envelope: Publication) -> FleetRecord:
    reference, text = envelope.reference, envelope.name
    if is_name(envelope):
        found = _SUCCESSOR.fullmatch(text)
        return Withdrawal.of(envelope, Successor(found[1], int(found[2])) if found else None)
    if (peer := subject_in(Eviction, reference)) is not None:
        return Eviction(peer, text == _FOR_GOOD)
    peer, at = subject_in(Issuing, reference), _ADDRESS.fullmatch(text)
    if peer is not None and at and int(at[2]) < 1 << 16:
        return Issuing(peer, Address(at[1], int(at[2])))
    token, used = subject_in(Revocation, reference), _USED.fullmatch(text)
    if token is not None and (used or text == _REVOKED):
        return Revocation(token, Spent(joined=int(used[1])) if used else Spent(is_revoked=True))
    peer, last = subject_in(Forgetting, reference), _INCARNATION.fullmatch(text)
    if peer is not None and (last or not text):
        return Forgetting(peer, int(last[1]) if last else None)
    if found := _HISTORY_REFERENCE.fullmatch(reference):
        if found[2] is None and (saved := _HISTORY.match(text)):
            return SavedHistory(found[1], _history_in(saved))
        if reference == reference_for(SavedTags, found[1]) and (tags := _tags_in(found[1], text)):
            return tags
        if found[2] is not None and (changes := _changes_in(text)):
            return Page(found[1], int(found[2]), changes)
    return Unknown(reference, text)


def _history_in(found: re.Match[str]) -> History:
    entries = tuple(
        Activation(
            artifact=ARTIFACT_ID_PREFIX + start.hex(),
            activated_s=int.from_bytes(time),
            result=_RESULTS[(flags & _RESULT_MASK) % len(_RESULTS)],
            partial=bool(flags & _PARTIAL),
            rolled_back=bool(flags & _ROLLED_BACK),
            leaving=bool(flags & _LEAVING),
            undone=bool(flags & _UNDONE),
        )
        for start, time, flags in _ACTIVATION.iter_unpack(base64.urlsafe_b64decode(found[2]))
    )
    flags = int(found[1])
    return History(activations=entries, staging=bool(flags & _STAGING), trial=bool(flags & _TRIAL))


def _tags_in(name: str, text: str) -> SavedTags | None:
    if not re.match(TAGS_PATTERN, text):
        return None
    try:
        raw = base64.urlsafe_b64decode(text.removeprefix(TAGS_FORMAT) + "==")
        fields = _MARK.iter_unpack(raw[_AFTER.size :])
    except (ValueError, struct.error):
        return None
    marks = tuple(
        Mark(
            kind=_KINDS[rest & _KIND_MASK],
            files=int.from_bytes(files),
            moment=int.from_bytes(moment),
            tag=rest >> _FLAG_BITS,
            is_exact=bool(rest & _EXACT),
            aborted=bool(rest & _ABORTED),
        )
        for files, moment, rest in fields
        if rest & _KIND_MASK < len(_KINDS)
    )
    return SavedTags(name, marks, min(_AFTER.unpack_from(raw)[0], COUNT_MAX))


def _changes_in(text: str) -> tuple[NameChange, ...]:
    """Parse the readable changes of a page; none if the page has another format."""
    start, *texts = re.split(" (?!=)", text)
    return tuple(
        NameChange(
            action=_ACTIONS[found[1]],
            at_s=int(found[2]),
            artifact=ARTIFACT_ID_PREFIX + found[3],
            tag=found[4],
            version=found[8] or "",
            by=Author(token=found[5], token_name=found[6], source=found[7]),
        )
        for found in map(_CHANGE.fullmatch, texts)
        if found is not None and start == _PAGE_FORMAT
    )


# --- writing -------------------------------------------------------------------------------------


def envelope_of(record: FleetRecord, version: int, published_s: float) -> Publication:
    """The publication to sign for a record.

    It has no file name. Nodes find newer versions of a file by its name, so they could take a
    withdrawal for a newer version of a file that another name has published."""
    reference, text = _encoded(record)
    ended = record if isinstance(record, Withdrawal) else Withdrawal(reference, NOTHING, 0, 0)
    return Publication(
        reference=reference,
        artifact=ended.artifact,
        version=version,
        size_bytes=ended.size_bytes,
        chunk_count=ended.chunk_count,
        published_s=published_s,
        name=text,
        expires_s=TAKEN_BACK_S,
    )


def text_of(record: FleetRecord) -> str:
    """What a record has in the field for the file name."""
    return _encoded(record)[1]


def _encoded(record: FleetRecord) -> tuple[str, str]:
    """Encode a record as its reference and its text."""
    match record:
        case Withdrawal(reference, successor=by):
            return reference, f"replaced by {by.tag} {by.version}" if by is not None else ""
        case SavedHistory(name, history):
            return reference_for(SavedHistory, name), _history_text(history)
        case SavedTags(name):
            return reference_for(SavedTags, name), _tags_text(record)
        case Page(name, number, changes):
            text = " ".join((_PAGE_FORMAT, *map(_change_text, changes)))
            return f"{reference_for(Page, name)}{number}", text
        case Revocation(token, spent):
            text = _REVOKED if spent.is_revoked else f"used {spent.joined}"
            return reference_for(Revocation, token), text
        case Eviction(peer, for_good):
            return reference_for(Eviction, peer), _FOR_GOOD if for_good else ""
        case Issuing(peer, address):
            return reference_for(Issuing, peer), f"at {address.host} {address.port}"
        case Forgetting(peer, last):
            return reference_for(Forgetting, peer), "" if last is None else f"incarnation {last}"
        case Unknown(reference, text):
            return reference, text


def _history_text(history: History) -> str:
    raw = b"".join(
        _ACTIVATION.pack(
            bytes.fromhex(entry.artifact.removeprefix(ARTIFACT_ID_PREFIX))[:ID_BYTES],
            entry.activated_s.to_bytes(5),
            _RESULTS.index(entry.result)
            | _PARTIAL * entry.partial
            | _ROLLED_BACK * entry.rolled_back
            | _LEAVING * entry.leaving
            | _UNDONE * entry.undone,
        )
        for entry in history.activations
    )
    flags = _STAGING * history.staging | _TRIAL * history.trial
    return f"h{flags}.{base64.urlsafe_b64encode(raw).decode()}"


def _tags_text(tags: SavedTags) -> str:
    raw = _AFTER.pack(tags.after) + b"".join(
        _MARK.pack(
            mark.files.to_bytes(KEY_BYTES),
            mark.moment.to_bytes(KEY_BYTES),
            mark.tag << _FLAG_BITS
            | _KINDS.index(mark.kind)
            | _EXACT * mark.is_exact
            | _ABORTED * mark.aborted,
        )
        for mark in tags.marks
    )
    return TAGS_FORMAT + base64.urlsafe_b64encode(raw).decode().rstrip("=")


def _change_text(change: NameChange) -> str:
    by, digits = change.by, change.artifact.removeprefix(ARTIFACT_ID_PREFIX)
    fields = (_LETTERS[change.action], str(change.at_s), digits, change.tag)
    text = ",".join((*fields, by.token, by.token_name, by.source[:45]))
    longer = f"{text} ={change.version}"
    return longer if change.version and len(f"{_PAGE_FORMAT} {longer}") <= TEXT_CHARS_MAX else text
