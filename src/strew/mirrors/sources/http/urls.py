"""Files at http and https addresses, also signed ones.

A signed URL is another one for each machine and each minute, but names the same content. The fleet
shares that content under the URL without the signature, together with its version. A program gets
it only after the source has answered the program's own URL with that version, so a signature that
is missing or forged gets what the source gives for it.
"""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Mapping
from dataclasses import replace
from urllib.parse import unquote

from aiohttp import hdrs, multipart
from yarl import URL

from strew import clocks
from strew.api.formats.mirror_values import PART_OF_MAX
from strew.content.paths import broken_name_rule
from strew.errors import DeniedError, UsageError
from strew.mirrors.sources.http.caching import fresh_for_s
from strew.mirrors.sources.http.netrc import WithLogins
from strew.mirrors.sources.http.recent import Recent
from strew.mirrors.sources.http.signed_urls import valid_for_s, without_signature
from strew.mirrors.sources.http.upstream import Upstream
from strew.mirrors.sources.http.web import Location
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.description import Description, Expected
from strew.mirrors.sources.reading.remote import Remote, RemoteFile
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.mirrors.sources.reading.source import FIRST_RANGE_BYTES, OneRequest, Source
from strew.regexes import regex

CHECKED_S = 60.0
"""For this long a signed URL is not checked again. It works this much longer than it is valid."""

REMEMBERED_MAX = 1000

LAST_RANGE_S = 300.0
"""This long before a link expires, the rest of its file is requested at once. The ranges that have
begun must end within this time, less the difference between the clocks."""

_HTML = regex(r"text/html|application/xhtml\+xml", re.IGNORECASE)
_UNTYPED = regex(r"$|(application|binary)/octet-stream", re.IGNORECASE)
_PATH_OF_PAGE = regex(r"\.[sx]?html?$", re.IGNORECASE)
_START_OF_PAGE = regex(
    rb"(\xef\xbb\xbf)?(?>\s|<!--.*?-->|<\?xml.*?>)*+<(!doctype html|html|head|body|form)[\s>]",
    re.IGNORECASE | re.DOTALL,
)
_MARKUP = regex(rb"<(!doctype|/?(html|head|body|form|script|meta|h1|div|pre|p|a))\b", re.I)
_LOGIN_ADDRESS = regex(r"(?<![a-z])(log|sign)[-_]?[io]n|\b(o?auth2?|authorize|sso)\b", re.I)
_BINARY = regex(rb"[\x00-\x08\x0e-\x1a\x1c-\x1f]")
_SNIFFED_BYTES = 4096


class Urls:
    """Reads from the hosts that `upstream` allows. To be closed."""

    def __init__(self, upstream: Upstream) -> None:
        self._upstream = upstream
        self._checked: Recent[Description] = Recent(REMEMBERED_MAX)

    async def close(self) -> None:
        """End the checks that are under way."""
        await self._checked.close()

    async def location(self, url: URL, fresh_s: float, headers: Mapping[str, str]) -> Location:
        """Where a mirror gets the content of this URL that the headers select. A signed URL is
        checked first, unless that was done within `fresh_s`. Raises StrewError if the URL may not
        be read, or if that check fails."""
        self._upstream.check(url)
        part_of = str(url.with_query(None))[:PART_OF_MAX]
        location = Location(self._upstream, url, part_of, headers=headers, is_mirrored=True)
        unsigned = without_signature(url)
        if unsigned is url:
            return location
        check = location.first_answer
        if fresh_s < CHECKED_S:
            self._checked.expire(location.key)
        known = await self._checked.get(
            location.key,
            check,
            lambda found: min(CHECKED_S, fresh_for_s(found.headers)),
            outlasts_outage=True,
        )
        if not known.is_resumable:  # its version may be that of another file
            return location
        identity = f"signed {known.version} {unsigned}"
        return replace(location, fixed=True, known=known, identity=identity)

    async def remote(
        self, url: URL, sha256: str = "", name: str = "", policy: LoginPolicy = LoginPolicy.NAMED
    ) -> Remote:
        """The file at a URL, which must have this digest if one is given. `name` is the one that
        the user has chosen for it. It is read with the login that `policy` allows, so the caller
        must have the right to publish. Raises StrewError if it cannot be read.

        Only a digest shows that the file is still the one that was read before. Web servers make
        their ETags of a time and a size, which a reproducible build keeps."""
        rights = " anonymous" if policy is LoginPolicy.ANONYMOUS else ""
        address = hashlib.sha256(f"{without_signature(url)} {sha256}{rights}".encode()).hexdigest()
        logins = WithLogins(self._upstream, url, policy)
        left_s = valid_for_s(url, clocks.unix_s()) - LAST_RANGE_S
        one_request = OneRequest(clocks.monotonic_s() + left_s)
        location = Location(logins, url, expected=Expected(sha256=sha256))
        source = location.source(one_request=one_request)
        try:
            found = await _described(source, logins)
            if not sha256:
                await _refuse_page(url, name, source, found, logins)
            expected = Expected(found.size_bytes, sha256 or found.sha256)
            is_resumable = bool(sha256) or found.is_resumable
            mark = f"{address} {found.version if is_resumable else secrets.token_hex(16)}"
            key = f"url {mark}" if is_resumable else ""
            is_reusable = bool(expected.sha256)
            file = RemoteFile(
                file_name(url, found), expected, source, key, one_request, is_reusable
            )
            login = await logins.login_at(url)
            return replace(
                Remote.file(mark, file),
                warnings=(login.warning,) if login.warning else (),
            )
        except BaseException:
            await source.aclose()
            raise


async def _described(source: Source, logins: WithLogins) -> Description:
    try:
        try:
            return await source.describe(first_bytes=FIRST_RANGE_BYTES)
        except SourceRefused as refusal:
            if refusal.status != 403:
                raise
        return await source.describe()  # some servers forbid only ranges
    except SourceRefused as refusal:
        if refusal.status in (401, 403):
            refusal.hint = (await logins.login_at(logins.last_url)).hint
        raise


async def _refuse_page(
    url: URL, name: str, source: Source, found: Description, logins: WithLogins
) -> None:
    """Raise StrewError if the answer is a web page, and neither the URL nor `name` asks for one.
    Many servers answer a missing or wrong login with their form and status 200, and the URL of a
    folder with a list of its files."""
    last = logins.last_url
    login = await logins.login_at(last)
    is_download = found.headers.get(hdrs.CONTENT_DISPOSITION, "").lower().startswith("attachment")
    is_named = _PATH_OF_PAGE.search(url.path) or _PATH_OF_PAGE.search(name)
    is_sent_to_login = _LOGIN_ADDRESS.search(last.path) and not _LOGIN_ADDRESS.search(url.path)
    if is_download or (is_named and not is_sent_to_login):
        return
    if not await _is_page(source, found, is_suspect=bool(found.resource or login.header)):
        return
    if last.path in (url.path, f"{url.path}/") and last.path.endswith("/") and not url.query_string:
        raise UsageError(
            f"{last.host} sent a web page for a folder, and strew reads no folder of a web server",
            hint="name a file in it; if the page is what you want, give --file-name index.html",
        )
    wish = "name its own URL" if is_sent_to_login else "give it a --file-name that ends with .html"
    raise DeniedError(
        f"{last.host} sent a web page instead of the file, probably a login form",
        hint=f"{login.hint}; if the page is what you want, {wish}",
    )


async def _is_page(source: Source, found: Description, *, is_suspect: bool) -> bool:
    """Whether a content is HTML. Some servers name no type, and some call everything HTML. So a
    text needs markup too, unless it `is_suspect` because a redirect or a login has led to it."""
    if _UNTYPED.match(media_type := found.headers.get(hdrs.CONTENT_TYPE, "")):
        return bool(_START_OF_PAGE.match(await source.beginning(_SNIFFED_BYTES)))
    if not _HTML.match(media_type):
        return False
    if found.headers.get(hdrs.CONTENT_ENCODING, "identity") != "identity":
        return True
    beginning = await source.beginning(_SNIFFED_BYTES)
    return not _BINARY.search(beginning) and (is_suspect or bool(_MARKUP.search(beginning)))


def file_name(url: URL, description: Description) -> str:
    """The last part of the path, if that names a file. For addresses such as /download?id=7 it is
    the name in Content-Disposition, without folders and never a hidden one (RFC 6266, 4.3)."""
    last = unquote(url.raw_path.rstrip("/").rpartition("/")[2]).rpartition("/")[2]
    header = description.headers.get(hdrs.CONTENT_DISPOSITION)
    if header and ("." not in last or without_signature(url).raw_query_string):
        named = multipart.content_disposition_filename(
            multipart.parse_content_disposition(header)[1], "filename"
        )
        name = re.split(r"[/\\]", named or "")[-1].strip()
        if not name.startswith(".") and not broken_name_rule(name):
            return name
    return last or url.host or ""
