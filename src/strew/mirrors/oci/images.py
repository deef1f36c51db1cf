"""Container images through the fleet: what a name stands for, who may read it, and its contents.

A caller gets a manifest or a blob only after the registry has said that the caller's rights may
read it, also if the fleet has it. Each node asks for that answer itself, so no other node has a say
in what a tag stands for, or what is public. Its last answer is used while the registry is away.
Without such an answer only public contents are served then, and only tags that were pushed.

Contents are shared by digest, across repositories, but only among callers with the same kind of
rights. So a manifest can admit its caller to the layers that it names: if it lies, that leads only
to what the same rights have read elsewhere. That is not true of the logins of programs, which
differ. For these this node asks the registry about each layer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from aiohttp import hdrs

from strew.api.formats.mirror_values import PART_OF_MAX
from strew.content.image import (
    MANIFEST_BYTES_MAX,
    Descriptor,
    Image,
    ImageManifest,
    Repository,
    is_digest,
    parse_manifest,
)
from strew.errors import (
    ConfigurationError,
    DeniedError,
    InputChangedError,
    IntegrityError,
    UnavailableError,
)
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import AtLocation
from strew.mirrors.engine.reading import CHECKED_WITHIN_S, DESCRIBED_WITHIN_S
from strew.mirrors.oci.lists import Lists
from strew.mirrors.oci.presence import Presence
from strew.mirrors.serving.sending import read_all
from strew.mirrors.sources.http.recent import Recent
from strew.mirrors.sources.http.web import Location
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.description import Expected
from strew.mirrors.sources.reading.retries import (
    HIDDEN,
    ONCE,
    Patience,
    SourceRefused,
    is_outage,
    retried,
)
from strew.mirrors.sources.registry.logins import HOW_TO_NAME, REFRESH_USER, Login, login_of_machine
from strew.mirrors.sources.registry.registries import (
    ANY_MANIFEST,
    Kind,
    Registries,
    RegistrySession,
)
from strew.settings.settings import Settings
from strew.tasks import in_thread

ADMITTED_S = 300.0
"""How long a permission to read a manifest or a blob holds. For the login of a node that includes
the time for which the registry's answer was kept."""

ADMITTED_MAX = 50_000
"""Manifests and blobs for which that is remembered: 25 MB."""

LOGIN_S = 60.0
"""For this long the logins of this machine are not read again, unless a registry refuses a pull."""

DIGEST_WITHIN_S = CHECKED_WITHIN_S + 1.0
"""The timeout for the permission to read a digest. After that the fleet's public contents are
looked at."""

REPOSITORIES_MAX = 10_000

_PATIENCE: dict[Kind, Patience] = {"manifests": Patience(2, 6.0), "blobs": Patience(2, 15.0)}
"""A failed request is repeated once, as runtimes retry and have the registry to go to. A rate limit
is waited for while runtimes wait: a refusal would send all of them to that registry."""

_log = Logger(__name__)


class Rights(NamedTuple):
    """The rights with which a caller reads. Contents are shared among the same `group`; so are the
    registry's answers, unless the rights are `personal`."""

    group: str
    login: Login | None = None
    is_personal: bool = False

    @classmethod
    def of_node(cls, repository: Repository, login: Login) -> Rights:
        """The rights of a node's own login. Nodes that log in as the same user are one group. An
        identity token names no user, and some registries save the same name beside all of them:
        there the token is the group."""
        user = login.digest.hex() if login.user == REFRESH_USER else login.user
        return cls(f"node {repository.registry} {user}", login)

    @classmethod
    def of_program(cls, repository: Repository, login: Login) -> Rights:
        """The rights of a login that a program has shown. Only the registry that has given a
        content decides who else gets it."""
        return cls(f"program {repository.registry}", login, is_personal=True)


ANONYMOUS = Rights("public")


@dataclass(frozen=True, slots=True)
class ImagePart:
    """A manifest or a blob that a caller may read. `part_of` names its image in lists of
    downloads; without it, it is not counted there. The permission ends at `until_s`, also for all
    that a manifest names."""

    session: RegistrySession
    rights: Rights
    kind: Kind
    descriptor: Descriptor
    part_of: str
    until_s: float = 0.0

    def child(self, kind: Kind, descriptor: Descriptor) -> ImagePart:
        """A part that this manifest names. It proves no right of a program with a login of its
        own."""
        return replace(self, kind=kind, descriptor=descriptor)

    def location(self) -> Location:
        """The location of the part's content."""
        digest = self.descriptor.digest
        algorithm, _, value = digest.partition(":")
        size_bytes = self.descriptor.size
        expected = (
            Expected(size_bytes, value)
            if algorithm == "sha256"
            else Expected(size_bytes, sha512=value)
        )
        return Location(
            self.session,
            self.session.url(f"{self.kind}/{digest}"),
            self.part_of,
            fixed=True,
            expected=expected,
            identity=f"image {self.rights.group} {digest}",
            patience=ONCE if self.session.is_away else _PATIENCE[self.kind],
            is_for_runtimes=True,
            bytes_max=MANIFEST_BYTES_MAX if self.kind == "manifests" else None,
        )


class ServedManifest(NamedTuple):
    """A manifest as the registry sent it, and what it names."""

    body: bytes
    media_type: str
    parsed: ImageManifest


class _Admission(NamedTuple):
    """Something that may be read because a tag or a manifest has named it."""

    until_s: float
    descriptor: Descriptor
    part_of: str


class Images:
    """Finds the parts of images, and decides who may read them. The caller closes it.

    Methods raise SourceRefused with the registry's answer, DeniedError for a registry that may not
    be read, or another StrewError."""

    def __init__(
        self,
        settings: Settings,
        contents: Contents,
        on_bytes: Callable[[int], None],
    ) -> None:
        self._settings = settings
        self._contents = contents
        self._now = asyncio.get_running_loop().time
        self.registries = Registries(settings.mirror_upstream, on_bytes)
        self._logins: Recent[Login | str] = Recent(REPOSITORIES_MAX)
        """A login, or the reason why there is none."""
        self._answers: Recent[Descriptor] = Recent(ADMITTED_MAX)
        """The answers of registries."""
        self._admitted: BoundedMap[tuple[str, Repository, Kind, str], _Admission] = BoundedMap(
            ADMITTED_MAX
        )
        """The parts that may be read, by group, repository, kind and digest."""
        self._private: BoundedMap[Repository, float] = BoundedMap(REPOSITORIES_MAX)
        """Until when a program's login is tried first."""
        self.pushed: BoundedMap[Image, str] = BoundedMap(REPOSITORIES_MAX)
        """The digests that publishers have signed for tags, until the registry answers for them."""
        self._presence = Presence()
        self.lists = Lists(self._presence)

    async def close(self) -> None:
        """End all requests."""
        await self.lists.close()
        await self._answers.close()
        await self._presence.close()
        await self._logins.close()
        await self.registries.close()

    # --- rights ----------------------------------------------------------------------------------

    async def rights_of_program(self, repository: Repository, shown: Login | None) -> list[Rights]:
        """The rights to try, in their order, for a program that has `shown` this login."""
        self.registries.url_of(repository.registry)
        if str(repository) in self._settings.oci_skip:
            raise DeniedError(
                f"this node leaves {repository} to its registry", hint="see --oci-skip"
            )
        mode = self._settings.oci_private
        if mode == "own" and isinstance(login := await self._login(repository), Login):
            return [Rights.of_node(repository, login), ANONYMOUS]
        if mode != "challenge" or shown is None:
            return [ANONYMOUS]
        personal = Rights.of_program(repository, shown)
        is_private = self._private.get(repository, 0.0) > self._now()
        return [personal, ANONYMOUS] if is_private else [ANONYMOUS, personal]

    async def rights_of_node(self, repository: Repository) -> list[Rights]:
        """The rights with which this node fetches ahead what its programs will find."""
        self._logins.expire(repository)
        asks_programs = self._settings.oci_private == "challenge"
        login = await self._login(repository) if asks_programs else None
        shown = login if isinstance(login, Login) else None
        return await self.rights_of_program(repository, shown)

    async def rights_after_refusal(
        self, repository: Repository, refused: Sequence[Rights]
    ) -> list[Rights]:
        """The rights to try again with, if the login of this machine has changed; else none."""
        if self._settings.oci_private != "own":
            return []
        self._logins.expire(repository)
        rights = await self.rights_of_program(repository, None)
        return rights if rights[0].login and rights != list(refused) else []

    async def explain_refusal(self, repository: Repository) -> str:
        """The hint for a program whose pull the registry has refused. A fault of this node's login
        is also logged."""
        if self._settings.oci_private != "own":
            return "for private images see --oci-private"
        login = await self._login(repository)
        refused = "it has refused this node's login; check the image's name, or log in again"
        reason = refused if isinstance(login, Login) else login
        _log.warning("a registry refuses a pull", repository=str(repository), reason=reason)
        return reason

    async def _login(self, repository: Repository) -> Login | str:
        async def read() -> Login | str:
            source = self.registries.at_source(repository)
            try:
                login = await in_thread(login_of_machine, source)
            except ConfigurationError as error:
                _log.warning("no login for a registry", reason=str(error))
                return f"this node has no login: {error.message}"
            return login or f"this node has no login for {source.registry}: {HOW_TO_NAME}"

        return await self._logins.get(repository, read, LOGIN_S)

    # --- names -----------------------------------------------------------------------------------

    async def find(
        self,
        image: Image,
        kind: Kind,
        rights: Sequence[Rights],
        accept: str = ANY_MANIFEST,
        fresh_s: float | None = None,
    ) -> ImagePart:
        """What a tag or a digest stands for, by the first rights that may read it. `fresh_s`
        replaces the setting `oci-tag-ttl`."""
        repository, reference = image
        for each in rights:
            known = self._admitted.get((each.group, repository, kind, reference))
            if known is not None and known.until_s > self._now():
                session = self.registries.session(repository, each.login)
                return ImagePart(
                    session, each, kind, known.descriptor, known.part_of, known.until_s
                )
        if not is_digest(reference):
            fresh_s = self._settings.oci_tag_ttl_s if fresh_s is None else fresh_s
            try:
                found = await self._first(image, kind, rights, accept, fresh_s, {})
            except UnavailableError as error:
                if not is_outage(error):
                    self.pushed.pop(image, None)
                if (digest := self.pushed.get(image)) is None:
                    raise
                return await self.find(Image(repository, digest), kind, rights)
            self.pushed.pop(image, None)
            self._admit(found)
            return found
        errors: dict[Rights, UnavailableError] = {}
        session = self.registries.session(repository, None)
        try:
            async with asyncio.timeout(DIGEST_WITHIN_S):
                return await self._first(image, kind, rights, ANY_MANIFEST, ADMITTED_S, errors)
        except TimeoutError:
            if ANONYMOUS in errors and not is_outage(errors[ANONYMOUS]):
                raise UnavailableError(f"{repository.registry} has not answered in time") from None
        except UnavailableError:
            if not is_outage(errors[ANONYMOUS]):
                raise
            session = replace(session, is_away=True)
        # The fleet may have it from a pull by tag. A login is not tried like this, as the registry
        # may have refused it since.
        until_s = self._now() + ADMITTED_S
        return ImagePart(session, ANONYMOUS, kind, Descriptor(reference), _part_of(image), until_s)

    async def _first(
        self,
        image: Image,
        kind: Kind,
        rights: Sequence[Rights],
        accept: str,
        fresh_s: float,
        errors: dict[Rights, UnavailableError],
    ) -> ImagePart:
        """The answer for the first rights that get one. `errors` receives those of the others."""
        repository, reference = image
        for each in rights:
            session = self.registries.session(repository, each.login)
            kept_s, until_s = fresh_s, self._now() + ADMITTED_S
            if each.login is not None and not each.is_personal:
                kept_s = min(fresh_s, ADMITTED_S / 2)
                until_s -= kept_s
            describe = partial(self._describe, session, each, kind, reference, fresh_s=kept_s)
            try:
                # One answer serves all clients that accept its type. For the others the registry
                # may convert the manifest, or choose one of an index.
                descriptor = await describe(ANY_MANIFEST)
                media_type = descriptor.media_type.partition(";")[0]
                if accept != ANY_MANIFEST and media_type not in accept.split(", "):
                    descriptor = await describe(accept)
            except UnavailableError as error:
                errors[each] = error
                continue
            if each.is_personal and errors:
                self._private[repository] = self._now() + LOGIN_S
            return ImagePart(session, each, kind, descriptor, _part_of(image), until_s)
        raise next(filter(is_outage, errors.values()), errors[rights[-1]])

    async def _describe(
        self,
        session: RegistrySession,
        rights: Rights,
        kind: Kind,
        reference: str,
        accept: str,
        fresh_s: float,
    ) -> Descriptor:
        request = partial(self._request, session, kind, reference, accept)
        name = f"{rights.group} {session.url(f'{kind}/{reference}')} {accept}"
        key = (name, rights.login.digest if rights.login and rights.is_personal else None)
        if not fresh_s:
            self._answers.expire(key)
        return await self._answers.get(
            key, request, fresh_s, outlasts_outage=not rights.is_personal
        )

    async def _request(
        self, session: RegistrySession, kind: Kind, reference: str, accept: str
    ) -> Descriptor:
        """This node's own question to the registry."""
        registry = session.repository.registry
        if self._presence.is_away(session):
            raise UnavailableError(f"{registry} does not answer")
        request = partial(self._presence.describe, session, kind, reference, accept)
        try:
            async with asyncio.timeout(DESCRIBED_WITHIN_S):
                return await retried(request, _PATIENCE["manifests"]._replace(tries=1))
        except TimeoutError:
            raise UnavailableError(
                f"{registry} has not answered within {DESCRIBED_WITHIN_S:.0f} s"
            ) from None

    async def resolve(self, image: Image, policy: LoginPolicy) -> ImagePart:
        """An image for a caller that may publish: this process asks the registry itself, with the
        login that `policy` allows. Its manifests can be read with `manifest`."""
        repository = image.repository
        self.registries.url_of(repository.registry)
        login = await in_thread(
            partial(login_of_machine, self.registries.at_source(repository), policy=policy)
        )

        async def describe(rights: Rights) -> ImagePart:
            session = self.registries.session(repository, rights.login)
            request = partial(
                self._presence.describe, session, "manifests", image.reference, ANY_MANIFEST
            )
            descriptor = await retried(request, _PATIENCE["manifests"])
            return ImagePart(session, rights, "manifests", descriptor, "")

        try:
            return await describe(ANONYMOUS)
        except SourceRefused as refused:
            if login is None or refused.status not in (*HIDDEN, 429):
                raise
        if self._settings.oci_private == "challenge":
            return await describe(Rights.of_program(repository, login))
        return await describe(Rights.of_node(repository, login))

    def _admit(self, found: ImagePart) -> None:
        descriptor = found.descriptor
        key = (found.rights.group, found.session.repository, found.kind, descriptor.digest)
        known = self._admitted.get(key)
        if not found.rights.is_personal and (known is None or known.until_s <= found.until_s):
            self._admitted[key] = _Admission(found.until_s, descriptor, found.part_of)

    # --- contents --------------------------------------------------------------------------------

    async def manifest(self, found: ImagePart) -> ServedManifest:
        """A manifest, verified. Its caller is admitted to what it names."""
        try:
            body, sent_type = await self._read(found)
        except (IntegrityError, InputChangedError):
            body, sent_type = await self._read(found)  # no byte has left this node yet
        parsed = parse_manifest(body)
        for descriptor in parsed.manifests:
            self._admit(found.child("manifests", descriptor))
        for descriptor in parsed.blobs:
            self._admit(found.child("blobs", descriptor))
        return ServedManifest(
            body, found.descriptor.media_type or parsed.media_type or sent_type, parsed
        )

    async def _read(self, found: ImagePart) -> tuple[bytes, str]:
        if (found.descriptor.size or 0) > MANIFEST_BYTES_MAX:
            raise UnavailableError(f"the manifest has more than {MANIFEST_BYTES_MAX} bytes")
        with self._contents.open(AtLocation(found.location())) as content:
            body = await read_all(content, MANIFEST_BYTES_MAX)
            return body, (await content.described()).headers.get(hdrs.CONTENT_TYPE, "")

    async def read(self, found: ImagePart) -> bytes:
        """A small blob, verified."""
        return (await self._read(found))[0]


def _part_of(image: Image) -> str:
    shown = image.repository if is_digest(image.reference) else image
    return f"oci://{shown}"[:PART_OF_MAX]
