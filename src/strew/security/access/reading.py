"""Restricts what can be read with credentials that are limited to some names.

A token can have a scope, and a certificate can contain patterns (strew.security.certificates). A
request with both may read what both allow. An artifact is readable if one of its names is, or if
the caller is known to have it (`KnownArtifacts`). Its id alone opens nothing.

For such a request strew.api.server.gate looks up the operation in RULES and filters the response.
Operations without a rule are refused, so a new route discloses nothing by mistake.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, Final, NamedTuple

import msgspec

from strew.content.digest import ArtifactId
from strew.content.name_patterns import any_matches, overlap
from strew.errors import DeniedError
from strew.limits.bounded import BoundedMap
from strew.protocol.envelope import decode, is_history, is_name
from strew.protocol.history import SavedHistory
from strew.protocol.name_index import NameIndex
from strew.protocol.releases import CURRENT, is_pointer

KNOWN_S = 6 * 3600.0
"""How long a caller may go on with an artifact that has no name in its scope. Lower: a slow upload
or download fails; higher: a removed version can be read for longer."""

KNOWN_MAX = 16_384


class Rule(NamedTuple):
    """The rule for an operation.

    `subject`: the part of the path that must be readable, `id` or `name`. `cuts`: the response may
    contain other names and must be filtered.
    """

    subject: str = ""
    cuts: bool = True


RULES: Final[Mapping[str, Rule]] = {
    # lists, and facts about machines
    **dict.fromkeys(("artifacts", "names", "nodes", "members", "machine", "node"), Rule()),
    "releases": Rule(),
    **dict.fromkeys(("transfers", "uploads", "events", "gossip-nodes", "gossip-names"), Rule()),
    **dict.fromkeys(("metrics", "openapi", "targets", "state", "certify-user"), Rule(cuts=False)),
    "departures": Rule(cuts=False),
    # one artifact or name
    **dict.fromkeys(("artifact", "manifest", "envelope", "contents", "files"), Rule("id")),
    **dict.fromkeys(("swarm", "board", "report", "gossip-swarm", "address-token"), Rule("id")),
    "resolve": Rule("name"),
    **dict.fromkeys(("history", "save-history"), Rule("name", cuts=False)),
    # for members and publishers
    **dict.fromkeys(("announce", "fetch"), Rule()),
    **dict.fromkeys(("telemetry", "readers", "certify", "probe"), Rule(cuts=False)),
    **dict.fromkeys(("upload", "take"), Rule()),  # the body shows that the caller has the artifact
    **dict.fromkeys(("transfer", "take-chunks", "verify", "priority"), Rule("id")),
    "import": Rule("name", cuts=False),
    **dict.fromkeys(("publish", "notice", "check", "withdraw"), Rule("name")),
    **dict.fromkeys(
        ("access", "tokens", "token-new", "token-revoke", "evict", "set-state"), Rule(cuts=False)
    ),
}
"""Rules by `op` of strew.security.access.routes."""

_EMPTIED: Final[Mapping[str, Any]] = {
    "events": [],
    "fallbacks": [],
    "announcer": {},
    "dht": None,
    "me": None,
    "owner": "",
    "trouble": "",
}
"""Fields with free text that may contain names or digests, and their replacements. The
trouble of a refused machine stays, as it names only two versions of strew."""

_GONE: Final = object()


class KnownArtifacts:
    """The artifacts that callers with a limit have sent to this process, or have begun to download
    from it. A push needs that before its artifact has a name, and a download after the name has
    moved on. Only a caller that has had the files, or could read them, has their manifest."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._until_s: BoundedMap[tuple[str, str], float] = BoundedMap(KNOWN_MAX)

    def add(self, holder: str, artifact: str) -> None:
        self._until_s[holder, artifact] = self._clock() + KNOWN_S

    def has(self, holder: str, artifact: str) -> bool:
        until_s = self._until_s.get((holder, artifact))
        return until_s is not None and self._clock() < until_s


class Limit(msgspec.Struct, frozen=True):
    """The names that a request or a peer may read. `patterns` has a tuple for each credential; a
    name must match one pattern of each. `holders` are the ids of these credentials. `names` returns
    the index of all known names, `upcoming` the name that an artifact is about to get. A caller
    that `publishes` may also go back to the earlier builds of its names."""

    patterns: tuple[tuple[str, ...], ...]
    names: Callable[[], NameIndex]
    upcoming: Callable[[str], str] = lambda artifact: ""
    holders: tuple[str, ...] = ()
    known: KnownArtifacts | None = None
    publishes: bool = False

    def has(self, reference: str) -> bool:
        """Whether this NAME:TAG is readable."""
        return all(any_matches(patterns, reference) for patterns in self.patterns)

    def has_name_of(self, artifact: str) -> bool:
        """Whether one of an artifact's names is readable, or the one that it is about to get."""
        records = self.names().of_artifact(artifact)
        is_named = any(self.has(record.reference) for record in records)
        upcoming = self.upcoming(artifact)
        return is_named or (bool(upcoming) and self.has(upcoming))

    def sees(self, reference: str) -> bool:
        """Whether the record of a reference is shown. A publisher of some tags of a NAME also sees
        its pointers and its history, as these decide what a push does, but not their files."""
        if self.has(reference):
            return True
        is_state = self.publishes and (is_pointer(reference) or is_history(reference))
        return is_state and self._shares_names_with(f"{reference.partition(':')[0]}:*")

    def has_artifact(self, artifact: str) -> bool:
        """Whether an artifact is readable."""
        known = self.known
        if known is not None and any(known.has(holder, artifact) for holder in self.holders):
            return True
        return self.has_name_of(artifact)

    def add_artifact(self, artifact: str) -> None:
        """Note that the caller has an artifact; see `KnownArtifacts`."""
        if self.known is not None:
            for holder in self.holders:
                self.known.add(holder, artifact)

    def check(self, op: str, artifact: ArtifactId | None, reference: str | None) -> None:
        """Check the artifact or name in a request. Raises DeniedError if it is not readable, and
        also for unknown artifacts: callers must not learn which ones exist."""
        rule = RULES.get(op)
        if rule is None:
            raise DeniedError(f"{self} does not allow {op}")
        if rule.subject == "name" and reference is not None and not self.sees(reference):
            raise self._denied(reference)
        if rule.subject == "id" and artifact is not None:
            self.check_artifact(artifact)

    def check_artifact(self, artifact: str) -> None:
        """Raises DeniedError unless the artifact is readable."""
        if self.has_artifact(artifact):
            return
        if not (self.publishes and self._was_version(artifact)):
            raise self._denied(artifact)
        self.add_artifact(artifact)

    def _was_version(self, artifact: str) -> bool:
        """Whether a readable name has had an artifact. A caller cannot add another one to a history
        (strew.api.handlers.history)."""
        names = self.names()
        if any(is_name(r) and self.has(r.reference) for r in names.withdrawals_of(artifact)):
            return True
        records = map(decode, filter(lambda r: is_history(r.reference), names.records()))
        return any(
            self.has(f"{saved.name}:*") and saved.history.last_of(artifact, "") is not None
            for saved in records
            if isinstance(saved, SavedHistory)
        )

    def _denied(self, subject: str) -> DeniedError:
        return DeniedError(f"{self} does not include {subject}", hint="ask for another one")

    def __str__(self) -> str:
        limits = " and ".join(",".join(patterns) for patterns in self.patterns)
        return f"this credential, which can read {limits},"

    # --- filtering responses ---------------------------------------------------------------------

    def cut_body(self, op: str, body: bytes) -> bytes:
        """Remove what is not readable from a JSON response."""
        rule = RULES[op]
        if not rule.cuts:
            return body
        value = msgspec.json.decode(body)
        has_artifact = cache(self.has_artifact)

        if isinstance(value, dict):  # the subject itself was checked by `check`
            return msgspec.json.encode(self._cut_fields(value, has_artifact))
        return msgspec.json.encode(self._cut(value, has_artifact))

    def has_event(self, artifact: str, data: bytes) -> bool:
        """Whether an event is readable: one about an artifact, or about a publication."""
        if artifact:
            return self.has_artifact(artifact)
        return self.has(msgspec.json.decode(data)["publication"]["reference"])

    def _cut(self, value: Any, has_artifact: Callable[[str], bool]) -> Any:
        if isinstance(value, list):
            return [
                kept for element in value if (kept := self._cut(element, has_artifact)) is not _GONE
            ]
        if not isinstance(value, dict):
            return value
        names: tuple[Any, ...] = ()
        if "reference" in value or "references" in value:
            names = (value.get("reference"), *value.get("references", ()))
        elif "name" in value and "tag" in value:
            names = (f"{value['name']}:{value['tag']}",)
        elif "up_to" in value:  # strew.protocol.releases.Deleted
            names = (f"{value['name']}:{CURRENT}",)
        elif "mounted" in value and not has_artifact(value.get("artifact", "")):
            return _GONE  # strew.protocol.releases.Pods, which have asked for an id
        if names and not any(map(self._has_text, names)):
            return _GONE
        return self._cut_fields(value, has_artifact)

    def _cut_fields(
        self, value: dict[str, Any], has_artifact: Callable[[str], bool]
    ) -> dict[str, Any]:
        kept: dict[str, Any] = {}
        for field, content in value.items():
            if field.startswith("blake3:") and not has_artifact(field):
                continue
            if field in _EMPTIED and not (field == "trouble" and value.get("is_refused")):
                kept[field] = _EMPTIED[field]
            elif field == "follows" and isinstance(content, list):
                kept[field] = list(filter(self._shares_names_with, content))
            elif field in ("references", "newer") and isinstance(content, list):
                kept[field] = list(filter(self._has_text, content))
            elif field != "reference":
                cut = self._cut(content, has_artifact)
                kept[field] = None if cut is _GONE else cut
            elif self._has_text(content):
                kept[field] = content
            else:
                kept[field] = next(filter(self._has_text, value.get("references", ())), "")
        return kept

    def _shares_names_with(self, followed: str) -> bool:
        """Whether to show a pattern that a machine follows. A push waits only for the machines
        whose patterns it sees."""
        return all(any(overlap(own, followed) for own in scope) for scope in self.patterns)

    def _has_text(self, text: Any) -> bool:
        return isinstance(text, str) and bool(text) and self.sees(text)
