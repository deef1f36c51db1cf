"""Parses the lists of object stores. Each function for a page raises ValueError or ParseError
unless it has a whole one."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import unquote, unquote_plus
from xml.etree import ElementTree

from aiohttp import hdrs

from strew.mirrors.sources.clouds.cloud import in_brackets
from strew.mirrors.sources.reading.checksums import Checksum
from strew.mirrors.sources.reading.description import Description, unix_s


class Listed(NamedTuple):
    """An object. One that `is_folder` has an attribute that says so. `version` is the
    store's name for these bytes, if it has one. `link` is the target of a link that gcsfuse or
    blobfuse has written, and empty if its content is that target."""

    key: str
    size_bytes: int
    etag: str | None
    modified: datetime | None
    is_folder: bool = False
    version: str = ""
    link: str | None = None
    checksum: Checksum | None = None

    @property
    def description(self) -> Description:
        return described(self.size_bytes, self.etag)


def described(size_bytes: int | None, etag: str | None) -> Description:
    """Describe an object by its size and ETag, without the time, which lists and objects give with
    different precision."""
    bare = (etag or "").strip('"')
    return Description.from_answer(size_bytes, {hdrs.ETAG: f'"{bare}"'} if bare else {})


def http_time(text: str) -> datetime | None:
    moment_s = unix_s(text)
    return None if moment_s is None else datetime.fromtimestamp(moment_s, UTC)


def _root_of(body: bytes, name: str) -> ElementTree.Element:
    root = ElementTree.fromstring(body)
    if root.tag.rpartition("}")[2] != name:
        said = in_brackets(root.findtext("{*}Code", ""), root.findtext("{*}Message", ""))
        raise ValueError(f"it is no list of objects{said}")
    return root


def _text_in(element: ElementTree.Element, name: str) -> str:
    if not (text := element.findtext(f"{{*}}{name}")):
        raise ValueError(f"an object has no {name}")
    return text


def _size_in(element: ElementTree.Element, name: str) -> int:
    if not re.fullmatch("[0-9]{1,18}", text := _text_in(element, name).strip()):
        raise ValueError(f"{text[:50]!a} is no size")
    return int(text)


def page_of_s3(body: bytes) -> tuple[list[Listed], str]:
    root = _root_of(body, "ListBucketResult")
    is_encoded = root.findtext("{*}EncodingType") == "url"
    objects = []
    for row in root.iterfind("{*}Contents"):
        key, time = _text_in(row, "Key"), row.findtext("{*}LastModified")
        key = unquote_plus(key, errors="surrogateescape") if is_encoded else key
        modified = datetime.fromisoformat(time) if time else None
        etag, version = row.findtext("{*}ETag"), row.findtext("{*}Generation", "")
        objects.append(Listed(key, _size_in(row, "Size"), etag, modified, version=version))
    token = root.findtext("{*}NextContinuationToken", "")
    if not token and root.findtext("{*}IsTruncated", "").strip().lower() == "true":
        raise ValueError("it is a part of the list, and has no NextContinuationToken")
    return objects, token


def page_of_azure(body: bytes) -> tuple[list[Listed], str]:
    root = _root_of(body, "EnumerationResults")
    objects = []
    for row in root.iterfind("Blobs/Blob"):
        key, facts = _text_in(row, "Name"), row.find("Properties")
        if facts is None:
            raise ValueError("an object has no Properties")
        if row.find("Name[@Encoded='true']") is not None:
            key = unquote(key, errors="surrogateescape")
        metadata = {one.tag.lower(): (one.text or "").lower() for one in row.iterfind("Metadata/*")}
        is_folder = (
            facts.findtext("ResourceType") == "directory" or metadata.get("hdi_isfolder") == "true"
        )
        size_bytes, etag = _size_in(facts, "Content-Length"), facts.findtext("Etag")
        modified = http_time(facts.findtext("Last-Modified", ""))
        link = "" if metadata.get("is_symlink") == "true" else None
        version = row.findtext("VersionId", "")
        objects.append(Listed(key, size_bytes, etag, modified, is_folder, version, link))
    return objects, root.findtext("NextMarker", "")
