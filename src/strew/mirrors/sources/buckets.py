"""Objects in S3 and in stores that speak like it. Needs the extra: pip install 'strew[cloud]'."""

from __future__ import annotations

import contextlib
import hashlib
import importlib.util
import os
import re
from collections.abc import AsyncGenerator, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import hdrs
from yarl import URL

from strew.errors import (
    ConfigurationError,
    DeniedError,
    InputChangedError,
    NotFoundError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.mirrors.sources.aws import Profile, profile_in
from strew.mirrors.sources.description import Description, Expected
from strew.mirrors.sources.remote import (
    FILES_AT_ONCE,
    Remote,
    RemoteFile,
    check_count,
    folders_above,
)
from strew.mirrors.sources.source import Endpoint, Source, SourceAnswer
from strew.mirrors.sources.stored_first import FindStored, StoredFirst
from strew.mirrors.sources.upstream import READ_BYTES, Upstream
from strew.tasks import in_thread, together

if TYPE_CHECKING:
    from obstore.store import S3Store

BUCKET = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]", re.ASCII)

LIBRARY_RETRIES = 3
"""Of each request, within a second or two. A `Source` adds its own, with longer pauses."""

_HADOOP_FOLDER = "_$folder$"
_INVALID_KEY = re.compile(r'Path "(.*)" contained|Error parsing Path "(.*)":')

Listed = Mapping[str, Any]
"""An object as the library lists it."""


def split(address: str) -> tuple[str, str]:
    """Bucket and key or prefix of s3://BUCKET/KEY. Raises UsageError if it is not valid."""
    bucket, _, key = address.partition("://")[2].partition("/")
    if not BUCKET.fullmatch(bucket):
        raise UsageError(f"{address[:200]!a} names no bucket", hint="write s3://BUCKET/KEY")
    return bucket, key


async def at_bucket(
    upstream: Upstream, address: str, find_stored: FindStored | None = None
) -> Remote:
    """An object, or all below a prefix as a folder, if `upstream` allows its host. Raises
    StrewError if it is missing or cannot be read."""
    bucket, key = split(address)
    profile = await in_thread(profile_in, os.environ)
    # Whoever started this process said where the store is, so its address is not checked.
    host = URL(profile.config.get("endpoint", "")).host or "s3.amazonaws.com"
    try:
        upstream.allowed.check_host(host)
    except DeniedError:
        upstream.allowed.check_host(f"{bucket}.{host}")
    if importlib.util.find_spec("obstore") is None:
        raise ConfigurationError(
            "this process cannot read s3:// addresses",
            hint="pip install 'strew[cloud]' there, and restart it",
        )
    try:
        store = await in_thread(_store, bucket, profile)
        return await _Bucket(store, bucket, host, upstream, find_stored).remote(key)
    except Exception as error:
        raise _explained(error, bucket) from None


def _store(bucket: str, profile: Profile) -> S3Store:
    from obstore.store import S3Store

    options: dict[str, Any] = {
        "config": profile.config,
        "client_options": {"allow_http": profile.config.get("endpoint", "").startswith("http://")},
        "retry_config": {"max_retries": LIBRARY_RETRIES},
    }
    if profile.command:
        first = [profile.credentials()]  # here, so that a failure keeps its message
        options["credential_provider"] = lambda: first.pop() if first else profile.credentials()
    return S3Store(bucket, **options)


class _Bucket(msgspec.Struct, frozen=True):
    store: S3Store
    name: str
    host: str
    upstream: Upstream
    find_stored: FindStored | None

    async def remote(self, key: str) -> Remote:
        """What is at a key. An empty object with others below it stands for their folder."""
        prefix = key.rstrip("/")
        name = prefix.rpartition("/")[2] or self.name
        single = await self._head(key) if prefix and key == prefix else None
        objects: dict[str, Listed] = {}
        if single is None:
            objects = await self._below(prefix)
        elif not single["size"]:
            with contextlib.suppress(Exception):  # the right to list is not needed for one object
                objects = await self._below(prefix)
        if single is not None and not objects:
            remote = Remote.file(self._mark([single]), self._file(name, single))
            return replace(remote, released_mark=_version(single))
        if not objects:
            where = f"s3://{self.name}/{key[:200]}"
            raise NotFoundError(f"nothing is at {where}", hint="check the address")
        markers = await self._folder_markers(objects)
        return await in_thread(self._folder, prefix, name, objects, markers)

    def _folder(
        self, prefix: str, name: str, objects: Mapping[str, Listed], markers: set[str]
    ) -> Remote:
        paths = sorted(objects.keys() - markers)
        files = (self._file(path, objects[path]) for path in paths)
        folders = {path.removesuffix(_HADOOP_FOLDER).rstrip("/") for path in markers} - {""}
        mark = f"{prefix} {self._mark(objects.values())}"
        released = "\n".join(f"{path} {_version(objects[path])}" for path in paths)
        return replace(Remote.folder(mark, name, files, folders=folders), released_mark=released)

    async def _head(self, key: str) -> Listed | None:
        import obstore

        try:
            return await obstore.head_async(self.store, key)
        except FileNotFoundError:
            return None

    async def _below(self, prefix: str) -> dict[str, Listed]:
        """The objects below a prefix, by the rest of their keys."""
        import obstore

        below = f"{prefix}/" if prefix else ""
        objects: dict[str, Listed] = {}
        async for page in obstore.list(self.store, below or None, chunk_size=1000):
            for found in page:
                path = found["path"].removeprefix(below)
                is_marker_of_file = path in objects and not found["size"]
                if found["path"] != prefix and not is_marker_of_file:
                    objects[path] = found
            check_count(len(objects))
        return objects

    async def _folder_markers(self, objects: Mapping[str, Listed]) -> set[str]:
        """The empty objects that stand for folders: those that the S3 console, s3fs and Hadoop
        make. The library lists `logs/` as `logs`, under which name the store has no object."""
        above = await in_thread(folders_above, objects)
        empty = [path for path, found in objects.items() if not found["size"]]
        markers = {path for path in empty if path in above or path.endswith(_HADOOP_FOLDER)}
        doubtful = (path for path in empty if path not in markers)

        async def check() -> None:
            for path in doubtful:
                if await self._head(objects[path]["path"]) is None:
                    markers.add(path)

        await together(check() for _ in range(FILES_AT_ONCE))
        return markers

    def _file(self, path: str, found: Listed) -> RemoteFile:
        endpoint: Endpoint = _Object(self.store, found["path"])
        description, key = _described(found), ""
        if self.find_stored is not None and description.has_validator:
            key = f"object {self._mark([found])}"
            endpoint = StoredFirst(endpoint, self.find_stored, (key,), description)
        source = Source(endpoint, self.upstream.on_bytes, known=description)
        return RemoteFile(path, Expected(found["size"]), source, key)

    def _mark(self, objects: Iterable[Listed]) -> str:
        digest = hashlib.sha256()
        for found in objects:
            marks = (found["path"], found["size"], found["e_tag"], str(found["last_modified"]))
            digest.update(repr(marks).encode())
        return f"{self.host} {self.name} {digest.hexdigest()}"


def _version(found: Listed) -> str:
    return f"{found['size']} {found['e_tag']} {found['last_modified']}"


def _described(found: Listed) -> Description:
    """Without the time, which lists and objects give with different precision."""
    etag = (found["e_tag"] or "").strip('"')
    return Description.from_answer(found["size"], {hdrs.ETAG: f'"{etag}"'} if etag else {})


class _Object(msgspec.Struct, frozen=True):
    """See source.Endpoint."""

    store: S3Store
    key: str

    @property
    def name(self) -> str:
        return ascii(self.key[:200])

    async def get(self, first: int, end: int | None) -> SourceAnswer:
        import obstore

        options: Any = {}
        if first or end is not None:
            options["range"] = {"offset": first} if end is None else (first, end)
        try:
            result = await obstore.get_async(self.store, self.key, options=options)
        except Exception as error:
            raise _explained(error, self.key) from None
        description, span = _described(result.meta), result.range
        body = self._body(result.stream(READ_BYTES))
        return SourceAnswer(description, span if options else None, body, body.aclose)

    async def get_if_changed(self, earlier: Description, end: int | None) -> SourceAnswer:
        return await self.get(0, end)

    async def _body(self, stream: Any) -> AsyncGenerator[bytes, None]:
        try:
            async for piece in stream:
                yield bytes(piece)
        except Exception as error:
            raise _explained(error, self.key) from None


def _explained(error: Exception, where: str) -> StrewError:
    """An error of the library, or of the store behind it, in strew's words."""
    from obstore import exceptions

    text, where = str(error), ascii(where[:200])
    if isinstance(error, StrewError):
        return error
    if isinstance(error, exceptions.PreconditionError) or "<Code>InvalidRange<" in text:
        return InputChangedError(f"{where} changed while it was read", hint="try again")
    if isinstance(error, FileNotFoundError) or "<Code>NoSuchBucket<" in text:
        return NotFoundError(f"{where} is not there", hint="check the address")
    if "<Code>InvalidObjectState<" in text:
        return DeniedError(
            f"{where} is archived in a storage class such as Glacier",
            hint="restore it first: aws s3api restore-object",
        )
    if "No CA certificates" in text:
        return ConfigurationError(
            "that machine has no CA certificates, which reading from S3 needs",
            hint="install the package ca-certificates there",
        )
    if invalid := _INVALID_KEY.search(text):
        return UsageError(
            f"cannot publish the key {(invalid[1] or invalid[2])[:200]!a}: it is no path of a file",
            hint="rename it, without '//', '.', '..' and control characters",
        )
    if re.search("PermanentRedirect|AuthorizationHeaderMalformed|configured region", text):
        return UsageError(f"{where} is in another region", hint="set AWS_REGION for that process")
    is_denied = isinstance(
        error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError
    )
    if is_denied or re.search("403 Forbidden|<Code>(ExpiredToken|InvalidToken)<", text):
        return DeniedError(
            f"the credentials of that machine may not read {where}",
            hint="it uses AWS_* variables, ~/.aws or its role; AWS_SKIP_SIGNATURE=true uses none",
        )
    reason = text.partition("\n")[0][:200]
    return UnavailableError(f"{where} cannot be read: {reason}")
