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

from strew.content.paths import hides_something, leads_out
from strew.content.selection import EVERYTHING, Selection, Unmatched
from strew.errors import ConfigurationError, DeniedError, NotFoundError, StrewError, UsageError
from strew.mirrors.sources.buckets.object_lists import Listed
from strew.mirrors.sources.buckets.object_stores import ObjectStore
from strew.mirrors.sources.buckets.objects import StoredObject, link_target
from strew.mirrors.sources.buckets.store_client import StoreClient
from strew.mirrors.sources.clouds import azure, gcs
from strew.mirrors.sources.clouds.cloud import BucketAccess
from strew.mirrors.sources.http.upstream import Allowed
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.description import Expected
from strew.mirrors.sources.reading.remote import (
    FILES_MAX,
    Remote,
    RemoteFile,
    check_count,
    folders_above,
    mark_of_part,
)
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.mirrors.sources.reading.source import Endpoint, Source
from strew.mirrors.sources.reading.stored_first import FindStored, StoredFirst
from strew.regexes import regex
from strew.tasks import in_thread, together

BUCKET = regex(r"[\w$][\w.-]{0,254}", re.ASCII)
"""Matches a bucket's name. It is wide enough for every store: each has rules of its own. Azure has
containers such as $web."""

LOOKS_AT_ONCE = 32
"""The requests at once for objects that may be links."""

_HADOOP_FOLDER = "_$folder$"

_DOTS = regex(r"(?:^|/)\.\.?(?:/|$)")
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


def access_to(address: str, policy: LoginPolicy = LoginPolicy.NAMED) -> BucketAccess:
    """How this machine reaches the bucket of an address. To be called in a thread. Raises
    UsageError or ConfigurationError."""
    scheme, bucket, _ = split(address)
    if scheme != "s3":
        return (gcs.access_to if scheme == "gs" else azure.access_to)(bucket, policy)
    if not importlib.util.find_spec("botocore"):
        raise ConfigurationError(
            "this process cannot read s3:// addresses",
            hint="pip install 'strew[cloud]' there, and restart it",
        )
    from strew.mirrors.sources.clouds import aws

    return aws.access_to(bucket, policy)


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

    async def remote(
        self,
        address: str,
        selection: Selection = EVERYTHING,
        policy: LoginPolicy = LoginPolicy.NAMED,
    ) -> Remote:
        """An object, or the selected ones below a prefix as a folder. Raises StrewError if nothing
        is there, or if the store does not say what is there."""
        access = await in_thread(access_to, address, policy)
        if access.authorities not in self._clients:
            self._clients[access.authorities] = StoreClient(access.authorities)
        store = ObjectStore(access, self._clients[access.authorities], self._allowed)
        bucket = _Bucket(store, self._on_bytes, self._find_stored, policy is LoginPolicy.ANONYMOUS)
        try:
            await store.log_in()
            remote = await bucket.remote(split(address)[2], selection)
        except StrewError as error:  # a setting that is left out may be the cause
            error.hint = "; ".join(filter(None, (*store.access.warnings, error.hint)))
            raise
        return replace(remote, warnings=store.access.warnings + remote.warnings)


class _Bucket(msgspec.Struct, frozen=True):
    store: ObjectStore
    on_bytes: Callable[[int], None]
    find_stored: FindStored | None
    is_anonymous: bool
    """A store may show everybody the list of objects that only a login may read. So such a reading
    has marks of its own."""

    async def remote(self, key: str, selection: Selection) -> Remote:
        """The object with a key, or the selected objects below it as a folder. An empty object with
        others below it stands for their folder. So it is a file only if the store has answered that
        there are none."""
        prefix = key.rstrip("/")
        try:
            single = await self.store.head(key) if prefix and key == prefix else None
        except (DeniedError, SourceRefused, UsageError) as refusal:
            if isinstance(refusal, SourceRefused) and refusal.is_outage:
                raise
            return await self._folder_despite(refusal, prefix, selection)
        if single is not None and single.is_folder:
            single = None
        objects = (
            await self._below(prefix, selection) if single is None or not single.size_bytes else {}
        )
        if single is None or objects:
            return await self._with_links(prefix, objects, selection)
        if single.link is not None:
            target = await link_target(self.store, single)
            raise UsageError(
                f"{self.store.address_of(key)} is a link to {target[:200]!a}",
                hint="name its target, or a folder that has both",
            )
        file = self._file(key.rpartition("/")[2], single, is_described=True)
        remote = Remote.file(self._mark([single]), file)
        if not single.size_bytes:
            empty = f"{self.store.address_of(key)} is an empty object without others below it"
            hint = "if it stands for a folder, end the address with a slash"
            remote = replace(remote, warnings=(f"{empty}, so it becomes an empty file ({hint})",))
        return remote.selected(selection)

    async def _folder_despite(
        self, refusal: StrewError, prefix: str, selection: Selection
    ) -> Remote:
        """The folder of a key that may not be read. Credentials for one folder get that answer
        whether or not an object has its name. Raises `refusal` if there is no such folder, or if a
        list shows such an object."""
        access = self.store.access
        try:
            objects = await self._below(prefix, selection)
        except DeniedError as error:  # unlike the answer to a HEAD, this one gives a reason
            raise DeniedError(f"{refusal.message}; {error.message}", hint=error.hint) from None
        if self.store.access is not access:  # that answer has named the bucket's region
            return await self.remote(prefix, selection)
        if not objects or not isinstance(refusal, DeniedError):
            raise refusal
        warnings: tuple[str, ...] = ()
        try:
            first = await self.store.first(prefix)
        except DeniedError:
            folder = self.store.address_of(f"{prefix}/")
            warnings = (f"{refusal.message}; the folder {folder} is read instead",)
        else:
            if first is not None and first.key == prefix and first.size_bytes:
                raise refusal
        remote = await self._with_links(prefix, objects, selection)
        return replace(remote, warnings=warnings + remote.warnings)

    async def _below(self, prefix: str, selection: Selection) -> dict[str, Listed]:
        """The objects below a prefix, by the rest of their keys. That is empty for its marker."""
        below = f"{prefix}/" if prefix else ""
        objects: dict[str, Listed] = {}
        is_selected, count = selection.matcher(), 0
        async with aclosing(self.store.pages(below)) as pages:
            async for page in pages:
                for found in page:
                    path = found.key.removeprefix(below)
                    is_wanted = not selection or is_selected(path.rstrip("/"), path.endswith("/"))
                    count += is_wanted
                    if is_wanted or len(objects) < FILES_MAX:  # the others count for the mark
                        objects[path] = found
                check_count(count)
        return objects

    async def _with_links(
        self, prefix: str, objects: Mapping[str, Listed], selection: Selection
    ) -> Remote:
        """Find the links among the selected objects, and make the folder."""
        is_selected, is_google = selection.matcher(), self.store.access.scheme == "gs"
        suspects = (
            path
            for path, found in objects.items()
            if found.link is not None or (is_google and not found.size_bytes)
            if not found.key.endswith("/") and is_selected(path, False)
        )
        links: dict[str, str] = {}

        async def look() -> None:
            for path in suspects:
                if target := await link_target(self.store, objects[path]):
                    links[path] = target

        await together(look() for _ in range(LOOKS_AT_ONCE))
        for path, target in sorted(links.items()):
            if leads_out(path, target):
                raise UsageError(
                    f"cannot send {path[:200]!a}: it links out of the folder, to {target[:200]!a}",
                    hint="name a folder that has its target, or leave it out with --exclude",
                )
        return await in_thread(self._folder, prefix, objects, selection, links)

    def _folder(
        self,
        prefix: str,
        objects: Mapping[str, Listed],
        selection: Selection,
        links: Mapping[str, str],
    ) -> Remote:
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
        leaves = dict.fromkeys(files, False) | dict.fromkeys(folders, True)
        warnings = _lost_in(objects, markers)
        if selection:
            is_selected = selection.matcher()
            selected = {path for path, is_folder in leaves.items() if is_selected(path, is_folder)}
            if not selected:
                raise selection.nothing_in(name)
            warnings += Unmatched(selection).see(leaves.items()).warnings(name)
            if len(selected) < len(leaves):
                mark = mark_of_part(mark, selected)
                files, folders = files & selected, folders & selected
        if links:
            mark = mark_of_part(mark, map("\0".join, links.items()))
        try:
            chosen = (self._file(path, objects[path]) for path in sorted(files - links.keys()))
            remote = Remote.folder(mark, name, chosen, links=links, folders=folders)
        except UsageError as error:
            hint = "rename it in the bucket, or give --exclude a folder above it, or its last part"
            raise UsageError(error.message, hint=hint) from None
        return replace(remote, warnings=warnings)

    def _file(self, path: str, found: Listed, *, is_described: bool = False) -> RemoteFile:
        stored = StoredObject(self.store, found, is_described=is_described)
        endpoint: Endpoint = stored
        description, key = found.description, ""
        if self.find_stored is not None and description.has_validator:
            key = f"object {self._mark([found])}"
            endpoint = StoredFirst(endpoint, self.find_stored, (key,), description)
        source = Source(endpoint, self.on_bytes, known=description)
        expected = Expected(found.size_bytes, stated=stored.stated)
        is_reusable = description.has_validator or not found.size_bytes
        return RemoteFile(path, expected, source, key, is_reusable=is_reusable)

    def _mark(self, objects: Iterable[Listed]) -> str:
        """The mark that identifies this version of the objects. Data folders keep these marks, so
        their form must not change."""
        digest = hashlib.sha256(b"anonymous" if self.is_anonymous else b"")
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
