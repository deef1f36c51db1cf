"""Which objects an address in S3, Google Cloud Storage or Azure Blob Storage stands for. S3 needs
the extra `cloud`."""

from __future__ import annotations

import hashlib
import importlib.util
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import aclosing
from dataclasses import replace

import msgspec

from strew.content.paths import hides_something
from strew.content.selection import EVERYTHING, Selection, Unmatched
from strew.errors import ConfigurationError, DeniedError, NotFoundError, StrewError, UsageError
from strew.mirrors.sources import azure, gcs
from strew.mirrors.sources.cloud import BucketAccess
from strew.mirrors.sources.description import Description, Expected
from strew.mirrors.sources.object_stores import Listed, ObjectStore
from strew.mirrors.sources.remote import (
    Remote,
    RemoteFile,
    check_count,
    folders_above,
    mark_of_part,
)
from strew.mirrors.sources.retries import SourceRefused
from strew.mirrors.sources.source import Endpoint, Source, SourceAnswer
from strew.mirrors.sources.store_client import StoreClient
from strew.mirrors.sources.stored_first import FindStored, StoredFirst
from strew.mirrors.sources.upstream import Allowed
from strew.tasks import in_thread

BUCKET = re.compile(r"[\w$][\w.-]{0,254}", re.ASCII)
"""Matches a bucket's name. It is wide enough for every store: each has rules of its own. Azure has
containers such as $web."""

_HADOOP_FOLDER = "_$folder$"

_DOTS = re.compile(r"(?:^|/)\.\.?(?:/|$)")
"""Matches `.` and `..` as parts of a key. A server could resolve these parts, and answer for a
bucket that is not allowed."""


def split(address: str) -> tuple[str, str, str]:
    """The parts of SCHEME://BUCKET/KEY. Raises UsageError if it is not valid."""
    scheme, _, rest = address.partition("://")
    bucket, _, key = rest.partition("/")
    if not BUCKET.fullmatch(bucket):
        raise UsageError(f"{address[:200]!a} names no bucket", hint=f"write {scheme}://BUCKET/KEY")
    if _DOTS.search(key) or hides_something(key):
        raise UsageError(
            f"{address[:200]!a}: a key must be UTF-8, without '.', '..' and control characters"
        )
    return scheme.lower(), bucket, key


def access_to(address: str) -> BucketAccess:
    """How this machine reaches the bucket of an address. To be called in a thread. Raises
    UsageError or ConfigurationError."""
    scheme, bucket, _ = split(address)
    if scheme != "s3":
        return gcs.access_to(bucket) if scheme == "gs" else azure.access_to(bucket)
    if not importlib.util.find_spec("botocore"):
        raise ConfigurationError(
            "this process cannot read s3:// addresses",
            hint="pip install 'strew[cloud]' there, and restart it",
        )
    from strew.mirrors.sources import aws

    return aws.access_to(bucket)


class Buckets:
    """The buckets that are `allowed`. To be closed. Objects that `find_stored` finds are not read
    from there."""

    def __init__(
        self,
        allowed: Allowed,
        on_bytes: Callable[[int], None] = lambda _: None,
        find_stored: FindStored | None = None,
    ) -> None:
        self._allowed = allowed
        self._on_bytes = on_bytes
        self._find_stored = find_stored
        self._clients: dict[str, StoreClient] = {}
        """The HTTP clients, by the authorities that they trust, which only the settings of this
        machine name."""

    async def aclose(self) -> None:
        """Close all connections."""
        for client in list(self._clients.values()):
            await client.aclose()

    async def remote(self, address: str, selection: Selection = EVERYTHING) -> Remote:
        """An object, or the selected ones below a prefix as a folder. Raises StrewError if nothing
        is there, or if the store does not say what is there."""
        access = await in_thread(access_to, address)
        if access.authorities not in self._clients:
            self._clients[access.authorities] = StoreClient(access.authorities)
        store = ObjectStore(access, self._clients[access.authorities], self._allowed)
        await store.log_in()
        bucket = _Bucket(store, self._on_bytes, self._find_stored)
        remote = await bucket.remote(split(address)[2], selection)
        return replace(remote, warnings=store.access.warnings + remote.warnings)


class _Bucket(msgspec.Struct, frozen=True):
    store: ObjectStore
    on_bytes: Callable[[int], None]
    find_stored: FindStored | None

    async def remote(self, key: str, selection: Selection) -> Remote:
        """The object with a key, or the selected objects below it as a folder. An empty object with
        others below it stands for their folder. So it is a file only if the store has answered that
        there are none."""
        prefix = key.rstrip("/")
        try:
            single = await self.store.head(key) if prefix and key == prefix else None
        except (DeniedError, SourceRefused) as refusal:
            if isinstance(refusal, SourceRefused) and refusal.is_outage:
                raise
            return await self._folder_despite(refusal, prefix, selection)
        if single is not None and single.is_folder:
            single = None
        objects = await self._below(prefix) if single is None or not single.size_bytes else {}
        if single is None or objects:
            return await in_thread(self._folder, prefix, objects, selection)
        remote = Remote.file(self._mark([single]), self._file(key.rpartition("/")[2], single))
        if not single.size_bytes:
            empty = f"{self.store.address_of(key)} is an empty object without others below it"
            hint = "if it stands for a folder, end the address with a slash"
            remote = replace(remote, warnings=(f"{empty}, so it becomes an empty file ({hint})",))
        return replace(remote, released_mark=_version(single)).selected(selection)

    async def _folder_despite(
        self, refusal: StrewError, prefix: str, selection: Selection
    ) -> Remote:
        """The folder of a key that may not be read. Credentials for one folder get that answer
        whether or not an object has its name. Raises `refusal` if there is no such folder, or if a
        list shows such an object."""
        try:
            objects = await self._below(prefix)
        except DeniedError as error:  # unlike the answer to a HEAD, this one gives a reason
            raise DeniedError(f"{refusal.message}; {error.message}", hint=error.hint) from None
        if not objects or not isinstance(refusal, DeniedError):
            raise refusal
        warnings: tuple[str, ...] = ()
        try:
            first = await self._first(prefix)
        except DeniedError:
            folder = self.store.address_of(f"{prefix}/")
            warnings = (f"{refusal.message}; the folder {folder} is read instead",)
        else:
            if first is not None and first.key == prefix and first.size_bytes:
                raise refusal
        remote = await in_thread(self._folder, prefix, objects, selection)
        return replace(remote, warnings=warnings + remote.warnings)

    async def _first(self, prefix: str) -> Listed | None:
        async with aclosing(self.store.pages(prefix, keys=1)) as pages:
            async for page in pages:
                if page:
                    return page[0]
        return None

    async def _below(self, prefix: str) -> dict[str, Listed]:
        """The objects below a prefix, by the rest of their keys. That is empty for its marker."""
        below = f"{prefix}/" if prefix else ""
        objects: dict[str, Listed] = {}
        async with aclosing(self.store.pages(below)) as pages:
            async for page in pages:
                objects |= {found.key.removeprefix(below): found for found in page}
                check_count(len(objects))
        return objects

    def _folder(self, prefix: str, objects: Mapping[str, Listed], selection: Selection) -> Remote:
        """Make a folder of the selected objects below a prefix. Only the selected keys must be
        valid paths."""
        name = prefix.rpartition("/")[2] or self.store.access.bucket
        markers = _markers_in(objects)
        files = objects.keys() - markers
        folders = {path.removesuffix(_HADOOP_FOLDER).rstrip("/") for path in markers} - {""}
        folders -= files | folders_above((*files, *folders))
        if not files and not folders:
            address = self.store.address_of(prefix)
            hint = "only the marker of a folder is there" if objects else "check the address"
            raise NotFoundError(f"nothing is at {address}", hint=hint)
        mark = f"{prefix} {self._mark(found for path, found in objects.items() if path)}"
        released = "\n".join(f"{path} {_version(objects[path])}" for path in sorted(files))
        leaves = dict.fromkeys(files, False) | dict.fromkeys(folders, True)
        warnings = _lost_in(objects, markers)
        if selection:
            is_selected = selection.matcher()
            selected = {path for path, is_folder in leaves.items() if is_selected(path, is_folder)}
            if not selected:
                raise selection.nothing_in(name)
            warnings += Unmatched(selection).see(leaves.items()).warnings(name)
            if len(selected) < len(leaves):
                mark, released = mark_of_part(mark, selected), ""
                files, folders = files & selected, folders & selected
        try:
            chosen = (self._file(path, objects[path]) for path in sorted(files))
            remote = Remote.folder(mark, name, chosen, folders=folders)
        except UsageError as error:
            hint = "rename it in the bucket, or give --exclude a folder above it, or its last part"
            raise UsageError(error.message, hint=hint) from None
        return replace(remote, released_mark=released, warnings=warnings)

    def _file(self, path: str, found: Listed) -> RemoteFile:
        endpoint: Endpoint = _Object(self.store, found.key)
        description, key = found.description, ""
        if self.find_stored is not None and description.has_validator:
            key = f"object {self._mark([found])}"
            endpoint = StoredFirst(endpoint, self.find_stored, (key,), description)
        source = Source(endpoint, self.on_bytes, known=description)
        return RemoteFile(path, Expected(found.size_bytes), source, key)

    def _mark(self, objects: Iterable[Listed]) -> str:
        """The mark that identifies this version of the objects. Data folders keep these marks, so
        their form must not change."""
        digest = hashlib.sha256()
        for found in objects:
            marks = (found.key, found.size_bytes, found.etag, str(found.modified))
            digest.update(repr((*marks, "folder") if found.is_folder else marks).encode())
        return f"{self.store.access.service} {self.store.access.bucket} {digest.hexdigest()}"


def _markers_in(objects: Mapping[str, Listed]) -> set[str]:
    """The objects that stand for folders, as consoles, s3fs, Hadoop and Azure make them."""
    above = folders_above(objects)
    return {
        path
        for path, found in objects.items()
        if found.is_folder
        or found.key.endswith("/")
        or (not found.size_bytes and (path in above or path.endswith(_HADOOP_FOLDER)))
    }


def _lost_in(objects: Mapping[str, Listed], markers: Collection[str]) -> tuple[str, ...]:
    """The warning for markers that have content."""
    keys = sorted(objects[path].key for path in markers if objects[path].size_bytes)
    if not keys:
        return ()
    others = f" (and {len(keys) - 1} more)" if len(keys) > 1 else ""
    return (f"the key {keys[0][:200]!a}{others} stands for a folder, so its bytes are left out",)


def _version(found: Listed) -> str:
    return f"{found.size_bytes} {found.etag} {found.modified}"


class _Object(msgspec.Struct, frozen=True):
    """One object of a bucket, as a source.Endpoint."""

    store: ObjectStore
    key: str

    @property
    def name(self) -> str:
        return self.store.address_of(self.key)

    async def get(self, first: int, end: int | None) -> SourceAnswer:
        return await self.store.get(self.key, first, end)

    async def get_if_changed(self, earlier: Description, end: int | None) -> SourceAnswer:
        return await self.get(0, end)
