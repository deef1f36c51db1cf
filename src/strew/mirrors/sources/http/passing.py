"""The headers of a source that the URL mirror passes on without using them (RFC 9111, 3.1)."""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from strew.regexes import regex

PASSED = "Strew-Passed"
"""The header of a record that holds all passed headers, as JSON. A record has at most 16
headers of its own."""

STATUS = ":status"
"""The name of the status among the passed headers. It is left out for 200."""

PASSED_CHARS_MAX = 4000
"""The total length of the passed headers. The coordinator keeps them for each content. Beyond this
the longest are left out."""

OF_ONE_BODY = regex("content-(md5|digest)", re.IGNORECASE)
"""Matches the headers with a digest of the body, which differs between a range and the whole
file."""

_NAME = regex(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_WITHHELD = regex(
    # of one connection (RFC 9110, section 7.6.1)
    "connection|keep-alive|proxy-.*|te|trailer|transfer-encoding|upgrade"
    # the mirror writes these itself
    "|accept-ranges|content-length|content-range|date|strew-.*"
    # links may be signed, and would lead past the mirror
    "|(content-)?location|link|refresh"
    # a browser would apply these to the dashboard, which has the same address
    "|set-.*|clear-site-data|.*authenticat.*|access-control-.*|cross-origin-.*|.*-allow-origin"
    "|content-security-policy.*|x-content-type-options|strict-transport-security|alt-svc|nel"
    "|report(-to|ing-endpoints)|public-key-pins.*|expect-ct|service-worker-.*|origin-.*|.*-ch"
    "|use-as-dictionary|speculation-rules"
    # a proxy in front of the mirror would obey these
    "|x-accel-.*|x-(lighttpd-)?send-?file",
    re.IGNORECASE,
)


def passable(headers: Mapping[str, str]) -> dict[str, str]:
    """The headers of an answer that a program may get. The lines of one name are joined."""
    connection = (text for name, text in headers.items() if name.lower() == "connection")
    named = set(",".join(connection).lower().replace(",", " ").split())
    spelled: dict[str, str] = {}
    lines: dict[str, list[str]] = {}
    for name, text in headers.items():
        if _NAME.fullmatch(name) and not _WITHHELD.fullmatch(name) and name.lower() not in named:
            lines.setdefault(spelled.setdefault(name.lower(), str(name)), []).append(text)
    return {name: ", ".join(texts) for name, texts in lines.items()}


def limited(headers: Mapping[str, str]) -> dict[str, str]:
    """As many of these headers as a record may have."""
    kept, left_chars = {}, PASSED_CHARS_MAX
    for name, text in sorted(headers.items(), key=lambda header: len(header[0] + header[1])):
        left_chars -= len(msgspec.json.encode({name: text}))
        if left_chars < 0:
            break
        kept[name] = text
    return kept


def packed(headers: Mapping[str, str]) -> str:
    """The value of PASSED."""
    return msgspec.json.encode(limited(headers)).decode()


def unpacked(headers: Mapping[str, str]) -> dict[str, str]:
    """What PASSED has among these headers. Another node may have written it."""
    try:
        return msgspec.json.decode(headers.get(PASSED, "{}"), type=dict[str, str])
    except msgspec.DecodeError:
        return {}


def renewed(stored: Mapping[str, str], confirming: Mapping[str, str]) -> str:
    """The value of PASSED after the source has confirmed a copy (RFC 9111, section 3.2)."""
    newer = {name: text for name, text in unpacked(confirming).items() if name != STATUS}
    replaced = {name.lower() for name in newer}
    kept = {name: text for name, text in unpacked(stored).items() if name.lower() not in replaced}
    return packed(kept | newer)
