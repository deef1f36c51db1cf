"""Objects in S3, Google Cloud Storage and Azure Blob Storage. Needs the extra `cloud`."""

from __future__ import annotations

import asyncio
import hashlib
import importlib.util
import re
from collections.abc import AsyncGenerator, Iterable, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import hdrs

from strew.errors import (
    ConfigurationError,
    DeniedError,
    InputChangedError,
    NotFoundError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.mirrors.sources import azure, gcs
from strew.mirrors.sources.cloud import Access
from strew.mirrors.sources.description import Description, Expected
from strew.mirrors.sources.remote import (
    FILES_AT_ONCE,
    Remote,
    RemoteFile,
    check_count,
    folders_above,
)
from strew.mirrors.sources.retries import LONG, Retries, SourceRefused
from strew.mirrors.sources.source import Endpoint, Source, SourceAnswer
from strew.mirrors.sources.stored_first import FindStored, StoredFirst
from strew.mirrors.sources.upstream import READ_BYTES, Upstream
from strew.tasks import in_detached_thread, in_thread, together

if TYPE_CHECKING:
    from obstore.store import ObjectStore

BUCKET = re.compile(r"[\w$][\w.-]{0,254}", re.ASCII)
"""Wide enough for every store: each has rules of its own. Azure has containers such as $web."""

CREDENTIALS_WITHIN_S = 60.0

_OTHER_REGION = "PermanentRedirect|AuthorizationHeaderMalformed|configured region"
_MAY_BE_ELSEWHERE = re.compile(f"{_OTHER_REGION}|400 Bad Request")
"""What S3 answers in the wrong region. The answer to HEAD has no body that would say more."""

_HADOOP_FOLDER = "_$folder$"
_INVALID_KEY = re.compile(r'Path "(.*)" contained|Error parsing Path "(.*)":')

Listed = Mapping[str, Any]
"""An object as the library lists it."""


def split(address: str) -> tuple[str, str, str]:
    """The parts of SCHEME://BUCKET/KEY. Raises UsageError if it is not valid."""
    scheme, _, rest = address.partition("://")
    bucket, _, key = rest.partition("/")
    if not BUCKET.fullmatch(bucket):
        raise UsageError(f"{address[:200]!a} names no bucket", hint=f"write {scheme}://BUCKET/KEY")
    return scheme.lower(), bucket, key


def access_to(address: str) -> Access:
    """How this machine reaches the bucket of an address. To be called in a thread. Raises
    UsageError or ConfigurationError."""
    scheme, bucket, _ = split(address)
    if not all(map(importlib.util.find_spec, ("obstore", "botocore"))):
        raise ConfigurationError(
            f"this process cannot read {scheme}:// addresses",
            hint="pip install 'strew[cloud]' there, and restart it",
        )
    if scheme == "s3":
        from strew.mirrors.sources import aws

        return aws.access_to(bucket)
    return gcs.access_to(bucket) if scheme == "gs" else azure.access_to(bucket)


async def at_bucket(
    upstream: Upstream, address: str, find_stored: FindStored | None = None
) -> Remote:
    """An object, or all below a prefix as a folder, if `upstream` allows its host. Raises
    StrewError if it is missing or cannot be read."""
    retries = Retries(LONG)
    while True:
        try:
            return await _list(upstream, address, find_stored)
        except SourceRefused as busy:
            await retries.wait(busy)


async def _list(upstream: Upstream, address: str, find_stored: FindStored | None) -> Remote:
    async def read(access: Access) -> Remote:
        access.check(upstream.allowed)
        remote = await _Bucket(await _opened(access), access, upstream, find_stored).remote(address)
        return replace(remote, warnings=access.warnings)

    access = await in_thread(access_to, address)
    try:
        try:
            return await read(access)
        except Exception as error:
            if _MAY_BE_ELSEWHERE.search(str(error)) and (
                relocated := await in_thread(access.relocated)
            ):
                return await read(relocated)
            raise
    except Exception as error:
        raise _explained(error, access.bucket, access) from None


async def _opened(access: Access) -> ObjectStore:
    try:
        async with asyncio.timeout(CREDENTIALS_WITHIN_S):
            return await in_detached_thread(access.open)
    except TimeoutError:
        raise ConfigurationError(
            f"that machine has got no credentials within {CREDENTIALS_WITHIN_S:.0f} s",
            hint=access.credentials_hint,
        ) from None


class _Bucket(msgspec.Struct, frozen=True):
    store: ObjectStore
    access: Access
    upstream: Upstream
    find_stored: FindStored | None

    async def remote(self, address: str) -> Remote:
        """An empty object with others below it stands for their folder. So it is a file only if
        the store has answered that there are none."""
        _, bucket, key = split(address)
        prefix = key.rstrip("/")
        name = prefix.rpartition("/")[2] or bucket
        single = await self._head(key) if prefix and key == prefix else None
        objects: dict[str, Listed] = {}
        if single is None or not single["size"]:
            objects = await self._below(prefix)
        if single is not None and not objects:
            remote = Remote.file(self._mark([single]), self._file(name, single))
            return replace(remote, released_mark=_version(single))
        if not objects:
            raise NotFoundError(f"nothing is at {address[:300]}", hint="check the address")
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
        endpoint: Endpoint = _Object(self.store, self.access, found["path"])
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
        return f"{self.access.service} {self.access.bucket} {digest.hexdigest()}"


def _version(found: Listed) -> str:
    return f"{found['size']} {found['e_tag']} {found['last_modified']}"


def _described(found: Listed) -> Description:
    """Without the time, which lists and objects give with different precision."""
    etag = (found["e_tag"] or "").strip('"')
    return Description.from_answer(found["size"], {hdrs.ETAG: f'"{etag}"'} if etag else {})


class _Object(msgspec.Struct, frozen=True):
    """See source.Endpoint."""

    store: ObjectStore
    access: Access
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
            raise _explained(error, self.key, self.access) from None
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
            raise _explained(error, self.key, self.access) from None


def _explained(error: Exception, where: str, access: Access) -> StrewError:
    """An error of the library, or of the store behind it, in strew's words."""
    from obstore import exceptions

    text, where = str(error), ascii(where[:200])
    if isinstance(error, StrewError):
        return error
    if isinstance(error, exceptions.PreconditionError) or "<Code>InvalidRange<" in text:
        return InputChangedError(f"{where} changed while it was read", hint="try again")
    if re.search("TokenRequest|AzureCli", text):
        return UnavailableError(
            f"that machine has got no credentials for {where}: {_reason_in(text)}",
            hint=access.credentials_hint,
        )
    if isinstance(error, FileNotFoundError) or re.search("NoSuchBucket<|ContainerNotFound<", text):
        return NotFoundError(f"{where} is not there", hint="check the address")
    if "<Code>InvalidObjectState<" in text:
        return DeniedError(
            f"{where} is archived in a storage class such as Glacier",
            hint="restore it first: aws s3api restore-object",
        )
    if "<Code>BlobArchived<" in text:
        return DeniedError(
            f"{where} is archived", hint="restore it first: az storage blob set-tier"
        )
    if "MissingContentLength" in text:
        return UsageError(
            f"the store sends {where} without a length",
            hint="if it has 'Content-Encoding: gzip', give it 'Cache-Control: no-transform'",
        )
    if "InvalidCertificate" in text:
        return ConfigurationError(
            f"that machine does not trust the certificate of {access.endpoint.host}",
            hint="name its authority in SSL_CERT_FILE, or for S3 in AWS_CA_BUNDLE",
        )
    if "No CA certificates" in text:
        return ConfigurationError(
            "that machine has no CA certificates, which reading a bucket needs",
            hint="install the package ca-certificates there",
        )
    if invalid := _INVALID_KEY.search(text):
        return UsageError(
            f"cannot publish the key {(invalid[1] or invalid[2])[:200]!a}: it is no path of a file",
            hint="rename it, without '//', '.', '..' and control characters",
        )
    if re.search(_OTHER_REGION, text):
        return UsageError(f"{where} is in another region", hint="set AWS_REGION for that process")
    is_denied = isinstance(
        error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError
    )
    if is_denied or re.search(
        "401 Unauthorized|403 Forbidden|<Code>(ExpiredToken|InvalidToken)<", text
    ):
        return DeniedError(
            f"the credentials of that machine may not read {where}",
            hint=access.credentials_hint,
        )
    if busy := re.search(r"status code: (429|5\d\d)", text):
        return SourceRefused(int(busy[1]), f"{where} cannot be read: the store answers {busy[1]}")
    return UnavailableError(f"{where} cannot be read: {_reason_in(text)}")


def _reason_in(text: str) -> str:
    """The first line of an error, without the queries of URLs, in which Azure has its secret."""
    return re.sub(r"\?\S+", "", text.partition("\n")[0])[:300]
