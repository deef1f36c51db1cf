"""What the headers of requests and answers allow a shared cache to do (RFC 9111)."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping

from aiohttp import hdrs

from strew.errors import StrewError
from strew.mirrors.sources.reading.description import unix_s, value_of
from strew.regexes import regex

_NEGOTIATING = {"accept": "*/*", "accept-language": "*"}
"""The headers that a source gets without having named them, and their values for "any"."""

_NOT_FORWARDED = regex(
    # a program has one login for all sources behind a mirror, and the cookie is the dashboard's
    "authorization|cookie|proxy-.*"
    # the mirror answers these itself
    "|accept-encoding|cache-control|pragma|range|if-.*"
    "|host|connection|keep-alive|te|upgrade|expect|transfer-encoding|content-.*"
)
_QUOTED_LIST = regex(r'"[^"]*,[^"]*"')

_TIME = r"\d\d:\d\d:\d\d"
_HTTP_DATE = regex(
    rf"[a-z]{{3}}, \d\d [a-z]{{3}} \d{{4}} {_TIME} GMT"
    rf"|[a-z]{{3,6}}day, \d\d-[a-z]{{3}}-\d\d {_TIME} GMT"
    rf"|[a-z]{{3}} [a-z]{{3}} [ \d]\d {_TIME} \d{{4}}",
    re.ASCII | re.IGNORECASE,
)
"""The three forms of RFC 9110, section 5.6.7."""


class UnsharedError(StrewError):
    """The answer of a source is only for the program that has requested it."""


def directives_in(headers: Mapping[str, str]) -> dict[str, str]:
    """The directives of Cache-Control with their arguments. Of two with one name the first counts
    (section 4.2.1)."""
    header = value_of(headers, hdrs.CACHE_CONTROL) or value_of(headers, hdrs.PRAGMA)
    parts = [part.partition("=") for part in _QUOTED_LIST.sub("", header).lower().split(",")]
    return {name.strip(): value for name, _, value in reversed(parts)}


def fresh_for_s(headers: Mapping[str, str]) -> float:
    """For how long a request or an answer lets a shared cache use a content without asking the
    source (sections 4.2 and 5.2). It is infinite if the headers set no limit."""
    values = directives_in(headers)
    if values.keys() & {"no-cache", "no-store", "private"}:
        return 0.0
    limit = values.get("s-maxage", values.get("max-age"))
    if limit is None:
        return math.inf
    return max(0.0, _seconds_in(limit) - age_s(headers))


def age_s(headers: Mapping[str, str]) -> float:
    """For how long other caches have had an answer."""
    return _seconds_in(headers.get(hdrs.AGE, "").partition(",")[0])


def with_max_age(headers: dict[str, str]) -> dict[str, str]:
    """The headers of an answer, with its Expires also written as max-age, which needs no Date. An
    invalid time is in the past (section 5.3)."""
    if hdrs.EXPIRES not in headers or directives_in(headers).keys() & {"max-age", "s-maxage"}:
        return headers
    expires, date_s = headers[hdrs.EXPIRES].strip(), unix_s(headers.get(hdrs.DATE, ""))
    end_s = unix_s(expires) if _HTTP_DATE.fullmatch(expires) else None
    lifetime_s = 0 if end_s is None or date_s is None else max(0, int(end_s - date_s))
    control = filter(None, (headers.get(hdrs.CACHE_CONTROL), f"max-age={lifetime_s}"))
    return headers | {str(hdrs.CACHE_CONTROL): ", ".join(control)}


def after_redirect(headers: dict[str, str], redirect: Mapping[str, str]) -> dict[str, str]:
    """The headers of an answer that is stored under the URL of a redirect to it. It varies as both
    do, and is fresh while both are."""
    joined, varying = dict(headers), varies_by(redirect)
    if named := varying - {"*"}:
        joined[str(hdrs.VARY)] = ", ".join(sorted(named | varies_by(headers)))
    fresh_s = 0.0 if "*" in varying else fresh_for_s(redirect)
    if fresh_s < fresh_for_s(headers):
        values = directives_in(headers)
        for name in ("max-age", *(values.keys() & {"s-maxage"})):
            values[name] = str(int(fresh_s + age_s(headers)))
        written = (f"{name}={value}" if value else name for name, value in values.items() if name)
        joined[str(hdrs.CACHE_CONTROL)] = ", ".join(written)
    return joined


def may_share(headers: Mapping[str, str], *, is_admitted: bool = False) -> bool:
    """Whether an answer may be stored for other programs (section 3). A private one may, if each
    program `is_admitted` to that same version by the source."""
    values = directives_in(headers)
    is_private = "private" in values and not is_admitted
    return not (is_private or "no-store" in values or "*" in varies_by(headers))


def may_be_stale(headers: Mapping[str, str]) -> bool:
    """Whether an outdated answer may be used while its source is away (section 4.2.4)."""
    forbidding = {"must-revalidate", "proxy-revalidate", "s-maxage", "no-cache"}
    return forbidding.isdisjoint(directives_in(headers))


def varies_by(headers: Mapping[str, str]) -> frozenset[str]:
    """The request headers by which the source has selected an answer, in lower case."""
    return frozenset(value_of(headers, hdrs.VARY).lower().replace(",", " ").split())


def selecting(headers: Mapping[str, str], varying: Iterable[str] = ()) -> dict[str, str]:
    """The headers of a program's request that select a content at a source which has named those of
    `varying` (section 4.1). A list that begins with "any" selects nothing."""
    wanted = {*_NEGOTIATING, *varying}
    lines: dict[str, list[str]] = {}
    for written, line in headers.items():
        if (name := written.lower()) in wanted and not _NOT_FORWARDED.fullmatch(name):
            lines.setdefault(name, []).append(line)
    return {
        name: ", ".join(lines[name])
        for name in sorted(lines)
        if lines[name][0].partition(",")[0].strip() != _NEGOTIATING.get(name)
    }


def _seconds_in(text: str) -> float:
    """The number in a header; 0 if it is not valid."""
    digits = text.strip(' \t"')
    return float(digits[:12]) if digits.isascii() and digits.isdecimal() else 0.0
