"""Makes the links of a Python package index lead through the mirror (PEP 503, PEP 691).

A link that begins with a slash would lead nowhere, and a whole URL past the fleet. The cache keeps
the source's bytes, and only installers get them rewritten.
"""

from __future__ import annotations

import html
import re
import zlib
from collections.abc import Mapping
from urllib.parse import urljoin

import msgspec
from aiohttp import hdrs

from strew.errors import ProtocolError
from strew.regexes import regex

INDEX_BYTES_MAX = 64 << 20
"""The size limit of one page, and of its rewritten links."""

_SIMPLE = "application/vnd.pypi.simple."

# Each pattern matches once it has begun, so that no text is searched twice.
_VALUE = r"""(?:"[^"]*+"?|'[^']*+'?|[^\s>]*+)"""
_TAG = regex(
    rf"<!--.*?(?:-->|\Z)|<(a|base)(\s(?:=\s*+{_VALUE}|[^=>]++)*+)", re.IGNORECASE | re.DOTALL
)
_ATTRIBUTE = regex(rf"([^\s=]++)(?:\s*+=\s*+({_VALUE}))?")


def is_index(request: Mapping[str, str], answer: Mapping[str, str]) -> bool:
    """Whether these are the headers of an installer's request for a page, and of such a page. For
    --find-links, uv asks for plain HTML, as pip before 22.2 always does."""
    accepted = request.get(hdrs.ACCEPT, "")
    is_installer = request.get(hdrs.USER_AGENT, "").startswith(("pip/", "uv/"))
    is_wanted = _SIMPLE in accepted or (is_installer and "text/html" in accepted)
    return is_wanted and _type_in(answer).startswith((_SIMPLE, "text/html"))


def rewritten(page: bytes, headers: Mapping[str, str], url: str, prefix: str) -> bytes:
    """The page at a URL, uncompressed, with each link as a whole URL behind `prefix`. To be called
    in a thread. Raises ProtocolError if the page is invalid or too large."""
    links = _Links(url, prefix)
    try:
        if headers.get(hdrs.CONTENT_ENCODING, "identity").lower() != "identity":
            inflating = zlib.decompressobj(zlib.MAX_WBITS | 32)
            page = inflating.decompress(page, INDEX_BYTES_MAX)
            if not inflating.eof:
                raise ProtocolError("the compressed page of the index is incomplete or too large")
        if _type_in(headers).endswith("+json"):
            return links.in_json(page)
        text = _TAG.sub(links.in_tag, page.decode(errors="surrogateescape"))
        return text.encode(errors="surrogateescape")
    except (zlib.error, msgspec.DecodeError, ValueError, KeyError, RecursionError) as error:
        raise ProtocolError(f"the page of the index is not valid: {error}") from None


def _type_in(headers: Mapping[str, str]) -> str:
    return headers.get(hdrs.CONTENT_TYPE, "").partition(";")[0].strip().lower()


class _Links:
    """Rewrites the links of one page, in their order."""

    def __init__(self, base: str, prefix: str) -> None:
        self._base, self._prefix = base, prefix
        self._has_base_tag = False
        self._left_chars = INDEX_BYTES_MAX

    def in_json(self, page: bytes) -> bytes:
        """Rewrite the links of a page in JSON. Each file is decoded by itself, as the decoder keeps
        other threads waiting."""
        fields = msgspec.json.decode(page, type=dict[str, msgspec.Raw])
        if "files" not in fields:
            return page
        files = msgspec.json.decode(fields["files"], type=list[msgspec.Raw])
        return msgspec.json.encode(fields | {"files": [self._in_file(file) for file in files]})

    def _in_file(self, file: msgspec.Raw) -> msgspec.Raw:
        fields = msgspec.json.decode(file, type=dict[str, msgspec.Raw])
        url = self._mirrored(msgspec.json.decode(fields["url"], type=str))
        return msgspec.Raw(msgspec.json.encode(fields | {"url": url}))

    def in_tag(self, tag: re.Match[str]) -> str:
        """The replacement for a match of _TAG."""
        name, attributes = tag[1], tag[2] or ""
        for found in _ATTRIBUTE.finditer(attributes):
            if found[1].lower() == "href" and (value := found[2]):
                link = html.unescape(value.strip(value[0]) if value[0] in "\"'" else value)
                mirrored = self._mirrored(link.strip())
                written = f'href="{html.escape(mirrored)}"'
                if name.lower() == "base":
                    written = ""  # installers take only a whole URL there, and no link needs it now
                    if not self._has_base_tag:
                        self._base, self._has_base_tag = mirrored.removeprefix(self._prefix), True
                return f"<{name}{attributes[: found.start()]}{written}{attributes[found.end() :]}"
        return tag[0]

    def _mirrored(self, link: str) -> str:
        self._left_chars -= len(self._base) + len(link)
        if self._left_chars < 0:
            raise ProtocolError(f"the links of the index have more than {INDEX_BYTES_MAX} bytes")
        try:
            url = urljoin(self._base, link)
        except ValueError:
            return link
        return self._prefix + url if url.lower().startswith(("http://", "https://")) else url
